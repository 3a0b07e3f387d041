//! Registrations: the services and checks of this agent, their states, and the anti-entropy that keeps the catalog in
//! line with them.
//!
//! [`Registrations`] is a state machine without I/O that knows nothing of the agent around it.
//!
//! | input | method |
//! |---|---|
//! | a change by a client | [`Registrations::register_service`] and others. A change takes effect at once. It returns the state files to write ([`StateFileChange`]); the client gets its answer when they are on disk |
//! | the result of a check run | [`Registrations::handle_check_result`] |
//! | the reply of the servers | [`Registrations::handle_answer`] |
//! | states that are on disk | [`Registrations::handle_states_persisted`] |
//! | time | [`Registrations::handle_timeout`] |
//! | the end of a batch of inputs | [`Registrations::close_batch`] |
//!
//! [`Registrations::poll_output`] returns what the machine wants done.
//!
//! | file | subject |
//! |---|---|
//! | `definition.rs` | validation of definitions |
//! | `registry.rs` | the registered services and checks |
//! | `register.rs` | registration and deregistration |
//! | `maintenance.rs` | maintenance mode |
//! | `repeats.rs` | results that count only when they are repeated |
//! | `evidence.rs` | when a passing result was observed |
//! | `reload.rs` | new definitions in the configuration files |
//! | `restore.rs`, `persisted.rs` | state files, and what a restart takes from them |
//! | `state.rs` | states of checks: updates, results, expired TTLs, services that stay critical |
//! | `alias.rs`, `other_nodes.rs` | checks that have the health of something else |
//! | `schedule.rs` | when checks run and expire |
//! | `check_status.rs` | status and output that follow from a result |
//! | `sync.rs`, `compare.rs` | anti-entropy |
//! | `tokens.rs` | the token that acts for a service or check |

mod alias;
mod check_status;
mod compare;
mod definition;
mod event;
mod evidence;
mod maintenance;
mod other_nodes;
mod persisted;
mod register;
mod registry;
mod reload;
mod repeats;
mod restore;
mod schedule;
mod state;
mod sync;
mod tokens;
pub mod validation;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;

pub use definition::{check_definitions, judge, names_a_kind};
pub(crate) use definition::{mark_unprivileged, runs_program};
pub use event::RegistrationEvent;
pub(crate) use maintenance::id_of as maintenance_id;
pub use maintenance::{NODE_MAINTENANCE, SERVICE_MAINTENANCE};
pub use persisted::StateFileChange;
pub use registry::{Counts, Origin};

use crate::api;
use crate::api::catalog::{Check, Node, Service};
use crate::config::{self, Config};
use crate::disk::file::FileName;
use crate::id::CheckRunId;
use crate::rng::Rng;
use crate::services::check_run::CheckRun;
use crate::time::{Duration, Instant};
use other_nodes::OtherNodes;
use registry::Registry;
use schedule::{Due, Schedule};
use sync::Sync;
pub(crate) use sync::is_same_id;
use tokens::Tokens;

/// An action that the registrations ask of the agent around them.
#[derive(Clone, Debug, PartialEq)]
pub enum RegistrationsOutput {
    /// Runs a check. The result goes to [`Registrations::handle_check_result`].
    RunCheck(CheckRun),
    /// Ends a check run, whose result is not needed any more.
    CancelCheck(CheckRunId),
    /// Sends a request to the servers. The reply goes to [`Registrations::handle_answer`].
    Ask {
        /// Number of the request.
        number: u64,
        /// Token of the request; empty for the agent's own.
        token: String,
        /// The request.
        request: Box<api::Request>,
    },
    /// Writes the states of checks. [`Registrations::handle_states_persisted`] confirms that they are on disk.
    PersistStates(Vec<StateFileChange>),
    /// Writes state files without confirmation.
    Persist(Vec<StateFileChange>),
    /// Reports an event to the operator.
    Tell(RegistrationEvent),
}

