"""The agent processes that a test starts after `lictor dev` has started the servers."""

import json
import os
import signal
import subprocess
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, TypeVar

TIMEOUT_S = 60
_POLL_INTERVAL_S = 0.01
_LOG_LINES = 10

_T = TypeVar("_T")


class ClusterError(RuntimeError):
    """A failure to start or control a cluster."""


def wait_for(what: str, find: Callable[[], _T | None], timeout: float = TIMEOUT_S) -> _T:
    """Polls `find` until it returns a value."""
    deadline = time.monotonic() + timeout
    while (found := find()) is None:
        if time.monotonic() >= deadline:
            raise ClusterError(f"waited {timeout} s for {what}")
        time.sleep(_POLL_INTERVAL_S)
    return found


def send_signal(pid: int, number: int) -> None:
    """Sends a signal, unless the process is gone."""
    with suppress(ProcessLookupError):
        os.kill(pid, number)


def _has_exited(pid: int) -> bool:
    """Returns whether all threads of a process have exited. `lictor dev` keeps an exited server as a zombie."""
    try:
        status = Path(f"/proc/{pid}/status").read_text("utf-8")
    except (FileNotFoundError, ProcessLookupError):
        return True
    return "\nState:\tZ" in status and "\nThreads:\t1\n" in status


class Process:
    """An agent that is killed when this Python process dies."""

    def __init__(self, command: list[str], log: Path) -> None:
        self._log = log
        environment = {name: value for name, value in os.environ.items() if name != "NOTIFY_SOCKET"}
        with log.open("ab") as output:
            self._agent = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, env=environment, start_new_session=True
            )
        self.pid = self._agent.pid
        watch = ["/bin/sh", "-c", f"read line; kill -KILL {self.pid}"]
        self._watchdog = subprocess.Popen(watch, stdin=subprocess.PIPE, start_new_session=True)

    def is_running(self) -> bool:
        if self._agent.poll() is None:
            return True
        # The PID is free again, so the watchdog must not use it.
        self._stop_watchdog()
        return False

    def check(self) -> None:
        """Raises `ClusterError` with the end of the log if the agent has exited."""
        if not self.is_running():
            lines = self._log.read_text("utf-8", errors="replace").splitlines()[-_LOG_LINES:]
            message = f"the agent {self._log.stem} exited with status {self._agent.returncode}. Its log ends with:"
            raise ClusterError("\n".join([message, *lines]))

    def stop(self, number: int = signal.SIGKILL) -> None:
        """Sends a signal, and waits for the exit. Kills the agent if it takes too long."""
        self._agent.send_signal(number)
        self._agent.send_signal(signal.SIGCONT)
        with suppress(subprocess.TimeoutExpired):
            self._agent.wait(TIMEOUT_S)
        self._agent.kill()
        self._agent.wait()
        self._stop_watchdog()

    def _stop_watchdog(self) -> None:
        if self._watchdog.returncode is None:
            self._watchdog.kill()
            self._watchdog.communicate()


class Agents:
    """Starts agents in the directory of `lictor dev`, with the settings that `lictor dev` gives its servers."""

    def __init__(self, program: Path, hcl: str, servers: list[dict[str, Any]]) -> None:
        self.directory = Path(servers[0]["log"]).parent
        self._command = [str(program), "agent", "-ports=auto", f"-config-file={self.directory}/defaults.hcl"]
        self._command += [f"-hcl={hcl}", *(f"-retry-join={server['gossip']}" for server in servers)]
        self._processes: dict[str, Process] = {}
        # The servers that `lictor dev` has started and this object has not stopped.
        self._original: dict[str, int] = {server["node"]: server["pid"] for server in servers}
        self._settings: dict[str, list[str]] = {}
        self._is_closed = False
        for server in servers:
            self.define(server["node"], "", {"server": True, "bootstrap_expect": len(servers)})
            self.keep_ports(server)

    def define(self, node: str, hcl: str, role: dict[str, Any]) -> None:
        """Sets an agent's own settings. Its identity comes last, so that `hcl` cannot point it at real data."""
        identity = {"node_name": node, "data_dir": str(self.directory / node), "bootstrap": False}
        addresses = {"bind_addr": "127.0.0.1", "advertise_addr": "127.0.0.1"}
        self._settings[node] = [f"-hcl={hcl}", f"-hcl={json.dumps(identity | addresses | role)}"]

    def keep_ports(self, description: dict[str, Any]) -> None:
        """Makes an agent reuse the ports of its ready file, so that its clients find it after a restart."""
        addresses = {name: description[name] or "" for name in ("http", "https", "dns")}
        ports = {name: address.rpartition(":")[2] for name, address in addresses.items()}
        fixed = {name: int(port) for name, port in ports.items() if port.isdigit()}
        self._settings[description["node"]].append(f"-hcl={json.dumps({'ports': fixed})}")

    def raft_address(self, node: str) -> str:
        """Returns the address by which the API names a server as the leader."""
        return "127.0.0.1:" + (self.directory / node / "embedded-ports").read_text("utf-8").split()[0]

    def is_running(self, node: str) -> bool:
        if node in self._original:
            return not _has_exited(self._original[node])
        return node in self._processes and self._processes[node].is_running()

    def start(self, node: str) -> Process:
        if self._is_closed:
            raise ClusterError(f"cannot start {node}, because its cluster has been removed")
        if self.is_running(node):
            raise ClusterError(f"{node} is already running: call stop() first, or use restart()")
        self._original.pop(node, None)
        command = [*self._command, *self._settings[node], f"-ready-file={self.directory}/{node}.json"]
        self._processes[node] = Process(command, self.directory / f"{node}.log")
        return self._processes[node]

    def stop(self, node: str, number: int = signal.SIGKILL) -> None:
        if process := self._processes.pop(node, None):
            process.stop(number)
        elif pid := self._original.pop(node, None):
            send_signal(pid, signal.SIGKILL)
            wait_for(f"{node} to exit", lambda: _has_exited(pid) or None)

    def close(self) -> None:
        """Kills the agents that `lictor dev` does not know."""
        self._is_closed = True
        self._original.clear()
        for node in list(self._processes):
            self.stop(node)
