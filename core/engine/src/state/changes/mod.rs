//! Evaluates reads of change streams. `docs/internals/features.md` explains the design.
//!
//! | file | subject |
//! |---|---|
//! | `net.rs` | the net changes for a client agent's copy |
//! | `checks.rs` | the changes to a copy of checks, from the journal or the store |
//! | `stream.rs` | the choice between the journal, the store and a reset |
//! | `replay.rs` | one event per log entry, from the journal |
//! | `page.rs` | full states and merged changes, from the store |
//! | `source.rs` | the data that one caller may read, and the size of a batch |
//! | `journal.rs` | the record of recent changes |
//! | `catalog.rs` | the instances and checks that a log entry has changed |

mod catalog;
mod checks;
mod journal;
mod net;
mod page;
mod replay;
mod source;
mod stream;
#[cfg(test)]
mod tests;

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use uuid::Uuid;

pub(crate) use journal::Journal;
pub(crate) use source::{BATCH_BYTES, Source};
pub(crate) use stream::is_in_history;

use crate::api::changes::{Batch, Request, Scope, Subject};
use crate::rules::acl::Authority;
use crate::state::store::Store;

/// Returns a change stream's `Scope`, which identifies its selection, the caller's permissions and the store's history.
///
/// If this server does not know the history's `id` yet, the scope keeps the digest from the client's position. A later
/// read can then still detect that the cluster was rebuilt.
pub(crate) fn scope(
    datacenter: &str,
    id: Option<Uuid>,
    store: &Store,
    request: &Request,
    authority: &Authority,
) -> Scope {
    let former = request.position.as_ref().and_then(|position| position.scope).map_or(0, |scope| scope.cluster);
    let cluster = id.map_or(former, |id| digest(id) ^ store.epochs.current());
    let mut hasher = DefaultHasher::new();
    (datacenter, request.selection.digest).hash(&mut hasher);
    Scope { selectors: hasher.finish(), permissions: authority.read_digest(), cluster }
}

fn digest(id: Uuid) -> u64 {
    let (high, low) = id.as_u64_pair();
    (high ^ low).max(1)
}

/// Evaluates a read. Returns `None` if the read must scan the store, and `may_search` is false.
pub(crate) fn read(source: &Source<'_>, request: &Request, may_search: bool) -> Option<Batch> {
    let position = request.position.as_ref();
    match request.subject() {
        Some(Subject::Service(name)) => net::read_service(source, &name, position, may_search),
        Some(Subject::Key(key)) => Some(net::read_key(source, &key, position)),
        Some(Subject::Prefix(prefix)) => net::read_prefix(source, &prefix, position, may_search),
        Some(Subject::State(state)) => net::read_checks(source, &state, position, may_search),
        None => stream::read(source, position, may_search),
    }
}
