"""Registers a service and updates its TTL check: registrar.py BUG

BUG is `registers-once` or `none`.
"""

import sys
import time

from agent import call

is_registered = False
while True:
    if not is_registered:
        is_registered = call("PUT", "agent/service/register", {"Name": "api", "Check": {"TTL": "5s"}})[0] == 200
    if call("PUT", "agent/check/pass/service:api")[0] != 200 and sys.argv[1] != "registers-once":
        is_registered = False
    time.sleep(1)
