"""Temporary Lictor clusters for tests."""

import json
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from functools import partial
from http.client import HTTPConnection, HTTPException
from importlib import metadata
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from ._agents import TIMEOUT_S, Agents, ClusterError, send_signal, wait_for

__all__ = ["Cluster", "ClusterError", "Server", "temporary_cluster"]

# Longer than the timeout of `lictor dev`, whose error includes a server's log.
_START_TIMEOUT_S = 90
_STOP_TIMEOUT_S = 30
_POLL_INTERVAL_S = 0.01
# A paused agent accepts connections, but never answers.
_REQUEST_TIMEOUT_S = 1


@dataclass(frozen=True)
class Server:
    """A server or a client agent. An address has the form `host:port`, and is `None` if its listener is disabled."""

    node: str
    pid: int = field(compare=False)
    http: str | None
    https: str | None
    dns: str | None
    log: Path
    _agents: Agents | None = field(default=None, repr=False, compare=False)

    @property
    def url(self) -> str:
        """The base URL of the API, which uses HTTPS only if HTTP is disabled."""
        if self.http is None:
            return f"https://{self.https}"
        return self.http if self.http.startswith("unix://") else f"http://{self.http}"

    def stop(self) -> None:
        """Kills the agent, as in a crash, and waits until it has exited. Its data remains."""
        _controls(self._agents).stop(self.node)

    def start(self) -> None:
        """Starts a stopped agent with its data and addresses, and waits until it answers. Does not wait for a leader."""
        process = _controls(self._agents).start(self.node)
        object.__setattr__(self, "pid", process.pid)

        def answer() -> str | None:
            process.check()
            return self._known_leader()

        wait_for(f"{self.node} to answer", answer)

    def restart(self) -> None:
        """Kills the agent, and starts it again."""
        self.stop()
        self.start()

    def _known_leader(self) -> str | None:
        """Returns the address of the agent's leader, which is empty if there is none, or `None` without an answer."""
        if self.http is None or self.http.startswith("unix://"):
            raise ClusterError(f"controlling {self.node} needs plain HTTP over TCP: do not disable it in `hcl`")
        try:
            with closing(HTTPConnection(self.http, timeout=_REQUEST_TIMEOUT_S)) as connection:
                connection.request("GET", "/v1/status/leader")
                response = connection.getresponse()
                return str(json.loads(response.read())) if response.status == 200 else ""
        except (OSError, HTTPException):
            return None


@dataclass(frozen=True)
class Cluster:
    """A running cluster."""

    servers: tuple[Server, ...]
    ready_file: Path
    # The client agents that `add_client` has started.
    clients: list[Server] = field(default_factory=list, compare=False)
    _agents: Agents | None = field(default=None, repr=False, compare=False)

    @property
    def url(self) -> str:
        """The base URL of the first server's API."""
        return self.servers[0].url

    @property
    def leader(self) -> Server:
        """The current leader. Waits for an election, like `wait_for_leader`."""
        return self.wait_for_leader()

    def wait_for_leader(self, timeout: float = TIMEOUT_S) -> Server:
        """Returns the leader once a quorum of the servers follows it. Raises `ClusterError` after `timeout` seconds."""
        agents = _controls(self._agents)

        def find() -> Server | None:
            votes = {server: server._known_leader() for server in self.servers}
            for server, vote in votes.items():
                has_quorum = 2 * list(votes.values()).count(vote) > len(votes)
                if has_quorum and vote == agents.raft_address(server.node):
                    return server
            return None

        return wait_for("a leader, which needs a majority of the servers", find, timeout)

    def add_client(self, *, hcl: str = "") -> Server:
        """Starts a client agent with the cluster's settings and `hcl`, and waits until its node is in the catalog."""
        agents = _controls(self._agents)
        number = 1 + len(list(agents.directory.glob("c*.log")))
        node = f"c{number}"
        ready_file = agents.directory / f"{node}.json"
        agents.define(node, hcl, {"server": False, "bootstrap_expect": 0})
        process = agents.start(node)

        def read() -> Any:
            process.check()
            return json.loads(ready_file.read_bytes()) if ready_file.exists() else None

        try:
            description = wait_for(f"{node} to register its node, which needs a leader and, with ACLs, a token", read)
        except BaseException:
            agents.stop(node)
            raise
        agents.keep_ports(description)
        self.clients.append(_read_server(description | {"log": ready_file.with_suffix(".log")}, agents))
        return self.clients[-1]

    def heal(self) -> None:
        """Resumes paused servers, starts stopped ones, removes the client agents, and waits for a leader."""
        agents = _controls(self._agents)
        for server in self.servers:
            if agents.is_running(server.node):
                send_signal(server.pid, signal.SIGCONT)
            # A server that was killed a moment ago may still be running.
            wait_for(f"{server.node} to answer", partial(_revive, server, agents))
        self.wait_for_leader()
        while self.clients:
            # A client agent leaves the cluster on SIGTERM.
            agents.stop(self.clients.pop().node, signal.SIGTERM)


