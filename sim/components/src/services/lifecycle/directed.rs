//! Tests cases that random steps do not reach: slow disks, queued runs, chains of aliases and defaults.

use std::collections::BTreeMap;

use lictor_core::api::Request;
use lictor_core::api::agent::{CheckDefinition, CheckOptions, ServiceDefinition};
use lictor_core::api::health::{self, CRITICAL, PASSING, WARNING};
use lictor_core::check_run::{CheckResult, CheckRun};
use lictor_core::config::Config;
use lictor_core::registrations::{RegistrationEvent, Registrations, RegistrationsOutput};
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};

use super::draw::{NODE, shortened};
use crate::harness::{CheckOutcome, RngExt as _};

const START: Instant = Instant::ZERO;
const SECOND: Duration = Duration::from_secs(1);
/// The maximum number of state files in a batch that is not synced.
const BATCH: usize = 16;

pub(crate) fn edge_cases(rng: &mut Rng) -> CheckOutcome {
    let mut config = crate::harness::config(0);
    config.acl.datacenter = rng.one_in(2).then(|| "dc1".to_owned());
    config.local.sync_interval = Duration::ZERO;
    slow_disk(rng, config.clone())?;
    queued_runs(rng, config.clone())?;
    alias_chain(rng, config.clone())?;
    maintenance_over_the_limit(rng, config.clone())?;
    shared_watches(rng, config)?;
    logged_output(rng)
}

/// Starts an agent whose configuration files define `checks`.
fn start(rng: &mut Rng, mut config: Config, checks: Vec<CheckDefinition>) -> Registrations {
    config.local.definitions.checks = checks;
    Registrations::new(&config, &BTreeMap::new(), Rng::seeded(rng.u64()), START)
}

fn named(id: &str) -> CheckDefinition {
    CheckDefinition { id: id.to_owned(), name: id.to_owned(), ..CheckDefinition::default() }
}

fn outputs(local: &mut Registrations, now: Instant) -> Vec<RegistrationsOutput> {
    local.handle_timeout(now);
    local.close_batch(now);
    std::iter::from_fn(|| local.poll_output()).collect()
}

fn update(local: &mut Registrations, id: &str, status: &str) -> CheckOutcome {
    let reply = local.update_check(START, id, status, "reason".to_owned());
    reply.map_err(|error| violation!("local/reply", "a valid update fails: {error}"))
}

/// Checks that states are persisted in limited batches, one batch at a time.
fn slow_disk(rng: &mut Rng, config: Config) -> CheckOutcome {
    let excess = rng.between(1, 3) as usize;
    let ids: Vec<_> = (0..=BATCH + excess).map(|number| number.to_string()).collect();
    let mut local = start(rng, config, ids.iter().map(|id| CheckDefinition { ttl: SECOND, ..named(id) }).collect());
    ids.iter().try_for_each(|id| update(&mut local, id, PASSING))?;
    // The first improvement is synced, in a batch of its own.
    let steps = [(false, vec![BATCH]), (false, vec![]), (true, vec![1]), (true, vec![excess]), (true, vec![])];
    for (is_confirmed, expected) in steps {
        if is_confirmed {
            local.handle_states_persisted();
        }
        let sizes = outputs(&mut local, START).into_iter().filter_map(|output| match output {
            RegistrationsOutput::PersistStates(changes) => Some(changes.len()),
            _ => None,
        });
        same!("local/state-files", sizes.collect::<Vec<_>>(), expected, "the sizes of the batches are");
    }
    Ok(())
}

fn started_runs(local: &mut Registrations, now: Instant) -> Vec<CheckRun> {
    let run = |output| if let RegistrationsOutput::RunCheck(run) = output { Some(run) } else { None };
    outputs(local, now).into_iter().filter_map(run).collect()
}

/// Checks the limit on concurrent runs and the default timeout of each kind of check. A queued check that gets a new
/// definition loses its place in the queue.
fn queued_runs(rng: &mut Rng, mut config: Config) -> CheckOutcome {
    let (slots, interval) = (rng.between(1, 4) as usize, SECOND * *rng.pick(&[3, 11, 40]));
    config.local.probes = slots;
    let define = |kind: u8| {
        let mut check = CheckDefinition { interval, ..named(&kind.to_string()) };
        let (mut options, target) = (CheckOptions::default(), "target".to_owned());
        match kind {
            0 => check.http = target,
            1 => check.tcp = target,
            2 => check.later.grpc = target,
            3 => options.udp = target,
            4 => options.h2ping = target,
            5 => check.script = target,
            _ => (check.docker_container_id, check.script) = (target.clone(), target),
        }
        check.set_options(&options);
        check
    };
    let (mut local, now) = (start(rng, config, (0..8).map(define).collect()), START + interval);
    local.handle_timeout(now);
    let rare = CheckDefinition { tcp: "target".to_owned(), interval: SECOND * 100_000_000, ..named("7") };
    same!("local/reply", local.register_check(now, &rare).err(), None, "the error of a valid registration is");
    let (mut running, mut timeouts) = (Vec::new(), Vec::new());
    for remaining in (0..=7).rev() {
        running.extend(started_runs(&mut local, now));
        same!("local/runs", running.len(), slots.min(remaining), "the number of concurrent runs is");
        if let Some(run) = running.pop() {
            timeouts.push(run.timeout);
            local.handle_check_result(now, run.id, CheckResult::TimedOut);
        }
    }
    timeouts.sort_unstable();
    let expected = [vec![interval.min(SECOND * 10)], vec![SECOND * 10; 4], vec![SECOND * 30; 2]].concat();
    same!("local/runs", timeouts, expected, "the default timeouts are");
    Ok(())
}

