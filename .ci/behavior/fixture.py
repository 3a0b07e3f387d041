"""The tokens and the data that every side holds. No request changes them."""

import re

from cluster import CLIENT, MANAGEMENT_SECRET, SERVER, Cluster
from shared import Json, wait_for

# The key and a JWT with the subject `web` that is valid until 2100.
JWT_KEY = "-----BEGIN PUBLIC KEY-----\nMCowBQYDK2VwAyEAKaDyL2XABUmRhLu41Fx7aVlUPVOPLcJKhg+ty0KAiLg=\n-----END PUBLIC KEY-----\n"
JWT = (
    "eyJhbGciOiJFZERTQSJ9.eyJzdWIiOiJ3ZWIiLCJuYmYiOjEsImV4cCI6NDEwMjQ0NDgwMH0."
    "XCOJi8y2bcAHHBhaqvs0nTRgI0juiB7_Eg_wQpF1DAz9mWFzfu3lozPuvzOe0CN4RMmfPwV3p3HleA50xXpuCA"
)
JWT_CONFIG = {"JWTValidationPubKeys": [JWT_KEY], "JWTSupportedAlgs": ["EdDSA"], "ClaimMappings": {"sub": "name"}}

# The names of the stored objects. They tell stored data from what a version adds, such as a built-in policy.
STORED_NAME = re.compile(r"\b(web|billing|ext\d|client1|server1|remote1|app|private|blue|green|spare|fresh|rack)\b")

GLOBAL_MANAGEMENT = "00000000-0000-0000-0000-000000000001"
ANONYMOUS = "00000000-0000-0000-0000-000000000002"
ABSENT_ID = "ab5e0000-0000-4000-8000-000000000000"
APP_ACCESSOR = "acc20000-0000-4000-8000-000000000000"
LEGACY_SECRET = "5ec90000-0000-4000-8000-000000000000"
LEGACY_RULES = 'key "app/" { policy = "read" }'

MANAGEMENT = "management"
# The rules of the narrow tokens. Everything else is denied.
RULES = {
    "services": 'service_prefix "" { policy = "read" }',
    "app": """
        key_prefix "app/" { policy = "write" }
        service "web" { policy = "write" }
        service "spare" { policy = "write" }
        node "ext1" { policy = "read" }
        node "client1" { policy = "read" }
        session "client1" { policy = "write" }
        event "app" { policy = "write" }
        query "app" { policy = "read" }""",
    "auditor": 'acl = "read" operator = "read" agent_prefix "" { policy = "read" } node_prefix "" { policy = "read" }',
}
SECRETS = {
    MANAGEMENT: MANAGEMENT_SECRET,
    **{name: f"5ec{number}0000-0000-4000-8000-000000000000" for number, name in enumerate(RULES, 1)},
    "anonymous": "",
}


def coordinate(position: float) -> Json:
    return {"Vec": [position, 0, 0, 0, 0, 0, 0, 0], "Error": 1.5, "Adjustment": 0, "Height": 0.001}


def populate(cluster: Cluster) -> None:
    populate_acl(cluster)
    populate_catalog(cluster)
    populate_keys(cluster)
    queries: Json = {
        "app": {"Service": {"Service": "web", "Tags": ["blue"]}, "DNS": {"TTL": "5s"}},
        "private": {"Service": {"Service": "${name.suffix}"}, "Template": {"Type": "name_prefix_match"}},
        "failover": {"Service": {"Service": "absent", "Failover": {"Datacenters": ["dc2"]}}},
    }
    for name, query in queries.items():
        cluster.create(f"{name}-query", "POST", "query", {"Name": name, **query})
    for name in ("app", "private"):
        cluster.manage("PUT", f"event/fire/{name}", "payload")
    wait_for("the events", lambda: len(cluster.manage("GET", "event/list")) == 2)


