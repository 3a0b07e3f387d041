//! Checks the replies to an operator's membership changes and ACL bootstrap requests.

use std::collections::BTreeMap;

use lictor_core::api::operator::{Peer, Request};
use lictor_core::api::{Call, Error, Response, acl, agent};
use lictor_core::io::Input;
use lictor_core::rng::Rng;

use crate::harness::cluster::{Cluster, Shape, millis};
use crate::harness::mismatch;
use crate::harness::requests::bytes;
use crate::harness::{CheckOutcome, address, peer};

/// Adds, moves and removes non-voters on a single server, and compares the replies and the members with a model.
pub(super) fn membership(rng: &mut Rng) -> CheckOutcome {
    const RULE: &str = "operator/membership";
    let patience = millis(50 + rng.below(300));
    let mut cluster = Cluster::start(rng, Shape::LONE, |config| config.limits.leader_wait = patience)?;
    let mut members = BTreeMap::from([(peer(0), address(0))]);
    for _ in 0..30 {
        let (id, at) = (peer(rng.below(4) as usize), address(rng.below(5) as usize));
        let owner = members.iter().find(|(_, known)| **known == at).map(|(id, _)| *id);
        let (before, index) = (members.clone(), cluster.agents[0].store().index());
        let (request, error) = if id != peer(0) && !rng.one_in(3) {
            if owner.is_none() {
                members.insert(id, at);
            }
            let is_taken = owner.is_some_and(|owner| owner != id);
            (Request::AddPeer { id, address: at }, is_taken.then(|| Error::AddressTaken(at.to_string())))
        } else {
            let (named, target, unknown) = match rng.one_in(2) {
                true => (Peer::Address(at.to_string()), owner, Error::NoSuchPeerAddress(at.to_string())),
                false => (Peer::Id(id.0.to_string()), Some(id), Error::NoSuchPeerId(id.0.to_string())),
            };
            let error = match target {
                Some(id) if id == peer(0) => Some(Error::LastVoter),
                _ => target.and_then(|id| members.remove(&id)).is_none().then_some(unknown),
            };
            (Request::RemovePeer(named), error)
        };
        same!(RULE, cluster.ask(0, request.clone())?, error.map_or(Ok(Response::Done(true)), Err), "{request:?}");
        let servers = cluster.agents[0].raft().members().servers.iter().map(|(id, server)| (*id, server.address));
        same!(RULE, servers.collect::<BTreeMap<_, _>>(), members, "the members after {request:?}");
        if members == before {
            same!(RULE, cluster.agents[0].store().index(), index, "the index after {request:?}, which changes nothing");
        }
    }

    // Only one change can be in progress.
    cluster.is_holding = true;
    let [first, second] =
        [5, 6].map(|host| cluster.send(0, Call::new(Request::AddPeer { id: peer(host), address: address(host) })));
    same!(RULE, cluster.wait(second)?, (patience, Err(Error::ChangeUnderWay)), "a concurrent change");
    cluster.release();
    same!(RULE, cluster.wait(first)?.1, Ok(Response::Done(true)), "a change after a slow write");
    same!(
        "shutdown/step-down",
        cluster.must(0, agent::Request::StepDown)?,
        Response::Done(false),
        "the only voter's reply"
    );
    Ok(())
}

/// Checks that only a repeated ACL bootstrap waits for the reset file, and that the file must contain the reset index.
pub(super) fn reset_file(rng: &mut Rng) -> CheckOutcome {
    const RULE: &str = "operator/reset-file";
    let patience = millis(200 + rng.below(2_000));
    let mut cluster = Cluster::start(rng, Shape::LONE, |config| {
        (config.acl.datacenter, config.limits.forward_wait) = (Some("dc1".to_owned()), patience);
    })?;
    let bootstrap = || acl::Request::Change(Box::new(acl::Change::Bootstrap { secret: String::new() }));
    cluster.must(0, bootstrap())?;
    let id = cluster.send(0, Call::new(bootstrap()));
    let index = match cluster.wait(id)? {
        (took, Err(Error::Bootstrapped { reset_index })) if took == patience / 2 => reset_index.0,
        other => return Err(mismatch(RULE, "the rejection while the file is unreadable", &other, &(patience / 2))),
    };
    for written in [index - 1, index + 1, index] {
        let calls = [(); 2].map(|()| cluster.send(0, Call::new(bootstrap())));
        cluster
            .feed(0, Input::FileRead { file: "acl-bootstrap-reset".to_owned(), bytes: bytes(&format!("{written}\n")) });
        let mut accepted = calls.map(|id| cluster.take(id).map(|(_, reply)| reply.is_ok()));
        accepted.sort_unstable();
        same!(RULE, accepted, [Some(false), Some(written == index)], "two bootstraps with {written} for {index}");
    }
    Ok(())
}
