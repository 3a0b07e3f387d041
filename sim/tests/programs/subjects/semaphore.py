"""Works while it holds one of the two slots of a standard semaphore: semaphore.py BUG

BUG is `over-limit`, `ignores-loss` or `none`.
"""

import base64
import json
import sys
import time

from agent import call

BUG, LIMIT = sys.argv[1], 2
session, holds = None, False
while True:
    time.sleep(1)
    if holds and BUG == "ignores-loss":
        call("PUT", f"session/renew/{session}")
        print("acting")
        continue
    session = session or (call("PUT", "session/create", {"TTL": "10s", "LockDelay": "1s"})[1] or {}).get("ID")
    renewal = session and call("PUT", f"session/renew/{session}")[0]
    if renewal == 404:
        session = None
    if renewal != 200:
        continue
    entries = {entry["Key"]: entry for entry in call("GET", "kv/pool/?recurse&consistent")[1] or []}
    alive = {entry.get("Session") for entry in entries.values()}
    record = entries.get("pool/.lock")
    holders = set(json.loads(base64.b64decode(record["Value"]))["Holders"] if record else []) & alive
    holds = session in holders
    if holds:
        print("acting")
    elif session not in alive:
        call("PUT", f"kv/pool/{session}?acquire={session}")
    elif len(holders) < LIMIT + (BUG == "over-limit"):
        index = record["ModifyIndex"] if record else 0
        call("PUT", f"kv/pool/.lock?cas={index}", {"Limit": LIMIT, "Holders": [*holders, session]})
