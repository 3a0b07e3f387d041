//! Simulates an operator who manages the raft configuration. The operator adds new servers and updates their addresses,
//! which gossip would otherwise do. The operator also sends the same requests as the admin tools. It behaves like any
//! other client: it calls a host, waits for the reply, and retries after a timeout.

use std::collections::BTreeMap;

use lictor_core::api::operator::{Autopilot, Peer, Request};
use lictor_core::api::{Consistency, ReadOptions, Response};
use lictor_core::config::Config;
use lictor_core::id::{CallId, Index, PeerId};
use lictor_core::raft::Configuration;
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};
use serde::{Deserialize, Serialize};

use super::{Cluster, Kind, Workload, json, read};
use crate::check::CheckOutcome;
use crate::check::raft::members::voters;
use crate::world::kernel::host::{peer, server_of};
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::{Answer, Ask, OpenCall, World};
use crate::world::stats::{Counts, counts};
use crate::{require, violation};

/// The maximum number of open calls.
const MAX_OPEN_CALLS: usize = 2;

/// How long a call that received no answer may still take effect.
const LATE_EFFECT: Duration = Duration::from_secs(20);

/// The registry entry of this workload.
pub(super) const KIND: Kind = Kind {
    key: "operator",
    draw: |rng, cluster| json(&OperatorPlan::draw(rng, cluster)),
    build: |_, settings| Ok(Box::new(Operator::new(read(settings)?))),
};

/// The settings of the operator workload, which manages the raft configuration in place of gossip-based discovery.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct OperatorPlan {
    /// The minimum and maximum pause between two calls, in milliseconds.
    pub pause_ms: (u64, u64),
    /// The range of the call timeout.
    #[serde(rename = "patience_ms")]
    pub timeout_ms: (u64, u64),
    /// The percentage of calls that go to a random host instead of the leader.
    #[serde(rename = "strays_percent")]
    pub wrong_target_percent: u64,
    /// The percentage of calls that transfer leadership.
    pub transfers_percent: u64,
    /// The percentage of calls that are unnecessary or invalid.
    #[serde(rename = "meddles_percent")]
    pub invalid_percent: u64,
    /// Whether the leader removes dead servers automatically.
    pub cleanup_dead_servers: bool,
    /// The dead-server timeout. A server is considered dead after this long without contact.
    pub dead_ms: u64,
    /// How long a server must be healthy before it is promoted to voter.
    pub stabilization_ms: u64,
    /// The contact timeout. A server counts as unhealthy after going longer than this without contact.
    pub last_contact_ms: u64,
    /// The maximum number of log entries by which a healthy server may lag.
    pub max_trailing_logs: u64,
}

impl OperatorPlan {
    fn draw(rng: &mut Rng, Cluster { election_ms, .. }: Cluster) -> Self {
        let pause = *rng.pick(&[50, 200, 800]);
        let timeout = *rng.pick(&[300, 1_000, 5_000]);
        Self {
            pause_ms: (pause / 4, pause),
            timeout_ms: (timeout / 2, timeout),
            wrong_target_percent: *rng.pick(&[0, 10, 50]),
            transfers_percent: *rng.pick(&[0, 1, 10]),
            invalid_percent: *rng.pick(&[0, 5, 20]),
            dead_ms: *rng.pick(&[election_ms * 5, 4_000, 15_000]),
            cleanup_dead_servers: rng.one_in(2),
            stabilization_ms: *rng.pick(&[0, 100, 1_000]),
            // A healthy server answers every heartbeat, but may have a slow disk and a slow link.
            last_contact_ms: election_ms.max(200),
            max_trailing_logs: *rng.pick(&[5, 50, 250]),
        }
    }
}

counts! {
    /// Counts of the operator's calls.
    Calls {
        /// Calls that were sent.
        asked: "calls",
        /// Successful calls.
        done: "succeeded",
        /// Rejected calls.
        refused: "refused",
        /// Calls with an unknown outcome.
        unknown: "unknown",
    }
}

