//! Lists the watches of single keys that a client agent has forwarded.
//!
//! A copy would only add a transfer and a stored value to a lone watch. The agent therefore forwards the first watch of
//! a key, and creates the copy when this list shows that an equal watch is open.

use std::collections::BTreeSet;

use super::{Calls, Stage};
use crate::id::Ticket;
use crate::time::Instant;

/// The forwarded watches, by the digest of the copy that could answer them. A collision only causes a needless copy.
pub(super) type KeyWatches = BTreeSet<(u64, Ticket)>;

impl Calls {
    /// Lists a watch until its call ends or moves to a copy.
    pub(in crate::agent) fn add_key_watch(&mut self, digest: u64, ticket: Ticket) {
        if let Some(open) = self.open.get_mut(&ticket) {
            open.watch_digest = Some(digest);
            self.key_watches.insert((digest, ticket));
        }
    }

    /// Returns the forwarded watches with this digest.
    pub(in crate::agent) fn key_watches(&self, digest: u64) -> impl Iterator<Item = Ticket> {
        self.key_watches.range((digest, Ticket(0))..=(digest, Ticket(u64::MAX))).map(|(_, ticket)| *ticket)
    }

    /// Lets the watches with this digest use a copy, and returns them. The caller must withdraw them from their servers.
    pub(in crate::agent) fn take_key_watches(&mut self, now: Instant, digest: u64) -> Vec<Ticket> {
        let mut taken = Vec::new();
        for ticket in self.key_watches(digest).collect::<Vec<_>>() {
            let Some(open) = self.open.get_mut(&ticket) else { continue };

            // Moving a watch whose reply is due would only delay that reply.
            let is_blocked = open.download.is_none() && open.block_until.is_some_and(|until| now < until);
            if is_blocked && matches!(open.stage, Stage::Forwarded(_)) {
                open.skips_copy = false;
                open.watch_digest = None;
                self.key_watches.remove(&(digest, ticket));
                taken.push(ticket);
            }
        }
        taken
    }
}
