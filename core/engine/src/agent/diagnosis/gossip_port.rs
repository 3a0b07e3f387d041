//! Detects a leader that cannot confirm gossip's verdicts, and finds a voter that can.
//!
//! A leader fails a node only while a follower answers its pings. A leader with a blocked gossip port would therefore
//! keep dead nodes for ever. After any sign of trouble, the leader pings its followers once a second, until one answers.
//! It also asks the followers over the server port to measure their own [`Reach`]. After ten silent rounds:
//!
//! - If a voter has a greater reach, the leader hands over. Equal servers never pass the leadership around, which would
//!   restart the session timers each time.
//! - If only the followers are deaf, client agents replace them as witnesses.
//! - Otherwise the leader stays, and reports its port.

use std::collections::BTreeMap;

use crate::agent::raft_view::RaftView;
use crate::config::Config;
use crate::gossip::{Gossip, Member, Name, State, Status};
use crate::id::{PeerId, Term};
use crate::peers::link::Reach;
use crate::peers::pool_view::PoolView;
use crate::peers::server_info::ServerInfo;
use crate::rng::Rng;
use crate::time::{Duration, Instant};

/// The interval between rounds. Silence is counted in rounds, so a pause of this process adds at most one.
const ROUND: Duration = Duration::from_secs(1);

/// The number of silent rounds after which the leader acts, and between two attempts to hand over.
const ACT_AFTER: u32 = 10;

/// The number of silent rounds after which the leader queries its followers.
const QUERY_AFTER: u32 = 2;

/// The number of equal reports after which the leader relies on a follower's reach. When a common fault begins or ends,
/// the servers notice it in different rounds.
const STABLE_AFTER: u32 = 3;

/// The age at which a measurement is outdated.
const FRESH_FOR: Duration = Duration::from_secs(3);

/// The maximum number of responsive client agents that a server keeps pinging.
const MAX_CLIENTS: usize = 3;

/// The inputs of a round.
#[derive(Clone, Copy, Debug)]
pub(in crate::agent) struct RoundContext<'a> {
    pub(in crate::agent) now: Instant,
    pub(in crate::agent) config: &'a Config,
    pub(in crate::agent) raft: &'a RaftView<'a>,
    pub(in crate::agent) pool: &'a PoolView,
}

/// The result of a leader's round.
#[derive(Debug, Default)]
pub(in crate::agent) struct Decision {
    /// The followers to ask for their reach.
    pub(in crate::agent) queried: Vec<PeerId>,
    /// The client agents whose answers show that the leader's pings get through.
    pub(in crate::agent) witnesses: Vec<Name>,
    pub(in crate::agent) successor: Option<PeerId>,
}

/// A follower's latest report.
#[derive(Clone, Copy, Debug)]
struct Report {
    reach: Reach,
    /// The number of consecutive reports with this reach.
    count: u32,
    at: Instant,
}

/// A server's measurements of its own gossip in one term.
#[derive(Debug, Default)]
pub(in crate::agent) struct GossipPort {
    term: Term,
    next_round: Instant,
    /// The start of the current round, or `None` while gossip seems to work.
    pinged: Option<Instant>,
    /// The client agents that were pinged in the current round.
    clients: Vec<Name>,
    /// Gossip's count of failed probes at the last round.
    probes_failed: u64,
    silent_rounds: u32,
    /// The value of `silent_rounds` at the last attempt to hand over.
    attempted: u32,
    reports: BTreeMap<PeerId, Report>,
    is_blocked: bool,
}

impl GossipPort {
    /// Returns whether a round may begin. Heartbeats wake a leader often enough, so the rounds need no timer.
    pub(in crate::agent) fn is_due(&self, now: Instant) -> bool {
        self.next_round <= now
    }

    /// Returns whether this server's gossip currently keeps the leader from using its followers as witnesses.
    pub(in crate::agent) fn is_blocked(&self, now: Instant) -> bool {
        self.is_blocked && self.pinged.is_some_and(|at| now.since(at) < FRESH_FOR)
    }

    /// Ends the leader's round, and begins the next.
    pub(in crate::agent) fn lead_round(
        &mut self,
        cx: RoundContext<'_>,
        gossip: &mut Gossip,
        rng: &mut Rng,
    ) -> Decision {
        if self.term != cx.raft.term {
            self.reset(cx, gossip);
        }

        let is_responsive = |id: &PeerId| cx.raft.has_replied(*id, cx.config.raft.election_timeout);
        let followers: Vec<PeerId> = cx.raft.members.others(cx.config.id).filter(is_responsive).collect();
        if self.can_judge(cx, gossip, &followers) {
            self.reset(cx, gossip);
            return Decision::default();
        }

        let reach = self.end_round(cx, gossip);
        self.silent_rounds += u32::from(reach.is_some());
        let mut decision = match reach {
            Some(reach) if self.silent_rounds >= ACT_AFTER => self.decide(cx, reach, &followers),
            _ => Decision::default(),
        };
        if self.silent_rounds >= QUERY_AFTER {
            decision.queried = followers;
        }

        self.begin_round(cx, gossip, rng, self.silent_rounds > 0);
        self.next_round = cx.now + ROUND;
        decision
    }

    /// Runs a follower's round at the leader's request. Returns the result of the previous round, if there was one.
    pub(in crate::agent) fn handle_query(
        &mut self,
        cx: RoundContext<'_>,
        gossip: &mut Gossip,
        rng: &mut Rng,
    ) -> Option<Reach> {
        match self.pinged.filter(|_| self.term == cx.raft.term).map(|at| cx.now.since(at)) {
            // Delayed queries arrive together, which leaves no time for answers.
            Some(age) if age < ROUND / 2 => return None,
            Some(age) if age < FRESH_FOR => {}
            _ => self.reset(cx, gossip),
        }

        let reach = self.end_round(cx, gossip);
        self.silent_rounds = if reach == Some(Reach::Nobody) { self.silent_rounds + 1 } else { 0 };
        self.is_blocked = self.silent_rounds + QUERY_AFTER >= ACT_AFTER;
        self.begin_round(cx, gossip, rng, true);
        reach
    }

