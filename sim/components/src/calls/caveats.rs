//! Checks the replies that have a caveat: a failed failover, and a filter that an old server ignores.

use lictor_core::api::{Call, Error, ReadOptions, Reply, Request, Response, cached, prepared};
use lictor_core::rng::Rng;

use crate::harness::CheckOutcome;
use crate::harness::cluster::{Cluster, Shape};

fn ask(cluster: &mut Cluster, host: usize, call: Call) -> Result<(Reply, Option<Box<Response>>), String> {
    let id = cluster.send(host, call);
    let reply = cluster.wait(id)?.1;
    Ok((reply, cluster.uncertain_results.remove(&id)))
}

fn maybe_cached(request: impl Into<Request>, is_cached: bool) -> Request {
    if is_cached { cached::Request::new(request).into() } else { request.into() }
}

/// Returns the response inside the reply to a cached read. Returns `None` if the response has the wrong type for its call.
fn unwrapped(response: &Response, is_cached: bool) -> Option<&Response> {
    match response {
        Response::Cached(answer) => is_cached.then_some(&*answer.response),
        response => (!is_cached).then_some(response),
    }
}

/// Checks that an empty query fails while a failover datacenter is silent, with the empty result beside the error.
pub(super) fn failed_failover(rng: &mut Rng) -> CheckOutcome {
    let mut cluster = Cluster::start(rng, Shape::of(1, 1).with_remote(), |_| {})?;
    let failover = prepared::Failover { nearest_n: 1, datacenters: None };
    let service = prepared::Service { service: "web".to_owned(), failover, ..prepared::Service::default() };
    let query = prepared::Query { name: "q".to_owned(), service, ..prepared::Query::default() };
    cluster.must(0, prepared::Request::Create(Box::new(query)))?;
    let execute = |is_cached| {
        let (name, agent, read) = ("q".to_owned(), String::new(), ReadOptions::default());
        let execute = prepared::Request::Execute { name, limit: 0, near: None, agent, client: None, read };
        Call::new(maybe_cached(execute, is_cached))
    };

    let (reply, uncertain) = ask(&mut cluster, 1, execute(false))?;
    let is_certain = matches!(reply, Ok(Response::Executed(_))) && uncertain.is_none();
    require!(is_certain, "caveat/only-if-uncertain", "with all datacenters, the query gave {reply:?}, {uncertain:?}");

    cluster.cut_off = Some(2);
    for (host, is_cached) in [(0, false), (0, true), (1, false), (1, true)] {
        let (reply, uncertain) = ask(&mut cluster, host, execute(is_cached))?;
        same!("caveat/failover", reply, Err(Error::DatacenterUnreachable("dc2".to_owned())), "the reply at {host}");
        let result = match uncertain.as_deref().and_then(|response| unwrapped(response, is_cached)) {
            Some(Response::Executed(read)) => {
                Some((&*read.value.service, read.value.instances.len(), read.value.failovers))
            }
            _ => None,
        };
        same!("caveat/failover", result, Some(("web", 0, 1)), "the result at {host}, cached: {is_cached}");
    }
    Ok(())
}
