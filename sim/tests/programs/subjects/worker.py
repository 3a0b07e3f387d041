"""A worker on py-consul that leads, counts and watches: worker.py BUG [LOCK_DELAY]

BUG is the name of the rule that the worker breaks, or `none`. `acts-after-errors` breaks `two-leaders` in another way.
"""

import sys
import threading
import time

import consul
import requests

BUG = sys.argv[1]
LOCK_DELAY = int(sys.argv[2]) if len(sys.argv) > 2 else 15
LOCK = "job/leader"
ERRORS = (consul.ConsulException, requests.RequestException)


def watch():
    client, index = consul.Consul(connections_timeout=3), 0
    while True:
        try:
            new = int(client.kv.get("config", index=index, wait="30s")[0])
        except ERRORS:
            time.sleep(0 if BUG == "busy-loop" else 1)
            continue
        if BUG == "stuck-watch":
            index = max(index, new, 1)
        else:
            index = 0 if 0 < new < index else max(new, 1)


def count(client):
    print("acting")
    entry = client.kv.get("counter")[1] or {"Value": b"0", "ModifyIndex": 0}
    cas = None if BUG == "unfenced-write" else entry["ModifyIndex"]
    client.kv.put("counter", str(int(entry["Value"]) + 1), cas=cas)


def work():
    client, session, is_leader = consul.Consul(connections_timeout=3), None, False
    while True:
        try:
            session = session or client.session.create(ttl=10, lock_delay=LOCK_DELAY)
            try:
                client.session.renew(session)
            except consul.NotFound:
                session = client.session.create(ttl=10, lock_delay=LOCK_DELAY)
            holder = (client.kv.get(LOCK)[1] or {}).get("Session")
            if BUG == "abandoned-lock":
                # Trusts only the response to its own request, which may be lost.
                is_leader = is_leader and holder == session
            elif BUG != "two-leaders" or not is_leader:
                is_leader = holder == session
            if holder is None and not is_leader:
                is_leader = client.kv.put(LOCK, "", acquire=session)
            if is_leader:
                count(client)
        except ERRORS as error:
            if BUG == "gave-up" and isinstance(error, consul.ConsulException):
                raise
            if BUG == "acts-after-errors" and is_leader:
                print("acting")
        time.sleep(0.5)


threading.Thread(target=watch, daemon=True).start()
work()
