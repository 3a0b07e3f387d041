//! A test fixture that runs `Registrations` without an agent. A map replaces the disk, a local store replaces the
//! servers' catalog, and the test supplies the results of check runs.

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;

use bytes::Bytes;
use lictor_core::api::agent::{CheckDefinition, ServiceDefinition};
use lictor_core::api::catalog::{Check, Deregistration, Node, NodeServices, Registration, Service};
use lictor_core::api::{Error, Read, Reply, Request, Response, catalog, health};
use lictor_core::check_run::{CheckResult, CheckRun};
use lictor_core::config::Config;
use lictor_core::id::{CheckRunId, Index, PeerId};
use lictor_core::registrations::{RegistrationEvent, Registrations, RegistrationsOutput, StateFileChange};
use lictor_core::rng::Rng;
use lictor_core::state_file::FOLDER;
use lictor_core::store::{Command, Store, StoreQuery};
use lictor_core::time::{Duration, Instant};

pub(crate) const NODE: &str = "foobar";

pub(crate) struct Bench {
    pub(crate) local: Registrations,
    pub(crate) config: Config,
    pub(crate) now: Instant,
    pub(crate) store: Store,
    pub(crate) files: BTreeMap<String, Bytes>,
    pub(crate) check_runs: Vec<CheckRun>,
    pub(crate) cancelled: Vec<CheckRunId>,
    pub(crate) events: Vec<RegistrationEvent>,
    /// The calls to the servers that have not been answered yet.
    pub(crate) open: Vec<(u64, Request)>,
    /// All calls that were made to the servers.
    pub(crate) requests: Vec<Request>,
    /// Whether the fixture answers calls immediately. If false, the test must answer them.
    pub(crate) auto_reply: bool,
    /// The error with which the servers answer every call, if any.
    pub(crate) outage: Option<Error>,
    /// Whether check statuses are persisted immediately.
    pub(crate) persists_statuses: bool,
    index: u64,
    seed: u64,
}

pub(crate) fn config() -> Config {
    Config::new(PeerId::numbered(1), NODE, "10.0.0.1:8300".parse().unwrap())
}

impl Bench {
    pub(crate) fn new() -> Self {
        Self::with(config())
    }

    pub(crate) fn with(config: Config) -> Self {
        let mut bench = Self::stopped(config);
        bench.settle();
        bench
    }

    /// Creates a fixture whose initial outputs have not been processed yet.
    pub(crate) fn stopped(config: Config) -> Self {
        let now = Instant::from_millis(1_000);
        Self {
            local: Registrations::new(&config, &BTreeMap::new(), Rng::seeded(7), now),
            config,
            now,
            store: Store::default(),
            files: BTreeMap::new(),
            check_runs: Vec::new(),
            cancelled: Vec::new(),
            events: Vec::new(),
            open: Vec::new(),
            requests: Vec::new(),
            auto_reply: true,
            outage: None,
            persists_statuses: true,
            index: 0,
            seed: 7,
        }
    }

    /// Simulates a crash, and restarts from the persisted files.
    pub(crate) fn restart(&mut self) {
        self.seed += 1;
        self.open.clear();
        self.check_runs.clear();
        self.cancelled.clear();
        self.local = Registrations::new(&self.config, &self.files, Rng::seeded(self.seed), self.now);
        self.settle();
    }

    fn write(&mut self, changes: Vec<StateFileChange>) {
        for StateFileChange { name, content } in changes {
            let file = format!("{FOLDER}{name}");
            match content {
                Some(bytes) => drop(self.files.insert(file, bytes.into())),
                None => drop(self.files.remove(&file)),
            }
        }
    }

    /// Makes a change, persists it, and processes the resulting outputs.
    pub(crate) fn call(
        &mut self,
        change: impl FnOnce(&mut Registrations, Instant) -> Result<Vec<StateFileChange>, Error>,
    ) -> Result<(), Error> {
        let changed = change(&mut self.local, self.now);
        let done = changed.map(|changes| self.write(changes));
        self.settle();
        done
    }

    pub(crate) fn register(&mut self, definition: &ServiceDefinition) {
        self.call(|local, now| local.register_service(now, definition)).unwrap();
    }

    pub(crate) fn register_check(&mut self, definition: &CheckDefinition) -> Result<(), Error> {
        self.call(|local, now| local.register_check(now, definition))
    }

    pub(crate) fn update_check(&mut self, id: &str, status: &str, output: &str) -> Result<(), Error> {
        let done = self.local.update_check(self.now, id, status, output.to_owned());
        self.settle();
        done
    }

    pub(crate) fn finish_run(&mut self, run: CheckRunId, finding: CheckResult) {
        self.local.handle_check_result(self.now, run, finding);
        self.settle();
    }

    /// Processes all outputs.
    pub(crate) fn settle(&mut self) {
        loop {
            self.local.close_batch(self.now);
            self.local.assert_invariants();
            while let Some(output) = self.local.poll_output() {
                match output {
                    RegistrationsOutput::RunCheck(run) => self.check_runs.push(run),
                    RegistrationsOutput::CancelCheck(run) => self.cancelled.push(run),
                    RegistrationsOutput::Ask { number, request, .. } => {
                        self.requests.push((*request).clone());
                        self.open.push((number, *request));
                    }
                    RegistrationsOutput::PersistStates(changes) => {
                        if self.persists_statuses {
                            self.write(changes);
                            self.local.handle_states_persisted();
                        }
                    }
                    RegistrationsOutput::Persist(changes) => self.write(changes),
                    RegistrationsOutput::Tell(event) => self.events.push(event),
                }
            }
            if !self.auto_reply || self.open.is_empty() {
                return;
            }
            for (number, request) in mem::take(&mut self.open) {
                let reply = self.answer(&request);
                self.local.handle_answer(self.now, number, reply);
            }
        }
    }

