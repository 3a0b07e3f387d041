//! The bootstrap protocol. Servers use it to form a cluster once `bootstrap_expect` of them have found each other.
//!
//! The protocol must never produce two clusters, despite partitions, message loss and crashes. The server with the
//! lowest ID proposes an exact member list to each member. It bootstraps only once all members have promised to take
//! part. If two proposals have a server in common, the following rules ensure that at most one is carried out:
//!
//! - A server is bound by at most one promise, and persists the promise before sending it. The server takes part in no
//!   other bootstrap until the proposer withdraws, leaves the pool permanently, or is replaced by another server with
//!   the same name.
//! - A proposer withdraws a proposal only if it will never carry the proposal out, and then forgets the proposal. If
//!   the proposer crashes, its log shows whether it has bootstrapped the cluster. If it has not, the proposal is void,
//!   and the proposer answers any resent promise with a withdrawal.
//! - A server that has ever been part of a cluster declines all proposals. As long as the declining server is in the
//!   pool, the proposer waits to be added to that server's cluster.
//!
//! A gossip pool takes a moment to converge, so a proposer may not know all servers yet. A server therefore rejects a
//! proposal unless it includes every server that is visible in the pool. If the pool contains a failed server, the
//! others wait until that server returns or is forced to leave. The reason is that the failed server may hold the log
//! of an existing cluster.
//!
//! A server with a [bootstrap file](crate::recovery::bootstrap) advertises its snapshot in gossip. If there are such
//! servers, the one with the lowest ID proposes, and only if their snapshots are the same. They decline the proposal of
//! any server that lacks their snapshot, because that server may not have seen their tags yet.
//!
//! # Servers without a value
//!
//! A *passive* server has no `bootstrap_expect`. It may promise, but never proposes, so "the lowest ID" above refers to
//! the servers with a value. Passive servers form no cluster that they would not form with the proposer's value:
//!
//! 1. **The same members qualify.** The proposer needs its full count. A passive server checks that count again, and
//!    declines if it sees a second value. All other conditions for a promise are the same.
//! 2. **The choice of the proposer affects only progress.** Every member, in either role, is blank, is bound to one
//!    proposal, and sees no server outside that proposal. These conditions alone keep two clusters apart.
//! 3. **A server that would not take part with a value does not take part without one.** A server that has lost its
//!    log, or has Consul's raft files and no snapshot, looks passive in gossip. It declines like a member of a cluster.
//!    A server with `-bootstrap` also declines, although it is blank while it writes its first snapshot.
//! 4. **No snapshot is dropped.** A passive server with a snapshot promises only to a proposer with the same snapshot.
//!    If no such proposer exists, the servers with a value report that and wait.
//!
//! With or without values, a full count of blank servers that sees no other server founds a cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::past_promises::PastPromises;
use crate::agent::action::Action;
use crate::agent::context::Context;
use crate::agent::file_tasks::WhenDurable;
use crate::agent::raft_view::RaftView;
use crate::disk::file::{FileName, JobOutcome};
use crate::disk::state_file::{self, FOLDER};
use crate::gossip::{Gossip, Status};
use crate::id::{Index, PeerId};
use crate::identity::{Event, LOG_ID_TAG, LogId, PROMISE_FILE, SnapshotId};
use crate::io::{Notice, ServerEvent};
use crate::peers::rpc::{Body, BootstrapMessage};
use crate::peers::server_info::ServerInfo;
use crate::raft::Configuration;
use crate::rng::Rng;
use crate::time::Instant;

/// The gossip tag that names the snapshot in a server's bootstrap file.
pub(super) const SNAPSHOT_TAG: &str = "snapshot";

