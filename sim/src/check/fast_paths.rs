//! Checks that agents use their fast paths when there are few or no faults.
//!
//! Each fast path has a slower fallback that reaches the same state, so a broken fast path shows only as extra time or
//! work.

use std::collections::BTreeMap;

use lictor_core::agent::Agent;
use lictor_core::api::Error;
use lictor_core::id::{CallId, Index, PeerId};
use lictor_core::io::{Notice, PoolEvent};
use lictor_core::raft::{Message, MessageKind, Options};
use lictor_core::rpc::{Body, Envelope};
use lictor_core::time::{Duration, Instant};

use super::{CheckOutcome, Checker};
use crate::require;
use crate::world::event_log;
use crate::world::event_log::name;
use crate::world::fault::Severity;
use crate::world::fault::disks::FullDisk;
use crate::world::fault::network::{LONGEST_MILD_MS, Partition};
use crate::world::kernel::plan::Plan;
use crate::world::kernel::{Answer, OpenCall, World};
use crate::world::tally::exempts;

/// How many times in a row a leader may backtrack by a single entry. A leader backtracks to find the last entry that
/// matches a follower's log. With the follower's hints, it should need only one step per conflicting term.
const MAX_SINGLE_STEPS: u32 = 20;

/// How many times in a row a leader may send the same heartbeat to a follower.
const MAX_EQUAL_HEARTBEATS: u32 = 10;

/// How long a leader may keep its role while it cannot write to disk, measured in election timeouts. The limit applies
/// only if another server can write and could take over.
const MAX_UNWRITABLE_TIMEOUTS: u32 = 5;

/// A checker that verifies that the fast paths are taken.
#[derive(Debug)]
pub(crate) struct FastPaths {
    severity: Severity,
    election_timeout: Duration,
    /// The time limit for electing a new leader. It does not apply to the first election. This is `None` if the plan's
    /// faults or latencies rule out such a limit.
    succession: Option<Duration>,
    has_had_leader: bool,
    /// The time at which the cluster lost its leader.
    leaderless: Option<Instant>,
    /// The leader's host and the time at which it became leader.
    led: Option<(usize, Instant)>,
    /// The time since which a leadership transfer has been due. A transfer is due while the leader cannot write to its
    /// disk but another voter can.
    unwritable_since: Option<Instant>,
    /// The leader's progress in finding where each follower's log matches its own. Each value holds the last index that
    /// the follower rejected, and how many times in a row the leader has backed up by only one entry.
    refused: BTreeMap<usize, (Index, u32)>,
    /// The last heartbeat that was sent to each follower, and how many times in a row it was sent.
    heartbeats: BTreeMap<PeerId, (Message, u32)>,
}

impl FastPaths {
    pub(super) fn new(plan: &Plan) -> Self {
        let severity = if plan.restarts_agents() { Severity::Full } else { Severity::of(&plan.faults) };
        // Without a leadership transfer, the other servers wait for an election timeout after the last heartbeat.
        let election_timeout = Options::with_multiplier(plan.raft_multiplier).election_timeout;
        let alone = election_timeout * 3 / 4;
        let hop = plan.longest_latency();
        let sync = plan.hosts.iter().map(|host| host.sync_us.1 + host.step_us.1).max().unwrap_or_default();
        let named = hop * 4 + Duration::from_micros(sync) * 4;
        let is_flawless = plan.is_flawless();
        Self {
            severity,
            election_timeout,
            succession: (is_flawless && severity <= Severity::Mild && named < alone).then_some(alone),
            has_had_leader: false,
            leaderless: None,
            led: None,
            unwritable_since: None,
            refused: BTreeMap::new(),
            heartbeats: BTreeMap::new(),
        }
    }

    /// Checks that a departing leader transfers leadership, so that the cluster is only briefly without a leader.
    fn check_succession(&mut self, world: &World) -> CheckOutcome {
        let has_leader = world.record.raft.leader().is_some();
        self.has_had_leader |= has_leader;
        match self.leaderless {
            None if self.has_had_leader && !has_leader => self.leaderless = Some(world.now()),
            Some(since) if has_leader => {
                let without = world.now().since(since);
                let most = self.succession.unwrap_or_default();
                require!(
                    exempts("fast-path/succession", self.succession.is_none()) || without < most,
                    "fast-path/succession",
                    [],
                    "the cluster had no leader for {without:?}, although no fault prevented an election"
                );
                self.leaderless = None;
            }
            _ => {}
        }
        Ok(())
    }

    /// Checks that a leader does not keep telling a follower what the follower already knows.
    fn check_heartbeat(&mut self, server: usize, to: PeerId, heartbeat: &Message) -> CheckOutcome {
        let count = self.heartbeats.get(&to).filter(|(last, _)| last == heartbeat).map_or(1, |(_, count)| count + 1);
        require!(
            count <= MAX_EQUAL_HEARTBEATS,
            "fast-path/no-repeated-heartbeat",
            [Server(server)],
            "{} sent the same heartbeat {count} times in a row: {heartbeat}",
            name(server)
        );
        self.heartbeats.insert(to, (heartbeat.clone(), count));
        Ok(())
    }

    fn follow_leader(&mut self, world: &World) {
        let leader = world.leader();
        if leader != self.led.map(|(host, _)| host) {
            self.led = leader.map(|host| (host, world.now()));
        }
    }

