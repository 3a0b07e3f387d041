//! Checks the quota for stored data: the writes that it refuses, and the end of the refusals.

use lictor_core::api::agent::{self, CheckDefinition, ServiceDefinition};
use lictor_core::api::storage::Settings;
use lictor_core::api::txn::{self, CatalogOp, CatalogVerb, Record, Verb};
use lictor_core::api::{Call, ReadOptions, Request, Response, catalog, kv, session};
use lictor_core::io::Input;
use lictor_core::rng::Rng;
use lictor_core::status::{Inspection, Kind, Level};

use crate::harness::CheckOutcome;
use crate::harness::cluster::{Cluster, Shape, millis};
use crate::harness::requests::{bytes, get, op, put, registration, transaction};

pub(super) const QUOTA: u64 = 96 << 10;

pub(super) fn configure(cluster: &mut Cluster, host: usize, memory_limit: Option<u64>, quota: Option<u64>) {
    let mut settings = Settings::default();
    settings.memory_limit = memory_limit;
    settings.quota = quota;
    cluster.feed(host, Input::Quota(settings));
}

fn start(rng: &mut Rng, shape: Shape) -> Result<Cluster, String> {
    let mut cluster = Cluster::start(rng, shape, |_| {})?;
    (0..shape.servers).for_each(|host| configure(&mut cluster, host, None, Some(QUOTA)));
    Ok(cluster)
}

fn charged(cluster: &Cluster) -> u64 {
    cluster.agents[cluster.leader()].store().sizes().charged()
}

pub(super) fn is_refused(cluster: &mut Cluster, host: usize, request: impl Into<Request>) -> Result<bool, String> {
    match cluster.ask(host, request)? {
        Ok(_) => Ok(false),
        Err(error) if error.is_over_quota() => Ok(true),
        Err(error) => Err(format!("a write failed for another reason than the quota: {error}")),
    }
}

/// Sends numbered writes until one is refused.
fn fill(cluster: &mut Cluster, host: usize, write: impl Fn(usize) -> Request) -> CheckOutcome {
    for number in 0..5_000 {
        if is_refused(cluster, host, write(number))? {
            return Ok(());
        }
    }
    Err("the quota never refused a write".to_owned())
}

fn lock(key: &str, size: usize, mode: kv::PutMode) -> Request {
    kv::Request::Put { key: bytes(key), value: vec![7; size].into(), flags: 0, mode }.into()
}

fn new_session() -> Request {
    let session = session::NewSession { node: Some("n1".to_owned()), ..session::NewSession::default() };
    session::Request::Create(session).into()
}

fn check_result(status: &str, output_bytes: usize) -> Request {
    let mut registration = registration("outside", "10.9.9.9", "web");
    let output = "x".repeat(output_bytes);
    registration.checks =
        vec![catalog::Check { id: "c".to_owned(), status: status.to_owned(), output, ..catalog::Check::default() }];
    catalog::Request::Register(registration).into()
}

pub(super) fn conditions(cluster: &mut Cluster) -> Vec<(Level, Kind)> {
    let leader = cluster.leader();
    cluster.feed(leader, Input::Inspection(Box::<Inspection>::default()));
    cluster.agents[leader].conditions().iter().map(|it| (it.level, it.kind)).collect()
}

