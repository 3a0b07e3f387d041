"""What applications notice of a killed leader, a slow link and an outdated server.

Clients call a client agent, or a follower of etcd. `--rounds` is the number of kills. The other tables need root, `ip`,
`tc` and `nft`, and run in a network namespace of their own.
"""

import argparse
import concurrent.futures
import contextlib
import ctypes
import functools
import http.client
import itertools
import os
import re
import resource
import shutil
import socket
import statistics
import subprocess
import threading
import time
from collections.abc import Callable

from . import report
from .programs import Program, Site, need, until

WRITERS = 8
# Gives Consul an election timeout of 1 s, which is the default of Lictor and etcd. Consul recommends it for production.
CONSUL_TIMING = {"performance": {"raft_multiplier": 1}}
CLONE_NEWNET = 0x40000000
# Connections from all agents have the same source address, so the firewall recognizes servers by their group.
SERVER_GROUP = 61000


def command(line: str) -> str:
    return subprocess.run(line.split(), check=True, capture_output=True, text=True).stdout


def client_agent(site: Site, binary: str, server: Program) -> Program:
    limits = {"limits": {"http_max_conns_per_client": 10000}}
    agent = site.agent(binary, f"-retry-join={server.address}", config=limits)
    until("a client agent takes writes", lambda: agent.ask("PUT", "/v1/kv/bench/one", b"v"))
    return agent


def writes_during_kill(leader: Program, write: Callable[[], object]) -> tuple[int, float]:
    """Returns the number of failed writes, and the longest time without a successful one."""
    successes: list[float] = []
    stop = threading.Event()

    def writer() -> int:
        failed = 0
        while not stop.is_set():
            with contextlib.suppress(OSError, http.client.HTTPException):
                if write():
                    successes.append(time.monotonic())
                    time.sleep(0.01)
                    continue
            failed += 1
            time.sleep(0.1)
        return failed

    with concurrent.futures.ThreadPoolExecutor(WRITERS) as pool:
        writers = [pool.submit(writer) for _ in range(WRITERS)]
        try:
            until("the writers run", lambda: len(successes) > 10 * WRITERS)
            leader.kill()
            before = len(successes)
            until("writes succeed again", lambda: len(successes) > before + 4 * WRITERS)
        finally:
            stop.set()
    return sum(it.result() for it in writers), max(b - a for a, b in itertools.pairwise(sorted(successes)))


def kill_agents(site: Site, binary: str) -> Callable[[], tuple[int, float]]:
    """Starts a cluster, and returns a function that kills and restarts its leader."""
    servers = site.servers(binary, 3, config=CONSUL_TIMING if binary == "consul" else None)
    agent, numbers = client_agent(site, binary, servers[0]), itertools.count()

    def has_three_voters() -> bool:
        members = (agent.get("/v1/operator/raft/configuration") or {}).get("Servers", [])
        return [member["Voter"] for member in members] == [True] * 3

    def kill() -> tuple[int, float]:
        until("three servers vote", has_three_voters)
        address = until("a leader is known", lambda: agent.get("/v1/status/leader"))
        leader = next(server for server in servers if address.startswith(f"{server.address}:"))
        # With `cas=0`, a write that is applied twice fails.
        result = writes_during_kill(leader, lambda: b"true" in (agent.ask("PUT", f"/v1/kv/{next(numbers)}?cas=0") or b""))
        leader.start()
        key = f"/v1/kv/{next(numbers)}"
        until("the server has caught up", lambda: leader.ask("PUT", key) and leader.get(f"{key}?stale"))
        return result

    return kill


def kill_etcd() -> tuple[int, float]:
    with Site() as site:
        leader, follower, _ = site.etcd(3, v2=False)
        return writes_during_kill(leader, lambda: follower.ask("POST", "/v3/kv/put", {"key": "YQ==", "value": "YQ=="}))


def shape(site: Site) -> Callable[[], int]:
    """Limits the TCP traffic between agents to 50 Mbit/s. Returns a function that counts its bytes."""
    command("tc qdisc add dev lo root handle 1: htb")
    site.callback(command, "tc qdisc del dev lo root")
    command("tc class add dev lo parent 1: classid 1:1 htb rate 50mbit burst 256k cburst 256k")
    command("tc qdisc add dev lo parent 1:1 bfifo limit 300000")
    for port in ("sport 8300", "dport 8300", "dport 8301"):
        command(f"tc filter add dev lo parent 1: protocol ip u32 match ip protocol 6 0xff match ip {port} 0xffff flowid 1:1")
    return lambda: int(re.findall(r"Sent (\d+)", command("tc -s class show dev lo"))[0])


