//! Checks the exact limits of a member's tables, queues and datagrams.

use lictor_core::gossip::member::{Intent, IntentKind};
use lictor_core::gossip::message::Message;
use lictor_core::gossip::{Encryption, Key, Keyring, Options, Transmit, packet};
use lictor_core::id::{Incarnation, LamportTime};
use lictor_core::rng::Rng;

use super::broadcasts::event;
use super::exchanges::take_requests;
use crate::harness::pool::{self, Pool, START, address, millis, name};
use crate::harness::{CheckOutcome, RngExt as _};

const RULE: &str = "gossip/capacity";

/// Checks that a broadcast is sent if and only if it fits in an encrypted datagram, and that dropped messages are
/// counted.
pub(super) fn datagrams(rng: &mut Rng) -> CheckOutcome {
    let (size, fits) = (rng.between(2, 400) as usize, rng.one_in(2));
    // An encrypted packet adds a header of 10 bytes, a nonce of 12 bytes and a tag of 16 bytes.
    let needed = 38 + packet::encode(&Message::Event(event(1, 1, size))).len();
    let options =
        Options { datagram_bytes: needed - usize::from(!fits), queue_depth: 2, max_members: 2, ..pool::quiet() };
    let mut pool = Pool::new(options, 1, rng);
    pool.datagram(2, &[pool::ping(1, 2), Message::Known { seq: 1, address: None }]);
    same!(RULE, take_requests(&mut pool), Vec::new(), "the exchanges with an unknown member in a full pool");
    let member = &mut pool.gossip;
    let keyring = Key::new(&[1; 16]).and_then(|key| Keyring::new([key])).expect("the key should be valid");
    member.encrypt(Encryption { keyring, verify_incoming: false, verify_outgoing: true }, rng.bytes());
    let reply = Message::KeyReply { seq: 1, from: name(1), revision: 0, error: String::new(), keys: Vec::new() };
    let events = (1..=3).map(|time| Message::Event(event(time, 1, size)));
    member.handle_datagram(
        START,
        address(1),
        &pool::pack(&pool.options, &events.chain([reply.clone(), reply]).collect::<Vec<_>>()),
    );
    member.handle_timeout(START);
    let sent =
        member.poll_transmit().map(|(Transmit::Datagram { bytes, .. } | Transmit::Stream { bytes, .. })| bytes.len());
    let actual = (sent, member.counters().overflowed, member.counters().unexpected);
    let expected = if fits { (Some(needed), 1, 3) } else { (None, 3, 3) };
    same!(RULE, actual, expected, "the datagram's size, the dropped broadcasts and the unexpected messages");
    Ok(())
}

/// Fills one of a member's large tables. Most seeds skip this test, because it is slow.
pub(super) fn tables(rng: &mut Rng) -> CheckOutcome {
    let mut pool = Pool::new(Options { reap_interval: millis(60_000), ..pool::quiet() }, 1, rng);
    match rng.below(8) {
        0 => {
            let queries = pool::pack(&pool.options, &vec![Message::WhoIs { seq: 1, name: name(1) }; 820]);
            (0..10).for_each(|_| pool.gossip.handle_datagram(START, address(1), &queries));
            let sent = std::iter::from_fn(|| pool.gossip.poll_transmit()).count();
            same!(RULE, (sent, pool.gossip.counters().overflowed), (8_192, 8), "the queued and dropped packets");
            Ok(())
        }
        1 => {
            let intent = Intent { time: LamportTime(1), kind: IntentKind::Leave, incarnation: Incarnation(1) };
            (10..1_040).for_each(|member| pool.datagram(1, &[Message::Intent { name: name(member), intent }]));
            same!(RULE, pool.gossip.broadcasts().intents.len(), 1_024, "the intents about unknown members");
            Ok(())
        }
        2 => {
            let profile = pool::profile(2, "id1");
            let copy =
                |member| Message::Alive { name: name(member), incarnation: Incarnation(1), profile: profile.clone() };
            (10..1_040).for_each(|member| pool.datagram(1, &[copy(member)]));
            same!(RULE, pool.take_events().len(), 1_024, "the reported conflicts");
            pool.wait(millis(60_000));
            pool.datagram(1, &[copy(2_000)]);
            same!(RULE, pool.take_events().len(), 1, "the reported conflicts after a minute");
            Ok(())
        }
        _ => Ok(()),
    }
}
