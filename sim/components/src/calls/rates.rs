//! Checks the agents' rate limits against a model. Also checks which operations the agents record in their metrics.

use lictor_core::agent::Operation;
use lictor_core::api::rate_limit::{Rate, RateLimits};
use lictor_core::api::txn::Verb;
use lictor_core::api::{
    Call, Consistency, Error, ReadOptions, Request, Response, agent, cached, catalog, coordinate, health, operator,
    prepared, session, snapshot, status,
};
use lictor_core::error::Busy;
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};

use crate::harness::cluster::{Cluster, Shape, TICK, millis};
use crate::harness::requests::{get, instances, op, put, registration, stale, transaction};
use crate::harness::{CheckOutcome, RngExt as _, brief};

/// The limit that applies to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Class {
    Read,
    Write,
    Exempt,
}

#[derive(Clone, Debug)]
struct Case {
    request: Request,
    class: Class,
    /// Whether agents also send this kind of request on their own initiative. A server exempts forwarded requests of
    /// this kind from its rate limits.
    is_maintenance: bool,
    /// The operation that the leader records if the request succeeds.
    operation: Option<Operation>,
}

/// A token bucket. Instead of a token count, it stores the time needed to accumulate the available tokens.
#[derive(Clone, Copy, Debug, Default)]
struct Bucket {
    rate: Option<Rate>,
    credit: Duration,
    updated: Instant,
}

impl Bucket {
    fn take(&mut self, now: Instant, rate: Rate) -> bool {
        let full = rate.interval * rate.burst;
        self.credit = if self.rate == Some(rate) { full.min(self.credit + now.since(self.updated)) } else { full };
        (self.rate, self.updated) = (Some(rate), now);
        self.credit.checked_sub(rate.interval).map(|left| self.credit = left).is_some()
    }
}

/// The model of one agent.
#[derive(Clone, Debug, Default)]
struct Model {
    limits: RateLimits,
    reads: Bucket,
    writes: Bucket,
    operations: Vec<Operation>,
}

impl Model {
    /// Charges a request to the modeled rate limits of `host`. If the agent must reject the request, returns which
    /// limit was exceeded and that limit's burst size.
    fn admit(&mut self, cluster: &Cluster, host: usize, is_write: bool) -> Option<(Busy, u64)> {
        if !cluster.agents[host].view().config().server {
            let rate = self.limits.client.filter(|rate| !self.reads.take(cluster.now, *rate))?;
            self.operations.push(Operation::RpcExceeded);
            return Some((Busy::ClientRate, rate.burst.into()));
        }
        let (rate, bucket) =
            if is_write { (self.limits.writes, &mut self.writes) } else { (self.limits.reads, &mut self.reads) };
        let rate = rate.filter(|rate| !bucket.take(cluster.now, *rate))?;
        let is_enforced = !self.limits.is_permissive;
        self.operations.push(Operation::RateExceeded { is_write, is_enforced });
        let what = if is_write && host == cluster.leader() { Busy::LeaderRate } else { Busy::ServerRate };
        is_enforced.then_some((what, rate.burst.into()))
    }
}

fn cases(cluster: &mut Cluster) -> Result<Vec<Case>, String> {
    use Class::{Exempt, Read, Write};
    let create = || session::Request::Create(session::NewSession::default());
    let (Response::SessionCreated(session), Response::AgentInfo(info)) =
        (cluster.must(0, create())?, cluster.must(0, agent::Request::AgentInfo)?)
    else {
        return Err(violation!("limits/accepted", "a response has the wrong type"));
    };
    let (read, name) = (ReadOptions::default, str::to_owned);
    let deregister = |node: &str| {
        let (node, service_id) = (name(node), name("none"));
        catalog::Request::Deregister(catalog::Deregistration { node, service_id, check_id: String::new() }).into()
    };
    let register = |node, address| catalog::Request::Register(registration(node, address, "web")).into();
    let execute = prepared::Request::Execute {
        name: name("none"),
        limit: 0,
        near: None,
        agent: name(""),
        client: None,
        read: read(),
    };
    let position = coordinate::NodeCoordinate { node: name("n1"), coordinate: info.coordinate };
    let autopilot =
        operator::Request::SetAutopilotConfiguration { settings: operator::Autopilot::default(), cas: None };
    let abort = snapshot::Request::Restore { id: session.0, step: snapshot::Step::Abort };
    let cases: [(Request, Class, bool, Option<Operation>); 23] = [
        (get("k", read()), Read, false, None),
        (get("k", stale()), Read, false, None),
        (get("k", ReadOptions { consistency: Consistency::Consistent, ..read() }), Read, false, None),
        (put("k", 1), Write, false, Some(Operation::Kv)),
        (transaction([op(Verb::GetTree, "k", 0)]), Read, false, None),
        (transaction([op(Verb::Set, "k", 1)]), Write, false, Some(Operation::Txn)),
        (transaction([]), Exempt, false, None),
        (health::Request::Node { name: name(""), read: read() }.into(), Exempt, false, None),
        (health::Request::Node { name: name("n1"), read: read() }.into(), Read, true, None),
        (catalog::Request::Node { name: name("n1"), read: read() }.into(), Read, true, None),
        (session::Request::Info { id: uuid::Uuid::nil().to_string(), read: read() }.into(), Exempt, false, None),
        (session::Request::Info { id: session.to_string(), read: read() }.into(), Read, false, None),
        (create().into(), Write, false, Some(Operation::Session)),
        (session::Request::Renew { id: session.to_string() }.into(), Exempt, false, Some(Operation::Renew)),
        (register("external", "192.0.2.1"), Write, false, Some(Operation::Register)),
        (register("n1", "10.0.0.1"), Write, true, Some(Operation::Register)),
        (deregister("external"), Write, false, Some(Operation::Deregister)),
        (deregister("n1"), Write, true, Some(Operation::Deregister)),
        (coordinate::Request::Update(position).into(), Write, true, None),
        (execute.into(), Read, false, None),
        (status::Request::Peers.into(), Exempt, false, None),
        (autopilot.into(), Exempt, false, None),
        (abort.into(), Exempt, false, None),
    ];
    Ok(cases
        .map(|(request, class, is_maintenance, operation)| Case { request, class, is_maintenance, operation })
        .into())
}

