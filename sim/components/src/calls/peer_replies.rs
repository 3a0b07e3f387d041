//! Checks the size limit and the encoding of replies to other agents, and slow replies from other datacenters.

use std::sync::Arc;

use lictor_core::api::acl::Token;
use lictor_core::api::{Call, Error, Read, ReadMeta, ReadOptions, Response, catalog, prepared};
use lictor_core::id::CallId;
use lictor_core::io::{Input, Notice, ServerEvent};
use lictor_core::protocol::Protocol;
use lictor_core::rng::Rng;
use lictor_core::rpc::{Body, Envelope, ForwardOutcome};
use lictor_core::wire::{self, Content};

use crate::harness::CheckOutcome;
use crate::harness::cluster::{Cluster, Shape, millis};
use crate::harness::requests::{blocking, get, index_of, instances, list, registration, stale};

/// Checks that a server rejects exactly the replies that exceed the size limit of a message.
pub(super) fn sizes(rng: &mut Rng) -> CheckOutcome {
    /// The part of a message that is reserved for its envelope.
    const RESERVE: usize = 96;
    let mut cluster = Cluster::start(rng, Shape::of(1, 1), |_| {})?;
    cluster.must(1, list("k", stale()))?;
    let envelope = cluster.sent.pop().expect("the list should have a reply").envelope;
    check_encoding(rng, &envelope)?;

    // The instances share one large node record, so the test needs little memory.
    let register = |node, size| catalog::Request::Register(registration(node, &"x".repeat(size), "0"));
    cluster.must(0, register("large", 500_000))?;
    for number in 1..134 {
        cluster.must(0, catalog::Request::RegisterKeepingNode(registration("large", "-", &number.to_string())))?;
    }
    cluster.must(0, register("padding", 70_000))?;
    // A client agent forwards a read that sorts by distance, instead of making a copy.
    let read = instances(Some("n1".to_owned()), stale());
    let limit = wire::MAX_BODY_BYTES - RESERVE;
    let missing = limit - wire::size(&cluster.ask(0, read.clone())?);
    for excess in [0, 1] {
        cluster.must(0, register("padding", 70_000 + missing + excess))?;
        let expected = (excess > 0).then_some(Error::AnswerTooLarge { size: limit + excess });
        same!("limits/size", cluster.ask(1, read.clone())?.err(), expected, "the error of a large reply");
    }
    Ok(())
}

/// Checks that a reply loses only the fields that its receiver cannot read.
fn check_encoding(rng: &mut Rng, template: &Envelope) -> CheckOutcome {
    let tokens = |has_details: bool| {
        let token = Token { details: has_details.then(Box::default), ..Token::default() };
        Ok(Response::Tokens(Read { meta: ReadMeta::default(), value: vec![Arc::new(token)] }))
    };
    let body = |reply| Body::ForwardReply { id: CallId(250), origin: 251, outcome: ForwardOutcome::Reply(reply) };
    for reads in (7..=Protocol::NEWEST.0).map(Protocol) {
        let nanos = rng.u64().cast_signed() >> rng.below(64);
        let signed = Err(Error::SessionTtlOutOfBounds { nanos, min: millis(1), max: millis(2) });
        let leader = Ok(Response::Leader(Some((rng.uuid().into_bytes(), 8300).into())));
        for (sent, received, version) in [
            (tokens(true), tokens(reads >= Protocol::V9), reads.0.min(9)),
            (signed.clone(), signed, 7),
            (leader.clone(), leader, 7),
        ] {
            let frame = wire::encode_packet(&Envelope { body: body(sent), reads, ..*template }.into());
            let decoded = match frame.split_first_chunk().map(|(header, rest)| wire::decode_content(header, rest)) {
                Some(Ok(Content::Packet(packet))) => Some((u16::from(frame[4]), packet.into_envelope().body)),
                _ => None,
            };
            same!("frames/versions", decoded, Some((version, body(received))), "a reply for version {reads}");
        }
    }
    Ok(())
}

/// Checks that a prepared query waits for a slow datacenter, and that a disconnection cancels a remote query.
pub(super) fn remote(rng: &mut Rng) -> CheckOutcome {
    let mut cluster = Cluster::start(rng, Shape::LONE.with_remote(), |_| {})?;
    let failover = prepared::Failover { nearest_n: 1, datacenters: None };
    let service = prepared::Service { service: "web".to_owned(), failover, ..prepared::Service::default() };
    let query = prepared::Query { name: "q".to_owned(), service, ..prepared::Query::default() };
    cluster.must(0, prepared::Request::Create(Box::new(query)))?;
    for datacenter in ["dc1", "dc2"] {
        let (name, agent, read) = ("q".to_owned(), String::new(), ReadOptions::default());
        let execute = prepared::Request::Execute { name, limit: 0, near: None, agent, client: None, read };
        cluster.silent = rng.one_in(2).then_some(1);
        let id = cluster.send(0, Call::new(execute));
        let delay = millis(if cluster.silent.take().is_some() { 1_000 } else { 0 });
        let result = match cluster.wait(id)? {
            (took, Ok(Response::Executed(read))) => Some((took, read.value.datacenter, read.value.failovers)),
            _ => None,
        };
        same!("forward/failover", result, Some((delay, datacenter.to_owned(), 1)), "a query without local instances");
        cluster.must(1, catalog::Request::Register(registration("external", "192.0.2.1", "web")))?;
    }

    let request = blocking(get("k", stale()), index_of(cluster.must(1, get("k", stale()))?), None);
    let id = cluster.send(0, Call { datacenter: Some("dc2".to_owned()), token: None, request });
    same!("metrics/open-calls", cluster.agents[1].open_calls(), (1, 0), "the calls for a remote query");
    cluster.feed(0, Input::Hangup { id });
    same!("forward/cancel", cluster.agents[1].open_calls(), (0, 0), "the remote calls after a disconnection");
    for event in [ServerEvent::NewLeader { name: "n1".to_owned() }, ServerEvent::InForce { version: Protocol::NEWEST }]
    {
        let notice = Notice::Servers(event);
        same!(
            "status/notices",
            cluster.notices.iter().filter(|(_, host, other)| *host == 0 && *other == notice).count(),
            1,
            "{notice:?}"
        );
    }
    Ok(())
}

/// Checks that a client agent keeps a blocking query on a server until that server is silent after a probe.
pub(super) fn silent_server(rng: &mut Rng) -> CheckOutcome {
    let search = millis(250) / 4;
    let mut cluster = Cluster::start(rng, Shape::of(2, 1), |_| {})?;
    let index = index_of(cluster.must(2, get("k", stale()))?);
    cluster.run(millis(600));
    cluster.sent.clear();
    let start = cluster.now;
    cluster.send(2, Call::new(blocking(get("k", stale()), index, None)));
    // The query moves 1 s after the first unanswered probe, which follows the last read by 0.25 s.
    let (healthy, switch) = [(0, 1_250), (600, 1_850)][rng.below(2) as usize];
    cluster.run(millis(healthy));
    cluster.must(2, get("k", stale()))?;
    let server = cluster.forwards().next().map(|(sent, _)| sent.to);
    cluster.silent = server;
    cluster.run(millis(switch - healthy) + search);
    let moved = cluster.forwards().find(|(sent, _)| Some(sent.to) != server).map(|(sent, _)| sent.at.since(start));
    same!(
        "forward/next-server",
        moved,
        Some(millis(switch) + search),
        "the switch from a server that fails at {healthy} ms"
    );
    Ok(())
}
