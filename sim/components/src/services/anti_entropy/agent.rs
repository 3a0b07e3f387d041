//! A test fixture that connects one agent's registrations to simulated servers. The fixture checks the invariants that
//! all of the agent's requests must satisfy.

use std::collections::BTreeMap;
use std::sync::Arc;

use lictor_core::api::catalog::{self, Check, Node, NodeServices, Registration, Service};
use lictor_core::api::health::{self, SERF_CHECK_ID, SERVER_SERVICE};
use lictor_core::api::{Error, Read, ReadMeta, Reply, Request, Response};
use lictor_core::config::Config;
use lictor_core::registrations::{RegistrationEvent, Registrations, RegistrationsOutput};
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};

use crate::harness::{CheckOutcome, RngExt as _};

/// The ID of the service that the configuration files define.
pub(super) const FILE_SERVICE: &str = "file";
pub(super) const MAX_WRITES: usize = 8;
/// The test's labels for two read requests. The agent sends these reads to compare its registrations with the catalog.
pub(super) const READS: [&str; 2] = ["read services", "read checks"];

/// The node's rows in the catalog. The keys are lowercase IDs.
#[derive(Debug, Default)]
pub(super) struct Catalog {
    pub(super) node: Option<Node>,
    pub(super) services: BTreeMap<String, Service>,
    pub(super) checks: BTreeMap<String, Check>,
}

impl Catalog {
    pub(super) fn execute(&mut self, request: &Request) -> Reply {
        let meta = ReadMeta::default();
        match request {
            Request::Catalog(catalog::Request::Node { .. }) => {
                // The servers maintain one service and one check on the node, which the agent must leave alone.
                let builtin = Service { id: SERVER_SERVICE.to_owned(), ..Service::default() };
                let services = self.services.values().cloned().chain([builtin]).map(Arc::new).collect();
                let value = self.node.clone().map(|node| NodeServices { node: Arc::new(node), services });
                return Ok(Response::NodeServices(Read { meta, value }));
            }
            Request::Health(_) => {
                let builtin = Check { id: SERF_CHECK_ID.to_owned(), ..Check::default() };
                let value = self.checks.values().cloned().chain([builtin]).map(Arc::new).collect();
                return Ok(Response::Checks(Read { meta, value }));
            }
            Request::Catalog(catalog::Request::Register(registration)) => {
                self.node = Some(registration.node.clone());
                self.register(registration)?;
            }
            Request::Catalog(catalog::Request::RegisterKeepingNode(registration)) => self.register(registration)?,
            Request::Catalog(catalog::Request::Deregister(what)) => {
                self.checks.remove(&what.check_id.to_lowercase());
                if self.services.remove(&what.service_id.to_lowercase()).is_some() {
                    self.checks.retain(|_, check| !check.service_id.eq_ignore_ascii_case(&what.service_id));
                }
            }
            _ => return Err(Error::Invalid("unexpected request".to_owned())),
        }
        Ok(Response::Done(true))
    }

    fn register(&mut self, Registration { service, checks, .. }: &Registration) -> Result<(), Error> {
        self.services.extend(service.iter().map(|service| (service.id.to_lowercase(), service.clone())));
        for check in checks {
            if !check.service_id.is_empty() && !self.services.contains_key(&check.service_id.to_lowercase()) {
                return Err(Error::MissingServiceRegistration);
            }
            self.checks.insert(check.id.to_lowercase(), check.clone());
        }
        Ok(())
    }
}

/// A request that the servers have not answered yet.
#[derive(Debug)]
pub(super) struct Pending {
    pub(super) number: u64,
    /// A description, such as `register service 'web', check 'web/a' as default`.
    pub(super) line: String,
    pub(super) request: Request,
    /// The services and checks that this request affects, if it is a write.
    items: Vec<String>,
}

impl Pending {
    fn is_write(&self) -> bool {
        !self.line.starts_with("read") && !self.is_about_other_node()
    }

    pub(super) fn is_about_other_node(&self) -> bool {
        self.line.starts_with("watch")
    }

    /// Returns whether two writes affect the same service or check. A service's checks count as part of the service.
    /// They are recognized by their IDs, which start with the service ID.
    fn conflicts_with(&self, other: &Self) -> bool {
        let owner = |item: &String| item.split(['\'', '/']).nth(1).map(str::to_lowercase);
        self.items.iter().any(|item| other.items.iter().any(|other| owner(item) == owner(other)))
    }
}

