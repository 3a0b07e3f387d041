//! The gossip wire format: how messages are encoded and packed into packets.
//!
//! A packet is a datagram or the contents of a stream. Every packet starts with this prefix:
//!
//! | bytes | meaning |
//! |---|---|
//! | 0–3 | the letters `LCTG` |
//! | 4 | the protocol version |
//! | 5 | 0 for plaintext, 1 for encrypted |
//! | 6–9 | the pool tag: the CRC-32C of the pool's name, little endian |
//!
//! A plaintext packet continues as follows:
//!
//! | bytes | meaning |
//! |---|---|
//! | 10–13 | the CRC-32C of the rest of the packet, little endian |
//! | 14… | the messages |
//!
//! An encrypted packet (see [`encryption`](crate::encryption)) continues as follows:
//!
//! | bytes | meaning |
//! |---|---|
//! | 10–21 | the nonce |
//! | 22… | the messages, encrypted with AES-GCM |
//! | the last 16 | the authentication tag, which covers the messages, bytes 0 to 9 and the pool's name |
//!
//! Each message consists of its kind (one byte), the length of its body (a *number*), and the body.
//!
//! Message fields have these types:
//!
//! - A *number* is a varint: seven bits per byte, lowest bits first, with the high bit set if more bytes follow.
//! - A *text* is a length (number) followed by UTF-8 bytes.
//! - An *address* is the byte 4 or 6, the IP address in network order, and the port (two bytes, little endian).
//! - A *list* is an item count (number) followed by the items.
//! - *Tags* are a list of pairs of texts.
//! - A *float* is eight bytes, little endian.
//!
//! | kind | message | fields |
//! |---|---|---|
//! | 1 | Ping | seq number, target text, from text, reply-to address |
//! | 2 | Ack | seq number, 0 or 1; if 1, a coordinate of floats: vector (8), error, adjustment, height |
//! | 3 | IndirectPing | seq number, target text, address |
//! | 4 | Nack | seq number |
//! | 5 | Alive | name text, incarnation number, address, tags |
//! | 6 | Suspect | name text, incarnation number, from text |
//! | 7 | Dead | as Suspect |
//! | 8 | Left | name text, incarnation number |
//! | 9 | Intent | name text, then an intent: time number, kind (0 stay, 1 leave, 2 forget), incarnation number |
//! | 10 | Event | time number, id (16 bytes), name text, payload (length and bytes) |
//! | 11 | PushPull | seq number, is-reply (0, 1), from text, reply-to address, clock number, event clock number, a list of records, a list of events |
//! | 12 | WhoIs | seq number, name text |
//! | 13 | Known | seq number, 0 or 1; if 1, an address |
//! | 14 | KeyRequest | seq number, reply-to address, operation (0 list, 1 install, 2 use, 3 remove), the key's length and bytes (none for list), 0 or 1; if 1, a revision number |
//! | 15 | KeyReply | seq number, from text, revision number, an error's text (empty if there is none), a list of keys, each its length and bytes |
//! | 16 | a [label](crate::boundary), only before all messages | 1 to 8 checksums of four bytes |
//!
//! A record consists of a name (text), an incarnation (number), a state (0 alive, 1 suspect, 2 dead, 3 left), an
//! address, tags, an age in milliseconds (number), and a flag (0 or 1). If the flag is 1, an intent follows.
//!
//! Any other input is [`Malformed`], and the whole packet is dropped. Lengths are checked before allocating, so
//! decoding uses at most a small multiple of the packet's size in memory.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;
use uuid::Uuid;

use super::keyring::{Key, MAX_KEYS, NONCE_BYTES, TAG_BYTES};
use super::label::Label;
use super::member::{Intent, IntentKind, MAX_NAME_BYTES, MAX_TAG_BYTES, Name, Profile, State, Tags, tag_bytes};
use super::message::{KeyOperation, Message, PushPull, Record};
use super::user_event::{PER_TIME, TimedEvent, UserEvent, WINDOW};
use crate::coordinate::{Coordinate, DIMENSIONS};
use lictor_base::id::{Incarnation, LamportTime};
use lictor_base::time::Duration;

