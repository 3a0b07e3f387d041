//! The description of every endpoint. The router, the check of parameters and the Rust client read it, and a test
//! generates `http.md` and `openapi.json` in `docs/reference` from it.
//!
//! A description has a summary, a name, the methods, the path, the parser in `http/api/src/endpoints/`, and those fields
//! of [`Route`] that are not empty. The name is also the operation's ID in generated clients, so it must not change.
//!
//! The router tries the routes in order, so the most frequently used come first. Routes with the same path must be
//! adjacent. A request with an unlisted method goes to the first route of its path. That route's parser decides whether
//! to reject the method, because Consul accepts any method on many routes.

#[macro_use]
mod description;

pub use description::{Outcome, Route, Variant};

/// The headers of a write that returns the stored object like a read.
const INDEX_HEADERS: &[&str] = &["X-Consul-Index", "X-Consul-KnownLeader", "X-Consul-LastContact"];

routes! {
    "Keys", page: "guide/keys.md" {
        /// Returns the key as a one-element list, with its `Value` in base64. With `?recurse`, returns all keys with
        /// the prefix `<key>`. Returns 404 if no key matches.
        READ_KEY = GET "kv/<key>" => kv::read,
            params: "reads recurse keys separator raw at limit after ttl", reply: "(Entry | string)[], text, bytes",
            errors: &[409, 410, 413, 414],
            headers: &["X-Lictor-Next-After", "X-Lictor-Store-Index", "X-Lictor-Applied"], needs: "`key:read`",
            also: &[Outcome { status: 404, reply: "empty", about: "No key matches." }];
        /// Stores the body as the key's value. Returns `false` if the condition of `?cas`, `?acquire` or `?release` is
        /// not met. With `?ttl`, the key is deleted after that time.
        WRITE_KEY = PUT "kv/<key>" => kv::put,
            params: "dc flags cas acquire release ttl", body: "bytes?", reply: "boolean", errors: &[414],
            headers: &["X-Lictor-Applied"], needs: "`key:write`", page: "guide/locks.md";
        /// Deletes the key. With `?recurse`, deletes all keys with the prefix `<key>`.
        DELETE_KEY = DELETE "kv/<key>" => kv::delete,
            params: "dc recurse cas purge", reply: "boolean", errors: &[409, 413, 414],
            headers: &["X-Lictor-Applied", "X-Lictor-Warning"], needs: "`key:write`";
        /// Applies a list of [operations](#transaction-verbs) atomically.
        APPLY_TRANSACTION = PUT "txn" => txn::apply,
            params: "dc stale consistent", body: "Operation[]", reply: "TransactionOutcome", errors: &[414],
            headers: &["X-Lictor-Warning"], needs: "depends on each operation", page: "guide/clients.md#transactions",
            also: &[Outcome {
                status: 409, reply: "TransactionOutcome", about: "An operation failed, so nothing was applied.",
            }];
    }

    "Sessions", page: "guide/locks.md" {
        /// Creates a [session](#session-fields) and returns its `ID`.
        CREATE_SESSION = PUT "session/create" => session::create,
            params: "dc", body: "SessionDefinition?", reply: "Created", needs: "`session:write`†";
        /// Restarts the session's TTL. Returns 404 if the session has ended.
        RENEW_SESSION = PUT "session/renew/<ID>" => session::renew,
            params: "dc", reply: "Session[]", errors: &[404], needs: "`session:write`†",
            page: "guide/locks.md#what-a-holder-should-do";
        /// Destroys the session, and releases or [deletes](#session-fields) its locked keys.
        DESTROY_SESSION = PUT "session/destroy/<ID>" => session::destroy,
            params: "dc", reply: "boolean", needs: "`session:write`†", page: "guide/locks.md#when-a-lock-is-lost";
        /// Returns the session as a one-element list, or an empty list if the session has ended.
        READ_SESSION = GET "session/info/<ID>" => session::info,
            params: "reads", reply: "Session[]", needs: "`session:read`†";
        /// Lists the sessions of a node.
        LIST_NODE_SESSIONS = GET "session/node/<node>" => session::of_node,
            params: "reads", reply: "Session[]", needs: "`session:read`†";
        /// Lists all sessions.
        LIST_SESSIONS = GET "session/list" => session::list,
            params: "reads", reply: "Session[]", needs: "`session:read`†";
    }

    "Health", page: "guide/services.md#checks" {
        /// Lists the instances of a service, each with its node and checks.
        READ_SERVICE_HEALTH = GET "health/service/<name>" => health::service,
            params: "reads cached passing tag near node-meta filter", reply: "ServiceHealth[]",
            needs: "`service:read` and `node:read`†", page: "guide/services.md";
        /// Lists the health checks of a service.
        LIST_SERVICE_CHECKS = GET "health/checks/<service>" => health::checks,
            params: "reads near node-meta filter", reply: "Check[]", needs: "`service:read` and `node:read`†";
        /// Lists the checks of a node and of its services.
        LIST_NODE_CHECKS = GET "health/node/<node>" => health::node,
            params: "reads filter", reply: "Check[]", needs: "`service:read` and `node:read`†";
        /// Lists the checks in the given state: `passing`, `warning` or `critical`. The state `any` lists all checks.
        LIST_CHECKS_IN_STATE = GET "health/state/<state>" => health::state,
            params: "reads near node-meta filter", reply: "Check[]", needs: "`service:read` and `node:read`†";
    }

    "Catalog", page: "guide/services.md" {
        /// Returns the names of all services, with their tags. `?filter` selects instances by the fields of
        /// `/v1/catalog/service`.
        LIST_SERVICES = GET "catalog/services" => catalog::services,
            params: "reads cached node-meta filter", reply: "map<string[]>",
            needs: "`service:read`. Selecting by more than names and tags also needs `node:read`†.";
        /// Lists the instances of a service, regardless of their health.
        LIST_INSTANCES = GET "catalog/service/<name>" => catalog::instances_of,
            params: "reads cached tag near node-meta filter", reply: "Instance[]",
            needs: "`service:read` and `node:read`†";
        /// Lists all nodes.
        LIST_NODES = GET "catalog/nodes" => catalog::all_nodes,
            params: "reads near node-meta filter", reply: "Node[]", needs: "`node:read`†",
            page: "guide/services.md#members-become-nodes";
        /// Returns a node with its services, or `null` if the node does not exist.
        READ_NODE = GET "catalog/node/<node>" => catalog::node,
            params: "reads filter", reply: "NodeServices | null", needs: "`service:read` and `node:read`†";
        /// Returns a node with its services. Unlike `/v1/catalog/node`, it returns the services as a list instead of a
        /// map.
        LIST_NODE_SERVICES = GET "catalog/node-services/<node>" => catalog::node_services,
            params: "reads filter", reply: "NodeServiceList", needs: "`service:read` and `node:read`†";
        /// Lists the names of all datacenters: the local datacenter first, then the others by increasing round-trip
        /// time.
        LIST_DATACENTERS = GET "catalog/datacenters" => catalog::datacenters,
            params: "cached", reply: "string[]", page: "guide/datacenters.md";
        /// Registers a [node](#catalog-fields) that runs no agent, optionally with a service and checks.
        REGISTER_NODE = PUT "catalog/register" => catalog::register,
            params: "dc", body: "Registration", reply: "boolean", needs: "`service:write` and `node:write`†";
        /// Removes a node with its services and checks. Body: `{"Node": "db1"}`. If the body has a `ServiceID` or
        /// `CheckID`, only that service or check is removed.
        DEREGISTER_NODE = PUT "catalog/deregister" => catalog::deregister,
            params: "dc", body: "Deregistration", reply: "boolean",
            needs: "`node:write`†. To remove only a service or its check, `service:write` is also sufficient.";
    }

    "Agent services and checks", page: "guide/services.md#checks" {
        /// Registers or updates a [service](#service-fields) on this agent.
        REGISTER_SERVICE = PUT "agent/service/register" => service::register,
            params: "replace-existing-checks", body: "ServiceDefinition", reply: "empty", needs: "`service:write`",
            page: "guide/services.md#registration";
        /// Changes the [tags, metadata or weights](#service-update-fields) of a service on this agent, and leaves its
        /// checks alone. Returns 404 if the service does not exist.
        UPDATE_SERVICE = PUT "agent/service-update/<ID>" => service::update,
            body: "ServiceUpdate", reply: "empty", errors: &[404], needs: "`service:write`†",
            page: "guide/services.md#updating-a-service";
        /// Removes a service and its checks.
        DEREGISTER_SERVICE = PUT "agent/service/deregister/<ID>" => service::deregister,
            reply: "empty", errors: &[404], needs: "`service:write`†", page: "guide/services.md#registration";
        /// `?enable=true` puts the service into maintenance mode by adding a critical check. `?enable=false` removes
        /// that check.
        SET_SERVICE_MAINTENANCE = PUT "agent/service/maintenance/<ID>" => service::maintain,
            params: "enable reason", required: &["enable"], reply: "empty", errors: &[404], needs: "`service:write`†";
        /// Returns one service with its `ContentHash`. With `?hash`, blocks until the service's hash differs from the
        /// given one.
        READ_LOCAL_SERVICE = GET "agent/service/<ID>" => service::read,
            params: "hash wait", reply: "LocalService", errors: &[404], headers: &["X-Consul-ContentHash"],
            needs: "`service:read`†", page: "guide/services.md";
        /// Returns the health of one service on this agent, including the service's checks and the node's checks. The
        /// HTTP status is 200 for passing, 429 for warning and 503 for critical. `?format=text` returns only the health
        /// status as one word.
        READ_LOCAL_HEALTH_BY_ID = GET "agent/health/service/id/<ID>" => agent::health::by_id,
            params: "format", reply: "LocalHealth, text", headers: &["X-Consul-Reason"], needs: "`service:read`†",
            also: &[
                Outcome { status: 404, reply: "LocalHealth, text", about: "The agent has no such service." },
                Outcome {
                    status: 429,
                    reply: "LocalHealth, text",
                    about: "A check warns, or without `X-Consul-Reason` the agent is overloaded.",
                },
                Outcome {
                    status: 503,
                    reply: "LocalHealth, text",
                    about: "A check is critical, or without `X-Consul-Reason` the agent is overloaded.",
                },
            ];
        /// Returns the health of all of this agent's services that have the given name. The least healthy service
        /// determines the HTTP status.
        READ_LOCAL_HEALTH_BY_NAME = GET "agent/health/service/name/<name>" => agent::health::by_name,
            params: "format", reply: "LocalHealth[], text", headers: &["X-Consul-Reason"], needs: "`service:read`†",
            also: &[
                Outcome { status: 404, reply: "LocalHealth[], text", about: "The agent has no such service." },
                Outcome {
                    status: 429,
                    reply: "LocalHealth[], text",
                    about: "A check warns, or without `X-Consul-Reason` the agent is overloaded.",
                },
                Outcome {
                    status: 503,
                    reply: "LocalHealth[], text",
                    about: "A check is critical, or without `X-Consul-Reason` the agent is overloaded.",
                },
            ];
        /// Returns the agent's services, keyed by ID.
        LIST_LOCAL_SERVICES = GET "agent/services" => service::list,
            params: "filter", reply: "map<LocalService>", needs: "`service:read`†", page: "guide/services.md";
        /// Sets a TTL check to `passing`.
        PASS_CHECK = PUT "agent/check/pass/<ID>" => check::pass,
            params: "note", reply: "empty", needs: "`service:write`† or `node:write`†";
        /// Sets a TTL check to `warning`.
        WARN_CHECK = PUT "agent/check/warn/<ID>" => check::warn,
            params: "note", reply: "empty", needs: "`service:write`† or `node:write`†";
        /// Sets a TTL check to `critical`.
        FAIL_CHECK = PUT "agent/check/fail/<ID>" => check::fail,
            params: "note", reply: "empty", needs: "`service:write`† or `node:write`†";
        /// Sets the status and output of a TTL check. Body: `{"Status": "passing", "Output": "all is well"}`.
        UPDATE_CHECK = PUT "agent/check/update/<ID>" => check::update,
            body: "CheckUpdate", reply: "empty", needs: "`service:write`† or `node:write`†";
        /// Adds a [check](#check-fields) to the node or to a service.
        REGISTER_CHECK = PUT "agent/check/register" => check::register,
            body: "SeparateCheck", reply: "empty", errors: &[404], needs: "`service:write`† or `node:write`†";
        /// Removes a check.
        DEREGISTER_CHECK = PUT "agent/check/deregister/<ID>" => check::deregister,
            reply: "empty", needs: "`service:write`† or `node:write`†";
        /// Returns the agent's checks, keyed by ID.
        LIST_LOCAL_CHECKS = GET "agent/checks" => check::list,
            params: "filter", reply: "map<Check>", needs: "`service:read` and `node:read`†";
    }

    "Agent", page: "guide/monitoring.md" {
        /// Returns the agent's configuration and statistics.
        READ_AGENT = GET "agent/self" => agent::own,
            reply: "Agent", needs: "`agent:read`†";
        /// Returns 200 if the agent is ready, and otherwise 503 with the reason as text.
        READ_READINESS = GET "agent/ready" => agent::ready::refuse,
            reply: "text", headers: &["X-Consul-Reason"], page: "guide/operating.md#readiness",
            also: &[Outcome { status: 503, reply: "text", about: "The agent is not ready." }];
        /// Returns the agent's metrics as JSON, or in the Prometheus text format with `?format=prometheus`.
        READ_METRICS = GET "agent/metrics" => server_tasks::metrics,
            params: "format", reply: "Metrics, text", errors: &[415], needs: "`agent:read`†";
        /// Returns information about the machine's memory, CPUs and disk.
        READ_HOST = GET "agent/host" => server_tasks::host,
            reply: "Host", needs: "`operator:read`", page: "guide/operating.md";
        /// Returns the agent's version as `HumanVersion` and its commit as `SHA`. Fields that were not set at build
        /// time are empty strings.
        READ_VERSION = GET "agent/version" => agent::version,
            reply: "Version", needs: "`agent:read`†", page: "guide/upgrading.md";
        /// Lists the members of the gossip pool. A member's `Status` is 1 if it is alive, 3 if it has left, and 4 if it
        /// has failed.
        LIST_MEMBERS = GET "agent/members" => agent::members,
            params: "wan all-tags filter", reply: "Member[]", needs: "`node:read`†", page: "internals/gossip.md";
        /// Tries a new TLS handshake with each agent of the datacenter, or with those whose names begin with `?node`.
        READ_TLS_STATUS = GET "agent/tls" => agent::tls::status,
            params: "node", reply: "TlsStatus", needs: "`agent:read` and `node:read`†",
            page: "reference/status.md#tls-status";
        /// Makes this agent join a cluster. `<address>` is the address of any agent in that cluster.
        JOIN = PUT "agent/join/<address>" => agent::join,
            params: "wan", reply: "empty", needs: "`agent:write`†", page: "guide/operating.md#starting-a-cluster";
        /// Marks a failed agent as having left, which removes its node from the catalog.
        FORCE_LEAVE = PUT "agent/force-leave/<node>" => agent::force_leave,
            params: "prune wan", reply: "empty",
            needs: "`operator:write` if `acl.enabled` is `true`, otherwise `agent:write`†",
            page: "guide/operating.md#stopping-an-agent";
        /// Makes this agent leave the cluster gracefully and stop.
        LEAVE = PUT "agent/leave" => agent::leave,
            reply: "empty", needs: "`agent:write`†", page: "guide/operating.md#stopping-an-agent";
        /// Reloads the agent's configuration files. The `RestartRequired` field of the response lists any changed
        /// settings that take effect only after a restart.
        RELOAD = PUT "agent/reload" => server_tasks::reload,
            needs: "`agent:write`†", page: "guide/operating.md#configuration",
            also: &[Outcome {
                status: 200, reply: "empty or JSON",
                about: "The body is empty, or an object whose list `RestartRequired` names the settings that need a \
                        restart.",
            }];
        /// `?enable=true` puts the node and all its services into maintenance mode by adding a critical check.
        /// `?enable=false` removes that check.
        SET_NODE_MAINTENANCE = PUT "agent/maintenance" => agent::maintain,
            params: "enable reason", required: &["enable"], reply: "empty", needs: "`node:write`†",
            page: "guide/services.md#checks";
        /// Streams the agent's log as text until the client closes the connection.
        STREAM_LOG = GET "agent/monitor" => server_tasks::monitor,
            params: "loglevel logjson", reply: "text", needs: "`agent:read`†";
        /// Returns the OpenAPI description of this API.
        READ_DESCRIPTION = GET "openapi.json" => openapi::refuse,
            reply: "object", page: "guide/clients.md#generate-a-client";
    }

    "Change streams", page: "guide/changes.md" {
        /// Sends the current state of the selected keys, prefixes and services, and then streams their changes. With
        /// `POST`, the body can select more keys, prefixes and services:
        /// `{"Keys": ["a"], "Prefixes": ["app/"], "Services": ["web"]}`.
        STREAM_CHANGES = GET | POST "changes" => changes::open,
            params: "dc stale consistent key prefix service cursor index heartbeat format",
            reply: "lines of ChangeEvent, events", needs: "`key:read`, `service:read` and `node:read`†",
            variants: &[Variant {
                method: "POST", id: "STREAM_SELECTED_CHANGES", body: "ChangeSelectors?",
                reply: "lines of ChangeEvent, events", errors: &[],
            }];
    }

    "Key history", page: "guide/keys.md#history" {
        /// Lists the prefixes for which history is enabled, with their retention limits and their current size.
        LIST_HISTORY_PREFIXES = GET "history/prefixes" => history::prefixes,
            params: "dc stale consistent", reply: "HistoryPrefix[]", headers: &["X-Consul-Index"],
            needs: "`key:read` or `operator:read`";
        /// Enables history for a prefix, or replaces its retention limits. The optional body sets the limits. The
        /// defaults are `{"MaxVersions": 20, "MaxAge": "720h", "MaxBytes": 67108864}`.
        ENABLE_HISTORY = PUT "history/prefix/<prefix>" => history::enable,
            params: "dc", body: "HistoryLimits?", reply: "boolean", errors: &[414],
            needs: "`operator:write` and `key:write`";
        /// Disables history for a prefix and discards the earlier versions of its keys. Returns `false` if the prefix
        /// had no history.
        DISABLE_HISTORY = DELETE "history/prefix/<prefix>" => history::disable,
            params: "dc", reply: "boolean", needs: "`operator:write` and `key:write`";
        /// Lists the versions of a key, newest first. With `?recurse`, lists the versions of all keys under the prefix
        /// `<key>`, omitting keys with no recorded change.
        LIST_VERSIONS = GET "history/kv/<key>" => history::versions,
            params: "dc stale consistent recurse limit cursor", reply: "KeyHistory", errors: &[409, 410],
            headers: &["X-Consul-Index"], needs: "`key:read`. Seeing the writer's `AccessorID` also needs `acl:read`.";
        /// Discards the earlier versions of a key or prefix. With `?delete`, also deletes the keys themselves, in the
        /// same atomic write.
        PURGE_HISTORY = DELETE "history/kv/<key>" => history::purge,
            params: "dc recurse cas delete", reply: "boolean", errors: &[409], headers: &["X-Lictor-Applied"],
            needs: "`key:write`";
        /// Lists the keys whose existence, value or flags differ between the indexes `?from` and `?to`.
        READ_DIFF = GET "history/diff/<key>" => history::diff,
            params: "dc stale consistent recurse from to limit cursor", required: &["from"], reply: "Diff",
            errors: &[409, 410], headers: &["X-Consul-Index"], needs: "`key:read`";
        /// Rolls back a key or prefix to its state at the index `?to`, in one atomic write. If any selected key has
        /// changed after the index given in `?cas`, nothing is written, and the response's `Applied` field is `false`.
        ROLL_BACK = PUT "history/rollback/<key>" => history::rollback,
            params: "dc recurse to cas", required: &["to"], reply: "Rollback", errors: &[409, 410, 413],
            needs: "`key:read` for every key under the prefix, and `key:write` for each key that changes";
    }

    "Events", page: "guide/exec.md#user-events" {
        /// Sends an event to all agents, or to the agents that match the parameters. The body is the event's payload.
        FIRE_EVENT = PUT "event/fire/<name>" => event::fire,
            params: "dc node service tag", body: "bytes?", reply: "Event", needs: "`event:write`";
        /// Lists the latest events that the agent has received, up to 256.
        LIST_EVENTS = GET "event/list" => event::latest,
            params: "name node service tag index wait", reply: "Event[]", needs: "`event:read`†";
    }

    "Remote execution", page: "internals/features.md" {
        /// Lists the last 64 finished jobs that were started through this agent.
        LIST_JOBS = GET "exec" => server_tasks::list_jobs,
            reply: "FinishedJob[]", needs: "`exec:read`", page: "guide/exec.md";
        /// Starts a [job](#job-fields) that runs a command on many nodes, and streams its [events](#job-events).
        START_JOB = PUT "exec" => server_tasks::start_job,
            params: "dc stale", body: "Job", reply: "lines of JobEvent",
            needs: "`exec:write`, `key:write` for the prefix `_rexec`, and `event:write` for the event `_rexec`",
            page: "guide/exec.md";
        /// Closes a job's output stream. The three `exec/output` endpoints are only for programs that coordinate a job
        /// themselves, as `lictor exec` does. `<session>` is the ID of the session that the program created for the
        /// job.
        CLOSE_OUTPUT = DELETE "exec/output/<session>" => exec::output::close,
            params: "prefix", reply: "boolean", errors: &[404], needs: "`key:write`";
        /// Acknowledges the output received so far and waits for more. Body:
        /// `{"Nodes": [{"Node": "web1", "Taken": 20, "Have": 25}]}`. Each node sends its output in numbered chunks. In
        /// this example, the caller has received all chunks of `web1` before number 25 (`Have`), and has finished
        /// processing those before number 20 (`Taken`).
        COLLECT_OUTPUT = POST "exec/output/<session>" => exec::output::collect,
            params: "prefix wait", body: "OutputProgress", reply: "OutputChunk[]", errors: &[404], needs: "`key:write`";
        /// Opens a stream over which a job's nodes send the command's output to this agent. Returns the address to
        /// which the nodes must send their output.
        OPEN_OUTPUT = PUT "exec/output/<session>" => exec::output::open,
            params: "prefix", reply: "OutputInbox", errors: &[404], needs: "`key:write`";
    }

    "Prepared queries", page: "guide/services.md#prepared-queries" {
        /// Lists all prepared queries.
        LIST_QUERIES = GET "query" => query::list,
            params: "reads", reply: "Query[]", needs: "`query:read`";
        /// Creates a [prepared query](#query-fields) and returns its `ID`.
        CREATE_QUERY = POST "query" => query::create,
            params: "dc", body: "QueryDefinition", reply: "Created", needs: "`query:write`";
        /// Executes the query with this name or ID and returns the matching service instances.
        EXECUTE_QUERY = GET "query/<name>/execute" => query::execute,
            params: "dc stale consistent cached limit near", reply: "QueryResult", errors: &[404],
            headers: &["X-Consul-Index", "X-Lictor-Warning"], needs: "`service:read` and `node:read`†";
        /// Returns the definition of the prepared query that matches this name. If the query is a template, its
        /// variables are filled in for this name.
        EXPLAIN_QUERY = GET "query/<name>/explain" => query::explain,
            params: "dc stale consistent", reply: "QueryExplanation", errors: &[404], needs: "`query:read`";
        /// Returns the query as a one-element list, or 404 if it does not exist.
        READ_QUERY = GET "query/<ID>" => query::read,
            params: "reads", reply: "Query[]", errors: &[404], needs: "`query:read`";
        /// Replaces a query. The body has the same format as for `POST /v1/query`.
        UPDATE_QUERY = PUT "query/<ID>" => query::update,
            params: "dc", body: "QueryDefinition", reply: "empty", needs: "`query:write`";
        /// Deletes a query.
        DELETE_QUERY = DELETE "query/<ID>" => query::delete,
            params: "dc", reply: "empty", needs: "`query:write`";
    }

    "Network coordinates", page: "internals/gossip.md" {
        /// Returns the network coordinates of the servers in all datacenters. The distance between two coordinates
        /// estimates the round-trip time in seconds.
        LIST_DATACENTER_COORDINATES = GET "coordinate/datacenters" => coordinate::of_datacenters,
            reply: "DatacenterCoordinates[]";
        /// Returns the node's coordinate as a one-element list, or 404 if the node has no coordinate.
        READ_COORDINATE = GET "coordinate/node/<node>" => coordinate::of_node,
            params: "reads", reply: "NodeCoordinate[]", needs: "`node:read`†",
            also: &[Outcome { status: 404, reply: "empty", about: "The node has no coordinate." }];
        /// Sets the coordinate of a node that has no agent. Body: `{"Node": "db1", "Coord": {"Vec": […]}}`.
        UPDATE_COORDINATE = PUT "coordinate/update" => coordinate::update,
            params: "dc", body: "NodeCoordinate", reply: "empty", needs: "`node:write`†";
        /// Returns the coordinates of all nodes.
        LIST_COORDINATES = GET "coordinate/nodes" => coordinate::of_nodes,
            params: "reads", reply: "NodeCoordinate[]", needs: "`node:read`†";
    }

    "Servers", page: "guide/security.md#replacing-a-key" {
        /// Returns the leader's address, or `""` if there is no leader.
        READ_LEADER = GET "status/leader" => status::ask_leader,
            params: "dc", reply: "string", page: "guide/monitoring.md";
        /// Lists the addresses of the servers.
        LIST_PEERS = GET "status/peers" => status::ask_peers,
            params: "dc", reply: "string[]", page: "internals/raft.md#membership-changes";
        /// Lists the servers with their IDs, and shows which server is the leader and which servers are voters.
        READ_RAFT_CONFIGURATION = GET "operator/raft/configuration" => operator::raft_configuration,
            params: "dc stale consistent", reply: "RaftConfiguration", needs: "`operator:read`",
            page: "internals/raft.md#membership-changes";
        /// Removes a permanently failed server from the raft configuration. Identify the server with `?address` or
        /// `?id`.
        REMOVE_PEER = DELETE "operator/raft/peer" => operator::remove_peer,
            params: "dc address id", reply: "empty", needs: "`operator:write`",
            page: "internals/raft.md#membership-changes";
        /// Transfers leadership to another server. `?id` selects the new leader.
        TRANSFER_LEADERSHIP = POST | PUT "operator/raft/transfer-leader" => operator::transfer_leader,
            params: "dc id", reply: "Transfer", needs: "`operator:write`",
            page: "guide/operating.md#leadership-transfer";
        /// Returns the autopilot configuration.
        READ_AUTOPILOT = GET "operator/autopilot/configuration" => operator::autopilot,
            params: "dc stale consistent", reply: "Autopilot", needs: "`operator:read`",
            page: "guide/operating.md#autopilot";
        /// Replaces the autopilot configuration. Body: `{"CleanupDeadServers": true}`. Omitted fields are reset to
        /// their defaults.
        SET_AUTOPILOT = PUT "operator/autopilot/configuration" => operator::set_autopilot,
            params: "dc cas", body: "AutopilotSettings", reply: "boolean", needs: "`operator:write`",
            page: "guide/operating.md#autopilot";
        /// Returns the number of nodes, services and service instances.
        READ_USAGE = GET "operator/usage" => operator::usage,
            params: "dc stale consistent", reply: "Usage", headers: &["X-Consul-Index"], needs: "`operator:read`",
            page: "guide/operating.md";
        /// Returns the callers that cause the most load on the leader, or on the server with this `?id`. Token
        /// accessors need `acl:read`, and node names `node:read`.
        READ_LOAD = GET "operator/top" => operator::top,
            params: "dc stale consistent id", reply: "Load", needs: "`operator:read`",
            page: "guide/monitoring.md#finding-the-source-of-load";
        /// Returns the sizes of the `?limit` (20) largest folders and keys below `?prefix`. With `operator:read`, also
        /// returns the sizes of all tables and the quota.
        READ_STORAGE = GET "operator/storage" => operator::storage,
            params: "dc stale consistent prefix limit", reply: "Storage", headers: &["X-Consul-Index"],
            needs: "`key:read` filters the keys", page: "guide/monitoring.md#finding-what-fills-the-store";
        /// Reports in `Filtered` whether the token's rules can hide nodes or services.
        READ_VISIBILITY = GET "operator/visibility" => operator::visibility,
            params: "dc stale consistent", reply: "Visibility", page: "guide/monitoring.md";
        /// Returns the recent elections, health changes, locks and jobs that the answering server has recorded.
        READ_ACTIVITY = GET "operator/activity" => activity::read,
            params: "dc stale consistent", reply: "Activity", needs: "the permission to read an event's objects",
            page: "guide/troubleshooting.md#a-failing-service";
        /// Lists the locked keys below `?prefix` with their holders and ages, and the keys in a lock delay.
        LIST_LOCKS = GET "operator/locks" => locks::list,
            params: "dc stale consistent prefix", reply: "LockReport",
            headers: INDEX_HEADERS, needs: "`key:read` filters the keys, and `session:read`† their holders",
            page: "guide/troubleshooting.md#a-stuck-lock";
        /// Returns the health of the servers, keyed by ID. The HTTP status is 200 even if a server is unhealthy.
        READ_AUTOPILOT_STATE = GET "operator/autopilot/state" => operator::state,
            params: "dc", reply: "AutopilotState", needs: "`operator:read`", page: "guide/operating.md";
        /// Reports which servers are healthy and how many server failures the cluster can tolerate. The HTTP status is
        /// 429 if any server is unhealthy.
        READ_CLUSTER_HEALTH = GET "operator/autopilot/health" => operator::health,
            params: "dc", reply: "ClusterHealth", needs: "`operator:read`", page: "guide/operating.md#autopilot",
            also: &[Outcome {
                status: 429, reply: "ClusterHealth, text",
                about: "A server is unhealthy (JSON), or the agent is overloaded (text).",
            }];
        /// Lists the gossip encryption keys, each with the number of nodes that have it.
        LIST_GOSSIP_KEYS = GET "operator/keyring" => keyring::parse,
            params: "local-only", reply: "Keyring[]", needs: "`keyring:read`";
        /// Installs a gossip encryption key on all nodes. Body: `{"Key": "3lg9DxVfKNzI8O+IQ5Ek+Q=="}`.
        INSTALL_GOSSIP_KEY = POST "operator/keyring" => keyring::parse,
            body: "GossipKey", reply: "empty", needs: "`keyring:write`";
        /// Makes an installed key the primary key, which all nodes then use to encrypt messages. The body is the same
        /// as for `POST /v1/operator/keyring`.
        USE_GOSSIP_KEY = PUT "operator/keyring" => keyring::parse,
            body: "GossipKey", reply: "empty", needs: "`keyring:write`";
        /// Removes a gossip encryption key from all nodes. The body is the same as for `POST /v1/operator/keyring`.
        REMOVE_GOSSIP_KEY = DELETE "operator/keyring" => keyring::parse,
            body: "GossipKey", reply: "empty", needs: "`keyring:write`";
        /// Returns a snapshot of the servers' state as an archive.
        SAVE_SNAPSHOT = GET "snapshot" => server_tasks::save_snapshot,
            params: "dc stale consistent", reply: "gzip", headers: &["X-Consul-Index"], needs: "`acl:write`",
            page: "guide/recovery.md#backup-and-restore";
        /// Replaces the servers' state with the snapshot archive in the body.
        RESTORE_SNAPSHOT = PUT "snapshot" => server_tasks::restore_snapshot,
            params: "dc generation force from-datacenter", body: "bytes", reply: "empty", needs: "`acl:write`",
            page: "guide/recovery.md#backup-and-restore";
    }

    "Access control", page: "guide/acl.md#policies-roles-and-identities" {
        /// Creates the first management token, which has all permissions. This request succeeds only once.
        BOOTSTRAP = PUT "acl/bootstrap" => records::bootstrap,
            body: "Bootstrap?", reply: "Token", headers: INDEX_HEADERS, page: "guide/acl.md#the-first-token";
        /// Creates a [token](#acl-fields).
        CREATE_TOKEN = PUT "acl/token" => records::create_token,
            params: "dc", body: "TokenDefinition", reply: "Token", headers: INDEX_HEADERS, needs: "`acl:write`",
            page: "guide/acl.md#tokens";
        /// Returns the details of the token that was sent with the request.
        READ_OWN_TOKEN = GET "acl/token/self" => records::own_token,
            params: "dc stale consistent index wait", reply: "Token", page: "guide/acl.md#tokens";
        /// Reports whether the request's token, or the token with this `?accessor`, has a `?permission` for `?name`, and
        /// by which rule.
        CHECK_ACCESS = GET "acl/check" => acl::check::parse,
            params: "dc stale consistent permission name accessor", required: &["permission"], reply: "AccessDecision",
            needs: "`acl:read` for another token", page: "guide/troubleshooting.md#a-denied-request";
        /// Returns a token, or 403 if it does not exist. The response includes the token's secret only if the caller
        /// has the `acl:write` permission. `?expanded` adds the linked roles and policies, and with `agent:read` the
        /// agent's default and down policy.
        READ_TOKEN = GET "acl/token/<accessor>" => records::read_token,
            params: "dc stale consistent index wait expanded", reply: "ExpandedToken", headers: &["X-Lictor-Warning"],
            needs: "`acl:read`", page: "guide/acl.md#tokens";
        /// Creates a token with the same permissions as the given token. The body may contain a `Description`.
        CLONE_TOKEN = PUT "acl/token/<accessor>/clone" => records::clone_token,
            params: "dc", body: "TokenClone?", reply: "Token", errors: &[404], headers: INDEX_HEADERS,
            needs: "`acl:write`", page: "guide/acl.md#tokens";
        /// Replaces a token's description, policies, roles, identities and inline rules.
        UPDATE_TOKEN = PUT "acl/token/<accessor>" => records::update_token,
            params: "dc", body: "TokenDefinition", reply: "Token", headers: INDEX_HEADERS, needs: "`acl:write`",
            page: "guide/acl.md#tokens";
        /// Deletes a token.
        DELETE_TOKEN = DELETE "acl/token/<accessor>" => records::delete_token,
            params: "dc", reply: "boolean", needs: "`acl:write`", page: "guide/acl.md#tokens";
        /// Lists all tokens, without their secrets.
        LIST_TOKENS = GET "acl/tokens" => records::tokens,
            params: "dc stale consistent index wait policy role authmethod servicename", reply: "ListedToken[]",
            needs: "`acl:read`", page: "guide/acl.md#tokens";
        /// Creates a [policy](#acl-fields).
        CREATE_POLICY = PUT "acl/policy" => records::set_policy,
            body: "PolicyDefinition", reply: "Policy",
            headers: &["X-Consul-Index", "X-Consul-KnownLeader", "X-Consul-LastContact", "X-Lictor-Warning"],
            needs: "`acl:write`";
        /// Returns a policy by its name.
        READ_POLICY_BY_NAME = GET "acl/policy/name/<name>" => records::read_policy,
            params: "stale consistent index wait", reply: "Policy", needs: "`acl:read`";
        /// Returns a policy, or 403 if it does not exist.
        READ_POLICY = GET "acl/policy/<ID>" => records::read_policy,
            params: "stale consistent index wait", reply: "Policy", needs: "`acl:read`";
        /// Replaces a policy.
        UPDATE_POLICY = PUT "acl/policy/<ID>" => records::set_policy,
            body: "PolicyDefinition", reply: "Policy",
            headers: &["X-Consul-Index", "X-Consul-KnownLeader", "X-Consul-LastContact", "X-Lictor-Warning"],
            needs: "`acl:write`";
        /// Deletes a policy. Tokens and roles that link to the policy lose its rules.
        DELETE_POLICY = DELETE "acl/policy/<ID>" => records::delete_policy,
            reply: "boolean", needs: "`acl:write`";
        /// Lists all policies.
        LIST_POLICIES = GET "acl/policies" => records::policies,
            params: "stale consistent index wait", reply: "ListedPolicy[]", needs: "`acl:read`";
        /// Creates a [role](#acl-fields).
        CREATE_ROLE = PUT "acl/role" => records::set_role,
            body: "RoleDefinition", reply: "Role", headers: INDEX_HEADERS, needs: "`acl:write`";
        /// Returns a role by its name.
        READ_ROLE_BY_NAME = GET "acl/role/name/<name>" => records::read_role,
            params: "stale consistent index wait", reply: "Role", needs: "`acl:read`",
            also: &[Outcome { status: 404, reply: "empty", about: "The role does not exist." }];
        /// Returns a role, or 404 if it does not exist.
        READ_ROLE = GET "acl/role/<ID>" => records::read_role,
            params: "stale consistent index wait", reply: "Role", needs: "`acl:read`",
            also: &[Outcome { status: 404, reply: "empty", about: "The role does not exist." }];
        /// Replaces a role.
        UPDATE_ROLE = PUT "acl/role/<ID>" => records::set_role,
            body: "RoleDefinition", reply: "Role", headers: INDEX_HEADERS, needs: "`acl:write`";
        /// Deletes a role. Tokens that link to the role lose its permissions.
        DELETE_ROLE = DELETE "acl/role/<ID>" => records::delete_role,
            reply: "boolean", needs: "`acl:write`";
        /// Lists all roles.
        LIST_ROLES = GET "acl/roles" => records::roles,
            params: "stale consistent index wait policy", reply: "Role[]", needs: "`acl:read`";
        /// Sets one of the agent's tokens. `<which>` is `default`, `agent`, `agent_recovery`, `replication`, `dns` or
        /// `config_file_service_registration`. Body: `{"Token": "…"}`.
        SET_AGENT_TOKEN = PUT "agent/token/<which>" => agent::set_token,
            body: "AgentToken", reply: "empty", errors: &[401, 404], needs: "`agent:write`",
            page: "guide/acl.md#the-tokens-of-an-agent";
        /// Translates the rules in the body from the syntax of legacy (Consul 0.7) tokens into the syntax of policies.
        TRANSLATE_RULES = POST "acl/rules/translate" => records::translate,
            body: "bytes", reply: "text", needs: "`acl:read`", page: "guide/acl.md#tokens-of-consul-07";
        /// Returns the inline rules of a legacy token, translated into the syntax of policies.
        TRANSLATE_TOKEN_RULES = GET "acl/rules/translate/<accessor>" => records::translate_token,
            params: "stale consistent index wait", reply: "text", needs: "`acl:read`",
            page: "guide/acl.md#tokens-of-consul-07";
        /// Lists the auth methods, without their `Config`.
        LIST_AUTH_METHODS = GET "acl/auth-methods" => login::methods,
            params: "dc stale consistent index wait", reply: "ListedAuthMethod[]", needs: "`acl:read`",
            page: "guide/login.md";
        /// Creates or replaces an [auth method](#acl-fields).
        CREATE_AUTH_METHOD = PUT "acl/auth-method" => login::set_method,
            params: "dc", body: "AuthMethodDefinition", reply: "AuthMethod", headers: INDEX_HEADERS,
            needs: "`acl:write`", page: "guide/login.md";
        /// Returns an auth method, or 404 if it does not exist.
        READ_AUTH_METHOD = GET "acl/auth-method/<name>" => login::read_method,
            params: "dc stale consistent index wait", reply: "AuthMethod", needs: "`acl:read`", page: "guide/login.md",
            also: &[Outcome { status: 404, reply: "empty", about: "The auth method does not exist." }];
        /// Creates or replaces the auth method with this name.
        UPDATE_AUTH_METHOD = PUT "acl/auth-method/<name>" => login::set_method,
            params: "dc", body: "AuthMethodDefinition", reply: "AuthMethod", headers: INDEX_HEADERS,
            needs: "`acl:write`", page: "guide/login.md";
        /// Deletes an auth method, its binding rules, and the tokens that were created by logging in with it.
        DELETE_AUTH_METHOD = DELETE "acl/auth-method/<name>" => login::delete_method,
            params: "dc", reply: "boolean", needs: "`acl:write`", page: "guide/login.md";
        /// Lists the binding rules, which turn a JWT's claims into permissions.
        LIST_BINDING_RULES = GET "acl/binding-rules" => login::rules,
            params: "dc stale consistent index wait authmethod", reply: "BindingRule[]", needs: "`acl:read`",
            page: "guide/login.md";
        /// Creates a [binding rule](#acl-fields).
        CREATE_BINDING_RULE = PUT "acl/binding-rule" => login::set_rule,
            params: "dc", body: "BindingRuleDefinition", reply: "BindingRule", headers: INDEX_HEADERS,
            needs: "`acl:write`", page: "guide/login.md";
        /// Returns a binding rule, or 404 if it does not exist.
        READ_BINDING_RULE = GET "acl/binding-rule/<ID>" => login::read_rule,
            params: "dc stale consistent index wait", reply: "BindingRule", needs: "`acl:read`", page: "guide/login.md",
            also: &[Outcome { status: 404, reply: "empty", about: "The binding rule does not exist." }];
        /// Replaces a binding rule.
        UPDATE_BINDING_RULE = PUT "acl/binding-rule/<ID>" => login::set_rule,
            params: "dc", body: "BindingRuleDefinition", reply: "BindingRule", headers: INDEX_HEADERS,
            needs: "`acl:write`", page: "guide/login.md";
        /// Deletes a binding rule. Existing tokens keep their permissions.
        DELETE_BINDING_RULE = DELETE "acl/binding-rule/<ID>" => login::delete_rule,
            params: "dc", reply: "boolean", needs: "`acl:write`", page: "guide/login.md";
        /// Exchanges a JWT for a new token. The body has `AuthMethod` and `BearerToken`, and optionally `Meta`.
        LOG_IN = POST "acl/login" => login::login,
            params: "dc", body: "Login", reply: "Token", headers: INDEX_HEADERS, page: "guide/login.md";
        /// Deletes the token that was sent with the request. The token must have been created by `POST /v1/acl/login`.
        LOG_OUT = POST "acl/logout" => login::logout,
            params: "dc", reply: "boolean", page: "guide/login.md";
    }

    "Enrollment", page: "guide/enrollment.md" {
        /// Creates a [join token](#enrollment-fields). Only this response contains the token's text.
        CREATE_JOIN_TOKEN = PUT "acl/join-token" => enrollment::create_token,
            params: "dc", body: "JoinTokenDefinition?", reply: "CreatedJoinToken", errors: &[409], needs: "`acl:write`";
        /// Lists the join tokens, without their secrets.
        LIST_JOIN_TOKENS = GET "acl/join-tokens" => enrollment::tokens,
            params: "dc", reply: "JoinToken[]", errors: &[409], needs: "`acl:read`";
        /// Deletes a join token. The machines that it has enrolled stay enrolled.
        DELETE_JOIN_TOKEN = DELETE "acl/join-token/<ID>" => enrollment::delete_token,
            params: "dc", reply: "boolean", errors: &[404, 409], needs: "`acl:write`";
        /// Returns the CAs, the enrolled machines and the [progress of a rotation](#enrollment-state).
        READ_ENROLLMENT = GET "operator/enrollment" => enrollment::state,
            params: "dc", reply: "EnrollmentState", errors: &[409], needs: "`acl:read`";
        /// Takes one [step](#enrollment-fields) of a CA rotation. Returns 409 while an obstacle remains, or if the
        /// generation has changed. Only a server of the datacenter accepts the step `begin`.
        ROTATE_CA = PUT "operator/enrollment/rotate" => enrollment::rotate,
            params: "dc", body: "RotationStep", reply: "Authorities", errors: &[409], needs: "`acl:write`",
            page: "guide/enrollment.md#rotating-the-ca";
    }

    "Legacy tokens (Consul 0.7)", page: "guide/acl.md#tokens-of-consul-07" {
        /// Creates a token, and returns its `ID`. In the legacy API, a token's `ID` is its secret. Body:
        /// `{"Name": "app", "Type": "client", "Rules": "key \"app/\" { policy = \"write\" }"}`.
        CREATE_LEGACY_TOKEN = PUT "acl/create" => acl::create,
            body: "LegacyTokenDefinition?", reply: "Created", needs: "`acl:write`";
        /// Replaces the name, type and rules of the token whose `ID` is in the body.
        UPDATE_LEGACY_TOKEN = PUT "acl/update" => acl::update,
            body: "LegacyTokenDefinition", reply: "Created", needs: "`acl:write`";
        /// Deletes a token.
        DELETE_LEGACY_TOKEN = PUT "acl/destroy/<ID>" => acl::destroy,
            reply: "boolean", needs: "`acl:write`";
        /// Creates a token with the same rules as the given token, and returns the new `ID`.
        CLONE_LEGACY_TOKEN = PUT "acl/clone/<ID>" => acl::clone,
            reply: "Created", errors: &[404], headers: INDEX_HEADERS, needs: "`acl:write`", page: "guide/acl.md";
        /// Returns the token as a one-element list, or an empty list if it does not exist.
        READ_LEGACY_TOKEN = GET "acl/info/<ID>" => acl::info,
            params: "stale consistent index wait", reply: "LegacyToken[]", page: "guide/acl.md";
        /// Lists all tokens with their rules.
        LIST_LEGACY_TOKENS = GET "acl/list" => acl::list,
            params: "stale consistent index wait", reply: "LegacyToken[]", needs: "`acl:write`", page: "guide/acl.md";
        /// Returns the status of token replication.
        READ_REPLICATION = GET "acl/replication" => acl::replication,
            params: "dc", reply: "Replication", page: "guide/datacenters.md#tokens";
    }

    "Unsupported features", page: "guide/consul.md#missing" {
        /// Returns an empty list, because Lictor has no service mesh.
        READ_MESH_HEALTH = GET "health/connect/<name>" => mesh::mesh_health,
            params: "reads filter", reply: "ServiceHealth[]";
        /// Returns an empty list, because Lictor has no service mesh.
        LIST_MESH_INSTANCES = GET "catalog/connect/<name>" => mesh::mesh_instances,
            params: "reads filter", reply: "Instance[]";
        /// Returns an empty list, because Lictor has no gateways.
        READ_INGRESS_HEALTH = GET "health/ingress/<name>" => mesh::mesh_health,
            params: "reads filter", reply: "ServiceHealth[]";
        /// Returns an empty list, because Lictor has no gateways.
        LIST_GATEWAY_SERVICES = GET "catalog/gateway-services/<name>" => mesh::mesh_instances,
            params: "reads", reply: "object[]";
        /// Always fails, because Lictor has no service mesh.
        WRITE_CONFIG_ENTRY = PUT "config" => mesh::mesh;
        /// Reads return nothing and writes fail, because Lictor does not implement Consul's configuration entries.
        CONFIG_ENTRY = GET | PUT | DELETE "config/<kind>" => mesh::mesh_configuration,
            params: "reads",
            variants: &[Variant {
                method: "GET", id: "LIST_CONFIG_ENTRIES", body: "", reply: "object[]", errors: &[404],
            }];
        /// Always fails, because Lictor has no service mesh.
        CONNECT = GET | PUT | POST | DELETE "connect/<any>" => mesh::mesh;
        /// Always fails, because Lictor has no service mesh.
        AGENT_CONNECT = GET | PUT | POST | DELETE "agent/connect/<any>" => mesh::mesh;
        /// Always fails, because Lictor has no service mesh.
        DISCOVERY_CHAIN = GET | PUT | POST | DELETE "discovery-chain/<name>" => mesh::mesh;
        /// Always fails, because Lictor has no cluster peering.
        PEERING = GET | PUT | POST | DELETE "peering/<any>" => mesh::peering;
        /// Always fails, because Lictor has no cluster peering.
        PEERINGS = GET | PUT | POST | DELETE "peerings" => mesh::peering;
    }
}
