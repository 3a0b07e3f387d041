//! Checks the route, the timing and the limits of a remote command's output.

use std::collections::BTreeMap;

use bytes::Bytes;
use lictor_core::api::exec::Inbox;
use lictor_core::config::Exec;
use lictor_core::exec::collector::{Collector, CollectorOutput};
use lictor_core::exec::layout::{CommandSpec, Spec};
use lictor_core::id::{RunId, Ticket};
use lictor_core::rng::Rng;
use lictor_core::rpc::{OutputAck, OutputSource};
use lictor_core::time::{Duration, Instant};
use uuid::Uuid;

use super::runner::{Pool, QUIET_JOB, RULE, SECOND, STORED, enabled, path_of};
use crate::harness::cluster::{TICK, millis};
use crate::harness::{CheckOutcome, RngExt as _, address, peer};

const CHUNK: u64 = 4_096;
const FLUSH: Duration = millis(500);
pub(super) const INBOX: Uuid = Uuid::from_u128(9);

pub(super) fn job(wait: Duration, has_inbox: bool) -> String {
    let inbox = has_inbox.then(|| Inbox { id: INBOX, peer: peer(1), address: address(1) });
    let spec = Spec { order: CommandSpec::Command("uptime".to_owned()), wait, inbox };
    String::from_utf8_lossy(&spec.encode()).into_owned()
}

fn put(number: u64, bytes: u64) -> String {
    format!("put n1/out/{number:05x} {bytes}")
}

/// Writes `count` full chunks, each of which must go to the store immediately.
fn store_chunks(pool: &mut Pool, count: u64) -> CheckOutcome {
    for number in 0..count {
        pool.write(CHUNK, &put(number, CHUNK))?;
        pool.reply(STORED, "credit 4096")?;
    }
    Ok(())
}

fn acknowledge(pool: &mut Pool, open: bool, taken: u64, have: u64, expected: &str) -> CheckOutcome {
    let ack = OutputAck { inbox: INBOX, run: RunId(1), open, taken: taken as u32, have: have as u32, room: 1 << 19 };
    pool.runner.handle_acknowledgement(pool.now, &ack);
    pool.expect(expected)
}

/// Checks the bounds of the heartbeat interval, and the delay of a partial chunk.
pub(super) fn heartbeats(rng: &mut Rng) -> CheckOutcome {
    let usual = rng.between(100, 5_000);
    let (wait, interval) = *rng.pick(&[(0, 2_000), (99, 100), (usual, usual), (86_400_001, 86_400_000)]);
    let (mut pool, interval) = (Pool::running(rng, enabled(), &job(millis(wait), false))?, millis(interval));
    for number in 0..4 {
        let (bytes, gap) = (rng.between(2, CHUNK - 1), millis(rng.below(100)));
        if rng.one_in(2) {
            pool.after(interval, &put(number, 0))?;
            pool.pass(gap)?;
            pool.reply(STORED, "")?;
        } else {
            pool.write(1, "")?;
            pool.pass(gap)?;
            pool.write(bytes - 1, "")?;
            pool.after(interval.min(FLUSH) - gap, &put(number, bytes))?;
            pool.reply(STORED, &format!("credit {bytes}"))?;
        }
    }
    // The exit code replaces a heartbeat that is due at the same time.
    pool.now = pool.now + interval;
    pool.exit(0, "exit 0")?;
    pool.finish(0)
}

/// Checks that the store's rate limit applies after a burst of 1 MiB, but never delays a heartbeat.
pub(super) fn store_rate(rng: &mut Rng) -> CheckOutcome {
    let (output_rate, has_exited) = (*rng.pick(&[1 << 10, 8 << 10]), rng.one_in(2));
    let mut pool = Pool::running(rng, Exec { output_rate, ..enabled() }, &job(SECOND * 2, false))?;
    store_chunks(&mut pool, 257)?;
    pool.write(CHUNK, "")?;
    if has_exited {
        pool.exit(0, "")?;
    }
    pool.after((Duration::from_secs(CHUNK) / output_rate).min(SECOND * 2), &put(257, CHUNK))?;
    pool.reply(STORED, if has_exited { "exit 0" } else { "credit 4096" })
}

/// Checks that output beyond the limit is replaced by a single notice.
pub(super) fn truncation(rng: &mut Rng) -> CheckOutcome {
    let limit = rng.between(1, 3_000);
    let mut pool = Pool::running(rng, Exec { output_bytes: limit, ..enabled() }, QUIET_JOB)?;
    pool.write(limit, "")?;
    pool.write(1, &format!("discard, truncated {limit}"))?;
    pool.write(CHUNK, "")?;
    let expected =
        "x".repeat(limit as usize) + &format!("\n[lictor: the output is cut off here, after {limit} bytes]\n");
    pool.after(FLUSH, &put(0, expected.len() as u64))?;
    same!(RULE, pool.written, expected, "the truncated output");
    pool.reply(STORED, "")
}

