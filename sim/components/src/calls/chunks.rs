//! Delays and loses the chunks of large replies, and checks which chunks cross the network.

use std::collections::BTreeSet;

use lictor_core::api::{Call, Reply, kv};
use lictor_core::id::CallId;
use lictor_core::io::Input;
use lictor_core::rng::Rng;
use lictor_core::rpc::Body;
use lictor_core::time::Duration;

use crate::harness::cluster::{Cluster, Sent, Shape, TICK, millis};
use crate::harness::packets::{Chunk, Signal};
use crate::harness::requests::{bytes, get, stale};
use crate::harness::{CheckOutcome, RngExt as _};

const SERVER: usize = 0;
const CLIENT: usize = 1;
const CHUNK_BYTES: usize = 16 << 10;

/// The number of chunks that a server sends unasked, and the window within a datacenter.
const WINDOW: usize = 16;

fn chunk_in(sent: &Sent) -> Option<&Chunk> {
    match &sent.header.signal {
        Some(Signal::Chunk(chunk)) => Some(chunk),
        _ => None,
    }
}

fn is_chunk(sent: &Sent) -> bool {
    chunk_in(sent).is_some()
}

/// Returns the numbers of the chunks among these messages.
fn numbers(messages: &[Sent]) -> Vec<u32> {
    messages.iter().filter_map(chunk_in).map(|chunk| chunk.number).collect()
}

/// Writes a value with random content to the key `k`, and returns the server's own reply to a read of the key.
fn store_value(cluster: &mut Cluster, rng: &mut Rng, size: usize) -> Result<Reply, String> {
    let value = std::iter::repeat_with(|| rng.u64().to_le_bytes()).flatten().take(size).collect();
    cluster.must(SERVER, kv::Request::Put { key: bytes("k"), value, flags: 0, mode: kv::PutMode::Set })?;
    cluster.ask(SERVER, get("k", stale()))
}

/// A client agent's read of a large value.
struct Transfer {
    cluster: Cluster,
    id: CallId,
    expected: Reply,
}

impl Transfer {
    /// Sends a read whose reply has `count` chunks, and intercepts the selected messages.
    fn start(rng: &mut Rng, count: usize, intercepts: fn(&Sent) -> bool) -> Result<Self, String> {
        let mut cluster = Cluster::start(rng, Shape::of(1, 1), |_| {})?;
        let size = count * CHUNK_BYTES - rng.between(200, 16_000) as usize;
        let expected = store_value(&mut cluster, rng, size)?;

        cluster.intercepts = Some(intercepts);
        let id = cluster.send(CLIENT, Call::new(get("k", stale())));
        Ok(Self { cluster, id, expected })
    }

    /// Checks that the right reply arrives after `delay`, and that the read was forwarded only once.
    fn expect_reply(&mut self, delay: Duration) -> CheckOutcome {
        let (took, reply) = self.cluster.wait(self.id)?;
        same!("chunks/reply", (took, &reply), (delay, &self.expected), "the end of a large read");
        same!("chunks/no-resend", self.cluster.forwards().count(), 1, "the attempts of a large read");
        Ok(())
    }
}

/// Checks that exactly the replies over 16 KiB travel in chunks.
pub(super) fn threshold(rng: &mut Rng) -> CheckOutcome {
    /// The size that a server estimates for the key `k` besides its value.
    const OVERHEAD: usize = 97;
    let mut cluster = Cluster::start(rng, Shape::of(1, 1), |_| {})?;
    for excess in [0, 1] {
        let expected = store_value(&mut cluster, rng, CHUNK_BYTES - OVERHEAD + excess)?;
        cluster.sent.clear();
        same!("chunks/reply", cluster.ask(CLIENT, get("k", stale()))?, expected, "the reply to a large read");
        let has_chunks = cluster.sent.iter().any(is_chunk);
        same!("chunks/threshold", has_chunks, excess > 0, "whether {excess} bytes over the limit cause chunks");
    }
    Ok(())
}

/// Delivers chunks one by one in a random order. Checks that the window limits the chunks in flight, and that no chunk is
/// sent twice.
pub(super) fn window(rng: &mut Rng) -> CheckOutcome {
    const RULE: &str = "chunks/window";
    let count = rng.between(24, 32) as usize;
    let mut transfer = Transfer::start(rng, count, is_chunk)?;
    let cluster = &mut transfer.cluster;
    same!(RULE, cluster.intercepted.len(), WINDOW, "the chunks that the server sends unasked");

    for delivered in 1..=count {
        let sent = cluster.intercepted.swap_remove(rng.below(cluster.intercepted.len() as u64) as usize);
        let is_within_limits = |chunk: &Chunk| chunk.count as usize == count && chunk.bytes.len() <= CHUNK_BYTES;
        require!(chunk_in(&sent).is_some_and(is_within_limits), RULE, "a chunk has the wrong size or count");
        cluster.deliver(&sent);

        // The agent pulls a quarter of the window at a time.
        let expected = (WINDOW * 3 / 4 + 1).min(count - delivered)..=WINDOW;
        let in_flight = cluster.intercepted.len();
        require!(expected.contains(&in_flight), RULE, "{in_flight} chunks are in flight after {delivered} of {count}");
    }
    same!(RULE, numbers(&cluster.sent), Vec::from_iter(0..count as u32), "the chunks that the server has sent");
    transfer.expect_reply(Duration::ZERO)
}

