"""What a filter adds to a listing of 5,000 instances."""

import functools
import statistics
import urllib.parse

from . import load, report
from .programs import Site

# All but the last choose every instance, so that the answer is as long as without them.
FILTERS = ["", "Service.Meta.env == prod", 'Service.ID matches "^web" and Checks.Status == passing', "v3 in Service.Tags"]


def run(options):
    with Site() as site:
        (server,) = site.servers(options.lictor[0], 1, "-dev")
        load.put_all(server, 5000, lambda n: load.registration(f"n{n % 500}", "web", f"web{n}", Tags=[f"v{n % 10}"], Meta={"env": "prod"}))
        paths = {text: f"/v1/health/service/web?filter={urllib.parse.quote(text)}" for text in FILTERS}
        results = report.in_turns(options.rounds, {text: functools.partial(load.latency, server, path) for text, path in paths.items()})
        times = {text: [time for time, _ in taken] for text, taken in results.items()}
        report.head("filter", "answer", "time", "ratio")
        for text, taken in times.items():
            size = f"{results[text][0][1] // 1000:,} KB"
            report.row(f"`{text}`" if text else "none", size, f"{statistics.median(taken):.1f} ms", report.ratio(taken, times[""]))
