"""Exits with status 0 once its addresses, DNS, the instance of `web` and health checks are as documented."""

import os
import socket
import time
import urllib.request

from agent import call

IP = os.environ["LICTOR_IP"]
assert os.get_terminal_size().columns > 0 and os.environ["PAGER"] == "cat"
addresses = [node["Address"] for node in call("GET", "catalog/nodes", timeout=None)[1]]
assert IP in addresses and all(address.startswith("127.") for address in addresses)

web = call("GET", "health/service/web", timeout=None)[1][0]["Service"]
url = "http://{Address}:{Port}/".format(**web)
assert web["Address"].encode() in urllib.request.urlopen(url).read()

host, port = os.environ["LICTOR_DNS"].split(":")
QUERY = b"id\0\0\0\1\0\0\0\0\0\0\3web\7service\6consul\0\0\x21\0\1"
for kind, length in (socket.SOCK_DGRAM, b""), (socket.SOCK_STREAM, len(QUERY).to_bytes(2, "big")):
    with socket.socket(type=kind) as dns:
        dns.connect((host, int(port)))
        dns.send(length + QUERY)
        assert socket.inet_aton(web["Address"]) in dns.recv(999)

closed = socket.socket()
closed.bind((IP, 0))
for check in {"Name": "up", "HTTP": url}, {"Name": "down", "TCP": f"{IP}:{closed.getsockname()[1]}", "Status": "passing"}:
    call("PUT", "agent/check/register", {**check, "Interval": "1s"}, timeout=None)
statuses = {}
while statuses != {"up": "passing", "down": "critical"}:
    time.sleep(0.2)
    statuses = {name: check["Status"] for name, check in call("GET", "agent/checks", timeout=None)[1].items()}
