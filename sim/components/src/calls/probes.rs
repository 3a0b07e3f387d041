//! Checks when an agent probes a server, and how it reacts to the server's reports and to silence.

use lictor_core::api::{Call, ReadOptions, Request, Response};
use lictor_core::io::Input;
use lictor_core::rng::Rng;
use lictor_core::rpc::Body;
use lictor_core::time::{Duration, Instant};

use super::route::Route;
use crate::harness::cluster::{Cluster, Shape, millis};
use crate::harness::packets::Signal;
use crate::harness::requests::{blocking, get, index_of, put, stale};
use crate::harness::{CheckOutcome, RngExt as _, address};

/// The interval between probes while only blocking queries wait.
const IDLE_INTERVAL: Duration = Duration::from_secs(2);

/// Returns the times of the probes since `start`, relative to `start`.
fn probes(cluster: &Cluster, start: Instant) -> Vec<Duration> {
    let probes = cluster.queries.iter().filter(|sent| matches!(sent.header.signal, Some(Signal::Probe(_))));
    probes.filter(|sent| sent.at >= start).map(|sent| sent.at.since(start)).collect()
}

/// Writes a key, and returns a query that blocks until the next write.
fn watch(route: &mut Route, key: &str) -> Result<Request, String> {
    route.cluster.must(route.server, put(key, 1))?;
    let read = get(key, ReadOptions::default());
    let index = index_of(route.cluster.must(route.server, read.clone())?);
    Ok(blocking(read, index, None))
}

/// Checks that slow calls cause one probe per interval, however many they are. No call is sent again, and the reports list
/// no calls.
pub(super) fn schedule(rng: &mut Rng) -> CheckOutcome {
    let mut route = Route::draw(rng)?;
    let start = route.cluster.now;
    route.cluster.is_holding = true;
    let writes: Vec<_> = (0..rng.between(1, 5)).map(|_| route.send(put("k", 1))).collect();
    route.cluster.sent.clear();

    let rounds = rng.between(1, 3) as u32;
    route.cluster.run(route.interval * rounds);
    let lists_calls = |signal: &Signal| matches!(signal, Signal::Status { report: Some(it), .. } if it.open.is_some());
    let lists =
        route.cluster.queries.iter().filter_map(|sent| sent.header.signal.as_ref()).filter(|it| lists_calls(it));
    same!("probes/digest", lists.count(), 0, "the reports that list calls although none is lost");
    same!("probes/no-resend", route.cluster.forwards().count(), 0, "the resends of slow calls");

    route.cluster.release();
    for id in writes {
        same!("probes/no-resend", route.cluster.reply(id, "a slow write")?, Ok(Response::Done(true)), "a slow write");
    }
    route.cluster.run(IDLE_INTERVAL * 2);
    let expected: Vec<_> = (1..=rounds).map(|round| route.interval * round).collect();
    same!("probes/schedule", probes(&route.cluster, start), expected, "the probes for slow writes");
    Ok(())
}

/// Checks that a blocking query causes a probe only every two seconds. A lost reply is fetched at the next probe, or as soon
/// as the connection closes.
pub(super) fn idle_links(rng: &mut Rng) -> CheckOutcome {
    let mut route = Route::draw(rng)?;
    let query = watch(&mut route, "k")?;
    let start = route.cluster.now;
    let id = route.send(query);

    let rounds = rng.between(1, 3) as u32;
    let expected: Vec<_> = (0..rounds).map(|round| route.interval * 2 + IDLE_INTERVAL * round).collect();
    let since_probe = millis(rng.between(1, 1_999));
    route.cluster.run(expected[expected.len() - 1] + since_probe);
    same!("probes/idle", probes(&route.cluster, start), expected, "the probes for a blocking query");

    route.cluster.drops = Some(Body::is_reply);
    route.cluster.must(route.server, put("k", 2))?;
    route.cluster.drops = None;
    // A follower would also suspect its leader, which is the subject of other tests.
    let is_closed = !route.cluster.agents[route.host].view().config().server && rng.one_in(2);
    if is_closed {
        route.cluster.feed(route.host, Input::Disconnected { to: address(route.server), unsent: Vec::new() });
    }
    let (took, reply) = route.cluster.wait(id)?;
    let delay = if is_closed { Duration::ZERO } else { IDLE_INTERVAL - since_probe };
    same!("probes/lost-reply", (took, reply.err()), (delay, None), "the end of a query whose reply was lost");
    Ok(())
}

/// Checks that one report repairs a lost call and a lost cancellation, and leaves the other calls alone.
pub(super) fn repairs(rng: &mut Rng) -> CheckOutcome {
    const RULE: &str = "probes/repairs";
    let mut route = Route::draw(rng)?;
    let queries = rng.between(2, 5) as usize;
    // Watches of one key would share a query.
    let watches = (0..queries).map(|n| watch(&mut route, &format!("k{n}"))).collect::<Result<Vec<_>, _>>()?;
    let ids: Vec<_> = watches.into_iter().map(|query| route.send(query)).collect();

    route.cluster.drops = Some(|body| matches!(body, Body::Forward(_) | Body::CancelForward { .. }));
    route.cluster.feed(route.host, Input::Hangup { id: ids[rng.below(queries as u64) as usize] });
    let read = get("other", ReadOptions::default());
    let id = route.send(read.clone());
    route.cluster.drops = None;
    route.cluster.sent.clear();
    let blocked = |route: &Route| route.cluster.agents[route.server].open_calls().0;
    same!(RULE, blocked(&route), queries, "the server's queries after a lost cancellation");

    let (took, reply) = route.cluster.wait(id)?;
    same!(RULE, (took, reply.err()), (route.interval, None), "the end of a lost read");
    let resent: Vec<_> = route.cluster.forwards().map(|(_, forward)| &forward.call.request).collect();
    same!(RULE, resent, [&read], "the calls that are sent again");
    same!(RULE, blocked(&route), queries - 1, "the server's queries after a probe");
    Ok(())
}

/// Checks that a read leaves a silent server only once another server has answered. If all servers are silent, the agent's own
/// link may be congested.
pub(super) fn silence(rng: &mut Rng) -> CheckOutcome {
    const CLIENT: usize = 3;
    const RULE: &str = "probes/silence";
    let mut cluster = Cluster::start(rng, Shape::of(3, 1), |_| {})?;
    let receivers = |cluster: &Cluster| cluster.forwards().map(|(sent, _)| sent.to).collect::<Vec<_>>();

    cluster.silent = Some(CLIENT);
    let id = cluster.send(CLIENT, Call::new(get("k", stale())));
    cluster.run(millis(rng.between(600, 3_000)));
    same!(RULE, receivers(&cluster).len(), 1, "the attempts of a read while all servers are silent");
    cluster.silent = None;
    same!(RULE, cluster.wait(id)?.1.err(), None, "the error of a read after the silence");

    cluster.run(millis(1_000));
    cluster.sent.clear();
    cluster.must(CLIENT, get("k", stale()))?;
    let server = receivers(&cluster)[0];
    cluster.silent = Some(server);
    cluster.sent.clear();
    let id = cluster.send(CLIENT, Call::new(get("k", stale())));

    // The read is overdue after one interval, and the probe after another. The other servers then get a quarter interval.
    let (took, reply) = cluster.wait(id)?;
    same!(RULE, (took, reply.err()), (millis(250) * 9 / 4, None), "the end of a read whose server is silent");
    let is_silent: Vec<_> = receivers(&cluster).into_iter().map(|to| to == server).collect();
    same!(RULE, is_silent, [true, false], "whether each attempt goes to the silent server");
    Ok(())
}
