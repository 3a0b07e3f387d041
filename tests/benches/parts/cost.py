"""Processor time per request, small and large, at one server and through a client agent with TLS and ACLs.

Each figure is the time of all agents, as the median over the rounds. With several builds, each ratio divides a build's
time by that of the first. A dash marks a build that lacks the endpoint. The profile-guided build trains with
this part.
"""

import argparse
import base64
import contextlib
import dataclasses
import functools
import itertools
import json
import pathlib
import re
import socket
import statistics
import sys
import time
import urllib.parse
from collections.abc import Callable

from . import load, report
from .discovery import APP, ROOT, secure_settings
from .programs import Program, Site, need, until

KEYS, INSTANCES, LOCKS, WATCHERS = 10_000, 2_000, 2_000, 50
HTTPS_PORT = 8501
GOSSIP_KEY = base64.b64encode(b"benchmark gossip").decode()
SERIAL = b"#" * load.SERIAL_DIGITS
LARGE_VALUE = bytes(range(256)) * 1024
RULES = " ".join(f'{kind}_prefix "" {{ policy = "write" }}' for kind in ("key", "node", "service", "session", "agent"))

# wrk builds the requests once. It replaces `@` in the path and in a JSON body with a number, and each SERIAL with the
# serial number of the request.
SCRIPT = """
local requests, count, n, serial = {}, 0, 0, 0
local function split(text, mark)
  local parts, from = {}, 1
  while true do
    local at = text:find(mark, from, true)
    parts[#parts + 1] = text:sub(from, (at or 0) - 1)
    if not at then return parts end
    from = at + #mark
  end
end
init = function(arguments)
  local body = io.open(arguments[2], "rb"):read("*a")
  count = tonumber(arguments[3])
  serial = tonumber(arguments[4])
  for number = 0, count - 1 do
    local own = count > 1 and body:gsub("@", number) or body
    local text = wrk.format(arguments[1], (wrk.path:gsub("@", number)), nil, #own > 0 and own or nil)
    requests[number] = split(text, arguments[5])
  end
end
request = function()
  n = (n + 7919) % count
  serial = serial + 1
  local parts = requests[n]
  return #parts == 1 and parts[1] or table.concat(parts, string.format("%.0f", serial))
end
"""


@dataclasses.dataclass
class Subject:
    """A cluster with data, and the agent that receives the requests."""

    agents: list[Program]
    entry: Program
    folder: pathlib.Path
    session: str = ""

    def must(self, method: str, path: str, body: object = None) -> bytes:
        answer: bytes | None = self.entry.ask(method, f"/v1/{path}", body, {"X-Consul-Token": ROOT})
        if answer is None:
            sys.exit(f"{method} {path} has failed")
        return answer

    def populate(self) -> None:
        def instance(number: int) -> object:
            service = "few" if number < 10 else "many"
            details = {"Port": 8080, "Tags": [f"v{number % 10}"], "Meta": {"env": "prod"}}
            return load.registration(f"n{number % 500}", service, f"{service}{number}", **details)

        load.put_all(self.entry, KEYS, lambda number: (f"/v1/kv/small/{number}", load.VALUE))
        load.put_all(self.entry, INSTANCES + 10, instance)
        self.must("PUT", "kv/large", LARGE_VALUE)
        self.must("PUT", "agent/check/register", {"Name": "beat", "TTL": "24h", "Status": "passing"})
        self.session = json.loads(self.must("PUT", "session/create", {"TTL": "24h"}))["ID"]
        load.put_all(self.entry, LOCKS, lambda number: (f"/v1/kv/held/{number}?acquire={self.session}", load.VALUE))

    def has_endpoint(self, path: str) -> bool:
        with contextlib.closing(self.entry.connect()) as link:
            link.request("GET", f"/v1/{path}")
            return bool(link.getresponse().status != 404)

    def processor_time(self) -> float:
        # These are the IDs of the processes' CPU clocks, which are far more precise than /proc.
        return sum(time.clock_gettime(~agent.process.pid << 3 | 2) for agent in self.agents)