/// The operator workload.
#[derive(Debug)]
pub struct Operator {
    plan: OperatorPlan,
    rng: Rng,
    /// The open calls.
    open: BTreeMap<CallId, OpenRequest>,
    /// The live voters with an unresolved removal: the operator asked to remove them but did not learn the outcome.
    /// Each value is the latest time at which the removal could still take effect.
    unknown: BTreeMap<usize, Instant>,
    /// Whether the simulated operator's autopilot settings have taken effect on the leader.
    has_configured: bool,
    calls: Calls,
}

/// An open call of the operator.
#[derive(Debug)]
struct OpenRequest {
    request: Request,
    /// Whether the request is invalid and must be rejected.
    is_invalid: bool,
    /// The live voter that the request removes.
    removes: Option<usize>,
}

impl Operator {
    fn new(plan: OperatorPlan) -> Self {
        Self {
            plan,
            rng: Rng::seeded(0),
            open: BTreeMap::new(),
            unknown: BTreeMap::new(),
            has_configured: false,
            calls: Calls::default(),
        }
    }

    fn settings(&self) -> Autopilot {
        Autopilot {
            cleanup_dead_servers: self.plan.cleanup_dead_servers,
            last_contact_threshold: Duration::from_millis(self.plan.last_contact_ms),
            max_trailing_logs: self.plan.max_trailing_logs,
            server_stabilization_time: Duration::from_millis(self.plan.stabilization_ms),
            ..Autopilot::default()
        }
    }

    /// Generates an unnecessary or invalid request. Returns the request and whether it must be rejected.
    fn draw_invalid_request(&mut self, members: &Configuration) -> (Request, bool) {
        let read = ReadOptions { consistency: Consistency::Default, index: Index(0), wait: None };
        match self.rng.below(8) {
            0 => (Request::RemovePeer(Peer::Id(PeerId::numbered(60_000).0.to_string())), true),
            1 => (Request::RemovePeer(Peer::Address("10.9.9.9:8300".to_owned())), true),
            2 => (Request::RemovePeer(Peer::Address("nowhere".to_owned())), true),
            3 => {
                let (mut ids, lone) = (members.voters(), members.voter_count() == 1);
                match ids.next().filter(|_| lone) {
                    // Another server may have become a voter in the meantime, in which case the removal is valid.
                    Some(last) => (Request::RemovePeer(Peer::Id(last.0.to_string())), false),
                    None => (Request::AutopilotHealth, false),
                }
            }
            4 => (Request::RaftConfiguration { read }, false),
            5 => (Request::AutopilotConfiguration { read }, false),
            6 => {
                let cas = Some(Index(self.rng.below(200)));
                (Request::SetAutopilotConfiguration { settings: self.settings(), cas }, false)
            }
            _ => (Request::AutopilotHealth, false),
        }
    }
}

/// A change that the operator needs to make.
#[derive(Debug)]
struct Need {
    request: Request,
    removes: Option<usize>,
}

