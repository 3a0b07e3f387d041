"""What the watchers and DNS clients of a large service cost the servers.

Three servers and 15 client agents run with ACLs and TLS. Each figure is the median over the rounds, less the idle use.
"""

import argparse
import concurrent.futures
import contextlib
import functools
import http.client
import itertools
import re
import shutil
import statistics
import subprocess
import time
from collections.abc import Callable, Iterator

from . import report
from .availability import command, resolves
from .programs import Program, Site, need, until

AGENTS = 15
WATCHERS = 4
ROOT, APP = "00000000-0000-4000-8000-000000000001", "00000000-0000-4000-8000-000000000002"
SERVICES = {"small": 10, "web": 1_000, "huge": 10_000}

# The servers' processor time in milliseconds, and the bytes that the client agents have received from them.
Cost = tuple[float, float]


def secure_settings(site: Site, lictor: str, role: str) -> dict[str, object]:
    for words in (["ca", "create"], ["cert", "create", f"-{role}"])[role != "server" :]:
        subprocess.run([lictor, "tls", *words], cwd=site.folder, check=True, capture_output=True)
    tokens = {"agent": ROOT, "default": APP} if role == "client" else dict.fromkeys(("agent", "default", "master"), ROOT)
    return {
        "primary_datacenter": "dc1",
        "acl": {"enabled": True, "default_policy": "deny", "tokens": tokens},
        "ca_file": "consul-agent-ca.pem",
        "cert_file": f"dc1-{role}-consul-0.pem",
        "key_file": f"dc1-{role}-consul-0-key.pem",
        **dict.fromkeys(("verify_incoming_rpc", "verify_outgoing", "verify_server_hostname"), True),
    }


def answers(agent: Program) -> bool:
    # Consul 1.7.3 sometimes panics as it starts.
    if agent.command[0] == "consul" and agent.process.poll() is not None:
        agent.start()
    return bool(agent.get("/v1/catalog/nodes"))


class Cluster:
    def __init__(self, site: Site, binary: str, lictor: str) -> None:
        self.servers: list[Program] = site.servers(binary, 3, config=secure_settings(site, lictor, "server"))
        leader = self.servers[0]
        policy = {"Name": "app", "Rules": 'service_prefix "" { policy = "read" } node_prefix "" { policy = "read" }'}
        until("the policy is created", lambda: leader.ask("PUT", "/v1/acl/policy", policy))
        leader.ask("PUT", "/v1/acl/token", {"SecretID": APP, "Policies": [{"Name": "app"}]})
        settings = secure_settings(site, lictor, "client")
        self.agents: list[Program] = [site.agent(binary, f"-retry-join={leader.address}", config=settings) for _ in range(AGENTS)]
        for agent in self.agents:
            until("a client agent answers", functools.partial(answers, agent))
        self.changes = itertools.count()

    def register(self, service: str, node: int, output: str = "GET /health: 200 OK") -> None:
        checks = [
            {"Name": "alive", "Status": "passing", "Output": "the node answers"},
            {"Name": "http", "ServiceID": service, "Status": "passing", "Output": output},
        ]
        instance = {"Service": service, "Port": 8080, "Tags": ["prod", "v1"], "Meta": {"version": "1.2.3"}}
        body = {"Node": f"{service}-{node}", "Address": f"127.1.{node // 250}.{node % 250 + 1}", "Service": instance, "Checks": checks}
        until("an instance is registered", lambda: self.servers[0].ask("PUT", "/v1/catalog/register", body) is not None)

    def populate(self, service: str) -> None:
        with concurrent.futures.ThreadPoolExecutor(16) as pool:
            list(pool.map(functools.partial(self.register, service), range(SERVICES[service])))

    def change_check(self, service: str) -> bytes:
        """Changes the output of one check, and returns the new output."""
        output = f"change {next(self.changes)}."
        self.register(service, 0, output)
        return output.encode()

    def read_meter(self) -> tuple[float, float, float]:
        """Returns the time, followed by the cost so far."""
        owners = "|".join(str(agent.process.pid) for agent in self.agents)
        sockets = command("ss -HOtinp dport = :8300 or sport = :8301")
        received = sum(map(int, re.findall(rf"pid=(?:{owners}),.*bytes_received:(\d+)", sockets)))
        # These are the IDs of the processes' CPU clocks, which are far more precise than /proc.
        used = sum(time.clock_gettime(~server.process.pid << 3 | 2) for server in self.servers)
        return time.monotonic(), used * 1000, received

    def cost(self, operation: Callable[[], object], count: int) -> Cost:
        start = self.read_meter()
        time.sleep(1)
        idle = self.read_meter()
        for _ in range(count):
            operation()
        end = self.read_meter()
        scale = (end[0] - idle[0]) / (idle[0] - start[0])
        used, received = ((end[at] - idle[at] - (idle[at] - start[at]) * scale) / count for at in (1, 2))
        return used, received

    def connections(self, stack: contextlib.ExitStack) -> list[http.client.HTTPConnection]:
        return [stack.enter_context(contextlib.closing(agent.connect())) for agent in self.agents * WATCHERS]