    /// Records a follower's answer to a query.
    pub(in crate::agent) fn handle_report(&mut self, now: Instant, from: PeerId, reach: Reach) {
        let same = self.reports.get(&from).filter(|last| last.reach == reach && now.since(last.at) < FRESH_FOR);
        let count = same.map_or(1, |last| last.count.saturating_add(1));
        self.reports.insert(from, Report { reach, count, at: now });
    }

    fn reset(&mut self, cx: RoundContext<'_>, gossip: &Gossip) {
        let probes_failed = gossip.counters().probes_failed;
        *self = Self { term: cx.raft.term, next_round: cx.now + ROUND, probes_failed, ..Self::default() };
    }

    /// Returns whether the leader has a witness among its responsive followers, or needs none.
    fn can_judge(&self, cx: RoundContext<'_>, gossip: &Gossip, followers: &[PeerId]) -> bool {
        let mut members = followers.iter().filter_map(|id| member_of(cx, gossip, *id)).peekable();
        if members.peek().is_none() {
            return true;
        }
        if let Some(pinged) = self.pinged {
            return members.any(|member| gossip.has_answered_since(&member.name, pinged));
        }

        // A healthy leader sends no extra pings.
        let has_failed_probes = gossip.health() > 0 || gossip.counters().probes_failed > self.probes_failed;
        !has_failed_probes && members.any(|member| member.state == State::Alive)
    }

    /// Chooses between a successor, other witnesses and a warning.
    fn decide(&mut self, cx: RoundContext<'_>, own: Reach, followers: &[PeerId]) -> Decision {
        let reach_of = |id: PeerId| {
            let report = self.reports.get(&id)?;
            (report.count >= STABLE_AFTER && cx.now.since(report.at) < FRESH_FOR).then_some(report.reach)
        };

        // A follower that hears anybody may be on the larger side of a split pool, whose nodes are healthy.
        let are_followers_deaf = followers.iter().all(|id| reach_of(*id) == Some(Reach::Nobody));
        let witnesses = if are_followers_deaf { self.clients.clone() } else { Vec::new() };

        let candidates = followers.iter().filter_map(|&id| {
            let progress = cx.raft.followers?.get(&id)?;
            // A voter with an unhealthy disk would hand the leadership back.
            let is_fit = cx.raft.members.is_voter(id) && progress.able && !progress.is_on_probation();
            let is_better = reach_of(id) > Some(own);
            (is_fit && is_better).then(|| (reach_of(id), progress.matched(), id))
        });

        // Each failed attempt pauses writes for an election timeout.
        let may_attempt = self.silent_rounds >= self.attempted + ACT_AFTER;
        let successor = candidates.max().map(|(_, _, id)| id).filter(|_| may_attempt);
        if successor.is_some() {
            self.attempted = self.silent_rounds;
        } else {
            self.is_blocked = witnesses.is_empty();
        }
        Decision { queried: Vec::new(), witnesses, successor }
    }

    /// Returns who has answered in the current round, or `None` if no round has begun.
    fn end_round(&mut self, cx: RoundContext<'_>, gossip: &Gossip) -> Option<Reach> {
        let pinged = self.pinged?;
        self.clients.retain(|name| gossip.has_answered_since(name, pinged));
        self.clients.truncate(MAX_CLIENTS);

        Some(if other_servers(cx, gossip).iter().any(|name| gossip.has_answered_since(name, pinged)) {
            Reach::Servers
        } else if self.clients.is_empty() {
            Reach::Nobody
        } else {
            Reach::Clients
        })
    }

    /// Pings the other servers. A thorough round also pings some client agents, and uses all paths.
    fn begin_round(&mut self, cx: RoundContext<'_>, gossip: &mut Gossip, rng: &mut Rng, is_thorough: bool) {
        if is_thorough && self.clients.len() < MAX_CLIENTS {
            // A server that was deaf lists healthy agents as failed.
            for status in [Status::Alive, Status::Alive, Status::Failed] {
                let is_new_client = |member: &&Member| {
                    member.status() == status
                        && !self.clients.contains(&member.name)
                        && ServerInfo::of(member, &cx.config.datacenter).is_none()
                };
                let choices: Vec<&Member> = gossip.members().filter(is_new_client).collect();
                let chosen = usize::try_from(rng.below(choices.len().max(1) as u64)).unwrap_or(0);
                self.clients.extend(choices.get(chosen).map(|member| member.name.clone()));
            }
        }

        for name in other_servers(cx, gossip).iter().chain(&self.clients) {
            gossip.recheck(cx.now, name, is_thorough);
        }
        self.pinged = Some(cx.now);
    }
}

/// Returns a server's member. A server that has restarted with a blocked port knows the others only from its saved list.
fn member_of<'g>(cx: RoundContext<'_>, gossip: &'g Gossip, id: PeerId) -> Option<&'g Member> {
    let is_server = |member: &&Member| ServerInfo::of(member, &cx.config.datacenter).is_some_and(|it| it.id == id);
    let seen = cx.pool.names.get(&id).and_then(|name| gossip.member(name));
    seen.or_else(|| gossip.unseen().map(|unseen| &unseen.member).find(is_server))
}

fn other_servers(cx: RoundContext<'_>, gossip: &Gossip) -> Vec<Name> {
    cx.raft.members.others(cx.config.id).filter_map(|id| Some(member_of(cx, gossip, id)?.name.clone())).collect()
}
