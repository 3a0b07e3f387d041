//! Checks the limits that follow from a client agent's memory, and the anti-entropy of large registrations.

use lictor_core::api::agent::{CheckDefinition, Request, ServiceDefinition};
use lictor_core::api::{self, Call, Error, ReadOptions, Response, catalog};
use lictor_core::error::{Busy, CommitFailure};
use lictor_core::id::Index;
use lictor_core::rng::Rng;

use super::quota::configure;
use crate::harness::CheckOutcome;
use crate::harness::cluster::{Cluster, Shape, millis};

const CLIENT: usize = 1;

/// A memory limit that leaves 16 MiB to local clients.
const SMALL: Option<u64> = Some(40 << 20);

/// Returns a service's ID. The order of the IDs depends on whether case is ignored.
fn id(number: usize) -> String {
    format!("{}-{number}", ["api", "Web"][number % 2])
}

fn service(number: usize, tag_bytes: usize) -> ServiceDefinition {
    ServiceDefinition {
        id: id(number),
        name: "web".to_owned(),
        tags: Some(vec!["t".repeat(tag_bytes)]),
        checks: vec![CheckDefinition { id: id(number), ttl: millis(3_600_000), ..CheckDefinition::default() }],
        ..ServiceDefinition::default()
    }
}

fn accepts(cluster: &mut Cluster, request: Request) -> Result<bool, String> {
    let call = cluster.send(CLIENT, Call::new(request));
    match cluster.wait(call)?.1 {
        Ok(_) => Ok(true),
        Err(Error::CannotCommit { cause: CommitFailure::AgentFull { .. }, .. }) => Ok(false),
        Err(error) => Err(format!("a change failed for another reason than memory: {error}")),
    }
}

fn register(cluster: &mut Cluster, number: usize, tag_bytes: usize) -> Result<bool, String> {
    accepts(cluster, Request::RegisterService(service(number, tag_bytes).into()))
}

/// Registers services of 100 KB until one is refused, and returns the number of accepted ones.
fn fill(cluster: &mut Cluster) -> Result<usize, String> {
    for number in 0..200 {
        if !register(cluster, number, 100_000)? {
            return Ok(number);
        }
    }
    Err("no registration was refused".to_owned())
}

/// Checks that a full agent refuses only the registrations that grow, even after its limit has been lowered.
pub(super) fn registrations(rng: &mut Rng) -> CheckOutcome {
    const RULE: &str = "local-memory/registrations";
    let cluster = &mut Cluster::start(rng, Shape::of(1, 1), |_| {})?;
    configure(cluster, CLIENT, Some(44 << 20), None);
    let count = fill(cluster)?;
    require!((50..60).contains(&count), RULE, "{count} services fit into 20 MiB");
    require!(accepts(cluster, Request::DeregisterService { id: id(0) })?, RULE, "a deregistration was refused");
    require!(register(cluster, count, 100_000)?, RULE, "a deregistration has freed no memory");

    configure(cluster, CLIENT, SMALL, None);
    for (number, bytes, expected) in [(1, 100_000, true), (1, 90_000, true), (1, 100_000, false), (0, 1, false)] {
        same!(RULE, register(cluster, number, bytes)?, expected, "the acceptance of {} with {bytes} bytes", id(number));
    }
    let mut renamed = service(2, 100_000);
    renamed.checks[0].id = "new".to_owned();
    require!(!accepts(cluster, Request::RegisterService(renamed.clone().into()))?, RULE, "a second check fits");
    require!(accepts(cluster, Request::ReplaceService(renamed.into()))?, RULE, "a replacement was refused");

    let update = Request::UpdateCheck { id: id(1), status: "warning".to_owned(), output: "o".repeat(4_000) };
    let maintenance = Request::NodeMaintenance { enable: true, reason: "r".repeat(4_000) };
    require!(accepts(cluster, update)? && accepts(cluster, maintenance)?, RULE, "a status was refused");
    let Response::LocalChecks(checks) = cluster.must(CLIENT, Request::Checks)? else { return Err("no checks".into()) };
    require!(checks.iter().any(|check| check.status == "warning"), RULE, "the update was lost");
    require!(checks.iter().all(|check| check.output.len() + check.notes.len() < 200), RULE, "a text has grown");
    Ok(())
}

