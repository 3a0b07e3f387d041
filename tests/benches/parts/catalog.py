"""The time until 10,000 watchers have a change, in a catalog of 10,000 nodes and 172,000 service instances."""

import argparse
import concurrent.futures
import contextlib
import dataclasses
import itertools
import json
import re
import resource
import select
import socket
import statistics
import sys
import time
from collections.abc import Iterator

from . import report
from .programs import Program, Site, until

NODES = 10_000
WATCHERS = 10_000
SERVICES = 2_000
INSTANCES_PER_SERVICE = 86
# Services in addition to those above, with their numbers of instances.
EXTRA_SERVICES = {"small": 2, "medium": 20}
OPERATIONS_PER_TRANSACTION = 128
TIMEOUT_SECONDS = 60


@dataclasses.dataclass
class Scenario:
    """A service that changes, and the services that the watchers watch, in rotation."""

    title: str
    changed: str
    instances: int
    watched: list[str]


@dataclasses.dataclass
class Propagation:
    """The figures of one change. Times are in seconds, and start just before the write is sent."""

    watchers: int
    response_bytes: int
    half: float
    last: float
    server_cpu: float
    generator_cpu: float


@dataclasses.dataclass(slots=True)
class Watcher:
    """A connection with a blocking query, and the progress of its response."""

    stream: socket.socket
    host: str
    service: str
    head: bytes = b""
    # The number of body bytes that have not arrived. `None` until the head is complete.
    missing: int | None = None

    def block(self, index: int) -> None:
        self.head, self.missing = b"", None
        self.stream.sendall(f"GET /v1/health/service/{self.service}?stale&index={index} HTTP/1.1\r\nHost: {self.host}\r\n\r\n".encode())

    def receive(self, scratch: bytearray) -> bool:
        """Reads from a readable socket. Returns whether the response is complete."""
        if self.missing is None:
            received = self.stream.recv(4096)
            count = len(received)
            self.head += received
            head, separator, body = self.head.partition(b"\r\n\r\n")
            if separator:
                self.head, self.missing = head, header(head, b"content-length") - len(body)
        else:
            # MSG_TRUNC discards the bytes without copying them, which leaves more CPU time for the servers.
            count = self.stream.recv_into(scratch, 0, socket.MSG_TRUNC)
            self.missing -= count
        if not count:
            sys.exit(f"{self.host} closed a watcher's connection")
        return self.missing == 0


def header(head: bytes, name: bytes) -> int:
    """Returns the value of a numeric header."""
    _, found, rest = head.lower().partition(b"\r\n" + name + b": ")
    if not found:
        sys.exit(f"a response lacks the header {name.decode()}: {head!r}")
    return int(rest.partition(b"\r")[0])


def instance_operations(service: str, number: int, node: int) -> list[str]:
    """Returns the transaction operations that register an instance and its check."""
    name, instance = f"node-{node % NODES}", f"{service}-{number}"
    definition = f'"ID":"{instance}","Service":"{service}","Tags":["v1"],"Port":{20_000 + number}'
    check = f'"Node":"{name}","CheckID":"service:{instance}","Name":"HTTP","ServiceID":"{instance}","Status":"passing","Output":"200 OK"'
    return [
        '{"Service":{"Verb":"set","Node":"' + name + '","Service":{' + definition + "}}}",
        '{"Check":{"Verb":"set","Check":{' + check + "}}}",
    ]


def node_operations() -> Iterator[str]:
    for number in range(NODES):
        name = f"node-{number}"
        yield json.dumps({"Node": {"Verb": "set", "Node": {"Node": name, "Address": f"10.0.{number // 250}.{number % 250 + 1}"}}})
        # The leader would deregister a node that has the check `serfHealth` but is not a gossip member.
        yield json.dumps({"Check": {"Verb": "set", "Check": {"Node": name, "CheckID": "alive", "Name": "Node health", "Status": "passing"}}})


def service_operations() -> Iterator[str]:
    nodes = itertools.count()
    sizes = {f"service-{number}": INSTANCES_PER_SERVICE for number in range(SERVICES)} | EXTRA_SERVICES
    for service, size in sizes.items():
        for number in range(size):
            yield from instance_operations(service, number, next(nodes))


def transact(leader: Program, operations: list[str]) -> None:
    if not leader.ask("PUT", "/v1/txn", f"[{','.join(operations)}]"):
        sys.exit(f"the leader rejected a transaction that begins with {operations[0]}")


def fill(leader: Program) -> None:
    """Registers all nodes, and then all instances."""
    for operations in (list(node_operations()), list(service_operations())):
        batches = [operations[first : first + OPERATIONS_PER_TRANSACTION] for first in range(0, len(operations), OPERATIONS_PER_TRANSACTION)]
        with concurrent.futures.ThreadPoolExecutor(4) as threads:
            list(threads.map(transact, itertools.repeat(leader), batches))


def read_health(server: Program, service: str, consistency: str = "") -> tuple[int, bytes]:
    """Returns the index and the body of a health query."""
    with contextlib.closing(server.connect()) as connection:
        connection.request("GET", f"/v1/health/service/{service}{consistency}")
        response = connection.getresponse()
        if response.status != 200:
            sys.exit(f"a health query failed with status {response.status}: {response.read()!r}")
        return int(response.headers["X-Consul-Index"]), response.read()


def blocked_queries(servers: list[Program]) -> int:
    """Returns the number of blocked queries. The JSON metrics would be up to ten seconds old."""
    scrapes = b"\n".join(server.ask("GET", "/v1/agent/metrics?format=prometheus") for server in servers)
    return sum(map(int, re.findall(rb"^consul_rpc_queries_blocking (\d+)$", scrapes, re.MULTILINE)))


