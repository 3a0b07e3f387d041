//! Autopilot: tracks server health, promotes healthy servers to voters and removes dead ones.
//!
//! A server joins as a non-voter, and is promoted once it has been healthy for a while. A dead voter is removed only
//! when another server can replace it, so that a cluster never shrinks by itself. The settings and terminology follow
//! Consul's autopilot.

use std::collections::BTreeMap;

use super::commit_monitor::CommitMonitor;
use crate::agent::raft_view::RaftView;
use crate::api::operator::{Autopilot as Settings, Health, Problem, ServerHealth};
use crate::config::Config;
use crate::id::{Index, PeerId, Round, Term};
use crate::io::ServerEvent;
use crate::peers::pool_view::PoolView;
use crate::raft::{Change, Configuration, Progress, quorum};
use crate::time::{Duration, Instant};

/// The maximum interval between two health checks.
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

/// Autopilot's record of server health since this leader was elected.
#[derive(Debug)]
pub(super) struct Autopilot {
    next_check: Instant,
    /// The time at which this leader started or last recovered from a stall. A stall is detected when a health check is
    /// late by an election timeout or more. Autopilot ignores the silence of other servers before this time, because
    /// the leader itself may have been paused.
    awake_since: Instant,
    /// The last time at which this leader ran.
    last_run: Instant,
    /// The time of each follower's last response before a stall of this leader, and the length of the stalls since.
    excused: BTreeMap<PeerId, (Instant, Duration)>,
    seen: BTreeMap<PeerId, Seen>,
    /// The followers that were behind at the last check. Each value holds the follower's match index and the time when
    /// that index last advanced.
    behind: BTreeMap<PeerId, (Index, Instant)>,
}

/// The inputs of an autopilot check.
#[derive(Clone, Copy, Debug)]
pub(super) struct AutopilotContext<'a> {
    pub(super) now: Instant,
    pub(super) config: &'a Config,
    pub(super) raft: &'a RaftView<'a>,
    pub(super) settings: &'a Settings,
    pub(super) pool_view: &'a PoolView,
    pub(super) commits: &'a CommitMonitor,
}

/// The health of a server at the last check.
#[derive(Clone, Copy, Debug)]
struct Seen {
    healthy: bool,
    /// The time at which `healthy` last changed.
    since: Instant,
}

/// The current health of a server.
#[derive(Clone, Copy, Debug)]
struct Condition {
    contact: Duration,
    last: Index,
    /// The reason why the server is unhealthy, or `None` if it is healthy.
    problem: Option<Problem>,
    /// Whether the server is unresponsive: its last contact is older than the threshold, or it has not replicated any
    /// entry.
    silent: bool,
    dead: bool,
}

impl Autopilot {
    pub(super) fn new(now: Instant) -> Self {
        // Delay the first check, because a newly elected leader has not heard from any follower yet.
        Self {
            next_check: now + LONGEST_PAUSE,
            awake_since: now,
            last_run: now,
            excused: BTreeMap::new(),
            seen: BTreeMap::new(),
            behind: BTreeMap::new(),
        }
    }

    /// Returns the time of the next check, or `None` in a single-server cluster.
    pub(super) fn poll_timeout(&self, raft: &RaftView<'_>) -> Option<Instant> {
        (raft.members.servers.len() > 1).then_some(self.next_check)
    }

    /// Checks the servers if a check is due, and returns the resulting membership change.
    pub(super) fn poll_change(&mut self, cx: &AutopilotContext<'_>) -> Option<Change> {
        let AutopilotContext { now, config, raft, settings, .. } = *cx;
        self.note_stall(cx);
        if self.next_check > now {
            return None;
        }
        if now.since(self.next_check) >= config.raft.election_timeout {
            self.awake_since = now;
            self.behind.clear();
        }
        let pause = (settings.server_stabilization_time / 4).min(LONGEST_PAUSE).max(config.raft.heartbeat_interval);
        self.next_check = now + pause;
        let members = raft.members;
        self.seen.retain(|id, _| members.is_member(*id));
        let followers = raft.followers.into_iter().flatten();
        // A follower that is receiving a snapshot is not expected to advance its index.
        let behind =
            followers.filter(|(_, progress)| progress.matched() < raft.last_index && progress.snapshot().is_none());
        let since = |id, last| self.behind.get(id).copied().filter(|(known, _)| *known == last).unwrap_or((last, now));
        self.behind = behind.map(|(id, progress)| (*id, since(id, progress.matched()))).collect();
        for id in members.servers.keys() {
            let healthy = self.condition(*id, cx).problem.is_none();
            let seen = self.seen.entry(*id).or_insert(Seen { healthy, since: now });
            if seen.healthy != healthy {
                *seen = Seen { healthy, since: now };
            }
        }
        self.due(cx)
    }

