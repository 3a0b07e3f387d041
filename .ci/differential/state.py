"""Reads and clears the state of a side with the management token."""

from collections.abc import Callable, Iterable

import rows
from rows import Json, Row
from side import Side
from tokens import AGENT, ANONYMOUS_ACCESSOR

State = dict[str, frozenset[Row]]


def read_keys(side: Side) -> Iterable[Row]:
    entries = side.manage("GET", "kv/?recurse") or []
    note_indexes(side, "key", {entry["Key"]: entry for entry in entries})
    return rows.each(rows.key)(entries)


def read_catalog(side: Side) -> Iterable[Row]:
    nodes = {node["Node"]: node for node in side.manage("GET", "catalog/nodes") if node["Node"] != AGENT}
    replies = {name: side.manage("GET", f"catalog/node/{name}") for name in nodes}
    checks = side.manage("GET", "health/state/any")
    note_indexes(side, "node", nodes)
    note_indexes(
        side, "service", {f"{name} {item['ID']}": item for name in nodes for item in replies[name]["Services"].values()}
    )
    note_indexes(side, "check", {f"{item['Node']} {item['CheckID']}": item for item in checks})
    return [*rows.each(rows.node_services)(replies), *rows.each(rows.check)(checks)]


def note_indexes(side: Side, kind: str, items: dict[str, Json]) -> None:
    side.indexes = {name: index for name, index in side.indexes.items() if not name.startswith(f"index {kind} ")}
    side.indexes |= {f"index {kind} {name}".lower(): item["ModifyIndex"] for name, item in items.items()}


def read_agent(side: Side) -> Iterable[Row]:
    services = rows.each(lambda item: rows.service(item, AGENT))(side.manage("GET", "agent/services"))
    # Lictor's servers list their own service `consul`, which cannot be changed.
    return [
        *(row for row in services if row.id != "consul"),
        *rows.each(rows.check)(side.manage("GET", "agent/checks")),
    ]


def read_acl(side: Side) -> Iterable[Row]:
    lists = {"token": "tokens", "policy": "policies", "role": "roles"}
    return [
        row._replace(kind=kind)
        for kind, path in lists.items()
        for row in rows.each(rows.acl)(side.manage("GET", f"acl/{path}"))
    ]


def read_operator(side: Side) -> Iterable[Row]:
    return [Row("autopilot", "", str(side.manage("GET", "operator/autopilot/configuration")["MaxTrailingLogs"]))]


PARTS: dict[str, Callable[[Side], Iterable[Row]]] = {
    "keys": read_keys,
    "catalog": read_catalog,
    "sessions": lambda side: rows.each(rows.session)(side.manage("GET", "session/list")),
    "queries": lambda side: rows.each(rows.query)(side.manage("GET", "query")),
    "agent": read_agent,
    "acl": read_acl,
    "operator": read_operator,
}


def read(side: Side, parts: Iterable[str]) -> State:
    return {part: frozenset(PARTS[part](side)) for part in parts}


def flatten(state: State) -> frozenset[Row]:
    return frozenset().union(*state.values())


def clear(side: Side, parts: Iterable[str]) -> None:
    """Deletes everything that requests have created in these parts of the state."""
    for part, stored in read(side, parts).items():
        for row in sorted(stored):
            if row.kind == "node":
                side.manage("PUT", "catalog/deregister", {"Node": row.node})
            elif row.kind == "session":
                side.manage("PUT", f"session/destroy/{row.id}")
            elif part == "agent":
                side.manage("PUT", f"agent/{row.kind}/deregister/{row.id}")
            elif part == "acl" and row.id not in ("@root@", ANONYMOUS_ACCESSOR) and row.name != "global-management":
                side.manage("DELETE", f"acl/{row.kind}/{row.id}")
    for query in side.manage("GET", "query") or []:
        side.manage("DELETE", f"query/{query['ID']}")
    side.manage("DELETE", "kv/?recurse")
    side.manage("PUT", "operator/autopilot/configuration", AUTOPILOT)
    root = side.ids["root"]
    side.ids.clear()
    side.placeholders.clear()
    side.name_id("@root@", root)


AUTOPILOT = {
    "CleanupDeadServers": True,
    "LastContactThreshold": "200ms",
    "MaxTrailingLogs": 250,
    "ServerStabilizationTime": "10s",
}
