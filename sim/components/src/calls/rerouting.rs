//! Checks where and when an agent sends a forwarded call after a rejection, a timeout or a leader change.

use lictor_core::api::{Call, Error, ReadOptions, Reply, Request, Response, operator, snapshot};
use lictor_core::id::{CallId, Term};
use lictor_core::io::Input;
use lictor_core::rng::Rng;
use lictor_core::rpc::{Body, Envelope, Forward, ForwardOutcome};
use lictor_core::time::Duration;

use crate::harness::cluster::{Cluster, Shape, TICK, millis};
use crate::harness::requests::{blocking, get, index_of, list, put, stale};
use crate::harness::{CheckOutcome, RngExt as _, address, peer};

const CLIENT: usize = 3;
const DONE: Reply = Ok(Response::Done(true));
const HEARTBEAT: Duration = millis(100);

/// A forwarded call that never arrived, so that the test can answer in place of the server.
#[derive(Clone)]
struct LostCall {
    id: CallId,
    host: usize,
    server: usize,
    forward: Forward,
    envelope: Envelope,
}

impl LostCall {
    fn send(cluster: &mut Cluster, host: usize, request: Request) -> Result<Self, String> {
        cluster.sent.clear();
        cluster.drops = Some(|body| matches!(body, Body::Forward(_)));
        let id = cluster.send(host, Call::new(request));
        cluster.drops = None;
        let missing = || violation!("forward/prompt", "host {host} did not forward call {id} immediately");
        let (sent, forward) = cluster.forwards().next().ok_or_else(missing)?;
        Ok(Self { id, host, server: sent.to, forward: forward.clone(), envelope: sent.envelope.clone() })
    }

    fn answer(&self, cluster: &mut Cluster, outcome: ForwardOutcome) {
        let mut envelope = self.envelope.clone();
        (envelope.from, envelope.to, envelope.address) = (peer(self.server), peer(self.host), address(self.server));
        envelope.body = Body::ForwardReply { id: self.forward.id, origin: self.forward.origin, outcome };
        cluster.feed(self.host, Input::Packet(envelope.into()));
    }

    fn reject(&self, cluster: &mut Cluster) {
        self.answer(cluster, ForwardOutcome::NotLeader { term: self.forward.term, leader: None });
    }
}

fn read() -> Request {
    get("k", ReadOptions::default())
}

/// Runs the checks of this module on three servers and a client agent.
pub(super) fn outcomes(rng: &mut Rng) -> CheckOutcome {
    let patience = millis(rng.between(300, 450));
    let mut cluster = Cluster::start(rng, Shape::of(3, 1), |config| {
        config.limits.leader_wait = patience;
        config.limits.offload_rows = Some(1_000);
    })?;
    let follower = (cluster.leader() + 1) % 3;
    cluster.must(CLIENT, put("k", 1))?;
    check_unrelated_answers(&mut cluster, *rng.pick(&[follower, CLIENT]))?;
    check_rejections(&mut cluster, follower, patience)?;
    check_snapshots(&mut cluster, follower)?;
    check_server_choice(&mut cluster)?;
    if rng.one_in(4) {
        check_late_answers(&mut cluster, follower)?;
    }
    if rng.one_in(2) {
        check_leader_change(&mut cluster, follower)
    } else {
        check_overdue_heartbeats(&mut cluster, follower)
    }
}

/// Checks that a write ignores answers for other attempts, and is sent again if it never left the agent.
fn check_unrelated_answers(cluster: &mut Cluster, host: usize) -> CheckOutcome {
    let lost = LostCall::send(cluster, host, put("k", 2))?;
    let (mut other_run, mut other_term) = (lost.clone(), lost.clone());
    let other_server = LostCall { server: (lost.server + 2) % 3, ..lost.clone() };
    other_run.forward.origin ^= 1;
    other_term.forward.term = Term(lost.forward.term.0 + 1);
    other_run.answer(cluster, ForwardOutcome::Reply(DONE));
    other_server.answer(cluster, ForwardOutcome::Reply(DONE));
    other_term.reject(cluster);
    let unsent = |server| Input::Disconnected {
        to: address(server),
        unsent: Vec::from_iter(lost.envelope.body.unrepeatable_call()),
    };
    cluster.feed(host, unsent(other_server.server));
    cluster.run(HEARTBEAT);
    same!(
        "forward/unrelated",
        (cluster.take(lost.id), cluster.forwards().count()),
        (None, 1),
        "the reply and the attempts"
    );
    cluster.feed(host, unsent(lost.server));
    same!("forward/unsent", cluster.wait(lost.id)?.1, DONE, "a write that never left host {host}");
    Ok(())
}