impl Workload for Operator {
    fn name(&self) -> &'static str {
        "operator"
    }

    fn configure(&self, _: usize, config: &mut Config) {
        // Remove dead servers sooner than by default, because runs are short.
        config.limits.dead_after = Duration::from_millis(self.plan.dead_ms);
    }

    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        self.rng = world.rng("operator", 0);
        world.is_operated = true;
        world.set_timer(Duration::from_millis(1), 0);
        Ok(())
    }

    fn handle_timer(&mut self, world: &mut World, _: u64) -> CheckOutcome {
        let (low, high) = self.plan.pause_ms;
        let pause = self.rng.duration(Duration::from_millis(low), Duration::from_millis(high + 1));
        world.set_timer(pause, 0);
        let any = self.rng.below(world.host_count() as u64) as usize;
        let is_wrong = self.rng.percent(self.plan.wrong_target_percent);
        let host = if is_wrong { any } else { world.leader().unwrap_or(any) };
        let is_busy = self.open.len() >= MAX_OPEN_CALLS;
        let Some(agent) = world.agent(host).filter(|_| !is_busy) else { return Ok(()) };
        let members = std::sync::Arc::clone(agent.raft().members());
        if let Some((need, is_invalid)) = self.next_request(world, &members) {
            self.send(world, host, need, is_invalid);
        }
        Ok(())
    }

    fn handle_answer(&mut self, world: &mut World, id: CallId, _: OpenCall, answer: Answer) -> CheckOutcome {
        let Some(open) = self.open.remove(&id) else { return Ok(()) };
        let is_unknown = !matches!(&answer, Answer::Reply(reply)
            if !matches!(reply, Err(error) if error.is_outcome_unknown()));
        if let Some(server) = open.removes.filter(|_| is_unknown) {
            // The removal may have taken effect, or may still do so.
            self.unknown.insert(server, world.now() + LATE_EFFECT);
        }
        self.publish_removals(world);
        let Answer::Reply(reply) = answer else {
            self.calls.unknown += 1;
            return Ok(());
        };
        let done = matches!(reply, Ok(Response::Done(true)));
        if done && matches!(&open.request, Request::SetAutopilotConfiguration { cas: None, .. }) {
            self.has_configured = true;
        }
        match &reply {
            _ if is_unknown => self.calls.unknown += 1,
            Ok(_) => self.calls.done += 1,
            Err(_) => self.calls.refused += 1,
        }
        require!(
            !open.is_invalid || reply.is_err(),
            "operator/request-valid",
            [],
            "the operator's invalid request {:?} was accepted: {reply:?}",
            open.request
        );
        Ok(())
    }

    /// Stops the operator's disruptive and invalid calls, and makes the operator send the autopilot settings again.
    fn handle_heal(&mut self, _: &mut World) -> CheckOutcome {
        self.has_configured = false;
        self.plan.wrong_target_percent = 0;
        self.plan.transfers_percent = 0;
        self.plan.invalid_percent = 0;
        Ok(())
    }

    /// Returns the time needed to replace the servers that lost their disks. The servers are replaced one at a time,
    /// and each must receive a snapshot and stabilize.
    fn time_to_finish(&self, world: &World) -> Duration {
        let (_, pause) = self.plan.pause_ms;
        let (_, timeout) = self.plan.timeout_ms;
        let each = Duration::from_millis(self.plan.stabilization_ms + timeout + 10 * pause) + Duration::from_secs(2);
        each * (2 * world.host_count() as u32)
    }

    /// Checks that the raft configuration has exactly the intended servers, and that all of them are voters.
    fn check_convergence(&mut self, world: &mut World) -> CheckOutcome {
        let Some(members) = world.record.raft.members() else {
            return Err(violation!("raft/members-known", [], "no raft configuration has been committed"));
        };
        for (host, target) in world.hosts.iter().enumerate() {
            let id = peer(target.server);
            if world.is_wanted(host) {
                require!(
                    members.is_voter(id),
                    "operator/servers-vote",
                    [],
                    "server {id} is not a voter in the raft configuration {members}"
                );
                require!(
                    members.address(id) == Some(target.address()),
                    "operator/server-address",
                    [],
                    "server {id} is at {}, but the raft configuration lists it at {:?}",
                    target.address(),
                    members.address(id)
                );
            }
        }
        let unexpected = members.servers.keys().find(|id| {
            let host = world.host_of[server_of(**id)];
            !world.is_current(**id) || !world.is_wanted(host)
        });
        match unexpected {
            Some(id) => Err(violation!(
                "operator/retired-removed",
                [],
                "the retired server {id} is still in the raft configuration {members}"
            )),
            None => Ok(()),
        }
    }

    fn time_to_converge(&self, world: &World) -> Duration {
        world.settling_time() + self.time_to_finish(world)
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![("operator", self.calls.named())]
    }
}

