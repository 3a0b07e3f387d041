"""Compares the answers of a release with those of the new binary.

Additions pass: fields, headers, metrics, columns, and rows that no user stored. A narrow token must not see more of
the stored data than before, and a management token must not get rows that its request used to exclude.
"""

import json
from collections import defaultdict
from collections.abc import Iterator

from answers import LINES, Answer, Ordered
from fixture import STORED_NAME
from shared import Json

# The fields that tell the rows of a list apart. A dot denotes nesting.
IDENTITY = (
    "Node",
    "Node.Node",
    "Service.ID",
    "ServiceID",
    "CheckID",
    "Key",
    "KV.Key",
    "AccessorID",
    "ID",
    "Name",
    "Prefix",
    "$ref",
)


def differences(old: Answer, new: Answer, *, is_narrow: bool) -> list[str]:
    if old.status != new.status:
        return [f"{old.status} becomes {new.status}"]
    if old.content == new.content:
        return []
    known = set(STORED_NAME.findall(json.dumps(old.content))) if is_narrow else None
    return list(Comparison(known).values("", old.content, new.content))


def brief(value: Json) -> str:
    return json.dumps(value)[:120]


class Comparison:
    def __init__(self, known: set[str] | None) -> None:
        # The stored names that a narrow token saw in the release's answer, or `None` for the management token.
        self.known = known

    def reveals(self, value: Json) -> bool:
        return self.known is not None and not self.known.issuperset(STORED_NAME.findall(json.dumps(value)))

    def values(self, path: str, old: Json, new: Json) -> Iterator[str]:
        if isinstance(old, dict) and isinstance(new, dict):
            yield from self.objects(path, old, new)
        elif isinstance(old, list) and isinstance(new, list):
            if old != new:
                yield from self.lines(path, old, new) if path.endswith(LINES) else self.rows(path, old, new)
        elif old != new or isinstance(old, bool) != isinstance(new, bool):
            yield f"{path} changes from {brief(old)} to {brief(new)}"

    def objects(self, path: str, old: dict[str, Json], new: dict[str, Json]) -> Iterator[str]:
        for name in {**old, **new}:
            inner = f"{path}.{name}" if path else name
            if name not in new:
                yield f"{inner} disappears"
            elif name in old:
                yield from self.values(inner, old[name], new[name])
            # Some responses are maps, in which a name is a row.
            elif name == "consul" or STORED_NAME.search(name) or self.reveals(new[name]):
                yield f"{inner} appears"

    def rows(self, path: str, old: list[Json], new: list[Json]) -> Iterator[str]:
        identity = [field for field in IDENTITY if any(scalar_at(row, field) is not None for row in old or new)]
        old_labels, new_labels = labels(old, identity), labels(new, identity)
        old_rows, new_rows = dict(zip(old_labels, old)), dict(zip(new_labels, new))
        for label, row in old_rows.items():
            if label in new_rows:
                yield from self.values(f"{path}[{label}]", row, new_rows[label])
            else:
                yield f"{path}[{label}] disappears"
        for label, row in new_rows.items():
            is_stored = STORED_NAME.search(json.dumps(row)) or "consul" in label
            if label not in old_rows and (is_stored or not old):
                yield f"{path}[{label}] appears"
        if isinstance(old, Ordered) and old_rows.keys() == new_rows.keys() and old_labels != new_labels:
            yield f"{path} changes its order"

    def lines(self, path: str, old: list[str], new: list[str]) -> Iterator[str]:
        """Compares text. A line may gain words, as a table does when it gains a column."""
        added = list(new)
        changed = []
        for line in old:
            if line in added:
                added.remove(line)
            else:
                changed.append(line)
        for line in changed:
            longer = next((other for other in added if has_words_of(other, line) and not self.reveals(other)), None)
            if longer is None:
                yield f"{path}[{line}] disappears"
            else:
                added.remove(longer)
        known = set(STORED_NAME.findall(" ".join(old)))
        for line in added:
            if not known.issuperset(STORED_NAME.findall(line)):
                yield f"{path}[{line}] appears"


def has_words_of(line: str, shorter: str) -> bool:
    words = iter(line.split())
    return all(word in words for word in shorter.split())


def scalar_at(row: Json, field: str) -> Json:
    for name in field.split("."):
        row = row.get(name) if isinstance(row, dict) else None
    return None if isinstance(row, dict | list) else row


def labels(rows: list[Json], identity: list[str]) -> list[str]:
    """Returns a unique label for each row."""
    seen: dict[str, int] = defaultdict(int)
    found = []
    for row in rows:
        parts = [scalar_at(row, field) for field in identity] if isinstance(row, dict) else [row]
        label = " ".join(str(part) for part in parts if part not in (None, ""))
        seen[label] += 1
        found.append(label if seen[label] == 1 else f"{label} #{seen[label]}")
    return found
