"""One write to a key that many programs watch through client agents, and watches and reads that share nothing.

Every watcher must get the whole new value with its index, or the run fails. A ratio divides the first program's figure
by another's.
"""

import argparse
import base64
import concurrent.futures
import contextlib
import functools
import json
import os
import re
import resource
import select
import socket
import statistics
import sys
import time
from collections.abc import Callable, Iterator

from .programs import Program
from .scaling import Figures, Subject, processor_time, put, run_cases, wait_for_servers

KIB = 1 << 10
# By default, Consul accepts 200 connections from one address.
SETTINGS = {"limits": {"http_max_conns_per_client": 15_000}}
VALUE_FIELD = b'"Value":"'
# The maximum silence of the agents, in seconds.
TIMEOUT = 60
# So many values of 16 KiB fit into Consul's largest request.
KEYS_PER_TRANSACTION = 20
SERVER_PEAK = "server's peak memory, MiB"
BUFFER = memoryview(bytearray(1 << 20))


class Cluster:
    """One server and its client agents."""

    def __init__(self, subject: Subject, agents: int) -> None:
        site = subject.site()
        self.server: Program = site.servers(subject.binary, config=SETTINGS)[0]
        join = [f"-retry-join={self.server.address}", "-retry-interval=100ms"]
        self.agents: list[Program] = [site.agent(subject.binary, *join, config=SETTINGS) for _ in range(agents)]
        for agent in self.agents:
            wait_for_servers(agent)

    def index(self) -> int:
        """Returns the index of the last write to a watched key, without reading a value."""
        with contextlib.closing(self.server.connect()) as connection:
            connection.request("GET", "/v1/kv/watched/?keys")
            response = connection.getresponse()
            response.read()
            return int(response.headers["X-Consul-Index"])

    def peaks(self) -> Figures:
        return {
            SERVER_PEAK: self.server.memory("VmHWM"),
            "largest client agent's peak memory, MiB": max(agent.memory("VmHWM") for agent in self.agents),
        }


class Watcher:
    """A blocking query. The value is compared as it arrives, so the benchmark stores only the text around it."""

    def __init__(self, agent: Program, key: int, index: int, expected: bytes) -> None:
        self.expected = expected
        self.matched = 0
        self.head = b""
        self.tail = b""

        # HTTP/1.0 keeps Consul from putting chunk headers into the value.
        self.stream = socket.create_connection((agent.address, agent.port))
        self.stream.sendall(f"GET /v1/kv/watched/{key}?index={index}&wait=10m HTTP/1.0\r\n\r\n".encode())

    def receive(self) -> bool:
        """Reads the available bytes, and returns whether the response is complete."""
        data = BUFFER[: self.stream.recv_into(BUFFER)]
        if not data:
            sys.exit(f"a watcher's response lacks the new value: {self.head!r}")

        if not self.head.endswith(VALUE_FIELD):
            known = len(self.head)
            before, field, _ = (self.head + data[:KIB]).partition(VALUE_FIELD)
            self.head = before + field
            data = data[len(self.head) - known :]

        part = data[: len(self.expected) - self.matched]
        if not self.expected.startswith(part, self.matched):
            sys.exit(f"a watcher got a wrong value: {self.head!r}")
        self.matched += len(part)
        self.tail += data[len(part) :]
        return b"]" in self.tail

    def finish(self, index: int) -> None:
        """Closes the connection, and verifies that the header and the entry both have this index."""
        self.stream.close()
        headers, _, body = (self.head + self.tail).partition(b"\r\n\r\n")
        (entry,) = json.loads(body)
        has_header = b"x-consul-index: %d" % index in headers.lower().splitlines()
        if not has_header or entry["ModifyIndex"] != index or entry["Value"]:
            sys.exit(f"a watcher did not get the entry of index {index}: {self.head + self.tail!r}")


def wake(cluster: Cluster, watchers: list[Watcher], write: Callable[[], object]) -> Figures:
    """Runs `write` while it reads the watchers' responses, and returns the cost."""
    waiting = {watcher.stream.fileno(): watcher for watcher in watchers}
    with select.epoll() as poller, concurrent.futures.ThreadPoolExecutor(1) as thread:
        for number in waiting:
            poller.register(number, select.EPOLLIN)
        # No metric that all programs have tells when the queries have blocked.
        if poller.poll(1 + len(watchers) / 3000):
            sys.exit("a watcher was answered before the write")

        used = processor_time([cluster.server])
        began = time.monotonic()
        writing = thread.submit(write)
        while waiting and (ready := poller.poll(TIMEOUT)):
            for number, _ in ready:
                if waiting[number].receive():
                    poller.unregister(number)
                    del waiting[number]
        seconds = time.monotonic() - began
        used = processor_time([cluster.server]) - used

        writing.result()
    if waiting:
        sys.exit(f"{len(waiting)} of {len(watchers)} watchers were not answered")
    return {"time until the last has the value, ms": seconds * 1e3, "server's processor time, ms": used * 1e3, **cluster.peaks()}


def writes_to_one_key(cluster: Cluster, count: int, size: int) -> Iterator[Figures]:
    write = functools.partial(put, cluster.server, "/v1/kv/watched/0")
    write(os.urandom(size))
    while True:
        value = os.urandom(size)
        expected = base64.b64encode(value)
        index = cluster.index()
        watchers = [Watcher(cluster.agents[n % len(cluster.agents)], 0, index, expected) for n in range(count)]

        figures = wake(cluster, watchers, functools.partial(write, value))

        index = cluster.index()
        for watcher in watchers:
            watcher.finish(index)
        yield figures


