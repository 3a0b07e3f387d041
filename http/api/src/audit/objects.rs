//! The objects in an audit record, from the description of a request, from its URL and from its response.

use std::fmt::Write as _;

use lictor_core::api::acl::Records;
use lictor_core::api::{self, Class, Response, enrollment, history};
use lictor_core::exec::coordinator::Options;
use lictor_core::exec::layout::CommandSpec;
use lictor_core::log_text::redact;
use serde::Serialize;
use uuid::Uuid;

use super::redaction::{Redaction, UUID_PREFIX};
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

    /// Returns the form in which an object of a request is recorded, or `None` if its name must not be recorded.
    pub(super) fn from_request(object: &api::Object<'_>) -> Option<Self> {
        let text = || String::from_utf8_lossy(&object.name);
        let recorded = match object.class {
            Class::Plain | Class::Key | Class::Prefix => Self::new(object.kind, &object.name),
            Class::Capability => capability(object.kind, &text()),
            Class::Address => Self::new(object.kind, &*redact(&text(), &[])),
            Class::TokenSecret => return None,
        };
        Some(match object.verb {
            Some(verb) => recorded.with_verb(verb),
            None => recorded,
        })
    }

    /// Creates an audit object for an ID that came from the cluster rather than from a client. Such an ID is not
    /// redacted.
    pub(super) fn public(kind: &'static str, id: Uuid) -> Self {
        Self { kind, name: id.to_string(), verb: None, is_public: true }
    }

    fn with_verb(self, verb: &str) -> Self {
        Self { verb: Some(verb.replace('-', "_")), ..self }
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

/// Returns the objects that a write has created or changed.
pub(super) fn of_response(response: &Response) -> Vec<Object> {
    match response {
        Response::SessionCreated(id) => vec![capability("session", &id.to_string())],
        Response::QueryCreated(id) => vec![capability("query", &id.to_string())],
        Response::Fired(event) => vec![Object::public("event", event.id)],
        Response::Enrollment(answer) => of_enrollment(answer).into_iter().collect(),
        Response::History(read) => match &read.value {
            history::Answer::Rollback { written, deleted, .. } => {
                let written = written.iter().map(|key| Object::new("key", key).with_verb("set"));
                written.chain(deleted.iter().map(|key| Object::new("key", key).with_verb("delete"))).collect()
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

/// Returns a new join token with its role, or the new CA with the rotation's step.
fn of_enrollment(answer: &enrollment::Answer) -> Option<Object> {
    match answer {
        enrollment::Answer::TokenCreated(created) => {
            Some(Object::public("join-token", created.token.id).with_verb(&created.token.role.to_string()))
        }
        enrollment::Answer::Rotated(rotated) => {
            let authorities = &rotated.authorities;
            let (step, authority) = match (&authorities.next, &authorities.previous) {
                (Some(next), _) => ("begin", next),
                (None, Some(_)) => ("issue", &authorities.current),
                (None, None) => ("retire", &authorities.current),
            };
            Some(Object::new("new-ca", authority.fingerprint().to_string()).with_verb(step))
        }
        _ => None,
    }
}

/// Returns the targets of an `exec` job, the name of its command if it has one, and a mark if it is a dry run. The
/// command line is omitted because it may contain secrets.
pub(super) fn of_job(command: &CommandSpec, options: &Options) -> Vec<Object> {
    let name = if let CommandSpec::Named { name, .. } = command { name.as_str() } else { "" };
    let names = [
        ("command", name),
        ("node-filter", &options.node),
        ("service-filter", &options.service),
        ("tag-filter", &options.tag),
        ("service", &options.service_name),
        ("filter", &options.filter),
        ("dry-run", if options.dry_run { "true" } else { "" }),
    ];
    let named = names.into_iter().filter(|(_, name)| !name.is_empty()).map(|(kind, name)| Object::new(kind, name));
    let meta = options.node_meta.iter().map(|(key, value)| Object::new("node-meta", format!("{key}:{value}")));
    named.chain(meta).collect()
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
