//! A workload in which an operator sends join, leave and force-leave requests, for both the LAN pool and the WAN pool.

mod joins;

use std::collections::{BTreeMap, BTreeSet};

use lictor_core::api::agent::Request;
use lictor_core::api::{Error, Reply, Response, keyring};
use lictor_core::config::Config;
use lictor_core::error::Busy;
use lictor_core::gossip::{Gossip, Member, Status};
use lictor_core::id::CallId;
use lictor_core::io::{Notice, PoolEvent};
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};
use serde::{Deserialize, Serialize};

use super::timers::Timers;
use super::{Kind, Workload, json, read};
use crate::check::CheckOutcome;
use crate::require;
use crate::world::event_log::name;
use crate::world::fault::members::Return;
use crate::world::fault::{Severity, aimed, disks, machines};
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::{Answer, Ask, OpenCall, Phase, World, log_fault};
use crate::world::stats::{Counts, counts};
use crate::world::tally::{checked, exempts};
use joins::{Join, MAX_JOINS};

/// The registry entry of the `pools` workload.
pub(crate) const KIND: Kind = Kind {
    key: "pools",
    draw: |rng, _| json(&Settings::draw(rng)),
    build: |_, settings| Ok(Box::new(Operator::new(read(settings)?))),
};

/// A name that no member has.
const UNKNOWN_NODE: &str = "unknown";
/// Maximum time that a leaving leader waits for its successor.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time that a leaving server waits to be removed from raft.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(5);
/// The faults that can slow down an agent or its disk.
const SLOW_FAULTS: [&str; 6] = [
    machines::Stall::KIND.name,
    machines::Drift::KIND.name,
    disks::SlowDisk::KIND.name,
    disks::SlowFileTasks::KIND.name,
    disks::FullDisk::KIND.name,
    aimed::Aimed::KIND.name,
];

/// Settings of the operator and of the WAN pool.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Settings {
    /// Longest pause between two requests.
    pause_ms: u64,
    /// Timeout of each step of a leave, in both pools.
    leave_timeout_ms: u64,
    /// Maximum number of queued broadcasts in the WAN pool.
    queue_depth: usize,
    /// Maximum number of new members that one packet may add to the WAN pool.
    max_newcomers: usize,
}

impl Settings {
    fn draw(rng: &mut Rng) -> Self {
        Self {
            pause_ms: *rng.pick(&[300, 1_000]),
            leave_timeout_ms: *rng.pick(&[100, 1_000, 5_000]),
            queue_depth: *rng.pick(&[1, 2, 4_096]),
            max_newcomers: *rng.pick(&[1, 2, 1_024]),
        }
    }
}

counts! {
    /// Counts of the operator's membership requests.
    Requests {
        /// Joins that reached an agent.
        joined: "joins",
        /// Joins that failed.
        join_errors: "failed joins",
        /// Members that were forced to leave.
        forced: "forced leaves",
        /// Servers that left the WAN pool.
        left: "WAN leaves",
    }
}

/// An open request.
#[derive(Debug)]
enum Pending {
    Join(Join),
    /// A force-leave. `before` holds the member's state in the LAN pool and in the WAN pool at the time of the request.
    ForceLeave {
        node: String,
        prune: bool,
        before: Box<[Option<Member>; 2]>,
    },
    Leave,
    /// A keyring request to a cluster without encryption.
    Keyring,
}

/// A scheduled step of the operator.
#[derive(Clone, Copy, Debug)]
enum Step {
    Request,
    /// An agent's time to leave the pool has run out. The field identifies the leave request.
    LeaveDeadline(CallId),
}

/// The operator of one datacenter.
#[derive(Debug)]
struct Operator {
    settings: Settings,
    rng: Rng,
    timers: Timers<Step>,
    open: BTreeMap<CallId, Pending>,
    /// The hosts to which the workload has sent a burst of join requests, in order to exceed the limit on concurrent
    /// joins.
    flooded: BTreeSet<usize>,
    /// The servers that are expected to announce in the WAN pool that they are leaving. A server is added when it is
    /// asked to leave. It is exempt as soon as it sees no other live WAN member.
    must_announce: BTreeSet<usize>,
    /// The members that each host has removed from a member list.
    reaped: BTreeSet<(usize, String)>,
    counts: Requests,
}

