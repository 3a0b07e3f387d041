//! Encodes the records of a DNS response in the wire format, with name compression. If a record exceeds the client's
//! size limit, the writer can remove it without encoding the whole message again.
//!
//! This module does not use the `hickory-proto` encoder, which bounds its search cost by compressing only the first 120
//! names of a message. With that encoder, large responses would hold fewer than half as many records.

use std::collections::HashMap;

use lictor_core::dns::{Data, Record, is_valid};

/// The size of a DNS message header.
pub(super) const HEADER_BYTES: usize = 12;

/// The maximum offset in a compression pointer (RFC 1035 section 4.1.4). `REFERENCE` holds the two high bits that mark
/// a value as a pointer.
const MAX_POINTER_OFFSET: usize = 0x3fff;
const REFERENCE: u16 = 0xc000;

/// The size of a record's fixed fields: type, class, TTL and data length.
const FIXED_BYTES: usize = 10;

/// The minimum size of a record. The smallest record is an A record with a compression pointer as its name.
pub(super) const MIN_RECORD_BYTES: usize = 2 + FIXED_BYTES + 4;

/// The maximum length of one string in a TXT record.
const TEXT_BYTES: usize = 255;

/// The timers of the zone's SOA record, in seconds (`dns_config.soa`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Soa {
    /// The interval at which a secondary server checks the zone for changes.
    pub refresh: u32,
    /// The interval at which a secondary server retries a failed check.
    pub retry: u32,
    /// The time after which a secondary server stops answering if all checks fail.
    pub expire: u32,
    /// The time for which a resolver may cache a negative answer.
    pub min_ttl: u32,
}

impl Default for Soa {
    fn default() -> Self {
        Self { refresh: 3600, retry: 600, expire: 86_400, min_ttl: 0 }
    }
}

/// A section of a DNS message. The header has four record counts, and the discriminant selects the count for this
/// section.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Section {
    Answer = 1,
    Authority = 2,
    Additional = 3,
}

/// Appends records to a message that already contains a header and a question.
#[derive(Debug)]
pub(super) struct Writer<'a> {
    bytes: Vec<u8>,
    /// The queried name. A record may always use this name, even if the name is not valid in DNS.
    asked: &'a str,
    /// The offset of every name and name suffix written so far, or `None` if compression is disabled.
    known: Option<HashMap<&'a str, u16>>,
    /// The keys of `known` in insertion order, for rolling back.
    order: Vec<&'a str>,
    /// The number of entries in the question, answer, authority and additional sections.
    counts: [u16; 4],
    soa: Soa,
}

/// A checkpoint to which the message can be rolled back.
#[derive(Clone, Copy, Debug)]
pub(super) struct End {
    length: usize,
    names: usize,
    counts: [u16; 4],
}

impl<'a> Writer<'a> {
    /// Creates a writer that appends to `bytes`. The message in `bytes` must end with the question, and `asked` is the
    /// queried name.
    pub(super) fn new(bytes: Vec<u8>, asked: &'a str, writes_out_names: bool, soa: Soa) -> Self {
        let known = (!writes_out_names).then(HashMap::new);
        let mut writer = Self { bytes, asked, known, order: Vec::new(), counts: [1, 0, 0, 0], soa };
        // On the wire, a length byte replaces each dot, so the offsets in the text match the encoded offsets.
        let ends = asked.match_indices('.').map(|(dot, _)| dot + 1);
        for at in std::iter::once(0).chain(ends).filter(|_| is_valid(asked)) {
            writer.remember(&asked[at..], HEADER_BYTES + at);
        }
        writer
    }

    /// Returns the current size of the message in bytes.
    pub(super) fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Returns whether all names in `record` are valid in DNS. A node name can be invalid, for example if it contains
    /// spaces.
    pub(super) fn can_write(&self, record: &Record) -> bool {
        let target = record.target().or(match &record.data {
            Data::Ptr(name) => Some(name.as_str()),
            _ => None,
        });
        (record.name == self.asked || is_valid(&record.name)) && target.is_none_or(is_valid)
    }

    /// Appends a record.
    pub(super) fn append(&mut self, section: Section, record: &'a Record) {
        self.write(record);
        self.counts[section as usize] += 1;
    }

    /// Appends an already encoded record, which must not contain any name other than the root.
    pub(super) fn append_bytes(&mut self, section: Section, record: &[u8]) {
        self.bytes.extend_from_slice(record);
        self.counts[section as usize] += 1;
    }

