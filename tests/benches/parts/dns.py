"""Answers a second and latency of DNS on one core, and what they cost those who write."""

import os
import re
import subprocess

from . import load, report
from .programs import Site, need

QUESTIONS = {"`A` of a service": "web.service.consul A", "`SRV` of a service": "_web._tcp.service.consul SRV", "`A` of a node": "n1.node.consul A"}


def run(options):
    need("dnsperf", "wrk")
    others = ["taskset", "-c", f"1-{os.cpu_count() - 1}"]
    with Site() as site:
        (server,) = site.servers(options.lictor[0], before=["taskset", "-c", "0"])
        for number in (1, 2, 3):
            server.ask("PUT", "/v1/catalog/register", {"Node": f"n{number}", "Address": f"10.0.0.{number}", "Service": {"Service": "web", "Port": 80}})
        questions, answers = site.folder / "questions", site.folder / "answers"

        def ask(question, *flags):
            """Starts to ask one question again and again. Whoever read along would take the agent's core, so a file gets the output."""
            questions.write_text(f"{question}\n")
            command = [*others, "dnsperf", "-s", server.address, "-p", "8600", "-d", questions, "-l", options.seconds, "-c", 8, "-q", 100, *flags]
            with answers.open("w") as output:
                return subprocess.Popen([str(word) for word in command], stdout=output)

        report.head("question", "most answers", "p50 at half of that", "p99")
        for name, question in QUESTIONS.items():
            ask(question).wait()
            most = float(re.search(r"Queries per second:\s*([\d.]+)", answers.read_text())[1])
            ask(question, "-Q", int(most / 2), "-v").wait()
            times = sorted(float(line.split()[-1]) * 1000 for line in answers.read_text().splitlines() if line.startswith("> NOERROR"))
            report.row(name, f"{report.number(most)}/s", *(f"{times[int(len(times) * share)]:.2f} ms" for share in (0.5, 0.99)))

        def write():
            return load.puts(f"{server.url}/v1/kv/bench/", 8, options.seconds, before=others)

        def write_beside_questions():
            with ask("web.service.consul A", "-Q", 20_000):
                return write()

        report.head("PUT", "p99")
        for name, taken in report.in_turns(options.rounds, {"undisturbed": write, "beside 20,000 answers a second": write_beside_questions}).items():
            report.row(name, f"{report.median(taken, 'p99'):.1f} ms")