/// Looks up the member `node` on the agent of `host`. Returns the results for the LAN pool and the WAN pool, in that
/// order. The agent itself never matches.
fn members_named(world: &World, host: usize, node: &str) -> [Option<Member>; 2] {
    let Some(agent) = world.agent(host) else { return [None, None] };
    let find = |pool: &Gossip, name: &str| pool.member(name).filter(|member| member.name != *pool.name()).cloned();
    let wan_name = world.hosts[host].config.wan_name(node);
    [find(agent.gossip(), node), agent.wan().and_then(|wan| find(wan, &wan_name).or_else(|| find(wan, node)))]
}

/// Returns whether a forced leave took effect, given the member's state before and after the request. The leave also
/// counts if the member has since refuted it.
fn is_forced_out(before: &Member, after: Option<&Member>, prune: bool) -> bool {
    let Some(after) = after.filter(|after| after.incarnation == before.incarnation) else { return true };
    match before.status() {
        Status::Failed | Status::Left if prune => after.status().is_live(),
        Status::Failed => after.status() != Status::Failed,
        Status::Left => true,
        Status::Alive | Status::Leaving => {
            after.status() == Status::Left || after.intent().map(|it| it.time) > before.intent().map(|it| it.time)
        }
    }
}

impl Operator {
    fn new(settings: Settings) -> Self {
        Self {
            settings,
            rng: Rng::seeded(0),
            timers: Timers::default(),
            open: BTreeMap::new(),
            flooded: BTreeSet::new(),
            must_announce: BTreeSet::new(),
            reaped: BTreeSet::new(),
            counts: Requests::default(),
        }
    }

    fn ask(&mut self, world: &mut World, host: usize, ask: Ask, pending: Pending) -> Option<CallId> {
        let id = world.ask(host, ask)?;
        self.open.insert(id, pending);
        Some(id)
    }

    fn send_request(&mut self, world: &mut World) {
        if !world.has_clients() {
            return;
        }
        let pause = Duration::from_millis(self.rng.between(1, self.settings.pause_ms));
        self.timers.set(world, pause, Step::Request);
        let host = self.rng.below(world.host_count() as u64) as usize;
        // With a mild fault schedule, the checkers expect no other disturbance.
        let may_disturb = world.phase() == Phase::Faults && Severity::of(&world.plan.faults) == Severity::Full;
        match self.rng.below(16) {
            0 if may_disturb => self.leave(world, host),
            1..=4 => self.force_leave(world, host, may_disturb),
            5 if world.plan.pool.as_ref().is_some_and(|pool| !pool.encrypted) => {
                let key = "AAAAAAAAAAAAAAAAAAAAAA==".to_owned();
                let request = if self.rng.one_in(2) { keyring::Request::List } else { keyring::Request::Install(key) };
                self.ask(world, host, Ask::new(request).within(Duration::from_secs(20)), Pending::Keyring);
            }
            _ => {
                let join = Join::draw(&mut self.rng, world, host);
                let is_burst = world.phase() == Phase::Faults && self.rng.one_in(60);
                self.flooded.extend(is_burst.then_some(host));
                for _ in 0..if is_burst { MAX_JOINS + 2 } else { 1 } {
                    let request = Request::Join { addresses: join.addresses(), wan: join.wan };
                    self.ask(world, host, Ask::new(request), Pending::Join(join.clone()));
                }
            }
        }
    }

    fn force_leave(&mut self, world: &mut World, host: usize, may_disturb: bool) {
        let Some(agent) = world.agent(host) else { return };
        let mut nodes = vec![UNKNOWN_NODE.to_owned(), world.hosts[host].config.name.clone()];
        let pools = [Some(agent.gossip()), agent.wan()].into_iter().flatten().filter(|_| may_disturb);
        for member in pools.flat_map(|pool| pool.members().filter(move |member| member.name != *pool.name())) {
            let weight = if member.status().is_live() { usize::from(self.rng.one_in(4)) } else { 4 };
            nodes.extend(std::iter::repeat_n(member.name.to_string(), weight));
        }
        let (node, prune) = (self.rng.pick(&nodes).clone(), self.rng.one_in(2));
        let before = Box::new(members_named(world, host, &node));
        let request = Request::ForceLeave { node: node.clone(), prune };
        self.ask(world, host, Ask::new(request), Pending::ForceLeave { node, prune, before });
    }

