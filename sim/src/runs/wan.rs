//! Simulation of several datacenters. Each datacenter is a [`World`] with its own workloads, faults and checkers, and
//! this module provides the network between them.
//!
//! Clients send some of their operations through agents in other datacenters. These operations belong to the same
//! history as local ones, so they must satisfy the same ordering guarantees. The run ends only after all datacenters
//! have converged and their servers see each other.
//!
//! Some runs add a `Newcomer`: a server that claims the name of an existing datacenter. All other datacenters already
//! know the real datacenter by then. No server may send a request to the newcomer, unless it has just lost its disk.
//! Such a server must learn the real datacenter's ID from its peers, unless their gossip tags have no room for the ID.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use lictor_core::agent::Agent;
use lictor_core::config::{Config, DATACENTER_ID_TAG};
use lictor_core::gossip::{Name, Received, Status, Transmit};
use lictor_core::id::PeerId;
use lictor_core::identity::LOG_ID_TAG;
use lictor_core::io::Input;
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};
use uuid::Uuid;

use crate::check::CheckOutcome;
use crate::runs::newcomer::Newcomer;
use crate::traffic::workload::access::Board;
use crate::world::event_log::text::span;
use crate::world::event_log::{Event, Kind, Part, Recording};
use crate::world::kernel::plan::{Cut, Plan, WanPlan};
use crate::world::kernel::remote::{
    Destination, Parcel, REFUSED_AFTER, TIME_TO_MEET, datacenter_at, datacenter_name, outer_ip,
};
use crate::world::kernel::rng::{RngExt as _, Stream, stream};
use crate::world::kernel::{World, held_queries};
use crate::world::stats::Stats;
use crate::world::tally;
use crate::{require, violation};

/// Interval between cross-datacenter checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The time for which a failed call between datacenters can have an effect, through timeouts and cached tokens.
const AFTERMATH: Duration = Duration::from_secs(10);

/// Returns whether a server's gossip tags have no space for the ID of the datacenter `name`.
fn has_full_tags(agent: &Agent, config: &Config, name: &str) -> bool {
    let mut identity = config.identity();
    if let Some(member) = agent.gossip().member(&config.name) {
        identity.tags.clone_from(&member.tags);
    }
    identity.tags.insert(format!("{DATACENTER_ID_TAG}:{name}"), Uuid::nil().to_string());
    identity.check().is_err()
}

impl WanPlan {
    /// Generates a random network between the datacenters. `others` holds the plans of all datacenters except the
    /// first.
    pub(crate) fn draw(rng: &mut Rng, fault_ms: u64, others: Vec<Plan>) -> Self {
        let latency = *rng.pick(&[10, 50, 100, 250]);
        let datacenters = others.len() as u64 + 1;
        let mut cuts = Vec::new();
        for _ in 0..rng.below(4) {
            let from = rng.below(datacenters) as usize;
            let to = (from + 1 + rng.below(datacenters - 1) as usize) % datacenters as usize;
            let (at_ms, ms) = (rng.below(fault_ms), *rng.pick(&[500, 5_000, 30_000]));
            cuts.push(Cut { at_ms, ms, from, to });
            if !rng.one_in(3) {
                cuts.push(Cut { at_ms, ms, from: to, to: from });
            }
        }
        Self { others, latency_ms: (latency / 2, latency), loss_ppm: *rng.pick(&[0, 1_000, 20_000]), cuts }
    }

    /// Counts the cuts that have started by `now` as faults. Links that are cut and restored together are one fault.
    pub(crate) fn count_cuts(&self, now: Instant, healed: Instant, stats: &mut Stats) {
        let periods: BTreeSet<_> = self.cuts.iter().map(|cut| (Instant::from_millis(cut.at_ms), cut.ms)).collect();
        let started = periods.iter().filter(|(at, _)| *at <= now && *at < healed).count() as u64;
        if started > 0 {
            *stats.faults.entry("WAN cut").or_default() += started;
            stats.faults_by_key.entry("isolate").or_default().due += started;
        }
    }