/// Checks that keys are refused at the quota, small records at the hard limit, and other writes never.
pub(super) fn tiers(rng: &mut Rng) -> CheckOutcome {
    let mut cluster = start(rng, Shape::of(1, 1))?;
    let host = cluster.any_host(rng);
    cluster.must(host, check_result("passing", 0))?;
    cluster.must(host, put("big", 5_000))?;
    same!("quota/warning", conditions(&mut cluster), vec![], "the conditions of an empty store");

    fill(&mut cluster, host, |number| put(&format!("app/{number}"), 1_000))?;
    let size = charged(&cluster);
    require!((QUOTA - 2_000..=QUOTA + 500).contains(&size), "quota/keys", "keys were refused at {size} bytes");
    same!("quota/warning", conditions(&mut cluster), vec![(Level::Failing, Kind::Quota)], "the conditions when full");

    let Response::SessionCreated(id) = cluster.must(host, new_session())? else { return Err("no session".to_owned()) };
    let acquire = || kv::PutMode::Acquire(id.to_string());
    let service = |id: &str| Request::from(catalog::Request::Register(registration("outside", "10.9.9.9", id)));
    let at_quota = [
        (lock("lock", 10, acquire()), false),
        (service("other"), false),
        (put("semaphore/.lock", 100), false),
        (put("new", 0), true),
        (lock("large-lock", 5_000, acquire()), true),
        (put("big", 7_000), true),
    ];
    for (number, (write, expected)) in at_quota.into_iter().enumerate() {
        same!("quota/reserve", is_refused(&mut cluster, host, write)?, expected, "the refusal of write {number}");
    }

    fill(&mut cluster, host, |_| new_session())?;
    let size = charged(&cluster);
    let hard_limit = QUOTA + QUOTA / 8;
    require!(size.abs_diff(hard_limit) < 1_500, "quota/hard-limit", "sessions were refused at {size} bytes");
    let at_hard_limit = [
        (check_result("warning", 4_000), false),
        (check_result("warning", 20_000), false),
        (check_result("critical", 20_000), false),
        (service("third"), true),
        (service("other"), false),
        (put("big", 5_000), false),
        (lock("lock", 10, acquire()), false),
        (lock("lock", 500, kv::PutMode::Release(id.to_string())), false),
        (transaction([op(Verb::Delete, "app/0", 0), op(Verb::Set, "app/a", 1_000)]), false),
        (transaction([op(Verb::Delete, "app/1", 0), op(Verb::Set, "app/b", 2_000)]), true),
        (session::Request::Renew { id: id.to_string() }.into(), false),
        (get("big", ReadOptions::default()), false),
        (kv::Request::DeleteTree { prefix: bytes("app/") }.into(), false),
        (put("new", 1_000), false),
    ];
    for (number, (write, expected)) in at_hard_limit.into_iter().enumerate() {
        same!("quota/always", is_refused(&mut cluster, host, write)?, expected, "the refusal of request {number}");
    }
    Ok(())
}

/// Checks that a full store takes every check result and a maintenance mode, but no unbounded output.
pub(super) fn check_results(rng: &mut Rng) -> CheckOutcome {
    const CHECKS: usize = 20;
    let mut cluster = start(rng, Shape::of(1, 1))?;
    let host = cluster.any_host(rng);
    let check = |id: &str, status: &str, characters: usize| catalog::Check {
        node: "outside".to_owned(),
        id: id.to_owned(),
        name: id.to_owned(),
        status: status.to_owned(),
        output: "€".repeat(characters),
        ..catalog::Check::default()
    };
    let register = |check: catalog::Check| {
        let mut registration = registration("outside", "10.9.9.9", "web");
        registration.checks = vec![check];
        Request::from(catalog::Request::Register(registration))
    };
    for number in 0..CHECKS {
        cluster.must(host, register(check(&number.to_string(), "passing", 0)))?;
    }
    fill(&mut cluster, host, |number| put(&format!("app/{number}"), 1_000))?;
    fill(&mut cluster, host, |_| new_session())?;

    cluster.must(host, register(check("_node_maintenance", "critical", 20)))?;
    for number in 0..CHECKS {
        let result = check(&number.to_string(), "critical", 30_000);
        let request = if rng.below(2) == 0 {
            register(result)
        } else {
            let op = CatalogOp { verb: CatalogVerb::Set, record: Record::Check(result.into()) };
            txn::Request { ops: vec![txn::Op::Catalog(op)], read: ReadOptions::default() }.into()
        };
        cluster.must(host, request)?;
    }

    let store = cluster.agents[0].store();
    let stored: Vec<_> = (0..CHECKS).filter_map(|number| store.check("outside", &number.to_string())).collect();
    let critical = stored.iter().filter(|check| check.status == "critical").count();
    same!("quota/results", critical, CHECKS, "the number of failed checks");
    let outputs = [stored[0].output.len(), stored[CHECKS - 1].output.len()];
    same!("quota/results", outputs, [4_350, 0], "the sizes of the first and the last output");
    let size = charged(&cluster) - store.sizes().results;
    require!(size <= QUOTA + QUOTA / 4 + CHECKS as u64, "quota/ceiling", "check results stored {size} bytes");
    Ok(())
}

