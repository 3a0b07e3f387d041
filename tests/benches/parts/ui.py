"""The time that pages of the web UI take with 5,000 services, and the processor time of an open tab."""

import contextlib
import re
import threading
import time

from . import load, report
from .programs import Site

PAGES = ["services", "services?page=100", "services?q=s49", "services/s100", "nodes", "find?q=49"]


def service(number, output=""):
    return load.registration(f"n{number % 500}", f"s{number}", status="passing" if number % 100 else "critical", output=output)


def tab(server, end, page="services"):
    """Asks as the script of a page does."""
    cursor = "0"
    while (left := end - time.monotonic()) > 0:
        with contextlib.closing(server.connect()) as connection, contextlib.suppress(TimeoutError):
            connection.timeout = left
            connection.request("GET", f"/ui/dc1/{page}", headers={"X-Lictor-Seen": cursor})
            if found := re.search(r'data-cursor="([^"]*)', connection.getresponse().read().decode()):
                cursor = found[1]
        time.sleep(0.2)


def changes(server, end):
    while time.monotonic() < end:
        server.ask("PUT", *service(100, str(time.monotonic())))
        time.sleep(0.1)


def percent(server, seconds, *users):
    """Returns the percentage of a core that a server uses while the `users` run."""
    began, before = time.monotonic(), server.processor_time()
    threads = [threading.Thread(target=user, args=(server, began + seconds)) for user in users]
    for thread in threads:
        thread.start()
    time.sleep(seconds)
    for thread in threads:
        thread.join()
    return (server.processor_time() - before) / (time.monotonic() - began) * 100


def share(server, seconds, *users):
    return f"{percent(server, seconds, *users):.1f} %"


def run(options):
    with Site() as site:
        (server,) = site.servers(options.lictor[0], 1, "-dev")
        load.put_all(server, 5000, service)
        report.head("page", "median of 21", "size")
        for page in PAGES:
            milliseconds, size = load.latency(server, f"/ui/dc1/{page}")
            report.row(f"`{page}`", f"{milliseconds:.1f} ms", f"{size // 1024} KiB")
        seconds = options.rounds * options.seconds
        report.head("agent", "of a core", "with a tab on `services`")
        report.row("idle", share(server, seconds), share(server, seconds, tab))
        report.row("a failing check changes ten times a second", share(server, seconds, changes), share(server, seconds, changes, tab))
