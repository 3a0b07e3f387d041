"""Checks the web UI's budgets with 5,000 services and a dead node: 300 ms for a page, and 1 % of a core for an open tab."""

import argparse
import functools
import sys

from . import load, report, ui
from .programs import Site, until

PAGES = ["overview", "services", "services?sort=-name&page=50", "services?state=degraded", "services/s100", "nodes", "nodes/n7", "activity"]
PAGE_MS = 300
TAB_PERCENT = 1


def run(options: argparse.Namespace) -> None:
    with Site() as site:
        (server,) = site.servers(options.lictor[0], 1, "-ui")
        client = site.agent(options.lictor[0], "-ui", f"-retry-join={server.address}")
        load.put_all(server, 5000, ui.service)
        load.put_all(server, 5000, lambda number: load.registration(f"n{(number + 1) % 500}", f"s{number}"))
        dead = {"CheckID": "serfHealth", "Name": "Serf Health Status", "Status": "critical"}
        server.ask("PUT", "/v1/catalog/register", {"Node": "n7", "Address": "10.0.0.1", "Check": dead})
        until("the client agent has joined", lambda: client.get("/v1/status/leader"))
        exceeded = []

        report.head("page", "on a server", "on a client agent", "size")
        for page in PAGES:
            (direct, size), (forwarded, _) = (load.latency(agent, f"/ui/dc1/{page}") for agent in (server, client))
            report.row(f"`{page}`", f"{direct:.1f} ms", f"{forwarded:.1f} ms", f"{size // 1024} KiB")
            if max(direct, forwarded) >= PAGE_MS:
                exceeded.append(f"opening {page}")

        seconds = options.rounds * options.seconds
        report.head("catalog", "open tab", "additional share of a core")
        for label, writers in [("unchanged", []), ("a failing check changes ten times a second", [ui.changes])]:
            base = ui.percent(server, seconds, *writers)
            for page in ["overview", "services"]:
                cost = ui.percent(server, seconds, *writers, functools.partial(ui.tab, page=page)) - base
                report.row(label, f"`{page}`", f"{cost:.2f} %")
                if cost >= TAB_PERCENT:
                    exceeded.append(f"a tab on {page} ({label})")
    if exceeded:
        sys.exit(f"over budget: {', '.join(exceeded)}")
