"""One agent under comparison: its process, its connection and the IDs that it has generated."""

import json
import re
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from tempfile import TemporaryDirectory

from connection import Connection
from rows import Json, Parser, Row
from tokens import AGENT, ROOT, Token

TIMEOUT = 60
UUID = re.compile(r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}")
# `@session-1@` stands for an ID that each side generates, and `@index key a/b@` for the object's current index.
PLACEHOLDER = re.compile(r'"@(index [^@]*)@"|@([^@]*)@')


@dataclass(frozen=True)
class Request:
    kind: str
    method: str
    path: str
    body: Json = None
    # The parser of the reply, if its rows are compared.
    parser: Parser | None = None
    # The parts of the state that are read again after the request.
    changes: tuple[str, ...] = ()
    # The placeholder for the ID that the request generates.
    creates: str = ""

    @property
    def target(self) -> str:
        """Returns the last segment of the path."""
        return self.path.partition("?")[0].rpartition("/")[2]

    def __str__(self) -> str:
        return f"{self.method} /v1/{self.path}" + ("" if self.body is None else f" {json.dumps(self.body)}")


@dataclass(frozen=True)
class Answer:
    status: int
    text: str
    rows: tuple[Row, ...] = ()

    def __str__(self) -> str:
        return f"{self.status} " + ("; ".join(map(str, self.rows)) or " ".join(self.text.split())[:600])


def wait_for(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"timed out waiting for {what}")
        time.sleep(0.02)


@dataclass
class Side:
    name: str
    connection: Connection
    ids: dict[str, str] = field(default_factory=dict)
    placeholders: dict[str, str] = field(default_factory=dict)
    indexes: dict[str, int] = field(default_factory=dict)

    def name_id(self, placeholder: str, generated: str) -> None:
        self.ids[placeholder.strip("@")] = generated
        self.placeholders[generated] = placeholder

    def fill(self, text: str) -> str:
        def value(found: re.Match[str]) -> str:
            name = found[1] or found[2]
            return (
                str(self.indexes.get(name.replace("+", " ").lower(), 0)) if name.startswith("index") else self.ids[name]
            )

        return PLACEHOLDER.sub(value, text)

    def send(self, request: Request, token: Token = ROOT) -> Answer:
        """Sends a request. The answer has placeholders instead of generated IDs."""
        body = "" if request.body is None else self.fill(json.dumps(request.body))
        status, reply = self.connection.request(
            request.method, f"/v1/{self.fill(request.path)}", token.secret, body.encode()
        )
        text = reply.decode(errors="replace")
        if request.creates and status == 200:
            created = json.loads(text)
            self.name_id(request.creates, created.get("AccessorID") or created["ID"])
            if "SecretID" in created:
                self.name_id(f"@secret-of-{request.creates[1:]}", created["SecretID"])
        text = UUID.sub(lambda found: self.placeholders.get(found[0], found[0]), text)
        # The health endpoints of an agent report warnings and failures as 429 and 503.
        if request.parser and status in (200, 429, 503):
            return Answer(status, text, tuple(sorted(request.parser(json.loads(text)))))
        return Answer(status, text)

    def manage(self, method: str, path: str, body: Json = None, creates: str = "") -> Json:
        """Sends a request with the management token and returns its JSON. Fails unless the status is 200 or 404."""
        request = Request("", method, path, body, creates=creates)
        answer = self.send(request)
        if answer.status not in (200, 404):
            raise RuntimeError(f"{self.name} answered {request} with {answer}")
        return json.loads(answer.text) if answer.status == 200 and answer.text else None

    def is_ready(self) -> bool:
        own = self.send(Request("", "GET", "acl/token/self"))
        return own.status == 200 and "serfHealth" in self.send(Request("", "GET", "health/service/consul")).text


def is_listening(address: str, port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((address, port)) == 0


def free_ports(address: str, *names: str) -> dict[str, int]:
    with ExitStack() as stack:
        return {name: stack.enter_context(socket.create_server((address, 0))).getsockname()[1] for name in names}


@contextmanager
def running(name: str, program: Path, address: str) -> Iterator[Side]:
    """Runs a server that keeps its state in memory and denies by default. Both programs get the same configuration."""
    ports = free_ports(address, "http", "server", "serf_lan", "serf_wan")
    config = {
        "node_name": AGENT,
        "bind_addr": address,
        "client_addr": address,
        "ports": {**ports, "dns": -1, "grpc": -1},
        "disable_update_check": True,
        "log_level": "err",
        "connect": {"enabled": False},
        "primary_datacenter": "dc1",
        "acl": {"enabled": True, "default_policy": "deny", "tokens": {"master": ROOT.secret, "agent": ROOT.secret}},
    }
    with TemporaryDirectory() as folder, Path(folder, "log").open("w") as log:
        Path(folder, "config.json").write_text(json.dumps(config))
        line = [str(program.resolve()), "agent", "-dev", "-config-file=config.json"]
        process = subprocess.Popen(line, cwd=folder, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        try:
            wait_for(f"{name} to listen", lambda: process.poll() is not None or is_listening(address, ports["http"]))
            with closing(Connection(address, ports["http"], TIMEOUT)) as connection:
                side = Side(name, connection)
                wait_for(f"{name} to elect itself", side.is_ready)
                side.name_id("@root@", side.manage("GET", "acl/token/self")["AccessorID"])
                yield side
        finally:
            has_ended = process.poll() is not None
            process.kill()
            process.wait()
            if has_ended:
                raise RuntimeError(f"{name} has exited:\n{Path(folder, 'log').read_text()[-4000:]}")
