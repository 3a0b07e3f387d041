"""What a request names and which stored objects it would touch. The predicates of intended.py are built from these."""

import re
from typing import NamedTuple

from compare import Case
from rows import Json, Row
from tokens import AGENT, SERVICES, Token


class Target(NamedTuple):
    """A node, service or check that a request or an operation names, with defaults filled in."""

    kind: str
    verb: str
    node: str
    id: str
    # The name of the service, and for a check also its ID, as the request gives them.
    name: str
    owner: str
    stored: Row | None

    @property
    def is_write(self) -> bool:
        return self.verb in ("set", "cas")

    @property
    def is_delete(self) -> bool:
        return self.verb.startswith("delete")


def target(case: Case, kind: str, verb: str, node: str, id: str = "", name: str = "", owner: str = "") -> Target:
    return Target(kind, verb, node, id, name, owner, case.stored(kind, node, id))


def service_target(case: Case, verb: str, node: str, service: Json) -> Target:
    name = service.get("Service") or service.get("Name", "")
    return target(case, "service", verb, node, service.get("ID") or name, name)


def check_target(case: Case, verb: str, node: str, check: Json) -> Target:
    id = check.get("CheckID") or check.get("ID") or check["Name"]
    return target(
        case, "check", verb, check.get("Node", node), id, check.get("ServiceName", ""), check.get("ServiceID", "")
    )


def operation_target(case: Case, operation: Json) -> Target:
    ((kind, body),) = operation.items()
    if kind == "KV":
        return target(case, "key", body["Verb"], "", body["Key"])
    if kind == "Node":
        return target(case, "node", body["Verb"], body["Node"]["Node"])
    if kind == "Service":
        return service_target(case, body["Verb"], body["Node"], body["Service"])
    return check_target(case, body["Verb"], "", body["Check"])


def targets(case: Case) -> list[Target]:
    """Returns what a request names, for a transaction in the order of its operations."""
    body, last = case.request.body, case.request.target
    match case.request.kind:
        case "txn":
            return [operation_target(case, operation) for operation in body]
        case "catalog register":
            services = [service_target(case, "set", body["Node"], body["Service"])] if "Service" in body else []
            return services + [check_target(case, "set", body["Node"], check) for check in checks_in(body)]
        case "catalog deregister":
            kind, id = ("service", body["ServiceID"]) if "ServiceID" in body else ("check", body.get("CheckID", ""))
            return [target(case, kind if id else "node", "delete", body["Node"], id)]
        case "service register":
            service, checks = service_target(case, "set", AGENT, body), checks_in(body)
            defaults = [f"service:{service.id}" + (f":{n + 1}" if len(checks) > 1 else "") for n in range(len(checks))]
            ids = [check.get("CheckID", default) for check, default in zip(checks, defaults)]
            return [service, *(target(case, "check", "set", AGENT, id, service.name, service.id) for id in ids)]
        case "check register":
            return [check_target(case, "set", AGENT, body)]
        case "service deregister" | "check deregister":
            return [target(case, case.request.kind.split()[0], "delete", AGENT, last)]
        case "check update":
            return [target(case, "check", "update", AGENT, last)]
        case "service maintenance" | "agent service" | "agent health id":
            return [target(case, "service", "get", AGENT, last)]
    return []


def addressed(case: Case) -> Target | None:
    """Returns the service or check that a request to the agent must find. The agent looks it up by its exact ID."""
    named = targets(case)[0]
    if case.request.kind == "check register":
        if not named.owner:
            return None
        named = target(case, "service", "get", AGENT, named.owner)
    return named if named.stored and named.stored.id == named.id else named._replace(stored=None)


def looks_readable(token: Token, named: Target) -> bool:
    """Returns whether an ID suggests an owner that the token may read, as `web-1` and `service:web` suggest `web`."""
    id = re.sub("^(service|_service_maintenance):", "", named.id) if named.kind == "check" else named.id
    names = [id, *(id[: separator.start()] for separator in re.finditer("(?<=.)[^0-9A-Za-z]", id))]
    could_be_of_node = named.kind == "check" and id == named.id and token.reads("node", AGENT)
    return could_be_of_node or any(token.reads("service", name.lower()) for name in names)


def namesakes(case: Case, named: Target) -> list[Row]:
    """Returns the stored objects with this ID in any case. An agent can have several, but the catalog keeps only one."""
    return [
        row for row in case.before if (row.kind, row.node, row.id.lower()) == (named.kind, named.node, named.id.lower())
    ]


def checks_in(body: Json) -> list[Json]:
    return [body["Check"]] if "Check" in body else list(body.get("Checks", []))


def service_of(case: Case, check: Target) -> str:
    """Returns the name of the service that a written check will belong to, or "" if there is none."""
    if not check.owner:
        return ""
    written = [
        t
        for t in targets(case)
        if t.kind == "service" and t.is_write and (t.node, t.id.lower()) == (check.node, check.owner.lower())
    ]
    stored = case.stored("service", check.node, check.owner)
    return (
        stored.name
        if stored and case.request.kind == "txn"
        else written[0].name
        if written
        else stored.name
        if stored
        else ""
    )


def owns(case: Case, row: Row) -> bool:
    """Returns whether the token may write the owner of a stored service or check."""
    if row.kind == "check" and not row.owner:
        return case.token.writes("node", row.node)
    service = case.stored("service", row.node, row.owner) if row.kind == "check" else row
    return case.token.writes("service", (service or row).name)


def claims_foreign_service(case: Case, check: Target) -> bool:
    """Returns whether a check of a node has the name of a service that the token may not write."""
    return (
        check.kind == "check" and not check.owner and bool(check.name) and not case.token.writes("service", check.name)
    )


def may_write(case: Case, written: Target) -> bool:
    """Returns whether the token may write both the present and the future owner of a service or check."""
    if written.kind == "service":
        new = case.token.writes("service", written.name)
    elif written.owner:
        new = bool(name := service_of(case, written)) and case.token.writes("service", name)
    else:
        new = case.token.writes("node", written.node) and not claims_foreign_service(case, written)
    return new and (written.stored is None or owns(case, written.stored))


def may_read(token: Token, row: Row) -> bool:
    """Returns whether the token may read a row of the catalog: that takes its node and its service."""
    return token.reads("node", row.node) and (row.kind == "node" or not row.name or token.reads("service", row.name))


def sees_everything_on(token: Token, node: str) -> bool:
    has_exception = any(rule.kind == "service" and rule.level == "deny" for rule in token.rules())
    return (
        token.reads("node", node)
        and not has_exception
        and all(token.reads("service", name) for name in ("", *SERVICES))
    )
