//! Runs a leader with mock followers. Checks how the leader reacts to each follower's health, version and address.

use std::net::SocketAddr;

use lictor_core::api::health::SERF_CHECK_ID;
use lictor_core::api::kv::PutMode;
use lictor_core::api::operator::{Autopilot, Problem};
use lictor_core::api::{Call, Error, Response, agent};
use lictor_core::config::{Config, DefaultPolicy};
use lictor_core::error::CommitFailure;
use lictor_core::io::{Notice, ServerEvent};
use lictor_core::protocol::Protocol;
use lictor_core::raft::{Message, MessageKind};
use lictor_core::rng::Rng;
use lictor_core::rpc::{Body, Envelope};
use lictor_core::time::{Duration, Instant};
use lictor_core::wire;

use super::leader_timers::{config, put};
use super::member_nodes::{check, register, registration};
use crate::harness::cluster::{Cluster, millis};
use crate::harness::peers::{self, US, ip, peer, secs};
use crate::harness::{CheckOutcome, RngExt as _};

const RULE: &str = "leader/followers";
/// The number of the first follower.
const FIRST: usize = 10;

/// The behaviour of a mock follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    Healthy,
    /// Stores entries, but reports a slow disk.
    Slow,
    /// Answers heartbeats, but stores no entries.
    Stuck,
    /// Like `Stuck`, but reports a full disk.
    Full,
    Silent,
}

struct Group {
    cluster: Cluster,
    modes: Vec<Mode>,
    /// The protocol version of the first follower.
    protocol: Protocol,
    /// The time from which `run_to` counts.
    origin: Instant,
}

impl Group {
    /// Starts a server, and returns at the moment of its election.
    fn elect(mut config: Config, modes: &[Mode], protocol: Protocol, rng: &mut Rng) -> Result<Self, String> {
        config.bootstrap = Some(peers::voters(&(FIRST..FIRST + modes.len()).chain([US]).collect::<Vec<_>>()));
        let cluster = Cluster::single(&config, rng);
        let end = cluster.now + config.raft.election_timeout * 5;
        let mut group = Self { origin: cluster.now, cluster, modes: modes.to_vec(), protocol };
        group.answer();
        while !group.cluster.us().raft().is_leader() {
            require!(group.cluster.now < end, RULE, "the server was not elected");
            group.step(end);
        }
        group.origin = group.cluster.now;
        Ok(group)
    }

    /// Adds a follower to the gossip pool.
    fn announce(&mut self, number: usize) {
        self.cluster.gossip(number, false, &[peers::alive(peers::server(number).identity(), 1)]);
        self.answer();
    }

    /// Answers all of the leader's raft messages.
    fn answer(&mut self) {
        while !self.cluster.messages.is_empty() {
            let (number, Body::Raft(Message { term, kind })) = self.cluster.messages.remove(0) else { continue };
            let mode = self.modes.get(number - FIRST).copied().unwrap_or(Mode::Silent);
            let kind = match kind {
                _ if mode == Mode::Silent => continue,
                MessageKind::PreVote { .. } => MessageKind::PreVoteReply { granted: true },
                MessageKind::Vote { .. } => MessageKind::VoteReply { granted: true },
                MessageKind::Heartbeat { round, .. } => {
                    MessageKind::HeartbeatReply { round, hampered: mode == Mode::Slow }
                }
                MessageKind::Append { prev, entries, .. } if matches!(mode, Mode::Healthy | Mode::Slow) => {
                    MessageKind::Appended { matched: entries.last().map_or(prev.index, |entry| entry.index) }
                }
                _ => continue,
            };
            let knows = if number == FIRST { self.protocol } else { Protocol::NEWEST };
            let (from, address, cluster) = (peer(number), SocketAddr::new(ip(number), 8300), wire::cluster_tag("dc1"));
            for body in
                (mode == Mode::Full).then_some(Body::NoSpace).into_iter().chain([Body::Raft(Message { term, kind })])
            {
                let envelope = Envelope { from, to: peer(US), address, cluster, body, knows, reads: knows };
                self.cluster.tell(US, envelope);
            }
        }
    }

