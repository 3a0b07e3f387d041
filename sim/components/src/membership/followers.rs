//! Runs a leader with mock followers. Checks how the leader reacts to each follower's health, version and address.

use std::net::SocketAddr;

use lictor_core::api::health::SERF_CHECK_ID;
use lictor_core::api::kv::PutMode;
use lictor_core::api::operator::{Autopilot, Problem};
use lictor_core::api::{Call, Error, Response, agent};
use lictor_core::config::{Config, DefaultPolicy};
use lictor_core::error::CommitFailure;
use lictor_core::io::{Input, Notice, ServerEvent};
use lictor_core::protocol::Protocol;
use lictor_core::raft::{Message, MessageKind};
use lictor_core::rng::Rng;
use lictor_core::rpc::{Body, Envelope};
use lictor_core::time::{Duration, Instant};
use lictor_core::wire;

use super::leader_timers::{config, put};
use super::member_nodes::{check, register, registration};
use super::site::{self, Site, US, ip, peer, secs};
use super::{CheckOutcome, RngExt as _, holds, ms, same};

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
    site: Site,
    modes: Vec<Mode>,
    /// The protocol version of the first follower.
    protocol: Protocol,
    /// The time from which `run_to` counts.
    origin: Instant,
}

impl Group {
    /// Starts a server, and returns at the moment of its election.
    fn elect(mut config: Config, modes: &[Mode], protocol: Protocol, rng: &mut Rng) -> Result<Self, String> {
        config.bootstrap = Some(site::voters(&(FIRST..FIRST + modes.len()).chain([US]).collect::<Vec<_>>()));
        let site = Site::new(&config, rng);
        let end = site.now + config.raft.election_timeout * 5;
        let mut group = Self { origin: site.now, site, modes: modes.to_vec(), protocol };
        group.answer();
        while !group.site.us().raft().is_leader() {
            holds(RULE, group.site.now < end, "the server was not elected")?;
            group.step(end);
        }
        group.origin = group.site.now;
        Ok(group)
    }

    /// Adds a follower to the gossip pool.
    fn announce(&mut self, number: usize) {
        self.site.gossip(number, false, &[site::alive(site::server(number).identity(), 1)]);
        self.answer();
    }

    /// Answers all of the leader's raft messages.
    fn answer(&mut self) {
        while !self.site.messages.is_empty() {
            let (number, Body::Raft(Message { term, kind })) = self.site.messages.remove(0) else { continue };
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
            let knows = if number == FIRST { self.protocol } else { Protocol::V10 };
            let (from, address, cluster) = (peer(number), SocketAddr::new(ip(number), 8300), wire::cluster_tag("dc1"));
            for body in
                (mode == Mode::Full).then_some(Body::NoSpace).into_iter().chain([Body::Raft(Message { term, kind })])
            {
                let envelope = Envelope { from, to: peer(US), address, cluster, body, knows, reads: knows };
                self.site.feed(US, Input::Message(envelope));
            }
        }
    }

    fn step(&mut self, end: Instant) {
        let due = self.site.us().poll_timeout().map_or(end, |due| due.clamp(self.site.now, end));
        self.site.wait(due.since(self.site.now));
        self.answer();
    }

    /// Runs the group until `elapsed` after the origin.
    fn run_to(&mut self, elapsed: Duration) {
        self.answer();
        while self.site.now < self.origin + elapsed {
            self.step(self.origin + elapsed);
        }
    }

    /// Returns the times of the matching notices, relative to the origin.
    fn times_of(&self, matches: &dyn Fn(&Notice) -> bool) -> Vec<Duration> {
        self.site.notices.iter().filter(|(_, notice)| matches(notice)).map(|(at, _)| at.since(self.origin)).collect()
    }
}

