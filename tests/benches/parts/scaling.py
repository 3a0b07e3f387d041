"""The costs of a large cluster: heartbeats, catalog-wide watches, large stores, and requests through a client agent.

Each case is a generator that starts its own cluster, and yields the figures of one round at a time. The clusters of all
programs run side by side, and take turns. Processor times exclude the idle use.
"""

import argparse
import base64
import concurrent.futures
import contextlib
import dataclasses
import functools
import http.client
import itertools
import json
import pathlib
import re
import select
import shutil
import statistics
import sys
import time
from collections.abc import Callable, Iterable, Iterator

from . import load, report
from .discovery import APP, secure_settings
from .programs import Program, Site, need, until

TTL_CHECKS = 300
AGENT_CHECKS = 10_000
INSTANCES = 20_000
KEYS = 320_000
WATCHERS = 4
AGENT_SERVICES = 5_000
FOLDERS = 20
SYNC_DELAY_US = 2_000
# The number of writes in one round.
WRITES = 4_000
# Consul's limit.
OPERATIONS_PER_TRANSACTION = 64

# The figures of one round, by the title of their row.
Figures = dict[str, float]


@dataclasses.dataclass
class Subject:
    """A program to measure."""

    binary: str
    options: argparse.Namespace
    # The owner of the program's clusters.
    stack: contextlib.ExitStack

    def site(self) -> Site:
        return self.stack.enter_context(Site())

    def scaled(self, size: int) -> int:
        return max(1, round(size * float(self.options.scale)))


def processor_time(programs: Iterable[Program]) -> float:
    """Returns the seconds for which the programs have run, from their CPU clocks."""
    return sum(time.clock_gettime(~program.process.pid << 3 | 2) for program in programs)


def agent_thread_time(program: Program) -> float:
    """Returns the seconds for which Lictor's agent thread has run. Consul has no such thread."""
    threads = pathlib.Path(f"/proc/{program.process.pid}/task").iterdir()
    for thread in threads:
        with contextlib.suppress(OSError):
            if (thread / "comm").read_text().strip() == "lictor-agent":
                return int((thread / "schedstat").read_text().split()[0]) / 1e9
    return 0


def busy_share(programs: list[Program], seconds: float) -> float:
    """Waits, and returns the share of one core that the programs have used meanwhile."""
    began = time.monotonic()
    before = processor_time(programs)
    time.sleep(seconds)
    return (processor_time(programs) - before) / (time.monotonic() - began)


def wait_until_idle(programs: list[Program]) -> None:
    until("the agents are idle", lambda: busy_share(programs, 0.05) < 0.02 * len(programs))


def cost(programs: list[Program], work: Callable[[], float]) -> float:
    """Returns the programs' processor seconds per operation. `work` returns its number of operations."""
    wait_until_idle(programs)
    idle = min(busy_share(programs, 0.15) for _ in range(2))

    began = time.monotonic()
    before = processor_time(programs)
    count = work()
    return (processor_time(programs) - before - idle * (time.monotonic() - began)) / count


def put(program: Program, path: str, body: object = "") -> None:
    if program.ask("PUT", path, body) is None:
        sys.exit(f"PUT {path} has failed:\n{program.log.read_text()[-2000:]}")


def put_each(program: Program, requests: Iterable[tuple[str, object]]) -> None:
    with concurrent.futures.ThreadPoolExecutor(16) as threads:
        list(threads.map(lambda request: put(program, *request), requests))


def wait_for_servers(agent: Program) -> None:
    def answers() -> bool:
        # Consul 1.7.3 sometimes panics as it starts.
        if "consul" in agent.command and agent.process.poll() is not None:
            agent.start()
        return bool(agent.get("/v1/catalog/nodes"))

    until("a client agent reaches the servers", answers)


