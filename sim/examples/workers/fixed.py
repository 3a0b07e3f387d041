"""Increments a counter while it holds a lock, and copes with errors, pauses and lost sessions."""

import time

import consul
import requests

client = consul.Consul(connections_timeout=5)
session = None
while True:
    try:
        session = session or client.session.create(ttl=10, lock_delay=1)
        client.session.renew(session)
        if client.kv.put("job/leader", "", acquire=session):
            _, entry = client.kv.get("counter")
            count = int(entry["Value"]) if entry else 0
            print("acting on", count)
            client.kv.put("counter", str(count + 1), cas=entry["ModifyIndex"] if entry else 0)
    except consul.NotFound:
        session = None
    except (consul.ConsulException, requests.RequestException) as error:
        print("will retry:", error)
    time.sleep(1)
