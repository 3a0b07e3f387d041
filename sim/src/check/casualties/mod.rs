//! Checks that dead instances leave discovery, and that dead holders lose their sessions. These rules are the opposite of
//! those for [bystanders](super::bystanders). Time counts while one leader has a [working quorum](quorum).
//!
//! | rule | guarantee |
//! |---|---|
//! | `casualty/node-fails` | The node of a dead agent fails within 45 s. By the model, that ends its `serfHealth` sessions. |
//! | `casualty/node-removed` | A dead agent with `advertise_reconnect_timeout` is removed within 25 s of that timeout. |
//! | `casualty/session-ends` | The `serfHealth` sessions of a replaced machine end within 45 s, and within 3 s of the change of its node's ID. |
//! | `casualty/session-follows-machine` | A session that records its agent ends within 45 s once the leader lists another running machine under its node's name, even after a restore. |
//! | `casualty/service-leaves` | An instance leaves discovery within 3 s of a failed check, or within 45 s of a fault between its agent and the servers. |
//! | `casualty/service-returns` | A check that passes again reaches the catalog in the same time. |
//! | `casualty/agent-named` | If a port or a token prevents all that, the leader's status names the agent within 60 s. |
//!
//! [`leader_timers`](super::leader_timers) checks that a session with a TTL ends within twice that time.

mod ephemeral;
mod instances;
mod machines;
mod quorum;

use std::collections::BTreeMap;

use lictor_core::agent::Agent;
use lictor_core::api::Request;
use lictor_core::api::health::{CRITICAL, SERF_CHECK_ID};
use lictor_core::case::without_case;
use lictor_core::id::CallId;
use lictor_core::io::Input;
use lictor_core::status::Observations;
use lictor_core::time::{Duration, Instant};

use super::catalog::written_nodes;
use super::session::DRIFT_PERCENT;
use super::{CheckOutcome, Checker};
use crate::require;
use crate::world::event_log::name;
use crate::world::event_log::text::span;
use crate::world::fault::fleet::is_planned;
use crate::world::kernel::{Answer, OpenCall, World};
use ephemeral::Ephemeral;
use instances::Instances;
use machines::Machines;
use quorum::Quorum;

/// The ID of the service whose real health the simulator controls.
pub(crate) const SERVICE: &str = "fleet";

/// The ID of that service's check.
pub(crate) const CHECK: &str = "fleet-port";

/// The interval of that check.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The interval at which the catalog is compared with the hosts.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);

/// The time in which an undisturbed agent or leader commits what it knows.
const WRITES_WITHIN: Duration = Duration::from_secs(3);

/// The time in which the status must name an agent that cannot do its part.
const NAMED_WITHIN: Duration = Duration::from_secs(60);

/// The checker of the guarantees about dead services and machines.
#[derive(Debug, Default)]
pub(crate) struct Casualties {
    sampled: Instant,
    quorum: Option<Quorum>,
    /// The last time at which a client wrote to each node, by lowercase name.
    written: BTreeMap<String, Instant>,
    ephemeral: Ephemeral,
    machines: Machines,
    instances: Instances,
}

/// The state of a cluster with a working quorum.
struct Sample<'a> {
    world: &'a World,
    quorum: &'a Quorum,
    leader: &'a Agent,
    /// The time of the previous sample.
    previous: Instant,
    written: &'a BTreeMap<String, Instant>,
}

impl Sample<'_> {
    /// Returns whether `limit` has passed on the slowest clock. Entries that await their commit may hold the correction.
    fn is_overdue(&self, since: Instant, limit: Duration) -> bool {
        let raft = self.leader.raft();
        self.world.now().since(since.max(self.quorum.since)) > limit * (100 + DRIFT_PERCENT) / 100
            && raft.applied() == raft.log().last()
    }

    /// Returns the last time at which a client or a restore overwrote rows of a node.
    fn overwritten_at(&self, node: &str) -> Option<Instant> {
        self.written.get(without_case(node).as_ref()).copied().max(self.world.record.restored_at())
    }

    /// Returns whether the catalog lists a node as that of a live agent.
    fn is_listed_alive(&self, node: &str) -> bool {
        self.world.record.model.latest().check(node, SERF_CHECK_ID).is_some_and(|check| check.status != CRITICAL)
    }

    /// Checks that the leader's status names a host that has had a problem since the given time. `kind` is the
    /// identifier of the warning that describes the problem.
    fn check_named(&self, host: usize, since: Instant, kind: &str) -> CheckOutcome {
        let world = self.world;
        // Agents update their warnings only when they are inspected.
        let is_inspected = world.plan.has("machines") || is_planned(&world.plan);
        if !is_inspected || !self.is_overdue(since, NAMED_WITHIN) {
            return Ok(());
        }

        let node = &world.hosts[host].config.name;
        let mut observations = Observations::new(world.hosts[self.quorum.leader].time_of_day(world.now()));
        if let Some(member) = self.leader.gossip().member(node) {
            observations.add_member(node, member.status().is_live(), &member.tags);
        }
        require!(
            observations.warnings().iter().any(|warning| warning.kind.name() == kind),
            "casualty/agent-named",
            [Host(host), Host(self.quorum.leader)],
            "{} has been unable to correct the catalog for {}, but the leader's status has no warning `{kind}` about it",
            name(host),
            span(world.now().since(since))
        );
        Ok(())
    }
}

impl Checker for Casualties {
    fn handle_start(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        self.machines.note_start(world, host);
        Ok(())
    }

    fn handle_inputs(&mut self, world: &mut World, _: usize, inputs: &[Input]) -> CheckOutcome {
        if inputs.iter().any(|input| matches!(input, Input::Disconnected { .. })) {
            self.instances.note_possible_failure(world.now());
        }
        Ok(())
    }

    fn handle_outputs(&mut self, world: &mut World, _: usize) -> CheckOutcome {
        if world.now().since(self.sampled) < SAMPLE_INTERVAL {
            return Ok(());
        }
        let previous = std::mem::replace(&mut self.sampled, world.now());
        self.machines.observe(world);
        self.quorum = Quorum::find(world, previous, self.quorum.as_ref());

        let Some(quorum) = &self.quorum else { return Ok(()) };
        let Some(leader) = world.agent(quorum.leader) else { return Ok(()) };
        let sample = Sample { world, quorum, leader, previous, written: &self.written };
        self.ephemeral.check(&sample)?;
        self.machines.check(&sample)?;
        self.instances.check(&sample)
    }

    fn handle_request(&mut self, world: &mut World, _: usize, request: &Request) -> CheckOutcome {
        let nodes = written_nodes(request);
        self.written.extend(nodes.into_iter().map(|node| (without_case(node).into_owned(), world.now())));
        Ok(())
    }

    /// Covers the writes that were delayed, or routed through another datacenter.
    fn handle_answer(&mut self, world: &mut World, _: CallId, call: &OpenCall, _: &Answer) -> CheckOutcome {
        self.handle_request(world, call.host, &call.call.request)
    }
}
