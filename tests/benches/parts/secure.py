"""Requests a second of a cluster from `lictor init`, and of etcd with TLS and authentication.

Both programs use mutual TLS between servers, and deny by default. A caller uses TLS and a token that may access only one
prefix. The caller of a client agent uses plain HTTP on loopback, as an application on that machine does. etcd needs no
such agent, so those rows repeat the figures of its leader. A time is the processor time of all agents per request.
"""

import argparse
import concurrent.futures
import dataclasses
import functools
import json
import pathlib
import re
import statistics
import subprocess
import sys
import time
from collections.abc import Callable

from . import h2load, load, report
from .programs import ADDRESSES, Program, Site, etcd_leader_first, need, until
from .requests import CONSUL_API, etcd_v3, layouts, per_second

IN_FLIGHT = 64
# The seconds of load before each measurement. The 64 TLS handshakes alone can take half a second.
WARM_UP = 1
PREFIX = "bench/"
LEADER, FOLLOWER, CLIENT_AGENT = "leader", "follower", "client agent"
# The agents that receive each kind of request, by the number of servers.
ROWS: dict[int, dict[str, tuple[str, ...]]] = {
    1: {"PUT": (LEADER, CLIENT_AGENT), "GET": (LEADER, CLIENT_AGENT)},
    3: {"PUT": (LEADER, FOLLOWER, CLIENT_AGENT), "GET": (LEADER, FOLLOWER, CLIENT_AGENT), "GET, consistent": (LEADER,)},
}

# The programs of a cluster, by their role.
Cluster = dict[str, Program]
# Sends requests for the given seconds, after the given seconds of warm-up.
Load = Callable[[int, int], load.Figures]


def command(site: Site, *words: object) -> str:
    """Runs a command in the site's folder, and returns its output."""
    result = subprocess.run([str(word) for word in words], cwd=site.folder, check=False, capture_output=True, text=True)
    if result.returncode != 0:
        sys.exit(f"{' '.join(result.args)} has failed:\n{result.stdout}{result.stderr}")
    return result.stdout


def call(program: Program, method: str, path: str, body: object = None) -> bytes:
    answer: bytes | None = program.ask(method, path, body)
    if answer is None:
        sys.exit(f"{method} {path} has failed at {program.address}")
    return answer


def by_role(servers: list[Program]) -> Cluster:
    return dict(zip((LEADER, FOLLOWER, "second follower"), servers))


def enrolled_agent(site: Site, binary: pathlib.Path, *setup: str) -> Program:
    """Prepares an agent with `lictor init` or `lictor enroll`, and starts it with an HTTPS port."""
    address = next(ADDRESSES)
    config = site.folder / address / "config"
    place = [f"-node=n{address.replace('.', '-')}", f"-bind={address}", f"-client={address}"]
    command(site, binary, *setup, *place, f"-config-dir={config}", f"-data-dir={config.with_name('data')}")
    (config / "local.hcl").write_text('log_level = "warn"\nleave_on_terminate = false\nports { https = 8501 }\n')
    agent = site.start([binary, "agent", f"-config-dir={config}"], address, 8500)
    agent.headers = {"X-Consul-Token": (site.folder / "management.token").read_text().strip()}
    until("the agent takes writes", lambda: agent.ask("PUT", f"/v1/kv/{h2load.READ_KEY}", load.VALUE))
    return agent


def enrolled_cluster(site: Site, binary: pathlib.Path, count: int) -> Cluster:
    """Starts servers and a client agent as the tutorial does. Their `headers` have the management token."""
    first = enrolled_agent(site, binary, "init")
    operator = [f"-http-addr={first.url}", "-token-file=management.token"]
    command(site, binary, "operator", "autopilot", "set-config", *operator, "-server-stabilization-time=1s")

    def enroll(*role: str) -> Program:
        (site.folder / "join.token").write_text(command(site, binary, "join-token", "create", *operator, *role))
        return enrolled_agent(site, binary, "enroll", "-token-file=join.token")

    servers = [first, *(enroll("-server") for _ in range(count - 1))]
    client = enroll()

    def voters() -> int:
        return sum(server["Voter"] for server in first.get("/v1/operator/raft/configuration")["Servers"])

    until("all servers vote", lambda: voters() == count)
    leader = first.get("/v1/status/leader")
    servers.sort(key=lambda server: not leader.startswith(f"{server.address}:"))
    return by_role(servers) | {CLIENT_AGENT: client}


