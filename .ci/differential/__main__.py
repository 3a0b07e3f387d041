"""Sends the same seeded random requests with narrow tokens to Consul 1.7.3 and to Lictor, and compares the results.

Compares statuses, the rows in replies and the resulting state. Fails on any difference that intended.py does not list.
"""

import argparse
import itertools
import signal
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from random import Random

from compare import Case, Difference, differences, possible_refusals
from episode import LOCAL, STORE, play, prepare_local
from intended import INTENDED
from side import running
from tokens import ROOT


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python3 .ci/differential", description=__doc__)
    parser.add_argument("--seed", type=int, default=1, help="seed of all requests and tokens (default: %(default)s)")
    parser.add_argument(
        "--count", type=int, default=20_000, help="number of requests with narrow tokens (default: %(default)s)"
    )
    parser.add_argument("--episode", type=int, help="replay only this episode, and print each request")
    parser.add_argument("--examples", type=int, default=2, help="failures to print of each kind (default: %(default)s)")
    parser.add_argument("--address", default="127.0.64.1", help="loopback address of the agents (default: %(default)s)")
    parser.add_argument("consul", type=Path, help="binary of Consul 1.7.3")
    parser.add_argument("lictor", type=Path, help="binary of Lictor")
    return parser.parse_args()


def cases(arguments: argparse.Namespace, stack: ExitStack) -> Iterator[tuple[int, Case]]:
    """Starts the agents and yields each case with the number of its episode. Episodes do not depend on each other."""
    programs = {"Consul": arguments.consul, "Lictor": arguments.lictor}
    pairs = {
        theme.name: [
            stack.enter_context(running(name, program, arguments.address)) for name, program in programs.items()
        ]
        for theme in (STORE, LOCAL)
    }
    for side in pairs[LOCAL.name]:
        prepare_local(side)
    for episode in itertools.count() if arguments.episode is None else [arguments.episode]:
        theme = LOCAL if episode % 5 in (1, 3) else STORE
        consul, lictor = pairs[theme.name]
        for case in play(theme, consul, lictor, Random(f"{arguments.seed} {episode}")):
            yield episode, case


def explain(case: Case) -> dict[Difference, str]:
    """Returns each difference with the name of the entry that intends it, or with "" if there is none."""
    reasons = {
        found: next((entry.name for entry in INTENDED if entry.matches(case, found)), "") for found in differences(case)
    }
    for refusal in possible_refusals(case):
        for entry in INTENDED:
            if entry.is_required and entry.matches(case, refusal):
                reasons[Difference("hole", "allows", f"allows {entry.name}")] = ""
    return reasons


def describe(case: Case, found: list[Difference]) -> str:
    lines = [f"request: {case.request}", f"token:   {case.token}", f"Consul:  {case.consul}", f"Lictor:  {case.lictor}"]
    lines += [f"differs: {difference}" for difference in found]
    if found:
        lines += [f"before:  {row}" for row in sorted(case.before)]
    return "".join(f"  {line}\n" for line in lines)


def main() -> int:
    arguments = parse_arguments()
    # Unwinding stops the agents.
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    met: Counter[str] = Counter()
    failures: Counter[str] = Counter()
    statuses: Counter[int] = Counter()
    managed = 0
    with ExitStack() as stack:
        for episode, case in cases(arguments, stack):
            reasons = explain(case)
            met.update(set(reasons.values()))
            if unintended := [found for found, reason in reasons.items() if not reason]:
                first = unintended[0]
                kind = f"{case.request.kind}: {first.aspect}, Consul {first.consul}, Lictor {first.lictor}"
                failures[kind] += 1
                if failures[kind] <= arguments.examples or arguments.episode is not None:
                    print(
                        f"FAILED with --seed {arguments.seed} --episode {episode}\n{describe(case, unintended)}",
                        flush=True,
                    )
            elif arguments.episode is not None:
                print(describe(case, []))
            if case.token is ROOT:
                managed += 1
            else:
                statuses[case.lictor.status] += 1
            if statuses.total() >= arguments.count:
                break

    print("Requests that met an intended difference:")
    for entry in INTENDED:
        print(f"{met[entry.name]:7} {entry.name}")
    if failures:
        print("Requests that met an unintended difference:")
    for kind, count in sorted(failures.items()):
        print(f"{count:7} {kind}")
    print(
        "Lictor's statuses for narrow tokens:",
        ", ".join(f"{count} x {status}" for status, count in sorted(statuses.items())),
    )
    print(
        f"seed {arguments.seed}: {statuses.total()} requests with narrow tokens, {managed} with the management token, {failures.total()} failed"
    )
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
