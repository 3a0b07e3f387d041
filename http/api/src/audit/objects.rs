//! Extracts the objects that a request affects, such as keys and services, for the request's audit record. If this
//! module does not list a request type, the record uses the name from the URL path instead.

use std::fmt::Write as _;

use lictor_core::api::acl::{self, AuthChange, Change, Records};
use lictor_core::api::{
    Request, Response, agent, catalog, coordinate, event, history, kv, operator, prepared, session, txn,
};
use lictor_core::exec::coordinator::Options;
use lictor_core::exec::layout::CommandSpec;
use lictor_core::log_text::redact;
use serde::Serialize;
use uuid::Uuid;

use super::names::variants;
use super::redaction::{MASK, Redaction, UUID_PREFIX};
use crate::form::Route;
use crate::params::Params;

/// An object in a record.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Object {
    #[serde(rename = "type")]
    kind: &'static str,
    name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    verb: Option<String>,
    /// Whether the name is known not to be a secret. This holds for names that come from the cluster, but not for names
    /// that the client supplied.
    #[serde(skip)]
    is_public: bool,
}

impl Object {
    /// Returns an object whose name the client supplied. Bytes that are not UTF-8 are written as `\xNN`.
    pub(super) fn new(kind: &'static str, bytes: impl AsRef<[u8]>) -> Self {
        let mut name = String::new();
        for chunk in bytes.as_ref().utf8_chunks() {
            name.push_str(chunk.valid());
            // Writing to a `String` cannot fail.
            let _ = write!(name, "{}", chunk.invalid().escape_ascii());
        }
        Self { kind, name, verb: None, is_public: false }
    }

    /// Creates an audit object for an ID that came from the cluster rather than from a client. Such an ID is not
    /// redacted.
    pub(super) fn public(kind: &'static str, id: Uuid) -> Self {
        Self { kind, name: id.to_string(), verb: None, is_public: true }
    }

    fn with_verb(self, verb: &impl Serialize) -> Self {
        Self { verb: Some(variants(verb)), ..self }
    }

    /// Returns whether both objects have the same type, name and verb.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        (self.kind, &self.name, &self.verb) == (other.kind, &other.name, &other.verb)
    }

    /// Returns a copy that is safe to write to the audit log.
    pub(super) fn redacted(&self, redaction: Redaction<'_>) -> Self {
        let name = if self.is_public { self.name.clone() } else { redaction.apply(&self.name) };
        Self { name, verb: self.verb.clone(), ..*self }
    }
}

/// Describes an object for the audit log, keeping only the start of its ID. Use this if knowing the full ID grants
/// access, as with session IDs. Malformed IDs are accepted.
fn capability(kind: &'static str, id: &str) -> Object {
    Object::new(kind, format!("{}-***", &id[..id.floor_char_boundary(UUID_PREFIX)]))
}

