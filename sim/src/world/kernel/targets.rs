//! Selects the host that a fault affects.
//!
//! A role normally resolves to any host that has it. With [exact faults](super::plan::EXACT_FAULTS), a role resolves to a
//! host that the fault can still affect, and a fault that would have no effect is skipped.

use lictor_core::time::{Duration, Instant};

use super::fault::{Fault, Target};
use super::rng::RngExt as _;
use super::zones::Zone;
use super::{World, log_event};
use crate::world::event_log::text::list;
use crate::world::event_log::{Kind, name};

/// What a fault needs in order to have an effect.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reach {
    /// The time within which the agent must run, or `None` if the fault also affects a stopped host.
    runs_within: Option<Duration>,
    /// How long other faults of this kind prefer another host.
    lasts: Duration,
    is_for_servers: bool,
}

impl Reach {
    /// A fault that needs a running agent.
    pub(crate) const PROCESS: Self = Self { runs_within: Some(Duration::ZERO), ..Self::MACHINE };

    /// A fault that changes a disk, a clock or an address, whether or not the agent runs.
    pub(crate) const MACHINE: Self = Self { runs_within: None, lasts: Duration::ZERO, is_for_servers: false };

    /// A fault of the machine that never ends.
    pub(crate) const PERMANENT: Self = Self { lasts: Duration::from_hours(24), ..Self::MACHINE };

    /// A fault that has an effect if the agent runs at any time within `ms`.
    pub(crate) const fn lasting(ms: u64) -> Self {
        let lasts = Duration::from_millis(ms);
        Self { runs_within: Some(lasts), lasts, is_for_servers: false }
    }

    /// Restricts the roles to servers.
    pub(crate) const fn of_server(self) -> Self {
        Self { is_for_servers: true, ..self }
    }
}

/// A host that a lasting fault has selected.
#[derive(Debug)]
pub(super) struct Selection {
    key: &'static str,
    host: usize,
    until: Instant,
}

impl World {
    /// Resolves a fault's target to a host, based on the current leader. In a hand-written plan, a role prefers hosts that
    /// run and are connected.
    pub fn resolve(&mut self, target: Target) -> usize {
        let drawn = self.draw_host(target);
        if !self.has_exact_faults || matches!(target, Target::Host(_) | Target::Zone(_)) {
            return drawn;
        }
        self.prefer("", target, drawn, Reach::MACHINE).unwrap_or(drawn)
    }

    /// Returns the host that `fault` affects, or `None` if the fault is skipped.
    pub(crate) fn select(&mut self, fault: &dyn Fault, target: Target, reach: Reach) -> Option<usize> {
        let drawn = self.draw_host(target);
        self.confirm(fault, target, drawn, reach)
    }

    /// Returns the hosts that `fault` affects, which are several for a zone. Returns none if the fault is skipped.
    pub(crate) fn select_all(&mut self, fault: &dyn Fault, target: Target, reach: Reach) -> Vec<usize> {
        let Target::Zone(zone) = target else { return self.select(fault, target, reach).into_iter().collect() };
        let key = fault.plan_key();
        let mut hosts = self.draw_zone(zone);
        let zone = hosts.first().and_then(|host| self.plan.zones.of(*host));
        hosts.retain(|host| self.check_reach(*host, reach).is_ok());
        match zone.filter(|_| !hosts.is_empty()) {
            Some(zone) => log_event!(self, Kind::Action, "the fault `{key}` strikes zone {zone}: {}", list(&hosts)),
            None => self.skip_fault(key, "no host of its zone is running"),
        }

        let until = self.now + reach.lasts;
        self.selections.extend(hosts.iter().map(|&host| Selection { key, host, until }));
        hosts
    }

    /// Returns the hosts of the zone that `zone` names now.
    fn draw_zone(&mut self, zone: Zone) -> Vec<usize> {
        let leader = self.resolve(Target::Leader);
        let is_disturbed = |host: usize| {
            let is_selected = self.selections.iter().any(|it| it.host == host && it.until > self.now);
            self.agent(host).is_none() || is_selected
        };
        let candidates = self.plan.zones.candidates(zone, leader, self.plan.servers(), is_disturbed);
        if candidates.is_empty() { Vec::new() } else { self.plan.zones.hosts(*self.fault_rng.pick(&candidates)) }
    }

