//! The services and checks that are registered with this agent, and the state of those checks. This module also
//! implements anti-entropy, which keeps the catalog in sync with the local registrations.
//!
//! [`Registrations`] is a state machine that does no I/O and does not depend on the rest of the agent.
//!
//! | input | method |
//! |---|---|
//! | a change by a client | [`Registrations::register_service`] and others. The change takes effect immediately. The method returns the state files to write in order ([`StateFileChange`]), and the client gets its response once they are on disk |
//! | the result of a check run | [`Registrations::handle_check_result`] |
//! | a reply from the servers | [`Registrations::handle_answer`] |
//! | confirmation that check states are on disk | [`Registrations::handle_states_persisted`] |
//! | time | [`Registrations::handle_timeout`] |
//! | the end of a batch of inputs | [`Registrations::close_batch`] |
//!
//! [`Registrations::poll_output`] returns the actions for the agent to perform.
//!
//! | file | subject |
//! |---|---|
//! | `definition.rs` | validation of definitions |
//! | `scripts.rs` | the script checks that the API accepts |
//! | `registry.rs` | the registered services and checks |
//! | `register.rs` | registration and deregistration |
//! | `ownership.rs` | repeated IDs, and checks that would change their owner |
//! | `update.rs`, `tag_edits.rs`, `tag_reads.rs` | updates of a service's tags, metadata and weights |
//! | `capacity.rs`, `size.rs`, `expansion.rs` | the limits on their number and memory |
//! | `maintenance.rs` | maintenance mode |
//! | `repeats.rs` | thresholds of consecutive results before a status changes |
//! | `evidence.rs` | the times at which passing results were observed |
//! | `reload.rs` | reloading the definitions in the configuration files |
//! | `restore.rs`, `persisted.rs` | state files, and restoring from them after a restart |
//! | `state_files.rs` | writing the states of TTL checks, with or without a sync |
//! | `change.rs`, `writer.rs` | the order in which definitions are stored, and retries after a full disk |
//! | `unreadable.rs` | checks whose files are damaged |
//! | `hidden.rs` | leftover services that the agent's token cannot read |
//! | `first_runs.rs`, `local_health.rs` | the first runs after a restart, and the reads that wait for them |
//! | `startup.rs` | the status of checks between a restart and their first results |
//! | `imported.rs` | registrations from a Consul agent |
//! | `state.rs` | check states: updates, results, expired TTLs and services that stay critical |
//! | `alias.rs`, `other_nodes.rs` | alias checks, which mirror the health of a service or node |
//! | `schedule.rs` | the times at which checks run and expire |
//! | `check_settings.rs` | the agent's settings for timeouts and output |
//! | `check_status.rs` | conversion of a check result into a status and output |
//! | `sync.rs`, `compare.rs`, `paging.rs`, `item.rs` | anti-entropy |
//! | `backoff.rs` | the early end of a backoff after a failure |
//! | `reports.rs` | the results of checks whose token is refused |
//! | `visibility.rs`, `waits.rs` | calls that wait until their changes are in the catalog |
//! | `tokens.rs` | the choice of ACL token for a service or check |

mod alias;
mod backoff;
mod capacity;
mod change;
mod check_settings;
mod check_status;
mod compare;
mod definition;
mod event;
mod evidence;
mod expansion;
mod first_runs;
mod hidden;
pub(crate) mod imported;
mod item;
mod local_health;
mod maintenance;
mod other_nodes;
mod ownership;
mod paging;
mod persisted;
mod register;
mod registry;
mod reload;
mod repeats;
mod reports;
mod restore;
mod schedule;
mod scripts;
mod size;
mod startup;
mod state;
mod state_files;
mod sync;
mod tag_edits;
mod tag_reads;
mod tokens;
mod unreadable;
mod update;
pub mod validation;
mod visibility;
mod waits;
mod writer;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;