    /// Returns for how long this leader has just been stalled. A running leader wakes for every heartbeat.
    fn current_stall(&self, cx: &AutopilotContext<'_>) -> Duration {
        cx.now.since(self.last_run).saturating_sub(cx.config.raft.heartbeat_interval)
    }

    /// Returns the part of a follower's silence in which this leader sent no heartbeats and read no responses.
    fn excused_silence(&self, id: PeerId, heard: Instant, cx: &AutopilotContext<'_>) -> Duration {
        let earlier = self.excused.get(&id).filter(|(known, _)| *known == heard).map_or(Duration::ZERO, |it| it.1);
        (earlier + self.current_stall(cx)).min(cx.now.since(heard))
    }

    /// Records a stall that has just ended, so that it does not count against the followers.
    fn note_stall(&mut self, cx: &AutopilotContext<'_>) {
        let stall = self.current_stall(cx);
        if !stall.is_zero() {
            let followers = cx.raft.followers.into_iter().flatten();
            self.excused =
                followers.map(|(id, it)| (*id, (it.heard, self.excused_silence(*id, it.heard, cx)))).collect();
            for (_, since) in self.behind.values_mut() {
                *since = *since + stall;
            }
        }
        self.last_run = cx.now;
    }

    /// Returns the membership change that is due, if any.
    fn due(&self, cx: &AutopilotContext<'_>) -> Option<Change> {
        let AutopilotContext { now, config, raft, settings, .. } = *cx;
        let members = raft.members;
        let mut conditions: BTreeMap<PeerId, Condition> =
            members.servers.keys().map(|id| (*id, self.condition(*id, cx))).collect();
        // A server's silence counts only for the time during which this leader has been running checks. If gossip also
        // reports the server as failed, it is enough to wait for the stabilization time. As a result, a dead voter is
        // removed before its replacement is promoted.
        let awake = now.since(self.awake_since);
        for (id, condition) in &mut conditions {
            let known = if has_failed(*id, cx) {
                settings.server_stabilization_time.min(config.limits.dead_after)
            } else {
                config.limits.dead_after
            };
            condition.dead &= settings.cleanup_dead_servers && awake >= known;
            condition.silent &= settings.cleanup_dead_servers;
        }
        let is_stable = |id: &PeerId| {
            self.seen
                .get(id)
                .is_some_and(|seen| seen.healthy && now.since(seen.since) >= settings.server_stabilization_time)
        };
        let waiting = members.servers.keys().find(|id| !members.is_voter(**id) && is_stable(id)).copied();
        due(members, &conditions, waiting, cx.pool_view.expected_servers as usize)
    }

    /// Returns the healthy candidate with the longest log. The successor of the last voter skips the stabilization time.
    pub(super) fn best_successor(&self, candidates: &[PeerId], cx: &AutopilotContext<'_>) -> Option<PeerId> {
        let conditions = candidates.iter().map(|id| (*id, self.condition(*id, cx)));
        let healthy = conditions.filter(|(_, condition)| condition.problem.is_none());
        healthy.max_by_key(|(_, condition)| condition.last).map(|(id, _)| id)
    }

    /// Returns the health of the servers. `term_at` returns the term of a log entry.
    pub(super) fn health(&self, cx: &AutopilotContext<'_>, term_at: impl Fn(Index) -> Option<Term>) -> Health {
        let AutopilotContext { now, config, raft, pool_view, .. } = *cx;
        let members = raft.members;
        let servers: Vec<ServerHealth> = members
            .servers
            .iter()
            .map(|(id, server)| {
                let Condition { contact, last, problem, dead, .. } = self.condition(*id, cx);
                let healthy = problem.is_none();
                let since = self.seen.get(id).filter(|seen| seen.healthy == healthy).map_or(now, |seen| seen.since);
                ServerHealth {
                    id: *id,
                    node: pool_view.names.get(id).cloned(),
                    address: server.address,
                    leader: *id == config.id,
                    voter: server.voter,
                    healthy,
                    dead,
                    last_contact: contact,
                    last_term: term_at(last).unwrap_or(Term(0)),
                    last_index: last,
                    stable_for: now.since(since),
                    problem,
                }
            })
            .collect();
        let healthy_voters = servers.iter().filter(|server| server.voter && server.healthy).count();
        Health {
            healthy: servers.iter().all(|server| server.healthy),
            failure_tolerance: healthy_voters.saturating_sub(quorum::majority(members.voter_count())),
            servers,
            write_failure: cx.commits.failure().cloned(),
        }
    }

