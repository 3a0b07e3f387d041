//! Generates requests that each test a single permission. The requests change nothing, even if they are allowed.

use bytes::Bytes;
use lictor_core::api::acl::{self, Permission};
use lictor_core::api::kv::{self, PutMode};
use lictor_core::api::prepared::{self, Query};
use lictor_core::api::session::{self, NewSession};
use lictor_core::api::{ReadOptions, Request, agent, keyring, operator};
use lictor_core::id::Index;
use lictor_core::rng::Rng;
use uuid::Uuid;

use super::fixture::{self, Fixture, KEYS, NODES, QUERIES};
use super::rights::{Level, Rights};
use super::{Expected, Probe};
use crate::world::kernel::rng::RngExt as _;

/// Returns the expected reply to a request that needs `level` access to one resource. If the token lacks that access,
/// the expected denial names the missing rule.
fn needs(rights: &Rights, kind: &str, name: &str, level: Level) -> Expected {
    let rule = match (kind, name) {
        ("agent", _) => format!("{{ policy = {:?} }}", level.to_string()),
        (_, "") => format!("{kind} = {:?}", level.to_string()),
        _ => format!("{kind} {name:?} {{ policy = {:?} }}", level.to_string()),
    };
    Expected::allowed_if(rights.model.allows(kind, name, level), &rule)
}

fn permit(rng: &mut Rng, rights: &Rights) -> Probe {
    let (permission, kind, level) = *rng.pick(&[
        (Permission::ReadExec, "exec", Level::Read),
        (Permission::WriteExec, "exec", Level::Write),
        (Permission::Snapshot, "acl", Level::Write),
        (Permission::ReadAgent, "agent", Level::Read),
        (Permission::WriteAgent, "agent", Level::Write),
        (Permission::ReadAcl, "acl", Level::Read),
        (Permission::WriteAcl, "acl", Level::Write),
        (Permission::ReadOperator, "operator", Level::Read),
    ]);
    (acl::Request::Permit(permission).into(), needs(rights, kind, "", level))
}

fn of_session(rng: &mut Rng, rights: &Rights, fixture: &Fixture) -> Probe {
    let which = rng.below(2) as usize;
    let (node, id) = (NODES[which], fixture.sessions[which].clone());
    // A denial names the session's node only if the caller may read the session.
    let stored = if rights.reads("session", node) {
        needs(rights, "session", node, Level::Write)
    } else {
        Expected::allowed_if(false, "for the session's node")
    };
    match rng.below(4) {
        0 => {
            let session = NewSession { behavior: "invalid".to_owned(), ..fixture::new_session(node) };
            (session::Request::Create(session).into(), needs(rights, "session", node, Level::Write))
        }
        1 => (session::Request::Destroy { id: Uuid::max().to_string() }.into(), Expected::Allowed),
        2 if !rights.writes("session", node) => (session::Request::Destroy { id }.into(), stored),
        _ => (session::Request::Renew { id }.into(), stored),
    }
}

fn of_query(rng: &mut Rng, rights: &Rights, fixture: &Fixture) -> Probe {
    let which = rng.below(3) as usize;
    let (stored, id, name) = (QUERIES[which], fixture.queries[which].clone(), *rng.pick(&QUERIES));
    let writes = |name: &str| name.is_empty() && !rights.settings.version_8 || rights.writes("query", name);
    let is_hidden = !stored.is_empty() && !rights.reads("query", stored);
    let rule = if is_hidden { "for the query's name".to_owned() } else { format!("query \"{stored}") };
    // A query without a service is invalid.
    let query = Box::new(Query { name: name.to_owned(), ..Query::default() });
    let (request, expected) = match rng.below(4) {
        0 => (prepared::Request::Create(query), Expected::allowed_if(writes(name), &format!("query {name:?}"))),
        1 if !writes(stored) => (prepared::Request::Delete { id }, Expected::allowed_if(false, &rule)),
        1 => (prepared::Request::Delete { id: Uuid::max().to_string() }, Expected::Allowed),
        _ if !writes(name) => (prepared::Request::Update { id, query }, Expected::allowed_if(false, "")),
        _ => (prepared::Request::Update { id, query }, Expected::allowed_if(writes(stored), &rule)),
    };
    (request.into(), expected)
}

/// Generates a request that deletes or clones a token. `secret` and `accessor` belong to the caller's token.
pub(super) fn of_token(rng: &mut Rng, rights: &Rights, secret: &str, accessor: Uuid) -> Probe {
    let delete = |accessor| acl::Request::Change(Box::new(acl::Change::DeleteToken(accessor)));
    let (request, error) = match rng.below(4) {
        0 => (acl::Request::Destroy { id: secret.to_owned() }, "authorization token is not permitted"),
        1 => (delete(accessor), "authorization token is not permitted"),
        2 => (delete(acl::ANONYMOUS_ACCESSOR), "anonymous token"),
        // Any caller may learn that a token does not exist.
        _ => return (acl::Request::Clone { id: "absent".to_owned() }.into(), Expected::Allowed),
    };
    let is_allowed = rights.writes("acl", "");
    (request.into(), if is_allowed { Expected::Invalid(error) } else { needs(rights, "acl", "", Level::Write) })
}

pub(super) fn draw(rng: &mut Rng, rights: &Rights, fixture: &Fixture) -> Probe {
    let (read, key, stale) = (ReadOptions::default(), *rng.pick(&KEYS), Index(1));
    let (request, expected): (Request, _) = match rng.below(20) {
        0..4 => return permit(rng, rights),
        4..7 => return of_session(rng, rights, fixture),
        7..11 => return of_query(rng, rights, fixture),
        11 => {
            let put = kv::Request::Put { key: key.into(), value: Bytes::new(), flags: 0, mode: PutMode::Cas(stale) };
            (put.into(), needs(rights, "key", key, Level::Write))
        }
        12 => {
            (kv::Request::Delete { key: key.into(), cas: Some(stale) }.into(), needs(rights, "key", key, Level::Write))
        }
        13 => (operator::Request::RaftConfiguration { read }.into(), needs(rights, "operator", "", Level::Read)),
        14 => (agent::Request::AgentInfo.into(), needs(rights, "agent", "", Level::Read)),
        15 => {
            let kind = if rights.settings.refuses_openly { "operator" } else { "agent" };
            let request = agent::Request::ForceLeave { node: "x3".to_owned(), prune: false };
            (request.into(), needs(rights, kind, "", Level::Write))
        }
        16 => (keyring::Request::Use("invalid".to_owned()).into(), needs(rights, "keyring", "", Level::Write)),
        17 => {
            let request = agent::Request::AuthorizeCertificate("x1".to_owned());
            (request.into(), Expected::allowed_if(rights.model.level("node", "x1") == Level::Write, "node \"x1\""))
        }
        18 => (fixture::coordinate_update("x2-absent"), needs(rights, "node", "x2-absent", Level::Write)),
        _ => {
            let request = acl::Request::Destroy { id: "absent".to_owned() };
            (request.into(), needs(rights, "acl", "", Level::Write))
        }
    };
    (request, expected)
}
