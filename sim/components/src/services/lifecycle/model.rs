//! A model of one agent's services and checks, including their state files and log messages.

use std::collections::{BTreeMap, BTreeSet};

use lictor_core::api::Error;
use lictor_core::api::agent::CheckDefinition;
use lictor_core::api::catalog;
use lictor_core::api::health::{CRITICAL, PASSING, WARNING};
use lictor_core::config::{ApiScripts, Config};
use lictor_core::error::Busy;
use lictor_core::id::CheckRunId;
use lictor_core::registrations::Origin;
use lictor_core::time::{Duration, Instant};
use uuid::Uuid;

use super::draw::{self, Check, NODE, Service, Source};

/// How much longer an agent waits for a health check's result once the check's timeout has expired.
const RESULT_GRACE: Duration = Duration::from_secs(5);

/// The result of a request.
pub(super) type Outcome = Result<(), Error>;

/// A registered check.
#[derive(Clone, Debug)]
pub(super) struct Registered {
    pub(super) check: Check,
    origin: Origin,
    pub(super) health: Health,
    critical_since: Option<Instant>,
    /// Whether the agent has set the check's status at least once. Until then, the agent logs a critical result even if
    /// the check was already critical.
    is_announced: bool,
    /// The earliest and the latest time at which the check may run next. For a TTL check, both values are the time at
    /// which the TTL expires.
    pub(super) due: Option<(Instant, Instant)>,
    /// The ID of the check run in progress, and the deadline at which the agent gives up on that run.
    pub(super) run: Option<(CheckRunId, Instant)>,
    /// Whether each result was a failure, oldest first.
    failures: Vec<bool>,
}

/// The state that a check can keep when it is registered again, such as its status and output.
#[derive(Clone, Debug, Default)]
pub(super) struct Health {
    pub(super) status: String,
    pub(super) output: String,
    is_result: bool,
    has_file: bool,
    saved_at: Option<Instant>,
}

/// The content of a state file.
#[derive(Clone, Debug)]
pub(super) enum File {
    Service(catalog::Service),
    Check(Box<Check>),
    Update { id: String, status: String, output: String, until: Instant },
    Damaged,
}

#[derive(Debug)]
pub(super) struct Model {
    pub(super) config: Config,
    pub(super) now: Instant,
    /// The definitions in the configuration files.
    pub(super) configured: (Vec<Service>, Vec<Check>),
    pub(super) services: BTreeMap<String, (catalog::Service, Origin)>,
    pub(super) checks: BTreeMap<String, Registered>,
    pub(super) files: BTreeMap<String, File>,
    /// The time of the next search for services that have been critical for too long.
    reap_at: Option<Instant>,
    /// The log messages that the current step must produce. The flag is true for a warning.
    pub(super) messages: Vec<(String, bool)>,
    /// The runs that the agent must cancel in the current step.
    pub(super) cancelled: BTreeSet<CheckRunId>,
}

fn path(folder: &str, id: &str) -> String {
    format!("agent/{folder}/{}", Uuid::new_v5(&Uuid::NAMESPACE_OID, id.as_bytes()).simple())
}

fn thresholds(check: &Check) -> [u64; 3] {
    let options = check.definition.options();
    [options.success_before_passing, options.failures_before_warning, options.failures_before_critical]
}

fn same_source(a: &Check, b: &Check) -> bool {
    a.source == b.source && (a.source != Source::Alias || a.definition.later == b.definition.later)
}

impl Model {
    pub(super) fn new(config: Config) -> Self {
        Self {
            config,
            now: Instant::ZERO,
            configured: (Vec::new(), Vec::new()),
            services: BTreeMap::new(),
            checks: BTreeMap::new(),
            files: BTreeMap::new(),
            reap_at: None,
            messages: Vec::new(),
            cancelled: BTreeSet::new(),
        }
    }

    fn warn(&mut self, message: String) {
        self.messages.push((message, true));
    }

