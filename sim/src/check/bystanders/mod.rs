//! Compares the catalog and stale reads with the real state of the hosts.
//!
//! A *bystander* is an agent that has had loss-free links to a quorum and to the leader for one suspicion timeout. A quick
//! restart keeps that status. A machine that takes a dead machine's name has no node until the catalog shows the new ID.
//!
//! - No entry that is proposed while an agent is a bystander fails or removes its node or its healthy service, unless a
//!   client has written to that node. By the model, nothing else invalidates the node's sessions, and
//!   [`session_log`](super::session_log) checks that renewed sessions do not expire.
//! - A machine that boots up to 30 s late after a blackout keeps its node, unless another fault interferes.
//! - A server that is a bystander does not understate its staleness. It is exempt if it has reconnected while the log had
//!   no ID, until it has caught up.
//! - A client agent that is a bystander leaves a stale server.
//! - The leader reports a real failure within a second of gossip's verdict.

mod status;

use std::collections::{BTreeMap, BTreeSet};

use lictor_core::api::health::{CRITICAL, PASSING, SERF_CHECK_ID, SERF_FAILED};
use lictor_core::api::{Call, Consistency, ReadOptions, Request, agent, kv};
use lictor_core::case::without_case;
use lictor_core::gossip::Status;
use lictor_core::id::{CallId, Index, Term};
use lictor_core::store::Command;
use lictor_core::time::{Duration, Instant};
use lictor_model::State;

use super::catalog::written_nodes;
use super::{CheckOutcome, Checker};
use crate::require;
use crate::world::event_log::name;
use crate::world::event_log::text::span;
use crate::world::kernel::disturbances::Cause;
use crate::world::kernel::{Answer, OpenCall, World};
use crate::world::tally::exempts;
use status::Connections;

/// The ID of the service that is always healthy.
pub(crate) const SERVICE: &str = "bystander";

/// The ID of that service's check.
pub(crate) const CHECK: &str = "bystander-port";

/// The interval at which the links are sampled, apart from proposals.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(20);

/// How long a client's write to a node, or a restore, can affect what the node's agent and the leader propose.
const AFTERMATH: Duration = Duration::from_secs(15);

/// The longest time that a message from the leader takes on loss-free links, with a margin for clock drift.
const IN_TRANSIT: Duration = Duration::from_millis(500);

/// The staleness at which a server must lose its client agents.
const STALE: Duration = Duration::from_secs(2);

/// The time in which a client agent must leave a stale server.
const LEAVES_WITHIN: Duration = Duration::from_secs(5);

/// The time in which the leader must act on gossip's verdict, with a margin for clock drift and late timers.
const REPORTS_WITHIN: Duration = Duration::from_millis(1_100);

/// The further time for which a verdict may wait if the node has another ID than the accused agent.
const NEWCOMER_GRACE: Duration = Duration::from_millis(10_500);

/// The checker of the guarantees for bystanders.
#[derive(Debug, Default)]
pub(crate) struct Bystanders {
    connections: Connections,
    sampled: Instant,
    /// The hosts that were bystanders when each uncommitted entry was proposed.
    proposals: BTreeMap<(Index, Term), Vec<usize>>,
    /// The last entry that each leader has proposed, by term.
    proposed: BTreeMap<Term, Index>,
    /// The last committed entry that was checked.
    checked: Index,
    /// The last time at which a client wrote to each node, by lowercase name.
    written: BTreeMap<String, Instant>,
    /// The first and the last of the consecutive stale answers of each client agent.
    stale_answers: BTreeMap<usize, (Instant, Instant)>,
    /// The servers that were disconnected or restarted while the log had no ID, and have not caught up since.
    reconnected: BTreeSet<usize>,
    /// The delay of the duplicates that were in transit when each server started, until it has caught up. They are new to
    /// that server, and staleness counts from a message's arrival.
    duplicate_delays: BTreeMap<usize, Duration>,
    /// The state of the report about each host that is down.
    failures: BTreeMap<usize, Failure>,
}

