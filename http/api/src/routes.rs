//! The route table. It drives request dispatch, and `http.md` and `openapi.json` in `docs/reference` are
//! generated from it. `http/api/openapi/operations.toml` adds each route's body and responses.

use http::Method;

use crate::endpoints::acl::{login, records};
use crate::endpoints::agent::{self, check, service};
use crate::endpoints::{
    acl, catalog, changes, coordinate, event, exec, health, history, keyring, kv, mesh, openapi, operator, query,
    server_tasks, session, status, txn,
};
use crate::form::{Form, Parsing, Route, Table};

/// Builds a route. `path` is a template that may end with a placeholder in angle brackets and an optional suffix.
const fn row(
    methods: &'static str,
    path: &'static str,
    parse: fn(Form<'_>) -> Parsing,
    params: &'static str,
    needs: &'static str,
    page: &'static str,
    summary: &'static str,
) -> Route {
    let mut end = 0;
    while end < path.len() && path.as_bytes()[end] != b'<' {
        end += 1;
    }
    let (path, name) = path.split_at(end);
    Route { methods, path, name, parse, params, needs, page, summary }
}

/// All routes, grouped by subject. The most frequently used routes come first. Rows with the same path must be
/// adjacent.
///
/// A request with an unlisted method goes to the first row for its path. That row's parser decides whether to reject
/// the method, because Consul accepts any method on many routes.
#[rustfmt::skip]
pub(crate) static SUBJECTS: Table = &[
    ("Keys", &[
        row("GET", "kv/<key>", kv::read, "reads recurse keys separator raw at limit after ttl", "`key:read`", "guide/keys.md",
            "Returns the key as a one-element list, with its `Value` in base64. With `?recurse`, returns all keys \
             with the prefix `<key>`. Returns 404 if no key matches."),
        row("PUT", "kv/<key>", kv::put, "dc flags cas acquire release ttl", "`key:write`", "guide/locks.md",
            "Stores the body as the key's value. Returns `false` if the condition of `?cas`, `?acquire` or `?release` \
             is not met. With `?ttl`, the key is deleted after that time."),
        row("DELETE", "kv/<key>", kv::delete, "dc recurse cas purge", "`key:write`", "guide/keys.md",
            "Deletes the key. With `?recurse`, deletes all keys with the prefix `<key>`."),
        row("PUT", "txn", txn::apply, "dc stale consistent", "depends on each operation", "guide/clients.md#transactions",
            "Applies a list of [operations](#transaction-verbs) atomically."),
    ]),
    ("Sessions", &[
        row("PUT", "session/create", session::create, "dc", "`session:write`†", "guide/locks.md",
            "Creates a [session](#session-fields) and returns its `ID`."),
        row("PUT", "session/renew/<ID>", session::renew, "dc", "`session:write`†", "guide/locks.md#what-a-holder-should-do",
            "Restarts the session's TTL. Returns 404 if the session has ended."),
        row("PUT", "session/destroy/<ID>", session::destroy, "dc", "`session:write`†", "guide/locks.md#when-a-lock-is-lost",
            "Destroys the session, and releases or [deletes](#session-fields) its locked keys."),
        row("GET", "session/info/<ID>", session::info, "reads", "`session:read`†", "guide/locks.md",
            "Returns the session as a one-element list, or an empty list if the session has ended."),
        row("GET", "session/node/<node>", session::of_node, "reads", "`session:read`†", "guide/locks.md",
            "Lists the sessions of a node."),
        row("GET", "session/list", session::list, "reads", "`session:read`†", "guide/locks.md",
            "Lists all sessions."),
    ]),
    ("Health", &[
        row("GET", "health/service/<name>", health::service, "reads cached passing tag near node-meta filter", "`service:read` and `node:read`†", "guide/services.md",
            "Lists the instances of a service, each with its node and checks."),
        row("GET", "health/checks/<service>", health::checks, "reads near node-meta filter", "`service:read` and `node:read`†", "guide/services.md#checks",
            "Lists the health checks of a service."),
        row("GET", "health/node/<node>", health::node, "reads filter", "`service:read` and `node:read`†", "guide/services.md#checks",
            "Lists the checks of a node and of its services."),
        row("GET", "health/state/<state>", health::state, "reads near node-meta filter", "`service:read` and `node:read`†", "guide/services.md#checks",
            "Lists the checks in the given state: `passing`, `warning` or `critical`. The state `any` lists all \
             checks."),
    ]),
    ("Catalog", &[
        row("GET", "catalog/services", catalog::services, "reads cached node-meta filter", "`service:read`. Selecting by more than names and tags also needs `node:read`†.", "guide/services.md",
            "Returns the names of all services, with their tags. `?filter` selects instances by the fields of \
             `/v1/catalog/service`."),
        row("GET", "catalog/service/<name>", catalog::instances_of, "reads cached tag near node-meta filter", "`service:read` and `node:read`†", "guide/services.md",
            "Lists the instances of a service, regardless of their health."),
        row("GET", "catalog/nodes", catalog::all_nodes, "reads near node-meta filter", "`node:read`†", "guide/services.md#members-become-nodes",
            "Lists all nodes."),
        row("GET", "catalog/node/<node>", catalog::node, "reads filter", "`service:read` and `node:read`†", "guide/services.md",
            "Returns a node with its services, or `null` if the node does not exist."),
        row("GET", "catalog/node-services/<node>", catalog::node_services, "reads filter", "`service:read` and `node:read`†", "guide/services.md",
            "Returns a node with its services. Unlike `/v1/catalog/node`, it returns the services as a list instead \
             of a map."),
        row("GET", "catalog/datacenters", catalog::datacenters, "cached", "", "guide/datacenters.md",
            "Lists the names of all datacenters: the local datacenter first, then the others by increasing round-trip \
             time."),
        row("PUT", "catalog/register", catalog::register, "dc", "`service:write` and `node:write`†", "guide/services.md",
            "Registers a [node](#catalog-fields) that runs no agent, optionally with a service and checks."),
        row("PUT", "catalog/deregister", catalog::deregister, "dc", "`node:write`†. To remove only a service or its check, `service:write` is also sufficient.", "guide/services.md",
            "Removes a node with its services and checks. Body: `{\"Node\": \"db1\"}`. If the body has a `ServiceID` \
             or `CheckID`, only that service or check is removed."),
    ]),
    ("Agent services and checks", &[
        row("PUT", "agent/service/register", service::register, "replace-existing-checks", "`service:write`", "guide/services.md#registration",
            "Registers or updates a [service](#service-fields) on this agent."),
        row("PUT", "agent/service-update/<ID>", service::update, "", "`service:write`†", "guide/services.md#updating-a-service",
            "Changes the [tags, metadata or weights](#service-update-fields) of a service on this agent, and leaves its \
             checks alone. Returns 404 if the service does not exist."),
        row("PUT", "agent/service/deregister/<ID>", service::deregister, "", "`service:write`†", "guide/services.md#registration",
            "Removes a service and its checks."),
        row("PUT", "agent/service/maintenance/<ID>", service::maintain, "enable reason", "`service:write`†", "guide/services.md#checks",
            "`?enable=true` puts the service into maintenance mode by adding a critical check. `?enable=false` removes \
             that check."),
        row("GET", "agent/service/<ID>", service::read, "hash wait", "`service:read`†", "guide/services.md",
            "Returns one service with its `ContentHash`. With `?hash`, blocks until the service's hash differs from \
             the given one."),
        row("GET", "agent/health/service/id/<ID>", agent::health::by_id, "format", "`service:read`†", "guide/services.md#checks",
            "Returns the health of one service on this agent, including the service's checks and the node's checks. \
             The HTTP status is 200 for passing, 429 for warning and 503 for critical. `?format=text` returns only \
             the health status as one word."),
        row("GET", "agent/health/service/name/<name>", agent::health::by_name, "format", "`service:read`†", "guide/services.md#checks",
            "Returns the health of all of this agent's services that have the given name. The least healthy service \
             determines the HTTP status."),
        row("GET", "agent/services", service::list, "filter", "`service:read`†", "guide/services.md",
            "Returns the agent's services, keyed by ID."),
        row("PUT", "agent/check/pass/<ID>", check::pass, "note", "`service:write`† or `node:write`†", "guide/services.md#checks",
            "Sets a TTL check to `passing`."),
        row("PUT", "agent/check/warn/<ID>", check::warn, "note", "`service:write`† or `node:write`†", "guide/services.md#checks",
            "Sets a TTL check to `warning`."),
        row("PUT", "agent/check/fail/<ID>", check::fail, "note", "`service:write`† or `node:write`†", "guide/services.md#checks",
            "Sets a TTL check to `critical`."),
        row("PUT", "agent/check/update/<ID>", check::update, "", "`service:write`† or `node:write`†", "guide/services.md#checks",
            "Sets the status and output of a TTL check. Body: `{\"Status\": \"passing\", \"Output\": \"all is well\"}`."),
        row("PUT", "agent/check/register", check::register, "", "`service:write`† or `node:write`†", "guide/services.md#checks",
            "Adds a [check](#check-fields) to the node or to a service."),
        row("PUT", "agent/check/deregister/<ID>", check::deregister, "", "`service:write`† or `node:write`†", "guide/services.md#checks",
            "Removes a check."),
        row("GET", "agent/checks", check::list, "filter", "`service:read` and `node:read`†", "guide/services.md#checks",
            "Returns the agent's checks, keyed by ID."),
    ]),
    ("Agent", &[
        row("GET", "agent/self", agent::own, "", "`agent:read`†", "guide/monitoring.md",
            "Returns the agent's configuration and statistics."),
        row("GET", agent::ready::PATH, agent::ready::refuse, "", "", "guide/operating.md#readiness",
            "Returns 200 if the agent is ready, and otherwise 503 with the reason as text."),
        row("GET", "agent/metrics", server_tasks::metrics, "format", "`agent:read`†", "guide/monitoring.md",
            "Returns the agent's metrics as JSON, or in the Prometheus text format with `?format=prometheus`."),
        row("GET", "agent/host", server_tasks::host, "", "`operator:read`", "guide/operating.md",
            "Returns information about the machine's memory, CPUs and disk."),
        row("GET", "agent/version", agent::version, "", "`agent:read`†", "guide/upgrading.md",
            "Returns the agent's version as `HumanVersion` and its commit as `SHA`. Fields that were not set at build \
             time are empty strings."),
        row("GET", "agent/members", agent::members, "wan all-tags filter", "`node:read`†", "internals/gossip.md",
            "Lists the members of the gossip pool. A member's `Status` is 1 if it is alive, 3 if it has left, and 4 \
             if it has failed."),
        row("PUT", "agent/join/<address>", agent::join, "wan", "`agent:write`†", "guide/operating.md#starting-a-cluster",
            "Makes this agent join a cluster. `<address>` is the address of any agent in that cluster."),
        row("PUT", "agent/force-leave/<node>", agent::force_leave, "prune wan", "`operator:write` if `acl.enabled` is `true`, otherwise `agent:write`†", "guide/operating.md#stopping-an-agent",
            "Marks a failed agent as having left, which removes its node from the catalog."),
        row("PUT", "agent/leave", agent::leave, "", "`agent:write`†", "guide/operating.md#stopping-an-agent",
            "Makes this agent leave the cluster gracefully and stop."),
        row("PUT", "agent/reload", server_tasks::reload, "", "`agent:write`†", "guide/operating.md#configuration",
            "Reloads the agent's configuration files. The `RestartRequired` field of the response lists any changed \
             settings that take effect only after a restart."),
        row("PUT", "agent/maintenance", agent::maintain, "enable reason", "`node:write`†", "guide/services.md#checks",
            "`?enable=true` puts the node and all its services into maintenance mode by adding a critical check. \
             `?enable=false` removes that check."),
        row("GET", "agent/monitor", server_tasks::monitor, "loglevel logjson", "`agent:read`†", "guide/monitoring.md",
            "Streams the agent's log as text until the client closes the connection."),
        row("GET", openapi::PATH, openapi::refuse, "", "", "guide/clients.md#generate-a-client",
            "Returns the OpenAPI description of this API."),
    ]),
    ("Change streams", &[
        row("GET, POST", "changes", changes::open, "dc stale consistent key prefix service cursor index heartbeat format", "`key:read`, `service:read` and `node:read`†", "guide/changes.md",
            "Sends the current state of the selected keys, prefixes and services, and then streams their changes. \
             With `POST`, the body can select more keys, prefixes and services: `{\"Keys\": [\"a\"], \
             \"Prefixes\": [\"app/\"], \"Services\": [\"web\"]}`."),
    ]),
    ("Key history", &[
        row("GET", "history/prefixes", history::prefixes, "dc stale consistent", "`key:read` or `operator:read`", "guide/keys.md#history",
            "Lists the prefixes for which history is enabled, with their retention limits and their current size."),
        row("PUT", "history/prefix/<prefix>", history::enable, "dc", "`operator:write` and `key:write`", "guide/keys.md#history",
            "Enables history for a prefix, or replaces its retention limits. The optional body sets the limits. The \
             defaults are `{\"MaxVersions\": 20, \"MaxAge\": \"720h\", \"MaxBytes\": 67108864}`."),
        row("DELETE", "history/prefix/<prefix>", history::disable, "dc", "`operator:write` and `key:write`", "guide/keys.md#history",
            "Disables history for a prefix and discards the earlier versions of its keys. Returns `false` if the \
             prefix had no history."),
        row("GET", "history/kv/<key>", history::versions, "dc stale consistent recurse limit cursor", "`key:read`. Seeing the writer's `AccessorID` also needs `acl:read`.", "guide/keys.md#history",
            "Lists the versions of a key, newest first. With `?recurse`, lists the versions of all keys under the \
             prefix `<key>`, omitting keys with no recorded change."),
        row("DELETE", "history/kv/<key>", history::purge, "dc recurse cas delete", "`key:write`", "guide/keys.md#history",
            "Discards the earlier versions of a key or prefix. With `?delete`, also deletes the keys themselves, in \
             the same atomic write."),
        row("GET", "history/diff/<key>", history::diff, "dc stale consistent recurse from to limit cursor", "`key:read`", "guide/keys.md#history",
            "Lists the keys whose existence, value or flags differ between the indexes `?from` and `?to`."),
        row("PUT", "history/rollback/<key>", history::rollback, "dc recurse to cas", "`key:read` for every key under the prefix, and `key:write` for each key that changes", "guide/keys.md#history",
            "Rolls back a key or prefix to its state at the index `?to`, in one atomic write. If any selected key has \
             changed after the index given in `?cas`, nothing is written, and the response's `Applied` field is \
             `false`."),
    ]),
    ("Events", &[
        row("PUT", "event/fire/<name>", event::fire, "dc node service tag", "`event:write`", "guide/exec.md#user-events",
            "Sends an event to all agents, or to the agents that match the parameters. The body is the event's \
             payload."),
        row("GET", "event/list", event::latest, "name node service tag index wait", "`event:read`†", "guide/exec.md#user-events",
            "Lists the latest events that the agent has received, up to 256."),
    ]),
    ("Remote execution", &[
        row("GET", "exec", server_tasks::list_jobs, "", "`exec:read`", "guide/exec.md",
            "Lists the last 64 finished jobs that were started through this agent."),
        row("PUT", "exec", server_tasks::start_job, "dc stale", "`exec:write`, `key:write` for the prefix `_rexec`, and `event:write` for the event `_rexec`", "guide/exec.md",
            "Starts a [job](#job-fields) that runs a command on many nodes, and streams its [events](#job-events)."),
        row("DELETE", "exec/output/<session>", exec::output::close, "prefix", "`key:write`", "internals/features.md",
            "Closes a job's output stream. The three `exec/output` endpoints are only for programs that coordinate a \
             job themselves, as `lictor exec` does. `<session>` is the ID of the session that the program \
             created for the job."),
        row("POST", "exec/output/<session>", exec::output::collect, "prefix wait", "`key:write`", "internals/features.md",
            "Acknowledges the output received so far and waits for more. Body: `{\"Nodes\": [{\"Node\": \"web1\", \
             \"Taken\": 20, \"Have\": 25}]}`. Each node sends its output in numbered chunks. In this example, the \
             caller has received all chunks of `web1` before number 25 (`Have`), and has finished processing those \
             before number 20 (`Taken`)."),
        row("PUT", "exec/output/<session>", exec::output::open, "prefix", "`key:write`", "internals/features.md",
            "Opens a stream over which a job's nodes send the command's output to this agent. Returns the address to \
             which the nodes must send their output."),
    ]),
    ("Prepared queries", &[
        row("GET", "query", query::list, "reads", "`query:read`", "guide/services.md#prepared-queries",
            "Lists all prepared queries."),
        row("POST", "query", query::create, "dc", "`query:write`", "guide/services.md#prepared-queries",
            "Creates a [prepared query](#query-fields) and returns its `ID`."),
        row("GET", "query/<name>/execute", query::execute, "dc stale consistent cached limit near", "`service:read` and `node:read`†", "guide/services.md#prepared-queries",
            "Executes the query with this name or ID and returns the matching service instances."),
        row("GET", "query/<name>/explain", query::explain, "dc stale consistent", "`query:read`", "guide/services.md#prepared-queries",
            "Returns the definition of the prepared query that matches this name. If the query is a template, its \
             variables are filled in for this name."),
        row("GET", "query/<ID>", query::read, "reads", "`query:read`", "guide/services.md#prepared-queries",
            "Returns the query as a one-element list, or 404 if it does not exist."),
        row("PUT", "query/<ID>", query::update, "dc", "`query:write`", "guide/services.md#prepared-queries",
            "Replaces a query. The body has the same format as for `POST /v1/query`."),
        row("DELETE", "query/<ID>", query::delete, "dc", "`query:write`", "guide/services.md#prepared-queries",
            "Deletes a query."),
    ]),
    ("Network coordinates", &[
        row("GET", "coordinate/datacenters", coordinate::of_datacenters, "", "", "internals/gossip.md",
            "Returns the network coordinates of the servers in all datacenters. The distance between two coordinates \
             estimates the round-trip time in seconds."),
        row("GET", "coordinate/node/<node>", coordinate::of_node, "reads", "`node:read`†", "internals/gossip.md",
            "Returns the node's coordinate as a one-element list, or 404 if the node has no coordinate."),
        row("PUT", "coordinate/update", coordinate::update, "dc", "`node:write`†", "internals/gossip.md",
            "Sets the coordinate of a node that has no agent. Body: `{\"Node\": \"db1\", \"Coord\": {\"Vec\": […]}}`."),
        row("GET", "coordinate/nodes", coordinate::of_nodes, "reads", "`node:read`†", "internals/gossip.md",
            "Returns the coordinates of all nodes."),
    ]),
    ("Servers", &[
        row("GET", "status/leader", status::ask_leader, "dc", "", "guide/monitoring.md",
            "Returns the leader's address, or `\"\"` if there is no leader."),
        row("GET", "status/peers", status::ask_peers, "dc", "", "internals/raft.md#membership-changes",
            "Lists the addresses of the servers."),
        row("GET", "operator/raft/configuration", operator::raft_configuration, "dc stale consistent", "`operator:read`", "internals/raft.md#membership-changes",
            "Lists the servers with their IDs, and shows which server is the leader and which servers are voters."),
        row("DELETE", "operator/raft/peer", operator::remove_peer, "dc address id", "`operator:write`", "internals/raft.md#membership-changes",
            "Removes a permanently failed server from the raft configuration. Identify the server with `?address` or \
             `?id`."),
        row("POST, PUT", "operator/raft/transfer-leader", operator::transfer_leader, "dc id", "`operator:write`", "guide/operating.md#leadership-transfer",
            "Transfers leadership to another server. `?id` selects the new leader."),
        row("GET", "operator/autopilot/configuration", operator::autopilot, "dc stale consistent", "`operator:read`", "guide/operating.md#autopilot",
            "Returns the autopilot configuration."),
        row("PUT", "operator/autopilot/configuration", operator::set_autopilot, "dc cas", "`operator:write`", "guide/operating.md#autopilot",
            "Replaces the autopilot configuration. Body: `{\"CleanupDeadServers\": true}`. Omitted fields are reset to \
             their defaults."),
        row("GET", "operator/usage", operator::usage, "dc stale consistent", "`operator:read`", "guide/operating.md",
            "Returns the number of nodes, services and service instances."),
        row("GET", "operator/top", operator::top, "dc stale consistent id", "`operator:read`", "guide/monitoring.md#finding-the-source-of-load",
            "Returns the callers that cause the most load on the leader, or on the server with this `?id`. Token \
             accessors need `acl:read`, and node names `node:read`."),
        row("GET", "operator/storage", operator::storage, "dc stale consistent prefix limit", "`key:read` filters the keys", "guide/monitoring.md#finding-what-fills-the-store",
            "Returns the sizes of the `?limit` (20) largest folders and keys below `?prefix`. With `operator:read`, also \
             returns the sizes of all tables and the quota."),
        row("GET", "operator/visibility", operator::visibility, "dc stale consistent", "", "guide/monitoring.md",
            "Reports in `Filtered` whether the token's rules can hide nodes or services."),
        row("GET", "operator/autopilot/state", operator::state, "dc", "`operator:read`", "guide/operating.md",
            "Returns the health of the servers, keyed by ID. The HTTP status is 200 even if a server is unhealthy."),
        row("GET", "operator/autopilot/health", operator::health, "dc", "`operator:read`", "guide/operating.md#autopilot",
            "Reports which servers are healthy and how many server failures the cluster can tolerate. The HTTP status \
             is 429 if any server is unhealthy."),
        row("GET", "operator/keyring", keyring::parse, "local-only", "`keyring:read`", "guide/security.md#replacing-a-key",
            "Lists the gossip encryption keys, each with the number of nodes that have it."),
        row("POST", "operator/keyring", keyring::parse, "", "`keyring:write`", "guide/security.md#replacing-a-key",
            "Installs a gossip encryption key on all nodes. Body: `{\"Key\": \"3lg9DxVfKNzI8O+IQ5Ek+Q==\"}`."),
        row("PUT", "operator/keyring", keyring::parse, "", "`keyring:write`", "guide/security.md#replacing-a-key",
            "Makes an installed key the primary key, which all nodes then use to encrypt messages. The body is the \
             same as for `POST /v1/operator/keyring`."),
        row("DELETE", "operator/keyring", keyring::parse, "", "`keyring:write`", "guide/security.md#replacing-a-key",
            "Removes a gossip encryption key from all nodes. The body is the same as for `POST /v1/operator/keyring`."),
        row("GET", "snapshot", server_tasks::save_snapshot, "dc stale consistent", "`acl:write`", "guide/recovery.md#backup-and-restore",
            "Returns a snapshot of the servers' state as an archive."),
        row("PUT", "snapshot", server_tasks::restore_snapshot, "dc generation force from-datacenter", "`acl:write`", "guide/recovery.md#backup-and-restore",
            "Replaces the servers' state with the snapshot archive in the body."),
    ]),
    ("Access control", &[
        row("PUT", "acl/bootstrap", records::bootstrap, "", "", "guide/acl.md#the-first-token",
            "Creates the first management token, which has all permissions. This request succeeds only once."),
        row("PUT", "acl/token", records::create_token, "dc", "`acl:write`", "guide/acl.md#tokens",
            "Creates a [token](#acl-fields)."),
        row("GET", "acl/token/self", records::own_token, "dc stale consistent index wait", "", "guide/acl.md#tokens",
            "Returns the details of the token that was sent with the request."),
        row("GET", "acl/token/<accessor>", records::read_token, "dc stale consistent index wait expanded", "`acl:read`", "guide/acl.md#tokens",
            "Returns a token, or 403 if it does not exist. The response includes the token's secret only if the \
             caller has the `acl:write` permission. `?expanded` adds the linked roles and policies, and with `agent:read` \
             the agent's default and down policy."),
        row("PUT", "acl/token/<accessor>/clone", records::clone_token, "dc", "`acl:write`", "guide/acl.md#tokens",
            "Creates a token with the same permissions as the given token. The body may contain a `Description`."),
        row("PUT", "acl/token/<accessor>", records::update_token, "dc", "`acl:write`", "guide/acl.md#tokens",
            "Replaces a token's description, policies, roles, identities and inline rules."),
        row("DELETE", "acl/token/<accessor>", records::delete_token, "dc", "`acl:write`", "guide/acl.md#tokens",
            "Deletes a token."),
        row("GET", "acl/tokens", records::tokens, "dc stale consistent index wait policy role authmethod servicename", "`acl:read`", "guide/acl.md#tokens",
            "Lists all tokens, without their secrets."),
        row("PUT", "acl/policy", records::set_policy, "", "`acl:write`", "guide/acl.md#policies-roles-and-identities",
            "Creates a [policy](#acl-fields)."),
        row("GET", "acl/policy/name/<name>", records::read_policy, "stale consistent index wait", "`acl:read`", "guide/acl.md#policies-roles-and-identities",
            "Returns a policy by its name."),
        row("GET", "acl/policy/<ID>", records::read_policy, "stale consistent index wait", "`acl:read`", "guide/acl.md#policies-roles-and-identities",
            "Returns a policy, or 403 if it does not exist."),
        row("PUT", "acl/policy/<ID>", records::set_policy, "", "`acl:write`", "guide/acl.md#policies-roles-and-identities",
            "Replaces a policy."),
        row("DELETE", "acl/policy/<ID>", records::delete_policy, "", "`acl:write`", "guide/acl.md#policies-roles-and-identities",
            "Deletes a policy. Tokens and roles that link to the policy lose its rules."),
        row("GET", "acl/policies", records::policies, "stale consistent index wait", "`acl:read`", "guide/acl.md#policies-roles-and-identities",
            "Lists all policies."),
        row("PUT", "acl/role", records::set_role, "", "`acl:write`", "guide/acl.md#policies-roles-and-identities",
            "Creates a [role](#acl-fields)."),
        row("GET", "acl/role/name/<name>", records::read_role, "stale consistent index wait", "`acl:read`", "guide/acl.md#policies-roles-and-identities",
            "Returns a role by its name."),
        row("GET", "acl/role/<ID>", records::read_role, "stale consistent index wait", "`acl:read`", "guide/acl.md#policies-roles-and-identities",
            "Returns a role, or 404 if it does not exist."),
        row("PUT", "acl/role/<ID>", records::set_role, "", "`acl:write`", "guide/acl.md#policies-roles-and-identities",
            "Replaces a role."),
        row("DELETE", "acl/role/<ID>", records::delete_role, "", "`acl:write`", "guide/acl.md#policies-roles-and-identities",
            "Deletes a role. Tokens that link to the role lose its permissions."),
        row("GET", "acl/roles", records::roles, "stale consistent index wait policy", "`acl:read`", "guide/acl.md#policies-roles-and-identities",
            "Lists all roles."),
        row("PUT", "agent/token/<which>", agent::set_token, "", "`agent:write`", "guide/acl.md#the-tokens-of-an-agent",
            "Sets one of the agent's tokens. `<which>` is `default`, `agent`, `agent_recovery`, `replication`, `dns` \
             or `config_file_service_registration`. Body: `{\"Token\": \"…\"}`."),
        row("POST", "acl/rules/translate", records::translate, "", "`acl:read`", "guide/acl.md#tokens-of-consul-07",
            "Translates the rules in the body from the syntax of legacy (Consul 0.7) tokens into the syntax of \
             policies."),
        row("GET", "acl/rules/translate/<accessor>", records::translate_token, "stale consistent index wait", "`acl:read`", "guide/acl.md#tokens-of-consul-07",
            "Returns the inline rules of a legacy token, translated into the syntax of policies."),
        row("GET", "acl/auth-methods", login::methods, "dc stale consistent index wait", "`acl:read`", "guide/login.md",
            "Lists the auth methods, without their `Config`."),
        row("PUT", "acl/auth-method", login::set_method, "dc", "`acl:write`", "guide/login.md",
            "Creates or replaces an [auth method](#acl-fields)."),
        row("GET", "acl/auth-method/<name>", login::read_method, "dc stale consistent index wait", "`acl:read`", "guide/login.md",
            "Returns an auth method, or 404 if it does not exist."),
        row("PUT", "acl/auth-method/<name>", login::set_method, "dc", "`acl:write`", "guide/login.md",
            "Creates or replaces the auth method with this name."),
        row("DELETE", "acl/auth-method/<name>", login::delete_method, "dc", "`acl:write`", "guide/login.md",
            "Deletes an auth method, its binding rules, and the tokens that were created by logging in with it."),
        row("GET", "acl/binding-rules", login::rules, "dc stale consistent index wait authmethod", "`acl:read`", "guide/login.md",
            "Lists the binding rules, which turn a JWT's claims into permissions."),
        row("PUT", "acl/binding-rule", login::set_rule, "dc", "`acl:write`", "guide/login.md",
            "Creates a [binding rule](#acl-fields)."),
        row("GET", "acl/binding-rule/<ID>", login::read_rule, "dc stale consistent index wait", "`acl:read`", "guide/login.md",
            "Returns a binding rule, or 404 if it does not exist."),
        row("PUT", "acl/binding-rule/<ID>", login::set_rule, "dc", "`acl:write`", "guide/login.md",
            "Replaces a binding rule."),
        row("DELETE", "acl/binding-rule/<ID>", login::delete_rule, "dc", "`acl:write`", "guide/login.md",
            "Deletes a binding rule. Existing tokens keep their permissions."),
        row("POST", "acl/login", login::login, "dc", "", "guide/login.md",
            "Exchanges a JWT for a new token. The body has `AuthMethod` and `BearerToken`, and optionally `Meta`."),
        row("POST", "acl/logout", login::logout, "dc", "", "guide/login.md",
            "Deletes the token that was sent with the request. The token must have been created by \
             `POST /v1/acl/login`."),
    ]),
    ("Legacy tokens (Consul 0.7)", &[
        row("PUT", "acl/create", acl::create, "", "`acl:write`", "guide/acl.md#tokens-of-consul-07",
            "Creates a token, and returns its `ID`. In the legacy API, a token's `ID` is its secret. Body: \
             `{\"Name\": \"app\", \"Type\": \"client\", \"Rules\": \"key \\\"app/\\\" { policy = \\\"write\\\" }\"}`."),
        row("PUT", "acl/update", acl::update, "", "`acl:write`", "guide/acl.md#tokens-of-consul-07",
            "Replaces the name, type and rules of the token whose `ID` is in the body."),
        row("PUT", "acl/destroy/<ID>", acl::destroy, "", "`acl:write`", "guide/acl.md#tokens-of-consul-07",
            "Deletes a token."),
        row("PUT", "acl/clone/<ID>", acl::clone, "", "`acl:write`", "guide/acl.md",
            "Creates a token with the same rules as the given token, and returns the new `ID`."),
        row("GET", "acl/info/<ID>", acl::info, "stale consistent index wait", "", "guide/acl.md",
            "Returns the token as a one-element list, or an empty list if it does not exist."),
        row("GET", "acl/list", acl::list, "stale consistent index wait", "`acl:write`", "guide/acl.md",
            "Lists all tokens with their rules."),
        row("GET", "acl/replication", acl::replication, "dc", "", "guide/datacenters.md#tokens",
            "Returns the status of token replication."),
    ]),
    ("Unsupported features", &[
        row("GET", "health/connect/<name>", mesh::mesh_health, "reads filter", "", "guide/consul.md#missing",
            "Returns an empty list, because Lictor has no service mesh."),
        row("GET", "catalog/connect/<name>", mesh::mesh_instances, "reads filter", "", "guide/consul.md#missing",
            "Returns an empty list, because Lictor has no service mesh."),
        row("GET", "health/ingress/<name>", mesh::mesh_health, "reads filter", "", "guide/consul.md#missing",
            "Returns an empty list, because Lictor has no gateways."),
        row("GET", "catalog/gateway-services/<name>", mesh::mesh_instances, "reads", "", "guide/consul.md#missing",
            "Returns an empty list, because Lictor has no gateways."),
        row("PUT", "config", mesh::mesh, "", "", "guide/consul.md#missing",
            "Always fails, because Lictor has no service mesh."),
        row("GET, PUT, DELETE", "config/<kind>", mesh::mesh_configuration, "reads", "", "guide/consul.md#missing",
            "Reads return nothing and writes fail, because Lictor does not implement Consul's configuration entries."),
        row("GET, PUT, POST, DELETE", "connect/<any>", mesh::mesh, "", "", "guide/consul.md#missing",
            "Always fails, because Lictor has no service mesh."),
        row("GET, PUT, POST, DELETE", "agent/connect/<any>", mesh::mesh, "", "", "guide/consul.md#missing",
            "Always fails, because Lictor has no service mesh."),
        row("GET, PUT, POST, DELETE", "discovery-chain/<name>", mesh::mesh, "", "", "guide/consul.md#missing",
            "Always fails, because Lictor has no service mesh."),
        row("GET, PUT, POST, DELETE", "peering/<any>", mesh::peering, "", "", "guide/consul.md#missing",
            "Always fails, because Lictor has no cluster peering."),
        row("GET, PUT, POST, DELETE", "peerings", mesh::peering, "", "", "guide/consul.md#missing",
            "Always fails, because Lictor has no cluster peering."),
    ]),
];

/// The result of a route lookup.
pub(crate) enum Found<'p> {
    /// The matching route, and the name at the end of the path.
    Route(&'static Route, &'p [u8]),
    /// A redirect that adds a missing trailing slash, as from `kv` to `kv/`. The value is the new path, relative to
    /// `/v1/`.
    Moved(&'static str),
    Nothing,
}

/// Finds the route for a method and a clean, decoded path.
pub(crate) fn find<'p>(method: &Method, path: &'p [u8]) -> Found<'p> {
    let Some(path) = path.strip_prefix(b"/v1/") else { return Found::Nothing };
    for (_, routes) in SUBJECTS {
        for (at, first) in routes.iter().enumerate() {
            if let Some(name) = first.name_in(path) {
                let mut of_path = routes[at..].iter().take_while(|route| route.path == first.path);
                let fits = |route: &&Route| route.has(method) && name.ends_with(route.name_suffix().as_bytes());
                return Found::Route(of_path.find(fits).unwrap_or(first), name);
            }
            if first.path.strip_suffix('/').is_some_and(|bare| bare.as_bytes() == path) {
                return Found::Moved(first.path);
            }
        }
    }
    Found::Nothing
}