    fn ids(&self, is_wanted: impl Fn(&Registered) -> bool) -> Vec<String> {
        self.checks.iter().filter(|(_, it)| is_wanted(it)).map(|(id, _)| id.clone()).collect()
    }

    fn service_name(&self, it: &Registered) -> &str {
        self.services.get(&it.check.definition.service_id).map_or("", |(service, _)| &service.name)
    }

    /// Returns the entry that the agent must list for a check.
    pub(super) fn entry(&self, it: &Registered) -> catalog::Check {
        let CheckDefinition { id, name, notes, service_id, .. } = &it.check.definition;
        catalog::Check {
            node: NODE.to_owned(),
            id: id.clone(),
            name: name.clone(),
            status: it.health.status.clone(),
            notes: notes.clone(),
            output: it.health.output.clone(),
            service_id: service_id.clone(),
            service_name: self.service_name(it).to_owned(),
            kind: it.check.type_name().to_owned(),
            ..catalog::Check::default()
        }
    }

    fn allows<'a>(&self, checks: impl IntoIterator<Item = &'a Check>, origin: Origin) -> Outcome {
        let local = &self.config.local;
        let refusal = match (local.script_checks, origin, local.api_scripts) {
            _ if !checks.into_iter().any(|check| matches!(check.type_name(), "script" | "docker")) => return Ok(()),
            (false, ..) => {
                "Scripts are disabled on this agent; to enable, configure 'enable_script_checks' or \
                 'enable_local_script_checks' to true"
            }
            (_, Origin::Client, ApiScripts::Refused) => {
                "Scripts are disabled on this agent from remote calls; to enable, configure \
                 'enable_script_checks' to true"
            }
            _ => return Ok(()),
        };
        Err(Error::BadDefinition(refusal.to_owned()))
    }

    fn has_owner(&self, check: &Check) -> Outcome {
        let id = &check.definition.service_id;
        if id.is_empty() || self.services.contains_key(id) { Ok(()) } else { Err(Error::NoSuchService(id.clone())) }
    }

    fn fits(&self, what: Busy, count: usize) -> Outcome {
        let limit = if what == Busy::Services { self.config.local.services } else { self.config.local.checks };
        if count <= limit { Ok(()) } else { Err(Error::Busy { what, limit: limit as u64 }) }
    }

    fn has_room_for(&self, checks: &[Check]) -> Outcome {
        match checks.iter().filter(|check| !self.checks.contains_key(&check.definition.id)).count() {
            0 => Ok(()),
            new => self.fits(Busy::Checks, self.checks.len() + new),
        }
    }

    /// Adds or replaces a health check. A replacement inherits the old check's status in two cases: that status came
    /// from a check result, or `keeps_status` is set.
    fn put(&mut self, check: &Check, origin: Origin, keeps_status: bool) {
        let (id, now) = (&check.definition.id, self.now);
        if check.has_several_kinds {
            self.warn(format!(
                "check '{id}' defines more than one check type; using the first one in this order: TTL, alias, HTTP, \
                 TCP, gRPC, UDP, H2 ping, Docker, script"
            ));
        }
        let status = if check.definition.status.is_empty() { CRITICAL } else { &check.definition.status };
        let mut new = Registered {
            check: check.clone(),
            origin,
            health: Health { status: status.to_owned(), ..Health::default() },
            critical_since: None,
            is_announced: check.source == Source::Maintenance,
            due: match check.source {
                Source::Ttl(ttl) => Some((now + ttl, now + ttl)),
                Source::Run { interval, .. } => Some((now, now + interval)),
                Source::Alias | Source::Maintenance => None,
            },
            run: None,
            failures: Vec::new(),
        };
        if let Some(old) = self.checks.remove(id) {
            if same_source(&old.check, check) && matches!(check.source, Source::Run { .. }) {
                (new.due, new.run) = (old.due, old.run);
                if thresholds(&old.check) == thresholds(check) {
                    new.failures = old.failures;
                }
            } else {
                self.cancelled.extend(old.run.map(|(run, _)| run));
            }
            new.is_announced |= old.is_announced;
            if keeps_status || old.health.is_result {
                new.health = old.health;
            }
        }
        new.critical_since = (new.health.status == CRITICAL).then_some(now);
        if !check.definition.deregister_critical_service_after.is_zero() {
            self.reap_at.get_or_insert(now + self.config.local.reap_interval);
        }
        self.checks.insert(id.clone(), new);
    }

    fn put_service(&mut self, service: &Service, origin: Origin) {
        self.services.insert(service.entry.id.clone(), (service.entry.clone(), origin));
        service.checks.iter().for_each(|check| self.put(check, origin, true));
    }

    fn save(&mut self, check: &Check) {
        self.files.insert(path("checks", &check.definition.id), File::Check(Box::new(check.clone())));
    }

    pub(super) fn register_service(&mut self, service: &Service, replaces_checks: bool) -> Outcome {
        let id = &service.entry.id;
        self.allows(&service.checks, Origin::Client)?;
        if !self.services.contains_key(id) {
            self.fits(Busy::Services, self.services.len() + 1)?;
        }
        self.has_room_for(&service.checks)?;
        self.put_service(service, Origin::Client);
        self.files.insert(path("services", id), File::Service(service.entry.clone()));
        service.checks.iter().for_each(|check| self.save(check));
        let is_omitted = |it: &Check| service.checks.iter().all(|new| new.definition.id != it.definition.id);
        let is_replaced = |it: &Check| it.definition.service_id == *id && it.source != Source::Maintenance;
        for id in self.ids(|it| replaces_checks && is_replaced(&it.check) && is_omitted(&it.check)) {
            self.remove_check(&id);
        }
        Ok(())
    }

    pub(super) fn register_check(&mut self, check: &Check) -> Outcome {
        self.allows([check], Origin::Client)?;
        self.has_owner(check)?;
        self.has_room_for(std::slice::from_ref(check))?;
        self.put(check, Origin::Client, false);
        self.save(check);
        Ok(())
    }

    pub(super) fn remove_check(&mut self, id: &str) {
        let Some(old) = self.checks.remove(id) else { return };
        self.cancelled.extend(old.run.map(|(run, _)| run));
        if old.origin == Origin::Client {
            self.files.remove(&path("checks", id));
        }
        if old.health.has_file {
            self.files.remove(&path("states", id));
        }
    }

    pub(super) fn remove_service(&mut self, id: &str) {
        if let Some((_, Origin::Client)) = self.services.remove(id) {
            self.files.remove(&path("services", id));
        }
        for check in self.ids(|it| it.check.definition.service_id == id) {
            self.remove_check(&check);
        }
    }

    /// Enables or disables maintenance mode for a service, or for the node if `service` is `None`.
    pub(super) fn set_maintenance(&mut self, service: Option<&str>, enable: bool, reason: &str) -> Outcome {
        let (id, name, what, subject) = match service {
            None => ("_node_maintenance".to_owned(), "Node", "node", "the node".to_owned()),
            Some("") => return Err(Error::NoServiceNamed),
            Some(id) if !self.services.contains_key(id) => return Err(Error::ServiceNotRegistered(id.to_owned())),
            Some(id) => (format!("_service_maintenance:{id}"), "Service", "service", format!("service '{id}'")),
        };
        let old = self.checks.get(&id).map(|old| old.check.clone());
        if !enable {
            self.messages.extend(old.map(|_| (format!("{subject} left maintenance mode"), false)));
            self.remove_check(&id);
            return Ok(());
        }
        if let Some(old) = old.filter(|old| old.source == Source::Maintenance) {
            self.save(&old);
            return Ok(());
        }
        // An ordinary check with the reserved ID makes way. Its last update stays on disk until the next start.
        self.cancelled.extend(self.checks.remove(&id).and_then(|old| old.run).map(|(run, _)| run));
        self.fits(Busy::Checks, self.checks.len() + 1)?;
        let default = format!(
            "Maintenance mode is enabled for this {what}, but no reason was provided. This is a default message."
        );
        let definition = CheckDefinition {
            id,
            name: format!("{name} Maintenance Mode"),
            notes: if reason.is_empty() { default } else { reason.to_owned() },
            service_id: service.unwrap_or_default().to_owned(),
            ..CheckDefinition::default()
        };
        let check = Check { definition, source: Source::Maintenance, has_several_kinds: false };
        self.messages.push((format!("{subject} entered maintenance mode"), false));
        self.put(&check, Origin::Client, false);
        self.save(&check);
        Ok(())
    }

    pub(super) fn reload(&mut self, services: &[Service], checks: &[Check]) -> Outcome {
        let all = || services.iter().flat_map(|service| &service.checks).chain(checks);
        self.allows(all(), Origin::File)?;
        let mut kept: BTreeSet<String> = services.iter().map(|service| service.entry.id.clone()).collect();
        kept.extend(self.services.iter().filter(|(_, (_, origin))| *origin == Origin::Client).map(|it| it.0.clone()));
        let mut owners = checks.iter().map(|check| &check.definition.service_id);
        if let Some(missing) = owners.find(|id| !id.is_empty() && !kept.contains(*id)) {
            return Err(Error::NoSuchService(missing.clone()));
        }
        self.fits(Busy::Services, kept.len())?;
        // A client's check counts towards the limit even if the files replace it.
        self.fits(Busy::Checks, all().count() + self.ids(|it| it.origin == Origin::Client).len())?;

        for id in draw::SERVICES.into_iter().filter(|id| !kept.contains(*id)) {
            self.remove_service(id);
        }
        let is_defined = |it: &Registered| all().any(|check| check.definition.id == it.check.definition.id);
        for id in self.ids(|it| it.origin == Origin::File && !is_defined(it)) {
            self.remove_check(&id);
        }
        for id in self.ids(|it| it.origin == Origin::Client && is_defined(it)) {
            self.files.remove(&path("checks", &id));
        }
        for service in services {
            if let Some((_, Origin::Client)) = self.services.get(&service.entry.id) {
                self.files.remove(&path("services", &service.entry.id));
            }
            self.put_service(service, Origin::File);
        }
        checks.iter().for_each(|check| self.put(check, Origin::File, true));
        Ok(())
    }

    /// Starts the agent. The configuration files take precedence over the state files.
    pub(super) fn start(&mut self) {
        (self.services, self.checks, self.reap_at) = Default::default();
        let (services, checks) = self.configured.clone();
        let skipping = |what: &str, name: &str, error: Error| {
            format!("skipping {what} '{name}' from the configuration files: {error}")
        };
        for service in &services {
            match self.allows(&service.checks, Origin::File) {
                Ok(()) => self.put_service(service, Origin::File),
                Err(error) => self.warn(skipping("service", &service.entry.name, error)),
            }
        }
        self.restore("agent/services/");
        for check in &checks {
            match self.allows([check], Origin::File).and_then(|()| self.has_owner(check)) {
                Ok(()) => self.put(check, Origin::File, false),
                Err(error) => self.warn(skipping("check", &check.definition.name, error)),
            }
        }
        self.restore("agent/checks/");
        self.restore("agent/states/");
    }

    fn restore(&mut self, folder: &str) {
        let mut files = std::mem::take(&mut self.files);
        files.retain(|name, file| !name.starts_with(folder) || self.restore_file(name, file.clone()));
        self.files = files;
    }

    /// Applies a state file. Returns whether the agent must keep the file.
    fn restore_file(&mut self, name: &str, file: File) -> bool {
        match file {
            File::Damaged => {
                self.warn(format!("ignoring state file {name}, which cannot be read: the file is damaged"));
            }
            File::Service(entry) if self.services.contains_key(&entry.id) => return false,
            File::Service(entry) => drop(self.services.insert(entry.id.clone(), (entry, Origin::Client))),
            File::Check(check) if self.checks.contains_key(&check.definition.id) => return false,
            File::Check(mut check) => {
                let id = check.definition.id.clone();
                if self.has_owner(&check).is_err() {
                    self.warn(format!("deleted check '{id}' because its service is no longer registered"));
                    return false;
                }
                CRITICAL.clone_into(&mut check.definition.status);
                match self.allows([&*check], Origin::Client) {
                    Ok(()) => self.put(&check, Origin::Client, false),
                    Err(error) => self.warn(format!("skipping persisted check '{id}': {error}")),
                }
            }
            File::Update { id, status, output, until } => {
                let is_valid = self.config.local.time_of_day.is_none() || self.now < until;
                let found = self.checks.get_mut(&id).filter(|it| is_valid && it.check.type_name() == "ttl");
                let Some(it) = found else { return false };
                it.critical_since = (status == CRITICAL).then_some(self.now);
                it.health = Health { status, output, is_result: true, has_file: true, saved_at: None };
            }
        }
        true
    }

    fn set_health(&mut self, id: &str, status: &str, output: String) {
        let it = self.checks.get_mut(id).expect("the caller found the check");
        if it.health.status != status || status == CRITICAL && !it.is_announced {
            let reason = if status == PASSING { "" } else { output.trim() };
            let colon = if reason.is_empty() { "" } else { ": " };
            let reason = draw::shortened(reason, 512);
            self.messages.push((format!("check '{id}' is now {status}{colon}{reason}"), status != PASSING));
        }
        it.is_announced = true;
        it.critical_since = (status == CRITICAL).then(|| it.critical_since.unwrap_or(self.now));
        (it.health.status, it.health.output) = (status.to_owned(), output);
    }

    pub(super) fn update(&mut self, id: &str, status: &str, output: &str) -> Outcome {
        if ![PASSING, WARNING, CRITICAL].contains(&status) {
            return Err(Error::BadCheckStatus(status.to_owned()));
        }
        let it = self.checks.get_mut(id).ok_or_else(|| Error::NoTtl(id.to_owned()))?;
        let Source::Ttl(ttl) = it.check.source else { return Err(Error::NoTtl(id.to_owned())) };
        let (output, until) = (draw::shortened(output, it.check.output_limit()), self.now + ttl);
        let health = &mut it.health;
        // A repeated update is saved only to extend the expiry time, and at most four times per TTL.
        let has_aged = |at: Instant| self.config.local.time_of_day.is_some() && at + ttl / 4 <= self.now;
        let is_repeated = health.is_result && health.status == status && health.output == output;
        if !is_repeated || health.saved_at.is_none_or(has_aged) {
            (health.saved_at, health.has_file) = (Some(self.now), true);
            let update = File::Update { id: id.to_owned(), status: status.to_owned(), output: output.clone(), until };
            self.files.insert(path("states", id), update);
        }
        (health.is_result, it.due) = (true, Some((until, until)));
        self.set_health(id, status, output);
        Ok(())
    }

    /// Records the start of a run.
    pub(super) fn begin_run(&mut self, id: &str, run: CheckRunId, timeout: Duration) {
        let it = self.checks.get_mut(id).expect("the caller found the check");
        (it.due, it.run) = (None, Some((run, self.now + timeout + RESULT_GRACE)));
    }

    pub(super) fn finish_run(&mut self, id: &str, status: &str, output: String) {
        let it = self.checks.get_mut(id).expect("the caller found the check");
        let Source::Run { interval, .. } = it.check.source else { return };
        (it.due, it.run) = (Some((self.now + interval, self.now + interval)), None);
        let is_failure = status == CRITICAL;
        it.failures.push(is_failure);
        let streak = it.failures.iter().rev().position(|other| *other != is_failure).map_or(u64::MAX, |n| n as u64);
        let [passing, warning, critical] = thresholds(&it.check);
        let status = match is_failure {
            false if streak >= passing => status,
            true if streak >= critical => CRITICAL,
            true if (1..=streak).contains(&warning) => WARNING,
            _ => return,
        };
        it.health.is_result = true;
        self.set_health(id, status, output);
    }

    /// Returns the latest time at which the agent may wake up.
    pub(super) fn deadline(&self) -> Option<Instant> {
        let of_check = |it: &Registered| it.due.map(|(_, latest)| latest).or(it.run.map(|(_, until)| until));
        self.checks.values().filter_map(of_check).chain(self.reap_at).min()
    }

    /// Applies the expiries, timeouts and deregistrations that are due.
    pub(super) fn pass_time(&mut self) {
        let (now, mut outdated) = (self.now, Vec::new());
        for id in self.ids(|it| it.check.type_name() == "ttl" && it.due.is_some_and(|(at, _)| at <= now)) {
            let it = self.checks.get_mut(&id).expect("the ID was just listed");
            let mut output = "TTL expired".to_owned();
            if std::mem::take(&mut it.health.is_result) {
                outdated.push(id.clone());
                if !it.health.output.is_empty() {
                    output = format!("{output} (last output before timeout follows): {}", it.health.output);
                }
            }
            it.due = None;
            self.set_health(&id, CRITICAL, output);
        }
        for id in self.ids(|it| it.run.is_some_and(|(_, until)| until <= now)) {
            let it = &self.checks[&id];
            self.cancelled.extend(it.run.map(|(run, _)| run));
            self.finish_run(&id, CRITICAL, draw::timed_out(it.check.definition.timeout));
        }
        if self.reap_at.take_if(|at| *at <= now).is_some() {
            self.reap();
        }
        for id in outdated.iter().filter(|id| self.checks.contains_key(*id)) {
            self.files.remove(&path("states", id));
        }
    }

    fn reap(&mut self) {
        let (now, minimum) = (self.now, self.config.local.min_deregister_after);
        for id in self.ids(|it| !it.check.definition.deregister_critical_service_after.is_zero()) {
            self.reap_at = Some(now + self.config.local.reap_interval);
            let Some(it) = self.checks.get(&id) else { continue };
            let after = it.check.definition.deregister_critical_service_after.max(minimum);
            let service = it.check.definition.service_id.clone();
            if !service.is_empty() && it.critical_since.is_some_and(|since| since + after < now) {
                self.warn(format!("deregistered service '{service}': check '{id}' was critical for too long"));
                self.remove_service(&service);
            }
        }
    }

    pub(super) fn follow_aliases(&mut self) {
        for id in self.ids(|it| it.check.source == Source::Alias) {
            let (status, output) = self.aliased(&self.checks[&id]);
            self.set_health(&id, &status, output);
        }
    }

    fn aliased(&self, alias: &Registered) -> (String, String) {
        let (node, service) = (&alias.check.definition.later.alias_node, &alias.check.definition.later.alias_service);
        if !service.is_empty() && !self.services.contains_key(service) {
            return (CRITICAL.to_owned(), format!("Service {service} could not be found on node {node}"));
        }
        let mut targets: Vec<_> = self.checks.values().collect();
        targets.retain(|it| ["", service].contains(&it.check.definition.service_id.as_str()));
        targets.sort_by_key(|it| &it.check.definition.service_id);
        let critical = targets.iter().find(|it| it.health.status == CRITICAL);
        let Some(worst) = critical.or_else(|| targets.iter().rfind(|it| it.health.status == WARNING)) else {
            let output = if targets.is_empty() { "No checks found." } else { "All checks passing." };
            return (PASSING.to_owned(), output.to_owned());
        };
        let is_guarded = self.config.acl.is_on() && self.config.acl.enforced.version_8;
        let output = match alias.origin {
            Origin::Client if is_guarded && self.service_name(worst) != self.service_name(alias) => {
                "Aliased check \"<hidden>\" failing: <hidden>".to_owned()
            }
            _ => format!("Aliased check {:?} failing: {}", worst.check.definition.name, worst.health.output),
        };
        (worst.health.status.clone(), output)
    }
}
