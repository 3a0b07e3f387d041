"""The intended differences between Lictor and Consul 1.7.3. Any other difference fails the test.

Each entry has a name, a reason, the requests and verdicts to which it applies, and a predicate for the exact situation.
"""

import json
from collections.abc import Callable
from dataclasses import dataclass

from compare import DENIED, UNKNOWN_TOKEN, Case, Difference
from effects import (
    Target,
    addressed,
    claims_foreign_service,
    looks_readable,
    may_read,
    may_write,
    namesakes,
    owns,
    sees_everything_on,
    service_of,
    target,
    targets,
)
from rows import Row
from tokens import AGENT


@dataclass(frozen=True)
class Intended:
    name: str
    reason: str
    kinds: tuple[str, ...]
    # Triples of the aspect, Consul's verdict and Lictor's verdict.
    verdicts: tuple[tuple[str, str, str], ...]
    applies: Callable[[Case, Difference], object]
    # Whether Lictor must refuse in this situation. Otherwise a hole that both sides have would pass as agreement.
    is_required: bool = False

    def matches(self, case: Case, difference: Difference) -> bool:
        verdict = (difference.aspect, difference.consul, difference.lictor)
        return case.request.kind in self.kinds and verdict in self.verdicts and bool(self.applies(case, difference))


def status(consul: str, lictor: str) -> tuple[tuple[str, str, str], ...]:
    """Returns the verdicts for any of Consul's statuses with any of Lictor's. Alternatives are separated by `|`."""
    return tuple(("status", left, right) for left in consul.split("|") for right in lictor.split("|"))


def operation(consul: str, lictor: str) -> tuple[tuple[str, str, str], ...]:
    return tuple(("operation", left, right) for _, left, right in status(consul, lictor))


HIDES, SHOWS = (("reply", "has", "lacks"),), (("reply", "lacks", "has"),)
DROPS, KEEPS = (("state", "has", "lacks"),), (("state", "lacks", "has"),)


def any_target(predicate: Callable[[Case, Target], object]) -> Callable[[Case, Difference], bool]:
    """Applies a predicate to the operation that differs, or else to everything that the request names."""
    return lambda case, d: any(
        predicate(case, t) for t in ([targets(case)[d.position]] if d.aspect == "operation" else targets(case))
    )


def the_row(predicate: Callable[[Case, Row], object]) -> Callable[[Case, Difference], object]:
    return lambda case, difference: difference.row and predicate(case, difference.row)


def consul_says(*texts: str) -> Callable[[Case, Difference], bool]:
    return lambda case, _: any(text in case.consul.text for text in texts)


def twin(row: Row, rows: frozenset[Row] | tuple[Row, ...]) -> Row | None:
    """Returns the other side's version of a row."""
    return next((other for other in rows if other[:3] == row[:3] and other != row), None)


def both_states(case: Case) -> frozenset[Row]:
    return case.consul_after | case.lictor_after


def has_new_status(case: Case, row: Row) -> bool:
    other = twin(row, both_states(case))
    is_registered_again = any(t.kind == "check" and t.id == row.id and t.stored for t in targets(case))
    return (
        other is not None
        and is_registered_again
        and (other.owner, other.field("Notes")) == (row.owner, row.field("Notes"))
        and other.name == row.name
    )


def follows_renamed_service(case: Case, row: Row) -> bool:
    renamed = [
        t
        for t in targets(case)
        if t.kind == "service" and t.stored and t.stored.name != t.name and t.id.lower() == row.owner.lower()
    ]
    other = twin(row, both_states(case))
    return (
        row.kind == "check"
        and other is not None
        and other.detail == row.detail
        and any(t.stored and {row.name, other.name} == {t.name, t.stored.name} for t in renamed)
    )


def shares_node_id(case: Case, row: Row) -> bool:
    bodies = (
        [op["Node"]["Node"] for op in case.request.body if "Node" in op]
        if case.request.kind == "txn"
        else [case.request.body]
    )
    former = [
        node
        for node in case.before
        if node.kind == "node"
        and any(node.field("ID") == body.get("ID", "-") != "" and node.node != body["Node"] for body in bodies)
    ]
    # The sessions of the node that Consul deletes take their locks and queries with them.
    sessions = {
        session.id
        for session in case.before
        if session.kind == "session" and any(session.node == node.node for node in former)
    }
    was = twin(row, case.before) or row
    return any(row.node == node.node for node in former) or was.owner in sessions or row.owner in sessions


def error(text: str, position: int) -> str:
    """Returns the errors of one operation of a transaction."""
    return " ".join(item["What"] for item in json.loads(text)["Errors"] or [] if item["OpIndex"] == position)