/// One server's state in the bootstrap protocol.
#[derive(Debug, Default)]
pub(super) struct Bootstrapper {
    /// This server's own proposal.
    proposal: Option<Proposal>,
    /// This server's promise to another proposer.
    promise: Option<Promise>,
    past_promises: PastPromises,
    /// The servers that belong or once belonged to a cluster, and whether each had a value or a snapshot when it declined.
    settled: BTreeMap<PeerId, bool>,
    /// Whether this server's disk shows that a cluster exists, although its log is blank.
    pub(super) must_rejoin: bool,
    /// Whether this server has reported that it declines for that reason.
    has_reported_rejoin: bool,
    /// The time of the next resend.
    next: Option<Instant>,
    /// The last reported reason for not bootstrapping.
    reported: Option<Wait>,
    /// The snapshot in this server's bootstrap file.
    pub(super) snapshot: Option<SnapshotId>,
    /// Whether this server has carried out its proposal. Raft stays blank until the first snapshot is durable.
    has_founded: bool,
}

#[derive(Debug)]
struct Proposal {
    number: u64,
    configuration: Configuration,
    /// The servers that have promised to take part.
    promised: BTreeSet<PeerId>,
}

/// A promise not to take part in any other bootstrap.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Promise {
    proposer: PeerId,
    /// The proposer's node name.
    name: String,
    number: u64,
    #[serde(skip)]
    is_durable: bool,
}

/// The reason why this server does not yet propose to bootstrap a cluster.
#[derive(Debug, PartialEq, Eq)]
enum Wait {
    /// The server waits silently, because the operator does not need to do anything.
    Quietly,
    /// The server cannot propose a bootstrap yet, and reports the reason to the operator with this event.
    Report(ServerEvent),
    /// Like `Report`, for a problem with the snapshots.
    Warn(Event),
}

/// The agent state that the bootstrap protocol needs.
pub(super) struct BootstrapContext<'a> {
    pub(super) agent: &'a mut Context,
    pub(super) raft: &'a RaftView<'a>,
    pub(super) gossip: &'a Gossip,
    pub(super) rng: &'a mut Rng,
}

impl BootstrapContext<'_> {
    /// Returns the servers in the pool, in any state.
    fn servers(&self) -> impl Iterator<Item = ServerInfo> + '_ {
        ServerInfo::all(self.gossip, &self.agent.config.datacenter)
    }

    /// Returns the snapshot that a server advertises.
    fn snapshot_of(&self, server: &ServerInfo) -> Option<&String> {
        self.gossip.member(server.name.as_str())?.tags.get(SNAPSHOT_TAG)
    }

    /// Returns whether the operator has given a server a value or a snapshot.
    fn is_prepared(&self, server: &ServerInfo) -> bool {
        server.expect > 0 || self.snapshot_of(server).is_some()
    }

    /// Returns the server that should propose. Fails if a server has a snapshot from which the cluster cannot start.
    fn proposer(&self) -> Result<Option<PeerId>, Wait> {
        let present = || self.servers().filter(|server| server.status != Status::Left);
        let candidates = present().filter(|server| server.expect > 0);
        let Some(holder) = self.first_with_snapshot()? else { return Ok(candidates.map(|server| server.id).min()) };

        let first = candidates.filter(|server| self.snapshot_of(server).is_some()).map(|server| server.id).min();
        first.map(Some).ok_or_else(|| Wait::Warn(Event::SnapshotWithoutProposer(holder.name.to_string())))
    }

    /// Returns the number of servers that a proposal must have, or `None` if this server takes part in no bootstrap.
    fn required_count(&self, proposer: &ServerInfo, present: &[ServerInfo]) -> Option<u32> {
        let config = &self.agent.config;
        if config.gossip.bootstrap_expect > 0 {
            return Some(config.gossip.bootstrap_expect);
        }

        let is_passive = config.server && config.bootstrap.is_none();
        let agrees = |server: &ServerInfo| !server.bootstrap && [0, proposer.expect].contains(&server.expect);
        (is_passive && proposer.expect > 0 && present.iter().all(agrees)).then_some(proposer.expect)
    }

    /// Returns the server with the lowest ID that has a snapshot. Fails unless all servers can start from that snapshot.
    fn first_with_snapshot(&self) -> Result<Option<ServerInfo>, Wait> {
        let present = || self.servers().filter(|server| server.status != Status::Left);
        let prepared = || present().filter_map(|server| Some((self.snapshot_of(&server)?, server)));
        let Some(first) = prepared().min_by_key(|(_, server)| server.id) else { return Ok(None) };
        if let Some(other) = prepared().find(|(snapshot, _)| *snapshot != first.0) {
            let [first, other] =
                [first, other].map(|(id, server)| format!("{} has {}", server.name, id.escape_debug()));
            return Err(Wait::Warn(Event::SnapshotsDiffer(first, other)));
        }
        Ok(Some(first.1))
    }

    fn send_to(&mut self, to: PeerId, address: SocketAddr, message: BootstrapMessage) {
        self.agent.send_to(to, address, Body::Bootstrap(message));
    }

    /// Returns whether this server is configured to bootstrap a cluster and has never belonged to one.
    fn may_bootstrap(&self) -> bool {
        self.agent.config.gossip.bootstrap_expect > 0 && self.raft.is_blank
    }
}