def crowd(count: int, size: int, subject: Subject) -> Iterator[Figures]:
    """Measures many watchers of one key, on ten client agents."""
    return writes_to_one_key(Cluster(subject, subject.scaled(10)), subject.scaled(count), size)


def fleet(subject: Subject) -> Iterator[Figures]:
    """Measures 60 watchers of 500 KiB, each on its own client agent."""
    count = subject.scaled(60)
    cluster = Cluster(subject, count)

    # A peak never falls, so the small value comes first.
    baseline = next(writes_to_one_key(cluster, count, KIB))[SERVER_PEAK]
    rounds = writes_to_one_key(cluster, count, 500 * KIB)
    return ({**figures, "server's peak memory, relative to 1 KiB": figures[SERVER_PEAK] / baseline} for figures in rounds)


def lone(subject: Subject) -> Iterator[Figures]:
    """Measures the time from the start of a write of 1 KiB until the only watcher has the value."""
    cluster = Cluster(subject, 1)
    put(cluster.server, "/v1/kv/watched/0", b"first")

    def wake_up() -> float:
        value = os.urandom(KIB)
        watcher = Watcher(cluster.agents[0], 0, cluster.index(), base64.b64encode(value))
        watcher.stream.settimeout(TIMEOUT)
        time.sleep(0.005)

        began = time.monotonic()
        put(cluster.server, "/v1/kv/watched/0", value)
        while not watcher.receive():
            pass
        seconds = time.monotonic() - began

        watcher.finish(cluster.index())
        return seconds

    while True:
        yield {"wake-up, ms": statistics.median(wake_up() for _ in range(subject.scaled(200))) * 1e3, **cluster.peaks()}


def distinct(subject: Subject) -> Iterator[Figures]:
    """Measures 5,000 watchers on ten client agents. Each has its own key of 16 KiB, and all keys change."""
    cluster = Cluster(subject, subject.scaled(10))
    keys = range(subject.scaled(5_000))
    indexes: dict[str, int] = {}

    def transactions(value: bytes) -> list[bytes]:
        operations = [b'{"KV":{"Verb":"set","Key":"watched/%d","Value":"%s"}}' % (key, value) for key in keys]
        return [b"[%s]" % b",".join(operations[at : at + KEYS_PER_TRANSACTION]) for at in keys[::KEYS_PER_TRANSACTION]]

    def write(bodies: list[bytes]) -> None:
        for body in bodies:
            outcome = cluster.server.ask("PUT", "/v1/txn", body) or sys.exit("a transaction has failed")
            indexes.update((result["KV"]["Key"], result["KV"]["ModifyIndex"]) for result in json.loads(outcome)["Results"])

    write(transactions(base64.b64encode(os.urandom(16 * KIB))))
    while True:
        value = base64.b64encode(os.urandom(16 * KIB))
        watchers = [Watcher(cluster.agents[key % len(cluster.agents)], key, indexes[f"watched/{key}"], value) for key in keys]

        figures = wake(cluster, watchers, functools.partial(write, transactions(value)))

        for key, watcher in enumerate(watchers):
            watcher.finish(indexes[f"watched/{key}"])
        yield figures


def plain_reads(subject: Subject) -> Iterator[Figures]:
    """Measures reads of a small key that do not block, on 16 connections to one client agent."""
    cluster = Cluster(subject, 1)
    (agent,) = cluster.agents
    value = os.urandom(64)
    put(cluster.server, "/v1/kv/watched/0", value)
    connections = 16
    count = subject.scaled(1_000)

    def read(_: int) -> None:
        request = f"GET /v1/kv/watched/0 HTTP/1.1\r\nHost: {agent.address}\r\n"
        responses = bytearray()
        with socket.create_connection((agent.address, agent.port), TIMEOUT) as stream:
            # Pipelining and pauses leave the processors to the agents.
            stream.sendall((f"{request}\r\n" * (count - 1) + f"{request}Connection: close\r\n\r\n").encode())
            while more := stream.recv(1 << 20):
                responses += more
                time.sleep(0.005)
        if responses.count(base64.b64encode(value)) != count:
            sys.exit(f"reads have failed: {set(re.findall(rb'HTTP/1.1 ...', responses))}")

    while True:
        used = processor_time([cluster.server, agent])
        began = time.monotonic()
        with concurrent.futures.ThreadPoolExecutor(connections) as threads:
            list(threads.map(read, range(connections)))
        seconds = time.monotonic() - began
        used = processor_time([cluster.server, agent]) - used

        per_read = 1e6 / (connections * count)
        yield {"time per read, µs": seconds * per_read, "processor time per read, µs": used * per_read, **cluster.peaks()}


CASES: dict[str, Callable[[Subject], Iterator[Figures]]] = {
    "large": functools.partial(crowd, 1_000, 500 * KIB),
    "many": functools.partial(crowd, 10_000, 16 * KIB),
    "fleet": fleet,
    "lone": lone,
    "distinct": distinct,
    "plain-reads": plain_reads,
}


def run(options: argparse.Namespace) -> None:
    _, limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))
    run_cases(CASES, options)