/// Returns an object for each `(kind, name)` pair whose name is not empty.
fn named<const N: usize>(names: [(&'static str, &str); N]) -> Vec<Object> {
    names.into_iter().filter(|(_, name)| !name.is_empty()).map(|(kind, name)| Object::new(kind, name)).collect()
}

/// Returns `id`, or `name` if `id` is empty.
fn id_or_name<'t>(id: &'t str, name: &'t str) -> &'t str {
    if id.is_empty() { name } else { id }
}

/// Returns the object that the URL path names. Returns `None` if the route's placeholder might hold a secret.
pub(super) fn in_path(route: &Route, name: &[u8]) -> Option<Object> {
    let kind = match route.name.strip_suffix(route.name_suffix())? {
        "<key>" => "key",
        "<prefix>" => "prefix",
        "<node>" => "node",
        "<service>" => "service",
        "<name>" => "name",
        "<ID>" if route.path.starts_with("agent/") => "id",
        _ => return None,
    };
    // A prepared query may be addressed by its ID, which `redacted` truncates.
    Some(Object::new(kind, name.strip_suffix(route.name_suffix().as_bytes()).unwrap_or(name)))
}

/// Returns the page of the web UI at `path`, and the object that the page's `?name=` parameter selects.
pub(super) fn of_page(path: &[u8], params: &Params<'_>) -> Vec<Object> {
    let mut page = Object::new("page", path);
    // The path starts with `/ui/<datacenter>/`.
    let segments: Vec<&[u8]> = path.split(|byte| *byte == b'/').skip(3).take(5).collect();
    let kind = match segments[..] {
        [b"keys", b"history"] | [b"kv", b"edit"] => "key",
        [b"keys", _] => "prefix",
        [b"kv", ..] => "key-or-prefix",
        [b"services", ..] => "service",
        [b"nodes", ..] => "node",
        [b"acls", b"tokens", id] | [b"acls", b"tokens", id, b"edit"]
            if id == b"create" || Uuid::try_parse_ascii(id).is_ok() =>
        {
            return vec![page];
        }
        _ => {
            // The URLs of Consul's UI may contain a token's secret.
            page.name = redact(&page.name, &[]).into_owned();
            return vec![page];
        }
    };
    [page].into_iter().chain(params.first("name").map(|name| Object::new(kind, name))).collect()
}

/// Returns the objects that a request names.
pub(super) fn of_request(request: &Request) -> Vec<Object> {
    match request {
        Request::Kv(kv::Request::Put { key, mode, .. }) => vec![Object::new("key", key).with_verb(mode)],
        Request::Kv(kv::Request::Get { key, .. } | kv::Request::Delete { key, .. }) => vec![Object::new("key", key)],
        Request::Kv(
            kv::Request::List { prefix, .. }
            | kv::Request::Keys { prefix, .. }
            | kv::Request::DeleteTree { prefix, .. },
        ) => vec![Object::new("prefix", prefix)],
        Request::Kv(kv::Request::PutWithTtl(put)) => vec![Object::new("key", &put.key).with_verb(&put.mode)],
        Request::Kv(kv::Request::GetWithTtl { key, .. }) => vec![Object::new("key", key)],
        Request::Kv(kv::Request::Page { page, .. }) => vec![Object::new("prefix", &page.prefix)],
        Request::History(request) => of_history(request),
        Request::Txn(txn) => txn.ops.iter().map(of_operation).collect(),
        Request::Session(session::Request::Create(session)) => {
            named([("node", session.node.as_deref().unwrap_or_default())])
        }
        Request::Session(
            session::Request::Destroy { id } | session::Request::Renew { id, .. } | session::Request::Info { id, .. },
        ) => vec![capability("session", id)],
        Request::Catalog(catalog::Request::Register(what) | catalog::Request::RegisterKeepingNode(what)) => {
            let service = what.service.as_ref().map_or("", |service| id_or_name(&service.id, &service.name));
            let checks = what.checks.iter().map(|check| Object::new("check", id_or_name(&check.id, &check.name)));
            named([("node", &what.node.name), ("service", service)]).into_iter().chain(checks).collect()
        }
        Request::Catalog(catalog::Request::Deregister(what)) => {
            named([("node", &what.node), ("service", &what.service_id), ("check", &what.check_id)])
        }
        Request::Coordinate(coordinate::Request::Update(update)) => named([("node", &update.node)]),
        Request::Event(event::Request::Fire(event)) => named([
            ("event", &event.name),
            ("node-filter", &event.node_filter),
            ("service-filter", &event.service_filter),
            ("tag-filter", &event.tag_filter),
        ]),
        Request::Prepared(prepared::Request::Create(query)) => named([("query", &query.name)]),
        Request::Prepared(
            prepared::Request::Update { id, .. } | prepared::Request::Delete { id } | prepared::Request::Get { id, .. },
        ) => vec![capability("query", id)],
        Request::Operator(operator::Request::RemovePeer(operator::Peer::Address(peer) | operator::Peer::Id(peer))) => {
            named([("server", peer)])
        }
        Request::Operator(operator::Request::TransferLeader { to: Some(id) }) => named([("server", &id.0.to_string())]),
        Request::Changes(request) => {
            let keys = request.selection.key_names().map(|name| Object::new("key-or-prefix", name));
            keys.chain(request.selection.services().iter().map(|name| Object::new("service", name))).collect()
        }
        Request::Exec(request) => named([("prefix", request.prefix())]),
        Request::Agent(request) => of_agent(request),
        Request::Acl(acl::Request::Change(change)) => of_acl_change(change),
        Request::Acl(acl::Request::Query { query, .. }) => of_acl_query(query),
        Request::Acl(acl::Request::Auth(change)) => of_auth_change(change),
        _ => Vec::new(),
    }
}

fn of_history(request: &history::Request) -> Vec<Object> {
    let kind = if matches!(request.scope(), Some(history::Scope::Key(_))) { "key" } else { "prefix" };
    let scope = Object::new(kind, request.name());
    match request {
        history::Request::Prefixes { .. } => Vec::new(),
        history::Request::Rollback { to, .. } => vec![scope, Object::new("index", to.0.to_string())],
        history::Request::Purge { delete: true, .. } => vec![scope.with_verb(&txn::Verb::Delete)],
        _ => vec![scope],
    }
}

fn of_operation(op: &txn::Op) -> Object {
    match op {
        txn::Op::Kv(op) => {
            let is_tree = matches!(op.verb, txn::Verb::GetTree | txn::Verb::DeleteTree);
            Object::new(if is_tree { "prefix" } else { "key" }, &op.key).with_verb(&op.verb)
        }
        txn::Op::Catalog(op) => match &op.record {
            txn::Record::Node(node) => Object::new("node", id_or_name(&node.name, &node.id)),
            txn::Record::Service(it) => Object::new("service", format!("{}/{}", it.node, id_or_name(&it.id, &it.name))),
            txn::Record::Check(it) => Object::new("check", format!("{}/{}", it.node, id_or_name(&it.id, &it.name))),
        }
        .with_verb(&op.verb),
    }
}

fn of_agent(request: &agent::Request) -> Vec<Object> {
    use agent::Request as Agent;
    let maintenance = |enable: bool| ("maintenance", if enable { "on" } else { "off" });
    match request {
        Agent::Join { addresses, .. } => {
            addresses.iter().map(|address| Object::new("address", &*redact(address, &[]))).collect()
        }
        Agent::RegisterService(it) | Agent::ReplaceService(it) => named([("service", id_or_name(&it.id, &it.name))]),
        Agent::UpdateService(update) => named([("service", &update.id)]),
        Agent::DeregisterService { id } => named([("service", id)]),
        Agent::ServiceMaintenance { id, enable, .. } => named([("service", id), maintenance(*enable)]),
        Agent::NodeMaintenance { enable, .. } => named([maintenance(*enable)]),
        Agent::RegisterCheck(it) => named([("check", id_or_name(&it.id, &it.name))]),
        Agent::DeregisterCheck { id } | Agent::UpdateCheck { id, .. } => named([("check", id)]),
        Agent::ForceLeave { node, .. } => named([("node", node)]),
        Agent::SetToken { which, .. } => named([("agent-token", &variants(which))]),
        _ => Vec::new(),
    }
}

/// Returns an object for the ACL record with this ID, or an empty list if the ID is nil.
fn with_id(kind: &'static str, id: Uuid) -> Vec<Object> {
    (!id.is_nil()).then(|| Object::new(kind, id.to_string())).into_iter().collect()
}

fn of_acl_query(query: &acl::Query) -> Vec<Object> {
    let linked = |kind, link: &acl::Link| [with_id(kind, link.id), named([(kind, link.name.as_str())])].concat();
    match query {
        acl::Query::Token(accessor) => with_id("token", *accessor),
        acl::Query::Policy(link) => linked("policy", link),
        acl::Query::Role(link) => linked("role", link),
        acl::Query::AuthMethod(name) => named([("auth-method", name)]),
        acl::Query::BindingRule(id) => with_id("binding-rule", *id),
        _ => Vec::new(),
    }
}

fn of_acl_change(change: &Change) -> Vec<Object> {
    match change {
        Change::CreateToken(token) | Change::UpdateToken(token) => with_id("token", token.accessor),
        Change::CloneToken { accessor, .. } | Change::DeleteToken(accessor) => with_id("token", *accessor),
        Change::SetPolicy(policy) => named([("policy", &policy.name)]),
        Change::DeletePolicy(id) => with_id("policy", *id),
        Change::SetRole(role) => named([("role", &role.name)]),
        Change::DeleteRole(id) => with_id("role", *id),
        Change::Bootstrap { .. } => Vec::new(),
    }
}

fn of_auth_change(change: &AuthChange) -> Vec<Object> {
    match change {
        AuthChange::SetMethod(method) => named([("auth-method", &method.name)]),
        AuthChange::DeleteMethod(name) => named([("auth-method", name)]),
        AuthChange::SetRule(rule) => named([("auth-method", &rule.auth_method)]),
        AuthChange::DeleteRule(id) => with_id("binding-rule", *id),
        // The client may have put its credential into the wrong field.
        AuthChange::Login(login) if login.auth_method == login.bearer_token => named([("auth-method", MASK)]),
        AuthChange::Login(login) => named([("auth-method", &login.auth_method)]),
        _ => Vec::new(),
    }
}

/// Returns the secret of the token that a legacy ACL request operates on. The legacy API identifies tokens by their
/// secrets. The audit record contains the token's accessor instead of the secret.
pub(super) fn legacy_token(request: &Request) -> Option<&str> {
    let secret = match request {
        Request::Acl(acl::Request::Set(token)) => &token.id,
        Request::Acl(acl::Request::Clone { id } | acl::Request::Destroy { id } | acl::Request::Info { id, .. }) => id,
        _ => return None,
    };
    Some(secret.as_str()).filter(|secret| !secret.is_empty())
}

/// Returns the objects that a write has created or changed.
pub(super) fn of_response(response: &Response) -> Vec<Object> {
    match response {
        Response::SessionCreated(id) => vec![capability("session", &id.to_string())],
        Response::QueryCreated(id) => vec![capability("query", &id.to_string())],
        Response::Fired(event) => vec![Object::public("event", event.id)],
        Response::History(read) => match &read.value {
            history::Answer::Rollback { written, deleted, .. } => {
                let written = written.iter().map(|key| Object::new("key", key).with_verb(&txn::Verb::Set));
                written.chain(deleted.iter().map(|key| Object::new("key", key).with_verb(&txn::Verb::Delete))).collect()
            }
            _ => Vec::new(),
        },
        Response::AclRecords(read) => match &read.value {
            Records::Tokens(all) => all.iter().map(|token| Object::public("token", token.accessor())).collect(),
            Records::Policies(all) => all.iter().map(|policy| Object::public("policy", policy.id)).collect(),
            Records::Roles(all) => all.iter().map(|role| Object::public("role", role.id)).collect(),
            Records::BindingRules(all) => all.iter().map(|rule| Object::public("binding-rule", rule.id)).collect(),
            _ => Vec::new(),
        },
        _ => Vec::new(),
    }
}

/// Returns the targets of an `exec` job, the name of its command if it has one, and a mark if it is a dry run. The
/// command line is omitted because it may contain secrets.
pub(super) fn of_job(command: &CommandSpec, options: &Options) -> Vec<Object> {
    let name = if let CommandSpec::Named { name, .. } = command { name.as_str() } else { "" };
    let mut objects = named([
        ("command", name),
        ("node-filter", &options.node),
        ("service-filter", &options.service),
        ("tag-filter", &options.tag),
        ("service", &options.service_name),
        ("filter", &options.filter),
        ("dry-run", if options.dry_run { "true" } else { "" }),
    ]);
    objects.extend(options.node_meta.iter().map(|(key, value)| Object::new("node-meta", format!("{key}:{value}"))));
    objects
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_name_their_objects_but_no_token() {
        let names = |path: &[u8], query| {
            Vec::from_iter(of_page(path, &Params::parse(query)).into_iter().map(|object| object.name))
        };
        assert_eq!(names(b"/ui/dc1/keys/export", "name=a/acls/b/"), ["/ui/dc1/keys/export", "a/acls/b/"]);
        assert_eq!(names(b"/ui/dc1/kv/a/acls/\xff", ""), ["/ui/dc1/kv/a/acls/\\xff"]);
        assert_eq!(names(b"/ui/dc1/acls/hunter2", "name=hunter2"), ["/ui/dc1/acls/***"]);
    }
}