impl Bootstrapper {
    /// Restores the bootstrap state from disk. If this server had promised to take part in a bootstrap before it
    /// restarted, that promise remains binding.
    pub(super) fn recovered(files: &BTreeMap<FileName, Bytes>) -> Self {
        let file = files.get(&format!("{FOLDER}{PROMISE_FILE}")).map(|bytes| state_file::open::<Promise>(bytes));
        let unreadable = Promise { proposer: PeerId::default(), name: String::new(), number: 0, is_durable: true };
        let promise = file.map(|promise| match promise {
            Ok(promise) => Promise { is_durable: true, ..promise },
            // A corrupt promise is still binding, because having no cluster is better than having two.
            Err(_) => unreadable,
        });
        Self { promise, past_promises: PastPromises::recovered(files), ..Self::default() }
    }

    /// Returns the ID of the log that this server has promised to found. The number of a proposal is that ID.
    pub(super) fn promised_log(&self) -> Option<LogId> {
        self.promise.as_ref().map(|promise| LogId(promise.number))
    }

    /// Returns whether this blank server may enter a log as one of its founders. A past promise counts only while no
    /// other bootstrap relies on this server.
    pub(super) fn is_founder_of(&self, log: LogId) -> bool {
        let is_free = self.promise.is_none() && self.proposal.is_none() && !self.has_founded;
        self.promised_log() == Some(log) || is_free && !self.must_rejoin && self.past_promises.contains(log)
    }

    pub(super) const fn poll_timeout(&self) -> Option<Instant> {
        self.next
    }

    /// Advances the bootstrap, unless this server already belongs to a cluster.
    pub(super) fn poll(&mut self, cx: &mut BootstrapContext<'_>, pool_has_changed: bool) {
        if cx.raft.durable > Index(0) {
            self.past_promises.clear(cx.agent);
        }
        if self.has_founded || self.promise.is_none() && self.proposal.is_none() && !cx.may_bootstrap() {
            // A withdrawn proposal may have left a timer behind.
            self.next = None;
            return;
        }
        if !cx.raft.is_blank {
            return self.stop(cx);
        }
        if pool_has_changed {
            self.release_if_proposer_is_gone(cx);
            self.reconsider(cx);
        }
        if self.next.is_some_and(|due| due <= cx.agent.now) {
            self.next = None;
            self.reconsider(cx);
            self.send_unanswered(cx.agent, cx.gossip);
        }
        let waits = self.proposal.is_some() || self.promise.is_some();
        if waits && self.next.is_none() && cx.raft.is_blank {
            self.next = Some(cx.agent.now + cx.agent.config.raft.election_timeout);
        }
    }