    /// Like [`Self::select`], for a fault that has already `drawn` a host for its target.
    pub(crate) fn confirm(&mut self, fault: &dyn Fault, target: Target, drawn: usize, reach: Reach) -> Option<usize> {
        if !self.has_exact_faults {
            return Some(drawn);
        }
        let key = fault.plan_key();
        let selected = match target {
            Target::Host(_) | Target::Zone(_) => self.check_reach(drawn, reach),
            Target::Leader => self.prefer(key, target, drawn, reach).ok_or_else(|| "no server is running".to_owned()),
            Target::Follower | Target::FollowingServer => {
                self.prefer(key, target, drawn, reach).ok_or_else(|| "no follower is running".to_owned())
            }
        };
        let host = selected.inspect_err(|why| self.skip_fault(key, why)).ok()?;

        let now = self.now;
        self.selections.retain(|selection| selection.until > now);
        self.selections.push(Selection { key, host, until: now + reach.lasts });
        Some(host)
    }

    /// Draws any host that has the role, even one that is down.
    pub(crate) fn draw_host(&mut self, target: Target) -> usize {
        let hosts = self.hosts.len() as u64;
        let leader = self.leader();
        match target {
            Target::Host(host) => host,
            Target::Leader => {
                let any = self.fault_rng.below(hosts) as usize;
                leader.unwrap_or(any)
            }
            Target::Follower => {
                let any = self.fault_rng.below(hosts) as usize;
                if leader == Some(any) { (any + 1) % self.hosts.len() } else { any }
            }
            Target::FollowingServer => {
                let followers: Vec<usize> = (0..self.plan.servers()).filter(|host| leader != Some(*host)).collect();
                if followers.is_empty() { 0 } else { *self.fault_rng.pick(&followers) }
            }
            Target::Zone(zone) => self.draw_zone(zone).first().copied().unwrap_or_default(),
        }
    }

    /// Fails with the reason if a fault cannot affect `host`.
    fn check_reach(&self, host: usize, reach: Reach) -> Result<usize, String> {
        if self.hosts[host].left_for_good {
            return Err(format!("{} has left the cluster", name(host)));
        }
        match reach.runs_within.filter(|_| self.agent(host).is_none()) {
            Some(Duration::ZERO) => Err(format!("{} is down", name(host))),
            Some(time) if self.is_kept_down(host, time) => {
                Err(format!("{} stays down for the whole fault", name(host)))
            }
            _ => Ok(host),
        }
    }

    /// Returns one of the least disturbed running hosts that have a role. Keeps `drawn` if it is one of them.
    fn prefer(&mut self, key: &str, role: Target, drawn: usize, reach: Reach) -> Option<usize> {
        let leader = self.leader().filter(|leader| self.agent(*leader).is_some());
        let has_role = |host: usize| match (role, leader) {
            (Target::Leader, Some(leader)) => host == leader,
            (Target::Leader, None) => !self.hosts[host].plan.client,
            (Target::FollowingServer, _) => Some(host) != leader && !self.hosts[host].plan.client,
            _ => Some(host) != leader && !(reach.is_for_servers && self.hosts[host].plan.client),
        };
        let disturbance = |host: usize| {
            let target = &self.hosts[host];
            let is_idle = target.runs_at(self.now) > self.now || target.is_stopping() || target.drain.is_some();
            let has_same_fault =
                self.selections.iter().any(|it| (it.key, it.host) == (key, host) && it.until > self.now);
            (is_idle || self.is_isolated(host), has_same_fault)
        };

        let running: Vec<usize> = self.agents().map(|(host, _)| host).filter(|host| has_role(*host)).collect();
        let least = running.iter().map(|host| disturbance(*host)).min()?;
        let best: Vec<usize> = running.into_iter().filter(|host| disturbance(*host) == least).collect();
        Some(if best.contains(&drawn) { drawn } else { best[self.fault_rng.below(best.len() as u64) as usize] })
    }

    /// Returns whether a host cannot exchange messages with any other server.
    fn is_isolated(&self, host: usize) -> bool {
        let is_linked = |server: usize| {
            self.net.delivers(self.now, host, server)
                && self.net.delivers(self.now, server, host)
                && !self.net.is_server_port_blocked(host, server)
        };
        let mut others = self.servers().map(|(server, _)| server).filter(|server| *server != host).peekable();
        others.peek().is_some() && !others.any(is_linked)
    }
}
