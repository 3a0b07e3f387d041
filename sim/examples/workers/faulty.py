"""Increments a counter while it holds a lock. It has several bugs, which `lictor-sim test` finds."""

import time

import consul

client = consul.Consul()
session = client.session.create(ttl=10, lock_delay=1)
while True:
    client.session.renew(session)
    if client.kv.put("job/leader", "", acquire=session):
        _, entry = client.kv.get("counter")
        count = int(entry["Value"]) if entry else 0
        print("acting on", count)
        client.kv.put("counter", str(count + 1))
    time.sleep(1)
