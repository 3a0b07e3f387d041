"""Tests of the installed wheel. `.ci/packages wheel` runs them."""

import json
import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import consul
import pytest
from lictor import ClusterError, temporary_cluster

pytest_plugins = ["pytester"]


def is_running(pid):
    try:
        return "zombie" not in Path(f"/proc/{pid}/status").read_text()
    except (FileNotFoundError, ProcessLookupError):
        return False


@pytest.mark.lictor(servers=1, hcl='datacenter = "east"')
def test_marker_configures_the_cluster(lictor_cluster):
    assert len(lictor_cluster.servers) == 1
    assert lictor_cluster.url == "http://" + os.environ["CONSUL_HTTP_ADDR"]
    assert consul.Consul().catalog.datacenters() == ["east"]


@pytest.mark.lictor(servers=1, hcl='datacenter = "east"')
class TestMarkedClass:
    @pytest.mark.lictor(hcl='datacenter = "west"')
    def test_markers_merge_and_start_the_cluster(self):
        assert len(json.loads(Path(os.environ["LICTOR_DEV_FILE"]).read_text())["servers"]) == 1
        assert consul.Consul().catalog.datacenters() == ["west"]


def test_concurrent_clusters_share_no_data(lictor_cluster):
    assert len(lictor_cluster.servers) == 3
    assert consul.Consul().kv.put("a", "1")
    with temporary_cluster(servers=1) as other:
        assert consul.Consul(*other.servers[0].http.split(":")).kv.get("a")[1] is None


@pytest.fixture
def plain_http(monkeypatch):
    monkeypatch.delenv("CONSUL_HTTP_SSL", raising=False)


def client_of(agent):
    return consul.Consul(*agent.http.split(":"))


def test_data_survives_a_restart_of_all_servers(plain_http):
    with temporary_cluster(hcl='acl { enabled = true default_policy = "allow" }') as cluster:
        assert client_of(cluster.leader).kv.put("a", "1")
        with pytest.raises(ClusterError, match="already running"):
            cluster.servers[0].start()
        for server in cluster.servers:
            server.stop()
        cluster.servers[0].start()
        with pytest.raises(ClusterError, match="majority"):
            cluster.wait_for_leader(timeout=0.1)
        cluster.servers[1].restart()
        assert client_of(cluster.leader).kv.get("a")[1]["Value"] == b"1"
    assert not any(is_running(server.pid) for server in cluster.servers)
    with pytest.raises(ClusterError, match="has been removed"):
        cluster.servers[0].start()


def test_client_agent_has_its_own_settings_and_can_restart(plain_http):
    with temporary_cluster(servers=1, hcl='datacenter = "east"') as cluster:
        with pytest.raises(ClusterError, match="no_such_key"):
            cluster.add_client(hcl="no_such_key = 1")
        agent = cluster.add_client(hcl='node_meta { rack = "a7" }')
        assert cluster.clients == [agent]
        agent.restart()
        assert client_of(agent).catalog.node(agent.node)[1]["Node"]["Meta"]["rack"] == "a7"
    assert not is_running(agent.pid)


def test_shared_cluster_keeps_its_data_and_is_healed_between_tests(pytester):
    pytester.makepyfile("""
        import os, signal
        import consul, pytest

        pytestmark = pytest.mark.lictor(shared=True)

        def test_breaks(lictor_cluster):
            assert consul.Consul().kv.put("a", "1")
            lictor_cluster.add_client()
            lictor_cluster.servers[0].stop()
            os.kill(lictor_cluster.servers[1].pid, signal.SIGSTOP)
            os.kill(lictor_cluster.servers[2].pid, signal.SIGKILL)

        @pytest.mark.lictor(servers=1)
        def test_other_settings_get_another_cluster():
            assert consul.Consul().kv.get("a")[1] is None

        def test_is_healed(lictor_cluster):
            assert not lictor_cluster.clients
            for server in lictor_cluster.servers:
                assert consul.Consul(*server.http.split(":")).kv.get("a")[1]["Value"] == b"1"
    """)
    pytester.runpytest_subprocess(timeout=120).assert_outcomes(passed=3)


def test_paused_and_killed_servers_are_removed():
    with temporary_cluster() as cluster:
        os.kill(cluster.servers[0].pid, signal.SIGSTOP)
        os.kill(cluster.servers[1].pid, signal.SIGKILL)
    assert not any(is_running(server.pid) or server.log.exists() for server in cluster.servers)


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("servers=10", "*10*servers*"),
        ("hcl='no_such_key = 1'", "*no_such_key*"),
        ("hcl=None", "*must be a string*"),
        ("size=1", "*only these keyword*"),
    ],
)
def test_invalid_marker_reports_the_cause(pytester, arguments, message):
    pytester.makepyfile(f"import pytest\n@pytest.mark.lictor({arguments})\ndef test(lictor_cluster): pass")
    result = pytester.runpytest_subprocess(timeout=120)
    result.assert_outcomes(errors=1)
    result.stdout.fnmatch_lines([message])


@pytest.mark.parametrize(
    ("ending", "status"),
    [
        ("assert False", pytest.ExitCode.TESTS_FAILED),
        ("os.killpg(0, signal.SIGINT)", pytest.ExitCode.INTERRUPTED),
        ("os.killpg(0, signal.SIGKILL)", -signal.SIGKILL),
    ],
)
def test_aborted_test_leaves_no_process_or_data(pytester, monkeypatch, ending, status):
    monkeypatch.setenv("TMPDIR", str(pytester.path))
    pytester.makepyfile(f"""
        import os, shutil, signal
        import consul, pytest

        # A background job inherits an ignored SIGINT.
        signal.signal(signal.SIGINT, signal.default_int_handler)

        @pytest.fixture
        def writes_in_teardown(lictor_cluster):
            yield
            assert consul.Consul().kv.put("a", "1")

        def test(writes_in_teardown, lictor_cluster):
            with open("client.pid", "w") as file:
                file.write(str(lictor_cluster.add_client().pid))
            shutil.copy(os.environ["LICTOR_DEV_FILE"], "copy.json")
            {ending}
    """)
    command = [sys.executable, "-m", "pytest"]
    result = subprocess.run(command, capture_output=True, text=True, start_new_session=True, timeout=120, check=False)
    assert result.returncode == status, result.stdout + result.stderr
    if status == pytest.ExitCode.TESTS_FAILED:
        assert "Captured lictor s3" in result.stdout
    cluster = json.loads(Path("copy.json").read_text())
    client = {"pid": int(Path("client.pid").read_text())}
    deadline = time.monotonic() + 30
    while any(is_running(process["pid"]) for process in [cluster, client, *cluster["servers"]]):
        assert time.monotonic() < deadline, "the cluster is still running"
        time.sleep(0.01)
    assert not Path(cluster["servers"][0]["log"]).parent.exists()
