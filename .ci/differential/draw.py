"""Draws random requests. They mostly name objects that exist, and often objects of other owners."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from random import Random
from typing import TypeVar

import rows
from rows import Json, Row, each
from side import Request
from state import AUTOPILOT
from tokens import AGENT, EVENTS, KEY_PREFIXES, KEYS, NODES, QUERIES, ROOT, SERVICES, Token, uuid

T = TypeVar("T")

# An ID may be the name of another service, or differ from another ID only in case.
SERVICE_IDS = ("web", "pay", "web-2", "i1", "PAY")
CHECK_IDS = ("alive", "c1", "service:web", "service:pay", "C1")
NODE_IDS = {name: f"11111111-1111-1111-1111-{number:012}" for number, name in enumerate(NODES)}
UNKNOWN_ID = "99999999-9999-9999-9999-999999999999"
STATUSES = ("passing", "passing", "passing", "warning", "critical")
COORDINATE = {"Vec": [0.001] * 8, "Error": 1.5, "Adjustment": 0, "Height": 0.001}
# Changes to the catalog end sessions, which release locks and delete queries.
CASCADE = ("catalog", "keys", "sessions", "queries")


@dataclass
class Draw:
    rng: Random
    stored: frozenset[Row] = frozenset()
    tokens: list[Token] = field(default_factory=list)
    caller: Token = field(default_factory=lambda: ROOT)

    def chance(self, probability: float) -> bool:
        return self.rng.random() < probability

    def is_hostile(self, probability: float) -> bool:
        """Decides whether to take over another object. The management token never does: it only populates the state."""
        return self.caller is not ROOT and self.chance(probability)

    def one(self, *choices: T) -> T:
        return self.rng.choice(choices)

    def some(self, probability: float, **fields: Json) -> Json:
        """Returns an object that has each of these fields with the given probability."""
        return {name: value for name, value in fields.items() if self.chance(probability)}

    def existing(self, kind: str, node: str | None = None) -> list[Row]:
        return sorted(row for row in self.stored if row.kind == kind and node in (None, row.node))

    def id(self, kind: str, others: Sequence[str] = (UNKNOWN_ID,), node: str | None = None, stored: float = 0.8) -> str:
        found = self.existing(kind, node)
        return self.one(*found).id if found and self.chance(stored) else self.one(*others)

    def fresh(self, kind: str) -> str:
        return f"@{kind}-{self.rng.getrandbits(32):x}@"

    def index(self, *name: str) -> Json:
        return self.one(0, 1, *[f"@index {' '.join(name)}@"] * 3)

    def consistency(self) -> str:
        return self.one("", "", "", "stale", "consistent")

    # Keys

    def kv_read(self) -> Request:
        if self.chance(0.3):
            return Request("kv get", "GET", f"kv/{self.one(*KEYS)}?{self.consistency()}", parser=each(rows.key))
        prefix = self.one(*KEY_PREFIXES)
        if self.chance(0.35):
            return Request("kv recurse", "GET", f"kv/{prefix}?recurse&{self.consistency()}", parser=each(rows.key))
        separator = self.one("", "/", "/", "b")
        return Request("kv keys", "GET", f"kv/{prefix}?keys&separator={separator}", parser=rows.names("key"))

    def kv_put(self) -> Request:
        key, session = self.one(*KEYS), self.id("session", stored=0.95)
        cas = f"cas={self.index('key', key)}".replace(" ", "+")
        option = self.one("", "", "flags=7", cas, f"acquire={session}", f"acquire={session}", f"release={session}")
        return Request("kv put", "PUT", f"kv/{key}?{option}", self.rng.randrange(1000), rows.flag, ("keys",))

    def kv_delete(self) -> Request:
        key = self.one(*KEYS)
        cas = f"{key}?cas={self.index('key', key)}".replace(" ", "+")
        return Request(
            "kv delete",
            "DELETE",
            "kv/" + self.one(key, cas, f"{self.one(*KEY_PREFIXES)}?recurse"),
            None,
            rows.flag,
            ("keys",),
        )

    # The catalog

    def node(self) -> Json:
        """Returns a node, which often equals the stored one."""
        name = self.one(*NODES)
        stored = self.existing("node", name)
        if stored and self.chance(0.6):
            return {"Node": name, "Address": stored[0].field("Address"), "ID": stored[0].field("ID")}
        node_id = NODE_IDS[self.one(*NODES) if self.is_hostile(0.4) else name]
        return {"Node": name, "Address": self.one("192.0.2.1", "192.0.2.2"), **self.some(0.3, ID=node_id)}

    def service(self, node: str) -> Json:
        instance = self.id("service", SERVICE_IDS, node, 0.4)
        service = {"Service": self.one(*SERVICES), **self.some(0.6, ID=instance, Port=self.rng.randint(1, 9))}
        instance = service.get("ID", service["Service"])
        stored = self.service_name(node, instance)
        return service | {"ID": instance, "Service": stored} if stored and not self.is_hostile(0.7) else service

    def service_name(self, node: str, instance: str) -> str:
        return next((row.name for row in self.existing("service", node) if row.id.lower() == instance.lower()), "")

    def check(self, node: str) -> Json:
        check = {
            "CheckID": self.id("check", CHECK_IDS, node, 0.4),
            "Name": self.one(*CHECK_IDS),
            "Status": self.one(*STATUSES),
        }
        if self.chance(0.1):
            del check["CheckID"]
        owner = self.id("service", SERVICE_IDS, node)
        if self.chance(0.55):
            check |= {"ServiceID": owner, **self.some(0.8, ServiceName=self.service_name(node, owner))}
        return check | self.some(0.15, ServiceName=self.one(*SERVICES))

    def register(self) -> Request:
        body = self.node()
        name = body["Node"]
        body |= self.some(0.65, Service=self.service(name)) | self.some(0.15, SkipNodeUpdate=True)
        checks = [
            self.check(name) | ({"Node": self.one(*NODES)} if self.is_hostile(0.05) else {})
            for _ in range(self.one(0, 0, 1, 1, 2))
        ]
        for check in checks:
            if "Service" in body and self.chance(0.4):
                check["ServiceID"] = body["Service"].get("ID", body["Service"]["Service"])
        if checks:
            body |= {"Check": checks[0]} if len(checks) == 1 and self.chance(0.5) else {"Checks": checks}
        return Request("catalog register", "PUT", "catalog/register", body, changes=CASCADE)

    def deregister(self) -> Request:
        node = self.one(*NODES)
        parts = self.some(
            0.5, ServiceID=self.id("service", SERVICE_IDS, node), CheckID=self.id("check", CHECK_IDS, node)
        )
        return Request("catalog deregister", "PUT", "catalog/deregister", {"Node": node, **parts}, changes=CASCADE)

    def catalog_read(self) -> Request:
        node, service = self.one(AGENT, *NODES), self.one("consul", *SERVICES)
        kind, name, parser = self.one(
            ("catalog/nodes", "", each(rows.node)),
            ("catalog/services", "", rows.names("service")),
            ("catalog/service", service, each(rows.catalog_instance)),
            ("catalog/node", node, rows.node_services),
            ("catalog/node-services", node, rows.node_services),
            ("health/node", node, each(rows.check)),
            ("health/checks", service, each(rows.check)),
            ("health/state", self.one("any", *STATUSES), each(rows.check)),
            ("health/service", service, each(rows.instance)),
            ("health/service", service, each(rows.instance)),
        )
        option = "passing" if kind == "health/service" and self.chance(0.4) else self.consistency()
        return Request(kind, "GET", f"{kind}/{name}".rstrip("/") + f"?{option}", parser=parser)

    # Transactions

    def kv_operation(self, is_read: bool) -> Json:
        reads = ("get", "get-tree", "check-index", "check-session", "check-not-exists")
        verb = (
            self.one(*reads)
            if is_read
            else self.one("set", "set", "cas", "lock", "unlock", "delete", "delete-cas", "delete-tree")
        )
        key = self.one(*KEY_PREFIXES) if verb.endswith("tree") else self.id("key", KEYS, stored=0.5)
        operation: Json = {"Verb": verb, "Key": key}
        if verb in ("set", "cas", "lock", "unlock"):
            operation["Value"] = f"{self.rng.randrange(10000):04}"
        if verb in ("cas", "delete-cas", "check-index"):
            operation["Index"] = self.index("key", key)
        if verb in ("lock", "unlock", "check-session"):
            operation["Session"] = self.id("session", stored=0.95)
        return {"KV": operation}

    def operation(self) -> Json:
        verb = self.one("get", "get", "set", "set", "cas", "delete", "delete-cas")
        kind, node = self.one("KV", "KV", "Node", "Service", "Check"), self.one(*NODES)
        if kind == "KV":
            return self.kv_operation(verb == "get")
        if kind == "Node":
            record = self.node()
            index = self.index("node", record["Node"])
        elif kind == "Service":
            record = self.service(node)
            if verb not in ("set", "cas"):
                instance = self.id("service", SERVICE_IDS, node)
                record = {
                    "ID": instance,
                    **self.some(0.85, Service=self.one(record["Service"], self.service_name(node, instance))),
                }
            index = self.index("service", node, record.get("ID") or record["Service"])
        else:
            record = {"Node": node, "CheckID": self.id("check", CHECK_IDS, node)} | self.check(node)
            index = self.index("check", node, record["CheckID"])
        if verb.endswith("cas"):
            record["ModifyIndex"] = index
        return {kind: {"Verb": verb, kind: record} | ({"Node": node} if kind == "Service" else {})}

    def txn(self) -> Request:
        body = [self.operation() for _ in range(self.one(1, 1, 1, 2, 2, 3))]
        return Request(
            "txn", "PUT", "txn", body, rows.transaction, ("keys",) if all("KV" in op for op in body) else CASCADE
        )

    # Sessions and prepared queries

    def session_create(self) -> Request:
        node = self.one(AGENT, *NODES)
        body: Json = {"LockDelay": "0s", "Behavior": self.one("release", "delete")}
        # Without `NodeChecks`, a session depends on `serfHealth`, which only the agent's node has.
        checks = {"Node": node, "NodeChecks": [self.id("check", CHECK_IDS, node, 0.9)] if self.chance(0.5) else []}
        body |= self.some(0.5, Node=AGENT) if node == AGENT else checks
        return Request(
            "session create", "PUT", "session/create", body, changes=("sessions",), creates=self.fresh("session")
        )

    def session_other(self) -> Request:
        session, parser = self.id("session"), each(rows.session)
        return self.one(
            Request("session destroy", "PUT", f"session/destroy/{session}", changes=CASCADE[1:]),
            Request("session renew", "PUT", f"session/renew/{session}", parser=parser),
            Request("session info", "GET", f"session/info/{session}", parser=parser),
            Request("session node", "GET", f"session/node/{self.one(AGENT, *NODES)}", parser=parser),
            Request("session list", "GET", f"session/list?{self.consistency()}", parser=parser),
        )

    def query(self) -> Json:
        body = {"Service": {"Service": self.one(*SERVICES)}, **self.some(0.8, Name=self.one(*QUERIES))}
        body |= self.some(0.3 if "Name" in body else 0.97, Session=self.id("session", stored=0.95))
        body |= self.some(0.3, Token=self.one(ROOT, *self.tokens).secret)
        return body | self.some(0.15, Template={"Type": "name_prefix_match"})

    def query_create(self) -> Request:
        return Request("query create", "POST", "query", self.query(), changes=("queries",), creates=self.fresh("query"))

    def query_other(self) -> Request:
        query = self.id("query")
        name = self.one(query, self.one(*QUERIES))
        execute = Request(
            "query execute", "GET", f"query/{name}/execute", parser=lambda reply: each(rows.instance)(reply["Nodes"])
        )
        return self.one(
            Request("query update", "PUT", f"query/{query}", self.query(), changes=("queries",)),
            Request("query delete", "DELETE", f"query/{query}", changes=("queries",)),
            Request("query get", "GET", f"query/{query}", parser=each(rows.query)),
            Request("query list", "GET", "query", parser=each(rows.query)),
            Request("query explain", "GET", f"query/{name}/explain", parser=lambda reply: rows.query(reply["Query"])),
            execute,
            execute,
            execute,
        )

    # The agent's own services and checks. All checks have a TTL, so that no agent connects to anything.

    def local_check(self) -> Json:
        return {"TTL": "1h", "Status": self.one(*STATUSES), "Notes": f"note {self.rng.randrange(100)}"}

    def local_check_id(self, stored: float) -> str:
        reserved = ("serfHealth", "_node_maintenance", "_service_maintenance:pay")
        return self.one(*reserved) if self.is_hostile(0.1) else self.id("check", CHECK_IDS, stored=stored)

    def service_register(self) -> Request:
        body = self.service(AGENT)
        body["Name"] = body.pop("Service")
        checks = [
            self.local_check() | self.some(0.4, CheckID=self.local_check_id(0.4)) for _ in range(self.one(0, 1, 1, 2))
        ]
        if len(checks) == 2 and checks[0].get("CheckID") == checks[1].get("CheckID", ""):
            del checks[1]["CheckID"]
        if checks:
            body |= {"Check": checks[0]} if len(checks) == 1 else {"Checks": checks}
        path = "agent/service/register" + self.one("", "", "?replace-existing-checks=true")
        return Request("service register", "PUT", path, body, changes=("agent",))

    def check_register(self) -> Request:
        body = self.local_check() | {"Name": self.one(*CHECK_IDS)} | self.some(0.7, ID=self.local_check_id(0.4))
        body |= self.some(0.6, ServiceID=self.id("service", SERVICE_IDS))
        return Request("check register", "PUT", "agent/check/register", body, changes=("agent",))

    def local_change(self) -> Request:
        service, check, enable = self.id("service", SERVICE_IDS), self.local_check_id(0.8), self.one("true", "false")
        kind, path, body = self.one(
            ("service deregister", f"service/deregister/{service}", None),
            ("service maintenance", f"service/maintenance/{service}?enable={enable}&reason=repair", None),
            ("node maintenance", f"maintenance?enable={enable}&reason=repair", None),
            ("check deregister", f"check/deregister/{check}", None),
            ("check update", f"check/{self.one('pass', 'warn', 'fail')}/{check}", None),
            ("check update", f"check/update/{check}", {"Status": self.one(*STATUSES)}),
        )
        return Request(kind, "PUT", f"agent/{path}", body, changes=("agent",))

    def local_read(self) -> Request:
        service = self.id("service", SERVICE_IDS)
        return self.one(
            Request("agent services", "GET", "agent/services", parser=each(rows.service)),
            Request("agent checks", "GET", "agent/checks", parser=each(rows.check)),
            Request("agent service", "GET", f"agent/service/{service}", parser=rows.service),
            Request("agent health id", "GET", f"agent/health/service/id/{service}", parser=rows.local_health),
            Request(
                "agent health name",
                "GET",
                f"agent/health/service/name/{self.one(*SERVICES)}",
                parser=each(rows.local_health),
            ),
        )

    # Events, coordinates and the operator's endpoints

    def event(self) -> Request:
        if self.chance(0.6):
            return Request("event fire", "PUT", f"event/fire/{self.one(*EVENTS)}")
        return Request(
            "event list", "GET", "event/list" + self.one("", f"?name={self.one(*EVENTS)}"), parser=event_names
        )

    def coordinate(self) -> Request:
        node = self.one(*NODES)
        # Consul applies updates later, in batches. They repeat the stored coordinate, so reads do not depend on that.
        return self.one(
            Request("coordinate update", "PUT", "coordinate/update", {"Node": node, "Coord": COORDINATE}),
            Request("coordinate nodes", "GET", "coordinate/nodes", parser=coordinates),
            Request("coordinate node", "GET", f"coordinate/node/{node}", parser=coordinates),
        )

    def operator(self) -> Request:
        autopilot = AUTOPILOT | {"MaxTrailingLogs": self.rng.randint(200, 300)}
        reads = (
            "operator/raft/configuration",
            "operator/autopilot/configuration",
            "operator/keyring",
            "agent/self",
            "agent/metrics",
        )
        read = self.one(*reads, "status/leader", "status/peers", "catalog/datacenters", "coordinate/datacenters")
        return self.one(
            Request(read, "GET", read),
            Request(read, "GET", read),
            Request("agent members", "GET", "agent/members", parser=rows.names("node", "Name")),
            Request("autopilot set", "PUT", "operator/autopilot/configuration", autopilot, changes=("operator",)),
            Request("raft remove", "DELETE", f"operator/raft/peer?id={UNKNOWN_ID}"),
            Request("force-leave", "PUT", f"agent/force-leave/{self.one(*NODES)}"),
            Request("agent token", "PUT", "agent/token/agent", {"Token": ROOT.secret}),
        )

    # Tokens, policies and roles. Only spare ones are updated, so that the rules of the callers stay known.

    def acl_create(self, kind: str = "") -> Request:
        kind = kind or self.one("token", "policy", "role")
        return Request(
            f"{kind} create", "PUT", f"acl/{kind}", self.acl_body(kind), rows.acl, ("acl",), self.fresh("spare")
        )

    def acl_body(self, kind: str) -> Json:
        name = f"spare-{uuid(self.rng)[:8]}"
        if kind == "policy":
            return {"Name": name, "Rules": 'operator = "read"'}
        links = self.some(
            0.5, Policies=[{"Name": "global-management"}], ServiceIdentities=[{"ServiceName": self.one(*SERVICES)}]
        )
        return {"Description" if kind == "token" else "Name": name, **links}

    def acl_other(self) -> Request:
        kind, plural = self.one(("token", "tokens"), ("token", "tokens"), ("policy", "policies"), ("role", "roles"))
        spare = self.one(*[row.id for row in self.existing(kind) if row.id.startswith("@spare")], UNKNOWN_ID)
        choices = [
            Request(f"{kind} list", "GET", f"acl/{plural}", parser=each(rows.acl)),
            Request(f"{kind} read", "GET", f"acl/{kind}/{self.id(kind)}", parser=rows.acl),
            Request(f"{kind} update", "PUT", f"acl/{kind}/{spare}", self.acl_body(kind), rows.acl, ("acl",)),
            Request(f"{kind} delete", "DELETE", f"acl/{kind}/{spare}", changes=("acl",)),
        ]
        if kind == "token":
            victim = self.one(self.caller.accessor or UNKNOWN_ID, self.one(*self.tokens).accessor)
            choices += [
                Request("token self", "GET", "acl/token/self", parser=rows.acl),
                Request("token clone", "PUT", f"acl/token/{spare}/clone", {}, rows.acl, ("acl",), self.fresh("spare")),
                Request("token delete", "DELETE", f"acl/token/{victim}", changes=("acl",)),
                Request("bootstrap", "PUT", "acl/bootstrap", changes=("acl",)),
            ]
        return self.one(*choices)


def event_names(reply: Json) -> set[Row]:
    """Returns the names in a list of events. Events arrive asynchronously, so their number is not compared."""
    return set(rows.names("event", "Name")(reply))


def coordinates(reply: Json) -> list[Row]:
    """Returns the nodes that have a coordinate, except the agent's: it sends its own at random times."""
    return [row for row in rows.names("node", "Node")(reply) if row.name != AGENT]


Drawer = Callable[[Draw], Request]
