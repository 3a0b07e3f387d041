"""Uses an agent with access control that is not bootstrapped yet, by py-consul: py_consul.py PORT"""

import concurrent.futures
import sys

import consul


def client(token=None):
    return consul.Consul(host="127.0.0.1", port=int(sys.argv[1]), token=token)


def is_denied(call, *arguments):
    try:
        call(*arguments)
    except consul.ACLPermissionDenied:
        return True
    return False


root = client(client().acl.bootstrap()["SecretID"])

# Tokens, policies and roles.
policy = root.acl.policy.create("app", rules={"key_prefix": {"app/": {"policy": "write"}}})
role = root.acl.role.create("apps", policies_name=["app"])
token = root.acl.token.create(description="one", roles_id=[role["ID"]], expiration_ttl="1h")
app = client(token["SecretID"])
assert app.acl.token.read_self()["Roles"] == [{"ID": role["ID"], "Name": "apps"}]
assert app.kv.put("app/a", "1") and is_denied(app.kv.put, "other", "1")
root.acl.token.clone(token["AccessorID"], description="two")
assert sorted(token["Description"] for token in root.acl.token.list(role=role["ID"])) == ["one", "two"]
root.acl.policy.update(policy["ID"], "app", rules={"key_prefix": {"app/": {"policy": "read"}}})
assert app.kv.get("app/a")[1]["Value"] == b"1" and is_denied(app.kv.put, "app/a", "2")
assert root.acl.role.delete(role["ID"]) and is_denied(app.kv.get, "app/a")
assert root.acl.token.delete(token["AccessorID"]) and is_denied(app.acl.token.read_self)

# A lock, and a query that blocks until it is released.
first, second = root.session.create(), root.session.create()
assert root.kv.put("lock", "", acquire=first) and not root.kv.put("lock", "", acquire=second)
with concurrent.futures.ThreadPoolExecutor() as pool:
    blocked = pool.submit(client(root.token).kv.get, "lock", index=root.kv.get("lock")[0])
    assert root.kv.put("lock", "", release=first)
    assert not blocked.result()[1].get("Session")

# Services and filters.
for colour in ("blue", "green"):
    root.agent.service.register("web", service_id=colour, tags=[colour], check=consul.Check.ttl("1h"))
index, checks = None, []
while not checks:
    index, checks = root.health.checks("web", index=index, filter_expr='green in ServiceTags and Type == "ttl"')
assert [check["ServiceID"] for check in checks] == ["green"]
