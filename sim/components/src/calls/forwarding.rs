//! Drops and duplicates the messages of forwarded calls, and checks the resulting resends, timeouts and errors.

use lictor_core::agent::Operation;
use lictor_core::api::{Call, Consistency, Error, ReadOptions, Response, status};
use lictor_core::id::CallId;
use lictor_core::io::Input;
use lictor_core::rng::Rng;
use lictor_core::rpc::Body;
use lictor_core::time::{Duration, Instant};

use crate::harness::cluster::{Cluster, Shape, TICK, millis};
use crate::harness::requests::{blocking, get, index_of, put, stale};
use crate::harness::{CheckOutcome, RngExt as _, address};

/// Returns the times of all attempts before `end`, with exponential backoff. The first attempt is at time zero. The gap
/// between attempts starts at `first`, and doubles up to `longest`.
fn schedule(first: Duration, longest: Duration, end: Duration) -> Vec<Duration> {
    let steps =
        std::iter::successors(Some((Duration::ZERO, first)), |(at, gap)| Some((*at + *gap, longest.min(*gap * 2))));
    steps.map(|(at, _)| at).take_while(|at| *at < end).collect()
}

/// Returns the times of all attempts before `end`, if each of the probes at this interval reveals a loss.
fn probe_schedule(interval: Duration, end: Duration) -> Vec<Duration> {
    schedule(interval, interval, end)
}

/// Returns the times of a lost write and of its lost settlements before `end`. A probe reveals each loss after 250 ms, and
/// the agent pauses for a heartbeat interval before it repeats a settlement.
fn settlement_schedule(end: Duration) -> Vec<Duration> {
    let settlements = std::iter::successors(Some(millis(250)), |at| Some(*at + millis(350)));
    std::iter::once(Duration::ZERO).chain(settlements).take_while(|at| *at < end).collect()
}

/// Returns the times at which `host` forwarded a call, relative to `start`.
fn attempts(cluster: &Cluster, host: usize, start: Instant) -> Vec<Duration> {
    cluster.forwards().filter(|(sent, _)| sent.from == host).map(|(sent, _)| sent.at.since(start)).collect()
}

fn cancellations(cluster: &Cluster) -> usize {
    cluster.sent.iter().filter(|sent| matches!(sent.envelope.body, Body::CancelForward { .. })).count()
}