    /// Stops trying to bootstrap a cluster. Called once this server belongs to one.
    fn stop(&mut self, cx: &mut BootstrapContext<'_>) {
        self.next = None;
        self.proposal = None;
        // The promise must be kept until the log has a durable entry.
        if self.promise.is_some() && cx.raft.durable > Index(0) {
            self.promise = None;
            cx.agent.delete_state(PROMISE_FILE);
        }
    }

    /// Returns the initial members that this server should propose, or the reason why it should not propose.
    fn first_members(&self, cx: &BootstrapContext<'_>) -> Result<Configuration, Wait> {
        let config = &cx.agent.config;
        let expect = config.gossip.bootstrap_expect;
        if self.has_founded || !cx.may_bootstrap() || self.promise.is_some() {
            return Err(Wait::Quietly);
        }
        let mut members = BTreeMap::new();
        for server in cx.servers().filter(|server| server.status != Status::Left) {
            let name = server.name.to_string();
            if server.bootstrap {
                return Err(Wait::Report(ServerEvent::BootstrapsAlone { name }));
            }
            let is_passive = server.expect == 0;
            if server.expect != expect && !is_passive {
                return Err(Wait::Report(ServerEvent::ExpectMismatch { name, expects: server.expect, we: expect }));
            }
            if self.settled.contains_key(&server.id) {
                return Err(Wait::Report(ServerEvent::AlreadyInCluster { name }));
            }
            if server.status == Status::Failed {
                // Do not suggest removing the failed server if a cluster is known to exist.
                let has_log = |other: &ServerInfo| {
                    cx.gossip.member(other.name.as_str()).is_some_and(|member| member.tags.contains_key(LOG_ID_TAG))
                };
                if let Some(other) = cx.servers().filter(|other| other.status == Status::Alive).find(has_log) {
                    return Err(Wait::Report(ServerEvent::AlreadyInCluster { name: other.name.to_string() }));
                }
                return Err(Wait::Report(ServerEvent::WaitingForFailed { name }));
            }
            let address = if server.id == config.id { config.address } else { server.address };
            let same = members.insert(server.id, address);
            if server.status == Status::Leaving || same.is_some() {
                return Err(Wait::Quietly);
            }
        }
        let are_enough = members.len() >= usize::try_from(expect).unwrap_or(usize::MAX);
        if !are_enough {
            let mut names: Vec<_> = cx.servers().map(|server| server.name.to_string()).collect();
            names.sort_unstable();
            let (found, names) = (members.len(), names.join(", "));
            return Err(Wait::Report(ServerEvent::WaitingForOthers { found, expects: expect, names }));
        }
        let is_proposer = cx.proposer()? == Some(config.id);
        if is_proposer { Ok(Configuration::new(members)) } else { Err(Wait::Quietly) }
    }

    /// Creates, replaces or withdraws this server's proposal, based on the current pool.
    fn reconsider(&mut self, cx: &mut BootstrapContext<'_>) {
        // A server that had to rejoin is asked again once the operator has prepared it for a new cluster.
        self.settled.retain(|id, was_prepared| {
            cx.servers().any(|server| server.id == *id && (*was_prepared || !cx.is_prepared(&server)))
        });
        match self.first_members(cx) {
            Ok(configuration) => {
                self.reported = None;
                if self.proposal.as_ref().is_some_and(|proposal| proposal.configuration == configuration) {
                    return;
                }
                self.withdraw(cx);
                let (number, promised) = (cx.rng.u64(), BTreeSet::from([cx.agent.config.id]));
                lictor_base::reached!("a server proposes to found a cluster");
                self.proposal = Some(Proposal { number, configuration, promised });
                self.send_unanswered(cx.agent, cx.gossip);
                self.maybe_bootstrap(cx);
            }
            Err(wait) => {
                self.withdraw(cx);
                match &wait {
                    Wait::Quietly => return,
                    _ if self.reported.as_ref() == Some(&wait) => {}
                    Wait::Report(event) => cx.agent.notify(Notice::Servers(event.clone())),
                    Wait::Warn(event) => cx.agent.warn(event.clone()),
                }
                self.reported = Some(wait);
            }
        }
    }