/// The length of the prefix that plaintext and encrypted packets have in common.
pub const PREFIX_BYTES: usize = 10;
/// The length of a plaintext packet's header.
pub const HEADER_BYTES: usize = PREFIX_BYTES + 4;
/// The maximum size of a packet that is sent over a stream.
pub const MAX_STREAM_BYTES: usize = 32 << 20;

const MAGIC: [u8; 4] = *b"LCTG";
/// The version of the wire format. A test compares the encoding with the released samples in `samples/packets-2.txt`.
pub const VERSION: u8 = 2;
/// The maximum number of messages in a packet. A datagram is too small to reach this limit.
const MAX_MESSAGES: usize = 1024;
/// The maximum number of members in a push/pull message. A pool should not be configured to allow more.
pub const MAX_RECORDS: usize = 65_536;
/// The maximum number of user events in a push/pull message. This limit equals the capacity of the event buffer.
const MAX_EVENTS: usize = WINDOW * PER_TIME;
/// The maximum number of tags per member. Each tag counts for at least four bytes of `MAX_TAG_BYTES`.
const MAX_TAGS: usize = MAX_TAG_BYTES / 4;
/// The maximum length of the error message in a `KeyReply`, in bytes.
pub(super) const MAX_ERROR_BYTES: usize = 200;

/// Whether a packet is plaintext or encrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// Plaintext with a checksum.
    Plain,
    /// Encrypted and authenticated.
    Encrypted,
}

impl Form {
    /// Returns the length of the header.
    const fn header_bytes(self) -> usize {
        match self {
            Self::Plain => HEADER_BYTES,
            Self::Encrypted => PREFIX_BYTES + NONCE_BYTES,
        }
    }

    /// Returns the number of bytes that a packet needs in addition to its messages.
    #[must_use]
    pub const fn overhead(self) -> usize {
        match self {
            Self::Plain => self.header_bytes(),
            Self::Encrypted => self.header_bytes() + TAG_BYTES,
        }
    }
}

/// The reason why a packet could not be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Malformed {
    /// The data is too short, is too long, or does not start with a valid `LCTG` prefix.
    #[error("the data is not a Lictor gossip packet")]
    Magic,
    /// The packet has a protocol version that this program does not support.
    #[error("the sender uses gossip protocol version {0}, but this agent supports only version {VERSION}")]
    Version(u8),
    /// The packet belongs to a different datacenter or a different kind of pool.
    #[error("the packet belongs to another gossip pool: check the sender's datacenter setting and join addresses")]
    ForeignPool,
    /// The packet is not encrypted, but this member requires encryption.
    #[error("the packet is not encrypted: check that the sender has the gossip encryption key")]
    Unencrypted,
    /// The packet is encrypted, but this member has no key.
    #[error("the packet is encrypted, but this agent has no gossip encryption key: check its `encrypt` setting")]
    Encrypted,
    /// The packet was encrypted with an unknown key, or was tampered with.
    #[error("the packet is encrypted with a key that is not in this agent's keyring, or was tampered with")]
    Undecryptable,
    /// The packet was corrupted in transit.
    #[error("the packet is corrupt: its checksum does not match its contents")]
    Checksum,
    /// A message in the packet is invalid.
    #[error("a message in the packet is malformed")]
    Body,
}

/// Returns the prefix of a packet.
pub(super) fn header(pool: u32, form: Form) -> [u8; PREFIX_BYTES] {
    let mut bytes = [0; PREFIX_BYTES];
    bytes[0..4].copy_from_slice(&MAGIC);
    bytes[4..6].copy_from_slice(&[VERSION, u8::from(form == Form::Encrypted)]);
    bytes[6..10].copy_from_slice(&pool.to_le_bytes());
    bytes
}

/// Validates a packet's prefix, and returns the packet's form: plaintext or encrypted. `pool` is the expected pool tag.
///
/// # Errors
/// Fails if the packet's length or prefix is invalid, or if the packet has another version or pool tag.
pub(super) fn form(pool: u32, bytes: &[u8]) -> Result<Form, Malformed> {
    if bytes.len() < HEADER_BYTES || bytes.len() > MAX_STREAM_BYTES || bytes[0..4] != MAGIC {
        return Err(Malformed::Magic);
    }
    if bytes[4] != VERSION {
        return Err(Malformed::Version(bytes[4]));
    }
    if bytes[6..10] != pool.to_le_bytes() {
        return Err(Malformed::ForeignPool);
    }
    match bytes[5] {
        0 => Ok(Form::Plain),
        1 => Ok(Form::Encrypted),
        _ => Err(Malformed::Magic),
    }
}