/// Checks that a follower or a client agent tries again after each probe while the requests or the replies are lost. The
/// agent resends a read, and settles a write.
pub(super) fn resends(rng: &mut Rng) -> CheckOutcome {
    let patience = millis(*rng.pick(&[1_500, 2_100, 3_700, 7_000, 12_000]));
    let mut cluster = Cluster::start(rng, Shape::of(3, 1), |config| {
        config.limits.forward_wait = patience;
    })?;
    let (leader, client) = (cluster.leader(), 3);
    let follower = (leader + 1) % 3;
    for size in 0..4 {
        let (host, kind, loses_reply) = (*rng.pick(&[follower, client]), rng.below(3), rng.one_in(2));
        cluster.drops = None;
        cluster.must(host, put("k", 9))?;
        cluster.run(millis(600));
        let (is_write, is_stale) = (kind == 0, kind == 1 && host == client);
        let request =
            if is_write { put("k", size) } else { get("k", if is_stale { stale() } else { ReadOptions::default() }) };
        cluster.drops = Some(if loses_reply { Body::is_reply } else { |body| matches!(body, Body::Forward(_)) });
        let what = format!("{request:?} on host {host}");
        let (start, before) = (cluster.now, cluster.agents[leader].store().kv_changed());
        cluster.sent.clear();
        cluster.operations(host);
        let id = cluster.send(host, Call::new(request));
        let error = if is_write { Error::LeaderUnreachable } else { Error::ShuttingDown };
        let state = (cluster.agents[host].has_unfinished(), cluster.agents[host].shutdown_error(id));
        same!("shutdown/error", state, (is_write, error), "the state of {what}");
        // The server answers probes, so a read lacks no leader.
        let error = if is_write { Error::LeaderUnreachable } else { Error::NoAnswer };
        same!("forward/timeout", cluster.wait(id)?, (patience, Err(error)), "the end of {what}");
        let (times, servers) =
            (attempts(&cluster, host, start), cluster.forwards().map(|(sent, _)| sent.to).collect::<Vec<_>>());
        let has_changed = cluster.agents[leader].store().kv_changed() != before;
        same!("forward/effect", has_changed, is_write && loses_reply, "whether {what} changed a key");
        let stays = servers.iter().all(|server| *server == servers[0]);
        require!(stays, "forward/next-server", "{what} left a server that answers probes: {servers:?}");

        let expected = if is_write { settlement_schedule(patience) } else { probe_schedule(millis(250), patience) };
        same!("forward/resend", times, expected, "the attempts of {what}");
        // Each attempt of a write is a call of its own for the server.
        let calls = if is_write { times.len() } else { 1 };
        same!("forward/cancel", cancellations(&cluster), calls, "cancellations of {what}");
        let operations = [vec![Operation::Rpc; calls], vec![Operation::RpcFailed]].concat();
        same!("metrics/operations", cluster.operations(host), operations, "{what}");
    }

    // A client that disconnects frees its query on the server.
    cluster.drops = None;
    let host = *rng.pick(&[follower, client]);
    let index = index_of(cluster.must(host, get("k", ReadOptions::default()))?);
    let id = cluster.send(host, Call::new(blocking(get("k", ReadOptions::default()), index, None)));
    let open = |cluster: &Cluster| [host, leader].map(|at| cluster.agents[at].open_calls());
    same!("metrics/open-calls", open(&cluster), [(0, 1), (1, 0)], "the calls for a forwarded query");
    cluster.feed(host, Input::Hangup { id });
    same!("forward/cancel", open(&cluster), [(0, 0), (0, 0)], "the calls after a disconnection");
    Ok(())
}

/// Checks that a server or a client agent resends calls that are lost on the way to another datacenter.
pub(super) fn remote_resends(rng: &mut Rng) -> CheckOutcome {
    let (patience, silence) = (millis(rng.between(2, 10) * 1_000), millis(rng.between(2, 8) * 1_000));
    let mut cluster = Cluster::start(rng, Shape::of(1, 1).with_remote(), |config| {
        config.limits.forward_wait = patience;
        config.limits.leader_wait = silence;
    })?;
    let remote = |request| Call { datacenter: Some("DC2".to_owned()), token: None, request };
    let unreachable = || Err(Error::DatacenterUnreachable("dc2".to_owned()));
    same!("forward/remote", cluster.call(1, remote(put("k", 1)))?, Ok(Response::Done(true)), "a remote write");
    let keys = [0, 2].map(|host| cluster.agents[host].store().kv_len());
    same!("forward/remote", keys, [0, 1], "the number of keys in each datacenter");

    // The server still knows the remote server's run ID, so the write leaves at once and its outcome is unknown.
    cluster.drops = Some(|body| matches!(body, Body::Forward(_)));
    let id = cluster.send(0, remote(put("k", 2)));
    let silent = Error::DatacenterSilent("dc2".to_owned());
    same!("shutdown/error", cluster.agents[0].shutdown_error(id), silent, "the error of a remote write");
    same!("forward/timeout", cluster.wait(id)?, (patience, Err(silent)), "the end of a lost remote write");

    // The run ID has expired by now, so the server only asks for it. The write itself never leaves.
    let id = cluster.send(0, remote(put("k", 3)));
    same!("shutdown/error", cluster.agents[0].shutdown_error(id), Error::ShuttingDown, "the error of an unsent write");
    same!("forward/timeout", cluster.wait(id)?, (patience, unreachable()), "the end of an unsent remote write");

    // The call fails early only if the datacenter ignores probes as well.
    let is_silent = rng.one_in(2);
    if is_silent {
        cluster.drops = Some(|body| matches!(body, Body::Forward(_) | Body::LeaderQuery));
    }
    cluster.sent.clear();
    let (start, id) = (cluster.now, cluster.send(0, remote(get("k", stale()))));
    // After two seconds, the search for another server shifts the following checks by a quarter of their interval.
    let shift = millis(if silence > millis(2_000) { 250 } else { 0 });
    let end = if is_silent { patience.min(silence + shift) } else { patience };
    same!("forward/timeout", cluster.wait(id)?, (end, unreachable()), "the end of a remote read");
    // Only a report causes a resend.
    let expected = if is_silent { vec![Duration::ZERO] } else { probe_schedule(millis(1_000), end) };
    same!("forward/resend", attempts(&cluster, 0, start), expected, "the attempts of a remote read");

    cluster.drops = Some(|body| matches!(body, Body::Forward(_)));
    let id = cluster.send(1, remote(get("k", stale())));
    same!(
        "forward/timeout",
        cluster.wait(id)?,
        (patience + patience / 4, unreachable()),
        "a client agent's remote read"
    );
    Ok(())
}

