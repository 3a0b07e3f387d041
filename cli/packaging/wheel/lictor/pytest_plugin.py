"""The pytest plugin, which provides the fixture `lictor_cluster` and the marker `lictor`."""

# pytest loads this module in every run, and versions before 7 lack the annotated types.
from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import Any

import pytest

from . import Cluster, ClusterError, temporary_cluster

LOG_LINES = 20
MARKER = "lictor(servers=3, hcl='', shared=False)"
# Settings that were meant for another cluster. Some clients prefer them even to explicit arguments.
REMOVED_VARIABLES = ("CONSUL_HTTP_SSL", "CONSUL_HTTP_TOKEN", "CONSUL_HTTP_TOKEN_FILE")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", f"{MARKER}: set the size and configuration of the fixture lictor_cluster.")


@pytest.fixture(autouse=True)  # type: ignore[untyped-decorator]
def _lictor_marker(request: pytest.FixtureRequest) -> None:
    """Starts the cluster for a marked test, whose client would otherwise call the machine's real agent."""
    if request.node.get_closest_marker("lictor"):
        request.getfixturevalue("lictor_cluster")


@pytest.fixture(scope="session")  # type: ignore[untyped-decorator]
def _lictor_shared() -> Iterator[Callable[..., Cluster]]:
    """Provides a function that returns the healed shared cluster with the given settings, or starts that cluster."""
    clusters: dict[str, Cluster] = {}
    with ExitStack() as stack:

        def get(servers: int = 3, hcl: str = "") -> Cluster:
            key = repr((servers, hcl))
            if key in clusters:
                clusters[key].heal()
            else:
                clusters[key] = stack.enter_context(temporary_cluster(servers=servers, hcl=hcl))
            return clusters[key]

        yield get


@pytest.fixture  # type: ignore[untyped-decorator]  # .ci/lint does not follow imports.
def lictor_cluster(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    """Provides a cluster for a test, and points CONSUL_HTTP_ADDR at it. Configure it with `pytest.mark.lictor`."""
    # The closest marker comes last, so that its arguments override those of the class and the module.
    markers = list(request.node.iter_markers("lictor"))[::-1]
    arguments: dict[str, Any] = {name: value for marker in markers for name, value in marker.kwargs.items()}
    if any(marker.args for marker in markers) or arguments.keys() - {"servers", "hcl", "shared"}:
        pytest.fail(f"the marker `lictor` takes only these keyword arguments: {MARKER}", pytrace=False)
    for name in REMOVED_VARIABLES:
        monkeypatch.delenv(name, raising=False)
    with ExitStack() as stack:
        try:
            if arguments.pop("shared", False):
                cluster = request.getfixturevalue("_lictor_shared")(**arguments)
            else:
                cluster = stack.enter_context(temporary_cluster(**arguments))
        except ClusterError as error:
            raise pytest.fail.Exception(str(error), pytrace=False) from None
        monkeypatch.setenv("CONSUL_HTTP_ADDR", cluster.servers[0].http or cluster.url)
        monkeypatch.setenv("LICTOR_DEV_FILE", str(cluster.ready_file))
        yield cluster
        # The logs are about to be deleted. pytest shows these sections if the test has failed.
        for server in (*cluster.servers, *cluster.clients):
            lines = server.log.read_text("utf-8", errors="replace").splitlines()
            request.node.add_report_section("teardown", f"lictor {server.node}", "\n".join(lines[-LOG_LINES:]))