def may_delete(case: Case, deleted: Target) -> bool:
    return case.token.writes("node", deleted.node) or (deleted.stored is not None and owns(case, deleted.stored))


def is_missing(case: Case, t: Target) -> bool:
    """Returns whether a deleted object, or the service of a written check, does not exist."""
    return t.kind in ("service", "check") and (
        not t.stored if t.is_delete else t.is_write and bool(t.owner) and not service_of(case, t)
    )


def may_learn_absence(case: Case, t: Target) -> bool:
    could_write = case.token.writes("node", t.node) or (bool(t.name) and case.token.writes("service", t.name))
    return could_write and sees_everything_on(case.token, t.node)


def is_allowed_by_effect(case: Case, t: Target) -> bool:
    if t.is_delete:
        return may_delete(case, t) or (not t.stored and may_learn_absence(case, t))
    return may_learn_absence(case, t) if is_missing(case, t) else may_write(case, t)


def is_hidden(case: Case, t: Target) -> bool:
    if t.kind == "key":
        return not case.token.reads("key", t.id)
    return not case.token.reads("node", t.node) or (t.stored is not None and not may_read(case.token, t.stored))


def has_other_node(case: Case, difference: Difference) -> bool:
    is_allowed = all(may_write(case, t) for t in targets(case))
    return "doesn't match register request node" in case.consul.text and (is_allowed or difference.lictor == DENIED)


def names_service_in_other_case(case: Case, difference: Difference) -> bool:
    spellings = {t.id for t in targets(case) if t.kind == "service"} | {
        row.id for row in case.before if row[:2] == ("service", case.request.body["Node"])
    }
    is_spelled_otherwise = any(
        t.owner not in spellings and t.owner.lower() in map(str.lower, spellings) for t in targets(case)
    )
    return (
        "Unknown service" in case.consul.text
        and is_spelled_otherwise
        and all(may_write(case, t) for t in targets(case)) == (difference.lictor != DENIED)
    )


def touches_unnamed_query(case: Case, _: Difference) -> bool:
    stored = case.stored("query", "", case.request.target)
    is_created = case.request.body is not None and "Name" not in case.request.body
    return (is_created or (stored is not None and not stored.name)) and not case.token.writes("query", "")


def has_maintenance_id(case: Case, _: Difference) -> bool:
    return any(
        row.id.startswith(("_node_maintenance", "_service_maintenance:")) and row.field("Status") != "critical"
        for row in case.consul.rows
    )


def replaces_foreign_object(case: Case, t: Target) -> bool:
    return t.kind in ("service", "check") and t.is_write and not all(owns(case, row) for row in namesakes(case, t))


def takes_reserved_id(case: Case, t: Target) -> bool:
    service = t.id.removeprefix("_service_maintenance:")
    if t.kind == "check" and service != t.id and service.lower() != t.owner.lower():
        maintained = t._replace(kind="service", id=service)
        return not case.token.writes("node", AGENT) or replaces_foreign_object(case, maintained)
    return t.id in ("serfHealth", "_node_maintenance") and not case.token.writes("node", AGENT)


def maintenance_replaces_foreign_check(case: Case, _: Difference) -> bool:
    is_of_node = case.request.kind == "node maintenance"
    id = "_node_maintenance" if is_of_node else f"_service_maintenance:{case.request.target}"
    return replaces_foreign_object(case, target(case, "check", "set", AGENT, id))


def is_absent_or_hidden_at_agent(case: Case, difference: Difference) -> bool:
    named = addressed(case)
    if named is None or case.token.is_deleted:
        return False
    row = named.stored
    if row and (case.token.reads("service", row.name) if row.name else case.token.reads("node", AGENT)):
        return False
    return looks_readable(case.token, named) == (difference.lictor != DENIED) and case.lictor_after == case.before


def meets_ending_session(case: Case, difference: Difference) -> bool:
    """Returns whether a key operation involves a session of a node that an earlier operation of the transaction changes."""
    named = targets(case)
    for position, t in enumerate(named):
        changed = {
            earlier.node for earlier in named[:position] if earlier.kind in ("node", "check") and earlier.verb != "get"
        }
        changed |= {earlier.node for earlier in named[:position] if earlier.kind == "service" and earlier.is_delete}
        sessions = {row.id for row in case.before if row.kind == "session" and row.node in changed}
        key = difference.row.id if difference.row and difference.row.kind == "key" else None
        if t.kind == "key" and (
            key.startswith(t.id) if key else difference.aspect == "operation" and difference.position == position
        ):
            locked = case.stored("key", "", key or t.id)
            if {locked and locked.owner, case.request.body[position]["KV"].get("Session")} & sessions:
                return True
    return False


