//! Maps a request to the paths of the objects that it reaches. The API, change streams, remote execution and the web UI
//! all apply `http_config.block_endpoints` through this mapping.

use lictor_core::api::acl::{Change, Query};
use lictor_core::api::activity::{Event, Subject};
use lictor_core::api::changes::Selection;
use lictor_core::api::history::Scope;
use lictor_core::api::txn::{KvOp, Op, Verb};
use lictor_core::api::{
    Request, acl, agent, catalog, event, exec, health, history, kv, operator, prepared, session, status,
};
use lictor_core::exec::coordinator::Options;
use lictor_core::exec::layout::{CommandSpec, EVENT, JobPath, named_event, named_prefix};
use lictor_core::id::SessionId;
use uuid::Uuid;

use super::{BLOCKED, KEYS, Restrictions};
use crate::response::Refusal;

impl Restrictions {
    /// Returns whether `request` can reach an object whose path is blocked. A request without a known path counts as
    /// blocked, so that a new feature cannot bypass the setting.
    #[must_use]
    pub fn blocks_request(&self, request: &Request) -> bool {
        match request {
            _ if self.blocked.is_empty() => false,
            Request::Kv(request) => self.blocks_kv(request),
            // The UI's clock sends an empty transaction, which reads only the index.
            Request::Txn(txn) if txn.ops.is_empty() => self.blocks_name("", b""),
            Request::Txn(txn) => {
                let blocks = |op: &KvOp| self.blocks_operation(op);
                self.blocks_name("txn", b"") || txn.ops.iter().any(|op| op.on_key().is_none_or(blocks))
            }
            Request::History(request) => self.blocks_history(request),
            Request::Changes(stream) => self.blocks_selection(&stream.selection),
            Request::Exec(
                exec::Request::Open { prefix, session }
                | exec::Request::Collect { prefix, session, .. }
                | exec::Request::Close { prefix, session },
            ) => self.blocks_folder(JobPath::new(prefix, *session).root().as_bytes()),
            Request::Event(event::Request::Fire(event)) => self.blocks_firing(&event.name),
            Request::Acl(request) => acl_path(request).is_none_or(|path| self.blocks_name("acl/", path.as_bytes())),
            _ => endpoint(request).is_none_or(|(route, name)| self.blocks_name(route, name)),
        }
    }

    /// Returns whether the path of a key is blocked.
    #[must_use]
    pub fn blocks_key(&self, key: &[u8]) -> bool {
        self.blocks_name("kv/", key)
    }

    /// Returns whether the path of any key that starts with `prefix` is blocked, whether or not that key exists.
    #[must_use]
    pub fn blocks_folder(&self, prefix: &[u8]) -> bool {
        self.blocks_range("kv/", prefix, true)
    }

    /// Returns whether an entry of the activity list describes an object whose path is blocked.
    #[must_use]
    pub fn blocks_activity(&self, event: &Event) -> bool {
        match event.kind.subject() {
            Subject::Leader => self.blocks_name("status/leader", b""),
            Subject::Locks | Subject::Jobs => {
                self.blocks_name("session/list", b"") || !event.key.is_empty() && self.blocks_key(&event.key)
            }
            _ => self.blocks_name("health/node/", event.node.as_bytes()),
        }
    }

    /// Checks a job that the agent would coordinate for a client.
    ///
    /// # Errors
    /// Fails with status 403 if the job's keys, its event or the catalog read that selects its nodes is blocked.
    pub fn check_job(&self, command: &CommandSpec, options: &Options) -> Result<(), Refusal> {
        let (prefix, event) = match command {
            CommandSpec::Named { name, .. } => (named_prefix(name), named_event(name)),
            _ => (options.prefix.clone(), EVENT.to_owned()),
        };
        // The job's session does not exist yet, so no pattern can name it.
        let keys = JobPath::new(&prefix, SessionId(Uuid::nil())).root();
        let blocks_selection = match &*options.service_name {
            "" if options.filter.is_empty() && options.node_meta.is_empty() => false,
            "" => self.blocks_name("catalog/nodes", b""),
            name => self.blocks_name("health/service/", name.as_bytes()),
        };
        refuse_if(blocks_selection || self.blocks_key(keys.as_bytes()) || self.blocks_firing(&event))
    }