/// Checks that a follower holds writes after its connection to the leader closes, until the next heartbeat arrives.
/// Reads do not wait, and a closed connection to another follower delays nothing.
pub(super) fn closed_connections(rng: &mut Rng) -> CheckOutcome {
    let mut cluster = Cluster::start(rng, Shape::of(3, 0), |_| {})?;
    let leader = cluster.leader();
    let (follower, other) = ((leader + 1) % 3, (leader + 2) % 3);
    for size in 0..6 {
        cluster.run(millis(rng.between(1, 200)));
        let closed = *rng.pick(&[leader, other]);
        cluster.feed(follower, Input::Disconnected { to: address(closed), unsent: Vec::new() });
        cluster.must(follower, get("k", ReadOptions::default()))?;
        let id = cluster.send(follower, Call::new(put("k", size)));
        let (took, reply) = cluster.wait(id)?;
        let what = format!("a write after the connection to host {closed} closed, with host {leader} as the leader");
        same!("forward/disconnected", reply, Ok(Response::Done(true)), "{what}");
        let expected = if closed == leader { TICK..=millis(200) } else { Duration::ZERO..=Duration::ZERO };
        require!(expected.contains(&took), "forward/disconnected", "{what}: took {took:?}, expected {expected:?}");
    }
    Ok(())
}

/// Checks the answers of agents that have lost their leader, or have never known a server.
pub(super) fn no_leader(rng: &mut Rng) -> CheckOutcome {
    let patience = millis(rng.between(500, 3_000));
    let mut alone = Cluster::start(rng, Shape::of(0, 1), |config| config.limits.leader_wait = patience)?;
    let id = alone.send(0, Call::new(get("k", stale())));
    same!("forward/leader-wait", alone.wait(id)?, (patience, Err(Error::NoServers)), "a read without servers");

    let mut cluster = Cluster::start(rng, Shape::of(3, 1), |config| config.limits.leader_wait = patience)?;
    let leader = cluster.leader();
    cluster.must(leader, put("k", 1))?;
    check_old_view(&cluster, leader)?;
    cluster.drops = Some(|body| matches!(body, Body::Raft(_)));
    cluster.run(millis(4_500));
    for request in [put("k", 1), get("k", ReadOptions::default())] {
        let host = cluster.any_host(rng);
        cluster.operations(host);
        let id = cluster.send(host, Call::new(request));
        same!("shutdown/unfinished", cluster.agents[host].has_unfinished(), false, "a call that waits for a leader");
        same!("forward/leader-wait", cluster.wait(id)?, (patience, Err(Error::NoLeader)), "a call on host {host}");
        same!("metrics/operations", cluster.operations(host).last(), Some(&Operation::RpcFailed), "a failed call");
    }
    let known = cluster.must(leader, get("k", stale()))?.meta_mut().map(|meta| meta.known_leader);
    same!("reads/known-leader", known, Some(false), "whether a stale read reports a leader");
    Ok(())
}