    /// Permanently withdraws this server's proposal.
    fn withdraw(&mut self, cx: &mut BootstrapContext<'_>) {
        let Some(Proposal { number, configuration, .. }) = self.proposal.take() else { return };
        for (id, address) in others(&configuration, cx.agent.config.id) {
            cx.send_to(id, address, BootstrapMessage::Withdrawn { number });
        }
    }

    /// Sends any bootstrap messages that still await an answer. If this server has proposed a cluster, sends the
    /// proposal to each server that has not promised to join. If this server has promised to join another server's
    /// cluster, resends that promise.
    fn send_unanswered(&self, cx: &mut Context, gossip: &Gossip) {
        if let Some(Proposal { number, configuration, promised }) = &self.proposal {
            let proposed = BootstrapMessage::Proposed { number: *number, configuration: configuration.clone() };
            for (id, address) in others(configuration, cx.config.id) {
                if !promised.contains(&id) {
                    cx.send_to(id, address, Body::Bootstrap(proposed.clone()));
                }
            }
        } else if let Some(Promise { proposer, number, is_durable: true, .. }) = self.promise {
            let address = ServerInfo::all(gossip, &cx.config.datacenter)
                .find(|server| server.id == proposer)
                .map(|server| server.address);
            if let Some(address) = address {
                cx.send_to(proposer, address, Body::Bootstrap(BootstrapMessage::Promised { number }));
            }
        }
    }

    /// Bootstraps the cluster if all members have promised to take part.
    fn maybe_bootstrap(&mut self, cx: &mut BootstrapContext<'_>) {
        let all = |proposal: &mut Proposal| proposal.promised.len() == proposal.configuration.servers.len();
        let Some(proposal) = self.proposal.take_if(all) else { return };
        cx.agent.act(Action::Bootstrap(proposal.configuration, LogId(proposal.number)));
        lictor_base::reached!("a server founds a cluster");
        self.has_founded = true;
        self.next = None;
    }

    /// Handles a bootstrap message from another server.
    pub(super) fn handle_message(
        &mut self,
        cx: &mut BootstrapContext<'_>,
        from: PeerId,
        address: SocketAddr,
        message: BootstrapMessage,
    ) {
        if self.has_founded && cx.raft.is_blank {
            // Only a crash decides whether the proposal is void, so no answer would be true yet.
            return;
        }
        match message {
            BootstrapMessage::Proposed { number, configuration } => {
                self.handle_proposal(cx, (from, address), number, &configuration);
            }
            BootstrapMessage::Promised { number } => match &mut self.proposal {
                Some(proposal) if proposal.number == number => {
                    if proposal.configuration.is_voter(from) {
                        proposal.promised.insert(from);
                    }
                    self.maybe_bootstrap(cx);
                }
                // This server's raft state is still blank, so the proposal with this number was not carried out and
                // never will be.
                _ if cx.raft.is_blank => cx.send_to(from, address, BootstrapMessage::Withdrawn { number }),
                _ => {}
            },
            BootstrapMessage::Declined { number, settled } => {
                if settled && self.proposal.as_ref().is_some_and(|proposal| proposal.number == number) {
                    self.settled.insert(from, cx.servers().any(|server| server.id == from && cx.is_prepared(&server)));
                    self.reconsider(cx);
                }
            }
            BootstrapMessage::Withdrawn { number } => {
                let is_withdrawn = |promise: &Promise| (promise.proposer, promise.number) == (from, number);
                if self.promise.as_ref().is_some_and(is_withdrawn) {
                    self.release(cx);
                }
            }
        }
    }

