//! Fast paths: what agents do at once while little or nothing goes wrong. Behind each there is a slow path that leads to the
//! same state, so that only time and effort tell that it is gone.

use std::collections::BTreeMap;

use lictor_core::agent::Agent;
use lictor_core::api::Error;
use lictor_core::id::{CallId, Index};
use lictor_core::io::{Notice, PoolEvent};
use lictor_core::raft::{MessageKind, Options};
use lictor_core::rpc::{Body, Envelope};
use lictor_core::time::{Duration, Instant};

use super::{CheckOutcome, Checker};
use crate::event_log;
use crate::event_log::name;
use crate::fault::Severity;
use crate::fault::network::{LONGEST_MILD_MS, Partition};
use crate::kernel::{Answer, OpenCall, World};
use crate::plan::Plan;
use crate::require;

/// Most entries by which a leader may step back one by one to where a follower's log agrees with its own. With the
/// follower's hints, it takes as many steps as there are terms in which the logs differ.
const MOST_SINGLE_STEPS: u32 = 20;

/// Number of election timeouts after which a leader that cannot write has handed over to a server that can.
const MOST_USELESS_TIMEOUTS: u32 = 5;

/// Watches what should be quick.
#[derive(Debug)]
pub(crate) struct FastPaths {
    severity: Severity,
    election_timeout: Duration,
    /// Longest time without a leader after the first election, if nothing goes wrong.
    succession: Option<Duration>,
    has_had_leader: bool,
    /// Since when there is no leader.
    leaderless: Option<Instant>,
    /// The host that leads, and since when.
    led: Option<(usize, Instant)>,
    /// Since when the leader cannot write, while another server can.
    useless: Option<Instant>,
    /// Position that each server refused last, and how often it was the one before.
    refused: BTreeMap<usize, (Index, u32)>,
}

impl FastPaths {
    pub(super) fn new(plan: &Plan) -> Self {
        let severity = Severity::of(&plan.faults);
        // Without a named successor, the others wait for an election timeout since the last heartbeat.
        let election_timeout = Options::with_multiplier(plan.raft_multiplier).election_timeout;
        let alone = election_timeout * 3 / 4;
        let hop = Duration::from_micros(plan.network.latency_us.1 + plan.network.jitter_us);
        let sync = plan.hosts.iter().map(|host| host.sync_us.1 + host.step_us.1).max().unwrap_or_default();
        let named = hop * 4 + Duration::from_micros(sync) * 4;
        let is_flawless = plan.is_flawless();
        Self {
            severity,
            election_timeout,
            succession: (is_flawless && named < alone).then_some(alone),
            has_had_leader: false,
            leaderless: None,
            led: None,
            useless: None,
            refused: BTreeMap::new(),
        }
    }