/// Checks that a large recorded result of a transaction leaves the reserve to sessions.
pub(super) fn recorded_results(rng: &mut Rng) -> CheckOutcome {
    let mut cluster = start(rng, Shape::of(1, 1))?;
    cluster.must(1, put("big", 40_000))?;
    cluster.must(1, transaction([op(Verb::Get, "big", 0), op(Verb::Get, "big", 0), op(Verb::Set, "other", 0)]))?;

    let size = charged(&cluster);
    require!(size > QUOTA + QUOTA / 8, "quota/recorded", "the recorded result has left the store at {size} bytes");
    cluster.must(0, new_session()).map(drop)
}

/// Checks that writes count before they are committed.
pub(super) fn uncommitted(rng: &mut Rng) -> CheckOutcome {
    let mut cluster = start(rng, Shape::of(3, 0))?;
    let leader = cluster.leader();
    cluster.is_holding = true;
    let calls: Vec<_> =
        (0..40).map(|number| cluster.send(leader, Call::new(put(&format!("{number:02}"), 4_096)))).collect();
    cluster.release();

    let mut accepted = 0;
    for id in calls {
        accepted += usize::from(cluster.wait(id)?.1.is_ok());
    }
    let size = charged(&cluster);
    require!((QUOTA - 4_400..=QUOTA).contains(&size), "quota/uncommitted", "concurrent writes stored {size} bytes");
    same!("quota/no-effect", cluster.agents[leader].store().kv_len(), accepted, "the number of keys");
    Ok(())
}

/// Checks that the tombstones of small keys neither prolong the refusals nor stay in memory.
pub(super) fn tombstones(rng: &mut Rng) -> CheckOutcome {
    let mut cluster = start(rng, Shape::LONE)?;
    fill(&mut cluster, 0, |number| transaction((0..30).map(|part| op(Verb::Set, &format!("a/{number}/{part}"), 0))))?;
    cluster.must(0, kv::Request::DeleteTree { prefix: bytes("a/") })?;
    cluster.run(millis(3_000));

    cluster.must(0, put("new", 50_000))?;
    same!("quota/tombstones", cluster.agents[0].store().sizes().tombstones, 0, "the size of the tombstones");
    Ok(())
}

/// Checks that an agent keeps reporting check results while its new registrations are refused, and registers them later.
pub(super) fn anti_entropy(rng: &mut Rng) -> CheckOutcome {
    let mut cluster = Cluster::start(rng, Shape::of(1, 1), |config| config.local.sync_interval = millis(5_000))?;
    let service = |name: &str| ServiceDefinition { name: name.to_owned(), ..ServiceDefinition::default() };
    let check =
        |name: &str| CheckDefinition { name: name.to_owned(), ttl: millis(3_600_000), ..CheckDefinition::default() };
    let status = |cluster: &Cluster, id| cluster.agents[0].store().check("n2", id).map(|check| check.status.clone());
    cluster.must(1, agent::Request::RegisterCheck(Box::new(check("old"))))?;
    cluster.wait_until("the check is registered", |cluster| status(cluster, "old").is_some())?;

    configure(&mut cluster, 0, None, Some(1));
    let requests = [
        agent::Request::RegisterService(Box::new(service("web"))),
        agent::Request::RegisterCheck(Box::new(check("new"))),
        agent::Request::UpdateCheck { id: "old".to_owned(), status: "passing".to_owned(), output: "fine".to_owned() },
    ];
    cluster.send_batch(1, requests.map(Call::new));
    cluster.run(millis(1_000));
    let found = (status(&cluster, "old"), status(&cluster, "new"));
    same!("quota/results", found, (Some("passing".to_owned()), None), "the checks in a full catalog");

    configure(&mut cluster, 0, None, None);
    cluster.wait_until("the refused items are registered", |cluster| {
        status(cluster, "new").is_some() && cluster.agents[0].store().service("n2", "web").is_some()
    })
}
