//! Checks how open calls are answered when the leader steps down or is deposed.

use lictor_core::api::{Call, Error, ReadOptions, Response, agent, operator};
use lictor_core::raft::{Message, MessageKind};
use lictor_core::rng::Rng;
use lictor_core::rpc::Body;
use lictor_core::time::Duration;

use crate::harness::cluster::{Cluster, Shape, millis};
use crate::harness::requests::{get, instances, list, put, stale};
use crate::harness::{CheckOutcome, peer};

pub(super) fn leadership(rng: &mut Rng) -> CheckOutcome {
    let patience = millis(500 + rng.below(2_000));
    let mut cluster = Cluster::start(rng, Shape::of(3, 0), |config| config.limits.leader_wait = patience)?;
    let transfer = |to: usize| Call::new(operator::Request::TransferLeader { to: Some(peer(to)) });
    let done = |took| (took, Ok(Response::Done(true)));

    let (first, second) = (cluster.leader(), (cluster.leader() + 1 + rng.below(2) as usize) % 3);
    same!(
        "shutdown/step-down",
        cluster.must(second, agent::Request::StepDown)?,
        Response::Done(false),
        "a follower's reply"
    );
    same!(
        "leader/transfer",
        cluster.call(first, transfer(7))?,
        Err(Error::NoSuccessor),
        "a transfer to an unknown server"
    );
    for to in [first, second] {
        let id = cluster.send(first, transfer(to));
        same!(
            "leader/transfer",
            (cluster.wait(id)?, cluster.leader()),
            (done(Duration::ZERO), to),
            "a transfer to host {to}"
        );
    }

    // A leader that steps down stays for two heartbeat intervals, so that the other agents find its successor.
    cluster.run(millis(1_500));
    let id = cluster.send(second, Call::new(agent::Request::StepDown));
    same!("shutdown/step-down", cluster.wait(id)?, done(millis(200)), "the leader's reply");
    same!("shutdown/step-down", cluster.leader() == second, false, "whether the server still leads");

    // A write in the log of a deposed leader may still be committed, so the call waits for the next leader.
    cluster.run(millis(1_500));
    let leader = cluster.leader();
    cluster.drops = Some(|body| matches!(body, Body::Raft(_)));
    let id = cluster.send(leader, Call::new(put("k", 1)));
    cluster.wait_until("an isolated leader steps down", |cluster| !cluster.agents[leader].raft().is_leader())?;
    same!("leader/lost", cluster.wait(id)?, (patience, Err(Error::LeadershipLost)), "a write on a deposed leader");
    Ok(())
}

/// Checks reads while a new leader cannot commit the first entry of its term. Every server must answer stale reads
/// immediately. A default read must wait for the commit.
pub(super) fn new_leader(rng: &mut Rng) -> CheckOutcome {
    let mut cluster = Cluster::start(rng, Shape::of(3, 0), |_| {})?;
    let (old, new) = (cluster.leader(), (cluster.leader() + 1 + rng.below(2) as usize) % 3);
    cluster.must(old, put("k", 1))?;
    cluster.drops = Some(|body| match body {
        Body::Raft(Message { term, kind: MessageKind::Append { prev, .. } }) => prev.term < *term,
        _ => false,
    });
    cluster.send(old, Call::new(operator::Request::TransferLeader { to: Some(peer(new)) }));
    cluster.wait_until("the successor is elected", |cluster| cluster.agents[new].raft().is_leader())?;

    let waiting = cluster.send(new, Call::new(get("k", ReadOptions::default())));
    cluster.run(millis(rng.below(50)));
    for host in 0..3 {
        for read in [get("k", stale()), list("", stale()), instances(None, stale())] {
            cluster.must(host, read)?;
        }
    }
    same!("leader/first-commit", cluster.take(waiting).is_some(), false, "whether a default read was answered early");
    Ok(())
}
