//! Simulates a rolling upgrade from the previous release. An operator upgrades the agents one at a time and occasionally
//! rolls one back, while users write through the upgraded agents. The previous release is simulated by limiting an
//! agent's protocol version. If that release has the newest protocol version, the upgrade is only a rolling restart.

use std::collections::{BTreeMap, BTreeSet};

use lictor_core::agent::Agent;
use lictor_core::api::catalog::Meta;
use lictor_core::api::kv::{self, ExpiringPut, PutMode};
use lictor_core::api::prepared::{Query, Request, Service};
use lictor_core::api::{Error, ReadOptions, Response};
use lictor_core::config::Config;
use lictor_core::id::Index;
use lictor_core::io::{Notice, ServerEvent};
use lictor_core::protocol::Protocol;
use lictor_core::raft::{Entry, Payload};
use lictor_core::rng::Rng;
use lictor_core::store::Command;
use lictor_core::time::{Duration, Instant};
use serde::{Deserialize, Serialize};

use super::client::{Clients, Step, Traffic, Turn};
use super::{HostChange, Kind, Workload, json, read};
use crate::check::CheckOutcome;
use crate::world::event_log::name;
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::{Answer, Ask, OpenCall, Phase, World};
use crate::world::stats::{Counts, counts};
use crate::{require, violation};

/// The registry entry of this workload.
pub(crate) const KIND: Kind = Kind {
    key: "upgrade",
    draw: |rng, cluster| json(&UpgradePlan::draw(rng, cluster.election_ms)),
    build: |_, settings| {
        let mut plan = read::<UpgradePlan>(settings)?;
        plan.from = runnable_protocol("from", plan.from)?;
        let pause_ms = plan.ask_ms;
        Ok(Clients::boxed(Upgrade::new(plan), 2, pause_ms))
    },
};

/// Returns the protocol version with which agents run if a plan's `field` asks for `version`. Plans of earlier releases
/// may name a version below the floor, which is raised.
pub(super) fn runnable_protocol(field: &str, version: Protocol) -> Result<Protocol, String> {
    if !(Protocol::BASE..=Protocol::NEWEST).contains(&version) {
        return Err(format!("`{field}` must be a protocol version from {} to {}", Protocol::FLOOR, Protocol::NEWEST));
    }
    Ok(version.max(Protocol::FLOOR))
}

/// The operator's pause once three quarters of the fault phase have passed, and the upgrade must be completed.
const HURRIED_PAUSE: Duration = Duration::from_millis(100);

/// The settings of the upgrade workload.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct UpgradePlan {
    /// The newest protocol version that the previous build supports.
    #[serde(default)]
    pub from: Protocol,
    /// The minimum and maximum pause between the upgrades of two agents.
    pub pause_ms: (u64, u64),
    /// The range of an agent's downtime during its upgrade.
    pub down_ms: (u64, u64),
    /// The percentage of steps that roll an agent back to the previous build. A rollback happens only if that build can
    /// still read the agent's data.
    pub back_percent: u64,
    /// The minimum and maximum pause between two user requests, in milliseconds.
    pub ask_ms: (u64, u64),
}

impl UpgradePlan {
    fn draw(rng: &mut Rng, election_ms: u64) -> Self {
        let pause = *rng.pick(&[500, 2_000, 5_000]);
        let ask = *rng.pick(&[100, 500]);
        Self {
            from: Protocol::FLOOR,
            pause_ms: (pause / 4, pause),
            // In practice, replacing a binary takes long enough for the other agents to notice the outage.
            down_ms: (2 * election_ms, 6 * election_ms),
            back_percent: *rng.pick(&[0, 20, 50]),
            ask_ms: (ask / 2, ask * 2),
        }
    }
}

counts! {
    /// Counts of the steps of an upgrade.
    Steps {
        /// Agents that were started with the new build.
        upgraded: "upgraded",
        /// Agents that were rolled back to the previous build.
        put_back: "rolled back",
        /// Servers that were not added to the cluster because their build was too old.
        too_old: "too old to be added",
        /// Successful requests at upgraded agents.
        done: "requests to upgraded agents succeeded",
    }
}

/// The build that an agent runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Build {
    Previous,
    New,
}

/// The upgrade workload, which simulates the operator and the users.
#[derive(Debug)]
struct Upgrade {
    plan: UpgradePlan,
    rng: Rng,
    /// The outdated servers, keyed by host. A server is *outdated* if it was set up with the previous build although
    /// the cluster had already activated the new protocol version.
    outdated: BTreeMap<usize, usize>,
    /// The hosts that the operator has last switched to the new build.
    switched: BTreeSet<usize>,
    asked: u64,
    steps: Steps,
}