    /// Returns the condition of a server. This is the only place that decides whether a server is healthy.
    fn condition(&self, id: PeerId, cx: &AutopilotContext<'_>) -> Condition {
        let AutopilotContext { now, config, raft, settings, commits, .. } = *cx;
        let first = |problems: &[(bool, Problem)]| problems.iter().find(|(has, _)| *has).map(|(_, problem)| *problem);
        if id == config.id {
            let problem = first(&[
                (commits.has_no_space(id), Problem::DiskFull),
                (raft.is_disk_unhealthy, Problem::DiskSlow),
                (commits.failure().is_some(), Problem::CannotCommit),
            ]);
            return Condition { contact: Duration::ZERO, last: raft.last_index, problem, silent: false, dead: false };
        }
        let progress = raft.followers.and_then(|followers| followers.get(&id));
        let contact = progress.map_or(Duration::MAX, |progress| now.since(progress.heard));
        let excused = progress.map_or(Duration::ZERO, |progress| self.excused_silence(id, progress.heard, cx));
        let silence = contact.saturating_sub(excused);
        let last = progress.map_or(Index(0), Progress::matched);
        // A follower responds once per heartbeat, so the threshold must be at least three heartbeats.
        let timeout = settings.last_contact_threshold.max(config.raft.heartbeat_interval * 3);
        let is_stuck = |(known, since): &(Index, Instant)| {
            *known == last
                && now.since(*since + self.current_stall(cx)) >= (config.raft.election_timeout * 2).max(LONGEST_PAUSE)
        };
        let problem = first(&[
            (silence > timeout, Problem::Silent),
            (commits.has_no_space(id), Problem::DiskFull),
            (
                progress.is_some_and(|progress| progress.snapshot().is_some() || progress.is_on_probation()),
                Problem::Lagging,
            ),
            // A server that has never responded may not exist.
            (progress.is_none_or(|progress| progress.round == Round(0)), Problem::Silent),
            (progress.is_none_or(|progress| !progress.able), Problem::DiskSlow),
            (self.behind.get(&id).is_some_and(is_stuck), Problem::NotReplicating),
            // Uncommitted entries do not count as lag.
            (last == Index(0) || raft.commit.0.saturating_sub(last.0) > settings.max_trailing_logs, Problem::Lagging),
        ]);
        Condition {
            contact,
            last,
            problem,
            silent: last == Index(0) || contact > timeout,
            // Gossip detects failures sooner, but a server that still responds to raft is alive.
            dead: contact >= config.limits.dead_after || (has_failed(id, cx) && silence > timeout),
        }
    }
}

/// Returns whether gossip reports a server as failed. A server also disappears from the pool if a replacement takes over
/// its name, so its absence counts while a non-voter is in the pool.
fn has_failed(id: PeerId, AutopilotContext { raft, pool_view, .. }: &AutopilotContext<'_>) -> bool {
    let is_replacement = |other: &PeerId| raft.members.is_member(*other) && !raft.members.is_voter(*other);
    pool_view.failed.contains(&id)
        || raft.members.is_voter(id) && !pool_view.names.contains_key(&id) && pool_view.names.keys().any(is_replacement)
}

/// Returns the operator event that announces an upcoming autopilot change.
pub(in crate::agent) fn event_of(change: Change, raft: &RaftView<'_>, pool_view: &PoolView) -> Option<ServerEvent> {
    let (Change::Promote(id) | Change::Remove(id)) = change else { return None };
    let name = pool_view.name_of(id);
    let address = raft.members.servers.get(&id)?.address;
    Some(match change {
        Change::Promote(_) => ServerEvent::Promoted { name, address },
        _ => ServerEvent::RemovedDead { name, address, silent_for: raft.now.since(raft.followers?.get(&id)?.heard) },
    })
}

