"""Sends the same requests, DNS questions, commands and configurations to a release and to a new binary.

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
from binaries import Binary, identify, last_release, unpack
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
    parser.add_argument("old", type=Path, help="folder of the releases, of which the last is used, or one binary")
    parser.add_argument("new", type=Path, help="binary to check")
    return parser.parse_args()


def compare(release: Binary, new: Binary, folder: Path) -> tuple[list[Finding], list[str]]:
    """Returns all differences, and a message for each part of the product that could not be compared."""

    def submit(job: Callable[[], Result]) -> Job[Result]:
        return Job(partial(isolation.run_apart, folder, job))

    settings = tables.settings(release)
    gaps = [
        f"{item.name} needs an entry in BY_TYPE of setting_values.py"
        for item in settings
        if type_of(item) not in BY_TYPE
    ]
    usages = in_parallel([partial(read_usage, binary) for binary in (release, new)])
    requests = list(http_probes(release, gaps))
    commands = list(command_probes(usages, gaps))
    probes = requests + commands
    questions = list(dns_questions(release, gaps))
    if gaps:
        sys.exit("\n".join(f"NOT COMPARED: {gap}" for gap in gaps))

    def record_all(binary: Binary) -> list[Job[Transcript]]:
        # Requests and commands have separate clusters, so that the slower binary can use two cores.
        return [
            submit(partial(record, binary, None, requests, questions)),
            submit(partial(record, binary, None, commands, [])),
            submit(partial(non_ascii.record, binary)),
        ]

    # The recordings of the new binary, by the `max_protocol` of its servers.
    new_jobs: dict[int | None, list[Job[Transcript]]] = {None: record_all(new)}
    old_jobs = record_all(release)
    if release.protocol < new.protocol:
        lookups = [it for it in questions if it.kind in ("SRV", "PTR") and it.transport == "udp"]
        new_jobs[release.protocol] = [submit(partial(record, new, release.protocol, essential(probes), lookups))]
    checks = [submit(partial(check, release, new, settings)) for check in (check_validation, check_starts)]

    old = merge(old_jobs)
    transcripts = {max_protocol: merge(jobs) for max_protocol, jobs in new_jobs.items()}
    validation, starts = (check.result() for check in checks)

    findings = list(removed_options(*usages))
    for max_protocol, answers in transcripts.items():
        findings += compare_transcripts(release, usages[0], old, answers, max_protocol)
    findings += validation.refusals + starts.refusals
    counts = f"{len(old)} answers, {validation.accepted} validated values, {starts.accepted} values at starts"
    print(f"compared with {release.version}: {counts}")
    return findings, list(broken_recipes(probes, [old, *transcripts.values()]))


def merge(jobs: list[Job[Transcript]]) -> Transcript:
    return {case: answer for job in jobs for case, answer in job.result().items()}


def report(findings: list[Finding], gaps: list[str], limit: int, *, is_last_release: bool) -> bool:
    """Prints the result, and returns whether the check passes. Only the last release must use every intended entry."""
    used = set()
    unintended = []
    for finding in findings:
        if entry := next((entry for entry in INTENDED if entry.matches(finding)), None):
            used.add(entry)
        else:
            unintended.append(finding)
    unused = [entry for entry in INTENDED if is_last_release and entry not in used]
    for paragraph in describe(unintended, limit):
        print(paragraph)
    for entry in unused:
        print(f"UNUSED in intended.py: {entry.request}: {entry.difference}")
    for gap in gaps:
        print(f"NOT COMPARED: {gap}")
    requests = len({finding.request for finding in unintended})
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
        release = unpack(last_release(arguments.old), Path(temporary)) if is_folder else identify(arguments.old)
        if not tables.released_page(release, tables.HTTP_PAGE):
            print(f"note: the checkout lacks the commit of {release.version}, so only the current tables are used")
        findings, gaps = compare(release, identify(arguments.new), folder)
    return int(not report(findings, gaps, arguments.limit, is_last_release=is_folder))


if __name__ == "__main__":
    sys.exit(main())