class SecureCluster:
    """Servers and client agents with mutual TLS, a gossip key and default-deny ACLs."""

    def __init__(self, subject: Subject, servers: int, agents: int) -> None:
        site = subject.site()
        key = {"encrypt": base64.b64encode(b"k" * 32).decode()}
        lictor = str(subject.options.lictor[0])
        self.servers: list[Program] = site.servers(subject.binary, servers, config=secure_settings(site, lictor, "server") | key)
        self.leader = self.servers[0]

        rules = " ".join(f'{kind}_prefix "" {{ policy = "write" }}' for kind in ("key", "service", "node"))
        until("the policy is created", lambda: self.leader.ask("PUT", "/v1/acl/policy", {"Name": "app", "Rules": rules}))
        put(self.leader, "/v1/acl/token", {"SecretID": APP, "Policies": [{"Name": "app"}]})

        settings = secure_settings(site, lictor, "client") | key
        join = f"-retry-join={self.leader.address}"
        self.agents: list[Program] = [site.agent(subject.binary, join, config=settings) for _ in range(agents)]
        for agent in self.agents:
            wait_for_servers(agent)
        self.all = self.servers + self.agents


class SlowAgent:
    """A client agent with passing TTL checks. `strace` records and delays its syncs."""

    def __init__(self, subject: Subject) -> None:
        need("strace")
        site = subject.site()
        self.trace = site.folder / "syncs"
        self.checks = subject.scaled(TTL_CHECKS)
        self.numbers = itertools.count()

        syncs = "fsync,fdatasync"
        strace = ["strace", "-D", "-f", "-qq", "--seccomp-bpf", "-o", self.trace]
        strace += [f"--trace={syncs}", f"--inject={syncs}:delay_exit={SYNC_DELAY_US}"]
        self.server: Program = site.servers(subject.binary)[0]
        self.agent: Program = site.agent(subject.binary, f"-retry-join={self.server.address}", before=strace)
        wait_for_servers(self.agent)

        put_each(self.agent, [self.registration() for _ in range(self.checks)])
        self.send_heartbeats()
        until("all checks pass", lambda: len(self.server.get("/v1/health/state/passing")) >= self.checks + 2)

    def registration(self) -> tuple[str, object]:
        return "/v1/agent/service/register", {"Name": f"s{next(self.numbers)}", "Check": {"TTL": "1h"}}

    def send_heartbeats(self) -> None:
        """Updates each check. A new note makes the agent store the update, as it does when half the TTL has passed."""
        note = time.monotonic()
        put_each(self.agent, [(f"/v1/agent/check/pass/service:s{number}?note={note}", "") for number in range(self.checks)])

    def settled_syncs(self) -> int:
        """Waits until the agent has stopped syncing, and returns its number of syncs."""
        last = -1
        while last != (last := self.trace.read_text().count("sync(")):
            time.sleep(0.3)
        return last

    def registration_ms(self) -> float:
        """Returns the mean latency of three consecutive registrations."""
        began = time.monotonic()
        for _ in range(3):
            put(self.agent, *self.registration())
        return (time.monotonic() - began) / 3 * 1000


def syncs(subject: Subject) -> Iterator[Figures]:
    slow = SlowAgent(subject)
    while True:
        before = slow.settled_syncs()
        slow.send_heartbeats()
        yield {"syncs per heartbeat": (slow.settled_syncs() - before) / slow.checks}


def registration(subject: Subject) -> Iterator[Figures]:
    slow = SlowAgent(subject)
    while True:
        slow.settled_syncs()
        alone = slow.registration_ms()
        slow.send_heartbeats()
        behind = slow.registration_ms()
        slow.settled_syncs()
        yield {"alone, ms": alone, f"behind {slow.checks:,} heartbeats, ms": behind, "behind / alone": behind / alone}


def instance(number: int, size: int, status: str = "passing", output: str = "GET /health: 200 OK") -> tuple[str, object]:
    """Returns the registration of an instance in a catalog of `size` instances, with 10 per node and 20 per service."""
    service = f"s{number % max(1, size // 20)}"
    fields = {"Port": 8080, "Tags": ["prod", "traefik.enable=true"], "Meta": {"version": "1.2.3"}}
    request: tuple[str, object] = load.registration(f"node-{number // 10}", service, f"i{number}", status, output, **fields)
    return request