impl Upgrade {
    fn new(plan: UpgradePlan) -> Self {
        Self {
            plan,
            rng: Rng::seeded(0),
            outdated: BTreeMap::new(),
            switched: BTreeSet::new(),
            asked: 0,
            steps: Steps::default(),
        }
    }

    /// Returns the build of a host. The host's protocol version shows the build, unless both builds have the same one.
    fn build_of(&self, world: &World, host: usize) -> Build {
        let is_new = if self.plan.from == Protocol::NEWEST {
            self.switched.contains(&host)
        } else {
            world.hosts[host].config.protocol > self.plan.from
        };
        if is_new { Build::New } else { Build::Previous }
    }

    fn is_late(world: &World) -> bool {
        world.now() >= Instant::from_millis(world.plan.fault_ms * 3 / 4)
    }

    fn pause(&mut self, world: &mut World) {
        let (low, high) = self.plan.pause_ms;
        let pause = Duration::from_millis(self.rng.between(low, high).min(world.plan.fault_ms / 8).max(1));
        world.set_timer(if Self::is_late(world) { HURRIED_PAUSE } else { pause }, 0);
    }

    /// Restarts an agent with the given build.
    fn replace(&mut self, world: &mut World, host: usize, build: Build) {
        let knows = match build {
            Build::Previous => {
                self.steps.put_back += 1;
                self.switched.remove(&host);
                self.plan.from
            }
            Build::New => {
                self.steps.upgraded += 1;
                self.switched.insert(host);
                Protocol::NEWEST
            }
        };
        let (low, high) = self.plan.down_ms;
        let down = Duration::from_millis(self.rng.between(low, high));
        let what = format!("{} switches to a build that supports protocol version {knows}", name(host));
        world.schedule(Duration::ZERO, what, move |world| {
            let target = &world.hosts[host];
            if target.agent.is_none() || target.leaving.is_some() {
                return Ok(());
            }
            world.stop_host(host, false)?;
            world.hosts[host].config.protocol = knows;
            world.start_after(down, host);
            Ok(())
        });
    }

    /// Upgrades or rolls back a random agent, if that agent is running.
    fn operate(&mut self, world: &mut World) {
        let host = self.rng.below(world.host_count() as u64) as usize;
        let goes_back = self.rng.percent(self.plan.back_percent) && !Self::is_late(world);
        let target = &world.hosts[host];
        if target.agent.is_none()
            || target.leaving.is_some()
            || Self::is_late(world) && self.outdated.contains_key(&host)
        {
            return;
        }
        let may_go_back = world.agents().all(|(_, agent)| !is_upgraded(agent, self.plan.from));
        let wanted = if goes_back && may_go_back { Build::Previous } else { Build::New };
        if self.build_of(world, host) != wanted {
            self.replace(world, host, wanted);
        }
    }

    /// Checks that no server joins the raft configuration before it supports the active protocol version.
    fn check_outdated(&self, world: &World) -> CheckOutcome {
        let Some(members) = world.record.raft.members() else { return Ok(()) };
        for (host, server) in &self.outdated {
            let target = &world.hosts[*host];
            require!(
                target.server != *server || target.has_known > self.plan.from || !members.is_member(target.config.id),
                "upgrade/outdated-not-added",
                [Server(*server)],
                "{} was added to the cluster, although it does not support the active protocol version",
                name(*server)
            );
        }
        Ok(())
    }
}

impl Traffic for Upgrade {
    /// Sends an upgraded agent a request with fields that the base encoding lacks.
    fn next(&mut self, world: &mut World, Turn { rng, host, .. }: Turn<'_>) -> Option<Step> {
        if self.build_of(world, host) == Build::Previous || world.phase() != Phase::Faults && self.steps.done > 0 {
            return None;
        }
        self.asked += 1;
        if rng.one_in(3) {
            let key = format!("upgrade/{}", self.asked % 4);
            let put = ExpiringPut::new(key.into(), "expires".into(), 0, PutMode::Set, Duration::from_secs(2));
            return Some(Step::from(Ask::new(kv::Request::PutWithTtl(Box::new(put))).audited()).at(host));
        }
        let node_meta = Meta::from([("rack".to_owned(), self.asked.to_string())]);
        let service = Service { service: "web".to_owned(), node_meta, ..Service::default() };
        let query = Query { name: format!("by-rack-{}", self.asked), service, ..Query::default() };
        Some(Step::new(Request::Create(Box::new(query))).at(host))
    }

