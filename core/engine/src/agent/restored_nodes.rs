//! Records what a snapshot has brought back of machines that have since been removed or replaced. Every server keeps this
//! record in memory, because any of them may lead next.

use std::collections::BTreeMap;

use crate::api::catalog::Node;
use crate::api::health::SERF_CHECK_ID;
use crate::gossip::{Gossip, Member};
use crate::peers::server_info::is_server;
use crate::state::store::{Command, Store};
use crate::time::Instant;

/// The evidence about the nodes of the last restored snapshot.
#[derive(Debug, Default)]
pub(super) struct RestoredNodes {
    /// The time of the restore, if client agents of the snapshot were alive in the pool then. The pool is then not
    /// forming anew, so a machine that it lacks is gone.
    pub(super) into_running_pool: Option<Instant>,
    /// The IDs in the snapshot of the nodes that have sessions from it, and have been written since.
    snapshot_ids: BTreeMap<String, String>,
}

impl RestoredNodes {
    /// Starts the record of the snapshot that `store` has just restored.
    pub(super) fn new(now: Instant, gossip: &Gossip, store: &Store) -> Self {
        let is_in_snapshot =
            |member: &Member| store.node(member.name.as_str()).is_some_and(|node| has_id(member, &node.id));
        let is_running = gossip.members().any(|it| it.status().is_live() && !is_server(it) && is_in_snapshot(it));
        Self { into_running_pool: is_running.then_some(now), snapshot_ids: BTreeMap::new() }
    }

    /// Saves the ID of a restored node that `command` may overwrite. Call this before the command is applied.
    #[inline]
    pub(super) fn note_command(&mut self, command: &Command, store: &Store) {
        if let Command::Register(registration) | Command::RegisterKeepingNode(registration) = command.as_unstamped()
            && let Some(node) = store.node(&registration.node.name).filter(|it| it.modify_index < store.restored_at())
        {
            self.note_node(node, store);
        }
    }

    fn note_node(&mut self, node: &Node, store: &Store) {
        if !node.id.is_empty() && has_restored_session(store, &node.name) {
            self.snapshot_ids.insert(node.name.clone(), node.id.clone());
        }
    }

    /// Returns the nodes with restored sessions whose agent has another ID than in the snapshot. Either the machine was
    /// replaced, or a client had written that ID, so the leader must not end the sessions.
    pub(super) fn with_doubtful_sessions(&mut self, gossip: &Gossip, store: &Store) -> impl Iterator<Item = &String> {
        let agent_of = |node: &str| gossip.member(node).filter(|member| member.status().is_live());
        self.snapshot_ids
            .retain(|node, id| !agent_of(node).is_some_and(|it| has_id(it, id)) && has_restored_session(store, node));
        self.snapshot_ids.keys().filter(move |node| agent_of(node).is_some())
    }
}

fn has_id(member: &Member, id: &str) -> bool {
    member.id().is_some_and(|own| own.eq_ignore_ascii_case(id))
}

/// Returns whether a session from the last snapshot depends on the health of a node's agent.
fn has_restored_session(store: &Store, node: &str) -> bool {
    store.sessions_of_check(node, SERF_CHECK_ID).any(|session| session.create_index < store.restored_at())
}