/// Checks the switch from the store to the direct stream, and the fallback to the store.
pub(super) fn routes(rng: &mut Rng) -> CheckOutcome {
    let (first, bytes, has_exited) = (rng.below(3), rng.between(1, CHUNK - 1), rng.one_in(2));
    let direct_after = (first * CHUNK).saturating_sub(*rng.pick(&[0, CHUNK - 1]));
    let mut pool = Pool::running(rng, Exec { direct_after, ..enabled() }, &job(SECOND * 60, true))?;
    store_chunks(&mut pool, first)?;
    pool.write(bytes, "")?;
    let send = format!("send {first}+0 {bytes}");
    if has_exited { pool.exit(0, &send) } else { pool.after(FLUSH, &format!("{send}, credit {}", 192 << 10)) }?;
    let fallback = format!("fallback, {}", put(first, bytes));
    match rng.below(3) {
        0 if has_exited => return acknowledge(&mut pool, true, first + 1, first + 1, "exit 0"),
        0 => return fill_stream(&mut pool, first, bytes),
        1 => acknowledge(&mut pool, false, 0, 0, &fallback)?,
        _ => {
            (0..4).try_for_each(|_| pool.after(SECOND, &send))?;
            pool.after(SECOND, &fallback)?;
        }
    }
    if !has_exited {
        pool.reply(STORED, "")?;
        pool.write(CHUNK, &put(first + 1, CHUNK))?;
        pool.exit(0, "")?;
    }
    pool.reply(STORED, "exit 0")?;
    pool.finish(0)
}

/// Checks that a stream has at most 64 unacknowledged chunks. The chunk `first`, of `bytes` bytes, is in flight.
fn fill_stream(pool: &mut Pool, first: u64, bytes: u64) -> CheckOutcome {
    for sent in 1..=64 {
        acknowledge(pool, true, first, first + sent, "")?;
        pool.write(1, "")?;
        if sent < 64 {
            pool.after(FLUSH, &format!("send {first}+{sent} 1"))
        } else {
            pool.after(SECOND, "request ack")
        }?;
    }
    acknowledge(pool, true, first + 1, first + 64, &format!("send {first}+64 1, credit {bytes}"))?;
    pool.pass(FLUSH)?;
    acknowledge(pool, true, first + 65, first + 65, "credit 64")?;
    pool.after(SECOND * 60, &format!("send {first}+65 0"))?;
    acknowledge(pool, true, first + 66, first + 66, "")?;
    pool.now = pool.now + SECOND * 60;
    pool.exit(0, "exit 0")
}

/// Checks that an inbox closes 75 seconds after its last request, and then notifies the reader and the sender.
pub(super) fn idle_inbox(rng: &mut Rng) -> CheckOutcome {
    let rule = "exec/idle-inbox";
    let (mut collector, path, mut last_use) = (Collector::new(0), path_of(1), Instant::ZERO);
    for id in [INBOX, Uuid::nil()] {
        last_use = last_use + millis(rng.between(1, 70_000));
        same!(rule, collector.open(last_use, path.clone(), None, id).ok(), Some(INBOX), "the inbox");
        same!(rule, collector.poll_timeout(), Some(last_use + SECOND * 75), "the deadline after opening");
    }
    last_use = last_use + millis(rng.between(1, 70_000));
    let pieces = collector.collect(&path, None, Ticket(1), BTreeMap::new(), last_use);
    same!(rule, pieces, Ok(None), "the content of an empty inbox");
    let expired = Ticket(rng.between(1, 2));
    collector.give_up(&path, expired);
    // The sender changes its address. Another agent with the same node name must not take its place.
    let source = OutputSource { inbox: INBOX, node: "n1".to_owned(), run: RunId(1), first: 0 };
    for (sender, host) in [(1, 1), (1, 2), (3, 3)] {
        collector.handle_piece((peer(sender), address(host)), &source, 1, &Bytes::from_static(b"x"));
        collector.poll_output();
    }
    collector.handle_timeout(last_use + (SECOND * 75 - TICK));
    same!(rule, collector.poll_output(), None::<CollectorOutput>, "the output before the deadline");
    collector.handle_timeout(last_use + SECOND * 75);
    if expired != Ticket(1) {
        same!(rule, collector.poll_output(), Some(CollectorOutput::Refuse(Ticket(1))), "the reply to the reader");
    }
    let ack = OutputAck { inbox: INBOX, run: RunId(1), open: false, taken: 0, have: 0, room: 0 };
    let notice = CollectorOutput::Send { peer: peer(1), address: address(2), ack };
    same!(rule, collector.poll_output(), Some(notice), "the notice to the sender");
    same!(rule, collector.poll_timeout(), None::<Instant>, "the deadline after closing");
    Ok(())
}