    /// Returns the servers' answer to a call.
    pub(crate) fn answer(&mut self, request: &Request) -> Reply {
        if let Some(error) = &self.outage {
            return Err(error.clone());
        }
        match request {
            Request::Catalog(catalog::Request::Register(registration)) => {
                self.apply(Command::Register(registration.clone()))
            }
            Request::Catalog(catalog::Request::Deregister(deregistration)) => {
                self.apply(Command::Deregister(deregistration.clone()))
            }
            request => self.store.read(StoreQuery::of(request).expect("a read")).expect("an answer").reply,
        }
    }

    pub(crate) fn apply(&mut self, command: Command) -> Reply {
        self.index += 1;
        self.store.apply(Index(self.index), command).response
    }

    /// Advances the clock, and handles the timeouts that become due.
    pub(crate) fn wait(&mut self, wait: Duration) {
        let until = self.now + wait;
        let mut steps = 0;
        while let Some(due) = self.local.poll_timeout().filter(|due| *due <= until) {
            self.now = self.now.max(due);
            self.local.handle_timeout(self.now);
            self.settle();
            steps += 1;
            assert!(steps < 100_000, "timeouts fire endlessly at {}", self.now);
        }
        self.now = until;
    }

    /// Returns the node and its services from the catalog.
    pub(crate) fn node(&self) -> Option<NodeServices> {
        let request = catalog::Request::Node { name: NODE.to_owned(), read: Default::default() }.into();
        match self.store.read(StoreQuery::of(&request).unwrap()).unwrap().reply {
            Ok(Response::NodeServices(Read { value: node, .. })) => node,
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn catalog_services(&self) -> Vec<Arc<Service>> {
        self.node().map_or_default(|node| node.services)
    }

    pub(crate) fn catalog_checks(&self) -> Vec<Arc<Check>> {
        let request = health::Request::Node { name: NODE.to_owned(), read: Default::default() }.into();
        match self.store.read(StoreQuery::of(&request).unwrap()).unwrap().reply {
            Ok(Response::Checks(Read { value: checks, .. })) => checks,
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn catalog_check(&self, id: &str) -> Option<Arc<Check>> {
        self.catalog_checks().into_iter().find(|check| check.id == id)
    }

    /// Registers a service or checks directly in the catalog, bypassing the agent.
    pub(crate) fn register_foreign(&mut self, service: Option<Service>, checks: Vec<Check>) {
        let node = Node { name: NODE.to_owned(), address: "10.0.0.1".to_owned(), ..Node::default() };
        let registration = Registration { node, service, checks };
        self.apply(Command::Register(Box::new(registration))).unwrap();
    }

    /// Deregisters a service or check directly in the catalog, bypassing the agent. Deregisters the whole node if both
    /// IDs are empty.
    pub(crate) fn deregister_foreign(&mut self, service: &str, check: &str) {
        let (node, service_id, check_id) = (NODE.to_owned(), service.to_owned(), check.to_owned());
        self.apply(Command::Deregister(Deregistration { node, service_id, check_id })).unwrap();
    }

    pub(crate) fn status(&self, id: &str) -> (String, String) {
        let check = self.local.checks().find(|check| check.id == id).unwrap_or_else(|| panic!("no check {id}"));
        (check.status.clone(), check.output.clone())
    }

    pub(crate) fn check_ids(&self) -> Vec<String> {
        self.local.checks().map(|check| check.id.clone()).collect()
    }

    pub(crate) fn service_ids(&self) -> Vec<String> {
        self.local.services().map(|service| service.id.clone()).collect()
    }

    /// Asserts that the node's catalog entries match the agent's registrations. Entries that the servers manage are
    /// ignored.
    pub(crate) fn assert_agreement(&self) {
        let node = self.node().expect("the node is in the catalog").node;
        assert_eq!(node.tagged_addresses.as_ref().map(|kinds| kinds["lan"].as_str()), Some("10.0.0.1"));
        assert_eq!(node.id, self.config.id.0.to_string());
        let bare = |service: &Service| Service {
            tags: Some(service.tags.clone().unwrap_or_default()),
            create_index: Index(0),
            modify_index: Index(0),
            ..service.clone()
        };
        let mine: Vec<_> = self.local.services().map(bare).collect();
        let theirs: Vec<_> = self
            .catalog_services()
            .iter()
            .filter(|service| service.id != "consul")
            .map(|service| bare(service))
            .collect();
        assert_eq!(mine, theirs);
        let bare = |check: &Check| Check {
            create_index: Index(0),
            modify_index: Index(0),
            service_tags: Vec::new(),
            ..check.clone()
        };
        let mine: Vec<_> = self.local.checks().map(bare).collect();
        let theirs: Vec<_> =
            self.catalog_checks().iter().filter(|check| check.id != "serfHealth").map(|check| bare(check)).collect();
        assert_eq!(mine, theirs);
    }
}

pub(crate) fn seconds(n: u64) -> Duration {
    Duration::from_secs(n)
}

pub(crate) fn service(id: &str, name: &str) -> ServiceDefinition {
    ServiceDefinition { id: id.to_owned(), name: name.to_owned(), ..ServiceDefinition::default() }
}

pub(crate) fn ttl(name: &str, ttl: u64) -> CheckDefinition {
    CheckDefinition { name: name.to_owned(), ttl: seconds(ttl), ..CheckDefinition::default() }
}

pub(crate) fn tcp(name: &str, interval: u64) -> CheckDefinition {
    CheckDefinition {
        name: name.to_owned(),
        tcp: "h:1".to_owned(),
        interval: seconds(interval),
        ..CheckDefinition::default()
    }
}