    /// Checks that a leader with a full disk transfers leadership to a server that can write.
    fn check_leader_can_write(&mut self, world: &World) -> CheckOutcome {
        let leader = world.leader().and_then(|host| world.agent(host));
        let Some(leader) = leader.filter(|agent| agent.raft().is_unfit_to_lead()) else {
            self.unwritable_since = None;
            return Ok(());
        };
        let members = leader.raft().members();
        let can_write = |host: usize, agent: &Agent| {
            members.is_voter(world.hosts[host].config.id) && !agent.raft().is_unfit_to_lead()
        };
        let can_transfer = self.severity <= Severity::Mild || world.sole_fault(FullDisk::KIND.name).is_some();
        let has_successor = || world.agents().any(|(host, agent)| can_write(host, agent));
        if exempts("fast-path/leader-can-write", !can_transfer || !has_successor()) {
            self.unwritable_since = None;
            return Ok(());
        }
        let since = *self.unwritable_since.get_or_insert(world.now());
        let most = self.election_timeout * MAX_UNWRITABLE_TIMEOUTS;
        require!(
            world.now().since(since) < most,
            "fast-path/leader-can-write",
            [],
            "the leader has been unable to write to its disk for {most:?} and has not stepped down, although another \
             server has a working disk"
        );
        Ok(())
    }
}

impl Checker for FastPaths {
    fn handle_step(&mut self, world: &mut World, _: usize) -> CheckOutcome {
        self.check_leader_can_write(world)?;
        if self.severity <= Severity::Mild {
            self.follow_leader(world);
        }
        self.check_succession(world)
    }

    /// Checks that the leader uses the follower's hint after a rejected append, instead of stepping back one entry at a
    /// time.
    fn handle_message(&mut self, _: &mut World, server: usize, envelope: &Envelope) -> CheckOutcome {
        let Body::Raft(message) = &envelope.body else { return Ok(()) };
        if matches!(message.kind, MessageKind::Heartbeat { .. }) {
            return self.check_heartbeat(server, envelope.to, message);
        }
        let MessageKind::Rejected { prev, .. } = message.kind else { return Ok(()) };
        let (last, steps) = self.refused.get(&server).copied().unwrap_or_default();
        let steps = match last.0.checked_sub(prev.0) {
            Some(0) => steps,
            Some(1) => steps + 1,
            _ => 0,
        };
        require!(
            steps <= MAX_SINGLE_STEPS,
            "fast-path/append-hints",
            [Server(server)],
            "{} rejected {steps} append requests in a row, down to index {prev}: the leader steps back one entry at a \
             time and ignores the hints in the rejections",
            name(server)
        );
        self.refused.insert(server, (prev, steps));
        Ok(())
    }

    /// Checks that client agents can reach the leader, even if they have no direct connection to the leader.
    fn handle_answer(&mut self, world: &mut World, _: CallId, call: &OpenCall, answer: &Answer) -> CheckOutcome {
        let Answer::Reply(Err(error)) = answer else { return Ok(()) };
        // A cached read may share an earlier call to the servers.
        if matches!(call.call.request, lictor_core::api::Request::Cached(_)) {
            return Ok(());
        }
        let may_repeat = call.call.request.read_options().is_some();
        let is_lost =
            *error == Error::NoLeader || matches!(error, Error::LeaderUnreachable | Error::NoAnswer) && may_repeat;
        // A remote datacenter has its own leader and its own faults. A secondary datacenter forwards ACL requests to the
        // primary, even if the call names no datacenter.
        let is_remote = call.call.datacenter.is_some()
            || world.plan.is_secondary() && matches!(call.call.request, lictor_core::api::Request::Acl(_));
        let has_led = self.led.filter(|(_, since)| *since <= call.invoked && !is_remote);
        // Any server authorizes an event, and cannot do so until it has received the tokens from the first leader.
        let lacks_tokens = matches!(call.call.request, lictor_core::api::Request::Event(_))
            && world.hosts[call.host].config.acl.is_on()
            && has_led.is_some_and(|(_, since)| call.invoked < since + world.election_time());
        if exempts("fast-path/no-error-with-leader", self.severity > Severity::Mild || is_lost && lacks_tokens) {
            return Ok(());
        }
        require!(
            !is_lost || has_led.is_none() || world.hosts[call.host].config.server,
            "fast-path/no-error-with-leader",
            [Host(call.host)],
            "{} returned {error:?} for a call made at {:?}, although {} was the leader throughout",
            name(call.host),
            call.invoked,
            has_led.map_or_default(|(host, _)| name(host).to_string())
        );
        Ok(())
    }

    /// Checks that a responsive agent is not marked as failed. The check does not apply during partitions. In a
    /// partition, members that cannot reach the agent suspect it repeatedly, and the agent's refutations might not be
    /// relayed in time.
    fn handle_notice(&mut self, world: &mut World, host: usize, notice: &Notice) -> CheckOutcome {
        let Notice::Pool(PoolEvent::Failed { name, .. }) = notice else { return Ok(()) };
        let runs = world.hosts.iter().any(|host| host.config.name == *name && host.agent.is_some());
        // A suspicion can outlast the partition that caused it.
        let (_, suspicion) = world.hosts[host].config.gossip.options.suspicion_bounds(world.hosts.len());
        let mut cuts = world.plan.faults.iter().filter(|fault| fault.fault.name() == Partition::KIND.name);
        let was_cut = cuts.any(|cut| {
            (Instant::from_millis(cut.at_ms)..Instant::from_millis(cut.at_ms + LONGEST_MILD_MS) + suspicion)
                .contains(&world.now())
        });
        require!(
            !runs || exempts("fast-path/no-false-failure", self.severity > Severity::Mild || was_cut),
            "fast-path/no-false-failure",
            [Host(host)],
            "{} marked {name} as failed, although that member was running and was never paused for long",
            event_log::name(host)
        );
        Ok(())
    }
}
