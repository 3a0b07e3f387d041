//! The leader task that confirms gossip's verdict before a node is failed or deregistered.
//!
//! A verdict may be old, or come from a member that was itself cut off, and acting on it ends the node's sessions. The
//! leader therefore pings all accused members in *rounds*, and an answer cancels the verdict. A round counts only if the
//! leader could have heard an answer: it holds a quorum, and another server answers the same kind of ping.
//!
//! If gossip's record is weak evidence, a *grace period* with fewer pings precedes the rounds. The leader also pings a
//! member in any state while another agent *challenges* it for its name.

use std::collections::BTreeMap;

use crate::agent::name_holders::NameHolders;
use crate::agent::raft_view::RaftView;
use crate::config::Config;
use crate::gossip::{Gossip, Name};
use crate::peers::server_info::ServerInfo;
use crate::time::{Duration, Instant};

/// The number of unanswered rounds that confirm a verdict.
const SILENT_ROUNDS: u32 = 5;

/// The longest interval between rounds. A confirmation, with the wait for its first round, takes less than a second.
const ROUND_INTERVAL: Duration = Duration::from_millis(150);

/// The interval between pings during a grace period. After a power cut, all members may be in one.
const GRACE_PING_INTERVAL: Duration = Duration::from_secs(1);

/// How long the pings continue after the last request of a challenger.
const CHALLENGE_TIMEOUT: Duration = Duration::from_secs(2);

/// The result of a challenge so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Presence {
    Unknown,
    Answers,
    Silent,
}

/// The inputs of a round.
#[derive(Clone, Copy)]
pub(super) struct PingContext<'a> {
    pub(super) now: Instant,
    pub(super) config: &'a Config,
    pub(super) raft: &'a RaftView<'a>,
    pub(super) holders: &'a NameHolders,
}

/// The verdicts that this leader is checking.
#[derive(Debug, Default)]
pub(super) struct Verdicts {
    accused: BTreeMap<Name, Evidence>,
    /// The end of the current round, or `None` between checks.
    round_ends: Option<Instant>,
    /// The servers that were pinged in the current round, to show that pings get through.
    witnesses: Vec<Name>,
    /// The client agents that are witnesses too, because the gossip of all followers is blocked.
    pub(super) client_witnesses: Vec<Name>,
    /// The number of consecutive rounds that did not count.
    void_rounds: u32,
}

/// The result of the pings to one member.
#[derive(Debug, Default)]
struct Evidence {
    /// Whether the member was pinged in the current round.
    is_pinged: bool,
    /// The number of counted rounds since the member's last answer.
    silent_rounds: u32,
    /// The start of the check, or the end of the last round in which the member answered.
    silent_since: Instant,
    has_answered: bool,
    last_ping: Option<Instant>,
    /// The grace period of the verdict, or `None` if the member is only challenged.
    grace: Option<Duration>,
    challenged_until: Instant,
}

impl Evidence {
    fn is_in_grace(&self, now: Instant) -> bool {
        self.grace.is_some_and(|grace| now < self.silent_since + grace)
    }

    /// Returns whether the member is pinged in every round, and its silence counts.
    fn is_urgent(&self, now: Instant) -> bool {
        now < self.challenged_until || !self.is_in_grace(now)
    }

    fn is_confirmed(&self, now: Instant) -> bool {
        self.grace.is_some() && !self.is_in_grace(now) && self.silent_rounds >= SILENT_ROUNDS
    }
}

impl Verdicts {
    /// Returns whether a member's failure is confirmed, after a silence of `grace`. If it is not, begins to check it.
    pub(super) fn confirm(&mut self, now: Instant, name: &Name, grace: Duration) -> bool {
        let evidence = self.evidence(now, name);
        evidence.grace = Some(grace);
        evidence.is_confirmed(now)
    }

    /// Pings a member whose name another agent claims. The caller repeats the call until the result is known.
    pub(super) fn challenge(&mut self, now: Instant, name: &Name) -> Presence {
        let evidence = self.evidence(now, name);
        evidence.challenged_until = now + CHALLENGE_TIMEOUT;
        match evidence.silent_rounds {
            SILENT_ROUNDS.. => Presence::Silent,
            0 if evidence.has_answered => Presence::Answers,
            _ => Presence::Unknown,
        }
    }