    fn step(&mut self, end: Instant) {
        let due = self.cluster.us().poll_timeout().map_or(end, |due| due.clamp(self.cluster.now, end));
        self.cluster.run(due.since(self.cluster.now));
        self.answer();
    }

    /// Runs the group until `elapsed` after the origin.
    fn run_to(&mut self, elapsed: Duration) {
        self.answer();
        while self.cluster.now < self.origin + elapsed {
            self.step(self.origin + elapsed);
        }
    }

    /// Returns the times of the matching notices, relative to the origin.
    fn times_of(&self, matches: &dyn Fn(&Notice) -> bool) -> Vec<Duration> {
        self.cluster
            .notices
            .iter()
            .filter(|(.., notice)| matches(notice))
            .map(|(at, ..)| at.since(self.origin))
            .collect()
    }
}

/// Disrupts random followers during a few writes. Checks each server's problem, and why the leader cannot commit.
pub(super) fn problems(rng: &mut Rng) -> CheckOutcome {
    let autopilot = Some(Autopilot { max_trailing_logs: 3, ..Autopilot::default() });
    let mut modes = vec![Mode::Healthy; *rng.pick(&[2, 2, 4])];
    let mut group = Group::elect(Config { autopilot, ..config() }, &modes, Protocol::NEWEST, rng)?;
    (FIRST..FIRST + modes.len()).for_each(|number| group.announce(number));
    group.run_to(millis(rng.between(500, 1_500)));
    modes.fill_with(|| *rng.pick(&[Mode::Healthy, Mode::Slow, Mode::Stuck, Mode::Stuck, Mode::Full, Mode::Full]));
    if rng.one_in(3) {
        modes[0] = Mode::Silent;
    }
    (group.origin, group.modes) = (group.cluster.now, modes.clone());
    group.cluster.notices.clear();
    let writes = rng.between(3, 4) as usize;
    let (first, mut reply) = (group.cluster.send(US, Call::new(put(0, PutMode::Set))), None);
    for key in 1..writes {
        group.cluster.try_call(US, put(key, PutMode::Set));
    }
    let names = |wanted: &[Mode]| -> Vec<String> {
        (FIRST..)
            .zip(&modes)
            .filter(|(_, mode)| wanted.contains(mode))
            .map(|(number, _)| format!("n{number}"))
            .collect()
    };
    let (behind, tolerated) = (names(&[Mode::Stuck, Mode::Full, Mode::Silent]), modes.len() / 2);
    let (commits, mut failure) = (behind.len() <= tolerated, None);
    // A silent follower stops counting after one second. A stall is reported after two thirds of seven seconds.
    for time in [450, 850, 1_150, 1_950, 3_050, 4_650, 4_800] {
        group.run_to(millis(time));
        let unusable = names(if time > 1_000 { &[Mode::Full, Mode::Silent] } else { &[Mode::Full] });
        let expected = if unusable.len() > tolerated {
            Some(CommitFailure::NoSpace(names(&[Mode::Full])))
        } else {
            (!commits && time > 4_666).then(|| CommitFailure::Stalled(behind.clone()))
        };
        let mut problems = vec![expected.is_some().then_some(Problem::CannotCommit)];
        problems.extend(modes.iter().map(|mode| match mode {
            Mode::Healthy => None,
            Mode::Slow => Some(Problem::DiskSlow),
            Mode::Stuck if time > 3_000 => Some(Problem::NotReplicating),
            Mode::Stuck => (commits && writes > 3).then_some(Problem::Lagging),
            Mode::Full => Some(Problem::DiskFull),
            Mode::Silent => Some(Problem::Silent),
        }));
        let health = group.cluster.us().server_health();
        let actual = health.map(|it| (it.servers.iter().map(|server| server.problem).collect(), it.write_failure));
        same!(RULE, actual, Some((problems, expected.clone())), "the health of {modes:?} after {time} ms");
        // The reports of full disks arrive one by one, so the cause may be updated once.
        let mut events = group.cluster.take_server_events();
        let event = expected.clone().filter(|_| expected != failure).map(|cause| ServerEvent::CannotCommit { cause });
        same!(RULE, events.pop(), event, "the last event");
        require!(events.len() < tolerated, RULE, "the leader also reported {events:?}");
        // A write in the log fails only after it has waited for an election timeout.
        reply = reply.or_else(|| group.cluster.take_reply(first));
        let error =
            expected.clone().filter(|_| time > 1_000).map(|cause| Error::CannotCommit { cause, is_in_log: true });
        same!(
            RULE,
            reply,
            if commits { Some(Ok(Response::Done(true))) } else { error.map(Err) },
            "the reply to a write"
        );
        failure = expected;
    }
    group.modes.fill(Mode::Healthy);
    group.run_to(secs(8));
    same!(RULE, group.cluster.take_server_events().pop(), failure.map(|_| ServerEvent::CommitsAgain), "the last event");
    require!(
        group.cluster.us().server_health().is_some_and(|health| health.healthy),
        RULE,
        "the servers did not recover"
    );
    Ok(())
}