/// Decodes the messages in a plaintext packet. `pool` is the expected pool tag.
///
/// # Errors
/// Fails if the packet is encrypted or if any part of it is invalid.
pub fn open(pool: u32, bytes: &[u8]) -> Result<Vec<Message>, Malformed> {
    messages(Label::split(plain_body(pool, bytes)?).ok_or(Malformed::Body)?.1)
}

/// Validates the header of a plaintext packet, and returns the rest.
pub(super) fn plain_body(pool: u32, bytes: &[u8]) -> Result<&[u8], Malformed> {
    if form(pool, bytes)? == Form::Encrypted {
        return Err(Malformed::Encrypted);
    }
    let (header, body) = bytes.split_at(HEADER_BYTES);
    if header[PREFIX_BYTES..] != crc32c::crc32c(body).to_le_bytes() {
        return Err(Malformed::Checksum);
    }
    Ok(body)
}

/// Decodes all messages in `body`.
pub(super) fn messages(body: &[u8]) -> Result<Vec<Message>, Malformed> {
    let (mut reader, mut messages) = (Reader(body), Vec::new());
    while !reader.0.is_empty() {
        if messages.len() == MAX_MESSAGES {
            return Err(Malformed::Body);
        }
        messages.push(reader.message().ok_or(Malformed::Body)?);
    }
    Ok(messages)
}

/// A builder that packs messages into a packet.
#[derive(Debug)]
pub struct Packer {
    bytes: Vec<u8>,
    /// The maximum length of `bytes`. The authentication tag does not count towards this limit.
    limit: usize,
    form: Form,
}

impl Packer {
    /// Creates an empty plaintext packet with the pool tag `pool` and a size limit of `limit` bytes.
    #[must_use]
    pub fn new(pool: u32, limit: usize) -> Self {
        Self::with_form(pool, limit, Form::Plain)
    }

    /// Creates an empty packet of the given form, with a size limit of `limit` bytes.
    pub(super) fn with_form(pool: u32, limit: usize, form: Form) -> Self {
        let mut bytes = Vec::with_capacity(256);
        bytes.extend(header(pool, form));
        bytes.resize(form.header_bytes(), 0);
        Self { bytes, limit: limit.saturating_sub(form.overhead() - form.header_bytes()), form }
    }

    /// Returns the form of the packet.
    pub(super) const fn form(&self) -> Form {
        self.form
    }

    /// Returns the remaining capacity in bytes.
    #[must_use]
    pub const fn room(&self) -> usize {
        self.limit.saturating_sub(self.bytes.len())
    }

    /// Returns whether the packet holds no message.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.bytes.len() == self.form.header_bytes()
    }

    /// Appends a message produced by [`encode`]. Returns `false` without appending if the message does not fit.
    pub fn push(&mut self, message: &[u8]) -> bool {
        let fits = message.len() <= self.room();
        if fits {
            self.bytes.extend_from_slice(message);
        }
        fits
    }

    /// Finishes a plaintext packet and returns its bytes.
    #[must_use]
    pub fn finish(mut self) -> Bytes {
        let sum = crc32c::crc32c(&self.bytes[HEADER_BYTES..]);
        self.bytes[PREFIX_BYTES..HEADER_BYTES].copy_from_slice(&sum.to_le_bytes());
        self.bytes.into()
    }

    /// Finishes an encrypted packet and returns its bytes. `encrypt` must encrypt the messages in place and return the
    /// authentication tag.
    pub(super) fn seal(
        mut self,
        nonce: [u8; NONCE_BYTES],
        encrypt: impl FnOnce(&mut [u8]) -> [u8; TAG_BYTES],
    ) -> Bytes {
        let header = self.form.header_bytes();
        self.bytes[PREFIX_BYTES..header].copy_from_slice(&nonce);
        let tag = encrypt(&mut self.bytes[header..]);
        self.bytes.extend(tag);
        self.bytes.into()
    }
}

