//! Checks the reads that DNS lookups send for unusual names, and the exact limits on staleness and size.

use lictor_core::api::{Call, Consistency, Error, Request, Response, catalog, health, prepared};
use lictor_core::dns::{self, Code, Kind, Lookup, Options, Query, Question};
use lictor_core::rng::Rng;
use lictor_core::time::Duration;

use crate::harness::cluster::{Cluster, Shape, TICK, millis};
use crate::harness::{CheckOutcome, RngExt as _};

const RULE: &str = "dns/lookup-steps";

/// Names with their expected reads and response codes, in a catalog that contains only the server `n1`.
const NAMES: [(&str, &[&str], Code); 25] = [
    ("consul", &["instances consul"], Code::Found),
    ("n1.node.dc1.consul", &["node n1"], Code::Found),
    ("a.b.node.consul", &["node a.b", "nodes"], Code::NoSuchName),
    ("consul.service.consul", &["health consul"], Code::Found),
    ("_consul._udp.consul", &["health consul udp", "health consul"], Code::Found),
    ("_a.b.service.consul", &["health b _a", "instances b"], Code::NoSuchName),
    ("a._b.service.consul", &["health _b a", "instances _b"], Code::NoSuchName),
    ("_a.service.consul", &["health _a"], Code::Found),
    ("a..service.consul", &[], Code::NoSuchName),
    ("_a.query.consul", &["query _a"], Code::Found),
    ("_a._b.query.consul", &["query a", "queries"], Code::NoSuchName),
    ("_a.b.query.consul", &["query _a.b", "queries"], Code::NoSuchName),
    ("a._b.query.consul", &["query a._b", "queries"], Code::NoSuchName),
    ("a._b.consul", &[], Code::NoSuchName),
    ("_a.dc1.consul", &[], Code::Found),
    ("_a.consul", &[], Code::Found),
    ("dc.consul", &[], Code::Found),
    ("node.consul", &[], Code::Found),
    ("dc1.dc.consul", &[], Code::Found),
    ("dc9.consul", &["datacenters"], Code::NoSuchName),
    ("n1.node.addr.consul", &[], Code::NoSuchName),
    ("1.2.0.192.in-addr.arpa", &["nodes", "at 192.0.2.1"], Code::NoSuchName),
    (
        "1.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.2.ip6.arpa",
        &["nodes", "at 2000::1"],
        Code::NoSuchName,
    ),
    ("11.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.2.ip6.arpa", &[], Code::NoSuchName),
    ("111.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.2.ip6.arpa", &[], Code::NoSuchName),
];

/// Resolves each name against a server, and varies the reply at each step.
pub(super) fn lookups(rng: &mut Rng) -> CheckOutcome {
    let (mut cluster, defaults) = (Cluster::start(rng, Shape::LONE, |_| {})?, Options::default());
    same!(RULE, defaults.max_stale, Duration::from_secs(10 * 365 * 86_400), "the default of `max_stale`");
    for (name, expected, code) in NAMES {
        let (allow_stale, max_stale) = (!rng.one_in(4), millis(rng.below(5_000)));
        let options = Options { allow_stale, max_stale, ..defaults.clone() };
        let name = if rng.one_in(2) { name.to_uppercase() } else { name.to_owned() };
        let mut lookup = dns::look_up(&options, Question { name: name.clone(), kind: Kind::Ns, time: 0, client: None });
        let mut reads = Vec::new();
        while reads.len() <= expected.len()
            && let Lookup::Ask(query) = &lookup
        {
            let call = query.call(&options);
            reads.push(describe(&call));
            let reply = cluster.call(0, call)?;
            if let Ok(response) = &reply {
                check_staleness(rng, &options, query, response.clone())?;
                check_size(rng, &options, query, response.clone())?;
            }
            let error = rng.pick(&[Error::NoLeader, Error::PermissionDenied, Error::UnknownToken]).clone();
            let failure = code_of(&query.clone().answer(&options, Err(error.clone()), rng));
            let is_failure = failure.map(|code| code == Code::Failed);
            same!(RULE, is_failure, Some(true), "whether {name} gets SERVFAIL after {error:?}");
            lookup = query.clone().answer(&options, reply, rng);
        }
        same!(RULE, reads, expected, "the reads for {name}");
        same!(RULE, code_of(&lookup), Some(code), "the response code for {name}");
    }
    Ok(())
}

fn code_of(lookup: &Lookup) -> Option<Code> {
    if let Lookup::Answer(answer) | Lookup::Elsewhere(answer) = lookup { Some(answer.code) } else { None }
}

fn describe(call: &Call) -> String {
    match &call.request {
        _ if call.datacenter.is_some() => format!("{call:?}"),
        Request::Catalog(catalog::Request::Node { name, .. }) => format!("node {name}"),
        Request::Catalog(catalog::Request::Nodes { .. }) => "nodes".to_owned(),
        Request::Catalog(catalog::Request::Service { name, .. }) => format!("instances {name}"),
        Request::Catalog(catalog::Request::At { address, .. }) => format!("at {address}"),
        Request::Catalog(catalog::Request::Datacenters) => "datacenters".to_owned(),
        Request::Health(health::Request::Service { name, tag: None, .. }) => format!("health {name}"),
        Request::Health(health::Request::Service { name, tag: Some(tag), .. }) => format!("health {name} {tag}"),
        Request::Prepared(prepared::Request::Execute { name, .. }) => format!("query {name}"),
        Request::Prepared(prepared::Request::List { .. }) => "queries".to_owned(),
        other => format!("{other:?}"),
    }
}

/// Checks that a stale read is repeated on the leader if and only if its age exceeds `max_stale`.
fn check_staleness(rng: &mut Rng, options: &Options, query: &Query, mut response: Response) -> CheckOutcome {
    let read = describe(&query.call(options));
    for excess in 0..3 {
        let Some(meta) = response.meta_mut() else { break };
        meta.last_contact = options.max_stale + TICK * excess;
        let next = match query.clone().answer(options, Ok(response.clone()), rng) {
            Lookup::Ask(next) => Some(next.call(options)).filter(|call| describe(call) == read),
            _ => None,
        };
        let retry = next.and_then(|call| Some(call.request.read_options()?.consistency));
        let expected = (options.allow_stale && excess > 0).then_some(Consistency::Default);
        same!("dns/max-stale", retry, expected, "the retry of `{read}` at {excess} ns over `max_stale`");
    }
    Ok(())
}

/// Checks that a reply is large from 256 rows, and that the zone lists at most three name servers.
fn check_size(rng: &mut Rng, options: &Options, query: &Query, mut response: Response) -> CheckOutcome {
    let rows = rng.between(255, 256) as usize;
    match &mut response {
        Response::Nodes(read) if !read.value.is_empty() => read.value = vec![read.value[0].clone(); rows],
        Response::HealthOf(read) if !read.value.is_empty() => read.value = vec![read.value[0].clone(); rows],
        Response::Instances(read) if !read.value.is_empty() => {
            read.value = vec![read.value[0].clone(); rows];
            if let Lookup::Answer(answer) = query.clone().answer(options, Ok(response.clone()), rng) {
                same!(RULE, answer.answers.len(), 3, "the number of name servers");
            }
        }
        _ => return Ok(()),
    }
    same!("dns/slow-lookups", dns::is_large(&Ok(response)), rows == 256, "whether a reply with {rows} rows is large");
    Ok(())
}