    fn leave(&mut self, world: &mut World, host: usize) {
        // The only server of a secondary datacenter may leave, because it reconnects to the others through
        // `retry_join`.
        let is_sole_server = world.plan.servers() == 1 && !world.is_primary();
        let Some(agent) = world.agent(host).filter(|_| world.hosts[host].leaving.is_none()) else { return };
        // With access control, the request could be rejected because no server resolves its token.
        if !is_sole_server && !world.can_do_without(host) || world.hosts[host].config.acl.is_on() {
            return;
        }
        self.must_announce.remove(&host);
        self.must_announce.extend(agent.wan().filter(|wan| wan.live() > 1).map(|_| host));
        log_fault!(world, [host], 0, "{} is asked to leave", world.title(host));
        world.disturb();
        world.hosts[host].leaving = Some((Duration::from_millis(self.rng.below(8_000)), Return::Same));
        let may_lead = world.agent(host).is_some_and(|agent| agent.raft().is_leader());
        let Some(id) = self.ask(world, host, Ask::new(Request::Leave), Pending::Leave) else { return };
        // Allow time for a leadership transfer even if there is no leader. The server may be a candidate that wins its
        // election before it handles the request.
        let transfer = if may_lead || world.leader().is_none() { TRANSFER_TIMEOUT } else { Duration::ZERO };
        let announcement = Duration::from_millis(self.settings.leave_timeout_ms) * 2;
        let limit = transfer + announcement + REMOVAL_TIMEOUT + Duration::from_secs(2);
        self.timers.set(world, limit, Step::LeaveDeadline(id));
    }

    fn check_leave_deadline(world: &World, id: CallId) -> CheckOutcome {
        let Some(call) = world.open_call(id) else {
            checked("pools/leave-ends");
            return Ok(());
        };
        let host = &world.hosts[call.host];
        let mut begun = world.plan.faults.iter().filter(|fault| Instant::from_millis(fault.at_ms) <= world.now());
        let is_slow = host.paused_until > call.invoked || begun.any(|fault| SLOW_FAULTS.contains(&fault.fault.name()));
        require!(
            exempts("pools/leave-ends", is_slow),
            "pools/leave-ends",
            [Host(call.host)],
            "{} has not finished leaving the cluster after {:?}, although every step of the leave has timed out",
            name(call.host),
            world.now().since(call.invoked)
        );
        Ok(())
    }

    fn check_force_leave(
        &mut self,
        world: &World,
        host: usize,
        (node, prune): (&str, bool),
        before: &[Option<Member>; 2],
        reply: &Reply,
    ) -> CheckOutcome {
        let config = &world.hosts[host].config;
        // Another request may have pruned the member first.
        let was_pruned = before.iter().flatten().any(|member| self.reaped.contains(&(host, member.name.to_string())));
        let is_expected = match reply {
            Ok(Response::Done(true)) => !prune || node != UNKNOWN_NODE,
            Err(Error::Invalid(_)) => prune && node != config.name && (node == UNKNOWN_NODE || was_pruned),
            _ => false,
        };
        require!(
            is_expected,
            "pools/force-leave-reply",
            [Host(host)],
            "force-leave of {node} (prune: {prune}) returned {reply:?}"
        );
        for (before, after) in before.iter().zip(members_named(world, host, node)) {
            let Some(before) = before.as_ref().filter(|_| reply.is_ok()) else { continue };
            self.counts.forced += 1;
            require!(
                is_forced_out(before, after.as_ref(), prune),
                "pools/force-leave-applies",
                [Host(host)],
                "force-leave of {node} (prune: {prune}) had no effect: the member was {before:?} and is {after:?}"
            );
        }
        Ok(())
    }
}

