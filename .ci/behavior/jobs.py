"""Runs functions in parallel, each in a process of its own."""

import signal
import sys
from collections.abc import Callable
from multiprocessing import get_context
from typing import Generic, TypeVar

Result = TypeVar("Result")


class Job(Generic[Result]):
    """A function that runs in a forked process. The process ends at the latest with the PID namespace."""

    def __init__(self, function: Callable[[], Result]) -> None:
        context = get_context("fork")
        self.receiver, sender = context.Pipe(duplex=False)

        def run() -> None:
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
            sender.send(function())

        sys.stdout.flush()
        context.Process(target=run, daemon=True).start()
        sender.close()

    def result(self) -> Result:
        """Waits for the function's result. Exits if the function failed, whose process has then printed the error."""
        try:
            result: Result = self.receiver.recv()
        except EOFError:
            sys.exit("NOT CHECKED: a part of the comparison failed")
        return result


def in_parallel(functions: list[Callable[[], Result]]) -> list[Result]:
    jobs = [Job(function) for function in functions]
    return [job.result() for job in jobs]
