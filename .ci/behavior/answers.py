"""Turns responses and output into answers without times, indexes and generated IDs."""

import json
import re
from dataclasses import dataclass
from functools import lru_cache

from probes import Detail
from shared import PARSED_ERRORS, Json

VARYING_FIELD = re.compile(
    r"(?<!Lock)(?<!Op)Index$|Time$|Hash$|^(Since|From|To|Next|Cursor|Began|Seconds|Bytes|Expires\w*|Remaining\w*|"
    r"LastContact|LastTerm|StableSince|LictorVersion|HumanVersion|Revision|SHA|BuildDate|Coord|Stats|log_id|lictor\w*)$"
)
# Fields that look like the above, but hold settings.
FIXED_FIELDS = {"ServerStabilizationTime"}
VARYING_HEADER = re.compile(r"index$|lastcontact$|hash$|^(age|x-cache)$")
TRANSPORT_HEADERS = {"content-length", "transfer-encoding", "connection", "date"}
TIME = re.compile(r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d(\.\d+)?(Z| ?[+-]\d\d:?\d\d)?( UTC)?")
VARYING_WORD = re.compile(r"\b((?<!Lock)(?:Create|Modify|Last)? ?[Ii]ndex:?|Hash:)\s+\S+")
# The key under which an answer holds output that is not JSON.
LINES = "lines"


class Ordered(list[Json]):
    """Rows whose order is compared."""


@dataclass(frozen=True)
class Answer:
    # An HTTP status, an exit status or a DNS response code, followed by the words of an error that clients parse.
    status: str
    is_success: bool
    # The headers, the body or output, and the effects.
    content: dict[str, Json]


def http_status(status: int, body: str) -> str:
    words = next((words for words in PARSED_ERRORS if words in body), "") if status == 403 else ""
    return f"{status} {words}".strip()


def stable_headers(headers: dict[str, str]) -> Json:
    kept = (name for name in headers if name not in TRANSPORT_HEADERS)
    return {name: "<varies>" if VARYING_HEADER.search(name) else headers[name] for name in kept}


@lru_cache(maxsize=4096)
def stable_body(text: str, detail: Detail) -> Json:
    """Returns the part of a body or an output that is compared. Callers share the result, and must not change it."""
    if detail is Detail.STATUS:
        return None
    if detail is Detail.METRIC_NAMES:
        return dict.fromkeys(sorted(metric_names(text)), "")
    text = TIME.sub("<time>", text)
    try:
        value = parse_json(text)
    except ValueError:
        return None if detail in (Detail.JSON, Detail.FIELDS) else {LINES: stable_lines(text)}
    return fields(value) if detail is Detail.FIELDS else stable(value, is_ordered=detail is Detail.ORDER)


def parse_json(text: str) -> Json:
    """Parses a document, server-sent events, or a stream with one document on each line."""
    try:
        return json.loads(text)
    except ValueError:
        if events := re.findall(r"^data: (.*)", text, re.MULTILINE):
            return [json.loads(event) for event in events]
        if not text.startswith("{"):
            raise
        return [json.loads(line) for line in text.splitlines() if line.strip()]


def stable_lines(text: str) -> list[str]:
    text = VARYING_WORD.sub(r"\1 <varies>", text)
    return sorted(" ".join(line.split()) for line in text.splitlines() if line.strip())


def stable(value: Json, *, is_ordered: bool) -> Json:
    """Replaces the values of varying fields with their types. Sorts rows unless their order matters."""
    if isinstance(value, dict):
        return {
            name: fields(item)
            if VARYING_FIELD.search(name) and name not in FIXED_FIELDS
            else stable(item, is_ordered=is_ordered)
            for name, item in value.items()
        }
    if isinstance(value, list):
        rows = [stable(item, is_ordered=is_ordered) for item in value]
        return Ordered(rows) if is_ordered else sorted(rows, key=repr)
    return value


def fields(value: Json) -> Json:
    """Returns the names and types of all fields, without the contents of lists."""
    if isinstance(value, dict):
        return {name: fields(item) for name, item in value.items()}
    return f"<{'number' if type(value) in (int, float) else type(value).__name__}>"


def metric_names(text: str) -> set[str]:
    """Returns the name and kind of each metric, and the names of its labels."""
    if text.startswith("{"):
        kinds = {kind: series for kind, series in json.loads(text).items() if isinstance(series, list)}
        return {
            f"{kind} {metric['Name']} {field}"
            for kind, series in kinds.items()
            for metric in series
            for field in [*metric, *metric["Labels"]]
        }
    names = set(re.findall(r"^# TYPE (.*)", text, re.MULTILINE))
    for name, labels in re.findall(r"^(\w+)\{(.*)\}", text, re.MULTILINE):
        names.update(f"{name} {label}" for label in re.findall(r'(\w+)="', labels))
    return names