impl Workload for Operator {
    fn name(&self) -> &'static str {
        "pools"
    }

    fn configure(&self, _: usize, config: &mut Config) {
        let leave_timeout = Duration::from_millis(self.settings.leave_timeout_ms);
        config.gossip.options.leave_timeout = leave_timeout;
        if let Some(options) = config.wan.as_mut().map(|wan| &mut wan.options) {
            // Short suspicion timeouts let gossip declare servers failed before the fault phase ends.
            (options.leave_timeout, options.suspicion_mult, options.suspicion_max_mult) = (leave_timeout, 2, 1);
            (options.queue_depth, options.max_newcomers) = (self.settings.queue_depth, self.settings.max_newcomers);
        }
    }

    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        self.rng = world.rng("pools", 0);
        self.timers.set(world, Duration::from_millis(200), Step::Request);
        Ok(())
    }

    fn handle_timer(&mut self, world: &mut World, timer: u64) -> CheckOutcome {
        match self.timers.take(timer) {
            Step::Request => self.send_request(world),
            Step::LeaveDeadline(id) => Self::check_leave_deadline(world, id)?,
        }
        Ok(())
    }

    fn handle_answer(&mut self, world: &mut World, id: CallId, call: OpenCall, answer: Answer) -> CheckOutcome {
        let (Some(pending), Answer::Reply(reply)) = (self.open.remove(&id), answer) else { return Ok(()) };
        let (host, is_leaving) = (call.host, world.hosts[call.host].leaving.is_some());
        let has_stopped = world.agent(host).is_none();
        let is_allowed_error = match &reply {
            Err(Error::Leaving) => is_leaving || has_stopped,
            Err(Error::JoinFailed(_) | Error::Invalid(_) | Error::NotAServer | Error::NoWan) | Ok(_) => false,
            Err(Error::Busy { what: Busy::Joins, .. }) => false,
            // The management token works only while a server can resolve it.
            Err(_) => exempts("pools/join-reply", world.hosts[host].config.acl.is_on()),
        };
        match pending {
            _ if is_allowed_error => {}
            Pending::Join(join) => {
                self.counts.joined += u64::from(reply.is_ok());
                self.counts.join_errors += u64::from(reply.is_err());
                let is_burst = self.flooded.contains(&host) || self.open.len() >= MAX_JOINS / 2;
                require!(
                    join.allows(world, &call, &reply, is_burst),
                    "pools/join-reply",
                    [Host(host)],
                    "{} answered {reply:?} to {join:?}",
                    name(host)
                );
            }
            // An agent that has left no longer changes its member lists.
            Pending::ForceLeave { .. } if is_leaving || has_stopped => {}
            Pending::ForceLeave { node, prune, before } => {
                self.check_force_leave(world, host, (&node, prune), &before, &reply)?;
            }
            Pending::Leave => require!(
                matches!(reply, Ok(Response::Done(true))),
                "pools/leave-succeeds",
                [Host(host)],
                "{} answered a request to leave the cluster with {reply:?}, expected success",
                name(host)
            ),
            Pending::Keyring => require!(
                !matches!(&reply, Ok(Response::Keyrings(rings)) if rings.iter().any(|ring| ring.error().is_none())),
                "pools/no-keyring-without-encryption",
                [Host(host)],
                "{} answered {reply:?} to a keyring request, although gossip is not encrypted",
                name(host)
            ),
        }
        Ok(())
    }

    fn handle_notice(&mut self, world: &mut World, host: usize, notice: &Notice) -> CheckOutcome {
        if let Notice::Pool(PoolEvent::Reaped { name }) | Notice::Wan(PoolEvent::Reaped { name }) = notice {
            self.reaped.insert((host, name.clone()));
        }
        let Some(wan) = world.agent(host).and_then(|agent| agent.wan()) else { return Ok(()) };
        match notice {
            // The last live member has nobody to announce its leave to.
            Notice::Wan(PoolEvent::Failed { .. } | PoolEvent::Left { .. }) if wan.live() <= 1 => {
                self.must_announce.remove(&host);
            }
            Notice::Left if self.must_announce.remove(&host) => {
                self.counts.left += 1;
                let status = wan.member(wan.name().as_str()).map(Member::status);
                require!(
                    status == Some(Status::Left),
                    "pools/leaves-wan",
                    [Host(host)],
                    "{} stopped while its status in the WAN pool was {status:?}, expected `Left`",
                    name(host)
                );
            }
            _ => {}
        }
        Ok(())
    }

    fn check_convergence(&mut self, _: &mut World) -> CheckOutcome {
        require!(self.open.is_empty(), "pools/requests-end", [], "some requests have no reply: {:?}", self.open);
        Ok(())
    }

    fn time_to_converge(&self, _: &World) -> Duration {
        Duration::from_secs(60)
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![("pools", self.counts.named())]
    }
}