    /// Checks that a leader which goes names its successor.
    fn check_succession(&mut self, world: &World) -> CheckOutcome {
        let Some(most) = self.succession else { return Ok(()) };
        let has_leader = world.record.raft.leader().is_some();
        self.has_had_leader |= has_leader;
        match self.leaderless {
            None if self.has_had_leader && !has_leader => self.leaderless = Some(world.now()),
            Some(since) if has_leader => {
                let without = world.now().since(since);
                require!(
                    without < most,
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

    fn follow_leader(&mut self, world: &World) {
        let leader = world.leader();
        if leader != self.led.map(|(host, _)| host) {
            self.led = leader.map(|host| (host, world.now()));
        }
    }

    /// Checks that a leader whose disk is full hands over to a server that has room.
    fn check_leader_can_write(&mut self, world: &World) -> CheckOutcome {
        let leader = world.leader().and_then(|host| world.hosts[host].agent.as_ref());
        let Some(leader) = leader.filter(|agent| agent.raft().is_hampered()) else {
            self.useless = None;
            return Ok(());
        };
        let members = leader.raft().members();
        let can_write =
            |host: usize, agent: &Agent| members.is_voter(world.hosts[host].config.id) && !agent.raft().is_hampered();
        if !world.agents().any(|(host, agent)| can_write(host, agent)) {
            self.useless = None;
            return Ok(());
        }
        let since = *self.useless.get_or_insert(world.now());
        let most = self.election_timeout * MOST_USELESS_TIMEOUTS;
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
        if self.severity > Severity::Mild {
            return Ok(());
        }
        self.follow_leader(world);
        self.check_leader_can_write(world)?;
        self.check_succession(world)
    }

    /// Checks that a leader makes use of the hints by which followers refuse entries.
    fn handle_message(&mut self, _: &mut World, server: usize, envelope: &Envelope) -> CheckOutcome {
        let Body::Raft(message) = &envelope.body else { return Ok(()) };
        let MessageKind::Rejected { prev, .. } = message.kind else { return Ok(()) };
        let (last, steps) = self.refused.get(&server).copied().unwrap_or_default();
        let steps = match last.0.checked_sub(prev.0) {
            Some(0) => steps,
            Some(1) => steps + 1,
            _ => 0,
        };
        require!(
            steps <= MOST_SINGLE_STEPS,
            "fast-path/append-hints",
            [Server(server)],
            "{} rejected {steps} appends in a row, each one index lower, down to index {prev}: the leader is ignoring \
             the hints in the rejections",
            name(server)
        );
        self.refused.insert(server, (prev, steps));
        Ok(())
    }

    /// Checks that agents which are no servers find a way to the leader, even if they cannot reach it directly.
    fn handle_answer(&mut self, world: &mut World, _: CallId, call: &OpenCall, answer: &Answer) -> CheckOutcome {
        let Answer::Reply(Err(error)) = answer else { return Ok(()) };
        // A cached read may share a call to the servers that began before it.
        if matches!(call.call.request, lictor_core::api::Request::Cached(_)) {
            return Ok(());
        }
        let may_repeat = call.call.request.read_options().is_some();
        let is_lost = *error == Error::NoLeader || *error == Error::LeaderUnreachable && may_repeat;
        // Another datacenter has a leader and faults of its own.
        let has_led = self.led.filter(|(_, since)| *since <= call.invoked && call.call.datacenter.is_none());
        require!(
            self.severity > Severity::Mild || !is_lost || has_led.is_none() || world.hosts[call.host].config.server,
            "fast-path/no-error-with-leader",
            [Host(call.host)],
            "{} returned {error:?} for a call made at {:?}, although {} was the leader throughout",
            name(call.host),
            call.invoked,
            has_led.map(|(host, _)| name(host).to_string()).unwrap_or_default()
        );
        Ok(())
    }

    /// Checks that an agent that answers soon refutes that it has failed. While some cannot hear it, they suspect it again and
    /// again, and chance decides whether others bring its answers in time.
    fn handle_notice(&mut self, world: &mut World, host: usize, notice: &Notice) -> CheckOutcome {
        let Notice::Pool(PoolEvent::Failed { name, .. }) = notice else { return Ok(()) };
        let runs = world.hosts.iter().any(|host| host.config.name == *name && host.agent.is_some());
        // A suspicion outlasts the partition in which it began.
        let (_, suspicion) = world.hosts[host].config.gossip.options.suspicion_bounds(world.hosts.len());
        let mut cuts = world.plan.faults.iter().filter(|fault| fault.fault.name() == Partition::KIND.name);
        let was_cut = cuts.any(|cut| {
            (Instant::from_millis(cut.at_ms)..Instant::from_millis(cut.at_ms + LONGEST_MILD_MS) + suspicion)
                .contains(&world.now())
        });
        require!(
            self.severity > Severity::Mild || was_cut || !runs,
            "fast-path/no-false-failure",
            [Host(host)],
            "{} marked {name} as failed, although that member was running and was never paused for long",
            event_log::name(host)
        );
        Ok(())
    }
}