def slow_link(site: Site, binary: str) -> str:
    [server] = site.servers(binary)
    agent = client_agent(site, binary, server)
    for key in range(500):
        server.ask("PUT", f"/v1/kv/tree/{key}", os.urandom(10_000))
    sent = shape(site)
    failed = sum(agent.ask("GET", "/v1/kv/tree/?recurse&stale") is None for _ in range(8))
    return f"{failed} fail, {sent() / 40e6:.2f} times the payload"


def idle_queries(site: Site, binary: str) -> str:
    [server] = site.servers(binary)
    agent, sent = client_agent(site, binary, server), shape(site)
    index = agent.get("/v1/kv/bench/one")[0]["ModifyIndex"]
    for key in range(4000):
        connection = site.enter_context(contextlib.closing(agent.connect()))
        connection.request("GET", f"/v1/kv/idle/{key}?index={index}&wait=5m")
    time.sleep(10)
    before = sent()
    time.sleep(12)
    return f"{report.number((sent() - before) / 12e3)} kB/s"


def resolves(agent: Program) -> bool:
    """Returns whether the agent's DNS knows an instance of the service `web`."""
    with socket.socket(type=socket.SOCK_DGRAM) as udp:
        udp.settimeout(2)
        udp.sendto(b"\0\1\0\0\0\1" + bytes(6) + b"\3web\7service\6consul\0\0\1\0\1", (agent.address, 8600))
        with contextlib.suppress(TimeoutError):
            return udp.recv(512)[7] > 0
    return False


def outdated_server(site: Site, binary: str) -> str:
    leader, follower, _ = site.servers(binary, 3, before=["setpriv", f"--regid={SERVER_GROUP}", "--keep-groups"])
    agents = [client_agent(site, binary, leader) for _ in range(12)]
    command("nft add table ip bench")
    site.callback(command, "nft delete table ip bench")
    command("nft add chain ip bench out { type filter hook output priority 0 ; }")
    command(f"nft add rule ip bench out meta skgid {SERVER_GROUP} ip daddr {follower.address} tcp dport 8300 drop")
    instance = {"Node": "web", "Address": "127.0.0.1", "Service": {"Service": "web"}}
    until("the instance is registered", lambda: leader.ask("PUT", "/v1/catalog/register", instance))
    began = time.monotonic()
    while (agents := [agent for agent in agents if not resolves(agent)]) and time.monotonic() < began + 60:
        time.sleep(0.1)
    return "over 60 s" if agents else f"{time.monotonic() - began:.1f} s"


NETWORK_ROWS = {
    "eight reads of 5 MB over 50 Mbit/s": slow_link,
    "outdated DNS answers after a server is cut off": outdated_server,
    "traffic of 4,000 idle blocking queries": idle_queries,
}


def run(options: argparse.Namespace) -> None:
    peers = [] if options.no_peers else [name for name in ("consul", "etcd") if shutil.which(name)]
    binaries = [str(binary) for binary in options.lictor] + [name for name in peers if name == "consul"]
    if re.search(options.only, "kills"):
        with Site() as site:
            kills = {binary: kill_agents(site, binary) for binary in binaries}
            results = report.in_turns(options.rounds, kills | ({"etcd": kill_etcd} if "etcd" in peers else {}))
        report.head(f"{options.rounds} kills of the leader", *results)
        report.row("failed writes", *(sum(failed for failed, _ in taken) for taken in results.values()))
        gaps = [[gap for _, gap in taken] for taken in results.values()]
        report.row("median time without writes", *(f"{statistics.median(taken):.2f} s" for taken in gaps))
        report.row("longest time without writes", *(f"{max(taken):.2f} s" for taken in gaps))
    rows = {title: measure for title, measure in NETWORK_ROWS.items() if re.search(options.only, title)}
    if not rows:
        return
    need("ip", "tc", "nft", "setpriv")
    if ctypes.CDLL(None).unshare(CLONE_NEWNET) != 0:
        print("\nThe other measurements need root, to create a network namespace.")
        return
    command("ip link set lo up mtu 9000")
    _, descriptors = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (descriptors, descriptors))

    def cell(measure: Callable[[Site, str], str], binary: str) -> str:
        with Site() as site:
            return measure(site, binary)

    report.head("through a client agent", *binaries)
    for title, measure in rows.items():
        report.row(title, *map(functools.partial(cell, measure), binaries))
