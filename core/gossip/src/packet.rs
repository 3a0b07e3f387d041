//! The packet format: how messages are encoded, and how several of them share a datagram.
//!
//! A packet is a datagram or the content of a stream. It begins with
//!
//! | bytes | meaning |
//! |---|---|
//! | 0–3 | the letters `LCTG` |
//! | 4 | version of the protocol |
//! | 5 | 0 for plain text, 1 if it is encrypted |
//! | 6–9 | the pool's tag, little endian: the CRC-32C of its name |
//!
//! A packet in plain text continues with
//!
//! | bytes | meaning |
//! |---|---|
//! | 10–13 | CRC-32C of all that follows, little endian |
//! | 14… | the messages |
//!
//! and an encrypted one ([`encryption`](crate::encryption)) with
//!
//! | bytes | meaning |
//! |---|---|
//! | 10–21 | the nonce |
//! | 22… | the messages, encrypted by AES-GCM |
//! | the last 16 | the tag that authenticates them together with bytes 0 to 9 and the pool's name |
//!
//! Each message is a kind (one byte), its length (number) and that many bytes.
//!
//! In messages, a *number* has seven bits a byte, the lowest first, and the eighth bit tells that more follow. A *text*
//! is its length (number) and UTF-8. An *address* is 4 or 6, the bytes of the IP address in network order, and the port
//! (two bytes, little endian). A *list* is the number of its items, and the items. *Tags* are a list of pairs of text.
//! A *float* is eight bytes, little endian.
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
//!
//! A record is name text, incarnation number, state (0 alive, 1 suspect, 2 dead, 3 left), address, tags, age in ms
//! number, and 0, or 1 and an intent.
//!
//! Anything else is [`Malformed`], and the whole packet is dropped. Lengths are checked before memory is reserved, so
//! that decoding takes no more memory than a small multiple of the packet.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;
use uuid::Uuid;

use super::keyring::{Key, MAX_KEYS, NONCE_BYTES, TAG_BYTES};
use super::member::{Intent, IntentKind, MAX_NAME_BYTES, MAX_TAG_BYTES, Name, Profile, State, Tags, tag_bytes};
use super::message::{KeyOperation, Message, PushPull, Record};
use super::user_event::{PER_TIME, TimedEvent, UserEvent, WINDOW};
use crate::coordinate::{Coordinate, DIMENSIONS};
use lictor_base::id::{Incarnation, LamportTime};
use lictor_base::time::Duration;

/// The length of what packets in plain text and encrypted ones begin with.
pub const PREFIX_BYTES: usize = 10;
/// The length of the header of a packet in plain text.
pub const HEADER_BYTES: usize = PREFIX_BYTES + 4;
/// The most bytes in a stream.
pub const MAX_STREAM_BYTES: usize = 32 << 20;

const MAGIC: [u8; 4] = *b"LCTG";
/// The version of the messages and their encoding, which `samples/packets-2.txt` holds to what was released.
pub const VERSION: u8 = 2;
/// The most messages in a packet: more than a datagram has room for.
const MAX_MESSAGES: usize = 1024;
/// The most members in a full state. No pool should be configured to have more.
pub const MAX_RECORDS: usize = 65_536;
/// The most user events in a full state: as many as are remembered.
const MAX_EVENTS: usize = WINDOW * PER_TIME;
/// The most tags of a member: each takes at least four of the bytes allowed.
const MAX_TAGS: usize = MAX_TAG_BYTES / 4;
/// The most bytes in the error of a key request.
pub(super) const MAX_ERROR_BYTES: usize = 200;

/// The form of a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// Plain text with a checksum.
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

    /// Returns how many bytes of a packet are not messages.
    #[must_use]
    pub const fn overhead(self) -> usize {
        match self {
            Self::Plain => self.header_bytes(),
            Self::Encrypted => self.header_bytes() + TAG_BYTES,
        }
    }
}

