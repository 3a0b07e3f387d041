//! Records whether a snapshot was restored into a running pool, so that the leader can fail the machines that are gone.
//! Every server keeps this record in memory, because any of them may lead next.

use crate::gossip::{Gossip, Member};
use crate::peers::server_info::is_server;
use crate::state::store::Store;
use crate::time::Instant;

/// The evidence about the nodes of the last restored snapshot.
#[derive(Debug, Default)]
pub(super) struct RestoredNodes {
    /// The time of the restore, if client agents of the snapshot were alive in the pool then. The pool is then not
    /// forming anew, so a machine that it lacks is gone.
    pub(super) into_running_pool: Option<Instant>,
}

impl RestoredNodes {
    /// Starts the record of the snapshot that `store` has just restored.
    pub(super) fn new(now: Instant, gossip: &Gossip, store: &Store) -> Self {
        let is_in_snapshot =
            |member: &Member| store.node(member.name.as_str()).is_some_and(|node| has_id(member, &node.id));
        let is_running = gossip.members().any(|it| it.status().is_live() && !is_server(it) && is_in_snapshot(it));
        Self { into_running_pool: is_running.then_some(now) }
    }
}

fn has_id(member: &Member, id: &str) -> bool {
    member.id().is_some_and(|own| own.eq_ignore_ascii_case(id))
}
