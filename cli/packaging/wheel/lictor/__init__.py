"""Temporary Lictor clusters for tests."""

import json
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from importlib import metadata
from pathlib import Path
from tempfile import TemporaryDirectory

__all__ = ["Cluster", "ClusterError", "Server", "temporary_cluster"]

# Longer than the timeout of `lictor dev`, whose error includes a server's log.
_START_TIMEOUT_S = 90
_STOP_TIMEOUT_S = 30
_POLL_INTERVAL_S = 0.01


class ClusterError(RuntimeError):
    """A failure to start a cluster."""


@dataclass(frozen=True)
class Server:
    """A server process. An address has the form `host:port`, and is `None` if its listener is disabled."""

    node: str
    pid: int
    http: str | None
    https: str | None
    dns: str | None
    log: Path

    @property
    def url(self) -> str:
        """The base URL of the API, which uses HTTPS only if HTTP is disabled."""
        if self.http is None:
            return f"https://{self.https}"
        return self.http if self.http.startswith("unix://") else f"http://{self.http}"


@dataclass(frozen=True)
class Cluster:
    """A running cluster."""

    servers: tuple[Server, ...]
    ready_file: Path

    @property
    def url(self) -> str:
        """The base URL of the first server's API."""
        return self.servers[0].url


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
            yield _read_cluster(ready_file)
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


def _read_cluster(ready_file: Path) -> Cluster:
    servers = tuple(
        Server(entry["node"], entry["pid"], entry["http"], entry["https"], entry["dns"], Path(entry["log"]))
        for entry in json.loads(ready_file.read_bytes())["servers"]
    )
    return Cluster(servers, ready_file)


def _stop(process: subprocess.Popen[bytes]) -> None:
    # Closing the pipe is not enough, because a forked child may hold it open.
    process.terminate()
    try:
        process.communicate(timeout=_STOP_TIMEOUT_S)
    except subprocess.TimeoutExpired:
        # The guard processes of `lictor dev` then kill the servers.
        process.kill()
        process.wait()
