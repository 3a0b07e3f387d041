//! Runs one agent's services and checks through random requests, reloads, check results and restarts.
//!
//! An accepted request must take effect and survive a restart, and a rejected request must change nothing. TTLs,
//! aliases and the script policy must hold after every step.

mod directed;
mod draw;
mod scripts;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use lictor_core::api::Error;
use lictor_core::api::agent::{CheckDefinition, Definitions};
use lictor_core::api::catalog::{Check, Service};
use lictor_core::api::health::{CRITICAL, PASSING, SERF_CHECK_ID, WARNING};
use lictor_core::check_run::CheckResult;
use lictor_core::config::{Config, ScriptChecks};
use lictor_core::id::CheckRunId;
use lictor_core::registrations::{Counts, Registrations, RegistrationsOutput, StateFileChange};
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};

use crate::harness::{CheckOutcome, RngExt as _};
pub(super) use directed::edge_cases;
use draw::{CHECKS, SERVICES};

/// A check definition that the agent has been given.
struct Given {
    definition: CheckDefinition,
    is_from_api: bool,
    /// The start of the TTL.
    refreshed_at: Instant,
}

struct Test {
    config: Config,
    now: Instant,
    local: Registrations,
    files: BTreeMap<String, Bytes>,
    /// The definitions, by their notes.
    given: BTreeMap<String, Given>,
    /// The services whose latest definition came from the API.
    api_services: BTreeSet<&'static str>,
    runs: BTreeSet<CheckRunId>,
    /// The notes of the script definitions that run without `enable_script_checks`, because release 0.7 stored them.
    inherited: BTreeSet<String>,
}

pub(super) fn run(rng: &mut Rng) -> CheckOutcome {
    let mut config = crate::harness::config(0);
    config.acl.datacenter = (!rng.one_in(3)).then(|| "dc1".to_owned());
    config.acl.enforced.version_8 = !rng.one_in(3);
    config.local.sync_interval = Duration::ZERO;
    config.local.reap_interval = Duration::from_secs(2);
    config.local.min_deregister_after = Duration::from_secs(2);
    config.local.checks = *rng.pick(&[5, 99]);
    config.local.script_checks = *rng.pick(&[ScriptChecks::All, ScriptChecks::All, ScriptChecks::FilesAndStored]);
    let files = BTreeMap::new();
    let local = Registrations::new(&config, &files, Rng::seeded(rng.u64()), Instant::ZERO);
    let mut test = Test {
        config,
        now: Instant::ZERO,
        local,
        files,
        given: BTreeMap::new(),
        api_services: BTreeSet::new(),
        runs: BTreeSet::new(),
        inherited: BTreeSet::new(),
    };
    for _ in 0..150 {
        match rng.below(20) {
            0..10 => test.request(rng)?,
            10 => test.reload(rng)?,
            11 => test.restart(rng)?,
            12..15 => {
                let Some(run) = test.runs.pop_first() else { continue };
                let result = if rng.one_in(2) { CheckResult::Connected } else { CheckResult::TimedOut };
                test.local.handle_check_result(test.now, run, result);
            }
            _ => test.wait(rng)?,
        }
        test.check_state()?;
    }
    Ok(())
}

impl Test {
    fn state(&self) -> (Vec<Service>, Vec<Check>) {
        (self.local.services().cloned().collect(), self.local.checks().cloned().collect())
    }