#[derive(Clone, Copy, Debug)]
enum Failure {
    /// The leader of this term has been able to report the failure since this time.
    Known(Term, Instant),
    Reported,
}

fn is_passing(state: &State, node: &str, check: &str) -> bool {
    state.check(node, check).is_some_and(|check| check.status == PASSING)
}

/// Returns the time since the current leader committed its first entry. Until then, its commit index may be too low.
fn leader_age(world: &World) -> Duration {
    let start = world.leader().and_then(|leader| world.agent(leader)?.raft().term_start_index());
    let start = start.filter(|start| *start <= world.record.model.applied());
    start.map_or(Duration::ZERO, |start| world.now().since(world.record.committed_at(start)))
}

impl Bystanders {
    fn sample(&mut self, world: &World, leader: Option<usize>) {
        self.sampled = world.now();
        self.connections.sample(world, leader);
    }

    /// Records who is a bystander when a leader appends entries.
    fn note_proposals(&mut self, world: &World, host: usize) {
        let Some(raft) = world.agent(host).map(|agent| agent.raft()).filter(|raft| raft.is_leader()) else { return };
        let last = raft.log().last();
        let known = self.proposed.insert(last.term, last.index).unwrap_or(last.index);
        if known >= last.index {
            return;
        }
        self.sample(world, Some(host));
        let bystanders: Vec<usize> =
            (0..world.hosts.len()).filter(|host| self.connections.is_bystander(world, *host)).collect();
        if !bystanders.is_empty() {
            self.proposals.extend((known.0 + 1..=last.index.0).map(|at| ((Index(at), last.term), bystanders.clone())));
        }
    }

    /// Checks the entries that the step of `host` has committed.
    fn check_commits(&mut self, world: &World, host: usize) -> CheckOutcome {
        while self.checked < world.record.model.applied() {
            self.checked = self.checked.next();
            let term = world.agent(host).and_then(|agent| agent.raft().log().term(self.checked));
            let bystanders = term.and_then(|term| self.proposals.remove(&(self.checked, term)));
            let command = &world.record.model.step(self.checked).command;
            if !matches!(command, None | Some(Command::Kv(_))) {
                bystanders.into_iter().flatten().try_for_each(|host| self.check_entry(world, host))?;
                self.connections.note_catalog(world, self.checked);
            }
            if let Some(straggler) = self.connections.straggler(world) {
                self.check_late_boot(world, straggler)?;
            }
        }
        Ok(())
    }

    fn check_entry(&self, world: &World, host: usize) -> CheckOutcome {
        let model = &world.record.model;
        let index = self.checked;
        let before = model.at(index.prev());
        let is_inherited = self.connections.has_node_of_predecessor(world, before, host);
        let after = model.at(index);
        let node = &world.hosts[host].config.name;
        let is_recent = |at: Instant| world.now().since(at) < AFTERMATH;
        let command = &model.step(index).command;
        let is_verdict = matches!(command, Some(Command::Register(registration))
            if registration.checks.iter().any(|check| check.output == SERF_FAILED));
        let may_be_by_client = !is_verdict
            && (self.written.get(&*without_case(node)).copied().is_some_and(is_recent)
                || matches!(command, Some(Command::Txn(_)))
                || world.record.restored_at().is_some_and(is_recent));
        let rules = match world.is_calm_since(world.now()) {
            true => ["bystander/node-stays", "bystander/service-stays"],
            false => ["bystander/node-stays-during-faults", "bystander/service-stays-during-faults"],
        };
        for (rule, check) in rules.into_iter().zip([SERF_CHECK_ID, CHECK]) {
            // A client may remove the service at its agent.
            let stays = is_passing(after, node, check) || check == CHECK && after.check(node, check).is_none();
            if !is_passing(before, node, check) || exempts(rule, is_inherited || !stays && may_be_by_client) {
                continue;
            }
            require!(
                stays,
                rule,
                [Host(host), Entry(index)],
                "entry {index} fails or removes the check {check} of {}, which is healthy and has been connected to the \
                 cluster for a suspicion timeout",
                name(host)
            );
        }
        Ok(())
    }

