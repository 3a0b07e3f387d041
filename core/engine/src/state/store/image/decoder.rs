//! Decodes a store from the chunks of its image.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::Damaged;
use super::codec::BadRow;
use super::encoder::Next;
use super::frame::{HEADER_BYTES, Header};
use super::history;
use super::row::{Kind, Row};
use super::transcript::{Transcript, position_after};
use crate::api::kv::{Key, Lifetime};
use crate::api::operator::Autopilot;
use crate::api::session::Session;
use crate::id::Index;
use crate::protocol::Protocol;
use crate::state::store::acl::Tokens;
use crate::state::store::catalog::{Catalog, Name};
use crate::state::store::enrollment::{self, StoredToken};
use crate::state::store::epochs::Epoch;
use crate::state::store::expiry::{Clock, Expiry};
use crate::state::store::history::Tracked;
use crate::state::store::prepared::Queries;
use crate::state::store::restore::Staging;
use crate::state::store::{Delay, QuotaGrace, Store, kv};

/// An incremental decoder that builds a store from an image. The decoder buffers at most one chunk. Cloning the decoder
/// copies that buffer.
#[derive(Clone)]
pub struct Decoder {
    /// The bytes of the current chunk that have arrived so far.
    buffer: Vec<u8>,
    /// The first error.
    failed: Option<Damaged>,
    meta: Bytes,
    store: Store,
    /// The keys whose values the store may share.
    shared: kv::Table,
    /// Whether to load the partial data of an unfinished restore. A snapshot contains such data if it was taken while a
    /// restore was in progress.
    keep_staging: bool,
    /// The chunks read so far, if the decoder must be able to repeat them.
    transcript: Option<Transcript>,
    /// The newest protocol version that this decoder accepts in a snapshot.
    newest: Protocol,
    /// The kind of the last row.
    kind: Kind,
    /// The key of the last decoded row. It is set only for row kinds that must be sorted by key.
    key: Option<Key>,
    complete: bool,
    pieces: u32,
    rows: u64,
    checksums: u32,
}

/// The reason why a row is rejected.
enum Rejected {
    Unknown(u8),
    Because(&'static str),
}

impl From<&'static str> for Rejected {
    fn from(reason: &'static str) -> Self {
        Self::Because(reason)
    }
}

impl Default for Decoder {
    fn default() -> Self {
        Self::new()
    }
}

impl Decoder {
    /// Returns a decoder that has read nothing yet.
    #[must_use]
    pub fn new() -> Self {
        Self {
            buffer: Vec::new(),
            failed: None,
            meta: Bytes::new(),
            store: Store::default(),
            shared: kv::Table::default(),
            keep_staging: true,
            transcript: None,
            newest: Protocol::NEWEST,
            kind: Kind::Meta,
            key: None,
            complete: false,
            pieces: 0,
            rows: 0,
            checksums: 0,
        }
    }

    /// Creates a decoder for restoring a snapshot. If the snapshot was taken in the middle of another restore, it
    /// contains that restore's partial data. This decoder skips the partial data, which belongs to a different raft
    /// log.
    pub(in crate::state::store) fn without_staging() -> Self {
        Self { keep_staging: false, ..Self::new() }
    }

    /// Makes a new decoder remember its input, for [`input`](Self::input).
    pub(in crate::state::store) fn with_transcript(self) -> Self {
        Self { transcript: Some(Transcript::default()), ..self }
    }

    /// Returns a range of the bytes that the decoder has accepted. Needs a [transcript](Self::with_transcript).
    pub(in crate::state::store) fn input(&self, range: Range<u64>) -> Vec<u8> {
        self.transcript.as_ref().expect("the decoder has a transcript").read(&self.store, &self.buffer, range)
    }

    /// Returns the number of input bytes that the decoder holds beside the decoded store.
    pub(in crate::state::store) fn held_bytes(&self) -> u64 {
        self.transcript.as_ref().map_or(0, Transcript::kept_bytes) + self.buffer.len() as u64
    }

    /// Makes the decoder reject images from protocol versions newer than `newest`.
    pub fn limit(&mut self, newest: Protocol) {
        self.newest = newest;
    }

    /// Makes the decoded store share its long values with `other` where they are equal.
    pub(crate) fn share_with(&mut self, other: &Store) {
        self.shared = other.kv.clone();
    }