def blocking_queries(cluster: Cluster, service: str, stack: contextlib.ExitStack) -> Iterator[Cost]:
    path, connections = f"/v1/health/service/{service}?passing&wait=10m", cluster.connections(stack)

    def watch_again(connection: http.client.HTTPConnection, expected: bytes) -> None:
        response = connection.getresponse()
        if expected not in response.read():
            raise RuntimeError(f"a watcher got status {response.status} without the change")
        connection.request("GET", f"{path}&index={response.getheader('X-Consul-Index')}")

    def change() -> None:
        expected = cluster.change_check(service)
        for connection in connections:
            watch_again(connection, expected)
        time.sleep(0.1)

    for connection in connections:
        connection.request("GET", path)
        watch_again(connection, b"passing")
    while True:
        time.sleep(1)
        yield cluster.cost(change, 3)


def streams(cluster: Cluster, service: str, stack: contextlib.ExitStack) -> Iterator[Cost]:
    responses = []
    for connection in cluster.connections(stack):
        connection.request("GET", f"/v1/changes?service={service}")
        responses.append(connection.getresponse())

    def change() -> None:
        expected = cluster.change_check(service)
        if not all(any(expected in line for line in response) for response in responses):
            raise RuntimeError("a stream has ended")
        time.sleep(0.1)

    change()
    while True:
        yield cluster.cost(change, 5)


def lookups(cluster: Cluster, _service: str, _stack: contextlib.ExitStack) -> Iterator[Cost]:
    look_up = functools.partial(until, "the service resolves", lambda: resolves(cluster.agents[0]))
    look_up()
    while True:
        yield cluster.cost(look_up, 20)


ROWS = {
    "a change, 60 blocking queries, 1,000 instances": (blocking_queries, "web"),
    "a change, 60 streams, 10 instances": (streams, "small"),
    "a change, 60 streams, 1,000 instances": (streams, "web"),
    "a repeated DNS lookup, 1,000 instances": (lookups, "web"),
    "a change, 60 blocking queries, 10,000 instances": (blocking_queries, "huge"),
}


def measure(binary: str, options: argparse.Namespace) -> dict[str, str]:
    lictor, cells = str(options.lictor[0]), {}
    with Site() as site:
        cluster = Cluster(site, binary, lictor)
        for title, (rounds, service) in ROWS.items():
            # Consul 1.7 has no streams. Programs that send whole results overload the machine with the largest service.
            is_supported = not (rounds is streams and binary == "consul") and (service != "huge" or binary == lictor)
            if is_supported and re.search(options.only, title):
                cluster.populate(service)
                with contextlib.ExitStack() as stack:
                    costs = list(itertools.islice(rounds(cluster, service, stack), options.rounds))
                used, received = (statistics.median(cost[at] for cost in costs) for at in (0, 1))
                cells[title] = f"{report.number(used)} ms, {report.number(received / 1000)} kB"
    return cells


def run(options: argparse.Namespace) -> None:
    need("ss")
    peers = ["consul"] if shutil.which("consul") and not options.no_peers else []
    results = {binary: measure(binary, options) for binary in [*map(str, options.lictor), *peers]}
    report.head("processor time of the servers, and bytes from them", *results)
    for title in next(iter(results.values())):
        report.row(title, *(cells.get(title, "") for cells in results.values()))
