//! Checks the exact limits of a member's tables, queues and datagrams.

use lictor_core::gossip::member::{Intent, IntentKind};
use lictor_core::gossip::message::Message;
use lictor_core::gossip::{Encryption, Key, Keyring, Options, Transmit, packet};
use lictor_core::id::{Incarnation, LamportTime};
use lictor_core::rng::Rng;

use super::broadcasts::event;
use super::exchanges::take_requests;
use super::rig::{self, Rig, START, address, ms, name};
use super::{CheckOutcome, RngExt as _, same};

const RULE: &str = "gossip/capacity";

/// Checks that a broadcast is sent if and only if it fits in an encrypted datagram, and that dropped messages are
/// counted.
pub(super) fn datagrams(rng: &mut Rng) -> CheckOutcome {
    let (size, fits) = (rng.between(2, 400) as usize, rng.one_in(2));
    // An encrypted packet adds a header of 10 bytes, a nonce of 12 bytes and a tag of 16 bytes.
    let needed = 38 + packet::encode(&Message::Event(event(1, 1, size))).len();
    let options =
        Options { datagram_bytes: needed - usize::from(!fits), queue_depth: 2, max_members: 2, ..rig::quiet() };
    let mut rig = Rig::new(options, 1, rng);
    rig.datagram(2, &[rig::ping(1, 2), Message::Known { seq: 1, address: None }]);
    same(RULE, "the exchanges with an unknown member in a full pool", &take_requests(&mut rig), &Vec::new())?;
    let member = &mut rig.gossip;
    let keyring = Key::new(&[1; 16]).and_then(|key| Keyring::new([key])).expect("the key should be valid");
    member.encrypt(Encryption { keyring, verify_incoming: false, verify_outgoing: true }, rng.bytes());
    let reply = Message::KeyReply { seq: 1, from: name(1), revision: 0, error: String::new(), keys: Vec::new() };
    let events = (1..=3).map(|time| Message::Event(event(time, 1, size)));
    member.handle_datagram(
        START,
        address(1),
        &rig::pack(&rig.options, &events.chain([reply.clone(), reply]).collect::<Vec<_>>()),
    );
    member.handle_timeout(START);
    let sent =
        member.poll_transmit().map(|(Transmit::Datagram { bytes, .. } | Transmit::Stream { bytes, .. })| bytes.len());
    let actual = (sent, member.counters().overflowed, member.counters().unexpected);
    let expected = if fits { (Some(needed), 1, 3) } else { (None, 3, 3) };
    same(RULE, "the datagram's size, the dropped broadcasts and the unexpected messages", &actual, &expected)
}

/// Fills one of a member's large tables. Most seeds skip this trial, because it is slow.
pub(super) fn tables(rng: &mut Rng) -> CheckOutcome {
    let mut rig = Rig::new(Options { reap_interval: ms(60_000), ..rig::quiet() }, 1, rng);
    match rng.below(8) {
        0 => {
            let queries = rig::pack(&rig.options, &vec![Message::WhoIs { seq: 1, name: name(1) }; 820]);
            (0..10).for_each(|_| rig.gossip.handle_datagram(START, address(1), &queries));
            let sent = std::iter::from_fn(|| rig.gossip.poll_transmit()).count();
            same(RULE, "the queued and dropped packets", &(sent, rig.gossip.counters().overflowed), &(8_192, 8))
        }
        1 => {
            let intent = Intent { time: LamportTime(1), kind: IntentKind::Leave, incarnation: Incarnation(1) };
            (10..1_040).for_each(|member| rig.datagram(1, &[Message::Intent { name: name(member), intent }]));
            same(RULE, "the intents about unknown members", &rig.gossip.broadcasts().intents.len(), &1_024)
        }
        2 => {
            let profile = rig::profile(2, "id1");
            let copy =
                |member| Message::Alive { name: name(member), incarnation: Incarnation(1), profile: profile.clone() };
            (10..1_040).for_each(|member| rig.datagram(1, &[copy(member)]));
            same(RULE, "the reported conflicts", &rig.take_events().len(), &1_024)?;
            rig.wait(ms(60_000));
            rig.datagram(1, &[copy(2_000)]);
            same(RULE, "the reported conflicts after a minute", &rig.take_events().len(), &1)
        }
        _ => Ok(()),
    }
}
