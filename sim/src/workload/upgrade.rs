//! Simulates a rolling upgrade. An operator upgrades the agents one at a time and occasionally rolls one back, while
//! users send requests that only the new build supports. The previous release is simulated by limiting an agent's
//! protocol version.

use std::collections::BTreeMap;

use lictor_core::agent::Agent;
use lictor_core::api::catalog::Meta;
use lictor_core::api::kv::{self, ExpiringPut, PutMode};
use lictor_core::api::prepared::{Query, Request, Service};
use lictor_core::api::{Error, ReadOptions, Response};
use lictor_core::config::Config;
use lictor_core::id::{CallId, Index};
use lictor_core::io::{Notice, ServerEvent};
use lictor_core::protocol::Protocol;
use lictor_core::raft::{Entry, Payload};
use lictor_core::rng::Rng;
use lictor_core::store::Command;
use lictor_core::time::Duration;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use uuid::Uuid;

use super::{HostChange, Kind, Workload, json, read};
use crate::check::CheckOutcome;
use crate::event_log::name;
use crate::fault::Severity;
use crate::kernel::rng::{RngExt as _, Stream, stream};
use crate::kernel::{Answer, Ask, OpenCall, Phase, World};
use crate::stats::{Counts, counts};
use crate::{require, violation};

/// The registry entry of this workload.
pub(crate) const KIND: Kind = Kind {
    key: "upgrade",
    draw: |rng, cluster| json(&Settings { from: Protocol::V7, plan: UpgradePlan::draw(rng, cluster.election_ms) }),
    build: |_, settings| match read::<Settings>(settings)? {
        settings if (Protocol::V7..Protocol::NEWEST).contains(&settings.from) => Ok(Box::new(Upgrade::new(settings))),
        _ => Err(format!("`from` must be a protocol version from {} to {}", Protocol::V7, Protocol::NEWEST.0 - 1)),
    },
};

/// Draws the released protocol version that a seed upgrades from. Favors the oldest and the latest release.
pub(crate) fn draw_release(seed: u64, settings: &mut Value) {
    let releases = [Protocol::V7, Protocol::V7, Protocol::V9, Protocol::V10, Protocol::V10];
    settings["from"] = json(stream(seed, Stream::Workload("upgrade release", 0)).pick(&releases));
}

/// The ID of the operator's timer.
const OPERATOR: u64 = 0;
/// The ID of the users' timer.
const USER: u64 = 1;

/// The workload's entry in a plan. It extends [`UpgradePlan`], which is public and cannot gain fields.
#[derive(Serialize, Deserialize)]
struct Settings {
    /// The newest protocol version that the previous build supports.
    #[serde(default)]
    from: Protocol,
    #[serde(flatten)]
    plan: UpgradePlan,
}

/// The settings of the upgrade workload.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct UpgradePlan {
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
        /// Requests that were rejected because not all servers were upgraded yet.
        not_yet: "new requests refused before the upgrade",
        /// Successful requests that needed the new build.
        done: "new requests succeeded",
    }
}

/// The upgrade workload, which simulates the operator and the users.
#[derive(Debug)]
struct Upgrade {
    /// The newest protocol version that the previous build supports.
    from: Protocol,
    plan: UpgradePlan,
    rng: Rng,
    /// The pending calls that create or read a prepared query. Each value holds the query's node metadata and, for a
    /// read, the query's ID.
    open: BTreeMap<CallId, (Meta, Option<Uuid>)>,
    /// The outdated servers, keyed by host. A server is *outdated* if it was set up with the previous build although
    /// the cluster had already activated the new protocol version.
    outdated: BTreeMap<usize, usize>,
    asked: u64,
    steps: Steps,
}

impl Upgrade {
    fn new(Settings { from, plan }: Settings) -> Self {
        Self {
            from,
            plan,
            rng: Rng::seeded(0),
            open: BTreeMap::new(),
            outdated: BTreeMap::new(),
            asked: 0,
            steps: Steps::default(),
        }
    }

    fn set_timer(&mut self, world: &mut World, timer: u64) {
        let (low, high) = if timer == OPERATOR { self.plan.pause_ms } else { self.plan.ask_ms };
        world.set_timer(Duration::from_millis(self.rng.between(low, high)), timer);
    }

    /// Restarts an agent with a build that supports the given protocol version.
    fn replace(&mut self, world: &mut World, host: usize, knows: Protocol) {
        let count = if knows > self.from { &mut self.steps.upgraded } else { &mut self.steps.put_back };
        *count += 1;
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
        let goes_back = self.rng.percent(self.plan.back_percent);
        let target = &world.hosts[host];
        if target.agent.is_none() || target.leaving.is_some() {
            return;
        }
        let is_new = target.config.protocol > self.from;
        let may_go_back = world.agents().all(|(_, agent)| !is_upgraded(agent, self.from));
        match (is_new, goes_back && may_go_back) {
            (false, false) => self.replace(world, host, Protocol::NEWEST),
            (true, true) => self.replace(world, host, self.from),
            _ => {}
        }
    }