    /// Returns the size that `record` would have if it were appended now. The size is an upper bound, because the
    /// record may compress better if it is appended later.
    pub(super) fn measure(&mut self, record: &'a Record) -> usize {
        let end = self.end();
        self.write(record);
        let size = self.bytes.len() - end.length;
        self.roll_back(end);
        size
    }

    /// Returns a checkpoint at the current end of the message, for `roll_back`.
    pub(super) fn end(&self) -> End {
        End { length: self.bytes.len(), names: self.order.len(), counts: self.counts }
    }

    /// Removes everything that was appended after the checkpoint `end`.
    pub(super) fn roll_back(&mut self, end: End) {
        self.bytes.truncate(end.length);
        self.counts = end.counts;
        if let Some(known) = &mut self.known {
            for name in self.order.drain(end.names..) {
                known.remove(name);
            }
        }
    }

    /// Completes the header and returns the message. `is_truncated` sets the TC flag.
    pub(super) fn finish(mut self, is_truncated: bool) -> Vec<u8> {
        self.bytes[2] |= u8::from(is_truncated) << 1;
        for (section, count) in self.counts.into_iter().enumerate() {
            self.bytes[4 + 2 * section..][..2].copy_from_slice(&count.to_be_bytes());
        }
        self.bytes
    }

    fn write(&mut self, record: &'a Record) {
        self.name(&record.name);
        let kind: u16 = match record.data {
            Data::A(_) => 1,
            Data::Ns(_) => 2,
            Data::Cname(_) => 5,
            Data::Soa(_) => 6,
            Data::Ptr(_) => 12,
            Data::Txt(_) => 16,
            Data::Aaaa(_) => 28,
            Data::Srv { .. } => 33,
        };
        self.number(kind);
        self.number(1);
        // A resolver caches a negative answer for the smaller of the SOA record's TTL and its minimum (RFC 2308).
        let ttl = if matches!(record.data, Data::Soa(_)) { record.ttl.max(self.soa.min_ttl) } else { record.ttl };
        self.bytes.extend(ttl.to_be_bytes());
        let length_at = self.bytes.len();
        self.number(0);
        match &record.data {
            Data::A(address) => self.bytes.extend(address.octets()),
            Data::Aaaa(address) => self.bytes.extend(address.octets()),
            Data::Cname(name) | Data::Ptr(name) | Data::Ns(name) => self.name(name),
            Data::Srv { weight, port, target } => {
                [1, *weight, *port].into_iter().for_each(|number| self.number(number));
                self.name(target);
            }
            Data::Txt(text) => {
                for part in text.as_bytes().chunks(TEXT_BYTES) {
                    self.bytes.push(part.len() as u8);
                    self.bytes.extend_from_slice(part);
                }
            }
            Data::Soa(serial) => {
                for label in ["ns", "hostmaster"] {
                    self.label(label);
                    self.name(&record.name);
                }
                self.bytes.extend(serial.to_be_bytes());
                let Soa { refresh, retry, expire, min_ttl } = self.soa;
                self.bytes.extend([refresh, retry, expire, min_ttl].into_iter().flat_map(u32::to_be_bytes));
            }
        }
        // A record whose length overflows 16 bits exceeds every message size limit, so it is never sent.
        let length = u16::try_from(self.bytes.len() - length_at - 2).unwrap_or(u16::MAX);
        self.bytes[length_at..length_at + 2].copy_from_slice(&length.to_be_bytes());
    }

    /// Writes a name. If a suffix of the name is already in the message, replaces the longest such suffix with a
    /// compression pointer.
    fn name(&mut self, name: &'a str) {
        let mut rest = name;
        if name == self.asked && !is_valid(name) {
            return self.number(REFERENCE | HEADER_BYTES as u16);
        }
        while !rest.is_empty() {
            if let Some(at) = self.known.as_ref().and_then(|known| known.get(rest)) {
                return self.number(REFERENCE | at);
            }
            self.remember(rest, self.bytes.len());
            let (label, behind) = rest.split_once('.').unwrap_or((rest, ""));
            self.label(label);
            rest = behind;
        }
        self.bytes.push(0);
    }

    fn label(&mut self, label: &str) {
        self.bytes.push(label.len() as u8);
        self.bytes.extend_from_slice(label.as_bytes());
    }

    fn number(&mut self, number: u16) {
        self.bytes.extend(number.to_be_bytes());
    }

    fn remember(&mut self, name: &'a str, at: usize) {
        if let Some(known) = self.known.as_mut().filter(|_| at <= MAX_POINTER_OFFSET) {
            known.insert(name, at as u16);
            self.order.push(name);
        }
    }
}