class Watcher:
    """A blocking query that is repeated after each response."""

    def __init__(self, connection: http.client.HTTPConnection, path: str) -> None:
        self.connection = connection
        self.path = path
        connection.request("GET", path)
        self.receive()

    def has_response(self) -> bool:
        return bool(select.select([self.connection.sock], [], [], 0)[0])

    def receive(self) -> bytes:
        """Returns the next response, and blocks again."""
        response = self.connection.getresponse()
        body = response.read()
        if response.status != 200:
            sys.exit(f"GET {self.path} has failed with status {response.status}: {body[:300]!r}")
        self.connection.request("GET", f"{self.path}?wait=10m&index={response.getheader('X-Consul-Index')}")
        return body


class WatchedCatalog:
    """A server with `size` instances, and client agents that each watch `path`."""

    def __init__(self, subject: Subject, size: int, path: str) -> None:
        self.cluster = SecureCluster(subject, 1, WATCHERS)
        self.size = size
        self.numbers = itertools.count()
        load.put_all(self.cluster.leader, size, lambda number: instance(number, size))
        connections = [subject.stack.enter_context(contextlib.closing(agent.connect())) for agent in self.cluster.agents]
        self.watchers = [Watcher(connection, path) for connection in connections]

    def change_check(self) -> None:
        """Changes the status of a check, and waits until each watcher has the change."""
        number = next(self.numbers)
        output = f"change {number}."
        put(self.cluster.leader, *instance(0, self.size, ("warning", "passing")[number % 2], output))
        for watcher in self.watchers:
            while output.encode() not in watcher.receive():
                pass

    def add_instance(self) -> None:
        """Adds an instance to an existing service. Consul answers the watchers, although their result is the same."""
        put(self.cluster.leader, *instance(self.size + next(self.numbers), self.size))
        wait_until_idle(self.cluster.all)
        for watcher in filter(Watcher.has_response, self.watchers):
            watcher.receive()

    def server_ms(self, change: Callable[["WatchedCatalog"], None], seconds: float) -> float:
        """Returns the server's processor time per change, including the write and the watchers' next queries."""

        def repeat() -> int:
            end = time.monotonic() + seconds
            count = 0
            while time.monotonic() < end:
                change(self)
                wait_until_idle(self.cluster.all)
                count += 1
            return count

        wait_until_idle(self.cluster.all)
        return cost(self.cluster.servers, repeat) * 1000