/// Returns the description of a request.
pub(super) fn line(verb: &str, items: &[impl AsRef<str>], token: &str) -> String {
    let items = items.iter().map(AsRef::as_ref).collect::<Vec<_>>().join(", ");
    let items = if items.is_empty() { "the node" } else { &items };
    if token.is_empty() { format!("{verb} {items}") } else { format!("{verb} {items} as {token}") }
}

/// Returns the ACL token in the definition of the service or check `id`, or an empty string if the definition has none.
pub(super) fn own_token(id: &str) -> &'static str {
    match id {
        _ if id.ends_with("/own") => "check-token",
        _ if id.to_lowercase().starts_with("db") => "service-token",
        _ => "",
    }
}

#[derive(Debug)]
pub(super) struct Agent {
    pub(super) rng: Rng,
    pub(super) config: Config,
    pub(super) local: Registrations,
    pub(super) now: Instant,
    /// The row that the node must have in the catalog.
    pub(super) node: Node,
    pub(super) catalog: Catalog,
    pub(super) pending: Vec<Pending>,
    /// The events about anti-entropy that have not been checked yet.
    pub(super) events: Vec<RegistrationEvent>,
    /// The multiplier for the anti-entropy intervals. It grows with the size of the cluster.
    pub(super) scale: u32,
    /// The time range in which the agent must next compare its registrations with the catalog.
    pub(super) next_comparison: (Instant, Instant),
    pub(super) last_comparison: Instant,
}

impl Agent {
    /// Returns the token that must register the service or check with this ID.
    pub(super) fn token(&self, id: &str) -> String {
        let acl = &self.config.acl;
        let of_file = acl.config_file_token.as_deref().filter(|_| id == FILE_SERVICE);
        let tokens = [Some(own_token(id)), of_file, acl.token.as_deref()];
        tokens.into_iter().flatten().find(|token| !token.is_empty()).unwrap_or_default().to_owned()
    }

    /// Ends the batch, and receives the agent's requests and events.
    pub(super) fn flush(&mut self) -> CheckOutcome {
        self.local.close_batch(self.now);
        while let Some(output) = self.local.poll_output() {
            match output {
                RegistrationsOutput::Ask { number, token, request } => self.receive(number, &token, *request)?,
                RegistrationsOutput::Tell(RegistrationEvent::Changed { .. }) => {}
                RegistrationsOutput::Tell(event) => self.events.push(event),
                _ => {}
            }
        }
        self.local.assert_invariants();
        require!(
            !self.local.is_in_sync() || self.pending.iter().all(Pending::is_about_other_node),
            "sync/state",
            "the agent claims to be in sync while it waits for {:?}",
            self.lines()
        );
        Ok(())
    }

    fn receive(&mut self, number: u64, token: &str, request: Request) -> CheckOutcome {
        let mut items = Vec::new();
        let line = match &request {
            Request::Catalog(catalog::Request::Node { name, .. }) if *name == self.node.name => {
                line("read", &["services"], token)
            }
            Request::Health(health::Request::Node { name, .. }) if *name == self.node.name => {
                line("read", &["checks"], token)
            }
            Request::Catalog(catalog::Request::Node { name, .. }) => line("watch services of", &[name], token),
            Request::Health(health::Request::Node { name, .. }) => line("watch checks of", &[name], token),
            Request::Catalog(catalog::Request::Deregister(what)) if what.node == self.node.name => {
                items.extend((!what.service_id.is_empty()).then(|| format!("service '{}'", what.service_id)));
                items.extend((!what.check_id.is_empty()).then(|| format!("check '{}'", what.check_id)));
                line("deregister", &items, token)
            }
            Request::Catalog(catalog::Request::Register(what)) if what.node == self.node => {
                items = self.items_of(what, token)?;
                line("register", &items, token)
            }
            Request::Catalog(catalog::Request::RegisterKeepingNode(what)) => {
                items = self.items_of(what, token)?;
                line("keep the node and register", &items, token)
            }
            other => return Err(violation!("sync/requests", "the agent sends {other:?}")),
        };
        let new = Pending { number, line, request, items };
        let may_overlap = |old: &Pending| match (old.is_write(), new.is_write()) {
            _ if old.number == new.number => false,
            _ if old.is_about_other_node() || new.is_about_other_node() => true,
            (true, true) => !old.items.is_empty() && !new.items.is_empty() && !old.conflicts_with(&new),
            (false, false) => true,
            _ => false,
        };
        let writes = self.pending.iter().chain([&new]).filter(|it| it.is_write()).count();
        require!(
            self.pending.iter().all(may_overlap) && writes <= MAX_WRITES,
            "sync/order",
            "the agent sends `{}` while it waits for {:?}",
            new.line,
            self.lines()
        );
        require!(
            !new.line.starts_with("read") || self.now >= self.next_comparison.0,
            "sync/interval",
            "a comparison starts at {}, but is not due before {}",
            self.now,
            self.next_comparison.0
        );
        self.pending.push(new);
        Ok(())
    }

