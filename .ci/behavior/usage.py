"""Reads a binary's commands and options from its help."""

import re
from dataclasses import dataclass

from binaries import Binary

SUBCOMMAND = re.compile(r"^ {4}([a-z][a-z-]+) {2,}[A-Z]", re.MULTILINE)
OPTION = re.compile(r"  (-[\w-]+)(?:=<([^>]*)>)?(?: .*)?")


@dataclass(frozen=True)
class Option:
    name: str
    # The kind of value, such as `id` or `duration`. It is empty for a switch, and if the help does not say.
    value: str
    is_connection: bool
    is_supported: bool


# The options of each command, such as "kv get".
Usage = dict[str, dict[str, Option]]


def read_usage(binary: Binary, command: str = "") -> Usage:
    done = binary.run([*command.split(), "-h"])
    text = done.stdout + done.stderr
    options = {}
    heading = ""
    for line in text.splitlines():
        if line[:1].isupper():
            heading = line
        elif found := OPTION.fullmatch(line):
            is_connection = heading.startswith("Connection options")
            options[found[1]] = Option(found[1], found[2] or "", is_connection, "not supported" not in heading)
    subcommands = SUBCOMMAND.findall(text) if "<command>" in text else []
    usage = {command: options} if options or not subcommands else {}
    for subcommand in subcommands:
        usage |= read_usage(binary, f"{command} {subcommand}".strip())
    return usage
