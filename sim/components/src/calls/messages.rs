//! Checks how an agent reacts to invalid messages, to servers at new addresses, and to resent keyring changes.

use std::net::SocketAddr;

use lictor_core::api::{Call, agent, keyring, operator};
use lictor_core::id::{CallId, Term};
use lictor_core::io::{Input, Notice, Output};
use lictor_core::raft::{Configuration, Entry, Message, MessageKind, Payload};
use lictor_core::rng::Rng;
use lictor_core::rpc::{Body, Envelope, Forward, ForwardOutcome};
use lictor_core::wire::{self, Malformed};

use crate::harness::cluster::{Cluster, Shape, TICK, run_batch};
use crate::harness::interceptor::envelope;
use crate::harness::requests::{bytes, get, stale};
use crate::harness::{CheckOutcome, RngExt as _, address, peer};

/// An output that these tests inspect. Each address is the destination of a message.
#[derive(Clone, Debug, PartialEq)]
enum Reaction {
    Dropped(Malformed),
    Sent(SocketAddr, Box<Body>),
    PreVoteReply(SocketAddr),
}

/// Passes a batch of inputs to an agent, and returns its reactions. No output is delivered.
fn react(cluster: &mut Cluster, host: usize, inputs: Vec<impl Into<Input>>) -> Vec<Reaction> {
    let sent = |to, body| match body {
        Body::Raft(Message { kind: MessageKind::PreVoteReply { .. }, .. }) => Some(Reaction::PreVoteReply(to)),
        Body::Raft(_) => None,
        body => Some(Reaction::Sent(to, Box::new(body))),
    };
    let reaction = |output| match output {
        Output::Notice(Notice::Dropped { reason, .. }) => Some(Reaction::Dropped(reason)),
        Output::Packet { to, packet } => sent(to, packet.into_envelope().body),
        _ => None,
    };
    run_batch(&mut cluster.agents[host], cluster.now, inputs).into_iter().filter_map(reaction).collect()
}

fn check(cluster: &mut Cluster, host: usize, message: &Envelope, expected: Option<Reaction>) -> CheckOutcome {
    let packet = cluster.packet_for(host, message.clone());
    let actual = react(cluster, host, vec![packet]);
    same!("peers/reaction", actual, Vec::from_iter(expected), "the reaction of host {host} to {message:?}");
    Ok(())
}

/// Returns a message that appends one entry to the log of `host`.
fn append(cluster: &Cluster, host: usize, payload: Payload) -> Body {
    let raft = cluster.agents[host].raft();
    let (prev, term, commit) = (raft.log().last(), raft.status().term, raft.log().commit());
    let entries = vec![Entry { index: prev.index.next(), term, payload }];
    Body::Raft(Message { term, kind: MessageKind::Append { prev, entries, commit } })
}

fn forward(id: u64, call: Call) -> Body {
    Body::Forward(Forward { id: CallId(id), origin: 1, term: Term(0), run: 0, call })
}

fn announcement(from: usize, moves: u8, to: usize) -> Envelope {
    Envelope { address: moved_address(from, moves), ..envelope(from, to, Body::Announce) }
}

/// Checks that an agent drops each invalid message for the right reason, and that it answers unknown candidates.
pub(crate) fn validation(rng: &mut Rng) -> CheckOutcome {
    let cluster = &mut Cluster::start(rng, Shape::of(2, 1).with_remote(), |_| {})?;
    let (leader, follower, client, term) = (cluster.leader(), 1 - cluster.leader(), 2, Term(u64::MAX - rng.below(100)));
    for (host, datacenter, body, reason) in [
        (follower, "dc1", Body::Raft(Message { term, kind: MessageKind::TimeoutNow }), Some(Malformed::Term(term))),
        (follower, "dc1", append(cluster, follower, Payload::Command(bytes(""))), Some(Malformed::Body)),
        (follower, "dc1", forward(1, Call::new(agent::Request::AgentInfo)), Some(Malformed::Request)),
        (follower, "dc2", forward(2, Call::new(get("k", stale()))), Some(Malformed::Misdirected)),
        (follower, "dc2", append(cluster, follower, Payload::Noop), Some(Malformed::Misdirected)),
        (follower, "dc2", Body::LeaderReply(None), None),
        (client, "dc2", Body::LeaderReply(None), Some(Malformed::Misdirected)),
        (client, "dc1", Body::LeaderQuery, None),
    ] {
        let message = Envelope { cluster: wire::cluster_tag(datacenter), ..envelope(leader, host, body) };
        check(cluster, host, &message, reason.map(Reaction::Dropped))?;
    }

    let (last, candidates) = (cluster.agents[follower].raft().log().last(), 10..10 + rng.between(2, 16) as usize);
    let request = Body::Raft(Message { term: last.term.next(), kind: MessageKind::PreVote { last } });
    let packet = |from| cluster.packet_for(follower, envelope(from, follower, request.clone()));
    let inputs: Vec<_> = candidates.clone().map(packet).collect();
    let expected: Vec<_> = candidates.map(|from| Reaction::PreVoteReply(address(from))).collect();
    same!("peers/candidates", react(cluster, follower, inputs), expected, "the replies to unknown candidates");
    Ok(())
}