    /// Decodes the next bytes of the image. The input may be split at any offset.
    ///
    /// # Errors
    /// Fails if the bytes are not a valid continuation of the image. All later calls then fail too.
    pub fn feed(&mut self, bytes: &[u8]) -> Result<(), Damaged> {
        if self.failed.is_none() {
            self.failed = self.read(bytes).err();
        }
        self.failed.clone().map_or(Ok(()), Err)
    }

    /// Returns whether the last chunk has been read.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.complete && self.failed.is_none()
    }

    /// Returns the writer's metadata, which is empty before the first chunk.
    pub(in crate::state::store) fn meta(&self) -> &[u8] {
        &self.meta
    }

    /// Returns a store with the rows read so far.
    pub(in crate::state::store) const fn store(&self) -> &Store {
        &self.store
    }

    /// Returns the number of chunks read so far.
    #[must_use]
    pub fn pieces(&self) -> u32 {
        self.pieces
    }

    /// Returns the writer's metadata and the decoded store.
    ///
    /// # Errors
    /// Fails if the image is incomplete or invalid.
    pub fn finish(self) -> Result<(Bytes, Store), Damaged> {
        match self.failed {
            Some(damaged) => Err(damaged),
            None if !self.complete => Err(Damaged::CutShort { piece: self.pieces }),
            None => Ok((self.meta, self.store)),
        }
    }

    fn read(&mut self, mut bytes: &[u8]) -> Result<(), Damaged> {
        while !bytes.is_empty() {
            if self.complete {
                return Err(Damaged::Trailing);
            }
            if self.buffer.is_empty()
                && let Some(header) = Header::read(bytes, self.pieces)?
                && let Some((piece, rest)) = bytes.split_at_checked(header.piece_bytes())
            {
                self.piece(header, piece)?;
                bytes = rest;
                continue;
            }
            let size = Header::read(&self.buffer, self.pieces)?.map_or(HEADER_BYTES, Header::piece_bytes);
            let (some, rest) = bytes.split_at(bytes.len().min(size - self.buffer.len()));
            self.buffer.extend_from_slice(some);
            bytes = rest;
            if let Some(header) = Header::read(&self.buffer, self.pieces)?
                && self.buffer.len() == header.piece_bytes()
            {
                let mut piece = std::mem::take(&mut self.buffer);
                self.piece(header, &piece)?;
                piece.clear();
                self.buffer = piece;
            }
        }
        Ok(())
    }

    fn piece(&mut self, header: Header, piece: &[u8]) -> Result<(), Damaged> {
        let number = self.pieces;
        let (payload, checksum) = header.open(piece, number)?;
        if header.protocol > self.newest {
            return Err(Damaged::NotInForce(header.protocol));
        }
        if number > 0 && header.protocol != self.store.protocol {
            return Err(Damaged::Header { piece: number });
        }
        self.store.protocol = header.protocol;
        let end = self.rows(payload).map_err(|rejected| match rejected {
            Rejected::Unknown(kind) => Damaged::UnknownRow { piece: number, kind },
            Rejected::Because(reason) => Damaged::Row { piece: number, reason },
        })?;
        if let Some(transcript) = &mut self.transcript {
            transcript.push(&self.store, number, piece, end);
        }
        self.checksums = crc32c::crc32c_append(self.checksums, &checksum.to_le_bytes());
        self.pieces = number.checked_add(1).ok_or(Damaged::TooMany)?;
        Ok(())
    }

    /// Adds the rows of a chunk to the store. Returns the [position](position_after) after the last row.
    fn rows(&mut self, payload: &[u8]) -> Result<Option<Next>, Rejected> {
        if payload.is_empty() {
            return Err("the chunk is empty".into());
        }
        let mut rest = payload;
        let before = self.rows;
        let mut position = None;
        while !rest.is_empty() {
            let row = Row::decode(self.store.protocol, &mut rest).map_err(|bad| match bad {
                BadRow::Unknown(kind) => Rejected::Unknown(kind),
                BadRow::Malformed => "a row is malformed".into(),
            })?;
            if let Row::End { .. } = row {
                self.end(&row, self.rows == before && rest.is_empty())?;
                break;
            }
            if rest.is_empty() {
                position = position_after(&row);
            }
            self.order(row.kind())?;
            self.row(row)?;
            self.rows += 1;
        }
        Ok(position)
    }

    /// Checks that a row of the kind `next` may follow the previous row.
    fn order(&mut self, next: Kind) -> Result<(), &'static str> {
        let last = self.kind;
        let in_order = match next {
            Kind::Meta => self.rows == 0,
            Kind::State | Kind::Autopilot | Kind::Kv | Kind::Restoring => self.rows > 0 && next as u8 == last as u8 + 1,
            Kind::Session | Kind::Entry | Kind::Tombstone | Kind::Staged => last >= Kind::Kv && next >= last,
            // Any table may be missing, so a table's first row may follow the rows of any earlier table.
            Kind::Catalog | Kind::Queries | Kind::Tokens => (Kind::Kv..next).contains(&last),
            Kind::Query => (Kind::Queries..=next).contains(&last),
            Kind::Token | Kind::TokenTombstone => (Kind::Tokens..=next).contains(&last),
            Kind::Node
            | Kind::Service
            | Kind::Check
            | Kind::CheckDefinition
            | Kind::ServiceDetails
            | Kind::Coordinate
            | Kind::ModifyIndex
            | Kind::Sessions
            | Kind::NodeSessions
            | Kind::LockDelay => (Kind::Catalog..=next).contains(&last),
            Kind::Acl => self.store.protocol >= Protocol::V9 && (Kind::Tokens..next).contains(&last),
            Kind::Policy | Kind::Role => (Kind::Acl..=next).contains(&last),
            Kind::RecordTombstone => self.store.protocol >= Protocol::V10 && (Kind::Acl..=next).contains(&last),
            Kind::Replica | Kind::Auth => self.store.protocol >= Protocol::V10 && (Kind::Acl..next).contains(&last),
            Kind::AuthMethod | Kind::BindingRule => (Kind::Auth..=next).contains(&last),
            Kind::HistoryPrefix => self.store.protocol >= Protocol::V10 && (Kind::Kv..=next).contains(&last),
            Kind::HistoryBase | Kind::HistoryChange => (Kind::HistoryPrefix..=next).contains(&last),
            Kind::HistoryMarks => self.store.protocol >= Protocol::V11 && (Kind::HistoryPrefix..=next).contains(&last),
            Kind::ExpiryClock => self.store.protocol >= Protocol::V10 && (Kind::Kv..next).contains(&last),
            Kind::Expiry => (Kind::ExpiryClock..=next).contains(&last),
            Kind::Results => self.store.protocol >= Protocol::V11 && (Kind::Kv..next).contains(&last),
            Kind::Writer => (Kind::Results..=next).contains(&last),
            Kind::Epoch => self.store.protocol >= Protocol::V12 && (Kind::Kv..=next).contains(&last),
            Kind::Quota => self.store.protocol >= Protocol::V12 && (Kind::Kv..next).contains(&last),
            Kind::KeptQuotaGrace => self.store.protocol >= Protocol::V13 && (Kind::Kv..Kind::Quota).contains(&last),
            Kind::SoftLimits => self.store.protocol >= Protocol::V13 && (Kind::Kv..next).contains(&last),
            Kind::Ancestors | Kind::Enrollment => {
                self.store.protocol >= Protocol::V15 && (Kind::Kv..next).contains(&last)
            }
            Kind::JoinToken | Kind::Machine => (Kind::Enrollment..=next).contains(&last),
            Kind::End => false,
        };
        if !in_order {
            return Err("rows are duplicated or not sorted by kind");
        }
        if next != last {
            self.key = None;
        }
        self.kind = next;
        Ok(())
    }

    fn row(&mut self, row: Row<'_>) -> Result<(), &'static str> {
        let visible = self.store.visible_index();
        let Store { catalog, sessions, queries, tokens, .. } = &mut self.store;
        match row {
            Row::Meta { meta } => self.meta = Bytes::copy_from_slice(meta),
            Row::State { applied, shift, restored_at, restored } => {
                let visible = applied.0.checked_add(shift).ok_or("the snapshot's indexes are too large")?;
                if restored_at.0 > visible || restored.is_some() != (restored_at > Index(0)) {
                    return Err("the index of the last restore is invalid");
                }
                let protocol = self.store.protocol;
                self.store = Store { applied, shift, restored_at, restored, protocol, ..Store::default() };
            }
            Row::Autopilot { settings } => self.autopilot(settings.into_owned())?,
            Row::Kv { changed, floor } => {
                if floor > changed || changed > visible {
                    return Err("the KV store has an invalid modify index");
                }
                self.store.kv = kv::Table::with_totals(changed, floor);
            }
            Row::Restoring { id, last_step } => {
                if last_step == Index(0) || last_step > self.store.applied {
                    return Err("the record of an unfinished restore operation has an invalid log index");
                }
                self.store.staging = self.keep_staging.then(|| Staging::new(id, last_step));
            }
            Row::Session { session } => self.session(session.into_owned())?,
            Row::Entry { entry } => {
                self.check_key_order(entry.key)?;
                self.store.kv.load(entry, &self.store.sessions, &self.shared)?;
            }
            Row::Tombstone { index, key } => {
                let key = Key::copy_from_slice(key);
                self.check_key_order(&key)?;
                self.store.kv.load_tombstone(key, index)?;
            }
            Row::Staged { number, bytes } => self.staged(number, bytes)?,
            Row::Catalog { changed, floor } => {
                if changed == Index(0) || floor > changed || changed > visible {
                    return Err("the catalog has an invalid modify index");
                }
                **catalog = Catalog::with_totals(changed, floor);
            }
            Row::Node { node } => catalog.load_node(node.into_owned())?,
            Row::Service { service } => catalog.load_service(service.into_owned())?,
            Row::Check { check } => catalog.load_check(check.into_owned())?,
            Row::Coordinate { node } => catalog.load_coordinate(node.into_owned())?,
            Row::ModifyIndex { index, .. } if index > visible => {
                return Err("a catalog record has an invalid modify index");
            }
            Row::ModifyIndex { index, topic } => catalog.load_modify_index(topic.into_owned(), index)?,
            Row::Sessions { changed } | Row::NodeSessions { changed, .. } if changed > visible => {
                return Err("the session table has an invalid modify index");
            }
            Row::Sessions { changed } => sessions.load_changed(changed)?,
            Row::NodeSessions { changed, node } => sessions.load_node_changed(&Name::of(node), changed)?,
            Row::LockDelay { delay, key } => self.lock_delay(delay, key)?,
            Row::Queries { changed } => {
                if changed == Index(0) || changed > visible {
                    return Err("the prepared query table has an invalid modify index");
                }
                *queries = Queries::with_totals(changed);
            }
            Row::Query { query } => queries.load(query.into_owned(), sessions)?,
            Row::Tokens { changed, floor } => {
                if changed == Index(0) || floor > changed || changed > visible {
                    return Err("the token table has an invalid modify index");
                }
                **tokens = Tokens::with_totals(changed, floor);
            }
            Row::Token { token } => tokens.load(token.into_owned())?,
            Row::TokenTombstone { index, id } => {
                self.check_key_order(&Key::copy_from_slice(id.as_bytes()))?;
                self.store.tokens.load_tombstone(id, index)?;
            }
            Row::CheckDefinition { node, id, definition } => {
                catalog.load_definition(&(Name::of(node), Name::of(id)), definition.into_owned())?;
            }
            Row::ServiceDetails { node, id, details } => {
                catalog.load_details(&(Name::of(node), Name::of(id)), details.into_owned())?;
            }
            Row::Acl { reset_index, policies_changed } => tokens.load_totals(reset_index, policies_changed)?,
            Row::Policy { policy } => {
                let changed = tokens.policies_changed;
                tokens.policies.load(policy.into_owned(), changed)?;
            }
            Row::Role { role } => {
                let changed = tokens.policies_changed;
                tokens.roles.load(role.into_owned(), changed)?;
            }
            Row::RecordTombstone { index, key } => {
                self.check_key_order(&Key::copy_from_slice(key))?;
                self.store.tokens.load_record_tombstone(key, index)?;
            }
            Row::Replica { replica } => tokens.replica = Some(replica.into_owned()),
            Row::Auth { changed } => tokens.load_auth_totals(changed)?,
            Row::AuthMethod { method } => tokens.auth.load_method(method.into_owned())?,
            Row::BindingRule { rule } => tokens.auth.load_rule(rule.into_owned())?,
            row @ (Row::HistoryPrefix { .. }
            | Row::HistoryBase { .. }
            | Row::HistoryChange { .. }
            | Row::HistoryMarks { .. }) => {
                history::load(&mut self.store, row)?;
            }
            Row::ExpiryClock { changed, .. } if changed == Index(0) || changed > visible => {
                return Err("the record that tracks time for key TTLs has an invalid modify index");
            }
            Row::ExpiryClock { time, changed } => self.store.kv.expiries.clock = Clock { time, changed },
            Row::Expiry { deadline, ttl, expires_after, key } => {
                self.check_key_order(key)?;
                self.store.kv.expiries.insert(key, Expiry { deadline, lifetime: Lifetime { ttl, expires_after } });
            }
            Row::Results { has_dropped_writers } => self.store.results.has_dropped_writers = has_dropped_writers,
            Row::Writer { id, writer } => self.store.results.load(id, writer.into_owned())?,
            Row::Epoch { start, id } => self.store.epochs.load(Epoch { start, id }, visible)?,
            Row::Quota { has_grace: true } => self.store.quota_grace = QuotaGrace::Undecided,
            Row::KeptQuotaGrace { is_kept: true } => self.store.quota_grace = QuotaGrace::Kept,
            Row::SoftLimits { only_warn } => self.store.predates_soft_limits = only_warn,
            Row::Ancestors { ids } => self.store.add_ancestors(ids),
            row @ (Row::Enrollment { .. } | Row::JoinToken { .. } | Row::Machine { .. }) => self.enrollment(row)?,
            Row::Quota { .. } | Row::KeptQuotaGrace { .. } => {}
            Row::End { .. } => unreachable!("the end row is handled separately"),
        }
        Ok(())
    }

    fn enrollment(&mut self, row: Row<'_>) -> Result<(), &'static str> {
        match (row, self.store.enrollment.as_mut().map(Arc::make_mut)) {
            (Row::Enrollment { authorities, clock, dns_accessor }, _) => {
                if authorities.next.is_some() && authorities.previous.is_some() {
                    return Err("a CA rotation is at two steps at once");
                }
                let table = enrollment::Table::new(authorities.into_owned(), clock, dns_accessor);
                self.store.enrollment = Some(Arc::new(table));
                Ok(())
            }
            (Row::JoinToken { token, hash }, Some(table)) => {
                table.load_token(StoredToken { token: token.into_owned(), hash })
            }
            (Row::Machine { machine }, Some(table)) => table.load_machine(machine.into_owned()),
            (other, _) => unreachable!("{:?} does not follow the first row of enrollment", other.kind()),
        }
    }

    fn autopilot(&mut self, settings: Autopilot) -> Result<(), &'static str> {
        let (created, modified) = (settings.create_index, settings.modify_index);
        if created > modified || modified > self.store.visible_index() {
            return Err("the autopilot settings have an invalid create or modify index");
        }
        self.store.autopilot = settings;
        Ok(())
    }

    fn session(&mut self, session: Session) -> Result<(), &'static str> {
        if session.create_index > self.store.visible_index() {
            return Err("a session has an invalid create index");
        }
        self.store.sessions.load(session)
    }

    fn staged(&mut self, number: u32, bytes: &[u8]) -> Result<(), &'static str> {
        if !self.keep_staging {
            return Ok(());
        }
        let staging = self
            .store
            .staging
            .as_mut()
            .ok_or("the snapshot contains a chunk of an unfinished restore, but no restore is in progress")?;
        if number != staging.pieces() {
            return Err("the data of an unfinished restore operation has missing, duplicated or reordered chunks");
        }
        staging.push(bytes, self.store.protocol).map_err(|_| "a chunk of an unfinished restore is damaged")
    }

    fn lock_delay(&mut self, delay: Delay, key: &[u8]) -> Result<(), &'static str> {
        let key = Key::copy_from_slice(key);
        self.check_key_order(&key)?;
        if delay.since == Index(0) || delay.since > self.store.visible_index() || delay.length.is_zero() {
            return Err("a lock delay has an invalid index or duration");
        }
        self.store.kv.load_delay(key, delay)
    }

    /// Checks that a row's key sorts after the key of the previous row.
    fn check_key_order(&mut self, key: &[u8]) -> Result<(), &'static str> {
        if self.key.as_deref().is_some_and(|last| last >= key) {
            return Err("keys are duplicated or not sorted");
        }
        self.key = Some(Key::copy_from_slice(key));
        Ok(())
    }

    fn end(&mut self, end: &Row<'_>, alone: bool) -> Result<(), &'static str> {
        if !alone || self.kind < Kind::Kv {
            return Err("the end marker appears before the end of the data");
        }
        if *end != (Row::End { pieces: self.pieces, rows: self.rows, checksums: self.checksums }) {
            return Err("the totals in the end marker do not match the snapshot's contents");
        }
        if self.store.staging.as_ref().is_some_and(|staging| staging.pieces() == 0) {
            return Err("the snapshot records an unfinished restore, but lacks the data that was uploaded for it");
        }
        if !self.store.history.prefixes().iter().all(Tracked::is_complete) {
            return Err("a key's history is unexpectedly empty");
        }
        self.complete = true;
        Ok(())
    }
}

impl fmt::Debug for Decoder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Decoder")
            .field("store", &self.store)
            .field("pieces", &self.pieces)
            .field("complete", &self.complete)
            .field("failed", &self.failed)
            .finish_non_exhaustive()
    }
}
