"""What a talkative command on three of five agents does to the latency of writes."""

import subprocess
import threading

from . import load, report
from .programs import Site, need, until

FLOOD = "yes | head -c 50M"


def run(options):
    need("wrk")
    binary, config = options.lictor[0], {"disable_remote_exec": False}
    with Site() as site:
        servers = site.servers(binary, 3, config=config)
        clients = [site.agent(binary, f"-retry-join={servers[0].address}", config=config) for _ in range(2)]
        until("five nodes are known", lambda: len(servers[0].get("/v1/catalog/nodes") or []) == 5)
        nodes = "|".join(agent.get("/v1/agent/self")["Config"]["NodeName"] for agent in (servers[0], servers[2], clients[1]))
        command = [binary, "exec", f"-http-addr={servers[0].url}", f"-node=^({nodes})$", FLOOD]

        def write():
            return load.puts(f"{servers[0].url}/v1/kv/bench/", 4, options.seconds)

        def write_beside_output():
            done = threading.Event()

            def flood():
                while not done.is_set():
                    subprocess.run(command, stdout=subprocess.DEVNULL, check=False)

            flooding = threading.Thread(target=flood)
            flooding.start()
            try:
                return write()
            finally:
                done.set()
                flooding.join()

        results = report.in_turns(options.rounds, {"undisturbed": write, "beside the output": write_beside_output})
        quiet = [figures.p99 for figures in results["undisturbed"]]
        report.head("PUT", "rate", "p99", "ratio of p99")
        for name, taken in results.items():
            slower = report.ratio([figures.p99 for figures in taken], quiet)
            report.row(name, f"{report.number(report.median(taken, 'rate'))}/s", f"{report.median(taken, 'p99'):.1f} ms", slower)