    /// Describes each service and check in a registration request. Fails if one of them is outdated or is sent with the
    /// wrong token.
    fn items_of(
        &self,
        Registration { service, checks, .. }: &Registration,
        token: &str,
    ) -> Result<Vec<String>, String> {
        let services = service.iter().map(|it| ("service", &it.id, self.local.service(&it.id) == Some(it)));
        let checks = checks.iter().map(|it| ("check", &it.id, self.local.check(&it.id) == Some(it)));
        let item = |(kind, id, is_current): (&str, &String, bool)| {
            require!(is_current, "sync/requests", "the agent writes an outdated version of the {kind} {id}");
            require!(self.token(id) == token, "sync/token", "the agent writes the {kind} {id} with {token:?}");
            Ok(format!("{kind} '{id}'"))
        };
        services.chain(checks).map(item).collect()
    }

    pub(super) fn lines(&self) -> Vec<&str> {
        self.pending.iter().map(|pending| pending.line.as_str()).collect()
    }

    /// Removes and returns the pending request whose description is `line`. Fails if the agent has not sent such a
    /// request.
    pub(super) fn take(&mut self, line: &str) -> Result<Pending, String> {
        self.flush()?;
        let at = self.pending.iter().position(|pending| pending.line == line);
        let missing = || violation!("sync/requests", "expected `{line}`, but the agent sent {:?}", self.lines());
        let at = at.ok_or_else(missing)?;
        Ok(self.pending.remove(at))
    }

    /// Executes a request and delivers the reply.
    fn execute(&mut self, pending: &Pending) -> CheckOutcome {
        let reply = self.catalog.execute(&pending.request);
        require!(reply.is_ok(), "sync/order", "`{}` fails with {reply:?}", pending.line);
        self.local.handle_answer(self.now, pending.number, reply);
        if !pending.is_write() {
            if !self.pending.iter().any(|other| other.line.starts_with("read")) {
                let interval = self.config.local.sync_interval * self.scale;
                self.next_comparison = (self.now + interval, self.now + interval * 2);
                self.last_comparison = self.now;
            }
            return self.flush();
        }
        self.flush()?;
        let verb = if pending.line.starts_with("deregister") { "deregistered" } else { "synced" };
        self.expect_log(&pending.items.iter().map(|item| (format!("{verb} {item}"), false)).collect::<Vec<_>>())
    }

    /// Executes the request with this description.
    pub(super) fn accept(&mut self, line: &str) -> CheckOutcome {
        let pending = self.take(line)?;
        self.execute(&pending)
    }

    /// Makes the pending request described by `line` fail with `error`.
    pub(super) fn reject(&mut self, line: &str, error: &Error) -> CheckOutcome {
        let pending = self.take(line)?;
        self.local.handle_answer(self.now, pending.number, Err(error.clone()));
        self.flush()
    }

    /// Executes a random pending request that concerns the agent's own node. Returns `false` if no such request is
    /// pending.
    pub(super) fn accept_any(&mut self) -> Result<bool, String> {
        self.flush()?;
        let own: Vec<_> = (0..self.pending.len()).filter(|at| !self.pending[*at].is_about_other_node()).collect();
        if own.is_empty() {
            return Ok(false);
        }
        let pending = self.pending.remove(*self.rng.pick(&own));
        self.execute(&pending).map(|()| true)
    }

    pub(super) fn accept_all(&mut self) -> CheckOutcome {
        for _ in 0..1_000 {
            if !self.accept_any()? {
                return Ok(());
            }
        }
        Err(violation!("sync/requests", "the agent never stops sending requests, such as {:?}", self.lines()))
    }