    /// Checks a parsed API request whose URL is not blocked. No request may reach a blocked key. Consul's requests for
    /// other objects are judged by their URL alone, as in Consul.
    pub(crate) fn check_objects(&self, request: &Request) -> Result<(), Refusal> {
        refuse_if(match request {
            Request::Agent(agent::Request::UpdateService(_)) => self.blocks_name("agent/service/register", b""),
            Request::Txn(txn) => txn.ops.iter().filter_map(Op::on_key).any(|op| self.blocks_operation(op)),
            Request::Kv(_)
            | Request::History(_)
            | Request::Changes(_)
            | Request::Exec(_)
            | Request::Event(event::Request::Fire(_)) => self.blocks_request(request),
            _ => false,
        })
    }

    fn blocks_operation(&self, op: &KvOp) -> bool {
        self.blocks_range("kv/", &op.key, matches!(op.verb, Verb::GetTree | Verb::DeleteTree))
    }

    fn blocks_kv(&self, request: &kv::Request) -> bool {
        use kv::Request::{Delete, DeleteTree, Get, GetWithTtl, Keys, List, Page, Put, PutWithTtl};
        match request {
            Get { key, .. } | GetWithTtl { key, .. } | Put { key, .. } | Delete { key, .. } => self.blocks_key(key),
            PutWithTtl(put) => self.blocks_key(&put.key),
            List { prefix, .. } | Keys { prefix, .. } | DeleteTree { prefix } => self.blocks_folder(prefix),
            Page { page, .. } => self.blocks_folder(&page.prefix),
        }
    }

    /// Checks the request's own route, the keys, and the versions of the keys.
    fn blocks_history(&self, request: &history::Request) -> bool {
        let route = match request {
            history::Request::Prefixes { .. } => {
                return self.blocks_name("history/prefixes", b"") || self.blocks_key(b"");
            }
            history::Request::Enable { .. } | history::Request::Disable { .. } => "history/prefix/",
            history::Request::Diff { .. } => "history/diff/",
            history::Request::Rollback { .. } => "history/rollback/",
            _ => "history/kv/",
        };
        let is_prefix = !matches!(request.scope(), Some(Scope::Key(_)));
        [route, "kv/", "history/kv/"].iter().any(|route| self.blocks_range(route, request.name(), is_prefix))
    }

    fn blocks_selection(&self, selection: &Selection) -> bool {
        let mut key_prefixes = self.blocked.iter().filter_map(|pattern| pattern.strip_prefix(KEYS));
        self.blocks_key(b"") && selection.overlaps(b"")
            || key_prefixes.any(|prefix| selection.overlaps(prefix))
            || selection.services().iter().any(|name| self.blocks_name("health/service/", name.as_bytes()))
    }

    /// Checks the firing of a user event. The event of a named command starts a job, like Consul's `_rexec` event.
    fn blocks_firing(&self, name: &str) -> bool {
        let blocks = |name: &str| self.blocks_name("event/fire/", name.as_bytes());
        blocks(name) || name.starts_with(exec::NAMED_EVENT_PREFIX) && blocks(EVENT)
    }

    fn blocks_name(&self, route: &str, name: &[u8]) -> bool {
        self.blocks_range(route, name, false)
    }

    /// Returns whether `/v1/<route><name>` is blocked. With `is_prefix`, any blocked path below it also counts.
    fn blocks_range(&self, route: &str, name: &[u8], is_prefix: bool) -> bool {
        let path = [&b"/v1/"[..], route.as_bytes(), name].concat();
        let is_below = |pattern: &Vec<u8>| super::starts_with(pattern, &path, path.starts_with(KEYS));
        self.blocks(&path) || is_prefix && self.blocked.iter().any(is_below)
    }
}

pub(super) fn refuse_if(is_blocked: bool) -> Result<(), Refusal> {
    if is_blocked { Err(Refusal::new(http::StatusCode::FORBIDDEN, BLOCKED)) } else { Ok(()) }
}

