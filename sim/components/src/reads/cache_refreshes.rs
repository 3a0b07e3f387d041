//! Checks how the cache for `?cached` reads reacts to unchanged results, errors and very large responses.

use std::sync::Arc;

use lictor_core::api::cached::{self, Freshness};
use lictor_core::api::{Call, Error, ReadOptions, Request, Response, catalog, health};
use lictor_core::id::{CallId, Index};
use lictor_core::rng::Rng;
use lictor_core::rpc::Forward;
use lictor_core::time::Duration;
use lictor_core::wire;

use crate::harness::cluster::{Cluster, Shape, millis};
use crate::harness::interceptor::MockServer;
use crate::harness::requests::{blocking, instances, registration};
use crate::harness::{CheckOutcome, RngExt as _};

fn read(mock: &mut MockServer, request: &Request, index: u64) -> CallId {
    mock.cluster.send(1, Call::new(cached::Request::new(blocking(request.clone(), Index(index), None))))
}

fn at(response: &Response, index: u64) -> Response {
    let mut response = response.clone();
    response.meta_mut().into_iter().for_each(|meta| meta.index = Index(index));
    response
}

fn cached_result(mock: &mut MockServer, id: CallId) -> Option<Response> {
    let Ok(Response::Cached(answer)) = mock.result(id)? else { return Some(Response::Done(false)) };
    Some(Response::clone(&answer.response))
}

/// Returns the only new call, which must have this index and wait time. Earlier refreshes must have been cancelled.
fn refresh(mock: &mut MockServer, index: u64, seconds: u64, clients: usize) -> Result<Forward, String> {
    let forward = mock.expect_call(&format!("a refresh at index {index}"))?;
    let read = forward.call.request.read_options().cloned().unwrap_or_default();
    let (blocked, busy) = mock.cluster.agents[1].open_calls();
    let actual = (read.index.0, read.wait.unwrap_or_default().as_secs().min(30), blocked + busy);
    same!("cache/refresh", actual, (index, seconds, clients + 1), "a refresh's index, wait time and open calls");
    Ok(forward)
}

/// Follows one cache entry through errors, shared fetches and blocking queries.
pub(crate) fn refreshes(rng: &mut Rng) -> CheckOutcome {
    // A read that sorts by distance bypasses the copies, so the cache's own calls reach the server.
    let filter = catalog::Filter { near: Some("n1".to_owned()), ..catalog::Filter::default() };
    let options = ReadOptions::default();
    let request: Request = match rng.below(3) {
        0 => instances(filter.near, options),
        1 => catalog::Request::Services { node_meta: Default::default(), read: options }.into(),
        _ => {
            health::Request::Service { name: "web".to_owned(), tag: None, passing: false, filter, read: options }.into()
        }
    };
    let mut cluster = Cluster::start(rng, Shape::of(1, 1), |_| {})?;
    let old = cluster.must(1, request.clone())?;
    cluster.must(0, catalog::Request::Register(registration("external", "192.0.2.1", "web")))?;
    let new = cluster.must(1, request.clone())?;
    let (mock, pause) = (&mut MockServer::new(cluster, 1, 0), millis(50));

    // A lagging server may refuse a valid request, so an ordinary read must confirm each refusal.
    for error in [Error::PermissionDenied, Error::UnknownToken, Error::RootToken, Error::NoSuchQuery, Error::NoLeader] {
        let (id, fetch) = (read(mock, &request, 0), refresh(mock, 0, 30, 1)?);
        mock.reply(&fetch, Err(error.clone()));
        let expected = if error == Error::NoLeader { Err(error.clone()) } else { Ok(old.clone()) };
        if expected.is_ok() {
            let retry = mock.expect_call("a refused read")?;
            same!("cache/bypass", retry.call.request, request, "the request after {error:?}");
            mock.reply(&retry, expected.clone());
        }
        same!("cache/bypass", mock.result(id), Some(expected), "the reply after {error:?}");
    }

    let mut index = rng.between(2, 100);
    let [first, second, blocked] = [0, index - 1, index].map(|known| read(mock, &request, known));
    let fetch = refresh(mock, 0, 30, 3)?;
    mock.reply(&fetch, Ok(at(&old, index)));
    for id in [first, second] {
        same!("cache/result", cached_result(mock, id), Some(at(&old, index)), "a read that shares a fetch");
    }
    for (response, step) in [(&old, 0), (&old, 1), (&old, 3), (&new, 1)] {
        mock.cluster.run(pause);
        let watch = refresh(mock, index, 30, 1)?;
        index += step;
        mock.reply(&watch, Ok(at(response, index)));
        let expected = (*response == new).then(|| at(&new, index));
        same!("cache/blocks", cached_result(mock, blocked), expected, "a blocking query at index {index}");
    }

    // A client that is ahead replaces a pending query, but does not shorten the pause between two queries.
    let is_pending = rng.one_in(2);
    if is_pending {
        mock.cluster.run(pause);
        refresh(mock, index, 30, 0)?;
    }
    let ahead = [2, 2].map(|lead| read(mock, &request, index + lead));
    if !is_pending {
        mock.expect_no_call("a read during the pause")?;
        mock.cluster.run(pause);
    }
    for seconds in [1, 1] {
        let watch = refresh(mock, index, seconds, 2)?;
        index += 1;
        mock.reply(&watch, Ok(at(&new, index)));
        mock.cluster.run(pause);
    }
    refresh(mock, index, 30, 2)?;

    let mut freshness = Freshness::default();
    freshness.max_age = Some(Duration::ZERO);
    let strict = Call::new(cached::Request::new(request).with_freshness(freshness));
    let (id, fetch) = (mock.cluster.send(1, strict.clone()), refresh(mock, 0, 30, 3)?);
    mock.reply(&fetch, Err(Error::NoLeader));
    for id in [id, mock.cluster.send(1, strict)] {
        same!("cache/result", cached_result(mock, id), Some(at(&new, index)), "a read while the refresh fails");
    }
    same!("cache/blocks", ahead.map(|id| mock.result(id).is_some()), [false; 2], "whether a failure ends queries");
    mock.expect_no_call("a failed refresh")
}

