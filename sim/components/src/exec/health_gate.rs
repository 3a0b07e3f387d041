//! Checks remote execution jobs that wait for a service to become healthy after their command.

use lictor_core::api::agent::{self, CheckDefinition, Reloadable, ServiceDefinition};
use lictor_core::api::event::{self, Event};
use lictor_core::api::{Response, kv, session};
use lictor_core::exec::child::{self, Ended};
use lictor_core::exec::layout::JobPath;
use lictor_core::id::RunId;
use lictor_core::io::Input;
use lictor_core::rng::Rng;

use super::runner::SECOND;
use crate::harness::cluster::{Cluster, Shape, TICK, millis};
use crate::harness::requests::{bytes, stale};
use crate::harness::{CheckOutcome, RngExt as _};

const RULE: &str = "exec/health-gate";
const JOB: &str = r#"{"Command": "restart", "Details": true, "WaitHealthy": "WEB", "HealthTimeout": 3000000000}"#;

/// Registers a service. The service has a passing TTL check if `has_check` is set.
fn register(cluster: &mut Cluster, id: &str, name: &str, has_check: bool) -> CheckOutcome {
    let check = CheckDefinition { ttl: SECOND * 3_600, status: "passing".to_owned(), ..Default::default() };
    let checks = Vec::from_iter(has_check.then_some(check));
    let service = ServiceDefinition { id: id.to_owned(), name: name.to_owned(), checks, ..Default::default() };
    cluster.must(0, agent::Request::RegisterService(Box::new(service))).map(drop)
}

fn update(cluster: &mut Cluster, service: &str, status: &str) -> CheckOutcome {
    let (id, status) = (format!("service:{service}"), status.to_owned());
    cluster.must(0, agent::Request::UpdateCheck { id, status, output: String::new() }).map(drop)
}

fn submit(cluster: &mut Cluster) -> Result<JobPath, String> {
    let Response::SessionCreated(session) = cluster.must(0, session::Request::Create(Default::default()))? else {
        return Err(violation!(RULE, "the job's session was not created"));
    };
    let (path, mode) = (JobPath::new("_rexec", session), kv::PutMode::Acquire(session.to_string()));
    cluster.must(0, kv::Request::Put { key: path.job(), value: bytes(JOB), flags: 0, mode })?;
    let event = Event { name: "_rexec".to_owned(), payload: path.event_payload(), ..Event::default() };
    cluster.must(0, event::Request::Fire(event))?;
    Ok(path)
}

/// Checks that the job has the exit code `code`, and that its details contain `detail`. An empty `code` means that the
/// job must not have a result yet.
fn expect_result(cluster: &mut Cluster, path: &JobPath, code: &str, detail: &str) -> CheckOutcome {
    let value: String = match cluster.must(0, kv::Request::Get { key: path.exit("n1"), read: stale() })? {
        Response::KvEntries(read) => read.value.iter().map(|entry| String::from_utf8_lossy(&entry.value)).collect(),
        other => format!("{other:?}"),
    };
    same!(RULE, value.lines().next().unwrap_or_default(), code, "the exit code in {value:?}");
    require!(value.contains(detail), RULE, "the result {value:?} does not mention `{detail}`");
    Ok(())
}

/// Checks that the command does not start without health checks, or after a reload has forbidden shell commands.
pub(super) fn refusals(rng: &mut Rng) -> CheckOutcome {
    let cluster = &mut Cluster::start(rng, Shape::LONE, |config| config.exec.enabled = true)?;
    let mut settings = Reloadable::of(cluster.agents[0].view().config());
    settings.exec_commands.only_named = true;
    cluster.must(0, agent::Request::Reconfigure(Box::new(settings)))?;
    let steps = [("a", "db", true, "not registered"), ("b", "web", true, "named"), ("c", "web", false, "no health")];
    for (id, name, has_check, reason) in steps {
        register(cluster, id, name, has_check)?;
        let path = submit(cluster)?;
        expect_result(cluster, &path, "255", reason)?;
    }
    Ok(())
}

/// Checks that a job succeeds only if every instance passes after the command, and the catalog has that status.
pub(super) fn outcomes(rng: &mut Rng) -> CheckOutcome {
    let case = rng.below(8);
    let cluster = &mut Cluster::start(rng, Shape::LONE, |config| {
        config.exec.enabled = true;
        // An interval of zero disables the synchronization with the catalog.
        config.local.sync_interval = SECOND * if case == 0 { 0 } else { 60 };
    })?;
    let (fast, slow) = *rng.pick(&[("a", "b"), ("b", "a")]);
    for (id, name) in [(fast, "web"), (slow, "Web"), ("c", "db")] {
        register(cluster, id, name, true)?;
    }
    if case != 0 {
        cluster.wait_until("the catalog has the services", |cluster| {
            cluster.agents[0].store().services_of("n1").count() == 4
        })?;
    }
    let (path, took) = (submit(cluster)?, rng.between(1, 500));
    cluster.run(millis(took));
    // This result precedes the end of the command, so it must not count.
    update(cluster, slow, "passing")?;
    if case == 1 {
        cluster.must(0, agent::Request::StepDown)?;
    }
    let code = Some(if case == 2 { 3 } else { 0 });
    cluster.feed(0, Input::Child { id: RunId(1), event: child::Event::Ended(Ended::Exited { code }) });
    let deadline = cluster.now + SECOND * 3;
    cluster.run(TICK);
    update(cluster, fast, "passing")?;
    let reason = match case {
        0 => update(cluster, slow, "passing").map(|()| "not accepted")?,
        1 => return expect_result(cluster, &path, "125", "stopped"),
        2 => return expect_result(cluster, &path, "3", "Failed"),
        3 => {
            cluster.must(0, agent::Request::StepDown)?;
            return expect_result(cluster, &path, "125", "stopped");
        }
        4 => {
            expect_result(cluster, &path, "", "")?;
            update(cluster, slow, "passing")?;
            cluster.run(SECOND * 2);
            return expect_result(cluster, &path, "0", &format!(":{took}}}"));
        }
        5 => update(cluster, slow, "warning").map(|()| "warning")?,
        6 => register(cluster, "d", "web", false).map(|()| "no health")?,
        _ => "not passed",
    };
    cluster.run(deadline.since(cluster.now) - TICK);
    expect_result(cluster, &path, "", "")?;
    cluster.run(TICK);
    expect_result(cluster, &path, "125", reason)
}