    /// Handles another server's proposal of the initial members.
    fn handle_proposal(
        &mut self,
        cx: &mut BootstrapContext<'_>,
        (from, address): (PeerId, SocketAddr),
        number: u64,
        configuration: &Configuration,
    ) {
        if self.must_rejoin && cx.raft.is_blank && !std::mem::replace(&mut self.has_reported_rejoin, true) {
            cx.agent.warn(Event::DeclinesBootstrap);
        }

        let settled = !cx.raft.is_blank || self.must_rejoin;
        let Some(name) = self.acceptable(cx, from, configuration).filter(|_| !settled) else {
            return cx.send_to(from, address, BootstrapMessage::Declined { number, settled });
        };
        match &self.promise {
            // Repeat the existing promise, because only the proposer knows which of its two proposals is newer. If the
            // proposer has withdrawn the promised proposal, it replies with a withdrawal and resends the other
            // proposal. Until then, the proposer may still rely on the promise.
            Some(Promise { is_durable: true, number, .. }) => {
                cx.send_to(from, address, BootstrapMessage::Promised { number: *number });
            }
            // The promise is still being persisted.
            Some(_) => {}
            None => {
                let promise = Promise { proposer: from, name, number, is_durable: false };
                cx.agent.write_state(PROMISE_FILE, &promise, WhenDurable::Promise(number));
                self.promise = Some(promise);
            }
        }
    }

    /// Checks whether this server can accept a proposal to bootstrap the cluster. If so, returns the name of the
    /// proposing server.
    fn acceptable(&self, cx: &BootstrapContext<'_>, proposer: PeerId, configuration: &Configuration) -> Option<String> {
        let config = &cx.agent.config;
        let is_free =
            self.proposal.is_none() && self.promise.as_ref().is_none_or(|promise| promise.proposer == proposer);
        let fits = configuration.is_voter(proposer) && configuration.is_voter(config.id);
        if !is_free || !fits {
            return None;
        }
        let here: Vec<ServerInfo> = cx.servers().filter(|server| server.status != Status::Left).collect();
        let all = here.iter().all(|server| configuration.is_voter(server.id));
        let proposer = here.iter().find(|server| all && server.id == proposer)?;
        let are_enough = configuration.voter_count() >= usize::try_from(cx.required_count(proposer, &here)?).ok()?;
        let has_snapshot = self.snapshot.is_none_or(|own| cx.snapshot_of(proposer) == Some(&own.to_string()));
        (are_enough && has_snapshot).then(|| proposer.name.to_string())
    }

    /// Handles the result of writing this server's bootstrap promise to disk. If the write succeeded, sends the promise
    /// to the server that proposed the bootstrap.
    pub(super) fn handle_persisted(&mut self, cx: &mut Context, gossip: &Gossip, number: u64, outcome: JobOutcome) {
        match &mut self.promise {
            Some(promise) if promise.number == number && outcome == JobOutcome::Done => {
                lictor_base::reached!("a server promises to found a cluster");
                promise.is_durable = true;
                self.send_unanswered(cx, gossip);
            }
            // The write failed and the promise was never sent, so it can be dropped.
            Some(promise) if promise.number == number => self.promise = None,
            _ => {}
        }
    }

    /// Cancels this server's promise to take part in a proposed bootstrap, if the proposing server has left or lost its
    /// disk.
    fn release_if_proposer_is_gone(&mut self, cx: &mut BootstrapContext<'_>) {
        let Some(Promise { proposer, name, .. }) = &self.promise else { return };
        let is_gone = cx.gossip.member(name).is_some_and(|member| {
            let server = ServerInfo::of(member, &cx.agent.config.datacenter);
            server.is_none_or(|server| server.id != *proposer || server.status == Status::Left)
        });
        if is_gone {
            self.release(cx);
        }
    }