/// Encodes a message, prefixed with its kind and length, for inclusion in a packet.
#[must_use]
pub fn encode(message: &Message) -> Bytes {
    let mut body = Writer(Vec::with_capacity(64));
    let kind = body.message(message);
    let mut framed = Writer(Vec::with_capacity(body.0.len() + 6));
    framed.0.push(kind);
    framed.bytes(&body.0);
    framed.0.into()
}

struct Writer(Vec<u8>);

impl Writer {
    fn message(&mut self, message: &Message) -> u8 {
        match message {
            Message::Ping { seq, target, from, reply_to } => {
                self.number(*seq).text(target.as_str()).text(from.as_str()).address(*reply_to);
                1
            }
            Message::Ack { seq, coordinate } => {
                self.number(*seq).coordinate(coordinate.as_deref());
                2
            }
            Message::IndirectPing { seq, target, address } => {
                self.number(*seq).text(target.as_str()).address(*address);
                3
            }
            Message::Nack { seq } => {
                self.number(*seq);
                4
            }
            Message::Alive { name, incarnation, profile } => {
                self.text(name.as_str()).number(incarnation.0).address(profile.address).tags(&profile.tags);
                5
            }
            Message::Suspect { name, incarnation, from } => {
                self.text(name.as_str()).number(incarnation.0).text(from.as_str());
                6
            }
            Message::Dead { name, incarnation, from } => {
                self.text(name.as_str()).number(incarnation.0).text(from.as_str());
                7
            }
            Message::Left { name, incarnation } => {
                self.text(name.as_str()).number(incarnation.0);
                8
            }
            Message::Intent { name, intent } => {
                self.text(name.as_str()).intent(*intent);
                9
            }
            Message::Event(event) => {
                self.event(event);
                10
            }
            Message::PushPull(state) => {
                self.push_pull(state);
                11
            }
            Message::WhoIs { seq, name } => {
                self.number(*seq).text(name.as_str());
                12
            }
            Message::Known { seq, address } => {
                self.number(*seq).0.push(u8::from(address.is_some()));
                address.map(|address| self.address(address));
                13
            }
            Message::KeyRequest { seq, reply_to, operation, revision } => {
                self.number(*seq).address(*reply_to).0.push(operation.number());
                self.bytes(operation.key().map_or(&[], Key::as_bytes)).0.push(u8::from(revision.is_some()));
                revision.map(|revision| self.number(revision));
                14
            }
            Message::KeyReply { seq, from, revision, error, keys } => {
                self.number(*seq).text(from.as_str()).number(*revision).text(error).number(keys.len() as u64);
                for key in keys {
                    self.bytes(key.as_bytes());
                }
                15
            }
        }
    }