    /// Reads each new query back, so that its new fields also travel in a reply.
    fn answered(&mut self, _: &mut World, _: Turn<'_>, call: OpenCall, answer: Answer) -> Result<Option<Step>, String> {
        match &answer {
            Answer::Reply(Ok(_)) => self.steps.done += 1,
            Answer::Reply(Err(error @ Error::NotYet { .. })) => {
                return Err(format!("both releases support the request, but it has failed: {error}"));
            }
            _ => {}
        }
        let Answer::Reply(Ok(Response::QueryCreated(id))) = answer else { return Ok(None) };
        Ok(Some(Step::new(Request::Get { id: id.to_string(), read: ReadOptions::default() }).at(call.host)))
    }
}

/// Returns whether an agent has data that the previous release cannot read.
fn is_upgraded(agent: &Agent, previous: Protocol) -> bool {
    let is_newer =
        |entry: &Entry| matches!(&entry.payload, Payload::Command(bytes) if Command::version_of(bytes) > previous);
    agent.store().protocol() > previous || agent.raft().log().from(Index(0)).any(is_newer)
}

impl Workload for Upgrade {
    fn name(&self) -> &'static str {
        "upgrade"
    }

    fn configure(&self, _: usize, config: &mut Config) {
        config.protocol = self.plan.from;
    }

    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        self.rng = world.rng("upgrade", 0);
        self.pause(world);
        Ok(())
    }

    fn handle_timer(&mut self, world: &mut World, _: u64) -> CheckOutcome {
        if world.phase() != Phase::Faults {
            return Ok(());
        }
        self.pause(world);
        self.operate(world);
        self.check_outdated(world)
    }

    /// Provisions some wiped servers with the previous build, as if from an old image.
    fn handle_host(&mut self, world: &mut World, host: usize, change: HostChange) -> CheckOutcome {
        // The previous build has no defense against the operator's mistakes.
        let is_new_server = change == HostChange::Wiped && world.hosts[host].config.server && !world.mistakes.has_begun;
        let in_force = world.record.model.needed_at(world.record.raft.commit());
        if is_new_server && world.phase() == Phase::Faults && in_force > self.plan.from && !self.rng.one_in(4) {
            world.hosts[host].config.protocol = self.plan.from;
            self.outdated.insert(host, world.hosts[host].server);
        }
        Ok(())
    }

    /// Upgrades the servers that were provisioned with the previous build, because they cannot join. All other agents
    /// keep their build until the cluster has recovered.
    fn handle_heal(&mut self, world: &mut World) -> CheckOutcome {
        for host in std::mem::take(&mut self.outdated).into_keys() {
            if world.agent(host).is_none() {
                self.switched.insert(host);
                world.hosts[host].config.protocol = Protocol::NEWEST;
            } else if world.hosts[host].config.protocol == self.plan.from {
                self.replace(world, host, Build::New);
            }
        }
        Ok(())
    }

    /// Upgrades a server when the leader reports that the server is too old for the cluster.
    fn handle_notice(&mut self, world: &mut World, _: usize, notice: &Notice) -> CheckOutcome {
        let Notice::Servers(ServerEvent::TooOld { name, .. }) = notice else { return Ok(()) };
        self.steps.too_old += 1;
        let host = (0..world.host_count()).find(|host| world.hosts[*host].config.name == *name);
        if let Some(host) = host {
            self.replace(world, host, Build::New);
        }
        Ok(())
    }

    /// Checks that the active protocol version is the newest one that all servers support.
    fn check_convergence(&mut self, world: &mut World) -> CheckOutcome {
        let Some(leader) = world.agents().map(|(_, agent)| agent).find(|agent| agent.raft().is_leader()) else {
            return Err(violation!("upgrade/has-leader", [], "there is no leader"));
        };
        let members = leader.raft().members();
        let servers = world.hosts.iter().filter(|host| members.is_member(host.config.id));
        let known_to_all = servers.map(|host| host.config.protocol).min().unwrap_or(Protocol::FLOOR);
        let in_force = leader.store().protocol();
        require!(
            in_force >= known_to_all,
            "upgrade/protocol-advances",
            [],
            "all servers support protocol version {known_to_all}, but the active protocol version is still {in_force}"
        );
        Ok(())
    }

    fn time_to_converge(&self, world: &World) -> Duration {
        world.time_to_see_all()
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![("upgrade", self.steps.named())]
    }
}
