"""Checks that the web UI's pages, filters and search take under a second with 10,000 instances and 10,000 locks."""

import argparse
import functools
import json
import sys
from urllib.parse import quote

from . import load, report
from .programs import Site, until

COUNT = 10_000
NODES = 500
SESSIONS = 1_000
PAGE_MS = 1000
# The number of services, and the share of failing instances as one in so many.
CATALOGS = {"1 service": (1, 100), "1 service, all failing": (1, 1), "10,000 services": (COUNT, 100)}
PAGES = [
    "overview",
    "services",
    "services?q=prod s1",
    "services/s0",
    "services/s0?state=down&q=prod version=1.2.1 n1",
    "nodes?q=n1",
    "locks",
    "locks?q=job n1",
    "activity?q=critical s0",
    "find?q=instance-9999",
    "find?q=prod version=1.2.1",
    "find?q=1",
]


def instance(services: int, rarity: int, number: int) -> object:
    """Returns a registration. Each failing instance has an output of its own, and so is a cause of its own."""
    return load.registration(
        f"n{number % NODES}",
        f"s{number % services}",
        f"instance-{number}",
        status="passing" if number % rarity else "critical",
        output=f"{number} messages are waiting",
        Tags=["prod" if number % 3 else "preprod"],
        Meta={"version": f"1.2.{number % 20}", "shard": str(number)},
    )


def lock(sessions: list[str], number: int) -> tuple[str, str]:
    return f"/v1/kv/job/{number}?acquire={sessions[number % len(sessions)]}", "holder"


def run(options: argparse.Namespace) -> None:
    exceeded = []
    report.head("catalog", "page", "on a server", "on a client agent")
    for label, (services, rarity) in CATALOGS.items():
        with Site() as site:
            (server,) = site.servers(options.lictor[0], 1, "-ui")
            client = site.agent(options.lictor[0], "-ui", f"-retry-join={server.address}")
            load.put_all(server, COUNT, functools.partial(instance, services, rarity))
            definitions = ({"Node": f"n{number % NODES}", "Checks": []} for number in range(SESSIONS))
            sessions = [json.loads(server.ask("PUT", "/v1/session/create", body))["ID"] for body in definitions]
            load.put_all(server, COUNT, functools.partial(lock, sessions))
            until("the client agent has joined", functools.partial(client.get, "/v1/status/leader"))

            for page in PAGES:
                path = f"/ui/dc1/{quote(page, safe='/?&=')}"
                times = [load.latency(agent, path, times=3)[0] for agent in (server, client)]
                report.row(label, f"`{page}`", *(f"{milliseconds:.0f} ms" for milliseconds in times))
                if max(times) >= PAGE_MS:
                    exceeded.append(f"{page} ({label})")
    if exceeded:
        sys.exit(f"over budget: {', '.join(exceeded)}")