/// Returns all routes, in the order of the table.
pub fn all() -> impl Iterator<Item = &'static Route> {
    SUBJECTS.iter().flat_map(|(_, routes)| *routes)
}

/// Returns the position of a route in [`all`].
#[must_use]
pub fn number_of(route: &'static Route) -> usize {
    let mut before = 0;
    for (_, routes) in SUBJECTS {
        if let Some(offset) = routes.element_offset(route) {
            return before + offset;
        }
        before += routes.len();
    }
    unreachable!("every route is in the route table")
}

#[cfg(test)]
pub(crate) mod tests {
    use std::cell::Cell;

    use bytes::Bytes;

    use super::*;
    use crate::form::{ApiCall, Parsed, Unparsed};
    use crate::params::Params;

    /// Parses a request such as `PUT kv/a?cas=1`. If the request is rejected, the error holds the status and the
    /// message.
    pub(crate) fn parsed(request: &str, body: &str) -> Result<ApiCall, (u16, String)> {
        let (method, target) = request.split_once(' ').unwrap();
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let (method, params) = (method.parse().unwrap(), Params::parse(query));
        let path = format!("/v1/{path}");
        let Found::Route(route, name) = find(&method, path.as_bytes()) else { panic!("no route for {request}") };
        let body = Cell::new(Some(Bytes::copy_from_slice(body.as_bytes())));
        let (params, acl_datacenter) = (&params, Some("dc1"));
        let (method, body) = (&method, &body);
        match (route.parse)(Form {
            route,
            method,
            name,
            params,
            headers: &Default::default(),
            token: None,
            acl_datacenter,
            body,
            remark: &drop,
            table: SUBJECTS,
        }) {
            Ok(Parsed::Call(call)) => Ok(call),
            Err(Unparsed::Refused(refusal)) => Err((refusal.status.as_u16(), refusal.text.into_owned())),
            _ => panic!("{request} was not parsed as a call"),
        }
    }