/// Disrupts random followers during a few writes. Checks each server's problem, and why the leader cannot commit.
pub(super) fn problems(rng: &mut Rng) -> CheckOutcome {
    let autopilot = Some(Autopilot { max_trailing_logs: 3, ..Autopilot::default() });
    let mut modes = vec![Mode::Healthy; *rng.pick(&[2, 2, 4])];
    let mut group = Group::elect(Config { autopilot, ..config() }, &modes, Protocol::V10, rng)?;
    (FIRST..FIRST + modes.len()).for_each(|number| group.announce(number));
    group.run_to(ms(rng.between(500, 1_500)));
    modes.fill_with(|| *rng.pick(&[Mode::Healthy, Mode::Slow, Mode::Stuck, Mode::Stuck, Mode::Full, Mode::Full]));
    if rng.one_in(3) {
        modes[0] = Mode::Silent;
    }
    (group.origin, group.modes) = (group.site.now, modes.clone());
    group.site.notices.clear();
    let writes = rng.between(3, 4) as usize;
    let (first, mut reply) = (group.site.begin(Call::new(put(0, PutMode::Set))), None);
    for key in 1..writes {
        group.site.call(US, put(key, PutMode::Set));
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
        group.run_to(ms(time));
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
        let health = group.site.us().server_health();
        let actual = health.map(|it| (it.servers.iter().map(|server| server.problem).collect(), it.write_failure));
        same(
            RULE,
            format_args!("the health of {modes:?} after {time} ms"),
            &actual,
            &Some((problems, expected.clone())),
        )?;
        // The reports of full disks arrive one by one, so the cause may be updated once.
        let mut events = group.site.take_server_events();
        let event = expected.clone().filter(|_| expected != failure).map(|cause| ServerEvent::CannotCommit { cause });
        same(RULE, "the last event", &events.pop(), &event)?;
        holds(RULE, events.len() < tolerated, format_args!("the leader also reported {events:?}"))?;
        // A write in the log fails only after it has waited for an election timeout.
        reply = reply.or_else(|| group.site.take_reply(first));
        let error =
            expected.clone().filter(|_| time > 1_000).map(|cause| Error::CannotCommit { cause, is_in_log: true });
        same(
            RULE,
            "the reply to a write",
            &reply,
            &if commits { Some(Ok(Response::Done(true))) } else { error.map(Err) },
        )?;
        failure = expected;
    }
    group.modes.fill(Mode::Healthy);
    group.run_to(secs(8));
    same(RULE, "the last event", &group.site.take_server_events().pop(), &failure.map(|_| ServerEvent::CommitsAgain))?;
    holds(RULE, group.site.us().server_health().is_some_and(|health| health.healthy), "the servers did not recover")
}

/// Checks that a new leader steps down only if full disks block its first entry and the followers can elect a successor.
pub(super) fn blocked_leader(rng: &mut Rng) -> CheckOutcome {
    let other = *rng.pick(&[Mode::Full, Mode::Full, Mode::Silent, Mode::Stuck, Mode::Healthy]);
    let mut group = Group::elect(config(), &[Mode::Full, other], Protocol::V10, rng)?;
    let term = group.site.us().raft().status().term;
    for (time, expected) in [(999, true), (1_200, other != Mode::Full), (5_000, other != Mode::Full)] {
        group.run_to(ms(time));
        let leads = group.site.us().raft().is_leader() && group.site.us().raft().status().term == term;
        same(RULE, format_args!("the leadership after {time} ms, with a {other:?} follower"), &leads, &expected)?;
    }
    Ok(())
}

/// Checks that a silent follower blocks an upgrade, but delays clients for only three heartbeats. Also checks that the
/// leader reports each downgrade of a follower once.
pub(super) fn versions(rng: &mut Rng) -> CheckOutcome {
    let (mut config, base) = (config(), Protocol::default());
    (config.acl.datacenter, config.acl.by_default) = (Some("dc1".to_owned()), DefaultPolicy::Deny);
    let (needed, other) = (*rng.pick(&[base, Protocol::V9, Protocol::V10]), *rng.pick(&[Mode::Healthy, Mode::Silent]));
    let mut group = Group::elect(config, &[Mode::Healthy, other], needed, rng)?;
    group.announce(FIRST);
    group.run_to(ms(500));
    // The leader warns about the missing management token when it becomes ready.
    let ready = group.times_of(&|notice| matches!(notice, Notice::NoManagementToken { .. }));
    let (delay, active) = if other == Mode::Silent && needed > base { (ms(300), base) } else { (ms(0), needed) };
    same(RULE, "the start of service", &(ready, group.site.us().store().protocol()), &(vec![delay], active))?;
    group.modes.fill(Mode::Healthy);
    group.run_to(secs(1));
    same(RULE, "the active protocol", &group.site.us().store().protocol(), &needed)?;
    group.site.notices.clear();
    for (step, knows) in (1..).zip([base, needed, base]) {
        group.protocol = knows;
        group.run_to(secs(1) + ms(300 * step));
        let event = (knows < needed).then(|| ServerEvent::TooOld { name: "n10".to_owned(), knows, needed });
        same(RULE, "the events", &group.site.take_server_events(), &Vec::from_iter(event))?;
    }
    Ok(())
}

