//! Checks the index of a page while a large change has not been written to the rows yet. An index that is too high
//! would end a blocking query although its page has not changed.

use bytes::Bytes;
use lictor_core::api::catalog::{Node, Registration};
use lictor_core::api::kv::PageRequest;
use lictor_core::api::session::{Behavior, Session, Ttl};
use lictor_core::id::{Index, SessionId};
use lictor_core::protocol::Protocol;
use lictor_core::rng::Rng;
use lictor_core::store::Command;
use lictor_core::store::kv::{self, Mode, Sweeping};
use lictor_core::time::Duration;

use super::{Tables, reads};
use crate::check::CheckOutcome;
use crate::kernel::rng::RngExt as _;

const KEYS: [&str; 6] = ["a/1", "a/2", "a/3", "b/1", "b/2", "c/1"];
const PREFIXES: [&str; 7] = ["", "a/", "a/2", "b/", "b/1", "c/", "d/"];

/// Ends a session or deletes a prefix in a new store, and then reads pages. Their indexes must be exact, because only
/// one change is pending and no key is written after it.
pub(super) fn check(rng: &mut Rng) -> CheckOutcome {
    let mut tables = Tables::new(Protocol::V10)?;
    tables.sweeping = Sweeping { large_change: 1, rows: 1 };
    tables.is_swept = !tables.store.sweep(tables.sweeping);
    let node = Node { name: "a".to_owned(), address: "192.0.2.1".to_owned(), ..Node::default() };
    tables.apply(&Command::Register(Box::new(Registration { node, service: None, checks: Vec::new() })))?;
    let id = SessionId(rng.uuid());
    tables.apply(&Command::CreateSession(Box::new(Session {
        id,
        name: String::new(),
        node: "a".to_owned(),
        checks: Vec::new(),
        lock_delay: Duration::ZERO,
        behavior: *rng.pick(&[Behavior::Release, Behavior::Delete]),
        ttl: Ttl::default(),
        create_index: Index(0),
        check_lists: None,
    })))?;
    for key in KEYS {
        let mode = if rng.one_in(2) { Mode::Lock { session: id, judged_at: Index(0) } } else { Mode::Set };
        tables.apply(&Command::from(kv::Command::Put { key: key.into(), value: Bytes::new(), flags: 0, mode }))?;
    }
    let change = if rng.one_in(3) {
        // The empty prefix is excluded, because its deletion may raise the index of `d/`, which has no keys.
        Command::from(kv::Command::DeleteTree { prefix: Bytes::from(*rng.pick(&PREFIXES[1..])) })
    } else {
        Command::DestroySession { id, expired: false }
    };
    tables.apply(&change)?;
    PREFIXES.into_iter().try_for_each(|prefix| {
        let page = PageRequest::entries(prefix.into(), *rng.pick(&[1, 20]));
        reads::check_page(&tables.store, &tables.model, &page, true)
            .map_err(|why| format!("while a large change ({change}) was pending: {why}"))
    })
}