    /// Looks up a path. Returns `route|name`, the redirect target, or an empty string if nothing matches.
    fn found(method: &str, path: &str) -> String {
        match find(&method.parse().unwrap(), path.as_bytes()) {
            Found::Route(route, name) => format!("{}{}|{}", route.path, route.name, String::from_utf8_lossy(name)),
            Found::Moved(to) => to.to_owned(),
            Found::Nothing => String::new(),
        }
    }

    #[test]
    fn names_may_be_empty_and_contain_slashes() {
        for (path, expected) in [
            ("/v1/kv/", "kv/<key>|"),
            ("/v1/kv/a/b/", "kv/<key>|a/b/"),
            ("/v1/kv", "kv/"),
            ("/v1/agent/service/deregister", "agent/service/deregister/"),
            ("/v1/catalog/service/", "catalog/service/<name>|"),
            ("/v1/catalog/services", "catalog/services|"),
            ("/v1/exec", "exec|"),
            ("/v1/exec/output/x", "exec/output/<session>|x"),
            ("/v1/query", "query|"),
            ("/v1/query/a/b/execute", "query/<name>/execute|a/b/execute"),
            ("/v1/query/execute/explain", "query/<name>/explain|execute/explain"),
            ("/v1/query/execute", "query/<ID>|execute"),
        ] {
            assert_eq!(found("GET", path), expected, "{path}");
        }
        assert_eq!(found("PUT", "/v1/query/a/execute"), "query/<ID>|a/execute");
    }

