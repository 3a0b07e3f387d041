//! Finds the servers that answer gossip, but not on their server port.
//!
//! Such a server looks like a lost leader, although the remedy is a firewall rule. An agent that has lost contact with
//! the leader therefore queries the live servers in rounds. The leader uses its heartbeats instead.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::id::PeerId;
use crate::peers::server_info::ServerInfo;
use crate::time::{Duration, Instant};

/// The minimum interval between rounds. Inspections arrive once a second, so every second one begins a round.
pub(in crate::agent) const ROUND: Duration = Duration::from_millis(1500);

/// The number of unanswered rounds after which a port counts as blocked. Gossip suspects a dead server sooner.
const SILENT_ROUNDS: u32 = 5;

/// The maximum number of addresses in a warning.
const NAMED: usize = 3;

/// An agent's evidence about the server ports.
#[derive(Debug, Default)]
pub(in crate::agent) struct ServerPorts {
    /// Whether any server has answered this agent since its start.
    pub(in crate::agent) has_answered: bool,
    next_round: Instant,
    /// The servers that owe an answer, each with its number of unanswered rounds.
    unanswered: BTreeMap<PeerId, u32>,
    /// Whether an answer in the current round has named a leader.
    has_leader: bool,
    blocked: Option<Arc<str>>,
    is_cut_off: bool,
}

impl ServerPorts {
    pub(in crate::agent) fn is_due(&self, now: Instant) -> bool {
        self.next_round <= now
    }

    /// Returns the first addresses of the blocked ports, separated by spaces.
    pub(in crate::agent) const fn blocked(&self) -> Option<&Arc<str>> {
        self.blocked.as_ref()
    }

    /// Returns whether most ports are blocked, and no other server can relay calls to a leader.
    pub(in crate::agent) const fn is_cut_off(&self) -> bool {
        self.is_cut_off
    }

    /// Records a server's answer to a leader query.
    pub(in crate::agent) fn handle_answer(&mut self, from: PeerId, names_leader: bool) {
        self.has_answered = true;
        self.unanswered.remove(&from);
        self.has_leader |= names_leader;
    }

    /// Ends a round, and returns the servers that must answer in the next one. `live` holds the servers to watch.
    pub(in crate::agent) fn run_round(
        &mut self,
        now: Instant,
        live: &[ServerInfo],
        lacks_contact: bool,
    ) -> Vec<PeerId> {
        self.next_round = now + ROUND;
        self.unanswered.retain(|id, rounds| {
            *rounds = rounds.saturating_add(1);
            live.iter().any(|server| server.id == *id)
        });

        let is_blocked = |server: &&ServerInfo| self.unanswered.get(&server.id).is_some_and(|it| *it >= SILENT_ROUNDS);
        let mut addresses: Vec<String> = live.iter().filter(is_blocked).map(|it| it.address.to_string()).collect();
        let has_leader = std::mem::take(&mut self.has_leader);
        self.is_cut_off = addresses.len() * 2 > live.len() && !has_leader;

        // Agents share a warning only if their lists are equal.
        addresses.sort();
        addresses.truncate(NAMED);
        self.blocked = (!addresses.is_empty()).then(|| addresses.join(" ").into());

        if lacks_contact || self.unanswered.len() * 2 > live.len() {
            for server in live {
                self.unanswered.entry(server.id).or_default();
            }
        }
        self.unanswered.keys().copied().collect()
    }
}
