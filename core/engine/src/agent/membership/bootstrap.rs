//! Servers that have found each other bootstrap a cluster, once there are as many as they were told to expect.
//!
//! This must never yield two clusters, despite partitions, losses and crashes. The server with the lowest ID proposes
//! the exact members to each of them, and bootstraps only once all have promised to take part. Two proposals that share
//! a server cannot both be carried out:
//!
//! - A server is bound by one promise at a time. It writes the promise to its disk before it sends it, and takes part in no
//!   other bootstrap until the proposer withdraws; or has left the pool for good, or been replaced by another of its name.
//! - A proposer withdraws only what it will never carry out: it forgets the proposal. If it crashes, it has either bootstrapped the
//!   cluster, and then its log says so; or its proposal is void, and it says that to whoever reminds it.
//! - A server that was ever part of a cluster promises nothing, and tells the proposer, which then waits to be
//!   added to that cluster, as long as that server is in its pool.
//!
//! As a pool takes a moment to come together, a server does not accept a proposal that leaves out a server which it
//! sees. A server that sees a failed one waits for it to come back, or to be declared gone: it may hold a cluster's
//! log.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::agent::action::Action;
use crate::agent::context::Context;
use crate::agent::file_tasks::WhenDurable;
use crate::agent::raft_view::RaftView;
use crate::disk::file::{FileName, JobOutcome};
use crate::disk::state_file::{self, FOLDER};
use crate::gossip::{Gossip, Status};
use crate::id::{Index, PeerId};
use crate::io::{Notice, ServerEvent};
use crate::peers::rpc::{Body, BootstrapMessage};
use crate::peers::server_info::ServerInfo;
use crate::raft::Configuration;
use crate::rng::Rng;
use crate::time::Instant;

/// The state file that holds a promise.
const FILE: &str = "founding";

/// Bootstraps a cluster together with others.
#[derive(Debug, Default)]
pub(super) struct Bootstrapper {
    /// Our own proposal.
    proposal: Option<Proposal>,
    /// Our promise to another proposer.
    promise: Option<Promise>,
    /// Servers that belong to a cluster, or once did.
    settled: BTreeSet<PeerId>,
    /// The time of the next resend.
    next: Option<Instant>,
    /// The obstacle that was last reported.
    reported: Option<ServerEvent>,
}

#[derive(Debug)]
struct Proposal {
    number: u64,
    configuration: Configuration,
    /// The servers that have promised to take part.
    promised: BTreeSet<PeerId>,
}

/// A promise to take part in no other bootstrap.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Promise {
    proposer: PeerId,
    /// The proposer's node name.
    name: String,
    number: u64,
    #[serde(skip)]
    is_durable: bool,
}

/// The reason why nothing is proposed.
#[derive(Debug, PartialEq, Eq)]
enum Wait {
    /// One that resolves itself.
    Quietly,
    /// One that the operator should know.
    Report(ServerEvent),
}

/// The surroundings of a bootstrap.
pub(super) struct BootstrapContext<'a> {
    pub(super) agent: &'a mut Context,
    pub(super) raft: &'a RaftView<'a>,
    pub(super) gossip: &'a Gossip,
    pub(super) rng: &'a mut Rng,
}

impl BootstrapContext<'_> {
    /// Returns the servers in the pool, whatever has become of them.
    fn servers(&self) -> impl Iterator<Item = ServerInfo> + '_ {
        ServerInfo::all(self.gossip, &self.agent.config.datacenter)
    }

    fn send_to(&mut self, to: PeerId, address: SocketAddr, message: BootstrapMessage) {
        self.agent.send_to(to, address, Body::Bootstrap(message));
    }

    /// Returns whether we are to bootstrap a cluster, and belong to none.
    fn may_bootstrap(&self) -> bool {
        self.agent.config.gossip.bootstrap_expect > 0 && self.raft.is_blank
    }
}

impl Bootstrapper {
    /// Restores the promise of the previous run, if there is one.
    pub(super) fn recovered(files: &BTreeMap<FileName, Bytes>) -> Self {
        let file = files.get(&format!("{FOLDER}{FILE}")).map(|bytes| state_file::open::<Promise>(bytes));
        let unreadable = Promise { proposer: PeerId::default(), name: String::new(), number: 0, is_durable: true };
        let promise = file.map(|promise| match promise {
            Ok(promise) => Promise { is_durable: true, ..promise },
            // A damaged promise still binds: better no cluster than two.
            Err(_) => unreadable,
        });
        Self { promise, ..Self::default() }
    }

    pub(super) const fn poll_timeout(&self) -> Option<Instant> {
        self.next
    }