def propagate(servers: list[Program], scenario: Scenario, watchers: dict[int, Watcher], poll: select.epoll, adds: bool) -> Propagation:
    """Adds or removes an instance, waits for the responses, verifies them, and lets the watchers block again."""
    leader, service = servers[0], scenario.changed
    concerned = [watcher for watcher in watchers.values() if watcher.service == service]
    removal = json.dumps({"Service": {"Verb": "delete", "Node": "node-0", "Service": {"ID": f"{service}-{scenario.instances}"}}})
    operations = instance_operations(service, scenario.instances, 0) if adds else [removal]
    until("all watchers block", lambda: blocked_queries(servers) == len(watchers), TIMEOUT_SECONDS)
    if poll.poll(0):
        sys.exit("a watcher received a response before the change")

    scratch, arrivals = bytearray(1 << 20), list[float]()
    with contextlib.closing(leader.connect()) as writer:
        writer.connect()
        server_cpu, generator_cpu = sum(server.processor_time() for server in servers), time.process_time()
        began = time.monotonic()
        writer.request("PUT", "/v1/txn", f"[{','.join(operations)}]".encode())
        while len(arrivals) < len(concerned):
            if not (ready := poll.poll(TIMEOUT_SECONDS)):
                sys.exit(f"only {len(arrivals)} of {len(concerned)} watchers received the change")
            arrivals += [time.monotonic() - began for descriptor, _ in ready if watchers[descriptor].receive(scratch)]
        generator_cpu = time.process_time() - generator_cpu
        server_cpu = sum(server.processor_time() for server in servers) - server_cpu
        if (status := writer.getresponse().status) != 200:
            sys.exit(f"the change failed with status {status}")

    index, body = read_health(leader, service)
    if len(json.loads(body)) != scenario.instances + adds:
        sys.exit(f"{service} does not have {scenario.instances + adds} instances after the change")
    for watcher in concerned:
        head = watcher.head
        if not head.startswith(b"HTTP/1.1 200") or (header(head, b"x-consul-index"), header(head, b"content-length")) != (index, len(body)):
            sys.exit(f"a watcher expected {len(body)} bytes at index {index}, but received {head!r}")
        watcher.block(index)
    return Propagation(len(concerned), len(body), statistics.median(arrivals), arrivals[-1], server_cpu, generator_cpu)


def measure(servers: list[Program], scenario: Scenario, rounds: int) -> tuple[list[Propagation], float]:
    """Returns the figures of two changes per round, and the largest private memory of a server in MiB."""
    indexes = {service: read_health(servers[0], service)[0] for service in scenario.watched}
    with contextlib.ExitStack() as stack:
        poll, watchers = stack.enter_context(select.epoll()), {}
        for _, server, service in zip(range(WATCHERS), itertools.cycle(servers), itertools.cycle(scenario.watched)):
            stream = stack.enter_context(socket.create_connection((server.address, server.port)))
            watcher = watchers[stream.fileno()] = Watcher(stream, server.address, service)
            watcher.block(indexes[service])
            poll.register(stream, select.EPOLLIN)
        changes = [propagate(servers, scenario, watchers, poll, adds) for adds in (True, False) * rounds]
        memory = max(server.memory("RssAnon") for server in servers)
    until("the servers drop the closed queries", lambda: blocked_queries(servers) == 0, TIMEOUT_SECONDS)
    return changes, memory


def milliseconds(seconds: float) -> str:
    return f"{report.number(seconds * 1000)} ms"


def run(options: argparse.Namespace) -> None:
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    if most < WATCHERS + 100:
        sys.exit(f"{WATCHERS:,} watchers need {WATCHERS + 100:,} open files, but the limit is {most:,}: raise it with ulimit -Hn")
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    scenarios = [
        *(Scenario(f"all watch one {name} service", name, size, [name]) for name, size in EXTRA_SERVICES.items()),
        Scenario("all watch one large service", "service-0", INSTANCES_PER_SERVICE, ["service-0"]),
        Scenario(f"spread over {SERVICES:,} large services", "service-0", INSTANCES_PER_SERVICE, [f"service-{n}" for n in range(SERVICES)]),
    ]
    with Site() as site:
        config = {"limits": {"http_max_conns_per_client": WATCHERS}, "telemetry": {"prometheus_retention_time": "1m"}}
        servers = site.servers(options.lictor[0], 3, config=config)
        began = time.monotonic()
        fill(servers[0])
        last = list(EXTRA_SERVICES)[-1]
        until("all servers have the catalog", lambda: len({read_health(server, last, "?stale") for server in servers}) == 1)
        memory = max(server.memory("RssAnon") for server in servers)
        print(f"Loading took {time.monotonic() - began:.0f} s. The largest server then had {memory:.0f} MiB of private memory.")
        times = ("half of the watchers", "last watcher", "last watcher, worst change", "CPU of the servers", "CPU of the generator")
        report.head("watchers", "instances", "response", "woken", *times, "server memory")
        for scenario in scenarios:
            if re.search(options.only, scenario.title):
                changes, memory = measure(servers, scenario, options.rounds)
                figures = [report.median(changes, name) for name in ("half", "last", "server_cpu", "generator_cpu")]
                figures.insert(2, max(change.last for change in changes))
                size, woken = f"{report.number(changes[-1].response_bytes / 1024)} KiB", f"{changes[-1].watchers:,}"
                report.row(scenario.title, scenario.instances, size, woken, *map(milliseconds, figures), f"{memory:.0f} MiB")
