//! The leader task that confirms gossip's verdict before a node is failed or deregistered.
//!
//! A verdict may be old, or come from a member that was itself cut off, and acting on it ends the node's sessions. The
//! leader therefore pings all accused members in *rounds*, and an answer cancels the verdict. A round counts only if the
//! leader could have heard an answer: it holds a quorum, and another server answers the same kind of ping.

use std::collections::BTreeMap;

use crate::agent::raft_view::RaftView;
use crate::config::Config;
use crate::gossip::{Gossip, Name};
use crate::peers::server_info::ServerInfo;
use crate::time::{Duration, Instant};

/// The number of unanswered rounds that confirm a verdict.
const SILENT_ROUNDS: u32 = 5;

/// The longest interval between rounds. A confirmation, with the wait for its first round, takes less than a second.
const ROUND_INTERVAL: Duration = Duration::from_millis(150);

/// The verdicts that this leader is checking.
#[derive(Debug, Default)]
pub(super) struct Verdicts {
    accused: BTreeMap<Name, Evidence>,
    /// The end of the current round, or `None` between checks.
    round_ends: Option<Instant>,
    /// The servers that were pinged in the current round, to show that pings get through.
    witnesses: Vec<Name>,
    /// The number of consecutive rounds that did not count.
    void_rounds: u32,
}

/// The result of the pings to one member.
#[derive(Debug, Default)]
struct Evidence {
    is_pinged: bool,
    /// The number of counted rounds since the member's last answer.
    silent_rounds: u32,
}

impl Verdicts {
    /// Returns whether a member's failure is confirmed. If it is not, begins to check it.
    pub(super) fn confirm(&mut self, name: &Name) -> bool {
        self.accused.entry(name.clone()).or_default().silent_rounds >= SILENT_ROUNDS
    }

    /// Drops the evidence about a member, which has changed or needs no correction.
    pub(super) fn forget(&mut self, name: &str) {
        if !self.accused.is_empty() {
            self.accused.remove(&Name::from(name));
        }
    }

    pub(super) const fn poll_timeout(&self) -> Option<Instant> {
        self.round_ends
    }

    /// Ends the current round if it is due, and begins the next. Returns the members whose failure is confirmed.
    pub(super) fn poll(
        &mut self,
        now: Instant,
        config: &Config,
        raft: &RaftView<'_>,
        gossip: &mut Gossip,
    ) -> Vec<Name> {
        if self.accused.is_empty() {
            self.round_ends = None;
            return Vec::new();
        }
        if self.round_ends.is_some_and(|end| now < end) {
            return Vec::new();
        }

        self.accused.retain(|name, _| gossip.member(name.as_str()).is_some_and(|it| !it.status().is_live()));
        let answered = gossip.take_answered();
        if self.round_ends.is_some() {
            let is_witnessed = self.witnesses.is_empty() || self.witnesses.iter().any(|name| answered.contains(name));
            let counts = is_witnessed && holds_quorum(now, config, raft);
            self.void_rounds = if counts { 0 } else { self.void_rounds + 1 };
            for (name, evidence) in self.accused.iter_mut().filter(|(_, evidence)| evidence.is_pinged) {
                if answered.contains(name) {
                    lictor_base::reached!("a member that gossip has declared failed answers the leader");
                    evidence.silent_rounds = 0;
                } else if counts {
                    evidence.silent_rounds = evidence.silent_rounds.saturating_add(1);
                }
            }
        } else {
            self.void_rounds = 0;
        }

        self.begin_round(now, config, raft, gossip);
        let confirmed = self.accused.iter().filter(|(_, evidence)| evidence.silent_rounds >= SILENT_ROUNDS);
        confirmed.map(|(name, _)| name.clone()).collect()
    }

    fn begin_round(&mut self, now: Instant, config: &Config, raft: &RaftView<'_>, gossip: &mut Gossip) {
        for (name, evidence) in &mut self.accused {
            evidence.is_pinged = true;
            gossip.recheck(now, name, evidence.silent_rounds == 1 && self.void_rounds <= 1);
        }

        // The witnesses come last, so that a burst which overflows a buffer also loses their answers.
        let is_responsive = |server: &ServerInfo| raft.responsive_follower(server.id, contact_limit(config)).is_some();
        let responsive = ServerInfo::all(gossip, &config.datacenter).filter(is_responsive);
        self.witnesses = responsive.map(|server| server.name).collect();
        for name in &self.witnesses {
            gossip.recheck(now, name, self.void_rounds > 0);
        }

        // Slow down while no progress is possible, or while the log has no space for the confirmed verdicts.
        let probe_interval = config.gossip.options.probe_interval;
        let is_stuck = self.void_rounds > SILENT_ROUNDS * 2
            || self.accused.values().all(|evidence| evidence.silent_rounds > SILENT_ROUNDS);
        self.round_ends = Some(now + ROUND_INTERVAL.min(probe_interval / 2) * if is_stuck { 3 } else { 1 });
    }
}

/// Returns the silence after which a follower no longer proves that this leader is connected.
fn contact_limit(config: &Config) -> Duration {
    config.raft.heartbeat_interval * 3
}

/// Returns whether a majority of the voters has just responded to this leader.
fn holds_quorum(now: Instant, config: &Config, raft: &RaftView<'_>) -> bool {
    let Some(followers) = raft.followers else { return false };
    let is_heard = |id| followers.get(&id).is_some_and(|progress| now.since(progress.heard) < contact_limit(config));
    let heard = raft.members.voters().filter(|id| *id == config.id || is_heard(*id)).count();
    heard * 2 > raft.members.voter_count()
}
