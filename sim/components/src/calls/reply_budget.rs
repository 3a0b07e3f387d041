//! Makes large replies wait for memory, at the sender, at a relay and at the receiver.

use lictor_core::api::txn::Verb;
use lictor_core::api::{Call, Error, Request, Response};
use lictor_core::id::CallId;
use lictor_core::rng::Rng;
use lictor_core::rpc::Body;
use lictor_core::time::Duration;

use super::quota::configure;
use crate::harness::CheckOutcome;
use crate::harness::cluster::{Cluster, Sent, Shape, millis};
use crate::harness::packets::Signal;
use crate::harness::requests::{get, op, put, stale, transaction};

const SERVER: usize = 0;
const CLIENT: usize = 1;

/// A second client agent, or the server of the remote datacenter.
const OTHER: usize = 2;

/// Stores a large key on `server`, and leaves the host `small` too little memory for two replies with that key.
fn prepare(cluster: &mut Cluster, server: usize, small: usize) -> CheckOutcome {
    cluster.must(server, put("k", 500 << 10))?;
    configure(cluster, small, Some(1 << 20), Some(1 << 30));
    cluster.sent.clear();
    Ok(())
}

fn read() -> Request {
    get("k", stale())
}

fn expect_success(cluster: &mut Cluster, id: CallId, delay: Duration) -> CheckOutcome {
    let (took, reply) = cluster.wait(id)?;
    same!("reply-budget/served", (took, reply.err()), (delay, None), "the end of a call that has waited");
    Ok(())
}

/// Checks that a read and a write outlast their deadlines behind a slow transfer, without a resend, and that small
/// replies overtake them. Only the read is refused after a minute.
pub(super) fn long_waits(rng: &mut Rng) -> CheckOutcome {
    for (server, small, seconds) in
        [(SERVER, SERVER, 36), (SERVER, CLIENT, 36), (OTHER, OTHER, 36), (OTHER, SERVER, 36), (SERVER, SERVER, 64)]
    {
        let mut cluster = Cluster::start(rng, Shape::of(1, 1).with_remote(), |_| {})?;
        prepare(&mut cluster, server, small)?;
        let call = |request| Call { datacenter: (server == OTHER).then(|| "dc2".to_owned()), ..Call::new(request) };

        // One chunk of the first reply is missing, and the others keep arriving.
        cluster.intercepts = Some(|sent| matches!(&sent.header.signal, Some(Signal::Chunk(it)) if it.number == 20));
        cluster.send(CLIENT, call(transaction([op(Verb::Set, "v", 1), op(Verb::Get, "k", 0)])));
        let is_chunk = |sent: &&Sent| matches!(sent.header.signal, Some(Signal::Chunk(_)));
        let chunk = cluster.sent.iter().find(is_chunk).cloned().ok_or("the first reply has not begun")?;
        let reading = cluster.send(CLIENT, call(read()));
        let writing = cluster.send(CLIENT, call(transaction([op(Verb::Set, "w", 1), op(Verb::Get, "k", 0)])));
        same!("reply-budget/one-runs", cluster.intercepted.len(), 1, "the transfers that have got this far");

        let reply = cluster.call(CLIENT, call(put("small", 1)))?;
        same!("reply-budget/small-overtakes", reply, Ok(Response::Done(true)), "the reply to a small write");

        cluster.sent.clear();
        for _ in 0..seconds / 2 {
            cluster.run(millis(2_000));
            cluster.deliver(&chunk);
        }
        cluster.intercepts = None;
        let missing = cluster.intercepted.swap_remove(0);
        cluster.deliver(&missing);

        expect_success(&mut cluster, writing, Duration::ZERO)?;
        if seconds < 60 {
            expect_success(&mut cluster, reading, Duration::ZERO)?;
        } else {
            let is_refused = matches!(cluster.take_reply(reading), Some(Err(Error::Busy { .. })));
            require!(is_refused, "reply-budget/wait-ends", "a read has waited for over a minute");
        }
        let resends = cluster.forwards().filter(|(_, it)| matches!(it.call.request, Request::Kv(_) | Request::Txn(_)));
        same!("reply-budget/no-resend", resends.count(), 0, "the resends of waiting calls");
    }
    Ok(())
}

/// Checks that a silent receiver holds the budget for a second in total.
pub(super) fn stalled_receiver(rng: &mut Rng) -> CheckOutcome {
    let mut cluster = Cluster::start(rng, Shape::of(1, 2), |_| {})?;
    prepare(&mut cluster, SERVER, SERVER)?;

    cluster.intercepts = Some(|sent| sent.from == OTHER && !matches!(sent.envelope.body, Body::Forward(_)));
    cluster.send_batch(OTHER, vec![Call::new(read()); 3]);
    cluster.silent = Some(OTHER);

    let id = cluster.send(CLIENT, Call::new(read()));
    expect_success(&mut cluster, id, millis(1_000))
}

/// Checks that the large result of a write yields like a read, and still reaches its receiver when that returns.
pub(super) fn parked_result(rng: &mut Rng) -> CheckOutcome {
    let mut cluster = Cluster::start(rng, Shape::of(1, 2), |_| {})?;
    prepare(&mut cluster, SERVER, SERVER)?;
    cluster.must(OTHER, put("small", 1))?;

    cluster.intercepts = Some(|sent| sent.from == OTHER && !matches!(sent.envelope.body, Body::Forward(_)));
    let writing = cluster.send(OTHER, Call::new(transaction([op(Verb::Set, "w", 1), op(Verb::Get, "k", 0)])));
    let reading = cluster.send(CLIENT, Call::new(read()));
    expect_success(&mut cluster, reading, millis(1_000))?;

    cluster.intercepts = None;
    cluster.sent.clear();
    let (_, reply) = cluster.wait(writing)?;
    let has_value = matches!(&reply, Ok(Response::Txn(outcome)) if outcome.results.len() == 2);
    require!(has_value, "reply-budget/result-kept", "the write has ended with {:?}", reply.err());
    same!("reply-budget/no-resend", cluster.forwards().count(), 0, "the settlements of a parked result");
    Ok(())
}