/// Checks whether and when a new leader removes a voter that never responds.
pub(super) fn dead_voter(rng: &mut Rng) -> CheckOutcome {
    let (stable_after, dead_after) = (ms(*rng.pick(&[200, 1_320, 2_000, 6_000])), ms(rng.between(2_000, 3_000)));
    let autopilot = Some(Autopilot { server_stabilization_time: stable_after, ..Autopilot::default() });
    let (mut config, voters, expect) = (Config { autopilot, ..config() }, rng.between(3, 5), *rng.pick(&[0, 3, 5]));
    (config.limits.dead_after, config.gossip.bootstrap_expect) = (dead_after, expect);
    let mut modes = vec![Mode::Healthy; voters as usize - 1];
    let (slow, has_failed) = (rng.below(voters - 1).saturating_sub(rng.below(2)), rng.one_in(2));
    modes[..=slow as usize].fill(Mode::Slow);
    modes[0] = Mode::Silent;
    let mut group = Group::elect(config, &modes, Protocol::V10, rng)?;
    group.announce(FIRST);
    if has_failed {
        group.site.gossip(FIRST, false, &[site::dead("n10", 1)]);
    }
    group.run_to(secs(4));
    // The remaining three or four voters have a healthy quorum if at most one of them is slow.
    let is_removed = slow <= 1 && (voters == 4 || (voters, expect) == (5, 3));
    let due = if has_failed { stable_after.min(dead_after) } else { dead_after };
    let mut checks = (0..30).map(|number| secs(1) + (stable_after / 4).clamp(ms(100), secs(1)) * number);
    let expected = Vec::from_iter(checks.find(|time| is_removed && *time >= due));
    let actual = group.times_of(&|notice| matches!(notice, Notice::Servers(ServerEvent::RemovedDead { .. })));
    same(RULE, format_args!("the removals from {modes:?}"), &actual, &expected)
}

/// Checks that the leader trusts a follower's responses more than the gossip pool. A responsive follower keeps its
/// address, and its absence from the pool prevents the removal of orphaned nodes.
pub(super) fn outdated_pool(rng: &mut Rng) -> CheckOutcome {
    let mut config = config();
    (config.raft.election_timeout, config.raft.heartbeat_interval) = (secs(40), secs(4));
    let (mode, is_listed) = (*rng.pick(&[Mode::Healthy, Mode::Silent]), rng.one_in(2));
    let mut group = Group::elect(config, &[Mode::Healthy; 2], Protocol::V10, rng)?;
    group.announce(FIRST + 1);
    if is_listed {
        let mut moved = site::server(FIRST).identity();
        moved.address.set_ip(ip(99));
        group.site.gossip(99, false, &[site::alive(moved, 1)]);
    }
    let mut orphan = registration("orphan", 30);
    orphan.checks.push(check("orphan", SERF_CHECK_ID));
    group.site.call(US, register(orphan));
    group.modes[0] = mode;
    group.run_to(secs(181));
    let address = |group: &Group| group.site.us().raft().members().address(peer(FIRST)).map(site::number_at);
    let actual = (group.site.us().store().node("orphan").is_some(), address(&group));
    let expected =
        (mode == Mode::Healthy && !is_listed, Some(if mode == Mode::Silent && is_listed { 99 } else { FIRST }));
    same(RULE, format_args!("the orphan, and the address of a {mode:?} follower"), &actual, &expected)?;
    if is_listed {
        group.site.gossip(99, false, &[site::dead("n10", 1)]);
        group.site.call(US, agent::Request::ForceLeave { node: "n10".to_owned(), prune: true });
        group.run_to(secs(182));
        same(RULE, "the address of a pruned server", &address(&group), &None)?;
    }
    Ok(())
}
