"""Sends the same requests, DNS questions, commands and configurations to releases and to a new binary.

Fails on any difference in behavior that intended.py does not list.
"""

import argparse
import signal
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TypeVar

import isolation
import non_ascii
import tables
from binaries import Binary, identify, last_releases, unpack
from command_probes import command_probes
from configurations import check_starts, check_validation
from findings import Finding, broken_recipes, compare_transcripts, describe, removed_options
from http_probes import dns_questions, http_probes
from intended import INTENDED
from jobs import Job, in_parallel
from probes import essential
from recorder import Transcript, record
from setting_values import BY_TYPE, type_of
from usage import read_usage

Result = TypeVar("Result")


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python3 .ci/behavior", description=__doc__)
    parser.add_argument("--limit", type=int, default=8, help="similar differences to print (default: %(default)s)")
    parser.add_argument("old", type=Path, help="folder of the releases, of which the last two are used, or one binary")
    parser.add_argument("new", type=Path, help="binary to check")
    return parser.parse_args()


def compare(releases: list[Binary], new: Binary, folder: Path) -> tuple[list[Finding], list[str]]:
    """Returns all differences, and a message for each part of the product that could not be compared."""

    def submit(job: Callable[[], Result]) -> Job[Result]:
        return Job(partial(isolation.run_apart, folder, job))

    settings = tables.settings(releases)
    gaps = [
        f"{item.name} needs an entry in BY_TYPE of setting_values.py"
        for item in settings
        if type_of(item) not in BY_TYPE
    ]
    usages = in_parallel([partial(read_usage, binary) for binary in (*releases, new)])
    requests = list(http_probes(releases, gaps))
    commands = list(command_probes(usages, gaps))
    probes = requests + commands
    questions = list(dns_questions(releases, gaps))
    if gaps:
        sys.exit("\n".join(f"NOT COMPARED: {gap}" for gap in gaps))

    # Requests and commands have separate clusters, so that the slowest binary can use two cores.
    recordings: dict[tuple[Binary, int | None], list[Job[Transcript]]] = {
        (binary, None): [
            submit(partial(record, binary, None, *part)) for part in ((requests, questions), (commands, []))
        ]
        for binary in (new, *releases)
    }
    for binary in (new, *releases):
        recordings[binary, None].append(submit(partial(non_ascii.record, binary)))
    lookups = [question for question in questions if question.kind in ("SRV", "PTR") and question.transport == "udp"]
    for protocol in {release.protocol for release in releases if release.protocol < new.protocol}:
        recordings[new, protocol] = [submit(partial(record, new, protocol, essential(probes), lookups))]
    checks = [submit(partial(check, releases, new, settings)) for check in (check_validation, check_starts)]
    transcripts = {
        side: {case: answer for job in jobs for case, answer in job.result().items()}
        for side, jobs in recordings.items()
    }

    findings: list[Finding] = []
    for release, usage, validation, starts in zip(releases, usages, *(check.result() for check in checks)):
        old = transcripts[release, None]
        for max_protocol in (None, release.protocol):
            if answers := transcripts.get((new, max_protocol)):
                findings += compare_transcripts(release, usage, old, answers, max_protocol)
        findings += removed_options(release, usage, usages[-1])
        for refusal in validation.refusals + starts.refusals:
            findings.append(Finding(release.version, refusal.request, "", f"is refused: {refusal.message}"))
        counts = f"{len(old)} answers, {validation.accepted} validated values, {starts.accepted} values at starts"
        print(f"compared with {release.version}: {counts}")
    return findings, list(broken_recipes(probes, list(transcripts.values())))


def report(findings: list[Finding], gaps: list[str], versions: list[str] | None, limit: int) -> bool:
    """Prints the result, and returns whether the check passes. `versions` selects the entries that must be used."""
    used = set()
    unintended = []
    for finding in findings:
        if entry := next((entry for entry in INTENDED if entry.matches(finding)), None):
            used.add(entry)
        else:
            unintended.append(finding)
    expected = [entry for entry in INTENDED if versions is None or entry.release in versions]
    unused = [entry for entry in expected if entry not in used]
    for paragraph in describe(unintended, limit):
        print(paragraph)
    for entry in unused:
        print(f"UNUSED in intended.py: {entry.release}: {entry.request}: {entry.difference}")
    for gap in gaps:
        print(f"NOT COMPARED: {gap}")
    requests = len({(finding.release, finding.request) for finding in unintended})
    print(f"{requests} requests differ, {len(gaps)} are not compared; {len(used)} entries used, {len(unused)} unused")
    return not (unintended or unused or gaps)


def main() -> int:
    arguments = parse_arguments()
    isolation.enter()
    # Unwinding removes the temporary files. The first process of a namespace gets no signal that it does not handle.
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    with TemporaryDirectory() as temporary:
        folder = Path(temporary, "job")
        folder.mkdir()
        is_folder = arguments.old.is_dir()
        if is_folder:
            releases = in_parallel(
                [partial(unpack, packed, Path(temporary)) for packed in last_releases(arguments.old, 2)]
            )
        else:
            releases = [identify(arguments.old)]
        for release in releases:
            if not tables.released_page(release, tables.HTTP_PAGE):
                print(f"note: the checkout lacks the commit of {release.version}, so only the current tables are used")
        findings, gaps = compare(releases, identify(arguments.new), folder)
    versions = None if is_folder else [releases[0].version]
    return int(not report(findings, gaps, versions, arguments.limit))


if __name__ == "__main__":
    sys.exit(main())