    /// Deletes this server's persisted promise to take part in a bootstrap. Then checks whether this server should
    /// propose a bootstrap itself.
    fn release(&mut self, cx: &mut BootstrapContext<'_>) {
        if let Some(promise) = self.promise.take() {
            self.past_promises.add(cx.agent, LogId(promise.number));
        }
        cx.agent.delete_state(PROMISE_FILE);
        self.next = None;
        self.reconsider(cx);
    }
}

fn others(configuration: &Configuration, us: PeerId) -> Vec<(PeerId, SocketAddr)> {
    configuration.servers.iter().filter(|(id, _)| **id != us).map(|(id, server)| (*id, server.address)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agent::tests::driver::{Driver, config};
    use crate::config::Config;
    use crate::gossip::Transmit;
    use crate::id::Round;
    use crate::io::Input;
    use crate::raft::MessageKind;
    use crate::recovery::Recovered;

    /// Checks that a server clears its bootstrap timer when it joins an existing cluster. A withdrawn proposal can
    /// leave that timer running.
    #[test]
    fn server_that_joins_a_cluster_while_bootstrapping_has_no_timer_left() {
        let mut config = config(0);
        config.gossip.bootstrap_expect = 3;
        let mut server = Driver::start(config, Recovered::default());
        server.agent.membership.bootstrapper.next = Some(Instant::from_millis(500));

        server.now = Instant::from_millis(100);
        server.hear_raft(2, 3, MessageKind::Heartbeat { commit: Index(0), round: Round(1) });
        server.settle();
        server.now = Instant::from_millis(500);
        server.input(Input::Timeout);

        assert_eq!(server.agent.membership.bootstrapper.poll_timeout(), None, "it would be woken without end");
    }

    #[test]
    fn passive_server_promises_only_to_a_full_count_and_never_after_a_lost_log() {
        for (expect, must_rejoin, promises) in
            [(2, false, true), (3, false, false), (0, false, false), (2, true, false)]
        {
            let own = config(0);
            let mut proposer = Config::new(PeerId::numbered(2), "n2", "10.0.0.2:8300".parse().unwrap());
            proposer.gossip.bootstrap_expect = expect;
            let configuration = Configuration::new([(own.id, own.address), (proposer.id, proposer.address)]);
            let mut pool = crate::agent::membership::gossip(&proposer, Rng::seeded(1), Instant::ZERO);
            pool.join(Instant::ZERO, [own.gossip.address]);
            let Some(Transmit::Stream { bytes, .. }) = pool.poll_transmit() else { panic!("a join uses a stream") };

            let mut server = Driver::start(own, Recovered { must_rejoin, ..Recovered::default() });
            server.input(Input::Stream { from: proposer.gossip.address, bytes });
            server.hear(2, Body::Bootstrap(BootstrapMessage::Proposed { number: 7, configuration }));
            assert_eq!(server.agent.membership.promised_log().is_some(), promises, "{expect}, {must_rejoin}");
        }
    }

    #[test]
    fn past_promise_counts_only_for_its_log_and_on_a_free_server_with_all_its_data() {
        let files = BTreeMap::from([("agent/promised".to_owned(), state_file::seal(&vec![7_u64]).into())]);
        let free = || Bootstrapper::recovered(&files);
        assert!(free().is_founder_of(LogId(7)) && !free().is_founder_of(LogId(8)));

        let promise = Promise { proposer: PeerId::numbered(2), name: "n2".into(), number: 8, is_durable: true };
        for server in [
            Bootstrapper { promise: Some(promise), ..free() },
            Bootstrapper { has_founded: true, ..free() },
            Bootstrapper { must_rejoin: true, ..free() },
        ] {
            assert!(!server.is_founder_of(LogId(7)), "{server:?}");
        }
    }

    #[test]
    fn promise_format_matches_version_1() {
        state_file::assert_same::<Promise>(include_str!("../../../samples/state-1/founding.txt"));
    }
}