    /// Checks that the last committed entry has spared a machine that is still in time after a blackout.
    fn check_late_boot(&self, world: &World, host: usize) -> CheckOutcome {
        let model = &world.record.model;
        let index = self.checked;
        let node = &world.hosts[host].config.name;
        let has_failed = model.at(index).check(node, SERF_CHECK_ID).is_some_and(|check| check.output == SERF_FAILED);
        require!(
            !has_failed
                || !is_passing(model.at(index.prev()), node, SERF_CHECK_ID)
                || exempts("bystander/late-boot", model.restores().contains(&index)),
            "bystander/late-boot",
            [Host(host), Entry(index)],
            "entry {index} fails {}, which may boot up to 30 s late after a blackout",
            name(host)
        );
        Ok(())
    }

    /// Records a disconnected or restarted server, if the log has no ID. Heartbeats then omit the leader's commit index.
    fn note_disconnection(&mut self, world: &World, host: usize) {
        let has_id = |leader: usize| world.agent(leader).is_some_and(|agent| agent.view().identity().log_id.is_some());
        if world.hosts[host].config.server && world.leader().is_some_and(|leader| !has_id(leader)) {
            self.reconnected.insert(host);
        }
    }

    /// Checks that a server has applied all entries that were committed before the time that its `LastContact` names.
    fn check_staleness(&mut self, world: &World, host: usize) -> CheckOutcome {
        let target = &world.hosts[host];
        let Some(agent) = world.agent(host).filter(|_| target.config.server) else { return Ok(()) };
        let missing = agent.store().index().next();
        if missing > world.record.model.applied() {
            self.reconnected.remove(&host);
            self.duplicate_delays.remove(&host);
            return Ok(());
        }
        let is_bystander = self.connections.is_bystander(world, host);
        if !is_bystander {
            self.note_disconnection(world, host);
        }

        let outdated_for = world.now().since(world.record.committed_at(missing)).min(leader_age(world));
        if outdated_for <= IN_TRANSIT || exempts("bystander/staleness-reported", !is_bystander) {
            return Ok(());
        }
        let read = ReadOptions { consistency: Consistency::Stale, index: Index(0), wait: None };
        let request = kv::Request::Get { key: "probe".into(), read };
        let call = Call { token: target.config.acl.master_token.clone(), ..Call::new(request) };
        let view = agent.view();
        let reply = view.answer(target.clock.local(world.now()), &call).and_then(Result::ok);
        let Some(meta) = reply.and_then(|mut response| response.meta_mut().copied()) else { return Ok(()) };
        if view.index() != agent.store().index() {
            return Ok(());
        }
        let in_transit = IN_TRANSIT + self.duplicate_delays.get(&host).copied().unwrap_or_default();
        require!(
            outdated_for <= meta.last_contact + meta.last_contact / 20 + in_transit
                || exempts("bystander/staleness-reported", self.reconnected.contains(&host)),
            "bystander/staleness-reported",
            [Host(host), Entry(missing)],
            "{} reports a last contact of {}, but it has lacked entry {missing} for {}",
            name(host),
            span(meta.last_contact),
            span(outdated_for)
        );
        Ok(())
    }

