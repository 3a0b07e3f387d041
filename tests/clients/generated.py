"""Performs the examples of docs/guide/clients.md with the client that the page generates: generated.py URL"""

import base64
import concurrent.futures
import contextlib
import importlib
import io
import pkgutil
import sys

import lictor_client
from lictor_client import models
from lictor_client.api.agent_services_and_checks import (
    deregister_service,
    pass_check,
    register_service,
)
from lictor_client.api.health import read_service_health
from lictor_client.api.keys import apply_transaction, delete_key, read_key, write_key
from lictor_client.api.sessions import create_session
from lictor_client.types import File

for module in pkgutil.walk_packages(lictor_client.__path__, "lictor_client."):
    importlib.import_module(module.name)

client = lictor_client.Client(sys.argv[1])


def write(key, value=b"", **options):
    return write_key.sync(key, client=client, body=File(io.BytesIO(value)), **options)


def read(key):
    return read_key.sync(key, client=client)[0]


def value_of(entry):
    return base64.b64decode(entry.value)


# Read and write a key.
assert write("counter", b"1") is True
entry = read("counter")
assert (entry.key, entry.value, entry.flags, entry.lock_index) == ("counter", "MQ==", 0, 0)
assert read_key.sync_detailed("missing", client=client).status_code == 404
assert write("empty") is True and read("empty").value is None

# The client percent-encodes the slashes of a key.
assert write("shop/a b/ü?", b"\xff\x00") is True and value_of(read("shop/a b/ü?")) == b"\xff\x00"
assert read_key.sync("shop/", client=client, keys=models.Flag.TRUE, separator="/") == ["shop/a b/"]
assert [it.key for it in read_key.sync("shop/", client=client, recurse=models.Flag.TRUE)] == ["shop/a b/ü?"]

# The agent would treat `recurse=false` like `recurse`, so the client must not send it.
with contextlib.suppress(AttributeError):
    delete_key.sync("shop/", client=client, recurse=False)
assert read("shop/a b/ü?")


# Check-and-set.
def increment():
    while True:
        entry = read("counter")
        if write("counter", b"%d" % (int(value_of(entry)) + 1), cas=entry.modify_index):
            return


assert write("counter", b"1", cas=0) is False
with concurrent.futures.ThreadPoolExecutor() as pool:
    for task in [pool.submit(increment) for _ in range(3)]:
        task.result()
assert value_of(read("counter")) == b"4"

# Transactions.
Verb = models.KeyOperationVerb
order = [
    models.Operation(kv=models.KeyOperation(verb=Verb.CHECK_NOT_EXISTS, key="orders/17")),
    models.Operation(kv=models.KeyOperation(verb=Verb.SET, key="orders/17", value="cGFpZA==")),
    models.Operation(kv=models.KeyOperation(verb=Verb.DELETE, key="carts/ann")),
]
outcome = apply_transaction.sync(client=client, body=order)
assert [(it.kv.key, it.kv.value) for it in outcome.results] == [("orders/17", None)] and outcome.errors is None
assert value_of(read("orders/17")) == b"paid"
conflict = apply_transaction.sync_detailed(client=client, body=order)
assert conflict.status_code == 409 and conflict.parsed.results is None
assert [(it.op_index, it.what) for it in conflict.parsed.errors] == [(0, 'key "orders/17" exists')]

# Watch for changes.
missing = read_key.sync_detailed("color", client=client)
index = int(missing.headers["X-Consul-Index"])
with concurrent.futures.ThreadPoolExecutor() as pool:
    watch = pool.submit(read_key.sync, "color", client=client, index=index, wait="60s")
    assert not concurrent.futures.wait([watch], timeout=0.2).done
    assert write("color", b"blue") is True
    assert value_of(watch.result()[0]) == b"blue"

# Register a service.
check = models.CheckDefinition(ttl="5m", deregister_critical_service_after="1h")
service = models.ServiceDefinition(id="web-1", name="web", port=8080, check=check)
assert register_service.sync_detailed(client=client, body=service).status_code == 200
assert pass_check.sync_detailed("service:web-1", client=client).status_code == 200
healthy = read_service_health.sync_detailed("web", client=client, passing=True)
if not healthy.parsed:
    index = int(healthy.headers["X-Consul-Index"])
    healthy = read_service_health.sync_detailed("web", client=client, passing=True, index=index, wait="30s")
[instance] = healthy.parsed
assert (instance.node.node, instance.service.id, instance.service.address) == ("one", "web-1", "")
assert instance.service.port == 8080
assert {it.check_id: it.status for it in instance.checks} == {"serfHealth": "passing", "service:web-1": "passing"}
assert deregister_service.sync_detailed("web-1", client=client).status_code == 200
gone = pass_check.sync_detailed("service:web-1", client=client)
assert (gone.status_code, gone.parsed) == (500, 'CheckID "service:web-1" does not have associated TTL')

# Take a lock.
LOCK_FLAGS = 3304740253564472344
session, other = (create_session.sync(client=client, body=models.SessionDefinition(ttl="60s")).id for _ in range(2))
assert write("job/.lock", flags=LOCK_FLAGS, acquire=session) is True
assert (read("job/.lock").session, read("job/.lock").flags) == (session, LOCK_FLAGS)
assert write("job/.lock", flags=LOCK_FLAGS, acquire=other) is False
assert write("job/.lock", flags=LOCK_FLAGS, release=session) is True