pub(crate) use backoff::Obstacle;
pub(crate) use change::Change;
pub use definition::{check_definitions, judge, names_a_kind};
pub use event::RegistrationEvent;
pub(crate) use expansion::Expansion;
pub(crate) use maintenance::id_of as maintenance_id;
pub use maintenance::{NODE_MAINTENANCE, SERVICE_MAINTENANCE};
pub use persisted::StateFileChange;
pub use registry::{Counts, Origin};
pub(crate) use reports::Report;

use crate::api;
use crate::api::catalog::{Check, Node, Service};
use crate::config::{self, Config};
use crate::disk::file::FileName;
use crate::id::{CheckRunId, Term};
use crate::rng::Rng;
use crate::services::check_run::{CheckRun, CheckSettings};
use crate::time::Instant;
use capacity::Capacity;
use first_runs::FirstRuns;
use hidden::Hidden;
pub(crate) use hidden::count_services;
use other_nodes::OtherNodes;
use paging::Paging;
use registry::Registry;
use schedule::{Due, Schedule};
pub(crate) use startup::SYNCING_TAG;
use startup::Startup;
use state_files::StateFiles;
use sync::Sync;
pub(crate) use sync::is_transient;
use tokens::Tokens;
pub(crate) use update::CallerToken;
use writer::Writer;

/// An action that `Registrations` asks the agent to perform.
#[derive(Clone, Debug, PartialEq)]
pub enum RegistrationsOutput {
    /// Runs a check. The result goes to [`Registrations::handle_check_result`].
    RunCheck(CheckRun),
    /// Cancels a check run whose result is no longer needed.
    CancelCheck(CheckRunId),
    /// Sends a request to the servers. The reply goes to [`Registrations::handle_answer`].
    Ask {
        /// The number that identifies the request.
        number: u64,
        /// The ACL token for the request, or an empty string to use the agent's own token.
        token: String,
        /// The request.
        request: Box<api::Request>,
    },
    /// Persists check states. [`Registrations::handle_states_persisted`] confirms that they are on disk.
    PersistStates(Vec<StateFileChange>),
    /// Writes state files without confirmation.
    Persist(Vec<StateFileChange>),
    /// Reports an event to the operator.
    Tell(RegistrationEvent),
}

/// An action for the agent, including the actions that the closed [`RegistrationsOutput`] cannot express.
#[derive(Debug)]
pub(crate) enum InternalOutput {
    Public(RegistrationsOutput),
    /// Sends a report with the agent's token. The reply goes to [`Registrations::handle_answer`].
    Report {
        number: u64,
        report: Report,
    },
}

impl From<RegistrationsOutput> for InternalOutput {
    fn from(output: RegistrationsOutput) -> Self {
        Self::Public(output)
    }
}

/// The services and checks that are registered with this agent.
#[derive(Debug)]
pub struct Registrations {
    options: config::Local,
    check_settings: CheckSettings,
    /// The node's entry in the catalog.
    node: Node,
    /// The node's catalog row, as read by the last comparison with the catalog.
    catalog_node: Option<Arc<Node>>,
    tokens: Tokens,
    /// Whether ACL rules are enforced for agents, nodes and the agent's own services.
    enforces_rules: bool,
    registry: Registry,
    /// The IDs of the services that have changed since the agent last woke their watchers.
    changed_services: BTreeSet<String>,
    pub(crate) capacity: Capacity,
    paging: Paging,
    schedule: Schedule,
    sync: Sync,
    hidden: Hidden,
    rng: Rng,
    /// The IDs of the checks whose state files are out of date.
    unsaved_states: BTreeSet<String>,
    state_files: StateFiles,
    writer: Writer,
    /// The names of the unreadable files whose checks have not been identified.
    unreadable_checks: BTreeSet<FileName>,
    first_runs: FirstRuns,
    /// Whether the alias checks must be recomputed because their inputs may have changed.
    are_aliases_stale: bool,
    other_nodes: OtherNodes,
    /// Whether anti-entropy is paused.
    is_sync_paused: bool,
    startup: Startup,
    outputs: VecDeque<InternalOutput>,
}

