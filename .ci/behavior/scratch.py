"""The objects that writes may change.

Each write starts from the same state of one area, so a difference in one write cannot spread to later requests. The
objects of an area are called `spare`, and those that a write creates are called `fresh`.
"""

import shutil
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from cluster import CLIENT, MANAGEMENT_SECRET, Cluster, is_chosen
from fixture import ANONYMOUS, GLOBAL_MANAGEMENT, JWT, JWT_CONFIG, LEGACY_RULES, RULES

SPARE_ACCESSOR = "accb0000-0000-4000-8000-000000000000"
SPARE_SECRET = "5ecb0000-0000-4000-8000-000000000000"
SPARE_LEGACY_SECRET = "5ecc0000-0000-4000-8000-000000000000"
SPARE_GOSSIP_KEY = "4lg9DxVfKNzI8O+IQ5Ek+Q=="
FRESH_GOSSIP_KEY = "5lg9DxVfKNzI8O+IQ5Ek+Q=="
# The working directory of commands that create files.
OUTPUT = Path("output")


@dataclass(frozen=True)
class Area:
    reset: Callable[[Cluster], None]
    # The reads that show the effect of a write.
    views: tuple[str, ...] = ()


def reset_keys(cluster: Cluster) -> None:
    writes = [{"Verb": "set", "Key": key, "Value": "Ymx1ZQ=="} for key in ("app/spare/color", "app/spare/color/nested")]
    operations = [{"KV": operation} for operation in [{"Verb": "delete-tree", "Key": "app/spare"}, *writes]]
    cluster.ids["spare-index"] = str(cluster.manage("PUT", "txn", operations)["Results"][0]["KV"]["ModifyIndex"])


def reset_history(cluster: Cluster) -> None:
    for enabled in cluster.manage("GET", "history/prefixes"):
        if enabled["Prefix"] not in ("app/config/", "private/"):
            cluster.manage("DELETE", f"history/prefix/{enabled['Prefix']}")
    reset_keys(cluster)
    cluster.manage("PUT", "history/prefix/app/spare/")
    cluster.ids["spare-index"] = str(cluster.manage("GET", "history/prefixes")[1]["Since"])
    cluster.manage("PUT", "kv/app/spare/color", "green")


def reset_sessions(cluster: Cluster) -> None:
    for session in cluster.manage("GET", "session/list"):
        if session["Name"] not in ("app", "private"):
            cluster.manage("PUT", f"session/destroy/{session['ID']}")
    cluster.create("spare-session", "PUT", "session/create", {"Name": "spare", "TTL": "1h"})


def reset_catalog(cluster: Cluster) -> None:
    cluster.manage("PUT", "catalog/deregister", {"Node": "spare"})
    check = {"CheckID": "spare", "Name": "spare", "ServiceID": "spare", "Status": "passing"}
    registration = {"Node": "spare", "Address": "192.0.2.9", "Service": {"Service": "spare"}, "Check": check}
    cluster.manage("PUT", "catalog/register", registration)


def reset_local(cluster: Cluster) -> None:
    for service in cluster.manage("GET", "agent/services").keys() - {"web", "billing"}:
        cluster.manage("PUT", f"agent/service/deregister/{service}")
    for check in cluster.manage("GET", "agent/checks").keys() - {"service:web", "service:billing", "private"}:
        path = "maintenance?enable=false" if check == "_node_maintenance" else f"check/deregister/{check}"
        cluster.manage("PUT", f"agent/{path}")
    check = {"CheckID": "spare", "TTL": "1h", "Status": "warning"}
    cluster.manage("PUT", "agent/service/register", {"Name": "spare", "Check": check})


def reset_queries(cluster: Cluster) -> None:
    for query in cluster.manage("GET", "query"):
        if query["Name"] not in ("app", "private", "failover"):
            cluster.manage("DELETE", f"query/{query['ID']}")
    cluster.create("spare-query", "POST", "query", {"Name": "spare", "Service": {"Service": "web"}})


def delete_other_tokens(cluster: Cluster) -> None:
    kept = {ANONYMOUS, cluster.ids["management-token"], cluster.ids["legacy-token"]}
    for token in cluster.manage("GET", "acl/tokens"):
        is_stored = token["Description"] in ("web", *(f"app {name}" for name in RULES)) and is_chosen(
            token["AccessorID"]
        )
        if not is_stored and token["AccessorID"] not in kept:
            cluster.manage("DELETE", f"acl/token/{token['AccessorID']}")
        elif token["AccessorID"] == ANONYMOUS and token["Description"] != "Anonymous Token":
            cluster.manage("PUT", f"acl/token/{ANONYMOUS}", {"Description": "Anonymous Token"})


def reset_tokens(cluster: Cluster) -> None:
    delete_other_tokens(cluster)
    token = {"AccessorID": SPARE_ACCESSOR, "SecretID": SPARE_SECRET, "Description": "spare"}
    grants = {"Policies": [{"Name": "services"}], "ServiceIdentities": [{"ServiceName": "spare"}]}
    cluster.manage("PUT", "acl/token", {**token, **grants})