/// Checks that a new leader steps down only if full disks block its first entry and the followers can elect a successor.
pub(super) fn blocked_leader(rng: &mut Rng) -> CheckOutcome {
    let other = *rng.pick(&[Mode::Full, Mode::Full, Mode::Silent, Mode::Stuck, Mode::Healthy]);
    let mut group = Group::elect(config(), &[Mode::Full, other], Protocol::NEWEST, rng)?;
    let term = group.cluster.us().raft().status().term;
    for (time, expected) in [(999, true), (1_200, other != Mode::Full), (5_000, other != Mode::Full)] {
        group.run_to(millis(time));
        let leads = group.cluster.us().raft().is_leader() && group.cluster.us().raft().status().term == term;
        same!(RULE, leads, expected, "the leadership after {time} millis, with a {other:?} follower");
    }
    Ok(())
}

/// Checks that a silent follower blocks an upgrade beyond the floor, but delays clients for only three heartbeats. Also checks that the
/// leader reports each downgrade of a follower once.
pub(super) fn versions(rng: &mut Rng) -> CheckOutcome {
    let (mut config, base) = (config(), Protocol::FLOOR);
    (config.acl.datacenter, config.acl.by_default) = (Some("dc1".to_owned()), DefaultPolicy::Deny);
    let needed = *rng.pick(&[base, Protocol::NEWEST]);
    let other = *rng.pick(&[Mode::Healthy, Mode::Silent]);
    let mut group = Group::elect(config, &[Mode::Healthy, other], needed, rng)?;
    group.announce(FIRST);
    group.run_to(millis(500));
    // The leader warns about the missing management token when it becomes ready.
    let ready = group.times_of(&|notice| matches!(notice, Notice::NoManagementToken { .. }));
    let (delay, active) =
        if other == Mode::Silent && needed > base { (millis(300), base) } else { (millis(0), needed) };
    same!(RULE, (ready, group.cluster.us().store().protocol()), (vec![delay], active), "the start of service");
    group.modes.fill(Mode::Healthy);
    group.run_to(secs(1));
    same!(RULE, group.cluster.us().store().protocol(), needed, "the active protocol");
    group.cluster.notices.clear();
    for (step, knows) in (1..).zip([base, needed, base]) {
        group.protocol = knows;
        group.run_to(secs(1) + millis(300 * step));
        let event = (knows < needed).then(|| ServerEvent::TooOld { name: "n10".to_owned(), knows, needed });
        same!(RULE, group.cluster.take_server_events(), Vec::from_iter(event), "the events");
    }
    Ok(())
}

