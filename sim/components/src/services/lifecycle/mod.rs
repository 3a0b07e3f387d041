//! Tests one agent's service and check registrations without a cluster. After every step, the test compares their
//! complete state with a model.
//!
//! A step sends a request, reloads the configuration, delivers a check result, waits, or restarts the agent. The test
//! controls the clock and the disk. It can therefore stop exactly at a deadline, corrupt a state file, or restart the
//! agent with different settings.

mod directed;
mod draw;
mod model;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use lictor_core::api::Error;
use lictor_core::api::agent::Definitions;
use lictor_core::api::health::{CRITICAL, PASSING, WARNING};
use lictor_core::check_run::CheckRun;
use lictor_core::config::ApiScripts;
use lictor_core::registrations::{Counts, Registrations, RegistrationsOutput, StateFileChange};
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};

use crate::harness::{CheckOutcome, RngExt as _, same};
use draw::{CHECKS, SERVICES, Source};
use model::{File, Model, Outcome, Registered};

const STEPS: usize = 150;
/// The Unix time at which the clock starts.
const BOOT_TIME: Duration = Duration::from_secs(1 << 30);

/// Runs random steps on one agent's registrations, and compares them with the model after each step.
pub(super) fn run(rng: &mut Rng) -> CheckOutcome {
    let mut config = crate::harness::config(0);
    draw::NODE.clone_into(&mut config.name);
    config.acl.datacenter = (!rng.one_in(3)).then(|| "dc1".to_owned());
    config.acl.enforced.version_8 = !rng.one_in(3);
    directed::run(rng, config.clone())?;
    config.local = Default::default();
    let local = &mut config.local;
    (local.sync_interval, local.output_interval) = (Duration::ZERO, Duration::ZERO);
    (local.reap_interval, local.min_deregister_after) = (Duration::from_secs(2), Duration::from_secs(2));
    (local.services, local.checks) = (*rng.pick(&[2, 3, 9]), *rng.pick(&[3, 5, 99]));
    local.time_of_day = (!rng.one_in(4)).then_some(BOOT_TIME);
    let local = Registrations::new(&config, &BTreeMap::new(), Rng::seeded(rng.u64()), Instant::ZERO);
    let salt = rng.below(1 << 20);
    let mut test = Test { rng, salt, local, files: BTreeMap::new(), model: Model::new(config) };
    for number in 0..STEPS {
        let step = test.step()?;
        test.compare().map_err(|why| format!("after step {number} ({step}) of a lone agent, {why}"))?;
    }
    Ok(())
}

struct Test<'a> {
    rng: &'a mut Rng,
    salt: u64,
    local: Registrations,
    files: BTreeMap<String, Bytes>,
    model: Model,
}