    /// Checks that the leader reports the failures that its gossip knows of.
    fn check_failures(&mut self, world: &World, leader: usize) -> CheckOutcome {
        const RULE: &str = "bystander/failure-reported";
        let Some(agent) = world.agent(leader) else { return Ok(()) };
        let now = world.now();
        let status = agent.raft_status();
        let is_able = self.connections.is_bystander(world, leader) && !world.hosts[leader].disk.is_limited();
        for (host, target) in world.hosts.iter().enumerate() {
            let node = &target.config.name;
            let is_failed = target.agent.is_none()
                && agent.gossip().member(node).is_some_and(|member| member.status() == Status::Failed);
            let is_unreported = agent.store().check(node, SERF_CHECK_ID).is_some_and(|check| check.status != CRITICAL);
            let has_other_id = || {
                let accused = agent.gossip().member(node).and_then(|member| member.id());
                agent.store().node(node).is_some_and(|stored| Some(stored.id.as_str()) != accused)
            };
            match self.failures.get(&host).copied() {
                _ if !is_failed => drop(self.failures.remove(&host)),
                Some(Failure::Reported) => {}
                _ if !is_unreported => drop(self.failures.insert(host, Failure::Reported)),
                _ if exempts(RULE, !is_able) => drop(self.failures.remove(&host)),
                // A suspended leader cannot send the pings that confirm a failure.
                Some(Failure::Known(_, since))
                    if exempts(RULE, world.is_host_disturbed(leader, &[Cause::Suspended], since)) =>
                {
                    self.failures.remove(&host);
                }
                // The leader proposes corrections only after its earlier ones are applied.
                _ if status.applied < status.last.index => {}
                Some(Failure::Known(term, since)) if term == status.term => require!(
                    now.since(since) <= REPORTS_WITHIN + if has_other_id() { NEWCOMER_GRACE } else { Duration::ZERO },
                    RULE,
                    [Host(leader), Host(host)],
                    "the leader {} has listed {} as failed for {}, but has not failed its node",
                    name(leader),
                    name(host),
                    span(now.since(since))
                ),
                _ => drop(self.failures.insert(host, Failure::Known(status.term, now))),
            }
        }
        Ok(())
    }

    fn note_request(&mut self, now: Instant, request: &Request) {
        let forced = match request {
            Request::Agent(agent::Request::ForceLeave { node, .. }) => Some(node.as_str()),
            _ => None,
        };
        self.written.extend(
            written_nodes(request).into_iter().chain(forced).map(|node| (without_case(node).into_owned(), now)),
        );
    }

    /// Checks that a client agent does not keep answering from a stale server.
    fn check_stale_answer(&mut self, world: &World, host: usize, staleness: Duration) -> CheckOutcome {
        let now = world.now();
        let has_current_server = leader_age(world) > LEAVES_WITHIN
            && self.connections.duration(now, host) > LEAVES_WITHIN
            && world.leader().is_some_and(|leader| world.belongs_to_cluster(host, leader));
        if staleness <= STALE || exempts("bystander/leaves-stale-server", !has_current_server) {
            self.stale_answers.remove(&host);
            return Ok(());
        }
        let (first, last) = self.stale_answers.entry(host).or_insert((now, now));
        if now.since(*last) > STALE {
            *first = now;
        }
        *last = now;
        require!(
            now.since(*first) <= LEAVES_WITHIN,
            "bystander/leaves-stale-server",
            [Host(host)],
            "{} has answered from a stale server for {}, although it can reach the leader",
            name(host),
            span(now.since(*first))
        );
        Ok(())
    }
}

impl Checker for Bystanders {
    fn handle_start(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        self.sample(world, world.leader());
        self.note_disconnection(world, host);
        self.duplicate_delays.insert(host, world.net.duplicate_delay(world.now()));
        self.check_commits(world, host)
    }

    fn handle_step(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        self.note_proposals(world, host);
        self.check_commits(world, host)?;
        if world.now().since(self.sampled) >= SAMPLE_INTERVAL {
            self.sample(world, world.leader());
        }
        if world.leader() == Some(host) { self.check_failures(world, host) } else { self.check_staleness(world, host) }
    }

    fn handle_request(&mut self, world: &mut World, _: usize, request: &Request) -> CheckOutcome {
        self.note_request(world.now(), request);
        Ok(())
    }

    fn handle_answer(&mut self, world: &mut World, _: CallId, call: &OpenCall, answer: &Answer) -> CheckOutcome {
        let request = &call.call.request;
        self.note_request(world.now(), request);
        let is_stale_read = request.read_options().is_some_and(|read| read.consistency == Consistency::Stale)
            && !matches!(request, Request::Acl(_) | Request::Cached(_))
            && call.call.datacenter.is_none()
            && call.remote.is_none();
        if let Answer::Reply(Ok(response)) = answer
            && is_stale_read
            && world.hosts[call.host].plan.client
            && let Some(meta) = response.clone().meta_mut()
        {
            self.check_stale_answer(world, call.host, meta.last_contact)?;
        }
        Ok(())
    }
}