def reset_legacy_tokens(cluster: Cluster) -> None:
    delete_other_tokens(cluster)
    cluster.manage(
        "PUT", "acl/create", {"ID": SPARE_LEGACY_SECRET, "Name": "spare", "Type": "client", "Rules": LEGACY_RULES}
    )


def reset_logins(cluster: Cluster) -> None:
    delete_other_tokens(cluster)
    cluster.ids["login-secret"] = cluster.manage("POST", "acl/login", {"AuthMethod": "app", "BearerToken": JWT})[
        "SecretID"
    ]


def reset_policies(cluster: Cluster) -> None:
    for policy in cluster.manage("GET", "acl/policies"):
        if policy["ID"] == GLOBAL_MANAGEMENT and (policy["Name"], policy["Description"]) != (
            "global-management",
            "built in",
        ):
            stored = cluster.manage("GET", f"acl/policy/{GLOBAL_MANAGEMENT}")
            original = {"Name": "global-management", "Description": "built in", "Rules": stored["Rules"]}
            cluster.manage("PUT", f"acl/policy/{GLOBAL_MANAGEMENT}", original)
        elif policy["Name"] not in RULES and not policy["ID"].startswith("00000000-"):
            cluster.manage("DELETE", f"acl/policy/{policy['ID']}")
    cluster.create(
        "spare-policy", "PUT", "acl/policy", {"Name": "spare", "Description": "spare", "Rules": RULES["services"]}
    )


def reset_roles(cluster: Cluster) -> None:
    for role in cluster.manage("GET", "acl/roles"):
        if role["Name"] != "app":
            cluster.manage("DELETE", f"acl/role/{role['ID']}")
    cluster.create("spare-role", "PUT", "acl/role", {"Name": "spare", "Policies": [{"Name": "services"}]})


def reset_auth_methods(cluster: Cluster) -> None:
    for method in cluster.manage("GET", "acl/auth-methods"):
        if method["Name"] != "app":
            cluster.manage("DELETE", f"acl/auth-method/{method['Name']}")
    cluster.manage("PUT", "acl/auth-method", {"Name": "spare", "Type": "jwt", "Config": JWT_CONFIG})
    rule = {"AuthMethod": "spare", "BindType": "service", "BindName": "spare"}
    cluster.create("spare-rule", "PUT", "acl/binding-rule", rule)


def reset_agent_tokens(cluster: Cluster) -> None:
    for which in ("default", "dns", "config_file_service_registration"):
        cluster.manage("PUT", f"agent/token/{which}", {"Token": ""})


def reset_autopilot(cluster: Cluster) -> None:
    cluster.manage("PUT", "operator/autopilot/configuration", {"CleanupDeadServers": True, "MaxTrailingLogs": 250})


def reset_keyring(cluster: Cluster) -> None:
    installed = cluster.manage("GET", "operator/keyring")[0]["Keys"]
    if SPARE_GOSSIP_KEY not in installed:
        cluster.manage("POST", "operator/keyring", {"Key": SPARE_GOSSIP_KEY})
    if FRESH_GOSSIP_KEY in installed:
        cluster.manage("DELETE", "operator/keyring", {"Key": FRESH_GOSSIP_KEY})


def reset_job(cluster: Cluster) -> None:
    reset_sessions(cluster)
    cluster.manage("PUT", "exec/output/@spare-session@")


def reset_output(_: Cluster) -> None:
    shutil.rmtree(OUTPUT, ignore_errors=True)
    OUTPUT.mkdir()


def keep(_: Cluster) -> None:
    pass


def save_snapshot(cluster: Cluster) -> None:
    Path("saved.snap").write_bytes(cluster.http[CLIENT].request("GET", "snapshot", MANAGEMENT_SECRET).body)


KEYS = Area(reset_keys, ("kv/app/spare?recurse",))
HISTORY = Area(reset_history, ("history/prefixes", "history/kv/app/spare/?recurse"))
SESSIONS = Area(reset_sessions, ("session/list",))
CATALOG = Area(reset_catalog, ("catalog/node/spare", "health/node/spare"))
LOCAL = Area(reset_local, ("agent/services", "agent/checks"))
QUERIES = Area(reset_queries, ("query",))
TOKENS = Area(reset_tokens, ("acl/tokens",))
LEGACY_TOKENS = Area(reset_legacy_tokens, ("acl/list",))
LOGINS = Area(reset_logins, ("acl/tokens?authmethod=app",))
POLICIES = Area(reset_policies, ("acl/policies", "acl/policy/@spare-policy@"))
ROLES = Area(reset_roles, ("acl/roles",))
AUTH_METHODS = Area(reset_auth_methods, ("acl/auth-methods", "acl/binding-rules"))
AGENT_TOKENS = Area(reset_agent_tokens)
AUTOPILOT = Area(reset_autopilot, ("operator/autopilot/configuration",))
KEYRING = Area(reset_keyring, ("operator/keyring",))
JOB = Area(reset_job)
FILES = Area(reset_output)
SNAPSHOT = Area(save_snapshot)
DEPARTURE = Area(Cluster.restart_client)
# For writes that change nothing that a later request reads.
NO_TRACE = Area(keep)
