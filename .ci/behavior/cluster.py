"""The agents of one side: a server, a client agent, and the failed server of a second datacenter."""

import json
import re
import subprocess
from pathlib import Path

from binaries import Binary
from http_client import PORT, HttpClient
from shared import UUID, Json, is_listening, wait_for

CLIENT, SERVER, REMOTE = "client1", "server1", "remote1"
ADDRESSES = {CLIENT: "127.0.0.1", SERVER: "127.0.0.2", REMOTE: "127.0.0.3"}
MANAGEMENT_SECRET = "5ec00000-0000-4000-8000-000000000000"
GOSSIP_KEY = "3lg9DxVfKNzI8O+IQ5Ek+Q=="
# `@policy@` stands for an ID that each side generates, and `@policy:prefix@` for its first eight digits.
PLACEHOLDER = re.compile(r"@([a-z-]+)(:prefix)?@")

COMMON: Json = {
    "primary_datacenter": "dc1",
    "acl": {
        "enabled": True,
        "default_policy": "deny",
        "tokens": {"initial_management": MANAGEMENT_SECRET, "agent": MANAGEMENT_SECRET},
    },
    "encrypt": GOSSIP_KEY,
    "telemetry": {"prometheus_retention_time": "1h", "disable_hostname": True},
    "log_level": "warn",
    # Agents publish their coordinates at random times.
    "disable_coordinates": True,
    # On a busy machine, a live agent must never look failed.
    "gossip_lan": {"probe_interval": "120s", "probe_timeout": "60s", "gossip_interval": "50ms"},
    "gossip_wan": {"probe_interval": "400ms", "probe_timeout": "200ms", "suspicion_mult": 1},
}
OWN: dict[str, Json] = {
    SERVER: {"server": True, "bootstrap": True},
    CLIENT: {"retry_join": [ADDRESSES[SERVER]], "rejoin_after_leave": True, "disable_remote_exec": False},
    REMOTE: {"server": True, "bootstrap": True, "datacenter": "dc2", "retry_join_wan": [ADDRESSES[SERVER]]},
}


def is_chosen(uuid: str) -> bool:
    """Returns whether an ID is built in or chosen by this check, and therefore the same on all sides."""
    return "-00000000000" in uuid


class Cluster:
    def __init__(self, binary: Binary, max_protocol: int | None) -> None:
        self.binary = binary
        self.max_protocol = max_protocol
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.http = {node: HttpClient(address) for node, address in ADDRESSES.items()}
        self.ids = {"folder": str(Path.cwd())}

    def start(self) -> None:
        for node in (SERVER, REMOTE, CLIENT):
            self.start_agent(node)
        self.wait_for_client()
        self.wait_for_protocol()
        wait_for("the remote server to join", self.remote_status)
        self.stop_agent(REMOTE)
        wait_for("the remote server to fail", lambda: self.remote_status() == 4)

    def stop(self) -> None:
        for node in list(self.processes):
            self.stop_agent(node)

    def start_agent(self, node: str, settings: Json = None) -> None:
        address = ADDRESSES[node]
        config = {**COMMON, **OWN[node], **(settings or {}), "node_name": node, "data_dir": node}
        config |= {
            "bind_addr": address,
            "client_addr": address,
            "node_id": f"0de{address[-1]}0000-0000-4000-8000-000000000000",
        }
        if self.max_protocol and node != CLIENT:
            config["max_protocol"] = self.max_protocol
        Path(f"{node}.json").write_text(json.dumps(config))
        with Path(f"{node}.log").open("w") as log:
            line = [str(self.binary.path), "agent", f"-config-file={node}.json"]
            process = subprocess.Popen(line, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        self.processes[node] = process
        wait_for(f"{node} to listen", lambda: process.poll() is not None or is_listening(address, PORT))
        if process.poll() is not None:
            raise RuntimeError(f"{node} did not start")

    def stop_agent(self, node: str) -> None:
        self.http[node].close()
        process = self.processes.pop(node)
        process.kill()
        process.wait()

    def restart_client(self) -> None:
        self.stop_agent(CLIENT)
        self.start_agent(CLIENT)
        self.wait_for_client()

    def wait_for_client(self) -> None:
        def is_registered() -> bool:
            checks = self.find("health/state/passing") or []
            return {check["Node"] for check in checks if check["CheckID"] == "serfHealth"} == {CLIENT, SERVER}

        wait_for("the agents to register", lambda: self.find("acl/token/self") and is_registered())

    def wait_for_protocol(self) -> None:
        protocol = str(self.max_protocol or self.binary.protocol)
        wait_for(f"protocol {protocol}", lambda: self.protocol_in_force() == protocol)

    def forget_remote(self) -> None:
        """Removes the failed datacenter, which would make every keyring request fail."""
        self.manage("PUT", f"agent/force-leave/{REMOTE}.dc2?prune", node=SERVER)
        wait_for("the remote server to be removed", lambda: self.remote_status() is None)
        wait_for("the keyring to be readable", lambda: self.find("operator/keyring"))

    def protocol_in_force(self) -> Json:
        return self.manage("GET", "agent/self", node=SERVER)["Stats"]["raft"]["protocol_in_force"]

    def remote_status(self) -> Json:
        members = self.manage("GET", "agent/members?wan=1", node=SERVER)
        return next((member["Status"] for member in members if member["Name"].startswith(REMOTE)), None)

    def logs(self) -> str:
        return "".join(f"--- {log}\n{log.read_text()[-3000:]}" for log in sorted(Path().glob("*.log")))

    def fill(self, text: str) -> str:
        """Replaces placeholders with this side's IDs."""
        return PLACEHOLDER.sub(lambda found: self.ids[found[1]][: 8 if found[2] else None], text)

    def anonymize(self, text: str) -> str:
        """Replaces this side's IDs with their placeholders, and masks other generated IDs and the binary's version."""
        if self.binary.version in text:
            # The commit and the protocol versions may follow.
            text = re.sub(
                rf"(?<![\d.]){re.escape(self.binary.version)}( \([^)]*\))?( +\d+ +\d+$)?",
                "<version>",
                text,
                flags=re.MULTILINE,
            )
        names = {generated: f"@{name}@" for name, generated in self.ids.items()}
        return UUID.sub(lambda found: found[0] if is_chosen(found[0]) else names.get(found[0], "<id>"), text)

    def encode(self, body: Json) -> bytes:
        if body is None:
            return b""
        return self.fill(body if isinstance(body, str) else json.dumps(body)).encode()

    def manage(self, method: str, path: str, body: Json = None, node: str = CLIENT) -> Json:
        """Sends a request with the management token and returns its JSON. Fails unless the status is 200."""
        response = self.http[node].request(method, self.fill(path), MANAGEMENT_SECRET, self.encode(body))
        if response.status != 200:
            raise RuntimeError(f"{method} /v1/{path} failed with {response.status} {response.body!r}")
        return response.json() if response.body else None

    def create(self, name: str, method: str, path: str, body: Json) -> None:
        """Creates an object, and binds the placeholder `name` to its ID."""
        self.ids[name] = self.manage(method, path, body)["ID"]

    def find(self, path: str) -> Json:
        """Returns the JSON of a read with the management token, or `None` if the read fails."""
        response = self.http[CLIENT].request("GET", self.fill(path), MANAGEMENT_SECRET)
        return response.json() if response.status == 200 else None
