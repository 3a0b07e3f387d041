"""Time and memory with ten and a hundred times the keys, watchers, services and members."""

import math
import re
import resource
import socket
import time

from . import load, memory, report
from .programs import Site, need, until


def keys(site, binary, count):
    (server,) = site.servers(binary)
    seconds = load.put_keys(server, count, 128)
    yield "write all", seconds * 1000, "ms"
    yield "GET of one", 1e6 / load.wrk(f"{server.url}/v1/kv/key/{count // 2:08}", 64, 1).rate, "µs"
    yield "memory", memory.rested(server, "RssAnon"), "MiB"
    yield "list all", load.latency(server, "/v1/kv/?keys&consistent", 1)[0], "ms"
    yield "restart", memory.restart(server, count - 1) * 1000, "ms"


def watchers(site, binary, count):
    (server,) = site.servers(binary, config={"limits": {"http_max_conns_per_client": 2 * count + 100}})
    index = server.get("/v1/kv/bench/one")[0]["ModifyIndex"]
    streams = [site.enter_context(socket.create_connection((server.address, server.port))) for _ in range(count)]
    for stream in streams:
        stream.sendall(f"GET /v1/kv/bench/one?index={index} HTTP/1.1\r\nHost: {server.address}\r\n\r\n".encode())

    def blocked():
        return next(gauge["Value"] for gauge in server.get("/v1/agent/metrics")["Gauges"] if gauge["Name"].endswith("queries_blocking"))

    until("all queries block", lambda: blocked() >= count)
    yield "memory", server.memory("RssAnon"), "MiB"
    yield "PUT of another key", 1e6 / load.puts(f"{server.url}/v1/kv/other/", 64, 2).rate, "µs"
    began = time.monotonic()
    server.ask("PUT", "/v1/kv/bench/one", b"new")
    for stream in streams:
        stream.recv(1024)
    yield "wake all", (time.monotonic() - began) * 1000, "ms"


def services(site, binary, count):
    """Ten instances of each service, and ten on each node."""
    (server,) = site.servers(binary)
    seconds = load.put_all(server, count, lambda n: load.registration(f"n{n // 10}", f"s{n % (count // 10)}", f"i{n}"))
    yield "register all", seconds * 1000, "ms"
    yield "health of one", 1e6 / load.wrk(f"{server.url}/v1/health/service/s1", 64, 1).rate, "µs"
    yield "memory", memory.rested(server, "RssAnon"), "MiB"
    yield "list the names", load.latency(server, "/v1/catalog/services", 1)[0], "ms"
    yield "list the checks", load.latency(server, "/v1/health/state/any", 1)[0], "ms"


def members(site, binary, count):
    (server,) = site.servers(binary)
    began = time.monotonic()
    for _ in range(count - 1):
        site.agent(binary, f"-retry-join={server.address}", "-retry-interval=1s")
    until("all are in the catalog", lambda: len(server.get("/v1/health/state/passing") or []) == count)
    yield "start and join all", (time.monotonic() - began) * 1000, "ms"
    yield "memory of the server", memory.rested(server, "RssAnon"), "MiB"
    before = server.processor_time()
    time.sleep(10)
    # The system counts in steps of 10 ms.
    yield "its processor time in 10 s", max(server.processor_time() - before, 0.01) * 1000, "ms"


CURVES = {keys: (10_000, 100_000, 1_000_000), watchers: (80, 800, 8000), services: (1000, 10_000, 100_000), members: (2, 20, 200)}
COLOURS = ("#0072b2", "#d55e00", "#009e73", "#cc79a7", "#e69f00")


def panel(name, sizes, figures):
    """Draws each figure as a multiple of its first value, on logarithmic axes. The dashed line grows as the size does."""

    def line(values, style):
        points = " ".join(f"{50 + 80 * step},{175 - 70 * math.log10(value / values[0]):.0f}" for step, value in enumerate(values))
        return f'<polyline points="{points}" fill="none" stroke-width="2" {style}/>'

    yield f'<text x="50" y="15" font-weight="bold">{name}</text>'
    yield from (f'<text x="42" y="{179 - 70 * step}" text-anchor="end">{10**step} ×</text>' for step in range(3))
    yield from (f'<text x="{50 + 80 * step}" y="205" text-anchor="middle">{size:,}</text>' for step, size in enumerate(sizes))
    yield line(sizes, 'stroke="#999" stroke-dasharray="4"')
    for number, (colour, (title, values)) in enumerate(zip(COLOURS, figures.items())):
        yield line(values, f'stroke="{colour}"') + f'<text x="50" y="{228 + 15 * number}" fill="{colour}">{title}</text>'


def run(options):
    need("wrk")
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    panels = []
    for curve, sizes in CURVES.items():
        if not re.search(options.only, curve.__name__):
            continue
        figures = {}
        for size in sizes:
            with Site() as site:
                taken = list(curve(site, options.lictor[0], size))
            if not figures:
                report.head(curve.__name__, *(title for title, _, _ in taken), texts=0)
            report.row(f"{size:,}", *(f"{report.number(value)} {unit}" for _, value, unit in taken))
            for title, value, _ in taken:
                figures.setdefault(title, []).append(value)
        panels.append(f'<g transform="translate({250 * len(panels)})">{"".join(panel(curve.__name__, sizes, figures))}</g>')
    if options.picture:
        frame = f'<svg xmlns="http://www.w3.org/2000/svg" width="{250 * len(panels)}" height="300" font-family="sans-serif" font-size="12">'
        options.picture.write_text("\n".join([frame, '<rect width="100%" height="100%" fill="white"/>', *panels, "</svg>\n"]))
