"""The description of what to send, which all sides share."""

import re
from dataclasses import dataclass, replace
from enum import Enum, IntEnum, auto

from cluster import CLIENT
from scratch import Area
from shared import Json

PARSER_ONLY = re.compile(r"=(|invalid|other|false|dc2)$|^(token|wait|consistent|index)")


class Phase(IntEnum):
    # The second datacenter has failed, and nothing has been written since the fixture.
    READS = auto()
    # The second datacenter is gone.
    WRITES = auto()
    # Every kind of request has been counted.
    METRICS = auto()
    RESTORES = auto()
    DEPARTURES = auto()


class Detail(Enum):
    """How much of a successful answer is the same in every run."""

    VALUES = auto()
    # Also the order of rows.
    ORDER = auto()
    # The values of JSON, but no text, which holds times or is meant for people.
    JSON = auto()
    # The names of fields, and the types of their values.
    FIELDS = auto()
    METRIC_NAMES = auto()
    # Only the status and the headers.
    STATUS = auto()


@dataclass(frozen=True)
class Request:
    method: str
    path: str
    # JSON, or a string that is sent as it is. "@snapshot" stands for the saved snapshot.
    body: Json = None
    # The number of chunks to read from an endless response.
    chunks: int | None = None
    node: str = CLIENT


@dataclass(frozen=True)
class Command:
    name: str
    # The options and arguments, in the syntax of a shell.
    arguments: str = ""


@dataclass(frozen=True)
class Question:
    token: str
    name: str
    kind: str
    transport: str


@dataclass(frozen=True)
class Probe:
    """A request or command with the variations to try. A variation holds parameters, a body field or options."""

    # The route or the command.
    subject: str
    action: Request | Command
    # Pairs of a token's name and a variation. The first is the plain action.
    singles: tuple[tuple[str, str], ...]
    # Variations that should have no effect. Each group is sent at once with the first token, and split if it has one.
    groups: tuple[tuple[str, ...], ...]
    area: Area | None
    phase: Phase
    detail: Detail
    # Whether the plain action must succeed. Otherwise a broken recipe would only compare two errors.
    must_succeed: bool


def essential(probes: list[Probe]) -> list[Probe]:
    """Returns a smaller set for the runs with `max_protocol`, which only affects what agents send to each other.

    The set has the plain form of each command that takes a token. It also has each valid request, with its first token
    and a narrow one.
    """
    kept = []
    for probe in probes:
        tokens = (probe.singles[0][0], "app" if probe.area else "services")
        singles = [single for single in probe.singles if single[0] in tokens and not PARSER_ONLY.search(single[1])]
        if isinstance(probe.action, Request):
            kept.append(replace(probe, singles=tuple(singles), groups=()))
        elif probe.must_succeed and ("app", "") in probe.singles:
            kept.append(replace(probe, singles=probe.singles[:1], groups=()))
    return kept


@dataclass(frozen=True)
class Case:
    """The identity of one answer."""

    subject: str
    # The request as the report prints it, and as `intended.py` matches it.
    request: str
    token: str
    variation: str = ""


def with_parameters(path: str, variations: list[str]) -> str:
    """Adds query parameters. They come first, because the first value of a parameter applies."""
    start, _, query = path.partition("?")
    parameters = [variation for variation in [*variations, query] if variation and not variation.startswith("{")]
    return f"{start}?{'&'.join(parameters)}" if parameters else start


def with_options(command: Command, variations: list[str]) -> str:
    """Returns the command line, in which the options of the variations replace those of the same name."""
    added = " ".join(variations).split()
    names = {word.partition("=")[0] for word in added if word.startswith("-")}
    kept = [word for word in command.arguments.split() if word.partition("=")[0] not in names]
    return " ".join([command.name, *added, *kept])


def case_of(probe: Probe, token: str, variation: str) -> Case:
    action = probe.action
    if isinstance(action, Command):
        return Case(probe.subject, f"lictor {with_options(action, [variation])}", token, variation)
    request = f"{action.method} /v1/{with_parameters(action.path, [variation])}"
    if variation.startswith("{"):
        request += f" {variation}"
    if action.node != CLIENT:
        request += f" at {action.node}"
    return Case(probe.subject, request, token, variation)
