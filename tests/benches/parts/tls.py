"""Writes on three servers in plain text, with a gossip key, and with TLS between them."""

import functools
import subprocess

from . import load, report
from .programs import Site, need


def run(options):
    need("wrk")
    binary = options.lictor[0]
    with Site() as site:

        def lictor(*words):
            return subprocess.run([binary, *words], cwd=site.folder, check=True, capture_output=True, text=True).stdout.strip()

        lictor("tls", "ca", "create")
        lictor("tls", "cert", "create", "-server")
        key = {"encrypt": lictor("keygen")}
        files = {"ca_file": "consul-agent-ca.pem", "cert_file": "dc1-server-consul-0.pem", "key_file": "dc1-server-consul-0-key.pem"}
        verify = dict.fromkeys(("verify_incoming", "verify_outgoing", "verify_server_hostname"), True)
        configs = {"plain text": {}, "gossip key": key, "TLS and gossip key": key | files | verify}
        # Clients write over plain HTTP, so that only the connections between servers differ.
        leaders = {name: site.servers(binary, 3, config=config)[0] for name, config in configs.items()}
        report.head("connections", *configs, texts=0)
        for connections in (1, 64):
            measures = {name: functools.partial(load.puts, f"{it.url}/v1/kv/bench/", connections, options.seconds) for name, it in leaders.items()}
            results = report.in_turns(options.rounds, measures).values()
            report.row(connections, *(f"{report.number(report.median(taken, 'rate'))}/s" for taken in results))