    /// Returns an event for each outage between datacenters that has started by `now`. `healed` is the time at which
    /// any remaining outages end.
    pub(crate) fn cuts_until(&self, now: Instant, healed: Instant) -> Recording {
        let event = |cut: &Cut| {
            let at = Instant::from_millis(cut.at_ms);
            let until = (at + Duration::from_millis(cut.ms)).min(healed);
            let (from, to) = (datacenter_name(cut.from), datacenter_name(cut.to));
            let text = format!("messages from {from} to {to} are blocked for {}", span(until.since(at)));
            Event { at, datacenter: None, hosts: Vec::new(), kind: Kind::Fault { until }, part: Part::None, text }
        };
        let events = self.cuts.iter().map(event).filter(|event| event.at <= now && event.at < healed).collect();
        Recording { events, hosts: Vec::new() }
    }
}

/// The simulated datacenters and the network between them.
#[derive(Debug)]
pub(crate) struct Datacenters {
    plan: WanPlan,
    pub(crate) worlds: Vec<World>,
    rng: Rng,
    /// The datacenter whose name will be claimed by a server from an unrelated cluster. That server starts only after
    /// all other datacenters have discovered the real owner of the name.
    taken_name: Option<usize>,
    /// The server that has claimed an existing datacenter's name. Its datacenter number is `worlds.len()`.
    newcomer: Option<Newcomer>,
    pub(crate) now: Instant,
    /// The time by which all faults in all datacenters have ended.
    pub(crate) healed: Instant,
    /// The time at which the last datacenter finished its local work. After that time, only the cross-datacenter checks
    /// remain.
    done_since: Option<Instant>,
    next_check: Instant,
}

impl Datacenters {
    pub(crate) fn new(plan: &Plan, wan: &WanPlan, mut worlds: Vec<World>) -> Self {
        let shared = worlds[0].record.shared.clone();
        let max_outage = worlds[0].meter.bound;
        for world in &mut worlds {
            world.meter.bound = world.meter.bound.or(max_outage);
            world.record.shared = shared.clone();
        }
        let ends = wan.others.iter().chain([plan]).map(|plan| plan.fault_ms);
        let healed = Instant::from_millis(ends.max().unwrap_or_default());
        let rng = stream(plan.seed, Stream::Workload("wan", 0));
        Self {
            plan: wan.clone(),
            worlds,
            rng,
            taken_name: None,
            newcomer: None,
            now: Instant::ZERO,
            healed,
            done_since: None,
            next_check: Instant::ZERO,
        }
    }

    /// Starts all datacenters.
    pub(crate) fn begin(&mut self) -> CheckOutcome {
        self.update_directory();
        for number in 0..self.worlds.len() {
            self.worlds[number].begin().map_err(|why| with_datacenter(number, &why))?;
            self.route(number)?;
        }
        Ok(())
    }

    /// Returns the time of the next event and the number of the datacenter in which it occurs.
    pub(crate) fn next(&self) -> Option<(Instant, usize)> {
        let next = self.worlds.iter().enumerate().filter_map(|(number, world)| Some((world.next()?, number))).min()?;
        // The newcomer always has a pending timeout, so it must not keep the run alive on its own.
        let newcomers = self.newcomer.as_ref().and_then(Newcomer::next).map(|at| (at.max(self.now), self.worlds.len()));
        Some(newcomers.map_or(next, |at| next.min(at)))
    }

    /// Processes the next event of datacenter `number`.
    pub(crate) fn step(&mut self, at: Instant, number: usize) -> CheckOutcome {
        self.now = at;
        if number == self.worlds.len() {
            self.run_newcomer();
            return Ok(());
        }
        self.worlds[number].step().map_err(|why| with_datacenter(number, &why))?;
        self.route(number)?;
        if self.next_check <= self.now {
            self.next_check = self.now + CHECK_INTERVAL;
            self.update_directory();
            self.note_trouble();
            self.maybe_take_name();
            self.maybe_begin_drills();
            self.check_all()?;
        }
        Ok(())
    }

    /// Gives every datacenter the current addresses of all servers.
    fn update_directory(&mut self) {
        let directory: Arc<Vec<Vec<_>>> =
            Arc::new(self.worlds.iter().map(|world| world.outer_addresses().collect()).collect());
        for remote in self.worlds.iter_mut().filter_map(World::remote_mut) {
            remote.directory = Arc::clone(&directory);
        }
    }

