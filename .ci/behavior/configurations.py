"""Checks that the new binary accepts, and starts with, the configurations that a release does."""

import json
import re
import shutil
import subprocess
from collections import defaultdict
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import cache
from pathlib import Path

from binaries import Binary
from findings import Finding
from setting_values import ANY_VALUES, BASE, STARTS, edge_values, typical_value, write_files
from shared import Json, wait_for
from tables import Setting

RUNNING = "agent running!"
TYPICAL_BATCHES = 32


@dataclass(frozen=True)
class Assignment:
    name: str
    # The value as JSON.
    value: str

    def __str__(self) -> str:
        return self.option() if self.name.startswith("-") else f"{self.name}={self.value}"

    def option(self) -> str:
        value = json.loads(self.value)
        if isinstance(value, dict):
            value = ":".join(next(iter(value.items())))
        elif isinstance(value, list):
            value = value[0]
        return f"{self.name}={value if isinstance(value, str) else json.dumps(value)}"


Configuration = tuple[Assignment, ...]
# Returns whether a binary accepts a configuration, and what it printed.
Trial = Callable[[Binary, Configuration], tuple[bool, str]]


@dataclass(frozen=True)
class Outcome:
    # The number of assignments that a release accepted.
    accepted: int
    refusals: list[Finding]


def write_configuration(configuration: Configuration) -> list[str]:
    """Writes the settings to files, and returns the options that select them."""
    content: Json = {}
    for assignment in configuration:
        if not assignment.name.startswith("-"):
            *parents, last = assignment.name.split(".")
            inner = content
            for parent in parents:
                if not isinstance(inner.get(parent), dict):
                    inner[parent] = {}
                inner = inner[parent]
            inner[last] = json.loads(assignment.value)
    Path("base.json").write_text(json.dumps(BASE))
    Path("tried.json").write_text(json.dumps(content))
    options = [assignment.option() for assignment in configuration if assignment.name.startswith("-")]
    return ["-config-file=base.json", "-config-file=tried.json", *options]


@cache
def validate(binary: Binary, configuration: Configuration) -> tuple[bool, str]:
    done = binary.run(["validate", *write_configuration(configuration)])
    return done.returncode == 0, done.stdout + done.stderr


@cache
def start(binary: Binary, configuration: Configuration) -> tuple[bool, str]:
    shutil.rmtree("data", ignore_errors=True)
    log = Path("agent.log")
    with log.open("w") as output:
        line = [str(binary.path), "agent", *write_configuration(configuration)]
        process = subprocess.Popen(line, stdin=subprocess.DEVNULL, stdout=output, stderr=output)
    try:
        wait_for(f"{line} to start or exit", lambda: process.poll() is not None or RUNNING in log.read_text())
    finally:
        process.kill()
        process.wait()
    return RUNNING in log.read_text(), log.read_text()


def accepted_parts(trial: Trial, release: Binary, configuration: Configuration) -> Iterator[Configuration]:
    """Splits a configuration into parts that the release accepts, and drops the assignments that it refuses."""
    is_accepted, output = trial(release, configuration)
    if is_accepted:
        yield configuration
    elif len(configuration) > 1:
        # An error usually names the setting, which saves a search.
        error = output.strip().rpartition("\n")[2]
        named = tuple(item for item in configuration if re.search(rf"(?<![\w.]){re.escape(item.name)}(?![\w.])", error))
        if not 0 < len(named) < len(configuration):
            named = configuration[: len(configuration) // 2]
        yield from accepted_parts(trial, release, named)
        yield from accepted_parts(trial, release, tuple(item for item in configuration if item not in named))


def refused_parts(trial: Trial, release: Binary, new: Binary, configuration: Configuration) -> list[Configuration]:
    """Returns the smallest parts of a configuration that the release accepts and the new binary refuses."""
    if trial(new, configuration)[0]:
        return []
    middle = len(configuration) // 2
    halves = [configuration[:middle], configuration[middle:]] if middle else []
    parts = (part for half in halves for part in accepted_parts(trial, release, half))
    return [found for part in parts for found in refused_parts(trial, release, new, part)] or [configuration]


def compare(trial: Trial, verb: str, release: Binary, new: Binary, configurations: list[Configuration]) -> Outcome:
    if not trial(release, ())[0]:
        raise RuntimeError(f"{release.path} refuses the base configuration: {trial(release, ())[1]}")
    accepted = [part for tried in configurations if tried for part in accepted_parts(trial, release, tried)]
    refused = dict.fromkeys(found for part in accepted for found in refused_parts(trial, release, new, part))
    refusals = []
    for part in refused:
        error = trial(new, part)[1].strip().rpartition("\n")[2]
        refusals.append(Finding(f"lictor {verb} with {' '.join(map(str, part))}", "", f"is refused: {error}"))
    return Outcome(sum(map(len, accepted)), refusals)


def assign(setting: Setting, value: Json) -> Assignment:
    return Assignment(setting.name, json.dumps(value))


def check_validation(release: Binary, new: Binary, settings: list[Setting]) -> Outcome:
    """Validates each key with a typical value, with edge values, and with any value if a release ignores the key."""
    write_files(new)
    keys = [setting for setting in settings if not setting.name.startswith("-")]
    typed = [setting for setting in keys if setting.kind]
    batches: dict[object, list[Assignment]] = defaultdict(list)
    for number, setting in enumerate(typed):
        # Neighbors go to different batches, so that a setting cannot come to depend on a related one unnoticed.
        batches[number % TYPICAL_BATCHES].append(assign(setting, typical_value(setting)))
        for position, value in enumerate(edge_values(setting)):
            batches[setting.section, position].append(assign(setting, value))
    for setting in keys:
        if not setting.kind or is_ignored(release, setting):
            for position, value in enumerate(ANY_VALUES):
                batches[setting.section, "any", position].append(assign(setting, value))
    return compare(validate, "validate", release, new, [tuple(batch) for batch in batches.values()])


def is_ignored(release: Binary, setting: Setting) -> bool:
    return "ignoring" in validate(release, (assign(setting, typical_value(setting)),))[1]


def check_starts(release: Binary, new: Binary, settings: list[Setting]) -> Outcome:
    """Starts a server with the keys of each section of the reference, and with its options. Also tries `STARTS`."""
    write_files(new)
    batches: dict[object, list[Assignment]] = defaultdict(list)
    for setting in settings:
        # A failed join takes seconds, which a search through a whole section would multiply.
        is_join = re.match("start_join|-join", setting.name)
        key = setting.name if is_join else (setting.section, setting.name.startswith("-"))
        batches[key].append(assign(setting, typical_value(setting)))
    configurations = [tuple(batch) for batch in batches.values()]
    configurations += [tuple(Assignment(name, json.dumps(value)) for name, value in other.items()) for other in STARTS]
    return compare(start, "agent", release, new, configurations)
