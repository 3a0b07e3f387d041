//! Checks how open calls are answered when the leader steps down or is deposed.

use lictor_core::api::{Call, Error, ReadOptions, Response, agent, operator};
use lictor_core::raft::{Message, MessageKind};
use lictor_core::rng::Rng;
use lictor_core::rpc::Body;
use lictor_core::time::Duration;

use crate::harness::lab::{Lab, Shape, millis};
use crate::harness::requests::{get, instances, list, put, stale};
use crate::harness::{CheckOutcome, peer};

pub(super) fn leadership(rng: &mut Rng) -> CheckOutcome {
    let patience = millis(500 + rng.below(2_000));
    let mut lab = Lab::start(rng, Shape::of(3, 0), |config| config.limits.leader_wait = patience)?;
    let transfer = |to: usize| Call::new(operator::Request::TransferLeader { to: Some(peer(to)) });
    let done = |took| (took, Ok(Response::Done(true)));

    let (first, second) = (lab.leader(), (lab.leader() + 1 + rng.below(2) as usize) % 3);
    same!(
        "shutdown/step-down",
        lab.must(second, agent::Request::StepDown)?,
        Response::Done(false),
        "a follower's reply"
    );
    same!("leader/transfer", lab.call(first, transfer(7))?, Err(Error::NoSuccessor), "a transfer to an unknown server");
    for to in [first, second] {
        let id = lab.send(first, transfer(to));
        same!("leader/transfer", (lab.wait(id)?, lab.leader()), (done(Duration::ZERO), to), "a transfer to host {to}");
    }

    // A leader that steps down stays for two heartbeat intervals, so that the other agents find its successor.
    lab.run(millis(1_500));
    let id = lab.send(second, Call::new(agent::Request::StepDown));
    same!("shutdown/step-down", lab.wait(id)?, done(millis(200)), "the leader's reply");
    same!("shutdown/step-down", lab.leader() == second, false, "whether the server still leads");

    // A write in the log of a deposed leader may still be committed, so the call waits for the next leader.
    lab.run(millis(1_500));
    let leader = lab.leader();
    lab.drops = |body| matches!(body, Body::Raft(_));
    let id = lab.send(leader, Call::new(put("k", 1)));
    lab.wait_until("an isolated leader steps down", |lab| !lab.agents[leader].raft().is_leader())?;
    same!("leader/lost", lab.wait(id)?, (patience, Err(Error::LeadershipLost)), "a write on a deposed leader");
    Ok(())
}

/// Checks reads while a new leader cannot commit the first entry of its term. Every server must answer stale reads
/// immediately. A default read must wait for the commit.
pub(super) fn new_leader(rng: &mut Rng) -> CheckOutcome {
    let mut lab = Lab::start(rng, Shape::of(3, 0), |_| {})?;
    let (old, new) = (lab.leader(), (lab.leader() + 1 + rng.below(2) as usize) % 3);
    lab.must(old, put("k", 1))?;
    lab.drops = |body| match body {
        Body::Raft(Message { term, kind: MessageKind::Append { prev, .. } }) => prev.term < *term,
        _ => false,
    };
    lab.send(old, Call::new(operator::Request::TransferLeader { to: Some(peer(new)) }));
    lab.wait_until("the successor is elected", |lab| lab.agents[new].raft().is_leader())?;

    let waiting = lab.send(new, Call::new(get("k", ReadOptions::default())));
    lab.run(millis(rng.below(50)));
    for host in 0..3 {
        for read in [get("k", stale()), list("", stale()), instances(None, stale())] {
            lab.must(host, read)?;
        }
    }
    same!("leader/first-commit", lab.take(waiting).is_some(), false, "whether a default read was answered early");
    Ok(())
}