/// Checks that a new address is accepted only after the old address has been silent for an election timeout.
pub(crate) fn moves(rng: &mut Rng) -> CheckOutcome {
    let cluster = &mut Cluster::start(rng, Shape::of(3, 0), |_| {})?;
    let [leader, follower, mover] = [0, 1, 2].map(|offset| (cluster.leader() + offset) % 3);
    let timeout = cluster.agents[0].view().config().raft.election_timeout;
    let moved = Body::Moved { id: peer(mover), address: moved_address(mover, 1) };
    for is_direct in [true, false] {
        let message =
            if is_direct { announcement(mover, 1, follower) } else { envelope(leader, follower, moved.clone()) };
        check(cluster, follower, &announcement(mover, 0, follower), None)?;
        cluster.run(timeout - TICK);
        check(cluster, follower, &message, is_direct.then_some(Reaction::Dropped(Malformed::Copied(address(mover)))))?;
        cluster.run(TICK);
        check(cluster, follower, &message, Some(Reaction::Sent(address(leader), Box::new(moved.clone()))))?;
    }
    // The addresses of agents outside the raft configuration are not tracked.
    for moves in 0..2 {
        check(cluster, follower, &announcement(9, moves, follower), None)?;
    }

    // A new leader gives the original server one election timeout to respond.
    cluster.silent = Some(mover);
    cluster.send(leader, Call::new(operator::Request::TransferLeader { to: Some(peer(follower)) }));
    cluster.wait_until("the successor is elected", |cluster| cluster.agents[follower].raft().is_leader())?;
    let (former, leader) = (leader, follower);
    for (pause, moves) in [(timeout - TICK, 0), (TICK, 1)] {
        cluster.run(pause);
        cluster.tell(leader, announcement(mover, 1, leader));
        let listed = cluster.agents[leader].raft().members().address(peer(mover));
        same!("peers/moved", listed, Some(moved_address(mover, moves)), "the address in a new leader's configuration");
    }
    // A follower does not report the leader's own move to the leader.
    cluster.now = cluster.now + timeout;
    check(cluster, former, &announcement(leader, 1, former), None)
}

/// Checks that a server announces its address once per election timeout, but only as a non-voter without a leader.
pub(crate) fn announcements(rng: &mut Rng) -> CheckOutcome {
    let cluster = &mut Cluster::start(rng, Shape::of(2, 0), |_| {})?;
    let (leader, host, is_voter) = (cluster.leader(), 1 - cluster.leader(), rng.one_in(3));
    let mut members = Configuration::clone(cluster.agents[host].raft().members());
    members.servers.entry(peer(host)).and_modify(|server| server.voter = is_voter);
    let change = envelope(leader, host, append(cluster, host, Payload::Configuration(members)));
    check(cluster, host, &change, None)?;
    let timeout = cluster.agents[host].view().config().raft.election_timeout;
    let (end, mut due) = (cluster.now + timeout * 6, None);
    while cluster.now < end {
        let next = cluster.agents[host].poll_timeout().unwrap_or(end);
        same!("peers/announce", due.is_some_and(|due| due < next), false, "whether the timer misses an announcement");
        cluster.now = next.max(cluster.now + TICK);
        let actual = react(cluster, host, vec![Input::Timeout]);
        let is_due =
            !is_voter && cluster.agents[host].raft().leader().is_none() && due.is_none_or(|due| due == cluster.now);
        let expected = is_due.then(|| Reaction::Sent(address(leader), Box::new(Body::Announce)));
        same!("peers/announce", actual, Vec::from_iter(expected), "the messages of an isolated server");
        due = if is_due { Some(cluster.now + timeout) } else { due };
    }
    same!("peers/announce", due.is_some(), !is_voter, "whether the server announced its address");
    Ok(())
}

/// Checks that a server repeats its replies to the latest 64 keyring changes, and ignores older resends.
pub(crate) fn keyring_resends(rng: &mut Rng) -> CheckOutcome {
    let cluster = &mut Cluster::start(rng, Shape::LONE, |_| {})?;
    // Gossip is not encrypted, so each change fails immediately.
    let change = Call::new(keyring::Request::Install("invalid".to_owned()));
    let change_in =
        |run, id| Body::Forward(Forward { id: CallId(id), origin: 1, term: Term(0), run, call: change.clone() });
    let inquiry = react(cluster, 0, vec![Input::Packet(envelope(5, 0, change_in(0, 1)).into())]).pop();
    let run = match &inquiry {
        Some(Reaction::Sent(_, body)) => match **body {
            Body::ForwardReply { outcome: ForwardOutcome::OtherRun { run, .. }, .. } => run,
            _ => 0,
        },
        _ => 0,
    };
    same!("forward/deduplicated", run != 0, true, "whether the server asks for its run ID, with {inquiry:?}");

    let (count, mut replies) = (rng.between(64, 67), Vec::new());
    for id in 1..=count {
        let reply = react(cluster, 0, vec![Input::Packet(envelope(5, 0, change_in(run, id)).into())]).pop();
        same!("forward/deduplicated", reply.is_some(), true, "whether keyring change {id} has a reply");
        replies.push((id, reply));
    }
    // The replies to other calls take no space.
    cluster.feed(0, Input::Packet(envelope(5, 0, forward(100, Call::new(get("k", stale())))).into()));
    cluster.send(0, change.clone());
    for (id, reply) in replies {
        check(cluster, 0, &envelope(5, 0, change_in(run, id)), reply.filter(|_| id + 64 > count))?;
    }
    Ok(())
}

/// Returns a host's address after it has moved `moves` times.
fn moved_address(host: usize, moves: u8) -> std::net::SocketAddr {
    ([10, moves, 0, host as u8 + 1], 8300).into()
}