    fn evidence(&mut self, now: Instant, name: &Name) -> &mut Evidence {
        self.accused.entry(name.clone()).or_insert_with(|| Evidence { silent_since: now, ..Evidence::default() })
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
    pub(super) fn poll(&mut self, cx: PingContext<'_>, gossip: &mut Gossip) -> Vec<Name> {
        let PingContext { now, config, raft, .. } = cx;
        if self.accused.is_empty() {
            self.round_ends = None;
            return Vec::new();
        }
        if self.round_ends.is_some_and(|end| now < end) {
            return Vec::new();
        }

        self.accused.retain(|name, evidence| {
            let is_down = gossip.listed_member(name.as_str()).is_some_and(|member| !member.status().is_live());
            is_down && evidence.grace.is_some() || now < evidence.challenged_until
        });
        let answered = gossip.take_answered();
        if self.round_ends.is_some() {
            let is_witnessed = self.witnesses.is_empty() || self.witnesses.iter().any(|name| answered.contains(name));
            let counts = is_witnessed && holds_quorum(now, config, raft);
            self.void_rounds = if counts { 0 } else { self.void_rounds + 1 };
            for (name, evidence) in self.accused.iter_mut().filter(|(_, evidence)| evidence.last_ping.is_some()) {
                if answered.contains(name) {
                    lictor_base::reached!("a member that gossip has declared failed answers the leader");
                    evidence.silent_rounds = 0;
                    evidence.silent_since = now;
                    evidence.has_answered = true;
                } else if !evidence.is_urgent(now) {
                    evidence.silent_rounds = 0;
                } else if counts && evidence.is_pinged {
                    evidence.silent_rounds = evidence.silent_rounds.saturating_add(1);
                }
            }
        } else {
            self.void_rounds = 0;
        }

        self.begin_round(cx, gossip);
        let confirmed = self.accused.iter().filter(|(_, evidence)| evidence.is_confirmed(now));
        confirmed.map(|(name, _)| name.clone()).collect()
    }

    fn begin_round(&mut self, cx: PingContext<'_>, gossip: &mut Gossip) {
        let PingContext { now, config, raft, holders } = cx;
        let mut has_new_grace = false;
        for (name, evidence) in &mut self.accused {
            has_new_grace |= evidence.last_ping.is_none() && evidence.is_in_grace(now);
            evidence.is_pinged =
                evidence.is_urgent(now) || evidence.last_ping.is_none_or(|at| now.since(at) >= GRACE_PING_INTERVAL);
            if evidence.is_pinged {
                evidence.last_ping = Some(now);
                ping_holders(now, gossip, holders, name, evidence.silent_rounds == 1 && self.void_rounds <= 1);
            }
        }

        // The witnesses come last, so that a burst which overflows a buffer also loses their answers.
        let is_responsive = |server: &ServerInfo| raft.responsive_follower(server.id, contact_limit(config)).is_some();
        // Unseen servers count too, or a leader that restarts with a blocked port would need no witness.
        let servers = gossip.listed_members().filter_map(|member| ServerInfo::of(member, &config.datacenter));
        let responsive = servers.filter(is_responsive);
        self.witnesses = responsive.map(|server| server.name).collect();
        self.witnesses.extend_from_slice(&self.client_witnesses);
        // An answer carries only a name, so a newcomer's answer would count for the agent that it has replaced.
        let has_rival = |name: &Name| {
            let rival = gossip.listed_member(name.as_str()).and_then(|member| holders.rival_address(now, member));
            rival.is_some() && self.accused.contains_key(name)
        };
        if !self.witnesses.iter().all(has_rival) {
            self.witnesses.retain(|name| !has_rival(name));
        }
        for name in &self.witnesses {
            gossip.recheck(now, name, self.void_rounds > 0);
            if has_new_grace {
                // Another server may have a better record of the member.
                gossip.exchange_with(now, name);
            }
        }

        // Slow down while no progress is possible, or while the log has no space for the confirmed verdicts.
        let probe_interval = config.gossip.options.probe_interval;
        let is_stuck = self.void_rounds > SILENT_ROUNDS * 2
            || self.accused.values().all(|evidence| evidence.silent_rounds > SILENT_ROUNDS);
        self.round_ends = Some(now + ROUND_INTERVAL.min(probe_interval / 2) * if is_stuck { 3 } else { 1 });
    }
}

/// Pings the agents that would lose the node's sessions. During a replacement, those still belong to the previous agent.
fn ping_holders(now: Instant, gossip: &mut Gossip, holders: &NameHolders, name: &Name, uses_all_paths: bool) {
    let Some(member) = gossip.listed_member(name.as_str()) else { return };
    let rival = holders.rival_address(now, member);
    if rival.is_none() || !member.status().is_live() {
        gossip.recheck(now, name, uses_all_paths);
    }
    if let Some(address) = rival {
        gossip.recheck_at(now, name, address, uses_all_paths);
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