/// Returns the path under `/v1/acl/` that corresponds to `request`, or `None` if the UI does not make such requests.
fn acl_path(request: &acl::Request) -> Option<String> {
    let (route, id) = match request {
        acl::Request::Query { query, .. } => match query {
            Query::Own(_) => ("token/self", Uuid::nil()),
            Query::Tokens { .. } => ("tokens", Uuid::nil()),
            Query::Policies => ("policies", Uuid::nil()),
            Query::Roles { .. } => ("roles", Uuid::nil()),
            Query::Token(id) => ("token", *id),
            Query::Policy(link) => ("policy", link.id),
            Query::Role(link) => ("role", link.id),
            _ => return None,
        },
        acl::Request::Change(change) => match &**change {
            Change::CreateToken(token) | Change::UpdateToken(token) => ("token", token.accessor),
            Change::SetPolicy(policy) => ("policy", policy.id),
            Change::SetRole(role) => ("role", role.id),
            Change::DeleteToken(id) => ("token", *id),
            Change::DeletePolicy(id) => ("policy", *id),
            Change::DeleteRole(id) => ("role", *id),
            Change::Bootstrap { .. } | Change::CloneToken { .. } => return None,
        },
        _ => return None,
    };
    Some(if id.is_nil() { route.to_owned() } else { format!("{route}/{id}") })
}

/// Returns the API route that corresponds to `request`, and the object name at the end of its path. Returns `None` if
/// the UI does not make such requests.
fn endpoint(request: &Request) -> Option<(&'static str, &[u8])> {
    let (route, name): (_, &str) = match request {
        // The caller filters the reply with `blocks_activity`.
        Request::Operator(operator::Request::Activity { .. }) => ("", ""),
        Request::Catalog(catalog::Request::Services { .. }) => ("catalog/services", ""),
        Request::Catalog(catalog::Request::Nodes { .. }) => ("catalog/nodes", ""),
        Request::Catalog(catalog::Request::Node { name, .. }) => ("catalog/node/", name),
        Request::Catalog(catalog::Request::Datacenters) => ("catalog/datacenters", ""),
        Request::Health(health::Request::Service { name, .. }) => ("health/service/", name),
        Request::Health(health::Request::Node { name, .. }) => ("health/node/", name),
        Request::Health(health::Request::State { state, .. }) => ("health/state/", state),
        Request::Prepared(prepared::Request::List { .. }) => ("query", ""),
        Request::Session(session::Request::List { .. }) => ("session/list", ""),
        Request::Session(session::Request::Node { node, .. }) => ("session/node/", node),
        Request::Session(session::Request::Info { id, .. }) => ("session/info/", id),
        Request::Session(session::Request::Destroy { id }) => ("session/destroy/", id),
        Request::Agent(agent::Request::Members { .. }) => ("agent/members", ""),
        Request::Agent(agent::Request::ForceLeave { node, .. }) => ("agent/force-leave/", node),
        Request::Agent(agent::Request::NodeMaintenance { .. }) => ("agent/maintenance", ""),
        Request::Agent(agent::Request::ServiceMaintenance { id, .. }) => ("agent/service/maintenance/", id),
        Request::Agent(agent::Request::DeregisterService { id }) => ("agent/service/deregister/", id),
        Request::Catalog(catalog::Request::RegisterKeepingNode(_)) => ("catalog/register", ""),
        Request::Catalog(catalog::Request::Deregister(_)) => ("catalog/deregister", ""),
        Request::Operator(operator::Request::TransferLeader { .. }) => ("operator/raft/transfer-leader", ""),
        Request::Status(status::Request::Leader) => ("status/leader", ""),
        Request::Status(status::Request::Peers) => ("status/peers", ""),
        Request::Operator(operator::Request::RaftConfiguration { .. }) => ("operator/raft/configuration", ""),
        Request::Operator(operator::Request::AutopilotHealth) => ("operator/autopilot/health", ""),
        Request::Operator(operator::Request::AutopilotConfiguration { .. }) => ("operator/autopilot/configuration", ""),
        _ => return None,
    };
    Some((route, name.as_bytes()))
}
