"""What the table of routes does not say: the objects and bodies of valid requests, and the values of parameters.

A read needs no recipe if `OBJECTS` knows its placeholder. Every other route needs one, or the check fails.
"""

from dataclasses import dataclass
from urllib.parse import quote

import scratch
from cluster import ADDRESSES, CLIENT, GOSSIP_KEY, SERVER
from fixture import (
    ABSENT_ID,
    APP_ACCESSOR,
    JWT,
    JWT_CONFIG,
    LEGACY_RULES,
    LEGACY_SECRET,
    MANAGEMENT,
    RULES,
    SECRETS,
    coordinate,
)
from probes import Detail, Phase
from scratch import FRESH_GOSSIP_KEY, SPARE_ACCESSOR, SPARE_GOSSIP_KEY, SPARE_LEGACY_SECRET, Area
from shared import Json


@dataclass(frozen=True)
class Recipe:
    area: Area | None = None
    # The values of the path's placeholder, each optionally followed by a query. The first gets all variations.
    objects: tuple[str, ...] = ()
    body: Json = None
    detail: Detail = Detail.VALUES
    phase: Phase | None = None
    chunks: int | None = None
    token: str = MANAGEMENT
    # The reason why the request cannot succeed in this cluster. Its errors are still compared.
    fails: str = ""
    # Whether the request takes seconds, and is therefore sent without variations.
    is_slow: bool = False
    # Whether a server answers differently from a client agent.
    also_at_server: bool = False


OBJECTS = {
    "<key>": ("app/config/color", "private/color", "app/leader", "?recurse", "app/?recurse", "?keys", "app/?keys"),
    "<node>": ("ext1", "ext2", CLIENT, SERVER),
    "<service>": ("web", "billing", "consul"),
    "<state>": ("any", "passing", "warning", "critical"),
}

# Each valid expression selects the instance of `web` on `ext1`. An endpoint that lacks the field rejects it.
FILTERS = (
    '"blue" in ServiceTags',
    'ServiceName == "web"',
    'ServiceMeta.owner == "blue"',
    "ServicePort == 80",
    'Node == "ext1"',
    'NodeMeta.rack == "1"',
    'Meta.rack == "1" or Meta.owner == "blue"',
    '"blue" in Tags',
    '"blue" in Service.Tags and Node.Node matches "^ext"',
    'Status == "passing"',
    'Name != "server1" and Name != "billing"',
    "not valid (",
)

# The values of a parameter that is no switch. The first value is valid, and narrow tokens get only that one.
VALUES = {
    "accessor": (APP_ACCESSOR,),
    "acquire": ("@app-session@", ABSENT_ID),
    "address": ("192.0.2.9:8300",),
    "after": ("app/config/color",),
    "at": ("@first-index@",),
    "authmethod": ("app",),
    "cas": ("0", "@spare-index@"),
    "cursor": ("0",),
    "filter": tuple(quote(expression, safe="") for expression in FILTERS),
    "flags": ("42",),
    "format": ("text", "prometheus", "sse", "ndjson"),
    "from": ("@first-index@",),
    "generation": ("1",),
    "hash": ("0",),
    "heartbeat": ("1m",),
    "id": (ABSENT_ID,),
    "key": ("private/color",),
    "limit": ("1000", "0"),
    "loglevel": ("debug",),
    "name": ("app",),
    "near": ("ext2", "_agent"),
    "node": ("ext1",),
    "node-meta": ("rack:1",),
    "note": ("fresh",),
    "permission": ("key:read",),
    "policy": ("@app-policy@",),
    "prefix": ("app/",),
    "reason": ("fresh",),
    "release": ("@app-session@",),
    "role": ("@app-role@",),
    "segment": ("alpha",),
    "separator": ("/",),
    "seperator": ("/",),
    "service": ("web",),
    "servicename": ("web",),
    "tag": ("blue", "blue&tag=green"),
    "to": ("@first-index@",),
    "ttl": ("1h",),
    "wan": ("1", "true", "false"),
}