    fn number(&mut self, mut value: u64) -> &mut Self {
        while value >= 0x80 {
            self.0.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.0.push(value as u8);
        self
    }

    fn bytes(&mut self, bytes: &[u8]) -> &mut Self {
        self.number(bytes.len() as u64);
        self.0.extend_from_slice(bytes);
        self
    }

    fn text(&mut self, text: &str) -> &mut Self {
        self.bytes(text.as_bytes())
    }

    fn address(&mut self, address: SocketAddr) -> &mut Self {
        match address.ip() {
            IpAddr::V4(ip) => {
                self.0.push(4);
                self.0.extend(ip.octets());
            }
            IpAddr::V6(ip) => {
                self.0.push(6);
                self.0.extend(ip.octets());
            }
        }
        self.0.extend(address.port().to_le_bytes());
        self
    }

    fn tags(&mut self, tags: &Tags) -> &mut Self {
        self.number(tags.len() as u64);
        for (key, value) in tags {
            self.text(key).text(value);
        }
        self
    }

    fn coordinate(&mut self, coordinate: Option<&Coordinate>) -> &mut Self {
        self.0.push(u8::from(coordinate.is_some()));
        if let Some(at) = coordinate {
            for value in at.vector.iter().chain([&at.error, &at.adjustment, &at.height]) {
                self.0.extend(value.to_le_bytes());
            }
        }
        self
    }

    fn intent(&mut self, intent: Intent) -> &mut Self {
        self.number(intent.time.0);
        self.0.push(intent.kind as u8);
        self.number(intent.incarnation.0)
    }

    fn event(&mut self, TimedEvent { time, event }: &TimedEvent) -> &mut Self {
        self.number(time.0);
        self.0.extend(event.id.as_bytes());
        self.text(&event.name).bytes(&event.payload)
    }

    fn push_pull(&mut self, state: &PushPull) {
        self.number(state.seq);
        self.0.push(u8::from(state.is_reply));
        self.text(state.from.as_str()).address(state.reply_to).number(state.clock.0).number(state.event_clock.0);
        self.number(state.members.len() as u64);
        for record in &state.members {
            self.text(record.name.as_str()).number(record.incarnation.0);
            self.0.push(record.state as u8);
            self.address(record.profile.address).tags(&record.profile.tags);
            self.number(u64::try_from(record.age.as_millis()).unwrap_or(u64::MAX));
            self.0.push(u8::from(record.intent.is_some()));
            if let Some(intent) = record.intent {
                self.intent(intent);
            }
        }
        self.number(state.events.len() as u64);
        for event in &state.events {
            self.event(event);
        }
    }
}

/// A cursor over the bytes that remain to be decoded. Each method returns `None` if the input is truncated or invalid.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(count)?;
        self.0 = rest;
        Some(taken)
    }

    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.take(N)?.try_into().ok()
    }

    fn byte(&mut self) -> Option<u8> {
        self.array().map(|[byte]| byte)
    }

    fn flag(&mut self) -> Option<bool> {
        match self.byte()? {
            0 => Some(false),
            1 => Some(true),
            _ => None,
        }
    }

    fn number(&mut self) -> Option<u64> {
        let mut value = 0_u64;
        for shift in (0..64).step_by(7) {
            let byte = self.byte()?;
            let bits = u64::from(byte & 0x7f);
            value |= bits.checked_shl(shift).filter(|shifted| shifted >> shift == bits)?;
            if byte & 0x80 == 0 {
                return Some(value);
            }
        }
        None
    }

    fn bytes(&mut self) -> Option<&'a [u8]> {
        let length = self.number()?;
        self.take(usize::try_from(length).ok()?)
    }

    fn text(&mut self) -> Option<&'a str> {
        std::str::from_utf8(self.bytes()?).ok()
    }

    fn name(&mut self) -> Option<Name> {
        self.text().filter(|name| !name.is_empty() && name.len() <= MAX_NAME_BYTES).map(Name::from)
    }

    fn address(&mut self) -> Option<SocketAddr> {
        let ip = match self.byte()? {
            4 => IpAddr::from(self.array::<4>()?),
            6 => IpAddr::from(self.array::<16>()?),
            _ => return None,
        };
        Some(SocketAddr::new(ip, u16::from_le_bytes(self.array()?)))
    }

    /// Reads a list of at most `most` items.
    ///
    /// The list is not preallocated, because the declared count is untrusted. The `most` limit is needed because a
    /// decoded item can be larger than its encoding, so the packet's length alone does not bound memory use.
    fn list<T>(&mut self, most: usize, read: impl Fn(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        let (count, mut list) = (self.number()?, Vec::new());
        if count > most as u64 {
            return None;
        }
        for _ in 0..count {
            list.push(read(self)?);
        }
        Some(list)
    }

    fn profile(&mut self) -> Option<Profile> {
        let address = self.address()?;
        let pairs = self.list(MAX_TAGS, |reader| Some((reader.text()?.to_owned(), reader.text()?.to_owned())))?;
        let tags = BTreeMap::from_iter(pairs);
        (tag_bytes(&tags) <= MAX_TAG_BYTES).then(|| Profile { address, tags: Arc::new(tags) })
    }

    fn incarnation(&mut self) -> Option<Incarnation> {
        self.number().map(Incarnation)
    }

    fn time(&mut self) -> Option<LamportTime> {
        self.number().map(LamportTime)
    }

    fn coordinate(&mut self) -> Option<Option<Box<Coordinate>>> {
        if !self.flag()? {
            return Some(None);
        }
        let mut floats = [0.0; DIMENSIONS + 3];
        for float in &mut floats {
            *float = f64::from_le_bytes(self.array()?);
        }
        let [vector @ .., error, adjustment, height] = floats;
        let coordinate = Coordinate { vector, error, adjustment, height };
        coordinate.is_valid().then(|| Some(Box::new(coordinate)))
    }

    fn intent(&mut self) -> Option<Intent> {
        let time = self.time()?;
        let kind = match self.byte()? {
            0 => IntentKind::Stay,
            1 => IntentKind::Leave,
            2 => IntentKind::Forget,
            _ => return None,
        };
        Some(Intent { time, kind, incarnation: self.incarnation()? })
    }

    fn event(&mut self) -> Option<TimedEvent> {
        let time = self.time()?;
        let id = Uuid::from_bytes(self.array()?);
        let name = self.text()?.to_owned();
        let payload = Bytes::copy_from_slice(self.bytes()?);
        Some(TimedEvent { time, event: UserEvent { id, name, payload } })
    }

    fn record(&mut self) -> Option<Record> {
        let (name, incarnation) = (self.name()?, self.incarnation()?);
        let state = match self.byte()? {
            0 => State::Alive,
            1 => State::Suspect,
            2 => State::Dead,
            3 => State::Left,
            _ => return None,
        };
        let profile = self.profile()?;
        let age = Duration::from_millis(self.number()?);
        let intent = if self.flag()? { Some(self.intent()?) } else { None };
        Some(Record { name, incarnation, state, profile, age, intent })
    }

    fn push_pull(&mut self) -> Option<PushPull> {
        Some(PushPull {
            seq: self.number()?,
            is_reply: self.flag()?,
            from: self.name()?,
            reply_to: self.address()?,
            clock: self.time()?,
            event_clock: self.time()?,
            members: self.list(MAX_RECORDS, Self::record)?,
            events: self.list(MAX_EVENTS, Self::event)?,
        })
    }

    fn message(&mut self) -> Option<Message> {
        let kind = self.byte()?;
        let mut body = Reader(self.bytes()?);
        let message = body.body(kind)?;
        // Reject trailing bytes: a message with unknown fields is not valid in this version.
        body.0.is_empty().then_some(message)
    }

    fn body(&mut self, kind: u8) -> Option<Message> {
        Some(match kind {
            1 => Message::Ping {
                seq: self.number()?,
                target: self.name()?,
                from: self.name()?,
                reply_to: self.address()?,
            },
            2 => Message::Ack { seq: self.number()?, coordinate: self.coordinate()? },
            3 => Message::IndirectPing { seq: self.number()?, target: self.name()?, address: self.address()? },
            4 => Message::Nack { seq: self.number()? },
            5 => Message::Alive { name: self.name()?, incarnation: self.incarnation()?, profile: self.profile()? },
            6 => Message::Suspect { name: self.name()?, incarnation: self.incarnation()?, from: self.name()? },
            7 => Message::Dead { name: self.name()?, incarnation: self.incarnation()?, from: self.name()? },
            8 => Message::Left { name: self.name()?, incarnation: self.incarnation()? },
            9 => Message::Intent { name: self.name()?, intent: self.intent()? },
            10 => Message::Event(self.event()?),
            11 => Message::PushPull(Box::new(self.push_pull()?)),
            12 => Message::WhoIs { seq: self.number()?, name: self.name()? },
            13 => {
                let seq = self.number()?;
                let address = if self.flag()? { Some(self.address()?) } else { None };
                Message::Known { seq, address }
            }
            14 => {
                let (seq, reply_to, operation) = (self.number()?, self.address()?, self.byte()?);
                let key = Key::new(self.bytes()?).ok();
                let revision = if self.flag()? { Some(self.number()?) } else { None };
                Message::KeyRequest { seq, reply_to, operation: KeyOperation::numbered(operation, key)?, revision }
            }
            15 => Message::KeyReply {
                seq: self.number()?,
                from: self.name()?,
                revision: self.number()?,
                error: self.text().filter(|text| text.len() <= MAX_ERROR_BYTES)?.to_owned(),
                keys: self.list(MAX_KEYS, |reader| Key::new(reader.bytes()?).ok())?,
            },
            _ => return None,
        })
    }
}

#[cfg(test)]
#[path = "packet_tests.rs"]
mod tests;
