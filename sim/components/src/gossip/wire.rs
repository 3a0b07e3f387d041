//! Compares the packet codec with a second encoder, which follows the tables in the documentation of the format.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use lictor_core::coordinate::Coordinate;
use lictor_core::gossip::member::{Intent, IntentKind};
use lictor_core::gossip::message::{Message, PushPull, Record};
use lictor_core::gossip::packet::{self, Malformed};
use lictor_core::gossip::{
    BadIdentity, Counters, Encryption, Event, Identity, Key, KeyOperation, Keyring, Name, Profile, State, Tags,
    TimedEvent, UserEvent,
};
use lictor_core::id::{Incarnation, LamportTime};
use lictor_core::rng::Rng;

use super::rig::{self, START, US, address, ms};
use super::{CheckOutcome, RngExt as _, same};

fn put_number(bytes: &mut Vec<u8>, mut number: u64) {
    while number > 127 {
        bytes.push(128 + (number % 128) as u8);
        number /= 128;
    }
    bytes.push(number as u8);
}

/// Returns a plaintext packet of the pool `lan:dc1`.
fn plaintext(body: &[u8]) -> Vec<u8> {
    let (pool, sum) = (crc32c::crc32c(b"lan:dc1").to_le_bytes(), crc32c::crc32c(body).to_le_bytes());
    [&b"LCTG\x02\x00"[..], &pool[..], &sum[..], body].concat()
}

/// A generator that encodes a gossip message with random field values.
struct Fields<'a> {
    rng: &'a mut Rng,
    bytes: Vec<u8>,
    /// Whether one field may be invalid.
    may_spoil: bool,
    is_valid: bool,
}

impl Fields<'_> {
    /// Randomly decides whether to corrupt the next field. At most one field is corrupted.
    fn spoils(&mut self) -> bool {
        let spoils = self.may_spoil && self.is_valid && self.rng.one_in(6);
        self.is_valid &= !spoils;
        spoils
    }

    fn number(&mut self) -> u64 {
        let number = *self.rng.pick(&[0, 1, 127, 128, 16_383, 16_384, 1 << 40, 1 << 63, u64::MAX]);
        if self.rng.one_in(3) && self.spoils() {
            self.bytes.extend([0x80; 9]);
            self.bytes.extend(*self.rng.pick(&[&[2_u8][..], &[0x80, 0][..]]));
        } else {
            put_number(&mut self.bytes, number);
        }
        number
    }

    /// Picks a random number below `count`, appends it to the packet as one byte, and returns it. If this field is
    /// chosen for corruption, appends the invalid value `count` instead.
    fn choice(&mut self, count: u8) -> usize {
        let choice = self.rng.below(count.into()) as u8;
        let byte = if self.spoils() { count } else { choice };
        self.bytes.push(byte);
        choice.into()
    }

    fn flag(&mut self) -> bool {
        self.choice(2) == 1
    }

    fn put(&mut self, bytes: &[u8]) {
        put_number(&mut self.bytes, bytes.len() as u64);
        self.bytes.extend(bytes);
    }

    fn text(&mut self, valid: &[usize], invalid: &[usize]) -> String {
        let lengths = if !invalid.is_empty() && self.spoils() { invalid } else { valid };
        let text = self.rng.pick(&["a", "B"]).repeat(*self.rng.pick(lengths));
        if self.rng.one_in(4) && self.spoils() {
            self.put(&[0xff]);
        } else {
            self.put(text.as_bytes());
        }
        text
    }

    fn name(&mut self) -> Name {
        Name::from(self.text(&[1, 5, 128], &[0, 129]).as_str())
    }

    fn address(&mut self) -> SocketAddr {
        let (octets, port, is_v6) = (self.rng.bytes::<16>(), self.rng.u64() as u16, self.rng.one_in(2));
        let family = if self.spoils() { 5 } else { [4, 6][usize::from(is_v6)] };
        self.bytes.push(family);
        self.bytes.extend(&octets[..if is_v6 { 16 } else { 4 }]);
        self.bytes.extend(port.to_le_bytes());
        let v4 = IpAddr::from([octets[0], octets[1], octets[2], octets[3]]);
        SocketAddr::new(if is_v6 { IpAddr::from(octets) } else { v4 }, port)
    }

    fn profile(&mut self) -> Profile {
        let (address, count) = (self.address(), *self.rng.pick(&[0_usize, 1, 3, 70]));
        put_number(&mut self.bytes, count as u64);
        let mut tags = Tags::new();
        for tag in 1..=count {
            let key = format!("{tag:03}");
            self.put(key.as_bytes());
            // Each tag counts for seven bytes plus its value. The last value may use up the limit.
            let room = 512 - 7 * count;
            tags.insert(key, if tag == count { self.text(&[2, room], &[room + 1]) } else { self.text(&[0], &[]) });
        }
        Profile { address, tags: Arc::new(tags) }
    }

    fn float(&mut self) -> f64 {
        let float = if self.rng.one_in(4) && self.spoils() { f64::INFINITY } else { self.rng.below(999) as f64 / 8.0 };
        self.bytes.extend(float.to_le_bytes());
        float
    }

    fn coordinate(&mut self) -> Box<Coordinate> {
        let vector = std::array::from_fn(|_| self.float());
        Box::new(Coordinate { vector, error: self.float(), adjustment: self.float(), height: self.float() })
    }

    fn incarnation(&mut self) -> Incarnation {
        Incarnation(self.number())
    }

    fn intent(&mut self) -> Intent {
        let (time, kinds) = (LamportTime(self.number()), [IntentKind::Stay, IntentKind::Leave, IntentKind::Forget]);
        Intent { time, kind: kinds[self.choice(3)], incarnation: self.incarnation() }
    }

    fn event(&mut self) -> TimedEvent {
        let (time, id) = (LamportTime(self.number()), self.rng.uuid());
        self.bytes.extend(id.as_bytes());
        let (name, payload) = (self.text(&[0, 9], &[]), self.rng.bytes::<3>().to_vec());
        self.put(&payload);
        TimedEvent { time, event: UserEvent { id, name, payload: payload.into() } }
    }

    fn record(&mut self) -> Record {
        Record {
            name: self.name(),
            incarnation: self.incarnation(),
            state: [State::Alive, State::Suspect, State::Dead, State::Left][self.choice(4)],
            profile: self.profile(),
            age: ms(self.number()),
            intent: self.flag().then(|| self.intent()),
        }
    }

    fn key(&mut self) -> Key {
        let (bytes, length) = (self.rng.bytes::<32>(), *self.rng.pick(&[16, 24, 32]));
        let written = length - usize::from(self.spoils());
        self.put(&bytes[..written]);
        Key::new(&bytes[..length]).expect("the key length should be valid")
    }

    fn operation(&mut self) -> KeyOperation {
        match self.choice(4) {
            0 => {
                self.put(&[]);
                KeyOperation::List
            }
            1 => KeyOperation::Install(self.key()),
            2 => KeyOperation::Use(self.key()),
            _ => KeyOperation::Remove(self.key()),
        }
    }

    fn list<T>(&mut self, count: u64, item: fn(&mut Self) -> T) -> Vec<T> {
        put_number(&mut self.bytes, count);
        (0..count).map(|_| item(self)).collect()
    }

    fn message(&mut self, kind: u8) -> Message {
        let few = self.rng.below(3);
        match kind {
            1 => Message::Ping { seq: self.number(), target: self.name(), from: self.name(), reply_to: self.address() },
            2 => Message::Ack { seq: self.number(), coordinate: self.flag().then(|| self.coordinate()) },
            3 => Message::IndirectPing { seq: self.number(), target: self.name(), address: self.address() },
            4 => Message::Nack { seq: self.number() },
            5 => Message::Alive { name: self.name(), incarnation: self.incarnation(), profile: self.profile() },
            6 => Message::Suspect { name: self.name(), incarnation: self.incarnation(), from: self.name() },
            7 => Message::Dead { name: self.name(), incarnation: self.incarnation(), from: self.name() },
            8 => Message::Left { name: self.name(), incarnation: self.incarnation() },
            9 => Message::Intent { name: self.name(), intent: self.intent() },
            10 => Message::Event(self.event()),
            11 => Message::PushPull(Box::new(PushPull {
                seq: self.number(),
                is_reply: self.flag(),
                from: self.name(),
                reply_to: self.address(),
                clock: LamportTime(self.number()),
                event_clock: LamportTime(self.number()),
                members: self.list(few, Self::record),
                events: self.list(2 - few, Self::event),
            })),
            12 => Message::WhoIs { seq: self.number(), name: self.name() },
            13 => Message::Known { seq: self.number(), address: self.flag().then(|| self.address()) },
            14 => Message::KeyRequest {
                seq: self.number(),
                reply_to: self.address(),
                operation: self.operation(),
                revision: self.flag().then(|| self.number()),
            },
            _ => {
                let (seq, from, revision) = (self.number(), self.name(), self.number());
                let error = self.text(&[0, 200], &[201]);
                let count = if self.spoils() { 17 } else { few * 8 };
                Message::KeyReply { seq, from, revision, error, keys: self.list(count, Self::key) }
            }
        }
    }
}