/// Checks that a status passes through a chain of aliases in one batch, and that a cycle does not preserve a failure.
fn alias_chain(rng: &mut Rng, mut config: Config) -> CheckOutcome {
    let service = |name: &str| ServiceDefinition { name: name.to_owned(), ..ServiceDefinition::default() };
    config.local.definitions.services = ["a", "b", "c"].map(service).into();
    let mut checks = vec![CheckDefinition { ttl: SECOND, service_id: "c".to_owned(), ..named("source") }];
    let links = &[("a", "b"), ("b", "c"), ("c", "a")][..rng.between(2, 3) as usize];
    for &(owner, target) in links {
        let mut alias = CheckDefinition { service_id: owner.to_owned(), ..named(owner) };
        target.clone_into(&mut alias.later.alias_service);
        checks.push(alias);
    }
    let mut local = start(rng, config, checks);
    for status in [PASSING, CRITICAL, WARNING, PASSING] {
        update(&mut local, "source", status)?;
        outputs(&mut local, START);
        for check in local.checks() {
            let is_current = check.status == status && (status == PASSING || check.output.ends_with("reason"));
            require!(is_current, "alias/health", "the end of a chain is {status}, but a link is {check:?}");
        }
    }
    Ok(())
}

/// Checks that aliases share one query per node and token, and that the agent does not query its own node.
fn shared_watches(rng: &mut Rng, mut config: Config) -> CheckOutcome {
    config.local.sync_interval = SECOND * 600;
    config.name = NODE.to_uppercase();
    (config.acl.token, config.acl.config_file_token) = (None, rng.one_in(2).then(|| "file".to_owned()));
    let fallback = config.acl.config_file_token.clone().unwrap_or_default();
    let aliases = [("n2", ""), ("N2", ""), ("n2", "own"), (NODE, ""), ("", "")].map(|(node, token)| {
        let mut alias = CheckDefinition { token: token.to_owned(), ..named(&rng.u64().to_string()) };
        (alias.later.alias_node, alias.later.alias_service) = (node.to_owned(), "web".to_owned());
        alias
    });
    let mut local = start(rng, config, aliases.into());
    for expected in [vec![format!("n2 as {fallback}"), "n2 as own".to_owned()], Vec::new()] {
        let mut queries = Vec::new();
        for output in outputs(&mut local, START) {
            if let RegistrationsOutput::Ask { token, request, .. } = output
                && let Request::Health(health::Request::Node { name, read }) = *request
                && read.wait.is_some()
            {
                queries.push(format!("{name} as {token}"));
            }
        }
        queries.sort();
        same!("alias/queries", queries, expected, "the new queries are");
    }
    Ok(())
}

/// Checks that a log message quotes at most 512 bytes of a check's output, without the surrounding whitespace.
fn logged_output(rng: &mut Rng) -> CheckOutcome {
    let text = "o".repeat(rng.between(512, 513) as usize);
    let (check, status, output) = ("a".to_owned(), WARNING.to_owned(), format!(" {text}\n"));
    let message = RegistrationEvent::Changed { check, status, output }.to_string();
    let is_quoted = message.ends_with(&format!(": {}", shortened(&text, 512)));
    require!(is_quoted, "local/log", "an output of {} bytes is logged as {message:?}", text.len());
    Ok(())
}

/// Checks that maintenance mode replaces an ordinary check with its ID, even if the agent started with too many checks.
fn maintenance_over_the_limit(rng: &mut Rng, mut config: Config) -> CheckOutcome {
    config.local.checks = 1;
    let checks = ["a", "_node_maintenance"].map(|id| CheckDefinition { ttl: SECOND, ..named(id) });
    let mut local = start(rng, config, checks.into());
    same!("local/reply", local.set_node_maintenance(START, true, ("", "")).err(), None, "the error");
    let kinds: BTreeMap<_, _> = local.checks().map(|check| (&*check.id, &*check.kind)).collect();
    same!("local/checks", kinds, BTreeMap::from([("_node_maintenance", "maintenance"), ("a", "ttl")]), "the checks");
    Ok(())
}