# The parameters that affect most routes.
COMMON = {
    "cached": ("cached",),
    "consistent": ("consistent",),
    "datacenter": ("datacenter=dc2",),
    "dc": ("dc=dc2",),
    "index": ("index=1&wait=1ms", "index=invalid"),
    "max_stale": ("max_stale=1h", "max_stale=invalid"),
    "ns": ("ns=other",),
    "partition": ("partition=other",),
    "peer": ("peer=other",),
    "stale": ("stale",),
    "token": (f"token={SECRETS['services']}",),
    "wait": ("wait=1ms", "wait=invalid"),
}
# The names in `COMMON` that every route gets by themselves, even if its row does not list them.
SCOPES = {"datacenter", "dc", "ns", "partition", "peer"}
# The same parameters with values that should change nothing.
NEUTRAL = (
    ("dc=dc1", "datacenter=dc1", "ns=default", "partition=default", "max_stale=0s", "stale=false"),
    ("dc=", "datacenter=", "ns=", "partition=", "peer=", "index=", "max_stale=", "token=", "consistent=false"),
)

CHECK = {"CheckID": "fresh", "Name": "fresh", "Status": "passing", "Notes": "fresh"}
SERVICE = {
    "ID": "fresh",
    "Port": 82,
    "Tags": ["green"],
    "Meta": {"owner": "fresh"},
    "Weights": {"Passing": 2, "Warning": 1},
}
GRANTS = {"Description": "fresh", "Policies": [{"Name": "app"}], "ServiceIdentities": [{"ServiceName": "fresh"}]}
POLICY = {"Name": "fresh", "Description": "fresh", "Rules": RULES["auditor"], "Datacenters": ["dc1"]}
QUERY = {"Name": "fresh", "Service": {"Service": "web", "OnlyPassing": True, "Failover": {"NearestN": 1}}}
AUTH_METHOD = {"Type": "jwt", "Description": "fresh", "MaxTokenTTL": "1h", "Config": JWT_CONFIG}
BINDING_RULE = {"AuthMethod": "spare", "BindType": "role", "BindName": "fresh", "Selector": 'value.name == "web"'}
TRANSACTION = [
    {"KV": {"Verb": "set", "Key": "app/spare/fresh", "Value": "Ymx1ZQ==", "Flags": 1}},
    {"KV": {"Verb": "get-tree", "Key": "app/config/"}},
    {"KV": {"Verb": "check-not-exists", "Key": "app/absent"}},
    {"KV": {"Verb": "delete", "Key": "app/spare/color"}},
    {"Node": {"Verb": "get", "Node": {"Node": "ext1"}}},
    {"Service": {"Verb": "get", "Node": "ext1", "Service": {"ID": "web"}}},
    {"Check": {"Verb": "get", "Check": {"Node": "ext1", "CheckID": "web-check"}}},
]
SERVICES = Recipe(objects=OBJECTS["<service>"])
LOCAL_SERVICES = Recipe(objects=("web", "billing"))
SPARE_LOCAL = Recipe(scratch.LOCAL, ("spare",))
QUERY_NAMES = Recipe(objects=("app", "@app-query@", "privatebilling", "failover"))
MEASUREMENTS = Recipe(detail=Detail.FIELDS)
NOT_ENROLLED = "`lictor init` has not created the cluster"
ONE_SERVER = "the cluster has one server"