# Sends requests for some seconds, and returns their number.
Case = Callable[[Subject, int], float]


def requests(method: str, path: str, connections: int, body: bytes = b"", variants: int = 1, https: bool = False) -> Case:
    def run(subject: Subject, seconds: int) -> float:
        script, file = subject.folder / "requests.lua", subject.folder / "body"
        script.write_text(SCRIPT)
        file.write_bytes(body)
        root = f"https://{subject.entry.address}:{HTTPS_PORT}" if https else subject.entry.url
        url = f"{root}/v1/{path.replace('SESSION', subject.session)}"
        arguments = (method, str(file), str(variants), str(load.serial()), SERIAL.decode())
        figures = load.wrk(url, connections, seconds, "-s", str(script), arguments=arguments)
        return float(figures.rate * seconds)

    return run


def repeat(step: Callable[[], object], seconds: int) -> int:
    end, count = time.monotonic() + seconds, 0
    while time.monotonic() < end:
        step()
        count += 1
    return count


def lookups(name: str, record_type: int) -> Case:
    """Returns the case that keeps 32 DNS questions in flight."""
    labels = b"".join(bytes([len(label)]) + label.encode() for label in name.split("."))
    question = b"\0\1\1\0\0\1\0\0\0\0\0\0" + labels + bytes([0, 0, record_type, 0, 1])

    def run(subject: Subject, seconds: int) -> float:
        with socket.socket(type=socket.SOCK_DGRAM) as link:
            link.settimeout(30)
            link.connect((subject.entry.address, 8600))

            def step() -> None:
                for _ in range(32):
                    link.send(question)
                if any(link.recv(4096)[6:8] == b"\0\0" for _ in range(32)):
                    sys.exit(f"{name} has no records")

            return 32 * repeat(step, seconds)

    return run


def watches(path: str, change: Callable[[Subject, int], object]) -> Case:
    """Returns the case in which each change wakes many blocking queries. It counts the changes."""
    numbers = itertools.count()

    def run(subject: Subject, seconds: int) -> float:
        with contextlib.ExitStack() as stack:
            links = [stack.enter_context(contextlib.closing(subject.entry.connect())) for _ in range(WATCHERS)]
            indexes = ["0"] * WATCHERS

            def step() -> None:
                for link, index in zip(links, indexes):
                    link.request("GET", f"/v1/{path}?index={index}&wait=30s")
                change(subject, next(numbers))
                for at, link in enumerate(links):
                    response = link.getresponse()
                    response.read()
                    indexes[at] = response.headers["X-Consul-Index"]

            return repeat(step, seconds)

    return run


def after(change: Callable[[Subject, int], object], path: str) -> Case:
    """Returns the case that reads a listing after each change, so that the agent cannot reuse its response."""
    numbers = itertools.count()
    return lambda subject, seconds: repeat(lambda: (change(subject, next(numbers)), subject.must("GET", path)), seconds)


def change_key(subject: Subject, _number: int) -> None:
    subject.must("PUT", "kv/small/0", load.new_value())


def change_node(subject: Subject, number: int) -> None:
    """Changes the address and a check of a node that has instances of both services."""
    check = {"Name": "check-few0", "ServiceID": "few0", "Status": "passing", "Output": str(number)}
    subject.must("PUT", "catalog/register", {"Node": "n0", "Address": f"10.0.1.{number % 200}", "Check": check})


def write_and_delete(subject: Subject, seconds: int) -> float:
    """Writes and deletes a prefix that has history. Other cases run without history, which is the default."""
    writes = json.dumps([{"KV": {"Verb": "set", "Key": f"kept/{number}", "Value": "dmFsdWU="}} for number in range(64)])
    subject.must("PUT", "history/prefix/kept/")
    count = repeat(lambda: (subject.must("PUT", "txn", writes), subject.must("DELETE", "kv/kept/?recurse")), seconds)
    subject.must("DELETE", "history/prefix/kept/")
    return count


