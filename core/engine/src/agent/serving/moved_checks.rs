//! Lets an agent's anti-entropy move a check, which the store refuses to every writer.
//!
//! An agent's registrations determine its node's rows. The catalog can list a check under another owner after a reload, a
//! restore, or a deregistration that a later registration has superseded. The leader then removes that row first.

use crate::agent::Agent;
use crate::api::catalog::{Check, Deregistration};
use crate::id::Ticket;
use crate::peers::link::Author;
use crate::state::store::catalog::ownership::{changes_owner, node_of};
use crate::state::store::{Command, Store};

impl Agent {
    /// Proposes the removal of each check that an agent's own registration gives to another owner.
    ///
    /// If a removal is lost, the store refuses the registration, and the agent repeats it after its next comparison.
    pub(super) fn release_moved_checks(&mut self, ticket: Ticket, command: &Command) {
        let (Command::Register(registration) | Command::RegisterKeepingNode(registration)) = command else { return };
        let Some(open) = self.calls.current(ticket) else { return };
        let is_own_write = matches!(open.author.as_deref(), Some(Author::Agent(_)));
        let is_concluded = open.write.as_ref().is_some_and(|write| self.store.results.outcome(write.id).is_some());
        if !is_own_write || is_concluded || !self.store.keeps_check_owners() {
            return;
        }

        let is_moved = |store: &Store, check: &Check| {
            store.check(node_of(registration, check), &check.id).is_some_and(|stored| changes_owner(stored, check))
        };
        if !registration.checks.iter().any(|check| is_moved(&self.store, check)) {
            return;
        }

        // The log may already hold the move, and a second removal would end the sessions that depend on the check.
        let log = self.raft.log();
        let ahead = self.lookahead.store(self.raft.status().term, &self.store, |index| log.from(index));
        let moved: Vec<&Check> = registration.checks.iter().filter(|check| is_moved(ahead, check)).collect();
        for check in moved {
            let node = node_of(registration, check).to_owned();
            let removal = Deregistration { node, check_id: check.id.clone(), ..Deregistration::default() };
            self.propose_command(&Command::Deregister(removal));
        }
    }
}
