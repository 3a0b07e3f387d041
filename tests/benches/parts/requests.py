"""Requests a second of Lictor, etcd and Consul, on one server and on three, and what the machine allows."""

import functools
import os
import re
import shutil
import subprocess
import sys
import time

from . import load, report
from .programs import ADDRESSES, Site, need, until

# Servers, request, whether it goes to a follower, connections.
ROWS = [
    (1, "PUT", False, 1),
    (1, "PUT", False, 64),
    (1, "GET", False, 64),
    (1, "GET, consistent", False, 64),
    (3, "PUT", False, 1),
    (3, "PUT", False, 64),
    (3, "PUT", True, 64),
    (3, "GET", False, 64),
    (3, "GET, consistent", False, 64),
]
# The prefix of keys, what stands before a value, and the query of a consistent read.
CONSUL_API = ("/v1/kv/bench/", "", "?consistent")
ETCD_API = ("/v2/keys/bench/", "value=", "?quorum=true")


def label(row):
    servers, request, is_follower, connections = row
    return f"{servers} | {request}{' to a follower' if is_follower else ''} | {connections}"


def systems(options):
    """Returns the name of each system that is there, with its API and a function that starts it."""
    found = {}
    for binary in options.lictor:
        name = "Lictor" if not found else os.path.relpath(binary)
        found[name] = (CONSUL_API, lambda site, count, binary=binary: site.servers(binary, count))
    if options.no_peers:
        return found
    etcd, consul = version("etcd", "--version"), version("consul", "version")
    if etcd and etcd < "3.6":
        found[f"etcd {etcd}"] = (ETCD_API, Site.etcd)
    else:
        print("without etcd: none up to 3.5, the last with the API v2, is on the path", file=sys.stderr)
    if consul:
        config = {"limits": {"http_max_conns_per_client": 1000}, "performance": {"raft_multiplier": 1}}
        found[f"Consul {consul}"] = (CONSUL_API, lambda site, count: site.servers("consul", count, config=config))
    else:
        print("without Consul: none is on the path", file=sys.stderr)
    return found


def version(program, *flags):
    if shutil.which(program):
        printed = subprocess.run([program, *flags], check=True, capture_output=True, text=True, env={**os.environ, "CHECKPOINT_DISABLE": "1"})
        return re.search(r"\d+\.\d+", printed.stdout)[0]
    return None


def measure(api, servers, row, seconds):
    (prefix, before_value, consistent), (_, request, is_follower, connections) = api, row
    url = servers[is_follower].url + prefix
    if request == "PUT":
        return load.puts(url, connections, seconds, before_value + load.VALUE)
    return load.wrk(url + "one" + (consistent if "consistent" in request else ""), connections, seconds)


def syncs(folder, seconds):
    """Appends to a file and syncs it, again and again."""
    with (folder / "appended").open("wb", buffering=0) as file:
        began, count = time.monotonic(), 0
        while time.monotonic() < began + seconds:
            file.write(b"v" * 128)
            os.fdatasync(file.fileno())
            count += 1
        return load.Figures(count / (time.monotonic() - began))


def ceilings(site, options):
    """Returns the name and the measure of what does the least for a row, by the row."""
    found = {ROWS[0]: ("append and sync", lambda: syncs(site.folder, options.seconds))}
    binary = options.lictor[0].with_name("bare-warp")
    if binary.is_file():
        address = next(ADDRESSES)
        bare = site.start([binary, f"{address}:8500"], address, 8500)
        until("warp answers", lambda: bare.ask("GET", "/"))
        found[ROWS[1]] = ("bare warp, PUT", lambda: load.puts(f"{bare.url}/", 64, options.seconds))
        found[ROWS[2]] = ("bare warp, GET", lambda: load.wrk(bare.url, 64, options.seconds))
    else:
        print(f"without bare warp: {binary} is not there", file=sys.stderr)
    return found


def run(options):
    need("wrk")
    found, limits = systems(options), []
    others = list(found)[1:]
    report.head("servers", "request", "connections", "Lictor", "p99", *(title for name in others for title in (name, "ratio")), texts=2)
    for count in (1, 3):
        rows = [row for row in ROWS if row[0] == count and re.search(options.only, label(row))]
        if not rows:
            continue
        with Site() as site:
            clusters = {name: (api, start(site, count)) for name, (api, start) in found.items()}
            least = ceilings(site, options) if count == 1 and not options.no_peers else {}
            for row in rows:
                measures = {name: functools.partial(measure, *cluster, row, options.seconds) for name, cluster in clusters.items()}
                measures.update([least[row]] if row in least else [])
                results = report.in_turns(options.rounds, measures)
                rates = {name: [figures.rate for figures in taken] for name, taken in results.items()}
                cells = {name: (f"{report.number(report.median(results[name], 'rate'))}/s", report.ratio(rates["Lictor"], rates[name])) for name in results}
                p99 = f"{report.median(results['Lictor'], 'p99'):.1f} ms"
                report.row(label(row), cells["Lictor"][0], p99, *(cell for name in others for cell in cells[name]))
                limits += [(name, row[3], *cells[name]) for name in results if name not in found]
    if limits:
        report.head("ceiling", "connections", "rate", "Lictor's ratio")
        for limit in limits:
            report.row(*limit)