def start_lictor(site: Site, binary: pathlib.Path, count: int) -> Cluster:
    cluster = enrolled_cluster(site, binary, count)
    leader = cluster[LEADER]
    load.put_all(leader, 10_000, lambda number: (f"/v1/kv/{PREFIX}{number}", load.VALUE))
    call(leader, "PUT", "/v1/acl/policy", {"Name": "app", "Rules": f'key_prefix "{PREFIX}" {{ policy = "write" }}'})
    token = json.loads(call(leader, "PUT", "/v1/acl/token", {"Policies": [{"Name": "app"}]}))["SecretID"]

    for role, agent in cluster.items():
        agent.headers = {}
        if agent.ask("GET", f"/v1/kv/{h2load.READ_KEY}"):
            sys.exit("Lictor has answered a request without a token")
        agent.headers = {"X-Consul-Token": token}
        until("the agent accepts the token", functools.partial(agent.ask, "GET", f"/v1/kv/{h2load.READ_KEY}"))
        if agent.ask("PUT", "/v1/kv/other", load.VALUE):
            sys.exit("Lictor has accepted a write outside the token's prefix")
        if role != CLIENT_AGENT:
            agent.url = f"https://{agent.address}:8501"
    return cluster


def create_etcd_certificate(site: Site, addresses: list[str]) -> None:
    """Writes `ca.pem`, `cert.pem` and `key.pem`, with the same kind of key as Lictor's certificates."""
    request = ["openssl", "req", "-x509", "-nodes", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"]
    command(site, *request, "-subj", "/CN=ca", "-keyout", "ca-key.pem", "-out", "ca.pem")
    # etcd compares a peer's source address with its certificate, and connections on loopback come from 127.0.0.1.
    names = ",".join(f"IP:{address}" for address in ("127.0.0.1", *addresses))
    extensions = ["-addext", f"subjectAltName={names}", "-addext", "basicConstraints=CA:FALSE"]
    issuer = ["-CA", "ca.pem", "-CAkey", "ca-key.pem"]
    command(site, *request, "-subj", "/CN=etcd", *extensions, *issuer, "-keyout", "key.pem", "-out", "cert.pem")


def start_etcd(site: Site, count: int) -> Cluster:
    addresses = [next(ADDRESSES) for _ in range(count)]
    create_etcd_certificate(site, addresses)
    peers = ",".join(f"{address}=https://{address}:2380" for address in addresses)
    servers = []
    for address in addresses:
        flags = [f"--name={address}", f"--data-dir={site.folder / address}", f"--initial-cluster={peers}"]
        flags += [f"--{kind}-client-urls=https://{address}:2379" for kind in ("listen", "advertise")]
        flags += [f"--{kind}-peer-urls=https://{address}:2380" for kind in ("listen", "initial-advertise")]
        flags += ["--cert-file=cert.pem", "--key-file=key.pem", "--peer-cert-file=cert.pem", "--peer-key-file=key.pem"]
        flags += ["--peer-client-cert-auth", "--peer-trusted-ca-file=ca.pem"]
        # etcd recommends a separate port for HTTP. On a shared TLS port, gRPC runs on Go's slower HTTP/2 server.
        flags += [f"--listen-client-http-urls=http://{address}:2381"]
        # A simple token costs a lookup, as Lictor's does. A JWT would cost etcd a signature check per request.
        flags += ["--auth-token=simple", "--auth-token-ttl=86400"]
        server = site.start(["etcd", *flags], address, 2381)
        server.url = f"https://{address}:2379"
        servers.append(server)

    servers = etcd_leader_first(servers)
    h2load.fill(servers[0])
    token = enable_etcd_authentication(servers[0])
    read = {"key": h2load.encoded(h2load.READ_KEY)}
    for server in servers:
        until("etcd refuses a request without a token", functools.partial(is_refused, server, "/v3/kv/range", read))
        server.headers = {"authorization": token}
        until("etcd accepts the token", functools.partial(server.ask, "POST", "/v3/kv/range", read))
        if not is_refused(server, "/v3/kv/put", {"key": h2load.encoded("other")}):
            sys.exit("etcd has accepted a write outside the user's prefix")
    return by_role(servers)


def is_refused(server: Program, path: str, body: object) -> bool:
    return server.ask("POST", path, body) is None


def enable_etcd_authentication(server: Program) -> str:
    """Returns the token of a user who may access only the prefix."""

    def post(path: str, **body: object) -> bytes:
        return call(server, "POST", f"/v3/auth/{path}", body)

    for name in ("root", "app"):
        post("user/add", name=name, password=name)
        post("role/add", name=name)
        post("user/grant", user=name, role=name)
    end = PREFIX[:-1] + chr(ord(PREFIX[-1]) + 1)
    post("role/grant", name="app", perm={"permType": "READWRITE", "key": h2load.encoded(PREFIX), "range_end": h2load.encoded(end)})
    post("enable")
    return str(json.loads(post("authenticate", name="app", password="app"))["token"])


@dataclasses.dataclass
class Sample:
    rate: float
    microseconds: float


def measure(cluster: Cluster, send: Load, seconds: int) -> Sample:
    def processor_time() -> float:
        # These are the IDs of the processes' CPU clocks, which are far more precise than /proc.
        return sum(time.clock_gettime(~program.process.pid << 3 | 2) for program in cluster.values())

    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        sending = pool.submit(send, seconds, WARM_UP)
        time.sleep(WARM_UP)
        before = processor_time()
        time.sleep(seconds)
        used = processor_time() - before
        rate = sending.result().rate
    if not rate:
        sys.exit(f"no request was answered within {seconds} s: raise --seconds, or use an idle machine")
    return Sample(rate, used / (rate * seconds) * 1e6)


def lictor_load(agent: Program, request: str) -> Load:
    if request == "PUT":
        return functools.partial(h2load.http_put, agent, IN_FLIGHT)
    return functools.partial(h2load.http_get, agent, CONSUL_API[2][request], IN_FLIGHT)


def etcd_load(server: Program, request: str, layout: tuple[int, int]) -> Load:
    if request == "PUT":
        return functools.partial(h2load.grpc_put, server, *layout)
    return functools.partial(h2load.grpc_range, server, False, *layout)


def rates(samples: list[Sample]) -> list[float]:
    return [sample.rate for sample in samples]


def cells(samples: list[Sample]) -> list[str]:
    return [per_second(rates(samples)), f"{report.number(report.median(samples, 'microseconds'))} µs"]


def compare(builds: list[Cluster], etcd: Cluster, request: str, roles: list[str], options: argparse.Namespace) -> dict[str, list[str]]:
    """Measures one kind of request at each of the roles, and returns the cells of their rows."""
    etcd_roles = {role: LEADER if role == CLIENT_AGENT else role for role in roles} if etcd else {}
    loads: dict[object, tuple[Cluster, Load]] = {}
    for role in roles:
        for at, cluster in enumerate(builds):
            loads[role, at] = (cluster, lictor_load(cluster[role], request))
    for role in etcd_roles.values():
        for layout in layouts(IN_FLIGHT):
            loads[role, layout] = (etcd, etcd_load(etcd[role], request, layout))
    results = report.in_turns(options.rounds, {key: functools.partial(measure, *it, options.seconds) for key, it in loads.items()})

    rows = {}
    for role in roles:
        ours = [results[role, at] for at in range(len(builds))]
        rows[role] = cells(ours[0])
        for other in ours[1:]:
            rows[role] += [*cells(other), report.ratio(rates(other), rates(ours[0]))]
        if etcd:
            theirs = {layout: results[etcd_roles[role], layout] for layout in layouts(IN_FLIGHT)}
            layout, best = max(theirs.items(), key=lambda item: statistics.median(rates(item[1])))
            rows[role] += [*cells(best), f"{layout[0]} × {layout[1]}", *(report.ratio(rates(it), rates(best)) for it in ours)]
    return rows


def run(options: argparse.Namespace) -> None:
    need("wrk", "h2load")
    peer = etcd_v3(options)
    names = ["Lictor", *(f"build {at + 1}" for at in range(1, len(options.lictor)))]
    titles = ["Lictor", "time", *(title for name in names[1:] for title in (name, "time", f"{name} / Lictor"))]
    if peer:
        need("openssl")
        titles += [peer, "time", "connections × streams", *(f"{name} / etcd" for name in names)]
    report.head("servers", "request", "at", *titles, texts=3)

    for count, requests in ROWS.items():
        selected = {
            request: [role for role in roles if re.search(options.only, f"{count} | {request} | {role}")]
            for request, roles in requests.items()
        }
        if not any(selected.values()):
            continue

        with Site() as site:
            builds = [start_lictor(site.enter_context(Site()), binary, count) for binary in options.lictor]
            etcd = start_etcd(site, count) if peer else {}
            for request, roles in selected.items():
                if not roles:
                    continue
                for role, row in compare(builds, etcd, request, roles, options).items():
                    report.row(count, request, role, *row)