/// Services and checks that are registered with this agent.
#[derive(Debug)]
pub struct Registrations {
    options: config::Local,
    /// The node's entry in the catalog.
    node: Node,
    /// The node's row as the last comparison has read it.
    catalog_node: Option<Arc<Node>>,
    tokens: Tokens,
    /// Whether rules for agents, nodes and the agent's own services are enforced.
    enforces_rules: bool,
    registry: Registry,
    schedule: Schedule,
    sync: Sync,
    rng: Rng,
    /// When the agent started, on its own clock and as time since 1970, if it knows that.
    started: Option<(Instant, Duration)>,
    /// IDs of the checks whose state files are out of date.
    unsaved_states: BTreeSet<String>,
    /// Whether state files are being written.
    is_persisting: bool,
    /// Whether anything has changed on which alias checks depend.
    are_aliases_stale: bool,
    other_nodes: OtherNodes,
    /// Whether anti-entropy is paused.
    is_sync_paused: bool,
    outputs: VecDeque<RegistrationsOutput>,
}

impl Registrations {
    /// Restores the registrations when an agent starts: from its configuration files, and from its state files.
    #[must_use]
    pub fn new(config: &Config, files: &BTreeMap<FileName, Bytes>, rng: Rng, now: Instant) -> Self {
        let mut options = config.local.clone();
        let definitions = std::mem::take(&mut options.definitions);
        let mut local = Self {
            node: node(config),
            catalog_node: None,
            tokens: Tokens::default(),
            enforces_rules: config.acl.is_on() && config.acl.enforced.version_8,
            started: options.time_of_day.map(|time| (now, time)),
            options,
            registry: Registry::default(),
            schedule: Schedule::default(),
            sync: Sync::new(now),
            rng,
            unsaved_states: BTreeSet::new(),
            is_persisting: false,
            are_aliases_stale: true,
            other_nodes: OtherNodes::default(),
            is_sync_paused: config.local.sync_interval.is_zero(),
            outputs: VecDeque::new(),
        };
        local.tokens.update(&config.acl);
        local.restore(now, &definitions, files);
        local
    }

    /// Returns the services, ordered by ID.
    pub fn services(&self) -> impl Iterator<Item = &Service> {
        self.registry.services().values().map(|service| &service.entry)
    }

    /// Returns the checks, ordered by ID.
    pub fn checks(&self) -> impl Iterator<Item = &Check> {
        self.registry.checks().values().map(|check| &check.entry)
    }

    /// Returns the number of services and checks.
    #[must_use]
    pub fn counts(&self) -> Counts {
        self.registry.counts()
    }

    /// Returns whether the catalog is known to agree with the registrations, and no request is open.
    #[must_use]
    pub fn is_in_sync(&self) -> bool {
        self.sync.is_settled()
    }

    /// Returns the cause of a refusal by the servers that keeps the catalog out of sync, if there is one.
    #[must_use]
    pub fn sync_failure(&self) -> Option<Arc<str>> {
        self.sync.failure()
    }

    /// Sets the number of agents in the cluster. The more there are, the less often each one compares everything.
    pub fn note_cluster(&mut self, agents: usize) {
        self.sync.note_cluster(agents);
    }

    /// Makes anti-entropy retry soon after a failure, as a leader is known again or, on a client agent, a server.
    pub fn handle_new_leader(&mut self, now: Instant) {
        self.sync.handle_new_leader(now, &mut self.rng);
    }

    /// Returns the service with this ID.
    #[must_use]
    pub fn service(&self, id: &str) -> Option<&Service> {
        self.registry.service(id).map(|service| &service.entry)
    }

    /// Returns the check with this ID.
    #[must_use]
    pub fn check(&self, id: &str) -> Option<&Check> {
        self.registry.check(id).map(|check| &check.entry)
    }

    /// Returns the services whose ID is the same for the catalog, which ignores case.
    pub(crate) fn services_like(&self, id: &str) -> impl Iterator<Item = &Service> {
        self.registry.services_like(id).map(|service| &service.entry)
    }

