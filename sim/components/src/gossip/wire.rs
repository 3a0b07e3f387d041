//! Tests which packets and identities a member refuses.

use lictor_core::gossip::message::Message;
use lictor_core::gossip::packet::{self, Malformed};
use lictor_core::gossip::{BadIdentity, Counters, Encryption, Event, Identity, Key, Keyring, Tags};
use lictor_core::rng::Rng;

use crate::harness::pool::{self, START, US, address};
use crate::harness::{CheckOutcome, RngExt as _};

/// Returns a plaintext packet of the pool `lan:dc1`.
fn plaintext(body: &[u8]) -> Vec<u8> {
    let (pool, sum) = (crc32c::crc32c(b"lan:dc1").to_le_bytes(), crc32c::crc32c(body).to_le_bytes());
    [&b"LCTG\x02\x00"[..], &pool[..], &sum[..], body].concat()
}

/// Checks the limits on the length of a name, the length of an error and the number of keys in a message.
pub(super) fn field_limits(rng: &mut Rng) -> CheckOutcome {
    let key = Key::new(&rng.bytes::<16>()).expect("the key should be valid");
    for (name, error, keys, is_valid) in
        [(128, 200, 16, true), (129, 0, 0, false), (1, 201, 0, false), (1, 0, 17, false)]
    {
        let from = "n".repeat(name).as_str().into();
        let reply =
            Message::KeyReply { seq: 1, from, revision: 1, error: "e".repeat(error), keys: vec![key.clone(); keys] };
        let opened = packet::open(pool::quiet().pool_tag(), &plaintext(&packet::encode(&reply)));
        same!("gossip/wire-format", opened.is_ok(), is_valid, "the validity of {reply:?}");
    }
    Ok(())
}

/// Sends a member packets that are corrupt or belong to another gossip pool. Checks that the member counts every
/// packet, but reports each sender only once.
pub(super) fn refusals(rng: &mut Rng) -> CheckOutcome {
    let mut member = pool::start(US, &pool::quiet(), rng);
    let (has_key, verify_incoming) = (rng.one_in(2), rng.one_in(2));
    if has_key {
        let keyring =
            Key::new(&rng.bytes::<16>()).and_then(|key| Keyring::new([key])).expect("the key should be valid");
        member.encrypt(Encryption { keyring, verify_incoming, verify_outgoing: true }, rng.bytes());
    }
    let plain = |reason| if has_key && verify_incoming { Malformed::Unencrypted } else { reason };
    let (mut counters, mut reported) = (Counters::default(), Vec::new());
    let (packets, senders) = *rng.pick(&[(30, 2), (30, 2), (30, 2), (600, 60_000)]);
    for _ in 0..packets {
        let mut bytes = plaintext(&[0; 30]);
        let (at, byte, reason) = *rng.pick(&[
            (3, b'X', Malformed::Magic),
            (4, 3, Malformed::Version(3)),
            (4, 1, Malformed::Version(1)),
            (5, 2, Malformed::Magic),
            (5, 1, if has_key { Malformed::Undecryptable } else { Malformed::Encrypted }),
            (9, !bytes[9], Malformed::ForeignPool),
            (20, 1, plain(Malformed::Checksum)),
            (20, 0, plain(Malformed::Body)),
        ]);
        bytes[at] = byte;
        if at == 5 && byte == 1 {
            let opened = packet::open(pool::quiet().pool_tag(), &bytes);
            same!("gossip/refusals", opened, Err(Malformed::Encrypted), "an encrypted packet");
        }
        let is_cut = rng.one_in(10);
        bytes.truncate(if is_cut { 13 } else { bytes.len() });
        let (reason, from) = (if is_cut { Malformed::Magic } else { reason }, address(rng.below(senders) as usize));
        member.handle_datagram(START, from, &bytes);
        let refused = Some(Event::RefusedPacket { from: from.ip(), reason });
        let (counter, event) = match reason {
            Malformed::Version(_) => (&mut counters.version, refused),
            Malformed::ForeignPool => (&mut counters.foreign, Some(Event::ForeignPacket { from: from.ip() })),
            Malformed::Unencrypted => (&mut counters.unencrypted, refused),
            Malformed::Encrypted => (&mut counters.encrypted, refused),
            Malformed::Undecryptable => (&mut counters.undecryptable, refused),
            _ => (&mut counters.malformed, None),
        };
        *counter += 1;
        let event = event.filter(|event| reported.len() < 256 && !reported.contains(event));
        same!("gossip/refusals", (member.poll_event(), member.counters()), (event.clone(), counters), "{reason}");
        reported.extend(event);
    }
    let (name, value) = (*rng.pick(&[0, 1, 128, 129]), *rng.pick(&[0, 506, 507]));
    let tags = Tags::from([("id".to_owned(), "v".repeat(value))]);
    let expected = match (name, value) {
        (0 | 129, _) => Err(BadIdentity::Name(name)),
        (_, 507) => Err(BadIdentity::Tags(513)),
        _ => Ok(()),
    };
    let checked = Identity { name: "n".repeat(name), address: address(US), tags }.check();
    same!("gossip/identity", checked, expected, "the check of an identity");
    Ok(())
}
