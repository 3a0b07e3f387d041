//! Compares each step of an agent's LAN gossip with the packets that the agent has really received and sent.
//!
//! Gossip repairs most mistakes before they cause damage, so these rules judge each decision against its evidence. They
//! hold during faults too. Timeouts are measured on the agent's own clock.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use lictor_core::agent::Agent;
use lictor_core::api::{Request, agent};
use lictor_core::case::same_name;
use lictor_core::gossip::{Gossip, Name, State};
use lictor_core::io::{Input, Notice, PoolEvent};

use super::broadcasts::Broadcasts;
use super::claims::Claims;
use super::deliveries::Deliveries;
use super::probes::Probes;
use super::replaced::ReplacedServers;
use super::replies::Replies;
use super::step::{Snapshot, Step, Traffic};
use super::suspicions::Suspicions;
use crate::check::{CheckOutcome, Checker};
use crate::require;
use crate::world::event_log::name;
use crate::world::kernel::World;
use crate::world::kernel::fault::COPY_PREFIX;

/// The number of agents that are observed. The cost of each grows with the size of the pool.
const MAX_OBSERVED: usize = 16;

/// The checker of the gossip protocol.
#[derive(Debug, Default)]
pub(crate) struct Protocol {
    observers: BTreeMap<usize, Observer>,
    /// The members that have been asked or forced to leave.
    departed: BTreeSet<Name>,
    replaced: ReplacedServers,
}

/// The observations of one agent process.
#[derive(Debug)]
struct Observer {
    before: Snapshot,
    traffic: Traffic,
    is_timer_due: bool,
    /// Whether the agent may have had nobody to tell of its leave.
    leaves_alone: bool,
    claims: Claims,
    probes: Probes,
    replies: Replies,
    suspicions: Suspicions,
    broadcasts: Broadcasts,
    deliveries: Deliveries,
}

impl Protocol {
    fn observer<'a>(&mut self, world: &'a World, host: usize) -> Option<(&mut Observer, &'a Gossip)> {
        self.observers.get_mut(&host).zip(world.agent(host).map(Agent::gossip))
    }
}

impl Observer {
    fn check_step(&mut self, world: &World, host: usize, gossip: &Gossip) -> CheckOutcome {
        let mut traffic = std::mem::take(&mut self.traffic);
        traffic.decode_rest(gossip);
        let step = Step::new(world, host, gossip, &self.before, &traffic);
        self.leaves_alone = step.may_be_alone() || self.leaves_alone && world.hosts[host].is_stopping();

        let failed_probe = self.probes.check(&step)?;
        self.suspicions.check(&step, failed_probe.as_ref())?;
        self.claims.check(&step)?;
        self.replies.check(&step)?;
        let new_events = self.deliveries.check(&step)?;
        self.broadcasts.check(&step, &new_events)?;
        self.before.update(gossip);
        Ok(())
    }
}

impl Checker for Protocol {
    fn name(&self) -> &'static str {
        "Gossip"
    }

    fn handle_start(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        self.replaced.note_start(world, host);

        // A probe is recognized by its retry over a stream.
        let is_observed = host < MAX_OBSERVED && world.hosts[host].config.gossip.options.stream_probe;
        let Some(gossip) = world.agent(host).map(Agent::gossip).filter(|_| is_observed) else { return Ok(()) };
        let observer = Observer {
            before: Snapshot::new(gossip),
            traffic: Traffic::default(),
            is_timer_due: false,
            leaves_alone: true,
            claims: Claims::default(),
            probes: Probes::default(),
            replies: Replies::default(),
            suspicions: Suspicions::default(),
            broadcasts: Broadcasts::default(),
            deliveries: Deliveries::new(world, host, gossip),
        };
        self.observers.insert(host, observer);
        Ok(())
    }

    fn handle_request(&mut self, world: &mut World, host: usize, request: &Request) -> CheckOutcome {
        let node = match request {
            Request::Agent(agent::Request::Leave) => &world.hosts[host].config.name,
            Request::Agent(agent::Request::ForceLeave { node, .. }) => node,
            _ => return Ok(()),
        };
        self.departed.insert(node.as_str().into());
        Ok(())
    }

    fn handle_inputs(&mut self, world: &mut World, host: usize, inputs: &[Input]) -> CheckOutcome {
        self.replaced.observe(world);
        let Some((observer, gossip)) = self.observer(world, host) else { return Ok(()) };
        let now = world.hosts[host].clock.local(world.now());
        observer.is_timer_due = gossip.poll_timeout().is_some_and(|due| due <= now);
        for input in inputs {
            if let input @ (Input::Datagram { from, bytes } | Input::Stream { from, bytes }) = input {
                observer.traffic.receive(gossip, *from, bytes, matches!(input, Input::Stream { .. }));
            }
        }
        Ok(())
    }

    fn handle_gossip(
        &mut self,
        world: &mut World,
        host: usize,
        to: SocketAddr,
        bytes: &[u8],
        is_stream: bool,
    ) -> CheckOutcome {
        if let Some((observer, gossip)) = self.observer(world, host) {
            observer.traffic.send(gossip, to, bytes, is_stream);
        }
        Ok(())
    }

    fn handle_notice(&mut self, world: &mut World, host: usize, notice: &Notice) -> CheckOutcome {
        if let Notice::Pool(event @ (PoolEvent::Left { name: member, .. } | PoolEvent::Reaped { name: member })) =
            notice
        {
            let configured = world.hosts[host].config.gossip.options.reconnect_timeout;
            // An impostor advertises the ID and the timeout of its original.
            let original = member.strip_prefix(COPY_PREFIX).unwrap_or(member);
            let ephemeral = world.fleet.ephemeral.iter().find(|(name, _)| same_name(name, original));
            let retention = ephemeral.map_or(configured, |(_, timeout)| *timeout);
            let may_be_old = u128::from(world.now().as_nanos()) > retention.as_nanos() / 2;
            self.replaced.observe(world);
            let key = member.as_str().into();
            require!(
                self.departed.contains(&key) || self.replaced.contains(&original.into()) || may_be_old,
                "gossip/left-on-request",
                [Host(host), Subject::name(member)],
                "{} reports \"{event}\", but nobody asked or forced that member to leave, or replaced it",
                name(host)
            );
        }

        let Some(observer) = self.observers.get_mut(&host) else { return Ok(()) };
        match notice {
            Notice::Pool(event) => observer.traffic.notices.push(event.clone()),
            Notice::UserEvent { id, .. } => observer.traffic.delivered.push(*id),
            _ => {}
        }
        Ok(())
    }

    fn handle_outputs(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        let Some((observer, gossip)) = self.observer(world, host) else { return Ok(()) };
        if world.hosts[host].is_stopping() && gossip.is_contested() {
            // A member that has finished leaving has no timers, and ignores all packets.
            let is_due = gossip.poll_timeout().is_none() && !observer.leaves_alone && gossip.live() > 1;
            let own = gossip.member(gossip.name().as_str());
            let has_announced =
                own.is_some_and(|own| own.state == State::Left && own.intent().is_some_and(|it| it.kind.is_leave()));
            self.observers.remove(&host);
            require!(
                has_announced || !is_due,
                "gossip/leave-announced",
                [Host(host)],
                "{} left its pool without announcing it",
                name(host)
            );
            return Ok(());
        }
        if observer.is_timer_due || !observer.traffic.is_empty() || observer.before.clock != gossip.clock() {
            observer.check_step(world, host, gossip)?;
        }
        Ok(())
    }
}
