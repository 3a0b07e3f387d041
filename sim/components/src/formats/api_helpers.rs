//! Checks the methods of the API's types that only the HTTP server and the I/O runtime call.

use lictor_core::api::catalog::{self, Check, HealthCheckDefinition};
use lictor_core::api::changes::{self, Selection};
use lictor_core::api::operator::{self, Writes};
use lictor_core::api::{Consistency, Request, Response, agent, cached, event, filter, refined, snapshot};
use lictor_core::error::CommitFailure;
use lictor_core::id::{Index, Term};
use lictor_core::rng::Rng;
use uuid::Uuid;

use crate::harness::CheckOutcome;
use crate::harness::cluster::{Cluster, Shape};
use crate::harness::requests::{bytes, get, instances, registration, stale};

/// Checks the properties of requests and records that follow from their fields.
pub(super) fn properties(rng: &mut Rng) -> CheckOutcome {
    let wrapped = |request: Request| Request::from(cached::Request::new(refined::Request::new(request)));
    let near = |node: &str| wrapped(instances(Some(node.to_owned()), stale()));
    for (given, named) in [("_agent", "own"), ("other", "other")] {
        let mut request = near(given);
        let found = [request.is_near_this_agent(), request.means_this_agent()];
        same!("api/this-agent", found, [given != named; 2], "whether {request:?} refers to the agent");
        request.name_this_agent("own");
        same!("api/this-agent", request, near(named), "a request with the agent's name");
    }
    for (request, expected) in [(instances(None, stale()), true), (get("k", stale()), false)] {
        let found = [cached::applies_to(&request), filter::supports_expressions(&request)];
        same!("api/supported", found, [expected; 2], "whether {request:?} supports the cache and filters");
    }

    for (kind, probe) in [("", ""), ("", "http"), ("", "tcp"), ("", "grpc"), ("ttl", "http")] {
        let [http, tcp, grpc] = ["http", "tcp", "grpc"].map(|name| "x".repeat(usize::from(name == probe)));
        let definition = Some(Box::new(HealthCheckDefinition { http, tcp, grpc, ..Default::default() }));
        let check = Check { kind: kind.to_owned(), definition, ..Check::default() };
        same!("api/check-type", check.type_name(), if kind.is_empty() { probe } else { kind }, "{check:?}");
    }

    let (mut check, mut options) = (agent::CheckDefinition::default(), agent::CheckOptions::default());
    check.header.insert("Accept".to_owned(), vec!["text/plain".to_owned()]);
    let plain = check.clone();
    (options.output_max_size, options.tcp_use_tls) = (rng.below(3), rng.one_in(2));
    check.set_options(&options);
    same!("api/check-options", check.options(), options, "the stored options");
    same!("api/check-options", check.header_fields().eq(&plain.header), true, "whether the headers are unchanged");
    check.set_options(&agent::CheckOptions::default());
    same!("api/check-options", check, plain, "a check whose options were reset");

    let (half, index) = (rng.u64(), rng.below(50));
    same!(
        "api/event-index",
        event::index_of(Uuid::from_u64_pair(half, half ^ index)),
        index.max(1),
        "an event's index"
    );
    let image = |index, term| snapshot::Image::new(Index(index), Term(term), || Box::new(std::iter::empty()));
    let found = [(index, 1), (index, 2), (index + 1, 1)].map(|(other, term)| image(other, term) == image(index, 1));
    same!("api/images", found, [true, false, false], "the equality of snapshots");
    Ok(())
}

/// Checks the translation of WAN addresses in a change stream, and the summary of whether writes are working.
pub(super) fn responses(rng: &mut Rng) -> CheckOutcome {
    let mut cluster = Cluster::start(rng, Shape::LONE, |_| {})?;
    let mut what = registration("x", "192.0.2.1", "web");
    what.node.tagged_addresses = Some([("wan".to_owned(), "192.0.2.9".to_owned())].into());
    cluster.must(0, catalog::Request::Register(what))?;
    let selection = Selection::new(vec![bytes("b"), bytes("a/x")], vec![bytes("a/")], &["Web".to_owned()]);
    let selection = selection.expect("the selection should be valid");
    same!("api/selection", selection.key_names().collect::<Vec<_>>(), ["a/", "b"], "the selected keys");
    same!("api/selection", selection.services(), ["web"], "the selected services");
    let mut response = cluster.must(0, changes::Request::new(selection, None, Consistency::Stale))?;
    let found = [None, Some("dc1"), Some("dc2")].map(|asked| response.is_from_other_datacenter(asked, "dc1"));
    same!("api/wan-addresses", found, [false, false, true], "whether a response is remote");
    response.use_wan_addresses();
    let Response::Changes(read) = response else {
        return Err("the response to a change stream request has the wrong type: expected a list of changes".to_owned());
    };
    let node = &read.value.events[0].services[0].instances[0].node;
    same!("api/wan-addresses", node.address, "192.0.2.9", "the translated address in a change stream");

    let Response::Health(mut health) = cluster.must(0, operator::Request::AutopilotHealth)? else {
        return Err(
            "the response to an autopilot health request has the wrong type: expected a health report".to_owned()
        );
    };
    let server = health.servers.pop().ok_or("autopilot's health report lists no server")?;
    let mut surplus = 0;
    for _ in 0..12 {
        let (voter, healthy, is_failing) = (!rng.one_in(3), rng.one_in(2), rng.one_in(5));
        health.servers.push(operator::ServerHealth { voter, healthy, ..server.clone() });
        health.write_failure = is_failing.then(|| CommitFailure::Stalled(Vec::new()));
        surplus += i32::from(voter && healthy) - i32::from(voter && !healthy);
        let by_quorum = if surplus > 0 { Writes::Working } else { Writes::AtRisk };
        same!("api/writes", health.writes(), if is_failing { Writes::Failing } else { by_quorum }, "{health:?}");
    }
    Ok(())
}