fn draw_limits(rng: &mut Rng) -> Result<RateLimits, String> {
    let mut limits = RateLimits::default();
    for limit in [&mut limits.client, &mut limits.reads, &mut limits.writes] {
        let per_second = *rng.pick(&[2, 4, 10]);
        let rate = Rate::new(per_second.into(), rng.below(4) as u32);
        same!("rate/interval", rate.interval, millis(1_000) / per_second, "the interval of {per_second} per second");
        *limit = (!rng.one_in(3)).then_some(rate);
    }
    limits.is_permissive = rng.one_in(4);
    Ok(limits)
}

/// Sends random requests to agents whose rate limits change from time to time.
pub(super) fn buckets(rng: &mut Rng) -> CheckOutcome {
    let shape = Shape::of(*rng.pick(&[1, 3]), 1);
    let mut cluster = Cluster::start(rng, shape, |_| {})?;
    let cases = cases(&mut cluster)?;
    let mut models = vec![Model::default(); cluster.agents.len()];
    for step in 0..400 {
        if step % 50 == 0 {
            for (host, model) in models.iter_mut().enumerate() {
                model.limits = draw_limits(rng)?;
                cluster.set_rates(host, model.limits)?;
            }
        }
        if rng.one_in(8) {
            cluster.run(*rng.pick(&[TICK, millis(100) - TICK, millis(100), millis(250), millis(500)]));
        }
        let (host, case) = (cluster.any_host(rng), rng.pick(&cases));
        check_call(&mut cluster, &mut models, host, case)?;
    }
    Ok(())
}

fn check_call(cluster: &mut Cluster, models: &mut [Model], host: usize, case: &Case) -> CheckOutcome {
    (0..models.len()).for_each(|host| drop(cluster.operations(host)));
    cluster.sent.clear();
    // The HTTP server asks the published view first.
    let call = Call::new(case.request.clone());
    let reply = match cluster.agents[host].view().answer(cluster.now, &call) {
        Some(reply) => reply,
        None => cluster.call(host, call)?,
    };
    let route: Vec<usize> = [host].into_iter().chain(cluster.forwards().map(|(sent, _)| sent.to)).collect();
    let what = || format!("{} on the hosts {route:?}", brief(&case.request));
    let mut rejection = None;
    for (hop, at) in route.iter().enumerate() {
        same!("rate/rejected-call-stops", rejection, None::<(Busy, u64)>, "the limit before hop {hop} of {}", what());
        if case.class != Class::Exempt && !(hop > 0 && case.is_maintenance) {
            rejection = models[*at].admit(cluster, *at, case.class == Class::Write);
        }
    }
    if route.len() > 1 {
        models[host].operations.push(Operation::Rpc);
        models[host].operations.extend(rejection.map(|_| Operation::RpcExceeded));
    }
    let expected = rejection.map(|(what, limit)| Error::Busy { what, limit });
    let error = reply.err().filter(|error| *error != Error::NoSuchQuery);
    same!("rate/token-bucket", error, expected, "the error of {}", what());
    models[cluster.leader()].operations.extend(case.operation.filter(|_| rejection.is_none()));
    for (at, model) in models.iter_mut().enumerate() {
        let mut expected = std::mem::take(&mut model.operations);
        expected.sort();
        same!("metrics/operations", cluster.operations(at), expected, "the operations of host {at} for {}", what());
    }
    Ok(())
}

/// Sets the rate limits to zero. Checks that cached reads are rejected, but that agents still synchronize their
/// services with the catalog.
pub(super) fn internal_calls(rng: &mut Rng) -> CheckOutcome {
    let mut cluster = Cluster::start(rng, Shape::of(1, 1), |config| config.local.sync_interval = millis(5_000))?;
    let mut limits = RateLimits::default();
    let closed = Some(Rate::new(0.0, 0));
    (limits.client, limits.reads, limits.writes) = (closed, closed, closed);
    for (host, what) in [(0, Busy::ServerRate), (1, Busy::ClientRate)] {
        cluster.set_rates(host, limits)?;
        let reply = cluster.ask(host, cached::Request::new(instances(None, stale())))?;
        same!("rate/cache-is-limited", reply, Err(Error::Busy { what, limit: 0 }), "a cached read on host {host}");
        let service = agent::ServiceDefinition { name: "web".to_owned(), ..agent::ServiceDefinition::default() };
        cluster.must(host, agent::Request::RegisterService(Box::new(service)))?;
    }
    let count = |cluster: &Cluster| {
        ["n1", "n2"].iter().filter_map(|node| cluster.agents[0].store().service(node, "web")).count()
    };
    cluster.wait_until("the services are in the catalog despite the rate limits", |cluster| count(cluster) == 2)?;
    for host in 0..2 {
        cluster.must(host, agent::Request::DeregisterService { id: "web".to_owned() })?;
    }
    cluster.wait_until("the services have left the catalog despite the rate limits", |cluster| count(cluster) == 0)
}