    /// Tells every datacenter if calls between datacenters may fail at present.
    fn note_trouble(&mut self) {
        let is_lossy = self.now < self.healed && (self.plan.loss_ppm > 0 || !self.plan.cuts.is_empty());
        let is_cut = (1..self.worlds.len()).any(|other| self.is_cut(0, other));
        if is_lossy
            || is_cut
            || !self.worlds.iter().all(|world| world.is_calm_since(self.now))
            || self.check_pool().is_err()
        {
            for remote in self.worlds.iter_mut().filter_map(World::remote_mut) {
                remote.troubled_until = self.now + AFTERMATH;
            }
        }
    }

    /// Starts a server that falsely claims the name of an existing datacenter, if a fault has requested this. The start
    /// is postponed until every server in the other datacenters has saved the real datacenter's ID to disk.
    fn maybe_take_name(&mut self) {
        for remote in self.worlds.iter_mut().filter_map(World::remote_mut) {
            self.taken_name = remote.taken_name.take().or(self.taken_name);
        }
        let Some(of) = self.taken_name.filter(|of| *of < self.worlds.len() && self.newcomer.is_none()) else { return };
        let name = datacenter_name(of);
        let others = || self.worlds.iter().enumerate().filter(|(number, _)| *number != of);
        let is_known = others().all(|(_, world)| {
            world.servers().filter(|(_, host)| !host.left_for_good).all(|(_, host)| {
                host.agent.as_ref().is_some_and(|agent| agent.datacenter_ids().any(|(known, _)| known == name))
            })
        });
        if !is_known {
            return;
        }
        // The backup workload fills the tags on purpose. By a documented limit, an emptied server cannot learn the ID then.
        let is_full = others()
            .flat_map(|(_, world)| world.servers())
            .any(|(_, host)| host.agent.as_ref().is_some_and(|agent| has_full_tags(agent, &host.config, &name)));
        if is_full {
            self.taken_name = None;
            return;
        }
        let servers = self.worlds.iter().flat_map(|world| world.servers().map(|(_, host)| &host.config));
        let contacts: Vec<SocketAddr> = servers.filter_map(|config| Some(config.wan.as_ref()?.address)).collect();
        let like = &self.worlds[of].hosts[0].config;
        let Some(mut wan) = like.wan.clone() else { return };
        wan.address.set_ip(outer_ip(self.worlds.len(), 0, 0));
        self.newcomer = Some(Newcomer::start(like, wan, &contacts, self.rng.u64(), self.now));
        self.taken_name = None;
    }

    /// Runs one step of the newcomer, a foreign server that claims an existing datacenter's name. Delivers the
    /// newcomer's messages regardless of network partitions.
    fn run_newcomer(&mut self) {
        let Some(newcomer) = &mut self.newcomer else { return };
        let (from, (_, address)) = (self.worlds.len(), newcomer.identity());
        for transmit in newcomer.step(self.now) {
            let (Transmit::Datagram { to, .. } | Transmit::Stream { to, .. }) = &transmit;
            if let Some(to) = datacenter_at(*to).filter(|to| *to < self.worlds.len()) {
                let at = self.now + self.rng.micros(self.latency());
                self.worlds[to].receive(at, from, Parcel::Gossip { from: address, sender: (0, 0), transmit });
            }
        }
    }

    /// Delivers WAN traffic to the newcomer, a server that falsely claims to belong to an existing datacenter. Other
    /// servers may gossip with the newcomer, but sending it a request is a violation.
    fn deliver_to_newcomer(&mut self, from: usize, parcel: Parcel) -> CheckOutcome {
        let at = self.now + self.rng.micros(self.latency());
        let Some(newcomer) = &mut self.newcomer else { return Ok(()) };
        // To a wiped server, both datacenters join at once, until its peers have told it the original's ID.
        let mut empty_starts = self.worlds[from].servers().filter_map(|(_, host)| host.started_empty);
        let is_learning = |at: Instant| at <= self.now && self.now.since(at) < AFTERMATH;
        require!(
            !matches!(parcel, Parcel::Message { .. })
                || tally::exempts("wan/newcomer-gets-no-requests", empty_starts.any(is_learning)),
            "wan/newcomer-gets-no-requests",
            [Datacenter(from)],
            "a server of {} sent a request to {}, which falsely claims to belong to an existing datacenter",
            datacenter_name(from),
            newcomer.identity().0
        );
        let received = match parcel {
            Parcel::Gossip { from, transmit: Transmit::Datagram { bytes, .. }, .. } => {
                Received::Datagram { from, bytes }
            }
            Parcel::Gossip { from, transmit: Transmit::Stream { bytes, .. }, .. } => Received::Stream { from, bytes },
            Parcel::Unreachable { to, .. } => {
                Received::Unreachable { to, reason: "no host is listening at that address".to_owned() }
            }
            Parcel::Message { .. } | Parcel::Call { .. } | Parcel::Hangup { .. } | Parcel::Answer { .. } => {
                return Ok(());
            }
        };
        newcomer.receive(at, Input::Wan(received));
        Ok(())
    }

