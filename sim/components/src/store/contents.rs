//! Builds stores from contents in which most tables are empty, so that no table can mask the handling of another.

use lictor_core::api::acl::{AuthMethod, Policy, Role, Token, TokenDetails};
use lictor_core::api::catalog::Node;
use lictor_core::api::prepared::Query;
use lictor_core::api::session::Session;
use lictor_core::id::{Index, SessionId};
use lictor_core::protocol::Protocol;
use lictor_core::rng::Rng;
use lictor_core::store::{Command, Contents, acl};

use super::draw::plain_session;
use super::{Tables, apply, same};
use crate::harness::{CheckOutcome, RngExt as _};

/// Adds one random record with the index `at`. Returns the oldest protocol version that can store the record.
fn add_record(rng: &mut Rng, contents: &mut Contents, at: Index) -> Protocol {
    let (id, name, create_index, modify_index) = (rng.uuid(), "a".to_owned(), at, at);
    let token = Token { id: "secret".to_owned(), create_index, modify_index, ..Token::default() };
    let kind = rng.below(9);
    match kind {
        0 => contents.nodes.push(Node { name, create_index, modify_index, ..Node::default() }),
        1 => contents.queries.push(Query { id, create_index, modify_index, ..Query::default() }),
        2 => contents.tokens.push(token),
        3 => {
            contents.nodes.push(Node { name, create_index: Index(1), modify_index: Index(1), ..Node::default() });
            contents.sessions.push(Session { create_index, ..plain_session(rng, SessionId(id)) });
        }
        4 => contents.policies.push(Policy { id, name, create_index, modify_index, ..Policy::default() }),
        5 => contents.roles.push(Role { id, name, create_index, modify_index, ..Role::default() }),
        6 => contents.reset_index = at,
        7 => {
            let mut method = AuthMethod::default();
            (method.name, method.create_index, method.modify_index) = (name, at, at);
            contents.auth_methods.push(method);
        }
        _ => {
            let details = TokenDetails { accessor: id, stored_locally: true, ..TokenDetails::default() };
            contents.tokens.push(Token { details: Some(Box::new(details)), ..token });
        }
    }
    match kind {
        0..4 => Protocol::V7,
        4..7 => Protocol::V9,
        _ => Protocol::V10,
    }
}

/// Checks that a store keeps a record, unless the record's index exceeds the index of the contents.
pub(super) fn check(rng: &mut Rng) -> CheckOutcome {
    let (index, at) = (Index(5), Index(rng.between(4, 6)));
    let mut contents = Contents { index, ..Contents::default() };
    contents.autopilot.max_trailing_logs = rng.below(100);
    let protocol = add_record(rng, &mut contents, at);
    let built = contents.clone().into_store();
    same("tables/contents", &contents, &built.is_ok(), &(at <= index))?;
    let Ok(mut store) = built else { return Ok(()) };

    let changed = |is_empty: bool| if is_empty { Index(0) } else { index };
    same(
        "tables/contents",
        &contents,
        &(store.protocol(), store.catalog_changed(), store.prepared_changed()),
        &(protocol, changed(contents.nodes.is_empty()), changed(contents.queries.is_empty())),
    )?;
    let has_token = !contents.tokens.is_empty();
    if has_token {
        contents.reset_index = at;
    }
    same("tables/contents", &"a round trip", &store.contents(), &contents)?;

    // A cluster upgrades an imported store, and then writes it in the newest format.
    let mut newest = Tables { store: store.clone(), ..Tables::default() };
    apply(&mut newest.store, Command::Upgrade { to: Protocol::NEWEST });
    newest.reload()?;
    same("tables/contents", &"the newest protocol", &Contents { index, ..newest.store.contents() }, &contents)?;

    if has_token && protocol == Protocol::V7 {
        let destroy = Command::Acl(acl::Command::Destroy { id: "secret".to_owned() });
        let reap = |up_to| Command::ReapTombstones { up_to };
        for (command, count) in [(destroy, 1), (reap(index), 1), (reap(index.next()), 0)] {
            apply(&mut store, command);
            let deleted = (count > 0).then_some(index.next());
            let actual = (store.tombstone_len(), store.oldest_tombstone(), store.newest_tombstone());
            same("tables/totals", &"a token's tombstone", &actual, &(count, deleted, deleted))?;
        }
    }
    Ok(())
}
