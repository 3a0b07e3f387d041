"""Finds the differences between two transcripts, and prints them."""

import shlex
from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from urllib.parse import unquote

from binaries import Binary
from differences import differences
from fixture import RULES
from probes import Case, Probe, case_of
from recorder import NO_SUCH_ROUTE, Transcript
from tables import lacking_routes
from usage import Usage

METHODS = ("GET", "PUT", "POST", "DELETE")


@dataclass(frozen=True)
class Finding:
    request: str
    token: str
    difference: str
    # The setting of the new binary's server, if it has one.
    max_protocol: int | None = None
    # The parameter or option, by which the report groups findings.
    variation: str = ""


def plain_case(probe: Probe) -> Case:
    return case_of(probe, *probe.singles[0])


def is_addition(case: Case, old: Transcript, usage: Usage, lacking: set[str]) -> bool:
    """Returns whether the release refused the request because it lacks the route, the command or the option.

    No program can rely on such a request. A parameter is never an addition, because a release ignores unknown ones.
    """
    answer = old[case]
    if not case.request.startswith("lictor "):
        # The path of a new route may match an older route, which then refuses it in its own way.
        return answer.status.endswith(NO_SUCH_ROUTE) or (case.subject in lacking and not answer.is_success)
    if case.subject not in usage:
        return True
    known = {name for name, option in usage[case.subject].items() if option.is_supported}
    used = {word.partition("=")[0] for word in shlex.split(case.request) if word.startswith("-")}
    return not answer.is_success and not used <= known


def compare_transcripts(
    release: Binary, usage: Usage, old: Transcript, new: Transcript, max_protocol: int | None
) -> Iterator[Finding]:
    lacking = lacking_routes(release, {case.subject for case in new if case.subject.split()[0] in METHODS})
    for case, answer in new.items():
        if answer != old[case] and not is_addition(case, old, usage, lacking):
            is_narrow = case.token in (*RULES, "anonymous")
            for difference in differences(old[case], answer, is_narrow=is_narrow):
                yield Finding(unquote(case.request), case.token, difference, max_protocol, case.variation)


def removed_options(old: Usage, new: Usage) -> Iterator[Finding]:
    """Yields the options that have left the help. This also covers the options that are not run."""
    for command, options in old.items():
        for name in options.keys() - new.get(command, {}).keys():
            yield Finding(f"lictor {command} -h", "", f"{name} disappears")


def broken_recipes(probes: list[Probe], transcripts: list[Transcript]) -> Iterator[str]:
    """Yields a message for each plain request that fails on all sides, and therefore compares nothing."""
    for probe in probes:
        case = plain_case(probe)
        if probe.must_succeed and not any(transcript[case].is_success for transcript in transcripts):
            yield f"{case.request} fails on every side ({transcripts[-1][case].status}); fix its recipe"


def describe(findings: Iterable[Finding], limit: int) -> Iterator[str]:
    """Yields a paragraph for each request. `limit` bounds its differences, and the requests of one variation."""
    by_request: dict[tuple[str, str], dict[tuple[str, str], set[int | None]]] = defaultdict(lambda: defaultdict(set))
    for finding in findings:
        key = (finding.variation or finding.request, finding.request)
        by_request[key][finding.difference, finding.token].add(finding.max_protocol)
    by_variation: dict[str, list[str]] = defaultdict(list)
    for (variation, request), found in by_request.items():
        tokens: dict[str, list[str]] = defaultdict(list)
        for (difference, token), settings in found.items():
            only = "" if None in settings else f" with max_protocol = {min(filter(None, settings))}"
            tokens[difference + only].append(token)
        lines = [
            f"    {difference}" + (f" (token: {', '.join(names)})" if any(names) else "")
            for difference, names in tokens.items()
        ]
        by_variation[variation].append("\n".join([f"DIFFERS: {request}", *shorten(lines, limit, "    and {} more")]))
    for variation, paragraphs in by_variation.items():
        yield from shorten(
            paragraphs,
            limit,
            "    and {} more requests with " + unquote(variation).replace("{", "{{").replace("}", "}}"),
        )


def shorten(items: list[str], limit: int, rest: str) -> list[str]:
    return items if len(items) <= limit else [*items[:limit], rest.format(len(items) - limit)]