    /// Checks that no server joins the raft configuration before it supports the active protocol version.
    fn check_outdated(&self, world: &World) -> CheckOutcome {
        let Some(members) = world.record.raft.members() else { return Ok(()) };
        for (host, server) in &self.outdated {
            let target = &world.hosts[*host];
            require!(
                target.server != *server || target.has_known > self.from || !members.is_member(target.config.id),
                "upgrade/outdated-not-added",
                [Server(*server)],
                "{} was added to the cluster, although it does not support the active protocol version",
                name(*server)
            );
        }
        Ok(())
    }

    /// Picks a random agent, and sends it a request that the base protocol cannot express. Does nothing unless that
    /// agent runs the new build.
    fn ask(&mut self, world: &mut World) {
        let host = self.rng.below(world.host_count() as u64) as usize;
        if world.hosts[host].config.protocol == self.from {
            return;
        }
        self.asked += 1;
        // Later builds already support the query below. An expiring key needs protocol 10, and attribution needs 11.
        if self.from > Protocol::V7 && self.rng.one_in(2) {
            let key = format!("upgrade/{}", self.asked % 4);
            let put = ExpiringPut::new(key.into(), "expires".into(), 0, PutMode::Set, Duration::from_secs(2));
            world.ask(host, Ask::new(kv::Request::PutWithTtl(Box::new(put))).audited());
            return;
        }
        let node_meta = Meta::from([("rack".to_owned(), self.asked.to_string())]);
        let service = Service { service: "web".to_owned(), node_meta: node_meta.clone(), ..Service::default() };
        let query = Query { name: format!("by-rack-{}", self.asked), service, ..Query::default() };
        if let Some(id) = world.ask(host, Ask::new(Request::Create(Box::new(query)))) {
            self.open.insert(id, (node_meta, None));
        }
    }

    /// Reads a newly created prepared query back, using an agent that has already been upgraded.
    fn read_again(&mut self, world: &mut World, node_meta: Meta, query: Uuid) {
        let newer = |host: &usize| world.hosts[*host].config.protocol > self.from;
        let hosts: Vec<usize> = (0..world.host_count()).filter(newer).collect();
        if hosts.is_empty() {
            return;
        }
        let request = Request::Get { id: query.to_string(), read: ReadOptions::default() };
        if let Some(id) = world.ask(*self.rng.pick(&hosts), Ask::new(request)) {
            self.open.insert(id, (node_meta, Some(query)));
        }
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
        config.protocol = self.from;
    }

    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        self.rng = world.rng("upgrade", 0);
        self.set_timer(world, OPERATOR);
        self.set_timer(world, USER);
        Ok(())
    }

    fn handle_timer(&mut self, world: &mut World, timer: u64) -> CheckOutcome {
        if world.phase() != Phase::Faults {
            return Ok(());
        }
        self.set_timer(world, timer);
        self.check_outdated(world)?;
        if timer == USER {
            self.ask(world);
        } else if Severity::of(&world.plan.faults) == Severity::Full {
            self.operate(world);
        }
        Ok(())
    }

    fn handle_answer(&mut self, world: &mut World, id: CallId, call: OpenCall, answer: Answer) -> CheckOutcome {
        match answer {
            Answer::Reply(Ok(_)) if Protocol::needed_by(&call.call.request) > self.from => self.steps.done += 1,
            Answer::Reply(Err(Error::NotYet { .. })) => self.steps.not_yet += 1,
            _ => {}
        }
        let Some((node_meta, read)) = self.open.remove(&id) else { return Ok(()) };
        match answer {
            Answer::Reply(Ok(Response::QueryCreated(query))) => self.read_again(world, node_meta, query),
            Answer::Reply(Ok(Response::Queries(queries))) => {
                let found = queries.value.first().map(|query| &query.service.node_meta);
                require!(
                    found.is_none_or(|found| *found == node_meta),
                    "upgrade/query-preserved",
                    [],
                    "query {read:?} was created with the node metadata {node_meta:?}, but now has {found:?}"
                );
            }
            _ => {}
        }
        Ok(())
    }

    /// Provisions some wiped servers with the previous build, as if from an old image.
    fn handle_host(&mut self, world: &mut World, host: usize, change: HostChange) -> CheckOutcome {
        let is_new_server = change == HostChange::Wiped && world.hosts[host].config.server;
        let in_force = world.record.model.needed_at(world.record.raft.commit());
        if is_new_server && world.phase() == Phase::Faults && in_force > self.from && !self.rng.one_in(4) {
            world.hosts[host].config.protocol = self.from;
            self.outdated.insert(host, world.hosts[host].server);
        }
        Ok(())
    }

    /// Upgrades the remaining servers that were provisioned with the previous build.
    fn handle_heal(&mut self, world: &mut World) -> CheckOutcome {
        for host in std::mem::take(&mut self.outdated).into_keys() {
            if world.agent(host).is_none() {
                world.hosts[host].config.protocol = Protocol::NEWEST;
            } else if world.hosts[host].config.protocol == self.from {
                self.replace(world, host, Protocol::NEWEST);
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
            self.replace(world, host, Protocol::NEWEST);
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
        let known_to_all = servers.map(|host| host.config.protocol).min().unwrap_or_default();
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
