//! Checks joins with more addresses than connections.

use std::collections::BTreeMap;

use lictor_core::gossip::message::Message;
use lictor_core::gossip::{Event, Options};
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};

use super::exchanges::take_requests;
use crate::harness::pool::{self, Pool, START, address, millis};
use crate::harness::{CheckOutcome, RngExt as _};

const RULE: &str = "gossip/joins";

/// The address of a second join, which arrives while the long list waits.
const LATECOMER: usize = 250;

/// The behaviour of a contacted address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Peer {
    Answers,
    Refuses,
    /// The connection is never established.
    Drops,
    /// The peer accepts the connection, and neither reads nor closes it.
    Hangs,
    /// The peer reads the request and ignores it, so the driver reports nothing.
    Ignores,
}

impl Peer {
    /// Returns how long the driver's connection stays open.
    fn connection_time(self) -> Duration {
        match self {
            Self::Answers | Self::Refuses | Self::Ignores => millis(1_000),
            Self::Drops => millis(10_000),
            Self::Hangs => millis(40_000),
        }
    }
}

/// Joins a long list. Each address must be tried once and in order, within the limit on streams, and a later join must
/// not wait for the whole list. The test stands in for the driver.
pub(super) fn long_list(rng: &mut Rng) -> CheckOutcome {
    let limit = rng.between(1, 12) as usize;
    let mut pool = Pool::new(Options { max_join_streams: limit, ..pool::quiet() }, 0, rng);
    let list: Vec<usize> = (100..100 + rng.between(30, 60) as usize).rev().collect();
    let usual = *rng.pick(&[Peer::Refuses, Peer::Drops, Peer::Hangs, Peer::Ignores]);
    pool.gossip.join(START, list.iter().copied().map(address));
    pool.gossip.join(START, [address(LATECOMER)]);
    pool.collect();

    let mut contacted = Vec::new();
    let mut open: BTreeMap<(Instant, u64), (usize, Peer)> = BTreeMap::new();
    let mut answered = 0;
    for _ in 0..46 * (list.len() + 2) {
        for (at, to, seq) in take_requests(&mut pool).into_iter().filter(|(_, to, _)| *to >= 100) {
            let other = *rng.pick(&[Peer::Answers, Peer::Refuses, Peer::Drops, Peer::Hangs, Peer::Ignores]);
            let peer = if rng.one_in(4) { other } else { usual };
            contacted.push(to);
            open.insert((at + peer.connection_time(), seq), (to, peer));
        }
        same!(RULE, open.len().max(limit), limit, "the most open connections");

        pool.wait(millis(1_000));
        let now = pool.now;
        for ((_, seq), (to, peer)) in open.extract_if(.., |(ends, _), _| *ends <= now) {
            match peer {
                Peer::Answers => {
                    answered += 1;
                    pool.stream(to, &[Message::PushPull(pool::state(to, Some(seq), Vec::new()))]);
                }
                Peer::Ignores => {}
                Peer::Refuses | Peer::Drops | Peer::Hangs => pool.gossip.handle_unreachable(now, address(to), "failed"),
            }
        }
        pool.collect();
    }

    let turn = contacted.iter().position(|to| *to == LATECOMER);
    same!(RULE, turn, Some(limit + 1), "the turn of a later join");
    contacted.retain(|to| *to != LATECOMER);
    same!(RULE, contacted, list, "the contacted addresses");
    let events = pool.take_events();
    let succeeded = events.iter().filter(|event| matches!(event, Event::JoinSucceeded { .. })).count();
    let failed = events.iter().filter(|event| matches!(event, Event::JoinFailed { .. })).count();
    same!(RULE, [succeeded, failed], [answered, list.len() + 1 - answered], "the results");
    same!(RULE, pool.gossip.is_joining(), false, "whether a join remains");
    Ok(())
}