impl Registrations {
    /// Restores the registrations from the configuration and the state files when the agent starts.
    #[must_use]
    pub fn new(config: &Config, files: &BTreeMap<FileName, Bytes>, rng: Rng, now: Instant) -> Self {
        let mut options = config.local.clone();
        options.time_of_day_at = now;
        let definitions = std::mem::take(&mut options.definitions);
        let mut local = Self {
            node: node(config),
            catalog_node: None,
            tokens: Tokens::default(),
            enforces_rules: config.acl.is_on() && config.acl.enforced.version_8,
            options,
            check_settings: CheckSettings::default(),
            registry: Registry::default(),
            changed_services: BTreeSet::new(),
            capacity: Capacity::default(),
            paging: Paging::default(),
            schedule: Schedule::default(),
            sync: Sync::new(now),
            hidden: Hidden::default(),
            rng,
            unsaved_states: BTreeSet::new(),
            state_files: StateFiles::default(),
            writer: Writer::default(),
            unreadable_checks: BTreeSet::new(),
            first_runs: FirstRuns::default(),
            are_aliases_stale: true,
            other_nodes: OtherNodes::default(),
            is_sync_paused: config.local.sync_interval.is_zero(),
            startup: Startup::new(&config.acl, files, now),
            outputs: VecDeque::new(),
        };
        local.tokens.update(&config.acl);
        let stored = local.restore(now, &definitions, files);
        local.resume_checks(now, &stored);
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

    /// Returns the checks of a service, or of the node if `service` is empty, ordered by ID.
    pub(crate) fn checks_of(&self, service: &str) -> impl Iterator<Item = &Check> {
        self.registry.checks_of(service).filter_map(|id| self.check(id))
    }

    /// Returns the IDs of the services that may have changed since the last call.
    pub(crate) fn take_changed_services(&mut self) -> BTreeSet<String> {
        std::mem::take(&mut self.changed_services)
    }

    /// Returns the number of services and checks.
    #[must_use]
    pub fn counts(&self) -> Counts {
        self.registry.counts()
    }

    /// Returns whether the catalog is known to match the registrations and no request is pending.
    #[must_use]
    pub fn is_in_sync(&self) -> bool {
        self.sync.is_settled()
    }

    /// Returns the error message if the catalog is out of sync because the servers rejected a request, and `None`
    /// otherwise.
    #[must_use]
    pub fn sync_failure(&self) -> Option<Arc<str>> {
        self.sync.failure()
    }

    /// Sets the number of agents in the cluster. Full comparisons with the catalog are less frequent in larger
    /// clusters.
    pub fn note_cluster(&mut self, agents: usize) {
        self.sync.note_cluster(agents);
    }

    /// Schedules an earlier retry of a failed sync. Called when a leader becomes known, or when a client agent finds a
    /// server.
    pub fn handle_new_leader(&mut self, now: Instant) {
        self.sync.handle_new_leader(now, &mut self.rng);
    }

    /// Records the term of the current leader.
    pub(crate) fn note_leader_term(&mut self, now: Instant, term: Term) {
        self.sync.note_leader_term(now, term, &mut self.rng);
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

    /// Returns the services whose ID matches `id`. IDs are compared case-insensitively, as in the catalog.
    pub(crate) fn services_like(&self, id: &str) -> impl Iterator<Item = &Service> {
        self.registry.services_like(id).map(|service| &service.entry)
    }

    /// Returns the checks whose ID matches `id`. IDs are compared case-insensitively, as in the catalog.
    pub(crate) fn checks_like(&self, id: &str) -> impl Iterator<Item = &Check> {
        self.registry.checks_like(id).map(|check| &check.entry)
    }

    /// Reloads the fallback tokens from the agent's ACL settings. A service or check uses a fallback token if it has no
    /// token of its own.
    pub(crate) fn follow_tokens(&mut self, acl: &config::Acl) {
        self.tokens.update(acl);
    }

    /// Schedules a comparison with the catalog, because a snapshot restore has replaced the catalog.
    pub(crate) fn handle_restore(&mut self, now: Instant) {
        self.sync.compare_soon(now, &mut self.rng);
    }

    /// Schedules a comparison with the catalog, because this agent has returned to the gossip pool.
    pub(crate) fn handle_readmission(&mut self, now: Instant) {
        self.sync.handle_readmission(now, &mut self.rng);
    }

    /// Handles a change of the agent's tokens.
    pub fn handle_new_token(&mut self, now: Instant) {
        self.sync.handle_new_token(now);
    }

    /// Replaces the node's metadata. If the metadata changed, schedules an immediate comparison with the catalog.
    pub fn set_node_meta(&mut self, now: Instant, meta: &api::catalog::Meta) {
        if self.node.meta != *meta {
            self.node.meta.clone_from(meta);
            self.sync.note_node(false);
            self.sync.handle_new_token(now);
        }
    }

    /// Pauses or resumes anti-entropy. The agent pauses anti-entropy before it leaves the cluster, and while it
    /// suspects that it is a clone of another agent.
    pub const fn set_silent(&mut self, silent: bool) {
        self.is_sync_paused = silent || self.options.sync_interval.is_zero();
    }

    /// Handles all scheduled events that are due.
    pub fn handle_timeout(&mut self, now: Instant) {
        while let Some(due) = self.schedule.pop_due(now) {
            match due {
                Due::Expiry(check) => self.expire(now, &check),
                Due::Run(check) => self.make_due(now, check),
                Due::FirstRuns => self.advance_first_runs(now),
                Due::RetryWrite => self.retry_write(),
                Due::RetryState => self.retry_state(now),
                Due::Output(check) => self.sync.touch(sync::Item::Check(check)),
                Due::RunTimeout(run) => self.time_out_run(now, run),
                Due::Reap => self.reap(now),
                Due::RemoteAliases => self.release_remote_aliases(),
            }
        }
    }

    /// Does the work that is deferred to the end of a batch of inputs: starts check runs, updates aliases, persists
    /// states and syncs the catalog.
    pub fn close_batch(&mut self, now: Instant) {
        self.advance_first_runs(now);
        self.start_check_runs(now);
        self.update_aliases(now);
        self.persist_states(now);
        if !self.is_sync_paused {
            self.sync_catalog(now);
            self.query_other_nodes(now);
            self.note_synced_checks();
        }
    }

    /// Returns the next deadline. Unless another input arrives first, call [`handle_timeout`](Self::handle_timeout) and
    /// [`close_batch`](Self::close_batch) at that time.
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
        // Callers of this method do not report the outcomes of writes.
        if let Some((number, files)) = self.poll_write() {
            self.writer.complete(number);
            return Some(RegistrationsOutput::Persist(files));
        }
        match self.poll_internal_output()? {
            InternalOutput::Public(output) => Some(output),
            InternalOutput::Report { .. } => unreachable!("only the agent enables reports, and it polls them itself"),
        }
    }

    /// Returns the next action, which may be a report. The caller takes the writes of definitions from
    /// [`poll_write`](Self::poll_write).
    pub(crate) fn poll_internal_output(&mut self) -> Option<InternalOutput> {
        self.outputs.pop_front()
    }

    fn notify(&mut self, event: RegistrationEvent) {
        self.outputs.push_back(RegistrationsOutput::Tell(event).into());
    }

    /// Checks the invariants, for tests and simulations.
    ///
    /// # Panics
    /// Panics if an invariant does not hold.
    pub fn assert_invariants(&self) {
        self.registry.assert_invariants();
        self.sync.assert_invariants();
        self.writer.assert_invariants();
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