impl Test<'_> {
    /// Performs a random step on both the agent and the model. Returns the name of the step.
    fn step(&mut self) -> Result<&'static str, String> {
        let (now, service) = (self.model.now, *self.rng.pick(&SERVICES));
        let (name, actual, expected) = match self.rng.below(40) {
            0..3 => {
                let service = draw::service(self.rng, self.salt, service);
                let actual = self.local.register_service(now, &service.definition);
                ("register a service", actual, self.model.register_service(&service, false))
            }
            3 => {
                let service = draw::service(self.rng, self.salt, service);
                let actual = self.local.replace_service(now, &service.definition);
                ("replace a service", actual, self.model.register_service(&service, true))
            }
            4..8 => {
                let check = self.draw_check();
                let mut definition = check.definition.clone();
                if definition.id == definition.name {
                    definition.id.clear();
                }
                ("register a check", self.local.register_check(now, &definition), self.model.register_check(&check))
            }
            8 => {
                self.model.remove_service(service);
                ("deregister a service", self.local.deregister_service(service), Ok(()))
            }
            9 | 10 => {
                let id = self.pick_check(|_| true).unwrap_or_else(|| "missing".to_owned());
                self.model.remove_check(&id);
                ("deregister a check", self.local.deregister_check(&id), Ok(()))
            }
            11 | 12 => {
                let service = *self.rng.pick(&[None, None, Some(service), Some(service), Some("db"), Some("")]);
                let (enable, reason) = (self.rng.one_in(2), *self.rng.pick(&["", "repair", "upgrade"]));
                let actual = match service {
                    Some(service) => self.local.set_service_maintenance(now, service, enable, (reason, "")),
                    None => self.local.set_node_maintenance(now, enable, (reason, "")),
                };
                ("set maintenance mode", actual, self.model.set_maintenance(service, enable, reason))
            }
            13 | 14 => {
                self.edit_files();
                let (services, checks) = self.model.configured.clone();
                let actual = self.local.reload(now, &self.model.config.local.definitions);
                ("reload", actual, self.model.reload(&services, &checks))
            }
            15 | 16 => {
                self.restart();
                return Ok("restart");
            }
            17..23 => {
                let (actual, expected) = self.update();
                ("update a TTL check", actual.map(|()| Vec::new()), expected)
            }
            _ => return Ok(self.finish_run_or_wait()),
        };
        let actual = actual.map(|changes| self.write(changes));
        same("local/reply", &format!("the reply to the step `{name}` is"), &actual, &expected).map(|()| name)
    }

    fn draw_check(&mut self) -> draw::Check {
        let (id, service) = (*self.rng.pick(&CHECKS), *self.rng.pick(&["", "", "web", "db", "mirror"]));
        draw::check(self.rng, self.salt, id, service)
    }

    fn pick_check(&mut self, is_wanted: impl Fn(&Registered) -> bool) -> Option<String> {
        let ids: Vec<_> = self.model.checks.iter().filter(|(_, it)| is_wanted(it)).map(|(id, _)| id).collect();
        (!ids.is_empty()).then(|| (*self.rng.pick(&ids)).clone())
    }

    fn edit_files(&mut self) {
        let mut services = Vec::new();
        for id in SERVICES {
            services.extend(self.rng.one_in(3).then(|| draw::service(self.rng, self.salt, id)));
        }
        let checks: Vec<_> = self.rng.one_in(2).then(|| self.draw_check()).into_iter().collect();
        self.model.config.local.definitions = Definitions {
            services: services.iter().map(|service| service.definition.clone()).collect(),
            checks: checks.iter().map(|check| check.definition.clone()).collect(),
        };
        self.model.configured = (services, checks);
    }

    fn update(&mut self) -> (Result<(), Error>, Outcome) {
        let is_any = self.rng.one_in(8);
        let id = self.pick_check(|it| is_any || it.check.type_name() == "ttl").unwrap_or_default();
        let mut status = (*self.rng.pick(&[PASSING, PASSING, PASSING, WARNING, CRITICAL, "fine"])).to_owned();
        let mut output = draw::text(self.rng);
        if let Some(it) = self.model.checks.get(&id) {
            if !self.rng.one_in(3) {
                status.clone_from(&it.health.status);
            }
            if !self.rng.one_in(3) && it.health.output.len() <= 16 {
                output.clone_from(&it.health.output);
            }
        }
        let expected = self.model.update(&id, &status, &output);
        (self.local.update_check(self.model.now, &id, &status, output), expected)
    }

    fn finish_run_or_wait(&mut self) -> &'static str {
        if let Some(id) = self.pick_check(|it| it.run.is_some()).filter(|_| !self.rng.one_in(3)) {
            let it = &self.model.checks[&id];
            let (run, _) = it.run.expect("the check was picked because it has a run");
            let (result, status, output) = draw::result(self.rng, &it.check);
            self.local.handle_check_result(self.model.now, run, result);
            self.model.finish_run(&id, status, output);
            return "finish a run";
        }
        let wait = Duration::from_millis(*self.rng.pick(&[500, 500, 2_000, 2_000, 9_000]));
        self.model.now = (self.model.now + wait).min(self.local.poll_timeout().unwrap_or(Instant::NEVER));
        self.local.handle_timeout(self.model.now);
        self.model.pass_time();
        "wait"
    }

    /// Restarts the agent, sometimes with different settings or a damaged state file. To test the boundary, the restart
    /// often happens exactly when a saved TTL status expires, or one nanosecond earlier.
    fn restart(&mut self) {
        if self.rng.one_in(3) {
            self.edit_files();
        }
        let model = &mut self.model;
        let until = |file: &File| if let File::Update { until, .. } = file { Some(*until) } else { None };
        if let Some(until) = model.files.values().find_map(until).filter(|_| !self.rng.one_in(3)) {
            model.now = model.now.max(until - Duration::from_nanos(self.rng.below(2)));
        }
        let damaged = model.files.iter_mut().nth(self.rng.below(12) as usize);
        if let Some((name, file)) = damaged.filter(|(_, file)| !matches!(file, File::Damaged)) {
            *file = File::Damaged;
            self.files.entry(name.clone()).and_modify(|bytes| bytes.truncate(bytes.len() - 1));
        }
        let local = &mut model.config.local;
        local.script_checks = !self.rng.one_in(4);
        local.api_scripts = *self.rng.pick(&[ApiScripts::Allowed, ApiScripts::NeedAgentWrite, ApiScripts::Refused]);
        local.time_of_day = local.time_of_day.map(|_| BOOT_TIME + model.now.since(Instant::ZERO));
        model.start();
        self.local = Registrations::new(&model.config, &self.files, Rng::seeded(self.rng.u64()), model.now);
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

    fn begin_run(&mut self, run: &CheckRun) -> CheckOutcome {
        let is_due = |it: &Registered| {
            let Source::Run { kind, timeout, .. } = &it.check.source else { return false };
            (&**kind, *timeout) == (&run.question, run.timeout)
                && it.due.is_some_and(|(earliest, _)| earliest <= self.model.now)
        };
        let found = self.model.checks.iter().find(|(_, it)| is_due(it)).map(|(id, _)| id.clone());
        let id = found.ok_or_else(|| violation!("local/runs", "{run:?} starts, but no such check is due"))?;
        self.model.begin_run(&id, run.id, run.timeout);
        Ok(())
    }

    /// Ends the batch and carries out the agent's outputs. Then checks that the agent's observable state matches the
    /// model.
    fn compare(&mut self) -> CheckOutcome {
        self.local.close_batch(self.model.now);
        self.model.follow_aliases();
        let (mut messages, mut cancelled) = (Vec::new(), BTreeSet::new());
        while let Some(output) = self.local.poll_output() {
            match output {
                RegistrationsOutput::RunCheck(run) => self.begin_run(&run)?,
                RegistrationsOutput::CancelCheck(run) => drop(cancelled.insert(run)),
                RegistrationsOutput::Persist(changes) => self.write(changes),
                RegistrationsOutput::PersistStates(changes) => {
                    self.write(changes);
                    self.local.handle_states_persisted();
                }
                RegistrationsOutput::Tell(event) => messages.push((event.to_string(), event.is_warning())),
                RegistrationsOutput::Ask { request, .. } => {
                    return Err(violation!("sync/disabled", "anti-entropy is disabled, but sends {request:?}"));
                }
            }
        }
        let (model, local) = (&mut self.model, &self.local);
        let services: Vec<_> = model.services.values().map(|(entry, _)| entry).collect();
        same("local/services", "the services are", &local.services().collect(), &services)?;
        let checks: Vec<_> = model.checks.values().map(|it| model.entry(it)).collect();
        same("local/checks", "the checks are", &local.checks().collect::<Vec<_>>(), &checks.iter().collect())?;
        let count = |kinds: &[&str]| checks.iter().filter(|check| kinds.contains(&check.kind.as_str())).count();
        let (ttls, aliases) = (count(&["ttl"]), count(&["alias"]));
        let monitors = checks.len() - count(&["ttl", "alias", "maintenance"]);
        let counts = Counts { services: services.len(), checks: checks.len(), ttls, monitors, aliases };
        same("local/counts", "the counts are", &local.counts(), &counts)?;
        let files: Vec<_> = model.files.keys().collect();
        same("local/state-files", "the state files are", &self.files.keys().collect(), &files)?;
        same("local/runs", "the cancelled runs are", &cancelled, &std::mem::take(&mut model.cancelled))?;
        messages.sort();
        model.messages.sort();
        same("local/log", "the log messages are", &messages, &std::mem::take(&mut model.messages))?;
        let [wakes_at, deadline] = [local.poll_timeout(), model.deadline()].map(|at| at.unwrap_or(Instant::NEVER));
        require!(
            model.now < deadline && wakes_at <= deadline,
            "local/on-time",
            "work is due at {deadline}, but at {} the agent sleeps until {wakes_at}",
            model.now
        );
        local.assert_invariants();
        Ok(())
    }
}