/// Checks that a follower retries a rejected call after one heartbeat interval. Once `leader_wait` has passed, only a
/// blocking query is retried.
fn check_rejections(cluster: &mut Cluster, follower: usize, patience: Duration) -> CheckOutcome {
    let index = index_of(cluster.must(follower, read())?);
    cluster.must(cluster.leader(), put("k", 3))?;
    for (request, delay, expected) in [
        (read(), Duration::ZERO, (HEARTBEAT, None)),
        (read(), patience, (Duration::ZERO, Some(Error::NoLeader))),
        (blocking(read(), index, None), patience, (HEARTBEAT, None)),
        (put("k", 4), Duration::ZERO, (HEARTBEAT, None)),
    ] {
        let lost = LostCall::send(cluster, follower, request)?;
        cluster.drops = Some(|body| matches!(body, Body::Forward(_)));
        cluster.run(delay);
        cluster.drops = None;
        lost.reject(cluster);
        let (took, reply) = cluster.wait(lost.id)?;
        same!("forward/rejected", (took, reply.err()), expected, "{:?} after {delay:?}", lost.forward.call);
    }
    Ok(())
}

/// Checks that a follower saves a snapshot once it has applied the leader's index. A client agent must name a server.
fn check_snapshots(cluster: &mut Cluster, follower: usize) -> CheckOutcome {
    const RULE: &str = "forward/snapshot";
    let (leader, save) = (cluster.leader(), Request::from(snapshot::Request::Save { read: ReadOptions::default() }));
    cluster.run(HEARTBEAT * 2);
    let error = Error::NoStateHere(address(leader).ip());
    same!(RULE, cluster.ask(CLIENT, save.clone())?, Err(error), "the reply of a client agent");
    cluster.must(follower, save.clone())?;
    let (lost, index) = (LostCall::send(cluster, follower, save)?, cluster.agents[leader].store().index().next());
    lost.answer(cluster, ForwardOutcome::Reply(Ok(Response::CaughtUpAt(index))));
    same!(RULE, cluster.take(lost.id).is_some(), false, "whether a lagging follower answers");
    cluster.must(leader, put("k", 5))?;
    same!(
        RULE,
        matches!(cluster.wait(lost.id)?.1, Ok(Response::Snapshot(_))),
        true,
        "whether a follower saves a snapshot"
    );
    Ok(())
}

/// Checks that a client agent keeps its server until that server lacks a leader or stops responding.
fn check_server_choice(cluster: &mut Cluster) -> CheckOutcome {
    const RULE: &str = "forward/next-server";
    let last_server = |cluster: &Cluster| cluster.forwards().last().map(|(sent, _)| sent.to);
    for (error, stays) in [(Error::NoLeader, false), (Error::PermissionDenied, true), (Error::LeaderUnreachable, false)]
    {
        let lost = LostCall::send(cluster, CLIENT, get("k", stale()))?;
        lost.answer(cluster, ForwardOutcome::Reply(Err(error.clone())));
        cluster.must(CLIENT, get("k", stale()))?;
        same!(RULE, last_server(cluster) == Some(lost.server), stays, "whether the server is kept after {error:?}");
    }

    // A blocking query is slow even on a healthy server, so the agent first probes the server.
    let index = index_of(cluster.must(CLIENT, read())?);
    for answers_probes in [true, false] {
        // The timers of earlier calls must not bring the first probe forward.
        cluster.run(millis(2_000));
        let (start, lost) = (cluster.now, LostCall::send(cluster, CLIENT, blocking(get("k", stale()), index, None))?);
        cluster.intercepts = Some(|sent| sent.envelope.body == Body::LeaderQuery);
        let outage = millis(if answers_probes { 501 } else { 1_500 });
        cluster.run(outage);

        // Deliver the probe with some latency, as a real network does. A silent server gets no query at all.
        cluster.intercepts = None;
        for query in std::mem::take(&mut cluster.intercepted) {
            if answers_probes || query.to != lost.server {
                cluster.deliver(&query);
            }
        }
        cluster.run(millis(1_600) - outage);

        let moved = cluster.forwards().find(|(sent, _)| sent.to != lost.server).map(|(sent, _)| sent.at.since(start));
        let search = millis(250) / 4;
        let expected = (!answers_probes).then_some(millis(1_500) + search);
        same!(RULE, moved, expected, "when a blocking query moves to another server");
        cluster.feed(CLIENT, Input::Hangup { id: lost.id });
    }
    Ok(())
}