/// Encodes and decodes one gossip message of each kind. About half of the messages are candidates for random
/// corruption. The decoder must reject a corrupted message.
pub(super) fn codec(rng: &mut Rng) -> CheckOutcome {
    let pool = rig::quiet().pool_tag();
    for kind in 1..=15 {
        let may_spoil = rng.one_in(2);
        let mut fields = Fields { rng: &mut *rng, bytes: Vec::new(), may_spoil, is_valid: true };
        let message = fields.message(kind);
        if fields.spoils() {
            fields.bytes.push(0);
        }
        let mut frame = vec![if fields.spoils() { 17 } else { kind }];
        put_number(&mut frame, fields.bytes.len() as u64);
        frame.extend(&fields.bytes);
        if fields.is_valid {
            same("gossip/wire-format", &message, &&packet::encode(&message)[..], &&frame[..])?;
        }
        let expected = if fields.is_valid { Ok(vec![message.clone()]) } else { Err(Malformed::Body) };
        same("gossip/wire-format", &message, &packet::open(pool, &plaintext(&frame)), &expected)?;
    }
    let count = *rng.pick(&[0, 1_024, 1_025]);
    let decoded = packet::open(pool, &plaintext(&[4, 1, 0].repeat(count))).map(|messages| messages.len());
    let expected = if count > 1_024 { Err(Malformed::Body) } else { Ok(count) };
    same("gossip/wire-format", "the messages in a packet", &decoded, &expected)
}

/// Sends a member packets that are corrupt or belong to another gossip pool. Checks that the member counts every
/// packet, but reports each sender only once.
pub(super) fn refusals(rng: &mut Rng) -> CheckOutcome {
    let mut member = rig::start(US, &rig::quiet(), rng);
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
            let opened = packet::open(rig::quiet().pool_tag(), &bytes);
            same("gossip/refusals", "an encrypted packet", &opened, &Err(Malformed::Encrypted))?;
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
        same("gossip/refusals", reason, &(member.poll_event(), member.counters()), &(event.clone(), counters))?;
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
    same("gossip/identity", "the check of an identity", &checked, &expected)
}