    /// Returns the minimum and maximum latency between datacenters, in microseconds.
    fn latency(&self) -> (u64, u64) {
        let (low, high) = self.plan.latency_ms;
        (low * 1_000, high * 1_000)
    }

    /// Delivers the outgoing messages of datacenter `from`. Simulates latency, packet loss and cut links.
    fn route(&mut self, from: usize) -> CheckOutcome {
        for (to, parcel) in self.worlds[from].take_parcels() {
            let (to, is_network) = match to {
                // A client runs next to the agent that it uses, so its traffic does not cross the WAN.
                Destination::Datacenter(to) => (to, false),
                Destination::Address(address) => match datacenter_at(address) {
                    Some(to) if to <= self.worlds.len() => (to, true),
                    _ => continue,
                },
            };
            if to == self.worlds.len() {
                self.deliver_to_newcomer(from, parcel)?;
                continue;
            }
            if !is_network || to == from {
                let after =
                    if matches!(parcel, Parcel::Unreachable { .. }) { REFUSED_AFTER } else { Duration::from_millis(1) };
                self.worlds[to].receive(self.now + after, from, parcel);
                continue;
            }
            let is_lost = self.now < self.healed && self.rng.chance_ppm(self.plan.loss_ppm);
            if is_lost || self.is_cut(from, to) {
                if let Parcel::Gossip { sender, transmit: Transmit::Stream { to, .. }, .. } = parcel {
                    self.worlds[from].receive(self.now + REFUSED_AFTER, from, Parcel::Unreachable { sender, to });
                }
                continue;
            }
            let at = self.now + self.rng.micros(self.latency());
            self.worlds[to].receive(at, from, parcel);
        }
        Ok(())
    }

    fn is_cut(&self, from: usize, to: usize) -> bool {
        let is_now = |cut: &Cut| {
            let begin = Instant::from_millis(cut.at_ms);
            (begin..begin + Duration::from_millis(cut.ms)).contains(&self.now)
        };
        let is_drilled =
            from.min(to) == 0 && self.worlds[0].record.shared.lock::<Board>().isolated.contains(&from.max(to));
        is_drilled
            || self.now < self.healed
                && self.plan.cuts.iter().any(|cut| (cut.from, cut.to) == (from, to) && is_now(cut))
    }

    /// Signals that the token revocation tests may start. Does nothing until all datacenters have converged and all
    /// servers see each other.
    fn maybe_begin_drills(&self) {
        let mut board = self.worlds[0].record.shared.lock::<Board>();
        if !board.is_calm && board.converged.len() == self.worlds.len() {
            board.is_calm = self.check_pool().is_ok();
        }
    }

    /// Allows the run to end once every datacenter is done and all servers see each other.
    fn check_all(&mut self) -> CheckOutcome {
        if !self.worlds.iter().all(World::is_done) {
            return Ok(());
        }
        let since = *self.done_since.get_or_insert(self.now);
        if let Err(why) = self.check_pool().and_then(|()| held_queries::check_released(&self.worlds)) {
            require!(
                self.now.since(since) <= TIME_TO_MEET,
                "wan/converges",
                [],
                "liveness: {:?} after every datacenter converged, {why}",
                self.now.since(since)
            );
            return Ok(());
        }
        for remote in self.worlds.iter_mut().filter_map(World::remote_mut) {
            remote.is_released = true;
        }
        Ok(())
    }

