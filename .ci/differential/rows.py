"""Turns replies into rows that can be compared: without indexes, times and fields that only one side has."""

from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

from tokens import AGENT

Json = Any


class Row(NamedTuple):
    kind: str
    node: str
    id: str
    # The name to which rules apply. For a check it is the name of its service, or "" if it belongs to the node.
    name: str = ""
    # The ID of a check's service, or the session of a key or query.
    owner: str = ""
    detail: str = ""

    def field(self, name: str) -> str:
        return next((part.partition(":")[2] for part in self.detail.split(",") if part.startswith(f"{name}:")), "")

    def __str__(self) -> str:
        return " ".join([self.kind, *(f"{field}={value}" for field, value in zip(self._fields[1:], self[1:]) if value)])


Parser = Callable[[Json], Iterable[Row]]


def fields(item: Json, *names: str) -> str:
    return ",".join(f"{name}:{item[name]}" for name in names if item.get(name))


def key(item: Json) -> list[Row]:
    return [
        Row("key", "", item["Key"], item["Key"], item.get("Session", ""), fields(item, "Value", "Flags", "LockIndex"))
    ]


def node(item: Json) -> list[Row]:
    # Each agent generates the ID and metadata of its own node.
    detail = "" if item["Node"] == AGENT else fields(item, "ID", "Address", "Meta")
    return [Row("node", item["Node"], "", item["Node"], detail=detail)]


def service(item: Json, on: str = "") -> list[Row]:
    detail = "" if item["Service"] == "consul" else fields(item, "Port", "Tags")
    return [Row("service", on, item["ID"], item["Service"], detail=detail)]


def check(item: Json) -> list[Row]:
    return [
        Row(
            "check",
            item["Node"],
            item["CheckID"],
            item["ServiceName"],
            item["ServiceID"],
            fields(item, "Status", "Notes"),
        )
    ]


def session(item: Json) -> list[Row]:
    checks = sorted(item.get("NodeChecks") or item.get("Checks") or [])
    return [Row("session", item["Node"], item["ID"], item["Node"], detail=f"{item['Behavior']},{checks}")]


def query(item: Json) -> list[Row]:
    detail = f"{item['Service']['Service']},{item['Template']['Type']},{item['Token']}"
    return [Row("query", "", item["ID"], item["Name"], item["Session"], detail)]


def acl(item: Json) -> list[Row]:
    """Returns the row of a token, policy or role."""
    # Consul has had this policy since 1.14.9.
    if item.get("Name") == "builtin/global-read-only":
        return []
    links = [
        link.get("Name") or link["ServiceName"]
        for field in ("Policies", "Roles", "ServiceIdentities")
        for link in item.get(field) or []
    ]
    kind, name = ("token", item["Description"]) if "AccessorID" in item else ("policy or role", item["Name"])
    return [
        Row(
            kind,
            "",
            item.get("AccessorID") or item["ID"],
            name,
            item.get("SecretID", ""),
            f"{item['Description']},{sorted(links)}",
        )
    ]


def event(item: Json) -> list[Row]:
    return [Row("event", "", item["Payload"], item["Name"])]


def instance(item: Json) -> list[Row]:
    return node(item["Node"]) + service(item["Service"], item["Node"]["Node"]) + list(each(check)(item["Checks"]))


def catalog_instance(item: Json) -> list[Row]:
    flat = {
        "ID": item["ServiceID"],
        "Service": item["ServiceName"],
        "Port": item["ServicePort"],
        "Tags": item["ServiceTags"],
    }
    return node(item) + service(flat, item["Node"])


def node_services(reply: Json) -> list[Row]:
    if not reply or not reply["Node"]:
        return []
    return node(reply["Node"]) + list(each(lambda item: service(item, reply["Node"]["Node"]))(reply["Services"]))


def local_health(item: Json) -> list[Row]:
    return service(item["Service"]) + list(each(check)(item["Checks"]))


def transaction(reply: Json) -> list[Row]:
    parsers: dict[str, Parser] = {"KV": key, "Node": node, "Service": service, "Check": check}
    return [
        row
        for result in reply.get("Results") or []
        for kind, item in result.items()
        if item
        for row in parsers[kind](item)
    ]


def each(parser: Parser) -> Parser:
    """Applies a parser to the items of a list or the values of an object."""
    return lambda reply: [
        row for item in (reply.values() if isinstance(reply, dict) else reply or []) for row in parser(item)
    ]


def names(kind: str, field: str = "") -> Parser:
    """Returns a parser for a list of names, or for one field of each item."""
    return lambda reply: [Row(kind, "", "", item[field] if field else item) for item in reply or []]


def flag(reply: Json) -> list[Row]:
    return [Row("result", "", str(reply))]