RECIPES = {
    "GET kv/<key>": Recipe(detail=Detail.ORDER),
    "PUT kv/<key>": Recipe(scratch.KEYS, ("app/spare/color", "app/spare/fresh"), "green"),
    "DELETE kv/<key>": Recipe(scratch.KEYS, ("app/spare/color",)),
    "PUT txn": Recipe(scratch.KEYS, body=TRANSACTION, detail=Detail.ORDER),
    "PUT session/create": Recipe(scratch.SESSIONS, body={"Name": "fresh", "TTL": "1h", "Behavior": "delete"}),
    "PUT session/renew/<ID>": Recipe(scratch.SESSIONS, ("@spare-session@",)),
    "PUT session/destroy/<ID>": Recipe(scratch.SESSIONS, ("@spare-session@",)),
    "GET session/info/<ID>": Recipe(objects=("@app-session@", "@private-session@")),
    "GET health/service/<name>": SERVICES,
    "GET catalog/service/<name>": SERVICES,
    "PUT catalog/register": Recipe(
        scratch.CATALOG,
        body={"Node": "spare", "Address": "192.0.2.10", "Service": {"Service": "spare", **SERVICE}, "Check": CHECK},
    ),
    "PUT catalog/deregister": Recipe(scratch.CATALOG, body={"Node": "spare", "ServiceID": "spare"}),
    "PUT agent/service/register": Recipe(
        scratch.LOCAL, body={**SERVICE, "ID": "spare", "Name": "spare", "Check": {**CHECK, "TTL": "1h"}}
    ),
    "PUT agent/service-update/<ID>": Recipe(scratch.LOCAL, ("spare",), {"AddTags": ["new"]}),
    "PUT agent/service/deregister/<ID>": SPARE_LOCAL,
    "PUT agent/service/maintenance/<ID>": Recipe(scratch.LOCAL, ("spare?enable=true",)),
    "GET agent/service/<ID>": LOCAL_SERVICES,
    "GET agent/health/service/id/<ID>": LOCAL_SERVICES,
    "GET agent/health/service/name/<name>": LOCAL_SERVICES,
    "PUT agent/check/pass/<ID>": SPARE_LOCAL,
    "PUT agent/check/warn/<ID>": SPARE_LOCAL,
    "PUT agent/check/fail/<ID>": SPARE_LOCAL,
    "PUT agent/check/update/<ID>": Recipe(scratch.LOCAL, ("spare",), {"Status": "passing", "Output": "fresh"}),
    "PUT agent/check/register": Recipe(scratch.LOCAL, body={**CHECK, "ServiceID": "spare", "TTL": "1h"}),
    "PUT agent/check/deregister/<ID>": SPARE_LOCAL,
    "GET agent/self": Recipe(also_at_server=True),
    "GET agent/metrics": Recipe(detail=Detail.METRIC_NAMES, phase=Phase.METRICS, also_at_server=True),
    "GET agent/host": MEASUREMENTS,
    "GET agent/members": Recipe(also_at_server=True),
    "GET agent/tls": Recipe(),
    "PUT agent/join/<address>": Recipe(scratch.NO_TRACE, (ADDRESSES[SERVER], f"{ADDRESSES[SERVER]}:8301")),
    "PUT agent/force-leave/<node>": Recipe(scratch.NO_TRACE, ("ext1", "ext1.dc1")),
    "PUT agent/leave": Recipe(scratch.DEPARTURE, phase=Phase.DEPARTURES, is_slow=True),
    "PUT agent/reload": Recipe(scratch.NO_TRACE),
    "PUT agent/maintenance": Recipe(scratch.LOCAL, ("?enable=true",)),
    "GET agent/monitor": Recipe(chunks=0, detail=Detail.STATUS),
    "GET changes": Recipe(objects=("?prefix=app/config/&service=web",), chunks=1),
    "POST changes": Recipe(
        body={"Keys": ["private/color"], "Prefixes": ["app/config/"], "Services": ["web"]}, chunks=1
    ),
    "PUT history/prefix/<prefix>": Recipe(scratch.HISTORY, ("app/fresh/",), {"MaxVersions": 3, "MaxAge": "1h"}),
    "DELETE history/prefix/<prefix>": Recipe(scratch.HISTORY, ("app/spare/",)),
    "GET history/kv/<key>": Recipe(objects=("app/config/color", "private/?recurse"), detail=Detail.ORDER),
    "DELETE history/kv/<key>": Recipe(scratch.HISTORY, ("app/spare/color",)),
    "GET history/diff/<key>": Recipe(
        objects=("app/config/color?from=@first-index@", "private/?recurse&from=@first-index@")
    ),
    "PUT history/rollback/<key>": Recipe(scratch.HISTORY, ("app/spare/color?to=@spare-index@",)),
    "PUT event/fire/<name>": Recipe(scratch.NO_TRACE, ("app",), "payload"),
    "PUT exec": Recipe(scratch.NO_TRACE, body={"Command": "echo fresh", "Node": CLIENT, "DryRun": True}),
    "PUT exec/output/<session>": Recipe(scratch.JOB, ("@app-session@",), detail=Detail.FIELDS),
    "POST exec/output/<session>": Recipe(scratch.JOB, ("@spare-session@?wait=1ms",), {"Nodes": []}),
    "DELETE exec/output/<session>": Recipe(scratch.JOB, ("@spare-session@",)),
    "POST query": Recipe(scratch.QUERIES, body=QUERY),
    "GET query/<name>/execute": QUERY_NAMES,
    "GET query/<name>/explain": QUERY_NAMES,
    "GET query/<ID>": Recipe(objects=("@app-query@", "@private-query@")),
    "PUT query/<ID>": Recipe(scratch.QUERIES, ("@spare-query@",), QUERY),
    "DELETE query/<ID>": Recipe(scratch.QUERIES, ("@spare-query@",)),
    "PUT coordinate/update": Recipe(scratch.NO_TRACE, body={"Node": "ext1", "Coord": coordinate(0.01)}),
    "DELETE operator/raft/peer": Recipe(scratch.NO_TRACE, ("?address=192.0.2.9:8300",), fails=ONE_SERVER),
    "POST operator/raft/transfer-leader": Recipe(scratch.NO_TRACE, fails=ONE_SERVER),
    "PUT operator/raft/transfer-leader": Recipe(scratch.NO_TRACE, fails=ONE_SERVER),
    "PUT operator/autopilot/configuration": Recipe(scratch.AUTOPILOT, body={"MaxTrailingLogs": 300}),
    "GET operator/top": MEASUREMENTS,
    "GET operator/activity": MEASUREMENTS,
    "GET operator/locks": MEASUREMENTS,
    "GET operator/keyring": Recipe(scratch.KEYRING),
    "POST operator/keyring": Recipe(scratch.KEYRING, body={"Key": FRESH_GOSSIP_KEY}),
    "PUT operator/keyring": Recipe(scratch.KEYRING, body={"Key": GOSSIP_KEY}),
    "DELETE operator/keyring": Recipe(scratch.KEYRING, body={"Key": SPARE_GOSSIP_KEY}),
    "GET operator/enrollment": Recipe(fails=NOT_ENROLLED),
    "PUT operator/enrollment/rotate": Recipe(
        scratch.NO_TRACE, body={"Step": "issue", "Generation": 1}, fails=NOT_ENROLLED
    ),
    "PUT acl/join-token": Recipe(scratch.NO_TRACE, body={"Role": "client"}, fails=NOT_ENROLLED),
    "GET acl/join-tokens": Recipe(fails=NOT_ENROLLED),
    "DELETE acl/join-token/<ID>": Recipe(scratch.NO_TRACE, (ABSENT_ID,), fails=NOT_ENROLLED),
    "GET snapshot": Recipe(detail=Detail.STATUS),
    "PUT snapshot": Recipe(scratch.SNAPSHOT, body="@snapshot", phase=Phase.RESTORES),
    "PUT acl/bootstrap": Recipe(scratch.NO_TRACE, fails="the configuration has a management token"),
    "PUT acl/token": Recipe(scratch.TOKENS, body={**GRANTS, "Roles": [{"Name": "app"}], "ExpirationTTL": "1h"}),
    "GET acl/check": Recipe(objects=("?permission=key:read&name=app/leader",)),
    "GET acl/token/<accessor>": Recipe(objects=(APP_ACCESSOR, "@legacy-token@", "@management-token@")),
    "PUT acl/token/<accessor>/clone": Recipe(scratch.TOKENS, (SPARE_ACCESSOR,), {"Description": "fresh"}),
    "PUT acl/token/<accessor>": Recipe(scratch.TOKENS, (SPARE_ACCESSOR,), GRANTS),
    "DELETE acl/token/<accessor>": Recipe(scratch.TOKENS, (SPARE_ACCESSOR,)),
    "PUT acl/policy": Recipe(scratch.POLICIES, body=POLICY),
    "GET acl/policy/name/<name>": Recipe(objects=("app", "global-management")),
    "GET acl/policy/<ID>": Recipe(objects=("@app-policy@",)),
    "PUT acl/policy/<ID>": Recipe(scratch.POLICIES, ("@spare-policy@",), POLICY),
    "DELETE acl/policy/<ID>": Recipe(scratch.POLICIES, ("@spare-policy@",)),
    "PUT acl/role": Recipe(scratch.ROLES, body={"Name": "fresh", **GRANTS}),
    "GET acl/role/name/<name>": Recipe(objects=("app",)),
    "GET acl/role/<ID>": Recipe(objects=("@app-role@",)),
    "PUT acl/role/<ID>": Recipe(scratch.ROLES, ("@spare-role@",), {"Name": "fresh", **GRANTS}),
    "DELETE acl/role/<ID>": Recipe(scratch.ROLES, ("@spare-role@",)),
    "PUT agent/token/<which>": Recipe(
        scratch.AGENT_TOKENS,
        ("dns", "default", "acl_token", "config_file_service_registration"),
        {"Token": SECRETS["app"]},
    ),
    "POST acl/rules/translate": Recipe(body=LEGACY_RULES),
    "GET acl/rules/translate/<accessor>": Recipe(objects=("@legacy-token@",)),
    "PUT acl/auth-method": Recipe(scratch.AUTH_METHODS, body={"Name": "fresh", **AUTH_METHOD}),
    "GET acl/auth-method/<name>": Recipe(objects=("app",)),
    "PUT acl/auth-method/<name>": Recipe(scratch.AUTH_METHODS, ("spare",), AUTH_METHOD),
    "DELETE acl/auth-method/<name>": Recipe(scratch.AUTH_METHODS, ("spare",)),
    "PUT acl/binding-rule": Recipe(scratch.AUTH_METHODS, body=BINDING_RULE),
    "GET acl/binding-rule/<ID>": Recipe(objects=("@app-rule@",)),
    "PUT acl/binding-rule/<ID>": Recipe(scratch.AUTH_METHODS, ("@spare-rule@",), BINDING_RULE),
    "DELETE acl/binding-rule/<ID>": Recipe(scratch.AUTH_METHODS, ("@spare-rule@",)),
    "POST acl/login": Recipe(scratch.LOGINS, body={"AuthMethod": "app", "BearerToken": JWT, "Meta": {"rack": "1"}}),
    "POST acl/logout": Recipe(scratch.LOGINS, token="@login-secret@"),
    "PUT acl/create": Recipe(scratch.LEGACY_TOKENS, body={"Name": "fresh", "Type": "client", "Rules": LEGACY_RULES}),
    "PUT acl/update": Recipe(
        scratch.LEGACY_TOKENS, body={"ID": SPARE_LEGACY_SECRET, "Name": "fresh", "Type": "client"}
    ),
    "PUT acl/destroy/<ID>": Recipe(scratch.LEGACY_TOKENS, (SPARE_LEGACY_SECRET,)),
    "PUT acl/clone/<ID>": Recipe(scratch.LEGACY_TOKENS, (SPARE_LEGACY_SECRET,)),
    "GET acl/info/<ID>": Recipe(objects=(LEGACY_SECRET,)),
}