    fn give<'a>(&mut self, checks: impl IntoIterator<Item = &'a CheckDefinition>, is_from_api: bool) {
        for check in checks {
            self.given
                .insert(check.notes.clone(), Given { definition: check.clone(), is_from_api, refreshed_at: self.now });
        }
    }

    fn is_from_api(&self, check: &Check) -> bool {
        self.given.get(&check.notes).is_none_or(|given| given.is_from_api)
    }

    fn lists(&self, definition: &CheckDefinition) -> bool {
        self.local.checks().any(|check| check.notes == definition.notes)
    }

    /// Returns whether a check's ID is in use by another service, or by the node.
    fn is_taken(&self, check: &CheckDefinition) -> bool {
        let is_built_in = check.id == SERF_CHECK_ID && !check.service_id.is_empty();
        is_built_in || self.local.check(&check.id).is_some_and(|old| old.service_id != check.service_id)
    }

    fn request(&mut self, rng: &mut Rng) -> CheckOutcome {
        let before = self.state();
        let service = *rng.pick(&SERVICES);
        let id = before.1.get(rng.below(4) as usize).map_or("missing", |check| &check.id);
        let mut is_forbidden = false;
        let mut is_taken = false;
        let (what, result, has_effect) = match rng.below(18) {
            choice @ 0..4 => {
                let (definition, entry) = draw::service(rng, service);
                self.give(&definition.checks, true);
                is_forbidden = !self.admits_service(service, &definition.checks);
                is_taken = draw::with_ids(service, &definition.checks).any(|check| self.is_taken(&check));
                let register =
                    if choice == 0 { Registrations::replace_service } else { Registrations::register_service };
                let result = register(&mut self.local, self.now, &definition);
                self.api_services.extend(result.is_ok().then_some(service));
                let own = self.local.checks().filter(|it| it.service_id == service && it.kind != "maintenance").count();
                let has_checks =
                    definition.checks.iter().all(|it| self.lists(it)) && (choice > 0 || own == definition.checks.len());
                ("registering a service", result, has_checks && self.local.service(service) == Some(&entry))
            }
            4..8 => {
                let (id, owner) = (*rng.pick(&CHECKS), *rng.pick(&["", service, service]));
                let check = self.repeated_script(rng).unwrap_or_else(|| draw::check(rng, id, owner));
                self.give([&check], true);
                is_forbidden = !self.admits(&check);
                is_taken = self.is_taken(&check);
                ("registering a check", self.local.register_check(self.now, &check), self.lists(&check))
            }
            8 => ("removing a service", self.local.deregister_service(service), self.local.service(service).is_none()),
            9 | 10 => ("removing a check", self.local.deregister_check(id), self.local.check(id).is_none()),
            11 | 12 => {
                let enable = rng.one_in(2);
                let (id, result) = if rng.one_in(2) {
                    (
                        format!("_service_maintenance:{service}"),
                        self.local.set_service_maintenance(self.now, service, enable, ("", "")),
                    )
                } else {
                    ("_node_maintenance".to_owned(), self.local.set_node_maintenance(self.now, enable, ("", "")))
                };
                let found = self.local.check(&id).map(|it| (it.kind.as_str(), it.status.as_str()));
                ("setting maintenance mode", result, found == enable.then_some(("maintenance", CRITICAL)))
            }
            _ => {
                let status = *rng.pick(&[PASSING, PASSING, WARNING, CRITICAL]);
                let result = self.local.update_check(self.now, id, status, "secret".to_owned());
                let check = self.local.check(id).filter(|check| check.kind == "ttl");
                same!("local/reply", result.is_ok(), check.is_some(), "whether {id} accepts an update");
                if let Some(given) = check.and_then(|check| self.given.get_mut(&check.notes)) {
                    given.refreshed_at = self.now;
                }
                ("updating a check", result.map(|()| Vec::new()), check.is_some_and(|it| it.status == status))
            }
        };
        match result {
            Ok(changes) => {
                require!(!is_forbidden, "local/script-policy", "{what} added a script: {:?}", self.state());
                require!(!is_taken, "local/takes-effect", "{what} took the check of another owner from {before:?}");
                require!(has_effect, "local/takes-effect", "{what} left {:?}", self.state());
                self.write(changes);
            }
            Err(error) => {
                let local = &self.config.local;
                let has_reason = match &error {
                    Error::Busy { .. } => before.1.len() + 2 > local.checks,
                    Error::BadDefinition(_) => is_forbidden || is_taken,
                    Error::NoSuchService(id) | Error::ServiceNotRegistered(id) => self.local.service(id).is_none(),
                    error => matches!(error, Error::NoTtl(_)),
                };
                require!(has_reason, "local/reply", "{what} failed with {error:?}");
                same!("local/no-effect", self.state(), before, "the state after {what} failed with {error:?}");
            }
        }
        Ok(())
    }

    /// Reloads random configuration files, which must replace exactly the definitions of the earlier files.
    fn reload(&mut self, rng: &mut Rng) -> CheckOutcome {
        let before = self.state();
        let id = *rng.pick(&SERVICES);
        let (service, entry) = draw::service(rng, id);
        let checks = Vec::from_iter(rng.one_in(2).then(|| draw::check(rng, "c", "")));
        let all = [&service.checks[..], &checks].concat();
        self.give(&all, false);
        let definitions = Definitions { services: vec![service], checks };
        let Ok(changes) = self.local.reload(self.now, &definitions) else {
            same!("local/no-effect", self.state(), before, "the state after a rejected reload");
            return Ok(());
        };
        exercised!("services/lifecycle: reloads");
        self.write(changes);
        self.config.local.definitions = definitions;
        self.api_services.remove(id);
        same!("local/reload", self.local.service(id), Some(&entry), "the configured service");
        let configured = self.local.checks().filter(|check| !self.is_from_api(check)).map(|check| &check.notes);
        same!(
            "local/reload",
            BTreeSet::from_iter(configured),
            all.iter().map(|check| &check.notes).collect::<BTreeSet<_>>(),
            "the configured checks"
        );
        self.check_kept(&before)
    }

    /// Restarts the agent with a random script policy.
    fn restart(&mut self, rng: &mut Rng) -> CheckOutcome {
        let before = self.state();
        self.config.local.script_checks = *rng.pick(&scripts::POLICIES);
        if rng.one_in(2) {
            self.store_scripts_as_release_0_7();
        }
        self.local = Registrations::new(&self.config, &self.files, Rng::seeded(rng.u64()), self.now);
        self.runs.clear();
        self.given.values_mut().for_each(|given| given.refreshed_at = self.now);
        for service in &self.config.local.definitions.services {
            let runs_scripts = self.config.local.script_checks != ScriptChecks::Disabled;
            if runs_scripts || service.checks.iter().all(|check| check.script.is_empty()) {
                self.api_services.remove(if service.id.is_empty() { &*service.name } else { &service.id });
            }
        }
        for check in self.local.checks().filter(|check| self.is_from_api(check)) {
            require!(before.1.iter().any(|old| old.notes == check.notes), "local/stays-removed", "{check:?} is back");
        }
        self.check_kept(&before)
    }

    /// Checks that a reload or a restart has kept what the API registered.
    fn check_kept(&self, (services, checks): &(Vec<Service>, Vec<Check>)) -> CheckOutcome {
        for id in &self.api_services {
            same!("local/durable", self.local.service(id), services.iter().find(|it| it.id == *id), "the service {id}");
        }
        for old in checks.iter().filter(|old| self.is_from_api(old)) {
            let has_owner = old.service_id.is_empty() || self.local.service(&old.service_id).is_some();
            let is_replaced =
                self.local.check(&old.id).is_some_and(|new| !self.is_from_api(new) && new.service_id == old.service_id);
            // A start gives a check a new ID if the files use its ID for another owner.
            let is_kept = is_replaced || self.local.checks().any(|new| new.notes == old.notes);
            require!(is_kept || !has_owner, "local/durable", "{old:?} is lost");
        }
        Ok(())
    }

    /// Lets time pass. TTLs must expire exactly on time, and only a critical check may deregister its service.
    fn wait(&mut self, rng: &mut Rng) -> CheckOutcome {
        let (services, checks) = self.state();
        let due = self.local.poll_timeout().unwrap_or(Instant::NEVER);
        self.now = due.clamp(self.now, self.now + Duration::from_millis(*rng.pick(&[500, 2_000, 9_000])));
        if due <= self.now {
            self.local.handle_timeout(self.now);
        }
        for old in checks.iter().filter(|check| check.kind == "ttl") {
            let given = &self.given[&old.notes];
            let expected = if self.now < given.refreshed_at + given.definition.ttl { &old.status } else { CRITICAL };
            let new = self.local.check(&old.id);
            require!(new.is_none_or(|new| new.status == expected), "local/ttl", "{new:?} should be {expected}");
        }
        for gone in services.iter().filter(|service| self.local.service(&service.id).is_none()) {
            let critical = checks.iter().filter(|check| check.service_id == gone.id && check.status == CRITICAL);
            let is_wanted = critical
                .filter_map(|check| self.given.get(&check.notes))
                .any(|it| !it.definition.deregister_critical_service_after.is_zero());
            require!(is_wanted, "local/reaping", "{gone:?} was deregistered");
        }
        Ok(())
    }

    fn write(&mut self, changes: Vec<StateFileChange>) {
        for StateFileChange { name, content } in changes {
            let name = format!("agent/{name}");
            match content {
                Some(content) => self.files.insert(name, content.into()),
                None => self.files.remove(&name),
            };
        }
    }

    /// Ends the batch, performs the agent's outputs, and checks the invariants.
    fn check_state(&mut self) -> CheckOutcome {
        self.local.close_batch(self.now);
        while let Some(output) = self.local.poll_output() {
            match output {
                RegistrationsOutput::RunCheck(run) => drop(self.runs.insert(run.id)),
                RegistrationsOutput::CancelCheck(run) => drop(self.runs.remove(&run)),
                RegistrationsOutput::Persist(changes) => self.write(changes),
                RegistrationsOutput::PersistStates(changes) => {
                    self.write(changes);
                    self.local.handle_states_persisted();
                }
                RegistrationsOutput::Tell(_) => {}
                RegistrationsOutput::Ask { request, .. } => {
                    return Err(violation!("sync/disabled", "the agent sends {request:?}"));
                }
            }
        }
        self.local.assert_invariants();
        let (services, checks) = self.state();
        let count = |kind| checks.iter().filter(|check| check.kind == kind).count();
        let monitors = count("tcp") + count("script");
        let counts = Counts {
            services: services.len(),
            checks: checks.len(),
            ttls: count("ttl"),
            monitors,
            aliases: count("alias"),
        };
        same!("local/counts", self.local.counts(), counts, "the counts");
        let allowed = monitors - checks.iter().filter(|check| !self.is_allowed(check)).count();
        require!(self.runs.len() <= allowed, "local/runs", "{allowed} checks have the runs {:?}", self.runs);
        for check in &checks {
            let is_stopped = check.status == CRITICAL && check.output.starts_with("Scripts are disabled");
            require!(self.is_allowed(check) || is_stopped, "local/script-policy", "{check:?} is forbidden");
            let is_own = self.inherited.contains(&check.notes) && self.is_allowed(check);
            require!(!is_own || !is_stopped, "local/script-policy", "the stored script {check:?} has stopped");
            let owner = self.local.service(&check.service_id).map_or("", |service| &service.name);
            same!("local/owner", check.service_name, owner, "the service of {}", check.id);
        }
        checks.iter().filter(|check| check.kind == "alias").try_for_each(|alias| self.check_alias(alias))
    }

    /// Checks that an alias has the worst status of its target, and does not reveal the output of another service.
    fn check_alias(&self, alias: &Check) -> CheckOutcome {
        let service = &self.given[&alias.notes].definition.later.alias_service;
        let targets = || self.local.checks().filter(|it| it.service_id.is_empty() || it.service_id == *service);
        let worst = [CRITICAL, WARNING].into_iter().find(|status| targets().any(|it| it.status == *status));
        let is_missing = !service.is_empty() && self.local.service(service).is_none();
        same!("local/alias", alias.status, if is_missing { CRITICAL } else { worst.unwrap_or(PASSING) }, "{alias:?}");
        let is_guarded = self.config.acl.is_on() && self.config.acl.enforced.version_8 && self.is_from_api(alias);
        let may_show = !is_guarded || targets().any(|it| it.service_name == alias.service_name);
        require!(may_show || !alias.output.contains("secret"), "local/alias", "{alias:?} reveals another output");
        Ok(())
    }
}
