"""Starts the programs that are measured, and stops them."""

import contextlib
import http.client
import itertools
import json
import os
import pathlib
import random
import re
import shutil
import subprocess
import sys
import tempfile
import time

TARGET = pathlib.Path(__file__).resolve().parents[3] / "target"
# Each program has an address of its own, so the usual ports are free.
NETWORK = random.randrange(64, 250)
ADDRESSES = (f"127.{NETWORK}.{n // 250}.{n % 250 + 1}" for n in itertools.count())


def need(*programs):
    for program in programs:
        if not shutil.which(program):
            sys.exit(f"{program} is not installed: apt-get install {program}")


def until(what, condition, seconds=120):
    """Returns what a condition gives, once that is anything. One that cannot connect is asked again."""
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        with contextlib.suppress(OSError, http.client.HTTPException):
            if found := condition():
                return found
        time.sleep(0.02)
    sys.exit(f"not within {seconds} s: {what}")


class Program:
    """A process that answers HTTP."""

    def __init__(self, command, address, port, log):
        self.command, self.address, self.port, self.log = [str(word) for word in command], address, port, log
        self.url = f"http://{address}:{port}"
        # The credentials for every request.
        self.headers = {}
        self.start()

    def start(self):
        with self.log.open("a") as log:
            self.process = subprocess.Popen(self.command, cwd=self.log.parent, stdout=log, stderr=log)

    def kill(self):
        self.process.kill()
        self.process.wait()

    def stop(self):
        """Kills the program. An instrumented agent gets SIGTERM instead, because it writes its profile when it exits."""
        if "LLVM_PROFILE_FILE" in os.environ:
            self.process.terminate()
            with contextlib.suppress(subprocess.TimeoutExpired):
                self.process.wait(30)
        self.kill()

    def connect(self):
        if self.process.poll() is not None:
            sys.exit(f"{' '.join(self.command)} has ended:\n{self.log.read_text()[-2000:]}")
        return http.client.HTTPConnection(self.address, self.port, timeout=120)

    def ask(self, method, path, body=None, headers=None):
        """Returns the body of the answer; None unless it tells of success."""
        with contextlib.closing(self.connect()) as connection:
            connection.request(method, path, json.dumps(body) if isinstance(body, dict) else body, self.headers | (headers or {}))
            answer = connection.getresponse()
            return answer.read() if answer.status < 300 else None

    def get(self, path):
        return json.loads(self.ask("GET", path) or "null")

    def memory(self, field="VmRSS"):
        """Returns a figure of /proc/PID/status, in MiB."""
        return int(re.search(rf"{field}:\s*(\d+)", pathlib.Path(f"/proc/{self.process.pid}/status").read_text())[1]) / 1024

    def processor_time(self):
        """Returns the seconds for which its threads have run."""
        fields = pathlib.Path(f"/proc/{self.process.pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def etcd_leader_first(servers):
    """Waits until the servers of etcd answer through the API v3, and returns them with the leader first."""

    def is_follower(server):
        until("etcd serves linearizable reads", lambda: server.ask("POST", "/v3/kv/range", {"key": "AA=="}))
        status = json.loads(server.ask("POST", "/v3/maintenance/status", {}))
        return status["leader"] != status["header"]["member_id"]

    return sorted(servers, key=is_follower)


class Site(contextlib.ExitStack):
    """A folder on the disk that is measured, and the programs that run in it."""

    def __init__(self):
        super().__init__()
        TARGET.mkdir(exist_ok=True)
        self.folder = pathlib.Path(self.enter_context(tempfile.TemporaryDirectory(prefix="bench.", dir=TARGET)))

    def start(self, command, address, port):
        program = Program(command, address, port, self.folder / f"{address}.log")
        self.callback(program.stop)
        return program

    def agent(self, binary, *flags, config=None, before=()):
        """Starts an agent of Lictor or Consul. `before` is a command that runs it."""
        address = next(ADDRESSES)
        file = self.folder / f"{address}.json"
        file.write_text(json.dumps({"disable_update_check": True, "log_level": "warn", "leave_on_terminate": False, **(config or {})}))
        data = [] if "-dev" in flags else [f"-data-dir={self.folder / address}"]
        own = [f"-node=n{address.replace('.', '-')}", f"-bind={address}", f"-client={address}", f"-config-file={file}"]
        return self.start([*before, binary, "agent", *own, *data, *flags], address, 8500)

    def servers(self, binary, count=1, *flags, **options):
        """Starts a cluster of Lictor or Consul. Returns its servers, the leader first, once each takes writes."""
        servers = []
        for _ in range(count):
            join = [f"-retry-join={servers[0].address}", "-retry-interval=100ms"] if servers else []
            role = [] if "-dev" in flags else ["-server", f"-bootstrap-expect={count}"]
            servers.append(self.agent(binary, *role, *join, *flags, **options))
        for server in servers:
            until("a server takes writes", lambda server=server: server.ask("PUT", "/v1/kv/bench/one", b"v" * 64))
        leader = until("a leader is known", lambda: servers[0].get("/v1/status/leader"))
        return sorted(servers, key=lambda server: not leader.startswith(f"{server.address}:"))

    def etcd(self, count=1, v2=True):
        """Starts a cluster of etcd, by default with its API v2, which is HTTP and JSON as well. Returns its servers, the leader first."""
        addresses = [next(ADDRESSES) for _ in range(count)]
        cluster = ",".join(f"{address}=http://{address}:2380" for address in addresses)
        servers = []
        for address in addresses:
            flags = [f"--{kind}-client-urls=http://{address}:2379" for kind in ("listen", "advertise")]
            flags += [f"--{kind}-peer-urls=http://{address}:2380" for kind in ("listen", "initial-advertise")]
            flags += [f"--name={address}", f"--data-dir={self.folder / address}", f"--initial-cluster={cluster}", *(["--enable-v2"] if v2 else [])]
            servers.append(self.start(["etcd", *flags], address, 2379))
        if not v2:
            return etcd_leader_first(servers)
        for server in servers:
            until("etcd takes writes", lambda server=server: server.ask("PUT", f"/v2/keys/bench/one?value={'v' * 64}"))
        return sorted(servers, key=lambda server: server.get("/v2/stats/self")["state"] != "StateLeader")