/// Checks that the answer to a probe makes the agent pull exactly the lost chunks.
pub(super) fn losses(rng: &mut Rng) -> CheckOutcome {
    let count = rng.between(2, WINDOW as u64) as usize;
    let mut transfer = Transfer::start(rng, count, is_chunk)?;
    let cluster = &mut transfer.cluster;
    cluster.intercepts = None;

    let losses = if rng.one_in(4) { count * 100 } else { rng.between(1, 8) as usize };
    let lost: BTreeSet<u32> = (0..losses).map(|_| rng.below(count as u64) as u32).collect();
    for (number, sent) in (0..).zip(std::mem::take(&mut cluster.intercepted)) {
        // A duplicate must not count as another chunk.
        let arrivals = if lost.contains(&number) { 0 } else { rng.between(1, 2) };
        (0..arrivals).for_each(|_| cluster.deliver(&sent));
    }

    // Without any chunk, the agent needs one probe to learn their number from the first, and another for the rest.
    let probes = if lost.len() == count { 2 } else { 1 };
    transfer.expect_reply(millis(250) * probes)?;
    let resent = numbers(&transfer.cluster.sent).split_off(count);
    same!("chunks/losses", resent, Vec::from_iter(lost), "the chunks sent again");
    Ok(())
}

/// Checks that a read outlasts its deadline while chunks keep arriving, and fails three seconds after the last one.
pub(super) fn slow_link(rng: &mut Rng) -> CheckOutcome {
    const CONGESTION: Duration = Duration::from_secs(3);
    const COUNT: usize = 6;
    for stalls in [false, true] {
        // The answers to probes queue behind the chunks.
        let mut transfer = Transfer::start(rng, COUNT, |sent| sent.from == SERVER)?;
        let cluster = &mut transfer.cluster;
        let chunks = std::mem::take(&mut cluster.intercepted);
        for sent in &chunks[..COUNT - usize::from(stalls)] {
            cluster.run(*rng.pick(&[millis(2_000), CONGESTION - TICK]));
            cluster.deliver(sent);
        }

        if stalls {
            let (took, reply) = cluster.wait(transfer.id)?;
            same!("chunks/stalled", (took, reply.is_err()), (CONGESTION, true), "the end of a stalled transfer");
        } else {
            transfer.expect_reply(Duration::ZERO)?;
        }
    }
    Ok(())
}

/// Checks that a server drops a reply when its client disconnects, or ten seconds after the last sign of its receiver.
pub(super) fn kept_replies(rng: &mut Rng) -> CheckOutcome {
    check_kept_reply(rng, true)?;
    check_kept_reply(rng, false)
}

fn check_kept_reply(rng: &mut Rng, disconnects: bool) -> CheckOutcome {
    const KEPT_FOR: Duration = Duration::from_secs(10);
    let is_query = |sent: &Sent| sent.envelope.body == Body::LeaderQuery;
    let Transfer { mut cluster, id, .. } = Transfer::start(rng, WINDOW + 1, is_query)?;
    let is_pull = |sent: &&Sent| matches!(sent.header.signal, Some(Signal::Pull { .. }));
    let pull = cluster.intercepted.iter().find(is_pull).cloned();
    let pull = pull.ok_or_else(|| violation!("chunks/window", "the agent has not pulled the last chunk"))?;

    let check = |cluster: &mut Cluster, is_kept: bool, when: &str| {
        cluster.silent = Some(CLIENT);
        cluster.sent.clear();
        cluster.deliver(&pull);
        same!("chunks/kept", cluster.sent.iter().any(is_chunk), is_kept, "whether the server has the reply {when}");
        Ok(())
    };
    if disconnects {
        cluster.feed(CLIENT, Input::Hangup { id });
        return check(&mut cluster, false, "after a disconnection");
    }

    cluster.silent = Some(CLIENT);
    for (pause, is_kept) in [(KEPT_FOR - TICK, true), (KEPT_FOR - TICK, true), (KEPT_FOR, false)] {
        cluster.run(pause);
        check(&mut cluster, is_kept, &format!("after a pause of {pause:?}"))?;
    }
    Ok(())
}