def save(subject: Subject, seconds: int) -> float:
    return repeat(lambda: subject.must("GET", "snapshot"), seconds)


def save_and_restore(subject: Subject, seconds: int) -> float:
    return repeat(lambda: subject.must("PUT", "snapshot", subject.must("GET", "snapshot")), seconds)


def with_serial(value: bytes) -> bytes:
    return b"".join((SERIAL, value[len(SERIAL) :]))


def transaction(verb: str) -> bytes:
    # Digits are valid in base64.
    value = {"Value": with_serial(base64.b64encode(load.VALUE.encode())).decode()} if verb == "set" else {}
    return json.dumps([{"KV": {"Verb": verb, "Key": f"small/{number}", **value}} for number in range(64)]).encode()


VALUE = with_serial(load.VALUE.encode())
REGISTRATION = json.dumps(load.registration("other@", "other", Port=80, Tags=["a"])[1]).encode()
FILTER = urllib.parse.quote('Service.Meta.env == prod and Service.ID matches "^many" and v3 in Service.Tags')
SMALL: dict[str, Case] = {
    "PUT, 1 connection": requests("PUT", "kv/small/@", 1, VALUE, KEYS),
    "PUT": requests("PUT", "kv/small/@", 64, VALUE, KEYS),
    "PUT of the current value": requests("PUT", "kv/same", 64, load.VALUE.encode()),
    "GET, 1 connection": requests("GET", "kv/small/@", 1, variants=KEYS),
    "GET": requests("GET", "kv/small/@", 64, variants=KEYS),
    "GET, consistent": requests("GET", "kv/small/@?consistent", 64, variants=KEYS),
    "GET over HTTPS": requests("GET", "kv/small/@", 64, variants=KEYS, https=True),
    "health of 10 instances": requests("GET", "health/service/few?passing", 64),
    "lock": requests("PUT", "kv/lock/@?acquire=SESSION", 64, VALUE, 500),
    "session renewal": requests("PUT", "session/renew/SESSION", 64),
    "TTL check": requests("PUT", "agent/check/pass/beat", 16),
    "catalog registration": requests("PUT", "catalog/register", 16, REGISTRATION, 500),
    "access check": requests("GET", "acl/check?permission=key:write&name=small/@", 16, variants=KEYS),
    "DNS, A": lookups("few.service.consul", 1),
    "DNS, SRV": lookups("few.service.consul", 33),
}
LARGE: dict[str, Case] = {
    f"{WATCHERS} watchers of a key": watches("kv/small/0", change_key),
    f"{WATCHERS} watchers of a service": watches("health/service/few", change_node),
    "transaction of 64 writes": requests("PUT", "txn", 4, transaction("set")),
    "transaction of 64 reads": requests("PUT", "txn", 4, transaction("get")),
    "PUT of 256 KiB": requests("PUT", "kv/large", 1, with_serial(LARGE_VALUE)),
    "GET of 256 KiB": requests("GET", "kv/large", 2),
    "GET of 256 KiB, raw": requests("GET", "kv/large?raw", 2),
    f"{KEYS:,} keys, unchanged": requests("GET", "kv/small/?recurse", 1),
    f"{KEYS:,} keys": after(change_key, "kv/small/?recurse"),
    f"{KEYS:,} names": after(change_key, "kv/small/?keys"),
    f"health of {INSTANCES:,} instances": after(change_node, "health/service/many"),
    f"filter on {INSTANCES:,} instances": after(change_node, f"health/service/many?filter={FILTER}"),
    f"catalog of {INSTANCES:,} instances": after(change_node, "catalog/service/many"),
    "all checks": after(change_node, "health/state/any"),
    "all nodes": after(change_node, "catalog/nodes"),
    "64 writes and a deletion with history": write_and_delete,
    f"{LOCKS:,} locks": after(change_key, "operator/locks?prefix=held/"),
    "activity": after(change_node, "operator/activity"),
    "TLS handshakes": requests("GET", "agent/tls", 1),
    "snapshot": save,
    "snapshot and restore": save_and_restore,
}
NEED_TLS_OR_ACLS = ("GET over HTTPS", "access check", "TLS handshakes")
# The cases whose endpoints 0.7.0 lacks.
NEW_ENDPOINTS = {
    "access check": "acl/check",
    f"{LOCKS:,} locks": "operator/locks",
    "activity": "operator/activity",
    "TLS handshakes": "agent/tls",
}


