//! The route table. It drives request dispatch, and `docs/reference/http.md` is generated from it.

use http::Method;

use crate::endpoints::acl::{login, records};
use crate::endpoints::agent::{self, check, service};
use crate::endpoints::{
    acl, catalog, coordinate, event, exec, health, keyring, kv, mesh, operator, query, server_tasks, session, status,
    txn,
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

/// All routes by subject, the most frequently used first. Rows with the same path must be adjacent. A request whose method matches none of
/// them goes to the first row, whose parser either rejects the method or accepts it, as Consul does for many routes.
#[rustfmt::skip]
pub(crate) static SUBJECTS: Table = &[
    ("Keys", &[
        row("GET", "kv/<key>", kv::read, "reads recurse keys separator raw", "`key` read", "internals/reads.md",
            "Returns the key in a list, with its `Value` in base64. `?recurse` lists all keys that begin so. 404 if there is none."),
        row("PUT", "kv/<key>", kv::put, "dc flags cas acquire release", "`key` write", "guide/locks.md",
            "Stores the body as the key's value. Answers `false` if `?cas`, `?acquire` or `?release` does not allow it."),
        row("DELETE", "kv/<key>", kv::delete, "dc recurse cas", "`key` write", "internals/reads.md#writes",
            "Deletes the key, or with `?recurse` all keys that begin with `<key>`."),
        row("PUT", "txn", txn::apply, "dc stale consistent", "that of each operation", "internals/reads.md#writes",
            "Carries out up to 64 operations, or none if one fails (409). Body: `[{\"KV\": {\"Verb\": \"set\", \"Key\": \"a\", \"Value\": \"dGVzdA==\"}}]`. \
             There are also operations on `Node`, `Service` and `Check`."),
    ]),
    ("Sessions", &[
        row("PUT", "session/create", session::create, "dc", "`session` write (v8)", "guide/locks.md",
            "Creates a session, which can lock keys, and returns its `ID`. Body: `{\"Name\": \"job\", \"TTL\": \"30s\"}`. All fields are optional. \
             There are also `LockDelay`, `Behavior` (`release` or `delete`), `Node` and `Checks`."),
        row("PUT", "session/renew/<ID>", session::renew, "dc", "`session` write (v8)", "guide/locks.md#what-a-holder-should-do",
            "Starts the session's TTL anew. 404 if the session has ended."),
        row("PUT", "session/destroy/<ID>", session::destroy, "dc", "`session` write (v8)", "guide/locks.md#when-a-lock-is-lost",
            "Ends the session. Its keys are unlocked, or deleted if its `Behavior` is `delete`."),
        row("GET", "session/info/<ID>", session::info, "reads", "`session` read (v8)", "guide/locks.md",
            "Returns the session in a list, which is empty if the session has ended."),
        row("GET", "session/node/<node>", session::of_node, "reads", "`session` read (v8)", "guide/locks.md",
            "Lists the sessions of a node."),
        row("GET", "session/list", session::list, "reads", "`session` read (v8)", "guide/locks.md",
            "Lists all sessions."),
    ]),
    ("Health", &[
        row("GET", "health/service/<name>", health::service, "reads cached passing tag near node-meta filter", "`service` read, `node` read (v8)", "guide/services.md",
            "Lists the instances of a service, each with its node and checks. `?passing` leaves out those that are not healthy."),
        row("GET", "health/checks/<service>", health::checks, "reads near node-meta filter", "`service` read, `node` read (v8)", "guide/services.md#checks",
            "Lists the checks of a service."),
        row("GET", "health/node/<node>", health::node, "reads filter", "`service` read, `node` read (v8)", "guide/services.md#checks",
            "Lists the checks of a node and of its services."),
        row("GET", "health/state/<state>", health::state, "reads near node-meta filter", "`service` read, `node` read (v8)", "guide/services.md#checks",
            "Lists the checks that are `passing`, `warning` or `critical`. `any` lists all checks."),
    ]),
    ("Catalog", &[
        row("GET", "catalog/services", catalog::services, "reads cached node-meta", "`service` read", "guide/services.md",
            "Returns the names of all services, with their tags."),
        row("GET", "catalog/service/<name>", catalog::instances_of, "reads cached tag near node-meta filter", "`service` read, `node` read (v8)", "guide/services.md",
            "Lists the instances of a service, healthy or not."),
        row("GET", "catalog/nodes", catalog::all_nodes, "reads near node-meta filter", "`node` read (v8)", "guide/services.md#members-become-nodes",
            "Lists all nodes."),
        row("GET", "catalog/node/<node>", catalog::node, "reads filter", "`service` read, `node` read (v8)", "guide/services.md",
            "Returns a node with its services, or `null` if there is no such node."),
        row("GET", "catalog/node-services/<node>", catalog::node_services, "reads filter", "`service` read, `node` read (v8)", "guide/services.md",
            "Returns a node with its services in a list."),
        row("GET", "catalog/datacenters", catalog::datacenters, "cached", "", "guide/datacenters.md",
            "Lists the names of all datacenters: the agent's own, then the nearest first."),
        row("PUT", "catalog/register", catalog::register, "dc", "`service` write, `node` write (v8)", "guide/services.md",
            "Registers a node that has no agent, with a service and checks. Body: `{\"Node\": \"db1\", \"Address\": \"10.0.0.9\", \
             \"Service\": {\"Service\": \"db\", \"Port\": 5432}}`."),
        row("PUT", "catalog/deregister", catalog::deregister, "dc", "`node` or `service` write (v8)", "guide/services.md",
            "Removes a node with its services and checks. Body: `{\"Node\": \"db1\"}`. With a `ServiceID` or `CheckID`, only that is removed."),
    ]),
    ("Services and checks of this agent", &[
        row("PUT", "agent/service/register", service::register, "replace-existing-checks", "`service` write", "guide/services.md#registration",
            "Registers a service on the agent's machine, or changes it. Body: `{\"Name\": \"web\", \"Port\": 80, \
             \"Check\": {\"HTTP\": \"http://localhost/\", \"Interval\": \"10s\"}}`. `ID`, `Tags`, `Address`, `Meta` and `Checks` are possible, too."),
        row("PUT", "agent/service/deregister/<ID>", service::deregister, "", "`service` write (v8)", "guide/services.md#registration",
            "Removes a service with its checks. Its ID is its name, unless it was registered with another `ID`."),
        row("PUT", "agent/service/maintenance/<ID>", service::maintain, "enable reason", "`service` write (v8)", "guide/services.md#checks",
            "`?enable=true` takes a service out of use by a critical check. `?enable=false` removes that check."),
        row("GET", "agent/service/<ID>", service::read, "hash wait", "`service` read (v8)", "guide/services.md",
            "Returns one service with its `ContentHash`. With `?hash`, it waits until the service has another."),
        row("GET", "agent/health/service/id/<ID>", agent::health::by_id, "format", "`service` read (v8)", "guide/services.md#checks",
            "Returns a service with its checks and the node's. The status is 200, 429 for a warning, or 503. `?format=text` gives one word."),
        row("GET", "agent/health/service/name/<name>", agent::health::by_name, "format", "`service` read (v8)", "guide/services.md#checks",
            "Does so for all services of a name. The worst one decides."),
        row("GET", "agent/services", service::list, "filter", "`service` read (v8)", "guide/services.md",
            "Returns the agent's services by ID."),
        row("PUT", "agent/check/pass/<ID>", check::pass, "note", "`service` or `node` write (v8)", "guide/services.md#checks",
            "Sets a TTL check to `passing`. Repeat this before the TTL is over."),
        row("PUT", "agent/check/warn/<ID>", check::warn, "note", "`service` or `node` write (v8)", "guide/services.md#checks",
            "Sets a TTL check to `warning`."),
        row("PUT", "agent/check/fail/<ID>", check::fail, "note", "`service` or `node` write (v8)", "guide/services.md#checks",
            "Sets a TTL check to `critical`."),
        row("PUT", "agent/check/update/<ID>", check::update, "", "`service` or `node` write (v8)", "guide/services.md#checks",
            "Sets the status and output of a TTL check. Body: `{\"Status\": \"passing\", \"Output\": \"all is well\"}`."),
        row("PUT", "agent/check/register", check::register, "", "`service` or `node` write (v8)", "guide/services.md#checks",
            "Adds a check to the node, or with a `ServiceID` to a service. Body: `{\"Name\": \"disk\", \"TTL\": \"1m\"}`. \
             Instead of a `TTL` there may be an `Interval` with `HTTP`, `TCP`, `GRPC` or `Args`."),
        row("PUT", "agent/check/deregister/<ID>", check::deregister, "", "`service` or `node` write (v8)", "guide/services.md#checks",
            "Removes a check."),
        row("GET", "agent/checks", check::list, "filter", "`service` read, `node` read (v8)", "guide/services.md#checks",
            "Returns the agent's checks by ID."),
    ]),
    ("This agent", &[
        row("GET", "agent/self", agent::own, "", "`agent` read (v8)", "guide/monitoring.md",
            "Returns the agent's configuration and statistics."),
        row("GET", "agent/metrics", server_tasks::metrics, "format", "`agent` read (v8)", "guide/monitoring.md",
            "Returns the agent's metrics as JSON, or with `?format=prometheus` for Prometheus."),
        row("GET", "agent/host", server_tasks::host, "", "`operator` read", "guide/operating.md",
            "Describes the machine: memory, processors, disk."),
        row("GET", "agent/version", agent::version, "", "`agent` read (v8)", "guide/upgrading.md",
            "Returns the agent's version as `HumanVersion`, and its commit as `SHA`. What the build does not know is an empty string."),
        row("GET", "agent/members", agent::members, "wan all-tags", "`node` read (v8)", "internals/gossip.md",
            "Lists the agents of the cluster. `Status` is 1 for an agent that is alive, 3 for one that has left, and 4 for one that has failed."),
        row("PUT", "agent/join/<address>", agent::join, "wan", "`agent` write (v8)", "guide/operating.md#starting-a-cluster",
            "Joins the cluster of the agent at this address."),
        row("PUT", "agent/force-leave/<node>", agent::force_leave, "prune", "`operator` write; with `acl_datacenter` alone, `agent` write (v8)", "guide/operating.md#stopping-an-agent",
            "Declares that a failed agent has left, so that its node is removed from the catalog."),
        row("PUT", "agent/leave", agent::leave, "", "`agent` write (v8)", "guide/operating.md#stopping-an-agent",
            "Leaves the cluster and stops the agent."),
        row("PUT", "agent/reload", server_tasks::reload, "", "`agent` write (v8)", "guide/operating.md#configuration",
            "Reads the agent's configuration files again. Returns `RestartRequired` if changed settings need a restart."),
        row("PUT", "agent/maintenance", agent::maintain, "enable reason", "`node` write (v8)", "guide/services.md#checks",
            "`?enable=true` takes all services of the node out of use by a critical check. `?enable=false` removes that check."),
        row("GET", "agent/monitor", server_tasks::monitor, "loglevel logjson", "`agent` read (v8)", "guide/monitoring.md",
            "Streams the agent's log as text, until you close the connection."),
    ]),
    ("Events", &[
        row("PUT", "event/fire/<name>", event::fire, "dc node service tag", "`event` write", "guide/exec.md#user-events",
            "Sends an event to all agents, or to those that the parameters select. The body is its payload."),
        row("GET", "event/list", event::latest, "name node service tag index wait", "`event` read (v8)", "guide/exec.md#user-events",
            "Lists the latest events that have reached the agent, 256 at most."),
    ]),
    ("Commands on many nodes", &[
        row("GET", "exec", server_tasks::list_jobs, "", "`exec` read", "guide/exec.md#get-v1exec",
            "Lists the jobs that have ended on this agent, 64 at most."),
        row("PUT", "exec", server_tasks::start_job, "dc stale", "`exec` write; `key` and `event` write for `_rexec`", "guide/exec.md#put-v1exec",
            "Runs a command on many nodes, whose agents must have `\"disable_remote_exec\": false`. \
             Body: `{\"Command\": \"uptime\", \"Node\": \"^web\"}`. Streams a JSON object for each step and each line of output."),
        row("DELETE", "exec/output/<session>", exec::output::close, "prefix", "`key` write", "internals/exec.md#the-direct-stream",
            "Closes the output stream of a job. These three requests are for programs like `lictor exec`."),
        row("POST", "exec/output/<session>", exec::output::collect, "prefix wait", "`key` write", "internals/exec.md#the-direct-stream",
            "Acknowledges output, and waits for more. Body: `{\"Nodes\": [{\"Node\": \"web1\", \"Taken\": 20, \"Have\": 25}]}`."),
        row("PUT", "exec/output/<session>", exec::output::open, "prefix", "`key` write", "internals/exec.md#the-direct-stream",
            "Opens an output stream, and returns the address to which a job's nodes send their output."),
    ]),
    ("Prepared queries", &[
        row("GET", "query", query::list, "reads", "`query` read", "guide/services.md#prepared-queries",
            "Lists all prepared queries."),
        row("POST", "query", query::create, "dc", "`query` write", "guide/services.md#prepared-queries",
            "Stores a query for a service, and returns its `ID`. Body: `{\"Name\": \"db\", \"Service\": {\"Service\": \"db\", \"OnlyPassing\": true, \
             \"Failover\": {\"NearestN\": 2}}}`."),
        row("GET", "query/<name>/execute", query::execute, "dc stale consistent cached limit near", "`service` read, `node` read (v8)", "guide/services.md#prepared-queries",
            "Returns the instances that a query finds. Name the query by its name or ID."),
        row("GET", "query/<name>/explain", query::explain, "dc stale consistent", "`query` read", "guide/services.md#prepared-queries",
            "Returns the query that this name stands for. It may be a template, which is filled in."),
        row("GET", "query/<ID>", query::read, "reads", "`query` read", "guide/services.md#prepared-queries",
            "Returns a query in a list. 404 if there is none."),
        row("PUT", "query/<ID>", query::update, "dc", "`query` write", "guide/services.md#prepared-queries",
            "Replaces a query. The body is like that of `POST /v1/query`."),
        row("DELETE", "query/<ID>", query::delete, "dc", "`query` write", "guide/services.md#prepared-queries",
            "Deletes a query."),
    ]),
    ("Network coordinates", &[
        row("GET", "coordinate/datacenters", coordinate::of_datacenters, "", "", "internals/gossip.md#how-it-works",
            "Returns the coordinates of all datacenters' servers. The distance of two is an estimated round-trip time in seconds."),
        row("GET", "coordinate/node/<node>", coordinate::of_node, "reads", "`node` read (v8)", "internals/gossip.md",
            "Returns the coordinate of a node in a list. 404 if it has none."),
        row("PUT", "coordinate/update", coordinate::update, "dc", "`node` write (v8)", "internals/gossip.md",
            "Sets the coordinate of a node that has no agent. Body: `{\"Node\": \"db1\", \"Coord\": {\"Vec\": […]}}`."),
        row("GET", "coordinate/nodes", coordinate::of_nodes, "reads", "`node` read (v8)", "internals/gossip.md#how-it-works",
            "Returns the coordinates of all nodes."),
    ]),
    ("Servers", &[
        row("GET", "status/leader", status::ask_leader, "dc", "", "guide/monitoring.md",
            "Returns the leader's address, or `\"\"` if there is no leader."),
        row("GET", "status/peers", status::ask_peers, "dc", "", "internals/raft.md#membership-changes",
            "Lists the addresses of the servers."),
        row("GET", "operator/raft/configuration", operator::raft_configuration, "dc stale consistent", "`operator` read", "internals/raft.md#membership-changes",
            "Lists the servers with their IDs, and says which of them lead and vote."),
        row("DELETE", "operator/raft/peer", operator::remove_peer, "dc address id", "`operator` write", "internals/raft.md#membership-changes",
            "Removes a server that will not come back. Name it by `?address` or `?id`."),
        row("POST, PUT", "operator/raft/transfer-leader", operator::transfer_leader, "dc id", "`operator` write", "internals/raft.md#leadership-transfer",
            "Makes another server the leader, or the one with this `?id`."),
        row("GET", "operator/autopilot/configuration", operator::autopilot, "dc stale consistent", "`operator` read", "internals/raft.md#autopilot",
            "Returns the settings of autopilot, which gives healthy servers a vote and removes dead ones."),
        row("PUT", "operator/autopilot/configuration", operator::set_autopilot, "dc cas", "`operator` write", "internals/raft.md#autopilot",
            "Replaces the settings of autopilot. Body: `{\"CleanupDeadServers\": true}`. What is left out gets its default."),
        row("GET", "operator/usage", operator::usage, "dc stale consistent", "`operator` read", "guide/operating.md",
            "Counts nodes, services and their instances."),
        row("GET", "operator/autopilot/state", operator::state, "dc", "`operator` read", "guide/operating.md",
            "Returns the health of the servers by ID, always with status 200."),
        row("GET", "operator/autopilot/health", operator::health, "dc", "`operator` read", "internals/raft.md#autopilot",
            "Says which servers are healthy, and how many may fail. 429 if one is not healthy."),
        row("GET", "operator/keyring", keyring::parse, "", "`keyring` read", "guide/security.md#replacing-a-key",
            "Lists the keys that encrypt gossip, each with the number of its nodes."),
        row("POST", "operator/keyring", keyring::parse, "", "`keyring` write", "guide/security.md#replacing-a-key",
            "Gives a key to all nodes. Body: `{\"Key\": \"3lg9DxVfKNzI8O+IQ5Ek+Q==\"}`."),
        row("PUT", "operator/keyring", keyring::parse, "", "`keyring` write", "guide/security.md#replacing-a-key",
            "Makes all nodes encrypt with a key that they have. The body names it in the same way."),
        row("DELETE", "operator/keyring", keyring::parse, "", "`keyring` write", "guide/security.md#replacing-a-key",
            "Removes a key from all nodes. The body names it in the same way."),
        row("GET", "snapshot", server_tasks::save_snapshot, "dc stale consistent", "`acl` write", "guide/operating.md#backup-and-restore",
            "Returns all data of the servers as an archive."),
        row("PUT", "snapshot", server_tasks::restore_snapshot, "dc generation", "`acl` write", "guide/operating.md#backup-and-restore",
            "Replaces all data of the servers by the archive in the body."),
    ]),
    ("Access control", &[
        row("PUT", "acl/bootstrap", records::bootstrap, "", "", "guide/acl.md#the-first-token",
            "Creates the first management token, once."),
        row("PUT", "acl/token", records::create_token, "dc", "`acl` write", "guide/acl.md#tokens",
            "Creates a token. Body: `{\"Description\": \"app\", \"Policies\": [{\"Name\": \"app\"}]}`. There are also `Roles`, `ServiceIdentities`, \
             `NodeIdentities`, `Local`, `ExpirationTTL`, `ExpirationTime`, `AccessorID` and `SecretID`."),
        row("GET", "acl/token/self", records::own_token, "stale consistent index wait", "", "guide/acl.md#tokens",
            "Returns the token of the request."),
        row("GET", "acl/token/<accessor>", records::read_token, "stale consistent index wait", "`acl` read", "guide/acl.md#tokens",
            "Returns a token. Its secret needs `acl` write. 403 if there is none."),
        row("PUT", "acl/token/<accessor>/clone", records::clone_token, "", "`acl` write", "guide/acl.md#tokens",
            "Creates a token that may do the same. The body may have a `Description`."),
        row("PUT", "acl/token/<accessor>", records::update_token, "", "`acl` write", "guide/acl.md#tokens",
            "Replaces the description, policies, roles and identities of a token, and any rules of its own."),
        row("DELETE", "acl/token/<accessor>", records::delete_token, "", "`acl` write", "guide/acl.md#tokens",
            "Deletes a token."),
        row("GET", "acl/tokens", records::tokens, "stale consistent index wait policy role", "`acl` read", "guide/acl.md#tokens",
            "Lists all tokens, without their secrets."),
        row("PUT", "acl/policy", records::set_policy, "", "`acl` write", "guide/acl.md#policies-roles-and-identities",
            "Creates a policy. Body: `{\"Name\": \"app\", \"Rules\": \"…\"}`. There are also `Description` and `Datacenters`."),
        row("GET", "acl/policy/name/<name>", records::read_policy, "stale consistent index wait", "`acl` read", "guide/acl.md#policies-roles-and-identities",
            "Returns a policy by its name."),
        row("GET", "acl/policy/<ID>", records::read_policy, "stale consistent index wait", "`acl` read", "guide/acl.md#policies-roles-and-identities",
            "Returns a policy. 403 if there is none."),
        row("PUT", "acl/policy/<ID>", records::set_policy, "", "`acl` write", "guide/acl.md#policies-roles-and-identities",
            "Replaces a policy."),
        row("DELETE", "acl/policy/<ID>", records::delete_policy, "", "`acl` write", "guide/acl.md#policies-roles-and-identities",
            "Deletes a policy. Whatever is linked to it loses its rules."),
        row("GET", "acl/policies", records::policies, "stale consistent index wait", "`acl` read", "guide/acl.md#policies-roles-and-identities",
            "Lists all policies."),
        row("PUT", "acl/role", records::set_role, "", "`acl` write", "guide/acl.md#policies-roles-and-identities",
            "Creates a role. Body: `{\"Name\": \"team\", \"Policies\": [{\"Name\": \"app\"}]}`. There are also `Description` and identities."),
        row("GET", "acl/role/name/<name>", records::read_role, "stale consistent index wait", "`acl` read", "guide/acl.md#policies-roles-and-identities",
            "Returns a role by its name."),
        row("GET", "acl/role/<ID>", records::read_role, "stale consistent index wait", "`acl` read", "guide/acl.md#policies-roles-and-identities",
            "Returns a role. 404 if there is none."),
        row("PUT", "acl/role/<ID>", records::set_role, "", "`acl` write", "guide/acl.md#policies-roles-and-identities",
            "Replaces a role."),
        row("DELETE", "acl/role/<ID>", records::delete_role, "", "`acl` write", "guide/acl.md#policies-roles-and-identities",
            "Deletes a role. Whatever is linked to it loses its rules."),
        row("GET", "acl/roles", records::roles, "stale consistent index wait policy", "`acl` read", "guide/acl.md#policies-roles-and-identities",
            "Lists all roles."),
        row("PUT", "agent/token/<which>", agent::set_token, "", "`agent` write", "guide/acl.md#the-tokens-of-an-agent",
            "Sets the agent's token `default`, `agent`, `agent_recovery`, `replication`, `dns` or `config_file_service_registration`. Body: `{\"Token\": \"…\"}`."),
        row("POST", "acl/rules/translate", records::translate, "", "`acl` read", "guide/acl.md#tokens-of-consul-07",
            "Returns the rules in the body, those of a token, as the rules of a policy."),
        row("GET", "acl/rules/translate/<accessor>", records::translate_token, "stale consistent index wait", "`acl` read", "guide/acl.md#tokens-of-consul-07",
            "Returns a token's own rules as those of a policy."),
        row("GET", "acl/auth-methods", login::list, "stale consistent index wait", "`acl` read", "guide/acl.md",
            "Returns an empty list, as there are no auth methods."),
        row("PUT", "acl/auth-method", login::one, "", "`acl` write", "guide/acl.md",
            "Is refused."),
        row("GET, PUT, DELETE", "acl/auth-method/<name>", login::one, "", "`acl` read or write", "guide/acl.md",
            "Finds nothing, and changes nothing."),
        row("GET", "acl/binding-rules", login::list, "stale consistent index wait", "`acl` read", "guide/acl.md",
            "Returns an empty list, as there are no binding rules."),
        row("PUT", "acl/binding-rule", login::one, "", "`acl` write", "guide/acl.md",
            "Is refused."),
        row("GET, PUT, DELETE", "acl/binding-rule/<name>", login::one, "", "`acl` read or write", "guide/acl.md",
            "Finds nothing, and changes nothing."),
        row("POST", "acl/login", login::login, "", "", "guide/acl.md",
            "Is refused, as there are no auth methods."),
        row("POST", "acl/logout", login::logout, "", "", "guide/acl.md",
            "Is refused, as no token comes from a login."),
    ]),
    ("Tokens of Consul 0.7", &[
        row("PUT", "acl/create", acl::create, "", "`acl` write", "guide/acl.md#tokens-of-consul-07",
            "Creates a token, and returns its `ID`, which is the secret. Body: `{\"Name\": \"app\", \"Type\": \"client\", \
             \"Rules\": \"key \\\"app/\\\" { policy = \\\"write\\\" }\"}`."),
        row("PUT", "acl/update", acl::update, "", "`acl` write", "guide/acl.md#tokens-of-consul-07",
            "Replaces the name, type and rules of the token whose `ID` is in the body."),
        row("PUT", "acl/destroy/<ID>", acl::destroy, "", "`acl` write", "guide/acl.md#tokens-of-consul-07",
            "Deletes a token."),
        row("PUT", "acl/clone/<ID>", acl::clone, "", "`acl` write", "guide/acl.md",
            "Creates a token with the rules of this one, and returns its `ID`."),
        row("GET", "acl/info/<ID>", acl::info, "stale consistent index wait", "", "guide/acl.md",
            "Returns a token in a list, which is empty if there is none."),
        row("GET", "acl/list", acl::list, "stale consistent index wait", "`acl` write", "guide/acl.md",
            "Lists all tokens with their rules."),
        row("GET", "acl/replication", acl::replication, "dc", "", "guide/datacenters.md#tokens",
            "Says how far the tokens are copied, if another datacenter keeps them."),
    ]),
    ("What Lictor does not have", &[
        row("GET", "health/connect/<name>", mesh::mesh_health, "reads", "", "guide/consul.md#missing",
            "Returns an empty list, as no service is in a mesh."),
        row("GET", "catalog/connect/<name>", mesh::mesh_instances, "reads", "", "guide/consul.md#missing",
            "Returns an empty list, as no service is in a mesh."),
        row("GET", "health/ingress/<name>", mesh::mesh_health, "reads", "", "guide/consul.md#missing",
            "Returns an empty list, as there are no gateways."),
        row("GET", "catalog/gateway-services/<name>", mesh::mesh_instances, "reads", "", "guide/consul.md#missing",
            "Returns an empty list, as there are no gateways."),
        row("PUT", "config", mesh::mesh, "", "", "guide/consul.md#missing",
            "Is refused, as there is no service mesh."),
        row("GET, PUT, DELETE", "config/<kind>", mesh::mesh_configuration, "reads", "", "guide/consul.md#missing",
            "Finds no configuration entries, and refuses to change any."),
        row("GET, PUT, POST, DELETE", "connect/<any>", mesh::mesh, "", "", "guide/consul.md#missing",
            "Is refused, as there is no service mesh."),
        row("GET, PUT, POST, DELETE", "agent/connect/<any>", mesh::mesh, "", "", "guide/consul.md#missing",
            "Is refused, as there is no service mesh."),
        row("GET, PUT, POST, DELETE", "discovery-chain/<name>", mesh::mesh, "", "", "guide/consul.md#missing",
            "Is refused, as there is no service mesh."),
        row("GET, PUT, POST, DELETE", "peering/<any>", mesh::peering, "", "", "guide/consul.md#missing",
            "Is refused, as there is no peering."),
        row("GET, PUT, POST, DELETE", "peerings", mesh::peering, "", "", "guide/consul.md#missing",
            "Is refused, as there is no peering."),
    ]),
];

/// Result of a route lookup.
pub(crate) enum Found<'p> {
    /// The matching route, and the name at the end of the path.
    Route(&'static Route, &'p [u8]),
    /// A redirect to this path below `/v1/`. The request lacked the trailing slash that precedes the name.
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
                let fits = |route: &&Route| route.has(method) && name.ends_with(route.behind_name().as_bytes());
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
    unreachable!("each route is a row of the table")
}

#[cfg(test)]
pub(crate) mod tests {
    use std::cell::Cell;

    use bytes::Bytes;

    use super::*;
    use crate::form::{ApiCall, Parsed, Unparsed};
    use crate::params::Params;

    /// Parses a request such as `PUT kv/a?cas=1`. Returns the status and text of a refusal.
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
            _ => panic!("{request} is no call"),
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
    fn names_may_be_empty_and_have_slashes() {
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
                let name = if route.name.is_empty() { String::new() } else { format!("x{}", route.behind_name()) };
                let own = format!("{}{}|{name}", route.path, route.name);
                assert_eq!(found(method, &format!("/v1/{}{name}", route.path)), own, "{method}");
            }
        }
    }
}