/// The reason why bytes are not a valid packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Malformed {
    /// They are too short or too long, or do not begin with `LCTG`.
    #[error("the data is not a Lictor gossip packet")]
    Magic,
    /// The packet has a protocol version that this program does not support.
    #[error("protocol version {0} is not supported; this agent supports version {VERSION}")]
    Version(u8),
    /// The packet belongs to another pool: another datacenter, or another kind of pool.
    #[error(
        "the packet belongs to another gossip pool: check whether an agent in another datacenter is configured to join \
         this one"
    )]
    ForeignPool,
    /// The packet is not encrypted, and must be.
    #[error("the packet is not encrypted: check that the sender has the gossip encryption key")]
    Unencrypted,
    /// The packet is encrypted, and this member has no key.
    #[error("the packet is encrypted, but this agent has no gossip encryption key")]
    Encrypted,
    /// The packet was encrypted with another key, or tampered with.
    #[error("the packet is encrypted with a key that is not in this agent's keyring, or was tampered with")]
    Undecryptable,
    /// The packet was damaged in transit.
    #[error("the packet's checksum does not match")]
    Checksum,
    /// A message in the packet is invalid.
    #[error("a message in the packet is malformed")]
    Body,
}

/// Returns the bytes that a packet begins with.
pub(super) fn header(pool: u32, form: Form) -> [u8; PREFIX_BYTES] {
    let mut bytes = [0; PREFIX_BYTES];
    bytes[0..4].copy_from_slice(&MAGIC);
    bytes[4..6].copy_from_slice(&[VERSION, u8::from(form == Form::Encrypted)]);
    bytes[6..10].copy_from_slice(&pool.to_le_bytes());
    bytes
}

/// Returns the form of a packet of the pool with this tag.
///
/// # Errors
/// If the bytes do not begin like such a packet.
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

/// Decodes the messages in a packet of the pool with this tag, which is in plain text.
///
/// # Errors
/// If the bytes are not such a packet from end to end.
pub fn open(pool: u32, bytes: &[u8]) -> Result<Vec<Message>, Malformed> {
    if form(pool, bytes)? == Form::Encrypted {
        return Err(Malformed::Encrypted);
    }
    let (header, body) = bytes.split_at(HEADER_BYTES);
    if header[PREFIX_BYTES..] != crc32c::crc32c(body).to_le_bytes() {
        return Err(Malformed::Checksum);
    }
    messages(body)
}

/// Decodes messages up to the end of `body`.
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

/// A packet that is being filled with messages.
#[derive(Debug)]
pub struct Packer {
    bytes: Vec<u8>,
    /// The most bytes up to the end of the messages.
    limit: usize,
    form: Form,
}

impl Packer {
    /// Creates an empty packet in plain text for the pool with this tag, of at most `limit` bytes.
    #[must_use]
    pub fn new(pool: u32, limit: usize) -> Self {
        Self::with_form(pool, limit, Form::Plain)
    }

    /// Creates an empty packet.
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

    /// Returns how many bytes are left.
    #[must_use]
    pub const fn room(&self) -> usize {
        self.limit.saturating_sub(self.bytes.len())
    }

    /// Returns whether the packet holds no message.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.bytes.len() == self.form.header_bytes()
    }

    /// Adds a message that [`encode`] returned, if there is room. Returns whether there was.
    pub fn push(&mut self, message: &[u8]) -> bool {
        let fits = message.len() <= self.room();
        if fits {
            self.bytes.extend_from_slice(message);
        }
        fits
    }

    /// Completes a packet in plain text and returns its bytes.
    #[must_use]
    pub fn finish(mut self) -> Bytes {
        let sum = crc32c::crc32c(&self.bytes[HEADER_BYTES..]);
        self.bytes[PREFIX_BYTES..HEADER_BYTES].copy_from_slice(&sum.to_le_bytes());
        self.bytes.into()
    }

    /// Completes an encrypted packet and returns its bytes. `encrypt` encrypts the messages in place and returns their
    /// tag.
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

/// Encodes a message with its kind and length, as a packet holds it.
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

/// The rest of the bytes to decode. Every method returns `None` if its value is missing or invalid.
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

    /// Reads a list of at most `most` items. No memory is reserved ahead, because the announced number may be false.
    /// And decoded items can be larger than their bytes, so the length of the packet alone is no limit.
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
        // A message with more fields than we know does not belong to this version.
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
