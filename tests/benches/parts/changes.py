"""Change streams against blocking queries, and PUTs with key history against PUTs without."""

import argparse
import contextlib
import functools
import http.client
import json
import pathlib
import re
import resource
import socket
import statistics
import sys
from collections.abc import Iterator

from . import load, report
from .programs import Program, Site, need, until

KEYS = 100_000
WATCHED = 10_000
# The figures with the feature and those of the baseline, one for each round.
Rounds = tuple[list[float], list[float]]


def server_with_streams(site: Site, binary: pathlib.Path, config: dict[str, object] | None = None) -> Program:
    """Starts a server, and waits until the protocol version that has change streams and history is in force."""
    server: Program = site.servers(binary, 1, config=config)[0]

    def has_streams() -> bool:
        with contextlib.closing(server.connect()) as connection:
            connection.request("GET", "/v1/changes?key=probe")
            return bool(connection.getresponse().status == 200)

    until("the server has change streams", has_streams, 20)
    return server


def read_unit(response: http.client.HTTPResponse) -> tuple[int, int]:
    """Reads the next state or change. Returns its size in bytes and its number of keys."""
    size = keys = 0
    while line := response.readline():
        event = json.loads(line)
        if event["Type"] == "heartbeat":
            continue
        if event["Type"] in ("error", "reset"):
            sys.exit(f"unexpected event: {line[:300]!r}")
        size, keys = size + len(line), keys + len(event.get("Keys", []))
        if not event.get("More"):
            return size, keys
    sys.exit("the stream has ended")


@contextlib.contextmanager
def stream(server: Program, selectors: dict[str, list[str]], keys: int) -> Iterator[http.client.HTTPResponse]:
    """Opens a stream, and reads its first state, which must have this number of keys."""
    with contextlib.closing(server.connect()) as connection:
        connection.request("POST", "/v1/changes", json.dumps(selectors))
        response = connection.getresponse()
        if response.status != 200 or read_unit(response)[1] != keys:
            sys.exit(f"the stream did not deliver {keys} keys (status {response.status})")
        yield response


def bytes_per_change(options: argparse.Namespace) -> Rounds:
    """Measures the response bodies that one PUT causes."""
    streamed: list[float] = []
    blocked: list[float] = []
    with Site() as site:
        server = server_with_streams(site, options.lictor[0])
        load.put_keys(server, KEYS, 64)
        changes = site.enter_context(stream(server, {"Prefixes": ["key/"]}, KEYS))
        connection = site.enter_context(contextlib.closing(server.connect()))
        connection.request("GET", "/v1/kv/key/?keys")
        response = connection.getresponse()
        response.read()
        for number in range(options.rounds):
            connection.request("GET", f"/v1/kv/key/?recurse&index={response.headers['X-Consul-Index']}")
            server.ask("PUT", f"/v1/kv/key/{number:08}", b"w" * 64)
            response = connection.getresponse()
            blocked.append(len(response.read()))
            streamed.append(read_unit(changes)[0])
    return streamed, blocked


def watch_by_stream(site: Site, server: Program, keys: list[str]) -> None:
    changes = site.enter_context(stream(server, {"Keys": keys}, len(keys)))
    server.ask("PUT", f"/v1/kv/{keys[0]}", b"new")
    read_unit(changes)
    wait_for_blocked(server, 1)


def watch_by_queries(site: Site, server: Program, keys: list[str]) -> None:
    server.ask("PUT", f"/v1/kv/{keys[0]}", b"new")
    index = server.get(f"/v1/kv/{keys[0]}")[0]["ModifyIndex"]
    for key in keys:
        connection = site.enter_context(socket.create_connection((server.address, server.port)))
        connection.sendall(f"GET /v1/kv/{key}?index={index} HTTP/1.1\r\nHost: {server.address}\r\n\r\n".encode())
    wait_for_blocked(server, len(keys))


def wait_for_blocked(server: Program, count: int) -> None:
    def is_reached() -> bool:
        gauges = server.get("/v1/agent/metrics")["Gauges"]
        return any(gauge["Name"].endswith("queries_blocking") and gauge["Value"] >= count for gauge in gauges)

    until(f"{count} queries block", is_reached, 60)


def memory_of_watches(options: argparse.Namespace) -> Rounds:
    """Measures by how many KiB the private memory of a new server grows when the watches begin."""
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    keys = [f"key/{number:08}" for number in range(WATCHED)]
    # An agent uses half of its descriptors for HTTP, and the metrics need a connection, too. A smaller baseline only raises the ratio.
    queries = min(WATCHED, most // 2 - 10)
    if queries < WATCHED:
        print(f"The open file limit of {most:,} allows only {queries:,} blocking queries in the baseline.", file=sys.stderr)

    def measure(is_stream: bool) -> float:
        with Site() as site:
            server = server_with_streams(site, options.lictor[0], config={"limits": {"http_max_conns_per_client": 2 * WATCHED}})
            # Few connections leave little freed memory that the watches could reuse.
            load.put_all(server, WATCHED, lambda number: (f"/v1/kv/{keys[number]}", load.VALUE), connections=4)
            before = server.memory("RssAnon")
            if is_stream:
                watch_by_stream(site, server, keys)
            else:
                watch_by_queries(site, server, keys[:queries])
            return float(server.memory("RssAnon") - before) * 1024

    results = report.in_turns(options.rounds, {is_stream: functools.partial(measure, is_stream) for is_stream in (True, False)})
    return results[True], results[False]


def puts_with_history(options: argparse.Namespace) -> Rounds:
    """Measures the PUTs per second of two servers with data directories, one of which keeps history."""
    need("wrk")
    with Site() as site:
        servers = {has_history: server_with_streams(site, options.lictor[0]) for has_history in (True, False)}
        if not servers[True].ask("PUT", "/v1/history/prefix/bench/"):
            sys.exit("history could not be enabled")
        measures = {name: functools.partial(load.puts, f"{server.url}/v1/kv/bench/", 64, options.seconds) for name, server in servers.items()}
        # The first writes create the keys, and so replace no version.
        report.in_turns(1, measures)
        results = report.in_turns(options.rounds, measures)
    return [figures.rate for figures in results[True]], [figures.rate for figures in results[False]]


ROWS = [
    (f"bytes per change, {KEYS:,} keys under the prefix", "blocking `?recurse`", "B", bytes_per_change),
    (f"memory for {WATCHED:,} keys on one stream", f"{WATCHED:,} blocking queries", "KiB", memory_of_watches),
    ("PUT with history, 64 connections", "history off", "/s", puts_with_history),
]


def run(options: argparse.Namespace) -> None:
    report.head("measure", "baseline", "median", "median of the baseline", "ratio", texts=2)
    for title, baseline, unit, measure in ROWS:
        if re.search(options.only, title):
            ours, theirs = measure(options)
            ratios = [one / other for one, other in zip(ours, theirs)]
            medians = (f"{report.number(statistics.median(figures))} {unit}" for figures in (ours, theirs))
            report.row(title, baseline, *medians, f"{statistics.median(ratios):.2g} ({min(ratios):.2g}–{max(ratios):.2g})")