def watch(path: str, change: Callable[[WatchedCatalog], None], subject: Subject) -> Iterator[Figures]:
    catalogs = [WatchedCatalog(subject, subject.scaled(size), path) for size in (INSTANCES // 10, INSTANCES)]
    for catalog in catalogs:
        change(catalog)
    while True:
        times = [catalog.server_ms(change, subject.options.seconds / 4) for catalog in catalogs]
        figures = {f"{catalog.size:,} instances, server's ms per change": used for catalog, used in zip(catalogs, times)}
        yield figures | {"larger / smaller catalog": times[1] / times[0]}


def write_costs(server: Program, title: str, count: int, request: Callable[[int], tuple[str, object]]) -> Figures:
    """Sends writes on 64 connections. Returns the time per write of the whole server, and of its agent thread."""
    thread_seconds = 0.0

    def write() -> int:
        nonlocal thread_seconds
        before = agent_thread_time(server)
        load.put_all(server, count, request)
        thread_seconds = agent_thread_time(server) - before
        return count

    figures = {f"{title}, server's µs": cost([server], write) * 1e6}
    if thread_seconds:
        figures[f"{title}, agent thread's µs"] = thread_seconds / count * 1e6
    return figures


def check_change(subject: Subject) -> Iterator[Figures]:
    size = subject.scaled(INSTANCES)
    server = subject.site().servers(subject.binary)[0]
    load.put_all(server, size, lambda number: instance(number, size))

    def change(status: str, number: int) -> tuple[str, object]:
        return instance(number * 7919 % size, size, status)

    for status in itertools.cycle(("critical", "passing")):
        yield write_costs(server, f"among {size:,} instances", min(WRITES, size), functools.partial(change, status))


def agent_checks(subject: Subject) -> Iterator[Figures]:
    """Changes the status of every check of one client agent."""
    size = subject.scaled(AGENT_CHECKS)
    site = subject.site()
    server = site.servers(subject.binary)[0]
    agent = site.agent(subject.binary, f"-retry-join={server.address}")
    wait_for_servers(agent)
    put_each(agent, [("/v1/agent/check/register", {"Name": f"c{number}", "TTL": "1h"}) for number in range(size)])

    def change(verb: str, status: str) -> int:
        put_each(agent, [(f"/v1/agent/check/{verb}/c{number}", "") for number in range(size)])
        wait_until_idle([server, agent])
        until("the catalog has all results", lambda: len(server.get(f"/v1/health/state/{status}")) >= size)
        return size

    change("fail", "critical")
    for verb, status in itertools.cycle((("warn", "warning"), ("fail", "critical"))):
        yield {f"among {size:,} checks, server's µs": cost([server], functools.partial(change, verb, status)) * 1e6}


def large_store(subject: Subject) -> Iterator[Figures]:
    size = subject.scaled(KEYS)
    server = subject.site().servers(subject.binary)[0]
    value = base64.b64encode(b"v" * 256).decode()

    def transaction(first: int) -> tuple[str, object]:
        numbers = range(first, min(first + OPERATIONS_PER_TRANSACTION, size))
        return "/v1/txn", json.dumps([{"KV": {"Verb": "set", "Key": f"app/{number:09}", "Value": value}} for number in numbers])

    def overwrite(turn: int, number: int) -> tuple[str, object]:
        return f"/v1/kv/app/{(turn * WRITES + number) * 7919 % size:09}", f"{turn:0256}"

    put_each(server, map(transaction, range(0, size, OPERATIONS_PER_TRANSACTION)))
    for turn in itertools.count():
        yield write_costs(server, f"among {size:,} keys", WRITES, functools.partial(overwrite, turn))


def growth(title: str, costs: dict[int, float]) -> Figures:
    """Returns the costs at a smaller and a larger size, and their ratio. `title` has a placeholder for the size."""
    ratio = costs[max(costs)] / costs[min(costs)]
    return {title.format(size): seconds * 1e6 for size, seconds in costs.items()} | {"larger / smaller": ratio}


def service_update(subject: Subject) -> Iterator[Figures]:
    """Updates one service with `EnableTagOverride`. Consul has no updates."""

    def start(size: int) -> list[Program]:
        site = subject.site()
        server = site.servers(subject.binary)[0]
        services = [{"name": f"s{number}", "enable_tag_override": True} for number in range(size)]
        agent = site.agent(subject.binary, f"-retry-join={server.address}", config={"services": services})
        until("the catalog has all services", lambda: len(server.get("/v1/catalog/services") or ()) > size)
        return [server, agent]

    def update(agent: Program) -> int:
        for number in range(100):
            put(agent, "/v1/agent/service-update/s0", {"Weights": {"Passing": 2 + number}})
        return 100

    while subject.binary == "consul":
        yield {}
    clusters = {size: start(size) for size in map(subject.scaled, (AGENT_SERVICES // 10, AGENT_SERVICES))}
    while True:
        costs = {size: cost(programs, functools.partial(update, programs[1])) for size, programs in clusters.items()}
        yield growth("among {:,} services, both agents' µs", costs)


def folders(subject: Subject) -> Iterator[Figures]:
    def start(size: int) -> Program:
        server: Program = subject.site().servers(subject.binary)[0]
        operations = [{"KV": {"Verb": "set", "Key": f"app/{number % FOLDERS}/{number}"}} for number in range(size)]
        parts = (operations[first : first + OPERATIONS_PER_TRANSACTION] for first in range(0, size, OPERATIONS_PER_TRANSACTION))
        put_each(server, [("/v1/txn", json.dumps(part)) for part in parts])
        return server

    def list_folders(server: Program) -> int:
        for _ in range(100):
            server.get("/v1/kv/app/?keys&separator=/")
        return 100

    servers = {size: start(size) for size in map(subject.scaled, (KEYS // 10, KEYS))}
    while True:
        costs = {size: cost([server], functools.partial(list_folders, server)) for size, server in servers.items()}
        yield growth(f"{FOLDERS} folders with {{:,}} keys, server's µs", costs)


def client_agent(subject: Subject) -> Iterator[Figures]:
    need("wrk")
    cluster = SecureCluster(subject, 3, 1)
    prefix = f"{cluster.agents[0].url}/v1/kv/bench/"
    seconds = max(1, subject.options.seconds // 2)
    loads = {
        "PUT on 1 connection": functools.partial(load.puts, prefix, 1, seconds),
        "PUT on 64 connections": functools.partial(load.puts, prefix, 64, seconds),
        "GET on 64 connections": functools.partial(load.wrk, f"{prefix}one", 64, seconds),
    }

    def send(title: str, figures: Figures) -> float:
        rate = figures[f"{title}, per second"] = float(loads[title]().rate)
        return rate * int(seconds)

    while True:
        figures: Figures = {}
        for title in loads:
            figures[f"{title}, all agents' µs"] = cost(cluster.all, functools.partial(send, title, figures)) * 1e6
        yield figures


CASES: dict[str, Callable[[Subject], Iterator[Figures]]] = {
    "syncs": syncs,
    "registration": registration,
    "watch-checks": functools.partial(watch, "/v1/health/state/any", WatchedCatalog.change_check),
    "watch-services": functools.partial(watch, "/v1/catalog/services", WatchedCatalog.add_instance),
    "check-change": check_change,
    "agent-checks": agent_checks,
    "service-update": service_update,
    "folders": folders,
    "put": large_store,
    "client-agent": client_agent,
}


def cells(title: str, ours: list[Figures], others: list[list[Figures]]) -> Iterator[str]:
    """Yields the median of the first program, and then each other program's median and ratio."""
    mine = [figures[title] for figures in ours]
    yield report.number(statistics.median(mine))
    for rounds in others:
        theirs = [figures[title] for figures in rounds if title in figures]
        yield report.number(statistics.median(theirs)) if theirs else ""
        yield report.ratio(mine, theirs, digits=3) if theirs and min(theirs) > 0 else ""


def run(options: argparse.Namespace) -> None:
    run_cases(CASES, options)


def run_cases(known: dict[str, Callable[[Subject], Iterator[Figures]]], options: argparse.Namespace) -> None:
    """Runs the cases that `--only` selects, with all programs in turns, and prints one table."""
    cases = {name: case for name, case in known.items() if re.search(options.only, name)}
    if not cases:
        sys.exit(f"--only matches no case; choose among {', '.join(known)}")
    peers = ["consul"] if shutil.which("consul") and not options.no_peers else []
    binaries = [*map(str, options.lictor), *peers]

    others = [title for binary in binaries[1:] for title in (pathlib.Path(binary).name, "ratio")]
    report.head("case", "figure", pathlib.Path(binaries[0]).name, *others, texts=2)
    for name, case in cases.items():
        with contextlib.ExitStack() as stack:
            measures = {at: functools.partial(next, case(Subject(binary, options, stack))) for at, binary in enumerate(binaries)}
            ours, *theirs = report.in_turns(options.rounds, measures).values()
        for title in ours[0]:
            report.row(name, title, *cells(title, ours, theirs))