def populate_acl(cluster: Cluster) -> None:
    for number, (name, rules) in enumerate(RULES.items(), 1):
        cluster.create(f"{name}-policy", "PUT", "acl/policy", {"Name": name, "Rules": rules})
        token = {"AccessorID": f"acc{number}0000-0000-4000-8000-000000000000", "SecretID": SECRETS[name]}
        cluster.manage("PUT", "acl/token", {**token, "Description": f"app {name}", "Policies": [{"Name": name}]})
    identities = {
        "ServiceIdentities": [{"ServiceName": "web"}],
        "NodeIdentities": [{"NodeName": "ext1", "Datacenter": "dc1"}],
    }
    cluster.create("app-role", "PUT", "acl/role", {"Name": "app", "Policies": [{"Name": "app"}], **identities})
    token = {"AccessorID": "acc80000-0000-4000-8000-000000000000", "Description": "web"}
    cluster.manage("PUT", "acl/token", {**token, "Roles": [{"Name": "app"}], **identities})
    cluster.manage(
        "PUT", "acl/create", {"ID": LEGACY_SECRET, "Name": "private", "Type": "client", "Rules": LEGACY_RULES}
    )
    for token in cluster.manage("GET", "acl/tokens"):
        if token["Description"] == "private":
            cluster.ids["legacy-token"] = token["AccessorID"]
    cluster.ids["management-token"] = cluster.manage("GET", "acl/token/self")["AccessorID"]
    cluster.manage("PUT", "acl/auth-method", {"Name": "app", "Type": "jwt", "Config": JWT_CONFIG})
    rule = {"AuthMethod": "app", "BindType": "service", "BindName": "${value.name}"}
    cluster.create("app-rule", "PUT", "acl/binding-rule", rule)


def populate_catalog(cluster: Cluster) -> None:
    """Registers at most three instances of each service, because a DNS response over UDP picks three at random."""
    instances = [
        ("ext1", "192.0.2.1", "web", "blue", "passing"),
        ("ext1", "192.0.2.1", "billing", "private", "critical"),
        ("ext2", "192.0.2.2", "web", "green", "warning"),
        ("ext3", "2001:db8::3", "billing", "private", "passing"),
    ]
    for node, address, service, tag, status in instances:
        registration = {
            "Node": node,
            "Address": address,
            "NodeMeta": {"rack": node[-1]},
            "TaggedAddresses": {"wan": f"198.51.100.{node[-1]}"},
            "Service": {"Service": service, "Port": 80, "Tags": [tag], "Meta": {"owner": tag}},
            "Check": {"CheckID": f"{service}-check", "Name": service, "ServiceID": service, "Status": status},
        }
        cluster.manage("PUT", "catalog/register", registration)
    for service, tag, status in (("web", "blue", "passing"), ("billing", "private", "warning")):
        check = {"TTL": "1h", "Status": status, "Notes": tag}
        definition = {"Name": service, "Port": 81, "Tags": [tag], "Meta": {"owner": tag}, "Check": check}
        cluster.manage("PUT", "agent/service/register", {**definition, "Address": "192.0.2.81"})
    cluster.manage("PUT", "agent/check/register", {"Name": "private", "TTL": "1h", "Status": "passing"})
    for number in (1, 2):
        cluster.manage("PUT", "coordinate/update", {"Node": f"ext{number}", "Coord": coordinate(number / 100)})
    wait_for("the local checks to reach the catalog", lambda: len(cluster.manage("GET", f"health/node/{CLIENT}")) == 4)
    wait_for("the coordinates", lambda: len(cluster.manage("GET", "coordinate/nodes")) == 2)
    wait_for("the agents to register themselves", lambda: all(is_synchronized(cluster, it) for it in (CLIENT, SERVER)))
    wait_for("the service of the servers", lambda: cluster.manage("GET", "catalog/service/consul"))
    wait_for("a healthy server", lambda: cluster.find("operator/autopilot/health"))


def is_synchronized(cluster: Cluster, node: str) -> bool:
    """Returns whether an agent has completed the node that the leader registered for it."""
    return bool(cluster.manage("GET", f"catalog/node/{node}")["Node"]["TaggedAddresses"])


def populate_keys(cluster: Cluster) -> None:
    cluster.create("app-session", "PUT", "session/create", {"Name": "app", "TTL": "1h"})
    cluster.create("private-session", "PUT", "session/create", {"Name": "private", "Node": "ext2", "Checks": []})
    for prefix in ("app/config/", "private/"):
        cluster.manage("PUT", f"history/prefix/{prefix}")
    for key in ("app/config/color", "app/config/nested/size", "private/color"):
        cluster.manage("PUT", f"kv/{key}?flags=7", "blue")
    cluster.ids["first-index"] = str(cluster.manage("GET", "kv/private/color")[0]["ModifyIndex"])
    cluster.manage("PUT", "kv/app/config/color", "green")
    cluster.manage("PUT", "kv/private/color", "green")
    cluster.manage("PUT", "kv/app/leader?acquire=@app-session@", "web")
    cluster.manage("PUT", "kv/app/lease?ttl=1h", "web")