    #[test]
    fn other_paths_are_unknown() {
        for path in [
            "/v1/operator/raft",
            "/v1/operator/",
            "/v1/operator",
            "/v1/snapshot/",
            "/v1/acl/nosuch",
            "/v1/status/leader/",
            "/v1/status/",
            "/v1/status",
            "/v1/agent/self/",
            "/v1/agent/services/",
            "/v1/agent/checks/x",
            "/v1/agent/members/",
            "/v1/agent/",
            "/v1/agent",
            "/v1/catalog/services/",
            "/v1/catalog/nodes/",
            "/v1/catalog",
            "/v1/health/",
            "/v1/health/nosuch",
            "/v1/session",
            "/v1/session/nosuch",
            "/v1/session/list/",
            "/v1/event",
            "/v1/event/list/",
            "/v1/coordinate/nosuch",
            "/v1/",
            "/v1",
            "/v1/kvx/a",
            "/V1/kv/a",
            "/v2/kv/a",
            "/kv/a",
            "/favicon.ico",
            "/v1/nosuch",
        ] {
            assert_eq!(found("GET", path), "", "{path}");
        }
    }

    #[test]
    fn every_row_is_found() {
        for route in SUBJECTS.iter().flat_map(|(_, routes)| *routes) {
            for method in route.methods.split(", ") {
                let name = if route.name.is_empty() { String::new() } else { format!("x{}", route.name_suffix()) };
                let own = format!("{}{}|{name}", route.path, route.name);
                assert_eq!(found(method, &format!("/v1/{}{name}", route.path)), own, "{method}");
            }
        }
    }
}