def reads_node_by_name_and_id(case: Case, difference: Difference) -> bool:
    reads = [op["Node"]["Node"] for op in case.request.body if op.get("Node", {}).get("Verb") == "get"]
    named = [node for node in reads if node.get("Node") and node.get("ID")]
    row = difference.row
    return row.kind == "node" and any(row.node == node["Node"] or row.field("ID") == node["ID"] for node in named)


def has_other_node_id(case: Case, difference: Difference) -> bool:
    t = targets(case)[difference.position]
    if t[:2] != ("node", "get") or not case.token.reads("node", t.node):
        return False
    return case.request.body[difference.position]["Node"]["Node"].get("ID", "") not in (
        "",
        t.stored and t.stored.field("ID"),
    )


def takes_foreign_node_id(case: Case, _: Difference) -> bool:
    if case.request.kind == "txn":
        operations = [op["Node"] for op in case.request.body if "Node" in op]
        bodies = [op["Node"] for op in operations if op["Verb"] in ("set", "cas")]
    else:
        bodies = [case.request.body]
    return any(
        node.field("ID") == body.get("ID", "-") != "" and not case.token.writes("node", node.node)
        for body in bodies
        for node in case.before
        if node.kind == "node" and node.node != body.get("Node")
    )


HEALTH = ("agent health id", "agent health name")
LOCAL_BY_ID = (
    "service deregister",
    "service maintenance",
    "check deregister",
    "check update",
    "agent service",
    "agent health id",
)
LOCAL_REGISTER = ("service register", "check register")