/// Checks that blocking queries and registrations share the memory, and that neither excludes the other.
pub(super) fn blocking_queries(rng: &mut Rng) -> CheckOutcome {
    const RULE: &str = "local-memory/queries";
    let read = ReadOptions { index: Index(1 << 40), ..ReadOptions::default() };
    let query = Call::new(catalog::Request::Node { name: "absent".to_owned(), read });

    for (registers_first, limit, services) in [(true, 256, 40..50), (false, 744, 1..5)] {
        let cluster = &mut Cluster::start(rng, Shape::of(1, 1), |_| {})?;
        configure(cluster, CLIENT, SMALL, None);
        if registers_first {
            fill(cluster)?;
        }

        let last = cluster.send_batch(CLIENT, vec![query.clone(); limit]);
        same!(RULE, cluster.take_reply(last), None, "the reply to the last query that fits");
        let busy = Error::Busy { what: Busy::BlockedQueries, limit: limit as u64 };
        same!(RULE, cluster.call(CLIENT, query.clone())?, Err(busy), "the reply to one more query");
        let count = fill(cluster)?;
        require!(services.contains(&count), RULE, "{count} services fit beside {limit} queries");
    }
    Ok(())
}

/// Checks that anti-entropy repairs large registrations with one write per difference, and reads them in pages.
pub(super) fn pages(rng: &mut Rng) -> CheckOutcome {
    const RULE: &str = "local-memory/pages";
    let cluster = &mut Cluster::start(rng, Shape::of(1, 1), |config| {
        config.local.sync_interval = millis(10_000);
    })?;
    for number in 0..50 {
        register(cluster, number, 100_000)?;
    }
    cluster.run(millis(5_000));

    let rows = |cluster: &mut Cluster| {
        let request = catalog::Request::Node { name: "n2".to_owned(), read: ReadOptions::default() };
        let Response::NodeServices(read) = cluster.must(0, request)? else { return Err("no services".to_owned()) };
        read.value.ok_or_else(|| "the node is missing".to_owned())
    };
    let before = rows(cluster)?;
    same!(RULE, before.services.len(), 50, "the number of rows");

    // The operator removes one row, changes another, and adds a third.
    let removal = catalog::Deregistration { node: "n2".to_owned(), service_id: id(0), check_id: String::new() };
    cluster.must(0, catalog::Request::Deregister(removal))?;
    for id in [id(1 + rng.below(49) as usize), id(99)] {
        let service = Some(catalog::Service { id, name: "web".to_owned(), ..catalog::Service::default() });
        let registration = catalog::Registration { node: (*before.node).clone(), service, checks: Vec::new() };
        cluster.must(0, catalog::Request::Register(Box::new(registration)))?;
    }
    cluster.sent.clear();
    cluster.run(millis(25_000));

    let after = rows(cluster)?;
    let contents = |node: &catalog::NodeServices| -> Vec<_> {
        node.services.iter().map(|it| (it.id.clone(), it.tags.clone())).collect()
    };
    require!(contents(&before) == contents(&after), RULE, "the catalog was not repaired");
    let requests = || cluster.forwards().map(|(_, forward)| &forward.call.request);
    let writes = requests().filter(|it| matches!(it, api::Request::Catalog(_)) && it.read_options().is_none());
    same!(RULE, writes.count(), 3, "the number of writes");
    let has_pages = requests().any(|it| matches!(it, api::Request::Refined(_)));
    require!(has_pages, RULE, "the comparison has used no pages");
    Ok(())
}