/// Checks that a duplicate answer is freed in the background if and only if it is large.
fn check_late_answers(cluster: &mut Cluster, follower: usize) -> CheckOutcome {
    for number in 0..3 {
        cluster.must(cluster.leader(), put(&format!("large/{number}"), 400_000))?;
    }
    for (prefix, tasks) in [("k", 0), ("large/", 1)] {
        let request = list(prefix, ReadOptions::default());
        let (reply, lost) =
            (cluster.ask(cluster.leader(), request.clone())?, LostCall::send(cluster, follower, request)?);
        lost.answer(cluster, ForwardOutcome::Reply(reply.clone()));
        cluster.other_tasks = 0;
        lost.answer(cluster, ForwardOutcome::Reply(reply));
        same!("reads/background", cluster.other_tasks, tasks, "the tasks that free a duplicate listing of {prefix}");
    }
    Ok(())
}

/// Checks that reads move to a new leader immediately, and that the new leader settles a lost write.
fn check_leader_change(cluster: &mut Cluster, follower: usize) -> CheckOutcome {
    const RULE: &str = "forward/leader-change";
    let (old, new) = (cluster.leader(), (follower + 1) % 3);
    let index = index_of(cluster.must(old, read())?);
    for request in [read(), get("k", stale())] {
        cluster.send(old, Call::new(blocking(request, index, None)));
    }
    let (reading, writing) =
        (LostCall::send(cluster, follower, read())?, LostCall::send(cluster, follower, put("unwatched", 6))?);
    cluster.must(old, operator::Request::TransferLeader { to: Some(peer(new)) })?;
    same!(RULE, cluster.take(reading.id).map(|(_, reply)| reply.is_ok()), Some(true), "whether a read has succeeded");
    same!(
        RULE,
        [old, new].map(|host| cluster.agents[host].open_calls().0),
        [1, 1],
        "the blocked queries on both leaders"
    );
    same!(RULE, cluster.wait(writing.id)?, (Duration::ZERO, DONE), "a lost write");
    Ok(())
}

/// Checks that a follower holds writes, but not reads, while two heartbeats are overdue.
fn check_overdue_heartbeats(cluster: &mut Cluster, follower: usize) -> CheckOutcome {
    const RULE: &str = "forward/overdue-heartbeats";
    cluster.must(follower, put("k", 7))?;
    cluster.silent = Some(follower);
    cluster.run(HEARTBEAT * 2);
    LostCall::send(cluster, follower, put("k", 8))?;
    cluster.run(TICK);
    LostCall::send(cluster, follower, read())?;
    let held = cluster.send(follower, Call::new(put("k", 9)));
    same!(RULE, cluster.forwards().count(), 1, "the forwarded calls after a read and a write");
    cluster.silent = None;
    cluster.must(cluster.leader(), put("k", 10))?;
    same!(RULE, cluster.wait(held)?, (HEARTBEAT / 2, DONE), "a held write after contact with the leader");
    Ok(())
}

/// Checks that the reply to a write confirms a server's term or run ID for 100 ms, which saves the next write a round
/// trip. The reply to a read confirms nothing.
pub(super) fn confirmations(rng: &mut Rng) -> CheckOutcome {
    let is_remote = rng.one_in(2);
    let mut cluster = Cluster::start(rng, if is_remote { Shape::LONE.with_remote() } else { Shape::of(1, 1) }, |_| {})?;
    let call = |request| Call { datacenter: Some("dc1".to_owned()), token: None, request };
    same!("forward/confirmed", cluster.call(1, call(put("k", 0)))?, DONE, "the first write");
    for size in 1..10 {
        let pause = *rng.pick(&[millis(60), HEARTBEAT - TICK, HEARTBEAT]);
        cluster.run(pause);
        same!("forward/confirmed", cluster.call(1, call(read()))?.err(), None::<Error>, "the error of a read");
        cluster.sent.clear();
        cluster.drops = Some(|body| matches!(body, Body::LeaderQuery));
        let id = cluster.send(1, call(put("k", size)));
        let is_direct = cluster.forwards().count() == 1;
        same!("forward/confirmed", is_direct, pause < HEARTBEAT, "whether a write leaves directly after {pause:?}");
        cluster.drops = None;
        same!("forward/confirmed", cluster.wait(id)?.1, DONE, "a write after {pause:?}");
    }
    Ok(())
}