    /// Advances the bootstrap, unless this server belongs to a cluster.
    pub(super) fn poll(&mut self, cx: &mut BootstrapContext<'_>, pool_has_changed: bool) {
        if self.promise.is_none() && self.proposal.is_none() && !cx.may_bootstrap() {
            // A proposal that was withdrawn may have left a timer.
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

    /// Stops, as we belong to a cluster.
    fn stop(&mut self, cx: &mut BootstrapContext<'_>) {
        self.next = None;
        self.proposal = None;
        // The promise must stay until the log has an entry.
        if self.promise.is_some() && cx.raft.last_index > Index(0) {
            self.promise = None;
            cx.agent.delete_state(FILE);
        }
    }

    /// Returns the members that a cluster is to begin with, as far as we see, with us as the proposer.
    fn first_members(&self, cx: &BootstrapContext<'_>) -> Result<Configuration, Wait> {
        let config = &cx.agent.config;
        let expect = config.gossip.bootstrap_expect;
        if !cx.may_bootstrap() || self.promise.is_some() {
            return Err(Wait::Quietly);
        }
        let mut members = BTreeMap::new();
        for server in cx.servers().filter(|server| server.status != Status::Left) {
            let name = server.name.to_string();
            if server.bootstrap {
                return Err(Wait::Report(ServerEvent::BootstrapsAlone { name }));
            }
            if server.expect != expect {
                return Err(Wait::Report(ServerEvent::ExpectMismatch { name, expects: server.expect, we: expect }));
            }
            if self.settled.contains(&server.id) {
                return Err(Wait::Report(ServerEvent::AlreadyInCluster { name }));
            }
            if server.status == Status::Failed {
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
        let are_we_first = members.keys().next() == Some(&config.id);
        if are_we_first { Ok(Configuration::new(members)) } else { Err(Wait::Quietly) }
    }

    /// Makes, replaces or withdraws this server's proposal, according to the pool.
    fn reconsider(&mut self, cx: &mut BootstrapContext<'_>) {
        let present: BTreeSet<PeerId> = cx.servers().map(|server| server.id).collect();
        self.settled.retain(|id| present.contains(id));
        match self.first_members(cx) {
            Ok(configuration) => {
                self.reported = None;
                if self.proposal.as_ref().is_some_and(|proposal| proposal.configuration == configuration) {
                    return;
                }
                self.withdraw(cx);
                let (number, promised) = (cx.rng.u64(), BTreeSet::from([cx.agent.config.id]));
                self.proposal = Some(Proposal { number, configuration, promised });
                self.send_unanswered(cx.agent, cx.gossip);
                self.maybe_bootstrap(cx);
            }
            Err(wait) => {
                self.withdraw(cx);
                let Wait::Report(event) = wait else { return };
                if self.reported.as_ref() != Some(&event) {
                    self.reported = Some(event.clone());
                    cx.agent.notify(Notice::Servers(event));
                }
            }
        }
    }

    /// Withdraws this server's proposal for good.
    fn withdraw(&mut self, cx: &mut BootstrapContext<'_>) {
        let Some(Proposal { number, configuration, .. }) = self.proposal.take() else { return };
        for (id, address) in others(&configuration, cx.agent.config.id) {
            cx.send_to(id, address, BootstrapMessage::Withdrawn { number });
        }
    }

    /// Sends the proposal or the promise that is still unanswered.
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

    /// Bootstraps the cluster if all have promised to take part.
    fn maybe_bootstrap(&mut self, cx: &mut BootstrapContext<'_>) {
        let all = |proposal: &mut Proposal| proposal.promised.len() == proposal.configuration.servers.len();
        let Some(proposal) = self.proposal.take_if(all) else { return };
        cx.agent.act(Action::Bootstrap(proposal.configuration));
        self.next = None;
    }

    /// Handles another server's message about bootstrapping a cluster.
    pub(super) fn handle_message(
        &mut self,
        cx: &mut BootstrapContext<'_>,
        from: PeerId,
        address: SocketAddr,
        message: BootstrapMessage,
    ) {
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
                // Raft is blank, so that proposal was not carried out, and never will be.
                _ if cx.raft.is_blank => cx.send_to(from, address, BootstrapMessage::Withdrawn { number }),
                _ => {}
            },
            BootstrapMessage::Declined { number, settled } => {
                if settled && self.proposal.as_ref().is_some_and(|proposal| proposal.number == number) {
                    self.settled.insert(from);
                    self.reconsider(cx);
                }
            }
            BootstrapMessage::Withdrawn { number } => {
                let is_meant = |promise: &mut Promise| (promise.proposer, promise.number) == (from, number);
                if self.promise.take_if(is_meant).is_some() {
                    self.release(cx);
                }
            }
        }
    }

    /// Handles another server's proposal of a cluster's members.
    fn handle_proposal(
        &mut self,
        cx: &mut BootstrapContext<'_>,
        (from, address): (PeerId, SocketAddr),
        number: u64,
        configuration: &Configuration,
    ) {
        let settled = !cx.raft.is_blank;
        let Some(name) = self.acceptable(cx, from, configuration).filter(|_| !settled) else {
            return cx.send_to(from, address, BootstrapMessage::Declined { number, settled });
        };
        match &self.promise {
            // Which of two proposals is the later, only the proposer knows: if it has withdrawn this one, it says so,
            // and makes the other once more. Until then it may count on us.
            Some(Promise { is_durable: true, number, .. }) => {
                cx.send_to(from, address, BootstrapMessage::Promised { number: *number });
            }
            // It is being written.
            Some(_) => {}
            None => {
                let promise = Promise { proposer: from, name, number, is_durable: false };
                cx.agent.write_state(FILE, &promise, WhenDurable::Promise(number));
                self.promise = Some(promise);
            }
        }
    }

    /// Returns the proposer's name, if we can accept its proposal.
    fn acceptable(&self, cx: &BootstrapContext<'_>, proposer: PeerId, configuration: &Configuration) -> Option<String> {
        let config = &cx.agent.config;
        let expect = usize::try_from(config.gossip.bootstrap_expect).unwrap_or(usize::MAX);
        let is_free =
            self.proposal.is_none() && self.promise.as_ref().is_none_or(|promise| promise.proposer == proposer);
        let fits = expect > 0
            && configuration.voter_count() >= expect
            && configuration.is_voter(proposer)
            && configuration.is_voter(config.id);
        if !is_free || !fits {
            return None;
        }
        let here: Vec<ServerInfo> = cx.servers().filter(|server| server.status != Status::Left).collect();
        let all = here.iter().all(|server| configuration.is_voter(server.id));
        here.into_iter().find(|server| all && server.id == proposer).map(|server| server.name.to_string())
    }

    /// Handles the end of a write: our promise is on the disk, or found no room there.
    pub(super) fn handle_persisted(&mut self, cx: &mut Context, gossip: &Gossip, number: u64, outcome: JobOutcome) {
        match &mut self.promise {
            Some(promise) if promise.number == number && outcome == JobOutcome::Done => {
                promise.is_durable = true;
                self.send_unanswered(cx, gossip);
            }
            // No server was told of it.
            Some(promise) if promise.number == number => self.promise = None,
            _ => {}
        }
    }

    /// Releases the promise if its proposer has left or lost its disk.
    fn release_if_proposer_is_gone(&mut self, cx: &mut BootstrapContext<'_>) {
        let Some(Promise { proposer, name, .. }) = &self.promise else { return };
        let is_gone = cx.gossip.member(name).is_some_and(|member| {
            let server = ServerInfo::of(member, &cx.agent.config.datacenter);
            server.is_none_or(|server| server.id != *proposer || server.status == Status::Left)
        });
        if is_gone {
            self.promise = None;
            self.release(cx);
        }
    }

    /// Deletes the promise, and considers a proposal of this server's own.
    fn release(&mut self, cx: &mut BootstrapContext<'_>) {
        cx.agent.delete_state(FILE);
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
    use crate::agent::Agent;
    use crate::config::Config;
    use crate::id::{Index, Round, Term};
    use crate::io::Input;
    use crate::peers::rpc::Envelope;
    use crate::peers::wire;
    use crate::raft::{Message, MessageKind};
    use crate::recovery::Recovered;

    /// A proposal may be withdrawn again, and leaves a timer behind.
    #[test]
    fn server_that_joins_a_cluster_while_bootstrapping_has_no_timer_left() {
        let mut config = Config::new(PeerId::numbered(1), "n1", "10.0.0.1:8300".parse().unwrap());
        config.gossip.bootstrap_expect = 3;
        let mut agent = Agent::new(config, 1, Recovered::default(), Instant::ZERO);
        agent.membership.bootstrapper.next = Some(Instant::from_millis(500));
        let kind = MessageKind::Heartbeat { commit: Index(0), round: Round(1) };
        let heartbeat = Envelope {
            from: PeerId::numbered(2),
            to: PeerId::numbered(1),
            address: "10.0.0.2:8300".parse().unwrap(),
            cluster: wire::cluster_tag("dc1"),
            body: Body::Raft(Message { term: Term(3), kind }),
            knows: crate::protocol::Protocol::default(),
            reads: crate::protocol::Protocol::default(),
        };
        agent.handle_input(Instant::from_millis(100), Input::Message(heartbeat));
        while agent.poll_output().is_some() {}
        agent.handle_input(Instant::from_millis(500), Input::Timeout);
        while agent.poll_output().is_some() {}
        assert_eq!(agent.membership.bootstrapper.poll_timeout(), None, "it would be woken without end");
    }

    #[test]
    fn promise_is_that_of_version_1() {
        state_file::assert_same::<Promise>(include_str!("../../../samples/state-1/founding.txt"));
    }
}