    pub(super) fn expect_no_request(&mut self) -> CheckOutcome {
        self.flush()?;
        require!(self.pending.is_empty(), "sync/requests", "the agent needlessly sends {:?}", self.lines());
        Ok(())
    }

    /// Checks that the agent has logged exactly the `expected` messages since the last call. Each message is paired
    /// with `true` if it must be a warning.
    pub(super) fn expect_log(&mut self, expected: &[(String, bool)]) -> CheckOutcome {
        let actual: Vec<_> = self.events.drain(..).map(|event| (event.to_string(), event.is_warning())).collect();
        require!(actual == expected, "sync/log", "the agent logs {actual:?}, expected {expected:?}");
        Ok(())
    }

    /// Checks that the agent reports that it is out of sync. `failure` is the expected explanation.
    pub(super) fn expect_out_of_sync(&self, failure: Option<&str>) -> CheckOutcome {
        let actual = (self.local.is_in_sync(), self.local.sync_failure());
        require!(
            !actual.0 && actual.1.as_deref() == failure,
            "sync/state",
            "the agent's sync state is {actual:?}, but it is out of sync with the failure {failure:?}"
        );
        Ok(())
    }

    /// Checks that the catalog matches the agent's local services and checks. The agent must also report that it is in
    /// sync.
    pub(super) fn expect_in_sync(&mut self) -> CheckOutcome {
        self.expect_no_request()?;
        self.expect_log(&[])?;
        let Self { local, catalog, .. } = self;
        let has_services = local.services().all(|it| catalog.services.get(&it.id.to_lowercase()) == Some(it));
        let has_checks = local.checks().all(|it| catalog.checks.get(&it.id.to_lowercase()) == Some(it));
        let counts = (local.services().count(), local.checks().count());
        require!(
            has_services
                && has_checks
                && counts == (catalog.services.len(), catalog.checks.len())
                && catalog.node.as_ref() == Some(&self.node),
            "sync/converges",
            "the agent has stopped writing, but the catalog differs from its registrations: {catalog:?}"
        );
        let state = (local.is_in_sync(), local.sync_failure());
        require!(state == (true, None), "sync/state", "the catalog is in sync, but the agent reports {state:?}");
        Ok(())
    }

    /// Advances the clock to the agent's next deadline, but not beyond `until`.
    pub(super) fn tick(&mut self, until: Instant) -> CheckOutcome {
        let wakes_at = self.local.poll_timeout().unwrap_or(Instant::NEVER);
        self.now = self.now.max(wakes_at.min(until));
        if wakes_at <= until {
            self.local.handle_timeout(self.now);
            self.flush()?;
            let next = self.local.poll_timeout();
            require!(next.is_none_or(|next| next > self.now), "sync/interval", "the agent spins at {}", self.now);
        }
        Ok(())
    }

    /// Lets time pass. The agent must not send a new request.
    pub(super) fn idle(&mut self, duration: Duration) -> CheckOutcome {
        let until = self.now + duration;
        self.flush()?;
        let before = self.pending.len();
        while self.now < until {
            self.tick(until)?;
            self.flush()?;
            require!(self.pending.len() == before, "sync/interval", "the agent sends {:?} too early", self.lines());
        }
        Ok(())
    }

    /// Waits until the agent sends a request, which must happen by `latest`.
    pub(super) fn await_request(&mut self, latest: Instant) -> CheckOutcome {
        self.flush()?;
        while self.pending.is_empty() {
            require!(self.now < latest, "sync/interval", "the agent has sent no request by {latest}");
            self.tick(latest)?;
        }
        Ok(())
    }

    /// Waits until the agent next compares its registrations with the catalog, and answers the agent's reads in random
    /// order.
    pub(super) fn compare(&mut self) -> CheckOutcome {
        self.await_request(self.next_comparison.1)?;
        let first = self.rng.below(2) as usize;
        self.accept(READS[first])?;
        self.accept(READS[1 - first])
    }

    /// Updates the time window in which the agent is expected to next compare its registrations with the catalog. The
    /// new window runs from `now + least` to `now + most`, but neither bound ever moves later.
    pub(super) fn hasten(&mut self, least: Duration, most: Duration) {
        let (earliest, latest) = self.next_comparison;
        self.next_comparison = (earliest.min(self.now + least), latest.min(self.now + most));
    }
}
