"""Requests a second of Lictor, etcd and Consul, on one server and on three, and what the machine allows."""

import functools
import os
import re
import shutil
import statistics
import subprocess
import sys
import time

from . import h2load, load, report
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
    (3, "GET", True, 64),
    (3, "GET, stale", True, 64),
    (3, "GET, consistent", False, 64),
]
# The rows that `--only headline` selects.
HEADLINE = [*ROWS[:3], (3, "PUT", False, 64), (3, "PUT", True, 64), (3, "GET", True, 64), (3, "GET, stale", True, 64)]
# The prefix of keys, what stands before a value, and the query of each kind of read. A plain GET of etcd v2 may be stale.
CONSUL_API = ("/v1/kv/bench/", "", {"GET": "", "GET, stale": "?stale", "GET, consistent": "?consistent"})
ETCD_API = ("/v2/keys/bench/", "value=", {"GET": "", "GET, stale": "", "GET, consistent": "?quorum=true"})
LICTOR_ON_ONE_KEY = "Lictor (one key)"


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
        found[f"etcd {etcd} v2"] = (ETCD_API, Site.etcd)
    else:
        print("without etcd v2: none up to 3.5, the last with the API v2, is on the path", file=sys.stderr)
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
    (prefix, before_value, queries), (_, request, is_follower, connections) = api, row
    url = servers[is_follower].url + prefix
    if request == "PUT":
        return load.puts(url, connections, seconds, before_value + load.VALUE)
    return load.wrk(url + "one" + queries[request], connections, seconds)


def etcd_v3(options):
    """Returns the name of etcd with its gRPC API, or None if it is not measured."""
    if options.no_peers:
        return None
    etcd = version("etcd", "--version")
    if etcd and shutil.which("h2load") and shutil.which("nghttp"):
        return f"etcd {etcd} v3"
    print("without etcd v3: apt-get install etcd-server nghttp2-client", file=sys.stderr)
    return None


def layouts(connections):
    """Returns the numbers of connections and of streams per connection with which gRPC has this many requests in flight."""
    return [(connections, 1), (2, connections // 2)] if connections > 2 else [(connections, 1)]


def h2load_measures(lictor, etcd, row, seconds):
    """Returns the measure of Lictor on one key, and a measure of etcd v3 for each layout."""
    _, request, is_follower, connections = row
    if request == "PUT":
        ours = functools.partial(h2load.http_put, lictor[is_follower])
        theirs = functools.partial(h2load.grpc_put, etcd[is_follower])
    else:
        ours = functools.partial(h2load.http_get, lictor[is_follower], CONSUL_API[2][request])
        theirs = functools.partial(h2load.grpc_range, etcd[is_follower], "stale" in request)
    measures = {layout: functools.partial(theirs, *layout, seconds) for layout in layouts(connections)}
    return {LICTOR_ON_ONE_KEY: functools.partial(ours, connections, seconds), **measures}


def per_second(rates):
    return f"{report.number(statistics.median(rates))}/s"


def v3_cells(rates, row, v2):
    """Returns the cells that compare Lictor with the faster layout of etcd v3, and the lower of the ratios against v2 and v3."""
    best = max(layouts(row[3]), key=lambda layout: statistics.median(rates[layout]))
    pairs = [(rates[LICTOR_ON_ONE_KEY], rates[best]), *([(rates["Lictor"], rates[v2])] if v2 else [])]
    lower = min(pairs, key=lambda pair: statistics.median(pair[0]) / statistics.median(pair[1]))
    return per_second(rates[LICTOR_ON_ONE_KEY]), f"{per_second(rates[best])} ({best[0]} × {best[1]})", report.ratio(*pairs[0]), report.ratio(*lower)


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
    v2, v3 = next((name for name, (api, _) in found.items() if api is ETCD_API), None), etcd_v3(options)
    titles = [title for name in others for title in (name, "ratio")]
    titles += [LICTOR_ON_ONE_KEY, f"{v3} (connections × streams)", "ratio", "lower ratio against etcd"] if v3 else []
    report.head("servers", "request", "connections", "Lictor", "p99", *titles, texts=2)
    for count in (1, 3):
        rows = [row for row in ROWS if row[0] == count and (row in HEADLINE if options.only == "headline" else re.search(options.only, label(row)))]
        if not rows:
            continue
        with Site() as site:
            clusters = {name: (api, start(site, count)) for name, (api, start) in found.items()}
            if v3:
                # A cluster of its own keeps the v2 store out of the snapshots of v3.
                lictor, etcd = clusters["Lictor"][1], site.etcd(count, v2=False)
                h2load.fill(etcd[0])
                load.put_all(lictor[0], 10_000, lambda number: (f"/v1/kv/bench/{number}", load.VALUE))
            least = ceilings(site, options) if count == 1 and not options.no_peers else {}
            for row in rows:
                measures = {name: functools.partial(measure, *cluster, row, options.seconds) for name, cluster in clusters.items()}
                measures.update([least[row]] if row in least else [])
                measures.update(h2load_measures(lictor, etcd, row, options.seconds) if v3 else {})
                results = report.in_turns(options.rounds, measures)
                rates = {name: [figures.rate for figures in taken] for name, taken in results.items()}
                cells = {name: (per_second(rates[name]), report.ratio(rates["Lictor"], rates[name])) for name in results}
                p99 = f"{report.median(results['Lictor'], 'p99'):.1f} ms"
                report.row(label(row), cells["Lictor"][0], p99, *(cell for name in others for cell in cells[name]), *(v3_cells(rates, row, v2) if v3 else ()))
                limits += [(least[row][0], row[3], *cells[least[row][0]])] if row in least else []
    if limits:
        report.head("ceiling", "connections", "rate", "Lictor's ratio")
        for limit in limits:
            report.row(*limit)