/// Checks whether and when a new leader removes a voter that never responds.
pub(super) fn dead_voter(rng: &mut Rng) -> CheckOutcome {
    let (stable_after, dead_after) =
        (millis(*rng.pick(&[200, 1_320, 2_000, 6_000])), millis(rng.between(2_000, 3_000)));
    let autopilot = Some(Autopilot { server_stabilization_time: stable_after, ..Autopilot::default() });
    let (mut config, voters, expect) = (Config { autopilot, ..config() }, rng.between(3, 5), *rng.pick(&[0, 3, 5]));
    (config.limits.dead_after, config.gossip.bootstrap_expect) = (dead_after, expect);
    let mut modes = vec![Mode::Healthy; voters as usize - 1];
    let (slow, has_failed) = (rng.below(voters - 1).saturating_sub(rng.below(2)), rng.one_in(2));
    modes[..=slow as usize].fill(Mode::Slow);
    modes[0] = Mode::Silent;
    let mut group = Group::elect(config, &modes, Protocol::NEWEST, rng)?;
    group.announce(FIRST);
    if has_failed {
        group.cluster.gossip(FIRST, false, &[peers::dead("n10", 1)]);
    }
    group.run_to(secs(4));
    // The remaining three or four voters have a healthy quorum if at most one of them is slow.
    let is_removed = slow <= 1 && (voters == 4 || (voters, expect) == (5, 3));
    let due = if has_failed { stable_after.min(dead_after) } else { dead_after };
    let mut checks = (0..30).map(|number| secs(1) + (stable_after / 4).clamp(millis(100), secs(1)) * number);
    let expected = Vec::from_iter(checks.find(|time| is_removed && *time >= due));
    let actual = group.times_of(&|notice| matches!(notice, Notice::Servers(ServerEvent::RemovedDead { .. })));
    same!(RULE, actual, expected, "the removals from {modes:?}");
    Ok(())
}

/// Checks that the leader trusts a follower's responses more than the gossip pool. A responsive follower keeps its
/// address, and its absence from the pool prevents the removal of orphaned nodes.
pub(super) fn outdated_pool(rng: &mut Rng) -> CheckOutcome {
    let mut config = config();
    (config.raft.election_timeout, config.raft.heartbeat_interval) = (secs(40), secs(4));
    let (mode, is_listed) = (*rng.pick(&[Mode::Healthy, Mode::Silent]), rng.one_in(2));
    let mut group = Group::elect(config, &[Mode::Healthy; 2], Protocol::NEWEST, rng)?;
    group.announce(FIRST + 1);
    if is_listed {
        let mut moved = peers::server(FIRST).identity();
        moved.address.set_ip(ip(99));
        group.cluster.gossip(99, false, &[peers::alive(moved, 1)]);
    }
    let mut orphan = registration("orphan", 30);
    orphan.checks.push(check("orphan", SERF_CHECK_ID));
    group.cluster.try_call(US, register(orphan));
    group.modes[0] = mode;
    group.run_to(secs(181));
    let address = |group: &Group| group.cluster.us().raft().members().address(peer(FIRST)).map(peers::host_at);
    let actual = (group.cluster.us().store().node("orphan").is_some(), address(&group));
    let expected =
        (mode == Mode::Healthy && !is_listed, Some(if mode == Mode::Silent && is_listed { 99 } else { FIRST }));
    same!(RULE, actual, expected, "the orphan, and the address of a {mode:?} follower");
    if is_listed {
        group.cluster.gossip(99, false, &[peers::dead("n10", 1)]);
        group.cluster.try_call(US, agent::Request::ForceLeave { node: "n10".to_owned(), prune: true });
        group.run_to(secs(182));
        same!(RULE, address(&group), None, "the address of a pruned server");
    }
    Ok(())
}
