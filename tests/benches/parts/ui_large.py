"""Checks that the web UI's pages and the diagnostic commands take under a second with 10,000 instances and 10,000 locks."""

import argparse
import functools
import json
import subprocess
import sys
import time
from urllib.parse import quote

from . import load, report
from .programs import Program, Site, until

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
# Each command with the exit statuses that mean an answer.
COMMANDS = {
    "health s0": (0, 1, 2),
    "health s0 -format=json": (0, 1, 2),
    "locks": (0,),
    "locks -format=json": (0,),
    "acl check key:write job/1": (0,),
}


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


def command_time(binary: str, agent: Program, words: str) -> float:
    """Returns the median duration of three runs of a command, in milliseconds."""
    times = []
    for _ in range(3):
        command = [binary, *words.split(), f"-http-addr={agent.address}:8500"]
        start = time.monotonic()
        status = subprocess.run(command, stdout=subprocess.DEVNULL, check=False).returncode
        times.append((time.monotonic() - start) * 1000)
        if status not in COMMANDS[words]:
            sys.exit(f"lictor {words} has failed with status {status}")
    return sorted(times)[1]


def run(options: argparse.Namespace) -> None:
    exceeded = []
    report.head("catalog", "page or command", "on a server", "on a client agent")
    for label, (services, rarity) in CATALOGS.items():
        with Site() as site:
            (server,) = site.servers(options.lictor[0], 1, "-ui")
            client = site.agent(options.lictor[0], "-ui", f"-retry-join={server.address}")
            load.put_all(server, COUNT, functools.partial(instance, services, rarity))
            definitions = ({"Node": f"n{number % NODES}", "Checks": []} for number in range(SESSIONS))
            sessions = [json.loads(server.ask("PUT", "/v1/session/create", body))["ID"] for body in definitions]
            load.put_all(server, COUNT, functools.partial(lock, sessions))
            until("the client agent has joined", functools.partial(client.get, "/v1/status/leader"))

            agents = (server, client)
            results = {}
            for page in PAGES:
                path = f"/ui/dc1/{quote(page, safe='/?&=')}"
                results[page] = [load.latency(agent, path, times=3)[0] for agent in agents]
            for words in COMMANDS:
                results[f"lictor {words}"] = [command_time(options.lictor[0], agent, words) for agent in agents]
            for name, times in results.items():
                report.row(label, f"`{name}`", *(f"{milliseconds:.0f} ms" for milliseconds in times))
                if max(times) >= PAGE_MS:
                    exceeded.append(f"{name} ({label})")
    if exceeded:
        sys.exit(f"over budget: {', '.join(exceeded)}")
