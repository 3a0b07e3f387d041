"""Splits the disagreement about one request into single differences, each of which needs an explanation."""

import json
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass

from rows import Json, Row
from side import Answer, Request
from tokens import Token

DENIED, UNKNOWN_TOKEN = "Permission denied", "ACL not found"


@dataclass(frozen=True)
class Case:
    request: Request
    token: Token
    before: frozenset[Row]
    consul: Answer
    lictor: Answer
    consul_after: frozenset[Row]
    lictor_after: frozenset[Row]

    def stored(self, kind: str, node: str, id: str = "") -> Row | None:
        """Returns an object as it was before the request. The catalog ignores the case of IDs."""
        found = [row for row in sorted(self.before) if (row.kind, row.node, row.id.lower()) == (kind, node, id.lower())]
        return next((row for row in found if row.id == id), found[0] if found else None)


@dataclass(frozen=True)
class Difference:
    # "status", "operation" (of a transaction), "reply" or "state". Two more are never intended: "refusal" for a refused
    # request that had an effect, and "hole" for a request that both sides allowed although Lictor must refuse it.
    aspect: str
    # The verdict of each side. For a row it is "has" or "lacks".
    consul: str
    lictor: str
    row: Row | None = None
    position: int = 0

    def __str__(self) -> str:
        subject = self.row or (self.position if self.aspect == "operation" else "")
        return f"{self.aspect} {subject}: Consul {self.consul}, Lictor {self.lictor}"


def verdict(answer: Answer) -> str:
    """Returns the status, or for 403 the words that clients match."""
    if answer.status == 403:
        return next((words for words in (DENIED, UNKNOWN_TOKEN) if answer.text.startswith(words)), answer.text)
    return str(answer.status)


def operations(answer: Answer, count: int) -> list[str]:
    """Returns "ok", "denied" or "failed" for each operation of a transaction."""
    errors: Json = json.loads(answer.text).get("Errors") or []
    verdicts = ["ok"] * count
    for error in errors:
        if verdicts[error["OpIndex"]] != "denied":
            verdicts[error["OpIndex"]] = "denied" if error["What"].startswith(DENIED) else "failed"
    return verdicts


def transaction_differences(case: Case) -> Iterator[Difference]:
    consul, lictor = (operations(answer, len(case.request.body)) for answer in (case.consul, case.lictor))
    # A side that rejects an operation in advance runs none, so it cannot say whether the others would fail.
    are_failures_comparable = "denied" not in consul + lictor and case.consul.status != case.lictor.status
    for position, pair in enumerate(zip(consul, lictor)):
        if pair[0] != pair[1] and ("denied" in pair or are_failures_comparable):
            yield Difference("operation", *pair, position=position)


def possible_refusals(case: Case) -> list[Difference]:
    """Returns the differences that a refusal by Lictor would have caused, if both sides have allowed the request."""
    if (case.consul.status, case.lictor.status) != (200, 200):
        return []
    if case.request.kind == "txn":
        return [
            Difference("operation", "ok", "denied", position=position) for position in range(len(case.request.body))
        ]
    return [Difference("status", "200", DENIED)]


def row_differences(aspect: str, consul: Counter[Row], lictor: Counter[Row]) -> Iterator[Difference]:
    yield from (Difference(aspect, "has", "lacks", row) for row in sorted(consul - lictor))
    yield from (Difference(aspect, "lacks", "has", row) for row in sorted(lictor - consul))


def differences(case: Case) -> Iterator[Difference]:
    consul, lictor = case.consul, case.lictor
    if lictor.status >= 400 and case.lictor_after != case.before:
        yield Difference("refusal", verdict(consul), "changed the state")
    if case.request.kind == "txn" and {consul.status, lictor.status} <= {200, 409}:
        yield from transaction_differences(case)
    elif verdict(consul) != verdict(lictor):
        yield Difference("status", verdict(consul), verdict(lictor))
    # Different statuses imply different replies and effects.
    if consul.status == lictor.status:
        yield from row_differences("reply", Counter(consul.rows), Counter(lictor.rows))
        yield from row_differences("state", Counter(case.consul_after), Counter(case.lictor_after))