def one_server(site: Site, binary: str) -> Subject:
    servers = site.servers(binary)
    return Subject(servers, servers[0], site.folder)


def client_agent(site: Site, binary: str) -> Subject:
    servers = site.servers(binary)
    return behind(site, servers, site.agent(binary, f"-retry-join={servers[0].address}"))


def secure_client_agent(site: Site, binary: str) -> Subject:
    servers = site.servers(binary, 3, config=secure_settings(site, binary, "server") | {"encrypt": GOSSIP_KEY})
    until("the policy is created", lambda: servers[0].ask("PUT", "/v1/acl/policy", {"Name": "app", "Rules": RULES}))
    servers[0].ask("PUT", "/v1/acl/token", {"SecretID": APP, "Policies": [{"Name": "app"}]})
    settings = secure_settings(site, binary, "client") | {"encrypt": GOSSIP_KEY, "ports": {"https": HTTPS_PORT}}
    return behind(site, servers, site.agent(binary, f"-retry-join={servers[0].address}", config=settings))


def behind(site: Site, servers: list[Program], agent: Program) -> Subject:
    until("the client agent is healthy", lambda: agent.get(f"/v1/health/node/n{agent.address.replace('.', '-')}"))
    return Subject([*servers, agent], agent, site.folder)


PATHS = {"server": one_server, "client agent": client_agent, "TLS and ACLs": secure_client_agent}


def microseconds(case: Case, subject: Subject, seconds: int) -> float:
    before = subject.processor_time()
    count = case(subject, seconds)
    return (subject.processor_time() - before) / count * 1e6


def median_times(name: str, case: Case, subjects: list[Subject], options: argparse.Namespace) -> dict[int, float]:
    """Returns the microseconds per request of each build that has the case's endpoint, by the build's position."""
    measures = {
        at: functools.partial(microseconds, case, subject, options.seconds)
        for at, subject in enumerate(subjects)
        if name not in NEW_ENDPOINTS or subject.has_endpoint(NEW_ENDPOINTS[name])
    }
    if not measures:
        return {}
    return {at: statistics.median(taken) for at, taken in report.in_turns(options.rounds, measures).items()}


def run(options: argparse.Namespace) -> None:
    need("wrk")
    others = range(1, len(options.lictor))
    report.head("path", "request", "time", *(title for at in others for title in (f"build {at + 1}", "ratio")), texts=2)
    small_ratios: dict[int, list[float]] = {at: [] for at in others}
    for path, start in PATHS.items():
        cases = {name: case for name, case in (SMALL | LARGE).items() if re.search(options.only, f"{path} | {name}")}
        if start is not secure_client_agent:
            cases = {name: case for name, case in cases.items() if name not in NEED_TLS_OR_ACLS}
        if not cases:
            continue

        with contextlib.ExitStack() as stack:
            subjects = [start(stack.enter_context(Site()), binary) for binary in options.lictor]
            for subject in subjects:
                subject.populate()
            for name, case in cases.items():
                times = median_times(name, case, subjects, options)
                ratios = {at: report.quotient(times[at], times[0]) for at in others if 0 in times and at in times}
                cells = [f"{report.number(times[at])} µs" if at in times else "–" for at in range(len(subjects))]
                compared = (cell for at in others for cell in (cells[at], f"{ratios[at]:.2f}" if at in ratios else "–"))
                report.row(path, name, cells[0], *compared)
                for at in ratios if name in SMALL else ():
                    small_ratios[at].append(ratios[at])

    for at, taken in small_ratios.items():
        if taken:
            print(f"\nGeometric mean of build {at + 1}'s ratios for small requests: {statistics.geometric_mean(taken):.2f}")