/// Checks how the leader's published view answers reads before and after the lease expires. The view is not updated in
/// between, as if the leader's thread had stalled.
fn check_old_view(cluster: &Cluster, leader: usize) -> CheckOutcome {
    let (view, lease) = (cluster.agents[leader].view(), cluster.agents[leader].raft().lease_until());
    let answer = |at, consistency| view.answer(at, &Call::new(get("k", ReadOptions { consistency, ..stale() })));
    let answers =
        [(lease - TICK, Consistency::Default), (lease, Consistency::Default), (cluster.now, Consistency::Consistent)];
    same!(
        "reads/lease",
        answers.map(|(at, mode)| answer(at, mode).is_some()),
        [true, false, false],
        "a view's answers"
    );
    let timeout = view.config().raft.election_timeout;
    for (age, is_leader) in [(Duration::ZERO, true), (timeout, true), (timeout + TICK, false)] {
        let reply = view.answer(lease + age, &Call::new(status::Request::Leader));
        let expected = Some(Ok(Response::Leader(is_leader.then(|| address(leader)))));
        same!("reads/known-leader", reply, expected, "the leader {age:?} after the lease");
        let mut response = answer(lease + age, Consistency::Stale).and_then(Result::ok);
        let meta = response.as_mut().and_then(Response::meta_mut).map(|meta| (meta.known_leader, meta.last_contact));
        let expected = (is_leader, if is_leader { Duration::ZERO } else { age });
        same!("reads/known-leader", meta, Some(expected), "the metadata {age:?} after the lease");
    }
    Ok(())
}

/// Delivers forwarded writes repeatedly and out of order, and checks that the server answers each write once. The
/// server remembers only a limited number of recent writes, and must ignore any older write.
pub(super) fn duplicates(rng: &mut Rng) -> CheckOutcome {
    const REMEMBERED: u64 = 65_536;
    let is_remote = rng.one_in(2);
    let shape = if is_remote { Shape::LONE.with_remote() } else { Shape::of(1, 1) };
    // The receiver rejects the writes for their size, which makes them cheap.
    let mut cluster =
        Cluster::start(rng, shape, |config| config.limits.value_bytes = usize::from(config.name == "n2"))?;
    let call = Call { datacenter: Some("dc1".to_owned()), token: None, request: put("k", 1) };
    same!("limits/size", cluster.call(1, call)?, Err(Error::ValueTooLarge { limit: 0 }), "a forwarded write");
    let original =
        cluster.forwards().last().map(|(sent, _)| sent.envelope.clone()).expect("the write should be forwarded");
    cluster.drops = Some(Body::is_reply);
    let mut answered = |ids: &mut dyn Iterator<Item = u64>| {
        let message = |id| {
            let mut envelope = original.clone();
            if let Body::Forward(forward) = &mut envelope.body {
                forward.id = CallId(1_000 + id);
            }
            Input::Packet(envelope.into())
        };
        let (mut ids, mut count) = (ids.peekable(), 0);
        while ids.peek().is_some() {
            cluster.sent.clear();
            cluster.feed_batch(0, ids.by_ref().take(256).map(message));
            count += cluster.sent.len() as u64;
        }
        count
    };
    let mut seen = [false; 20];
    for _ in 0..50 {
        let id = rng.below(20);
        let is_new = !std::mem::replace(&mut seen[id as usize], true);
        same!("forward/deduplicated", answered(&mut (10 + id..=10 + id)), u64::from(is_new), "replies to write {id}");
    }
    if rng.one_in(4) {
        // Fill the table. The original write is its oldest entry, so the next write evicts that one.
        let room = REMEMBERED - 1 - seen.iter().filter(|seen| **seen).count() as u64;
        same!("forward/deduplicated", answered(&mut (100..100 + room)), room, "the replies to new writes");
        let counts = [100, 5, 4, 3].map(|id| answered(&mut (id..=id)));
        // Writes without a term have no order, so a late write is still new.
        same!("forward/deduplicated", counts, [0, 1, 1, u64::from(is_remote)], "the replies with a full table");
        same!("forward/deduplicated", answered(&mut (100..200)), 0, "the replies to remembered writes");
    }
    Ok(())
}