    /// Returns the checks whose ID is the same for the catalog, which ignores case.
    pub(crate) fn checks_like(&self, id: &str) -> impl Iterator<Item = &Check> {
        self.registry.checks_like(id).map(|check| &check.entry)
    }

    /// Takes the agent's current tokens, which stand in for services and checks that have none.
    pub(crate) fn follow_tokens(&mut self, acl: &config::Acl) {
        self.tokens.update(acl);
    }

    /// Schedules a comparison with the catalog, which a restore has replaced.
    pub(crate) fn handle_restore(&mut self, now: Instant) {
        self.sync.handle_restore(now, &mut self.rng);
    }

    /// Handles a change of the agent's tokens.
    pub fn handle_new_token(&mut self, now: Instant) {
        self.sync.handle_new_token(now);
    }

    /// Replaces the node's metadata, and compares with the catalog at once if it has changed.
    pub fn set_node_meta(&mut self, now: Instant, meta: &api::catalog::Meta) {
        if self.node.meta != *meta {
            self.node.meta.clone_from(meta);
            self.sync.note_node(false);
            self.sync.handle_new_token(now);
        }
    }

    /// Pauses or resumes anti-entropy. It pauses when the agent is about to leave, or may be a clone.
    pub const fn set_silent(&mut self, silent: bool) {
        self.is_sync_paused = silent || self.options.sync_interval.is_zero();
    }

    /// Does everything whose time has come.
    pub fn handle_timeout(&mut self, now: Instant) {
        while let Some(due) = self.schedule.pop_due(now) {
            match due {
                Due::Expiry(check) => self.expire(now, &check),
                Due::Run(check) => self.schedule.ready(check, now),
                Due::Output(check) => self.sync.touch(sync::Item::Check(check)),
                Due::RunTimeout(run) => self.time_out_run(now, run),
                Due::Reap => self.reap(now),
            }
        }
    }

    /// Takes the steps that all inputs of a batch lead to together.
    pub fn close_batch(&mut self, now: Instant) {
        self.start_check_runs(now);
        self.update_aliases(now);
        self.persist_states();
        if !self.is_sync_paused {
            self.sync_catalog(now);
            self.ask_about_other_nodes(now);
        }
    }

    /// Returns when to call [`handle_timeout`](Self::handle_timeout) and [`close_batch`](Self::close_batch) next if
    /// nothing else happens.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        let sync = self.sync.poll_timeout();
        let sync = self.other_nodes.poll_timeout().map_or(sync, |due| due.min(sync));
        match self.schedule.next() {
            due if self.is_sync_paused => due,
            Some(due) => Some(due.min(sync)),
            None => Some(sync),
        }
    }

    /// Returns the next action for the agent to carry out.
    pub fn poll_output(&mut self) -> Option<RegistrationsOutput> {
        self.outputs.pop_front()
    }

    fn notify(&mut self, event: RegistrationEvent) {
        self.outputs.push_back(RegistrationsOutput::Tell(event));
    }

    /// Returns the time since 1970, if the agent knows it.
    fn time_of_day(&self, now: Instant) -> Option<Duration> {
        self.started.map(|(started, time)| time + now.since(started))
    }

    /// Checks the invariants, for tests and simulations.
    ///
    /// # Panics
    /// If an invariant does not hold.
    pub fn assert_invariants(&self) {
        self.registry.assert_invariants();
        self.sync.assert_invariants();
    }
}

/// Returns the node's entry in the catalog.
fn node(config: &Config) -> Node {
    let address = config.gossip.address.ip();
    let wan = config.local.wan_address.unwrap_or(address);
    let addresses = [("lan", address), ("wan", wan)].into_iter();
    let addresses = addresses.flat_map(|(network, ip)| {
        [network.to_owned(), definition::family_tag(network, ip)].map(|tag| (tag, ip.to_string()))
    });
    Node {
        name: config.name.clone(),
        id: config.id.0.to_string(),
        address: address.to_string(),
        tagged_addresses: Some(addresses.collect()),
        meta: config.local.node_meta.clone(),
        ..Node::default()
    }
}