INTENDED = [
    # Holes in Consul 1.7.3 that Lictor closes.
    Intended(
        "replacing another owner's object",
        "Consul checks the owner that the request names. Lictor also checks the owner of the object that would be replaced.",
        ("catalog register", "txn", *LOCAL_REGISTER),
        status("200|500", DENIED) + operation("ok|failed", "denied"),
        any_target(replaces_foreign_object),
        is_required=True,
    ),
    Intended(
        "taking the ID of another node",
        "Consul renames the other node without a rule for it. Lictor needs `node` write for every node that has the ID.",
        ("catalog register", "txn"),
        status("200|500", DENIED) + operation("ok|failed", "denied"),
        takes_foreign_node_id,
    ),
    Intended(
        "the owner of a check or service in a transaction",
        "Consul trusts the service name in the operation. Lictor goes by the stored service, and lets `node` write delete from a node.",
        ("txn",),
        operation("ok|failed", "denied") + operation("denied", "ok|failed"),
        lambda case, d: (
            (t := targets(case)[d.position]).verb != "get"
            and (t.kind == "check" or (t.kind == "service" and t.is_delete))
            and is_allowed_by_effect(case, t) == (d.lictor != "denied")
        ),
        is_required=True,
    ),
    Intended(
        "reading a hidden object in a transaction",
        "Consul fails only if the object is missing, which tells any caller whether it exists. Lictor always fails.",
        ("txn",),
        operation("ok|failed", "denied") + operation("ok", "failed"),
        any_target(lambda case, t: t.verb == "get" and is_hidden(case, t)),
        is_required=True,
    ),
    Intended(
        "a query without a name",
        "Consul lets any caller store, change and delete it. Lictor needs `query` write for the empty name.",
        ("query create", "query update", "query delete"),
        status("200|500", DENIED),
        touches_unnamed_query,
        is_required=True,
    ),
    Intended(
        "registering an unchanged node alone",
        "Consul lets any caller do this, which writes to the log and confirms the node's address. Lictor needs `node` write.",
        ("catalog register",),
        status("200", DENIED),
        lambda case, _: not targets(case) and not case.token.writes("node", case.request.body["Node"]),
        is_required=True,
    ),
    Intended(
        "a node's check with a service name",
        "It is listed among the checks of that service, so Lictor also needs `service` write. Consul needs only `node` write.",
        ("catalog register",),
        status("200|500", DENIED),
        any_target(claims_foreign_service),
        is_required=True,
    ),
    Intended(
        "taking a reserved check ID",
        "The agent and the servers use these IDs for health and maintenance, so a service's token must not occupy them.",
        LOCAL_REGISTER,
        status("200|500", DENIED),
        any_target(takes_reserved_id),
        is_required=True,
    ),
    Intended(
        "maintenance that replaces another owner's check",
        "Consul lets maintenance mode remove whichever check has its ID. Lictor checks the owner of that check.",
        ("node maintenance", "service maintenance"),
        status("200", DENIED),
        maintenance_replaces_foreign_check,
        is_required=True,
    ),
    Intended(
        "an absent or hidden object at an agent",
        "Consul's answer reveals whether the ID exists. Lictor's depends only on the ID and the token.",
        (*LOCAL_BY_ID, "check register"),
        status("200|404|500", DENIED) + status(DENIED, "200|404|500"),
        is_absent_or_hidden_at_agent,
    ),
    Intended(
        "node checks in an agent's health reply",
        "The checks of a node need `node` read. Consul shows them with `service` read alone.",
        HEALTH,
        HIDES,
        the_row(lambda case, row: row.kind == "check" and not row.owner and not case.token.reads("node", AGENT)),
    ),
    Intended(
        "transaction results from an unreadable node",
        "Services and their checks need `node` read in a transaction's results, as in every other reply of the catalog.",
        ("txn",),
        HIDES,
        lambda case, d: (
            d.row
            and d.row.kind in ("service", "check")
            and any(
                t.kind == d.row.kind and t.id.lower() == d.row.id.lower() and not case.token.reads("node", t.node)
                for t in targets(case)
            )
        ),
    ),
    Intended(
        "services of a node are filtered by name",
        "Consul 1.7.3 applies `service` rules to the ID of each instance here, instead of its name. Later releases fixed that.",
        ("catalog/node",),
        HIDES + SHOWS,
        lambda case, d: (
            d.row
            and d.row.kind == "service"
            and case.token.reads("service", d.row.name) == (d.lictor == "has") != case.token.reads("service", d.row.id)
        ),
    ),
    # Different answers for what is missing or hidden.
    Intended(
        "deregistering what does not exist",
        "Consul tells any caller that an ID is unknown. In Lictor that takes `node` write, and is then no error.",
        ("catalog deregister",),
        status("500", f"200|{DENIED}"),
        any_target(
            lambda case, t: (
                not t.stored
                and "Unknown" in case.consul.text
                and (case.lictor.status == 200) == case.token.writes("node", t.node)
            )
        ),
    ),
    Intended(
        "registering a check of a missing service",
        "Consul tells any caller that the service is unknown. Lictor answers as for a service that the caller may not read.",
        ("catalog register",),
        status("500", DENIED),
        any_target(
            lambda case, t: (
                "Unknown service" in case.consul.text and is_missing(case, t) and not may_learn_absence(case, t)
            )
        ),
    ),
    Intended(
        "firing an event with an unknown token",
        "Lictor answers 403, as for every other request.",
        ("event fire",),
        status("500", UNKNOWN_TOKEN),
        consul_says(UNKNOWN_TOKEN),
    ),
    Intended(
        "reading a missing query with an unknown token",
        "Lictor checks the token first. Consul looks for the query first.",
        ("query get",),
        status("404", UNKNOWN_TOKEN),
        lambda case, _: case.token.is_deleted,
    ),
    Intended(
        "coordinate of an unreadable node",
        "Lictor answers as for a node without a coordinate.",
        ("coordinate node",),
        status(DENIED, "404"),
        lambda case, _: not case.token.reads("node", case.request.target),
    ),
    Intended(
        "no readable key below the root",
        "Lictor answers 404 as for every other prefix. Consul answers with an empty list for the empty prefix.",
        ("kv keys",),
        status("200", "404"),
        lambda case, _: case.request.path.startswith("kv/?") and not case.consul.rows,
    ),
    # Lictor needs a weaker rule.
    Intended(
        "check-not-exists",
        "The operation changes nothing, so `key` read suffices, as for the other checks. Consul needs write.",
        ("txn",),
        operation("denied", "ok|failed"),
        any_target(lambda case, t: t.verb == "check-not-exists" and case.token.reads("key", t.id)),
    ),
    # Differences that do not depend on the token.
    Intended(
        "a session that a transaction ends",
        "Lictor ends it after the last operation, so later operations still see its locks. Consul ends it at once.",
        ("txn",),
        HIDES + SHOWS + DROPS + KEEPS + operation("ok", "failed") + operation("failed", "ok"),
        meets_ending_session,
    ),
    Intended(
        "reading a node by its name and another ID",
        "Lictor goes by the name, as for writes. Consul goes by the ID.",
        ("txn",),
        operation("failed", "ok") + operation("ok", "failed"),
        has_other_node_id,
    ),
    Intended(
        "the service `consul` of a server",
        "A server lists it among its own services, as in Consul 0.7.",
        ("agent services",),
        SHOWS,
        the_row(lambda case, row: row.id == "consul" and case.token.reads("service", "consul")),
    ),
    Intended(
        "force-leave of an unknown node",
        "The node is gone, so the request succeeds, as in Consul 0.7.",
        ("force-leave",),
        status("500", "200"),
        consul_says("No node found"),
    ),
    Intended(
        "maintenance of an unknown service",
        "The status is 404, as in Consul 0.7 and in current releases.",
        ("service maintenance",),
        status("500", "404"),
        any_target(lambda _, t: not t.stored or t.stored.id != t.id),
    ),
    Intended(
        "a check that is registered again",
        "The check gets the status in the request. Consul keeps the previous one.",
        LOCAL_REGISTER,
        DROPS + KEEPS,
        the_row(has_new_status),
    ),
    Intended(
        "checks of a renamed service",
        "They get the new name. Consul leaves the old one, and goes on applying its rules.",
        ("service register",),
        DROPS + KEEPS,
        the_row(follows_renamed_service),
    ),
    Intended(
        "two nodes with one ID",
        "Consul deletes the other node that has the ID. Lictor does so only when a registration creates a node.",
        ("catalog register", "txn"),
        DROPS + KEEPS,
        the_row(shares_node_id),
    ),
    Intended(
        "a check that names another node",
        "A registration may hold checks of other nodes, as in Consul 0.7. Each needs the rule for its own node or service.",
        ("catalog register",),
        status("500", f"200|{DENIED}"),
        has_other_node,
    ),
    Intended(
        "a check that spells its service's ID in another case",
        "The catalog ignores the case of IDs on both sides. Consul's permission check does not, and finds no service.",
        ("catalog register",),
        status("500", "200") + status("500", DENIED),
        names_service_in_other_case,
    ),
    Intended(
        "a service operation without a name",
        "Lictor reads and deletes a service by its ID alone. Consul rejects the operation before it checks the token.",
        ("txn",),
        operation("failed", "ok"),
        lambda case, d: (
            "Must provide service name" in error(case.consul.text, d.position)
            and ((t := targets(case)[d.position]).verb == "get" or is_allowed_by_effect(case, t))
        ),
    ),
    Intended(
        "writing to a missing node or service in a transaction",
        "Consul 1.7.3 loses the error, and reports success without storing the service or check.",
        ("txn",),
        operation("ok", "failed"),
        lambda case, d: (
            targets(case)[d.position][:2] in (("service", "set"), ("service", "cas"), ("check", "cas"))
            and "Missing " in error(case.lictor.text, d.position)
        ),
    ),
    Intended(
        "a check whose ID looks like maintenance",
        "Lictor goes by the check's status. Consul counts it as critical whatever its status is.",
        HEALTH,
        status("503", "200|429"),
        has_maintenance_id,
    ),
    Intended(
        "maintenance survives replace-existing-checks",
        "Registering a service again does not put it back into use. Consul removes the maintenance check with the others.",
        ("service register",),
        KEEPS,
        the_row(
            lambda case, row: (
                "replace-existing" in case.request.path
                and row.id == f"_service_maintenance:{row.owner}"
                and twin(row, case.consul_after) is None
                and any(old.id == row.id for old in case.before)
            )
        ),
    ),
    Intended(
        "an anonymous query without a session",
        "Lictor does not require a session for it, as the documents of the API do not.",
        ("query create", "query update"),
        status("500", "200"),
        consul_says("Must be bound to a session"),
    ),
    Intended(
        "a check stays with its owner",
        "Consul moves the check, so its former service can look healthy while it is not.",
        ("catalog register", "check register", "service register", "txn"),
        status("200|500", "400") + operation("ok", "failed"),
        lambda case, _: "already belongs to" in case.lictor.text,
    ),
    Intended(
        "a read of a node with another node's ID",
        "Lictor goes by the name, and Consul by the ID.",
        ("txn",),
        HIDES + SHOWS,
        reads_node_by_name_and_id,
    ),
    Intended(
        "two checks of a service with one ID",
        "IDs that differ only in case share a row of the catalog, so one check would hide the other.",
        ("service register",),
        status("200|500", "400"),
        lambda case, _: "give each check its own ID" in case.lictor.text,
    ),
    Intended(
        "maintenance whose ID another owner uses",
        "Lictor starts the maintenance. Consul does nothing if any check has that ID.",
        ("node maintenance", "service maintenance"),
        DROPS + KEEPS,
        lambda case, d: d.row.id.startswith(("_node_maintenance", "_service_maintenance:"))
        and any(row.id == d.row.id for row in case.before)
        and len({row.owner for row in both_states(case) if row.id == d.row.id}) > 1,
    ),
]