def _revive(server: Server, agents: Agents) -> str | None:
    if not agents.is_running(server.node):
        server.start()
    return server._known_leader()


def _controls(agents: Agents | None) -> Agents:
    if agents is None:
        raise ClusterError("only a cluster from `temporary_cluster` or `lictor_cluster` can be controlled")
    return agents


@contextmanager
def temporary_cluster(*, servers: int = 3, hcl: str = "") -> Iterator[Cluster]:
    """Starts servers on free ports with the settings in `hcl`, and yields the cluster once it can serve writes.

    Removes the servers and their data when the block ends or this process dies. Does not change the environment.
    Raises `ClusterError` if the cluster does not start.
    """
    if not isinstance(hcl, str):
        raise ClusterError(f"`hcl` must be a string, not {type(hcl).__name__}")
    with TemporaryDirectory(prefix="lictor-fixture-") as directory:
        ready_file = Path(directory, "cluster.json")
        log = Path(directory, "dev.log")
        options = [f"-servers={servers}", f"-hcl={hcl}", f"-ready-file={ready_file}"]
        with log.open("wb") as output:
            process = subprocess.Popen(
                # If this process is killed, the pipe closes, `read` returns, and `lictor dev` removes the cluster.
                [_program(), "dev", *options, "--", "/bin/sh", "-c", "read line"],
                stdin=subprocess.PIPE,
                stdout=output,
                stderr=output,
                # Ctrl-C must not reach the cluster, because the teardown of other fixtures may still use it.
                start_new_session=True,
            )
        try:
            _wait_until_ready(process, ready_file, log)
            entries = json.loads(ready_file.read_bytes())["servers"]
            with closing(Agents(_program(), hcl, entries)) as agents:
                yield Cluster(tuple(_read_server(entry, agents) for entry in entries), ready_file, _agents=agents)
        finally:
            _stop(process)


def _program() -> Path:
    """Returns the wheel's own `lictor`. The PATH may lack the program, or have another version."""
    for file in metadata.files("lictor") or ():
        if file.name == "lictor":
            # `pip install --target` moves scripts to `bin` without updating their recorded paths.
            for path in (Path(__file__).parents[1] / "bin/lictor", Path(file.locate())):
                if path.is_file():
                    return path.resolve()
    raise ClusterError("the program `lictor` is missing from this Python environment: reinstall the wheel")


def _wait_until_ready(process: subprocess.Popen[bytes], ready_file: Path, log: Path) -> None:
    deadline = time.monotonic() + _START_TIMEOUT_S
    while not ready_file.exists():
        if process.poll() is not None:
            raise ClusterError(f"`lictor dev` exited with status {process.returncode}:\n{log.read_text('utf-8')}")
        if time.monotonic() >= deadline:
            raise ClusterError(f"`lictor dev` is not ready after {_START_TIMEOUT_S} s:\n{log.read_text('utf-8')}")
        time.sleep(_POLL_INTERVAL_S)


def _read_server(entry: dict[str, Any], agents: Agents) -> Server:
    return Server(entry["node"], entry["pid"], entry["http"], entry["https"], entry["dns"], Path(entry["log"]), agents)


def _stop(process: subprocess.Popen[bytes]) -> None:
    # Closing the pipe is not enough, because a forked child may hold it open.
    process.terminate()
    try:
        process.communicate(timeout=_STOP_TIMEOUT_S)
    except subprocess.TimeoutExpired:
        # The guard processes of `lictor dev` then kill the servers.
        process.kill()
        process.wait()