/// Returns the next promotion or removal of a server, if one is needed. `expected` is the desired number of voters, or
/// 0 if it is unknown.
///
/// Autopilot prefers an odd number of voters, because the next even number tolerates no more failures. Provided that a
/// healthy quorum remains, it removes a dead voter in any of these cases:
///
/// - The number of voters is even.
/// - `expected` is known, and there are more voters than that.
/// - A replacement is `waiting`.
///
/// Without `expected`, autopilot cannot always tell the intended cluster size. Five voters, two of them dead, could be
/// a repaired three-server cluster or a five-server cluster that needs replacements. To avoid that state, a promotion
/// that would make the number of voters odd must wait while any voter is unresponsive. The wait ends when that voter
/// recovers, or is declared dead and removed.
fn due(
    members: &Configuration,
    conditions: &BTreeMap<PeerId, Condition>,
    waiting: Option<PeerId>,
    expected: usize,
) -> Option<Change> {
    let voters: Vec<PeerId> = members.voters().collect();
    let healthy = voters.iter().filter(|id| conditions[id].problem.is_none()).count();
    let is_dead = |id: &PeerId| conditions[id].dead;
    if let Some(gone) = members.servers.keys().find(|id| !members.is_voter(**id) && is_dead(id)) {
        return Some(Change::Remove(*gone));
    }
    let is_even = voters.len().is_multiple_of(2);
    let is_spare = (1..voters.len()).contains(&expected);
    let removable = voters.iter().copied().find(is_dead).filter(|_| healthy >= quorum::majority(voters.len() - 1));
    if let Some(dead) = removable.filter(|_| is_even || waiting.is_some() || is_spare) {
        return Some(Change::Remove(dead));
    }
    let unsettled = is_even && expected == 0 && voters.iter().any(|id| conditions[id].silent || conditions[id].dead);
    // A promotion to an even number raises the quorum, so a voter that may be the predecessor must recover or go first.
    let may_have_predecessor = !is_even && voters.iter().any(|id| conditions[id].silent && !is_dead(id));
    waiting.filter(|_| !unsettled && !may_have_predecessor).map(Change::Promote)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::raft::Server;

    /// Returns the change that is due in a test cluster. `servers` has one letter per server:
    ///
    /// - `v`: a healthy voter
    /// - `d`: a dead voter
    /// - `s`: a slow voter
    /// - `q`: an unresponsive voter
    /// - `n`: a healthy non-voter
    /// - `x`: a dead non-voter
    fn decide(servers: &str, waiting: bool) -> Option<Change> {
        decide_for(servers, waiting, 0)
    }

    fn decide_for(servers: &str, waiting: bool, expected: usize) -> Option<Change> {
        let ids = (1..).map(PeerId::numbered).zip(servers.chars());
        let address = "127.0.0.1:8300".parse().unwrap();
        let members = Configuration {
            servers: ids.clone().map(|(id, kind)| (id, Server { address, voter: "vdsq".contains(kind) })).collect(),
        };
        let conditions = ids
            .clone()
            .map(|(id, kind)| (id, condition_of("vn".contains(kind), "dxq".contains(kind), "dx".contains(kind))));
        let waiting = ids.clone().find(|(_, kind)| waiting && *kind == 'n').map(|(id, _)| id);
        due(&members, &conditions.collect(), waiting, expected)
    }

    fn condition_of(healthy: bool, silent: bool, dead: bool) -> Condition {
        Condition {
            contact: Duration::ZERO,
            last: Index(0),
            problem: (!healthy).then_some(Problem::Lagging),
            silent,
            dead,
        }
    }

    #[test]
    fn stable_server_is_promoted_and_replaces_a_dead_voter() {
        let promote = |n| Some(Change::Promote(PeerId::numbered(n)));
        let remove = |n| Some(Change::Remove(PeerId::numbered(n)));
        assert_eq!(decide("vvvn", false), None, "not stable yet");
        assert_eq!(decide("vvvn", true), promote(4));
        assert_eq!(decide("vvd", false), None, "nobody can take its seat");
        assert_eq!(decide("vvdn", true), remove(3));
        assert_eq!(decide("vvn", true), promote(3), "then the other gets the vote");
        assert_eq!(decide("vvddv", false), None, "nobody can take their seats");
        assert_eq!(decide("vvvdd", false), None);
        assert_eq!(decide("vvvddn", true), remove(4));
        assert_eq!(decide("vvvdn", true), remove(4), "four seats with one dead are worth three");
        assert_eq!(decide("vvvd", false), remove(4));
        assert_eq!(decide("vvsd", false), remove(4), "two of three are healthy");
        assert_eq!(decide("vssd", false), None, "one of three is no majority");
        assert_eq!(decide("vvvx", false), remove(4), "no vote, no seat");
        assert_eq!(decide("vsdn", true), promote(4), "one of two healthy is no majority without the dead");
        assert_eq!(decide("v", false), None);
        assert_eq!(decide("vvvvvdd", false), None, "perhaps there are to be seven");
        assert_eq!(decide_for("vvvvvdd", false, 5), remove(6), "there are to be five");
        assert_eq!(decide_for("vvvdd", false, 5), None);
    }

    #[test]
    fn dead_voters_are_removed_before_replacements_are_promoted() {
        let promote = |n| Some(Change::Promote(PeerId::numbered(n)));
        let remove = |n| Some(Change::Remove(PeerId::numbered(n)));
        assert_eq!(decide("vvvddv", false), remove(4), "six seats with two dead are worth less than five with one");
        assert_eq!(
            decide("vvvddvn", true),
            remove(4),
            "or there would be seven, and nobody knows that five were meant"
        );
        assert_eq!(decide("vssddvn", true), None, "that goes for a moment of weakness, too");
        assert_eq!(decide("vvvqqvn", true), None, "they may be dead, which is known before long");
        assert_eq!(decide("vvvssvn", true), promote(7), "they speak");
        assert_eq!(decide("vvvqqn", true), None, "a silent voter may be the predecessor");
        assert_eq!(decide_for("vvvqqvn", true, 5), promote(7), "it is known that there are to be five");
    }

    proptest! {
        /// Checks that replacing servers leaves the cluster with its original number of voters, all of them alive. In
        /// the test, servers lose their disks and rejoin under new IDs, and some servers are temporarily slow.
        /// Autopilot notices failures and catch-ups after arbitrary delays.
        #[test]
        fn replacing_servers_keeps_the_number_of_voters(
            voter_total in 3_u64..8,
            gone in 1_u64..4,
            observations in proptest::collection::vec((any::<u8>(), any::<u8>(), any::<u8>()), 0..60),
        ) {
            let gone = gone.min((voter_total - 1) / 2);
            let address = |n: u64| ([127, 0, 0, 1], 8000 + u16::try_from(n).unwrap()).into();
            let mut members = Configuration::new((0..voter_total).map(|n| (PeerId::numbered(n), address(n))));
            for n in voter_total..voter_total + gone {
                members.servers.insert(PeerId::numbered(n), Server { address: address(n), voter: false });
            }
            let calm = std::iter::repeat_n((0, u8::MAX, u8::MAX), 60);
            for (slow, noticed, stable) in observations.into_iter().chain(calm) {
                let bit = |mask: u8, n: u64| mask >> (n % 8) & 1 == 1;
                let condition = |n: u64| match n {
                    n if n < gone => condition_of(false, true, bit(noticed, n)),
                    // Server `gone` is the leader, which is always healthy.
                    n => condition_of(n == gone || !bit(slow, n), false, false),
                };
                let conditions: BTreeMap<PeerId, Condition> =
                    (0..voter_total + gone).map(|n| (PeerId::numbered(n), condition(n))).collect();
                let mut newcomers = (voter_total..voter_total + gone).map(PeerId::numbered);
                let waiting = newcomers.find(|id| !members.is_voter(*id) && conditions[id].problem.is_none());
                let waiting = waiting.filter(|_| bit(stable, 0));
                match due(&members, &conditions, waiting, 0) {
                    Some(Change::Promote(id)) => members.servers.get_mut(&id).unwrap().voter = true,
                    Some(Change::Remove(id)) => {
                        prop_assert!(id < PeerId::numbered(gone), "one was removed that lives");
                        members.servers.remove(&id);
                    }
                    _ => {}
                }
            }
            prop_assert_eq!(members.voter_count() as u64, voter_total, "{}", members);
            prop_assert!((gone..voter_total + gone).all(|n| members.is_voter(PeerId::numbered(n))), "{}", members);
        }
    }
}