impl Operator {
    /// Picks the operator's next request, based on the raft configuration `members`. The returned flag is true if the
    /// request is deliberately invalid, so the cluster must reject it.
    fn next_request(&mut self, world: &World, members: &Configuration) -> Option<(Need, bool)> {
        let needs = self.needs(world, members);
        let plain = |request| Need { request, removes: None };
        if !self.has_configured && self.rng.one_in(2) {
            return Some((plain(Request::SetAutopilotConfiguration { settings: self.settings(), cas: None }), false));
        }
        if self.rng.percent(self.plan.invalid_percent) {
            let (request, is_invalid) = self.draw_invalid_request(members);
            return Some((plain(request), is_invalid));
        }
        if self.rng.percent(self.plan.transfers_percent) {
            let ids: Vec<PeerId> = members.servers.keys().copied().collect();
            let to = if ids.is_empty() || self.rng.one_in(2) { None } else { Some(*self.rng.pick(&ids)) };
            return Some((plain(Request::TransferLeader { to }), false));
        }
        if needs.is_empty() {
            return None;
        }
        let chosen = self.rng.below(needs.len() as u64) as usize;
        needs.into_iter().nth(chosen).map(|need| (need, false))
    }

    /// Returns the changes that would bring the configuration to the intended state.
    fn needs(&mut self, world: &World, members: &Configuration) -> Vec<Need> {
        let mut needs = Vec::new();
        for (host, target) in world.hosts.iter().enumerate() {
            let (id, address) = (peer(target.server), target.address());
            if target.agent.is_some() && world.is_wanted(host) && members.address(id) != Some(address) {
                needs.push(Need { request: Request::AddPeer { id, address }, removes: None });
            }
        }
        let unwanted: Vec<PeerId> = members
            .servers
            .keys()
            .copied()
            .filter(|id| !world.is_current(*id) || !world.is_wanted(world.host_of[server_of(*id)]))
            .collect();
        for id in unwanted {
            let server = server_of(id);
            let by_id = Request::RemovePeer(Peer::Id(id.0.to_string()));
            if world.record.raft.is_lost(server) {
                // Autopilot also removes a lost server, once another server has replaced it.
                let in_the_way = members.address(id) == Some(world.hosts[world.host_of[server]].address());
                if in_the_way || !self.plan.cleanup_dead_servers || self.rng.one_in(8) {
                    needs.push(Need { request: by_id, removes: None });
                }
            } else if Self::may_remove(world, server, members) {
                let removes = members.is_voter(id).then_some(server);
                let request = match members.address(id).filter(|_| self.rng.one_in(2)) {
                    Some(address) => Request::RemovePeer(Peer::Address(address.to_string())),
                    None => by_id,
                };
                needs.push(Need { request, removes });
            }
        }
        needs
    }

    /// Returns whether a live server can be removed without risking the quorum. A voter cannot be removed while another
    /// removal is pending.
    fn may_remove(world: &World, server: usize, members: &Configuration) -> bool {
        if !members.is_voter(peer(server)) {
            return true;
        }
        let others = |removing: Vec<usize>| removing.iter().any(|other| *other != server);
        if others(world.may_yet_remove()) {
            return false;
        }
        world.record.raft.all_in_force().chain([members]).all(|members| {
            let left: Vec<usize> = voters(members).filter(|other| *other != server).collect();
            let gone = left.iter().filter(|other| world.is_gone(**other, members)).count();
            !left.is_empty() && gone <= (left.len() - 1) / 2
        })
    }

    fn send(&mut self, world: &mut World, host: usize, need: Need, is_invalid: bool) {
        let (low, high) = self.plan.timeout_ms;
        let timeout = self.rng.duration(Duration::from_millis(low), Duration::from_millis(high + 1));
        let Need { request, removes } = need;
        if let Some(id) = world.ask(host, Ask::new(request.clone()).within(timeout)) {
            self.calls.asked += 1;
            self.open.insert(id, OpenRequest { request, is_invalid, removes });
            self.publish_removals(world);
        }
    }

    /// Records in `world.removing` the live voters that a pending request may still remove. The fault injector uses
    /// this list to avoid breaking the quorum.
    fn publish_removals(&self, world: &mut World) {
        let open = self.open.values().filter_map(|open| open.removes).map(|server| (server, Instant::NEVER));
        world.removing = self.unknown.clone().into_iter().chain(open).collect();
    }
}