    /// Checks that every server sees exactly the expected WAN members, at the expected addresses. Also checks that
    /// every server routes requests for a remote datacenter to that datacenter's servers.
    fn check_pool(&self) -> CheckOutcome {
        require!(
            self.taken_name.is_none(),
            "wan/datacenter-ids",
            [],
            "some servers have not yet learned the ID of every datacenter"
        );
        let newcomer = self.newcomer.as_ref().map(Newcomer::identity);
        let mut expected: BTreeMap<Name, SocketAddr> =
            newcomer.into_iter().map(|(name, address)| (Name::from(name.as_str()), address)).collect();
        for world in &self.worlds {
            for (_, host) in world.servers().filter(|(_, host)| host.agent.is_some()) {
                let wan = host.config.wan.as_ref().ok_or_else(|| {
                    violation!("wan/pool-agrees", [], "a server is not a member of the WAN gossip pool")
                })?;
                expected.insert(Name::from(host.config.wan_name(&host.config.name).as_str()), wan.address);
            }
        }
        for (_, agent) in self.worlds.iter().flat_map(World::agents) {
            let Some(pool) = agent.wan() else { continue };
            let seen: BTreeMap<Name, SocketAddr> = pool
                .members()
                .filter(|member| member.status() == Status::Alive)
                .map(|member| (member.name.clone(), member.address))
                .collect();
            require!(
                seen == expected,
                "wan/pool-agrees",
                [],
                "{} sees the WAN members {seen:?}, expected {expected:?}",
                pool.name()
            );
        }
        for (there, world) in self.worlds.iter().enumerate() {
            let name = datacenter_name(there);
            let servers: BTreeSet<PeerId> =
                world.servers().filter(|(_, host)| !host.left_for_good).map(|(_, host)| host.config.id).collect();
            for here in (0..self.worlds.len()).filter(|here| *here != there) {
                for (host, agent) in self.worlds[here].agents().filter(|(_, agent)| agent.wan().is_some()) {
                    let called: BTreeSet<PeerId> = agent.servers_of(&name).into_iter().collect();
                    let us = agent.wan().map_or_else(String::new, |pool| pool.name().to_string());
                    require!(
                        called == servers,
                        "wan/routes-agree",
                        [],
                        "{us} routes requests for datacenter {name} to {called:?}, but that datacenter's servers are \
                         {servers:?}"
                    );
                    require!(
                        agent.datacenter_ids().any(|(known, _)| known == name)
                            || tally::exempts("wan/datacenter-ids", self.cannot_learn_id(here, host, &name)),
                        "wan/datacenter-ids",
                        [],
                        "{us} does not know the ID of datacenter {name}"
                    );
                }
            }
        }
        Ok(())
    }

    /// Returns whether `host` of datacenter `here` has no source for the ID of the datacenter `name`: the host has lost
    /// its disk, the newcomer contests the name, and no other server has room for the ID in its tags.
    fn cannot_learn_id(&self, here: usize, host: usize, name: &str) -> bool {
        let world = &self.worlds[here];
        let is_emptied = world.hosts[host].started_empty.is_some();
        let is_contested = self.newcomer.as_ref().is_some_and(|newcomer| newcomer.datacenter() == name);
        let mut peers = world.agents().filter(|(peer, agent)| *peer != host && agent.wan().is_some()).peekable();

        is_emptied
            && is_contested
            && peers.peek().is_some()
            && peers.all(|(peer, agent)| !has_room_for_id(&world.hosts[peer].config, agent, name))
    }
}

/// Returns whether a server's LAN tags can hold the ID of the datacenter `name`, beside the configured tags and the IDs
/// of the server's own cluster. The `backups` workload fills most of the tags.
fn has_room_for_id(config: &Config, agent: &Agent, name: &str) -> bool {
    let own_tags = agent.gossip().member(&config.name).into_iter().flat_map(|member| member.tags.iter());
    let own_ids = own_tags.filter(|(tag, _)| tag.as_str() == DATACENTER_ID_TAG || tag.starts_with(LOG_ID_TAG));

    let mut identity = config.identity();
    identity.tags.extend(own_ids.map(|(tag, id)| (tag.clone(), id.clone())));
    identity.tags.insert(format!("{DATACENTER_ID_TAG}:{name}"), Uuid::nil().to_string());
    identity.check().is_ok()
}

/// Adds the datacenter to a violation's description and subjects.
fn with_datacenter(number: usize, why: &str) -> String {
    violation!("", [Datacenter(number)], "{}: {why}", datacenter_name(number))
}