/// Grows a list of one large instance to an encoded size of `size` bytes. The copies share their node record.
fn grown(template: &Response, size: usize) -> Response {
    let Response::Instances(mut list) = at(template, 5) else { return template.clone() };
    list.value = vec![list.value[0].clone(); size / wire::size(template)];
    let missing = size - wire::size(&Response::Instances(list.clone()));
    Arc::make_mut(&mut list.value[0].node).address.push_str(&"x".repeat(missing));
    Response::Instances(list)
}

/// Checks the exact capacity of the cache, and that an entry with a blocked client is never evicted.
pub(crate) fn capacity(rng: &mut Rng) -> CheckOutcome {
    const CAPACITY: usize = 64 << 20;
    let mut cluster = Cluster::start(rng, Shape::of(1, 1), |_| {})?;
    cluster.must(0, catalog::Request::Register(registration("external", &"x".repeat(200_000), "web")))?;
    let requests = ["a", "b"].map(|near| instances(Some(near.to_owned()), ReadOptions::default()));
    let template = cluster.must(0, requests[0].clone())?;
    let mock = &mut MockServer::new(cluster, 1, 0);
    let (first, excess) = (rng.between(1 << 20, 60 << 20) as usize, rng.below(2) as usize);
    let (second, is_watched) = (CAPACITY + excess - if rng.one_in(3) { 0 } else { first }, rng.one_in(2));
    for (request, size, index) in [(&requests[0], first, if is_watched { 5 } else { 0 }), (&requests[1], second, 0)] {
        read(mock, request, index);
        let fetch = mock.expect_call("a new entry")?;
        // An entry holds its request twice: as its key, and for refreshes.
        mock.reply(&fetch, Ok(grown(&template, size - 2 * wire::size(&Call::new(request.clone())))));
    }
    let hits = requests.map(|request| {
        let id = read(mock, &request, 0);
        mock.result(id).is_some()
    });
    let evicts = !is_watched && second <= CAPACITY;
    let expected = if first + second <= CAPACITY { [true, true] } else { [!evicts, evicts] };
    same!("cache/capacity", hits, expected, "the hits for {first} bytes (watched: {is_watched}) and {second} bytes");
    Ok(())
}
