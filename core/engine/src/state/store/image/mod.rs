//! The binary encoding of a whole store, called an image. Images are used for snapshots on disk, snapshots sent to
//! other servers, and operators' archives.
//!
//! An image is a sequence of *rows*. The sequence is split into chunks (*pieces* in the code), and each chunk has a
//! checksum. The [`Encoder`] holds a cheap clone of the store and a cursor. The [`Decoder`] adds each row to its store
//! as the row arrives. Neither holds a second copy of the data.
//!
//! The same store, metadata and chunk size produce the same bytes on every server.
//!
//! # Chunks
//!
//! All numbers are little-endian, and all checksums are CRC-32C. A chunk consists of a header and a payload:
//!
//! | header bytes | contents |
//! |---|---|
//! | 0–7 | the magic string `LICTORIM` |
//! | 8–11 | the format version: 1, or the [protocol](crate::protocol) version from 8 on |
//! | 12–15 | the chunk number, starting at 0 |
//! | 16–19 | the length of the payload |
//! | 20–23 | the checksum of bytes 0–19 and the payload |
//!
//! The first chunk holds one row of each kind up to `Restoring`, and the last chunk holds only `End`. All other rows
//! are in the chunks between them, which have approximately the configured size. A row that exceeds this size gets a
//! separate chunk.
//!
//! # Rows
//!
//! A row consists of a one-byte kind number followed by its fields. Rows are sorted by kind, and by key within a kind.
//! Each kind in the first chunk occurs exactly once, except that `Restoring` occurs only during a restore. The
//! `Catalog`, `Sessions`, `Queries` and `Tokens` rows each precede the other rows of their table. Each of these four
//! occurs once, provided that its table was ever changed. `Sessions` occurs only after `Catalog`.
//!
//! | kind | name | fields |
//! |---|---|---|
//! | 0 | `Meta` | metadata supplied by the image's writer |
//! | 1 | `State` | applied index, shift, index and ID of the last restore |
//! | 2 | `Autopilot` | settings, create and modify index |
//! | 3 | `Kv` | index of the last change to any key, tombstone floor |
//! | 4 | `Restoring` | ID of the restore in progress, log index of its last step |
//! | 5 | `Session` | ID, create index, name, node, checks, lock delay, behavior, TTL as text and in nanoseconds (from protocol 9 on: check lists; from 15 on: the agent's ID) |
//! | 6 | `Entry` | create, modify and lock index, flags, session, key, value |
//! | 7 | `Tombstone` | index of the deletion, key |
//! | 8 | `Staged` | number and bytes of a staged chunk |
//! | 9 | `Catalog` | index of the last change to the catalog, floor of its modify indexes |
//! | 10 | `Node` | create and modify index, name, ID, address, tagged addresses, metadata |
//! | 11 | `Service` | create and modify index, node, ID, name, address, port, tag override, tags, metadata |
//! | 12 | `Check` | create and modify index, node, ID, name, status, notes, output, service ID and name (from protocol 9 on: type, empty tag list) |
//! | 13 | `Coordinate` | node, components of its coordinate |
//! | 14 | `ModifyIndex` | index of the last change to a catalog topic, the topic's number and name |
//! | 15 | `Sessions` | index at which any session was last created or destroyed |
//! | 16 | `NodeSessions` | index at which a session of a node was last created or destroyed, lowercase node name |
//! | 17 | `LockDelay` | start index and length of a lock delay, key |
//! | 18 | `Queries` | index at which any prepared query last changed |
//! | 19 | `Query` | ID, create and modify index, name, session, token, template type and expression, service, failover, passing, near, tags (from protocol 8 on: node and service metadata, ignored checks), TTL; from protocol 9 on, the template and the service each end with a flag |
//! | 20 | `Tokens` | index at which any token last changed, tombstone floor |
//! | 21 | `Token` | create and modify index, whether it is a management token, ID, name, rules (from protocol 9 on: rule syntax version, details) |
//! | 22 | `TokenTombstone` | index at which a token was destroyed, its ID |
//! | 23 | `CheckDefinition` | node and ID of a check, its definition |
//! | 24 | `ServiceDetails` | node and ID of a service, its weights and tagged addresses |
//! | 25 | `Acl` | from protocol 9 on, with `Tokens`: reset index, index at which any policy or role last changed |
//! | 26 | `Policy` | ID, name, description, rules with version and datacenters, create and modify index |
//! | 27 | `Role` | ID, name, description, links and identities, create and modify index |
//! | 28 | `RecordTombstone` | from protocol 10 on: index at which a policy or role was deleted, its kind and ID |
//! | 29 | `Replica` | from protocol 10 on, in a secondary datacenter: cursor, the primary's index, whether the replica is complete |
//! | 30 | `Auth` | from protocol 10 on: index at which any auth method or binding rule last changed |
//! | 31 | `AuthMethod` | name, type, display name, description, lifetime and locality of tokens, configuration, create and modify index |
//! | 32 | `BindingRule` | ID, description, auth method, selector, bind type, bind name, template variable, create and modify index |
//! | 33 | `HistoryPrefix` | from protocol 10 on: prefix with key history, its retention limits, its oldest index, the gaps left by restores |
//! | 34 | `HistoryBase` | key; index, time and accessor of its last discarded change or purge; whether that was a purge |
//! | 35 | `HistoryChange` | key; index, time and accessor of a change; the entry that the change replaced. From protocol 15 on, it may precede the prefix's oldest index |
//! | 36 | `HistoryMarks` | from protocol 11 on: prefix; pairs of an index and a time on the expiry clock |
//! | 38 | `ExpiryClock` | from protocol 10 on, if the clock was ever used: time of the expiry clock, index of its last reading |
//! | 39 | `Expiry` | deadline on the expiry clock, TTL, wall-clock time for display, key |
//! | 40 | `Results` | from protocol 11 on, if a forwarded write was recorded: whether writers were dropped |
//! | 41 | `Writer` | ID, log index of its last entry, lowest decidable write, numbers and outcomes of its writes |
//! | 42 | `Epoch` | from protocol 12 on: first index and ID of a recent epoch of the log |
//! | 43 | `Quota` | from protocol 12 on, while the default quota is suspended after the upgrade: a flag |
//! | 44 | `KeptQuotaGrace` | from protocol 13 on, instead of `Quota` once that suspension is permanent: a flag |
//! | 45 | `SoftLimits` | from protocol 13 on, if soft memory limits do not lower the quota: a flag |
//! | 46 | `Ancestors` | from protocol 15 on, if the cluster was rebuilt: the datacenter IDs of its snapshots |
//! | 47 | `Enrollment` | from protocol 15 on, if the cluster uses enrollment: generation and certificates of the authorities, the cluster's clock, accessor of the DNS token |
//! | 48 | `JoinToken` | ID, role, initial and remaining uses, expiry, whether it enables named commands, pin, hash of the secret |
//! | 49 | `Machine` | name, role, public key, join token, whether it may run named commands, accessor of its token, report, time of its last renewal |
//! | 255 | `End` | number of preceding chunks and rows, checksum of those chunks' checksums |
//!
//! New kinds get the next free numbers. Each new field or kind belongs to a [protocol](crate::protocol) version, and
//! appears in an image only if that version was active. A release that does not support the version rejects the image.
//!
//! # Validation
//!
//! Checksums detect corruption. Chunk numbers, row order and totals detect truncated, lost, duplicated or swapped data.
//! The rows must also satisfy the store's invariants, so the decoder rejects an inconsistent image even if all
//! checksums match.

mod codec;
mod decoder;
mod encoder;
mod frame;
mod history;
mod row;
mod scanner;
mod transcript;

pub use decoder::Decoder;
pub use encoder::Encoder;
pub(crate) use frame::MAGIC;
pub use frame::{HEADER_BYTES, MAX_PAYLOAD_BYTES};
pub use scanner::Scanner;

use crate::protocol::Protocol;

/// The reason why bytes are not a valid store image.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Damaged {
    /// The magic bytes are missing.
    #[error("the data is not a Lictor snapshot: the header is missing")]
    NotAnImage,
    /// This release does not support the format version.
    #[error("the snapshot has unknown format version {0}: use the version of Lictor that wrote it, or a later one")]
    Version(u32),
    /// The image requires a protocol version that is newer than the active version.
    #[error(
        "the snapshot requires protocol version {0}, which is not active in this cluster yet: upgrade all servers \
         first (`lictor members -versions` shows their versions)"
    )]
    NotInForce(Protocol),
    /// This release does not know the kind of a row.
    #[error(
        "chunk {piece} of the snapshot has a row of unknown kind {kind}: use the version of Lictor that wrote it, or a \
         later one"
    )]
    UnknownRow {
        /// The chunk number, starting at 0.
        piece: u32,
        /// The row's kind number.
        kind: u8,
    },
    /// The data ends before the last chunk is complete.
    #[error("the snapshot is truncated: chunk {piece} is incomplete; use another copy")]
    CutShort {
        /// The number of the incomplete chunk, starting at 0.
        piece: u32,
    },
    /// There is data after the last chunk.
    #[error("the snapshot is damaged: there is extra data after its end marker; use another copy")]
    Trailing,
    /// A chunk's header is invalid.
    #[error("the snapshot is damaged: chunk {piece} has an invalid header; use another copy")]
    Header {
        /// The chunk number, starting at 0.
        piece: u32,
    },
    /// A chunk's checksum does not match.
    #[error("the snapshot is damaged: the checksum of chunk {piece} does not match; use another copy")]
    Checksum {
        /// The chunk number, starting at 0.
        piece: u32,
    },
    /// A chunk is out of order.
    #[error("the snapshot is damaged: found chunk {found} instead of chunk {expected}; use another copy")]
    Order {
        /// The expected chunk number, starting at 0.
        expected: u32,
        /// The chunk number that was found.
        found: u32,
    },
    /// A chunk exceeds the maximum size.
    #[error("the snapshot is damaged: chunk {piece} declares {bytes} bytes, which exceeds the limit; use another copy")]
    TooLong {
        /// The chunk number, starting at 0.
        piece: u32,
        /// The size declared in the chunk's header, in bytes.
        bytes: u32,
    },
    /// The number of chunks overflows the counter.
    #[error("the snapshot is damaged: it has more chunks than the format allows; use another copy")]
    TooMany,
    /// A row is malformed, or is inconsistent with the preceding rows.
    #[error("chunk {piece} of the snapshot has a valid checksum but invalid contents: {reason}; use another copy")]
    Row {
        /// The chunk number, starting at 0.
        piece: u32,
        /// A description of the problem.
        reason: &'static str,
    },
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use uuid::Uuid;

    use super::*;
    use crate::api::catalog::{Node, Registration};
    use crate::api::session::Session;
    use crate::api::snapshot::Step;
    use crate::api::{Error, Response};
    use crate::id::{Index, SessionId};
    use crate::state::store::{Command, Store, kv};
    use crate::time::Duration;

    const A: SessionId = SessionId(Uuid::from_u128(0xa));
    const B: SessionId = SessionId(Uuid::from_u128(0xb));
    const GONE: SessionId = SessionId(Uuid::from_u128(0xdead));

    fn apply(store: &mut Store, command: impl Into<Command>) -> Result<Response, Error> {
        store.apply(store.index().next(), command.into()).response
    }

    fn lock(store: &mut Store, key: &'static str, session: SessionId) -> Result<Response, Error> {
        let mode = kv::Mode::Lock { session, judged_at: store.visible_index() };
        apply(store, kv::Command::Put { key: key.into(), value: Bytes::new(), flags: 0, mode })
    }

    fn begin(store: &mut Store, id: SessionId) {
        let session = Session { id, lock_delay: Duration::from_secs(15), ..Session::plain() };
        assert_eq!(apply(store, Command::CreateSession(Box::new(session))), Ok(Response::SessionCreated(id)));
    }

    /// Returns a store with one node that has these sessions.
    fn store_with_sessions(sessions: &[SessionId]) -> Store {
        let mut store = Store::default();
        store.note_applied(Index(1));
        let node = Node { name: "n".to_owned(), address: "x".to_owned(), ..Node::default() };
        let registration = Registration { node, ..Registration::default() };
        apply(&mut store, Command::Register(Box::new(registration))).unwrap();
        sessions.iter().for_each(|id| begin(&mut store, *id));
        store
    }

    /// Returns a store with one key locked by `A`, one key locked by `B`, and one key under a lock delay.
    fn locked() -> Store {
        let mut store = store_with_sessions(&[B, A, GONE]);
        for (key, session) in [("one", A), ("other", B), ("delayed", GONE)] {
            assert_eq!(lock(&mut store, key, session), Ok(Response::Done(true)));
        }
        apply(&mut store, Command::DestroySession { id: GONE, expired: true }).unwrap();
        store
    }

    #[test]
    fn image_holds_sessions_locks_and_delays() {
        for piece_bytes in [0, 60, 1000] {
            let mut decoder = Decoder::new();
            Encoder::new(Bytes::new(), locked(), piece_bytes).try_for_each(|piece| decoder.feed(&piece)).unwrap();
            let (_, store) = decoder.finish().unwrap();
            assert!(store == locked());
            assert!(store.session_exists(A) && store.session_exists(B) && !store.session_exists(GONE));
            assert!(store.lock_delay(b"delayed").is_some_and(|delay| delay.length == Duration::from_secs(15)));
        }
    }

    #[test]
    fn restore_replaces_sessions() {
        let own = SessionId(Uuid::from_u128(0xc));
        let mut store = store_with_sessions(&[own]);
        assert_eq!(lock(&mut store, "one", own), Ok(Response::Done(true)));
        let pieces: Vec<Bytes> = Encoder::new(Bytes::new(), locked(), 60).collect();
        let id = Uuid::from_u128(1);
        let count = u32::try_from(pieces.len()).unwrap();
        let before = store.visible_index();
        let steps = (0..).zip(pieces).map(|(number, bytes)| Step::Piece { number, bytes });
        for step in steps.chain([Step::Finish { pieces: count }]) {
            assert_eq!(apply(&mut store, Command::Restore { id, step }), Ok(Response::Done(true)));
        }
        assert_eq!(lock(&mut store, "new", own), Err(Error::InvalidSession(own.to_string())));
        assert_eq!(lock(&mut store, "one", B), Ok(Response::Done(false)));
        let unlock = kv::Mode::Unlock(A);
        let put = kv::Command::Put { key: "one".into(), value: Bytes::new(), flags: 0, mode: unlock };
        assert_eq!(apply(&mut store, put), Ok(Response::Done(true)));
        assert_eq!(lock(&mut store, "one", B), Ok(Response::Done(true)));
        let judged_before = kv::Mode::Lock { session: B, judged_at: before };
        let put = kv::Command::Put { key: "delayed".into(), value: Bytes::new(), flags: 0, mode: judged_before };
        assert_eq!(apply(&mut store, put), Ok(Response::Done(false)), "who judged knew nothing of the image's delays");
    }

    #[test]
    fn restore_repeats_its_upload_without_holding_it() {
        let mut source = locked();
        for number in 0..200 {
            let (key, value) = (format!("key/{number}").into(), vec![number; usize::from(number) * 9].into());
            apply(&mut source, kv::Command::Put { key, value, flags: 0, mode: kv::Mode::Set }).unwrap();
            let meta = [("a".to_owned(), "b".repeat(500))].into();
            let node = Node { name: format!("Node{number}"), address: "x".to_owned(), meta, ..Node::default() };
            apply(&mut source, Command::Register(Box::new(Registration { node, ..Registration::default() }))).unwrap();
        }
        let image = Encoder::new(Bytes::new(), source.clone(), 4_000).collect::<Vec<_>>().concat();

        for upload_bytes in [3_001, 50_000] {
            let (mut store, id) = (Store::default(), Uuid::from_u128(1));
            let chunks: Vec<Bytes> = image.chunks(upload_bytes).map(Bytes::copy_from_slice).collect();
            for (number, bytes) in (0..).zip(&chunks) {
                // The second attempt is a retry, which the store recognizes by its bytes.
                for _ in 0..2 {
                    let step = Step::Piece { number, bytes: bytes.clone() };
                    assert_eq!(apply(&mut store, Command::Restore { id, step }), Ok(Response::Done(true)));
                }
            }
            let staged = store.staged_sizes(id).unwrap();
            assert!(staged.held - staged.decoded.total() < staged.uploaded / 10, "{staged:?}");
            assert!(store.staging.as_ref().unwrap().chunks_after(None).map(|(_, bytes)| bytes).eq(chunks.clone()));

            // A server that installs a snapshot in the middle of the restore can finish it.
            let mut decoder = Decoder::new();
            Encoder::new(Bytes::new(), store.clone(), 10_000).try_for_each(|piece| decoder.feed(&piece)).unwrap();
            let (_, mut installed) = decoder.finish().unwrap();
            assert!(installed == store);
            let step = Step::Finish { pieces: chunks.len() as u32 };
            assert_eq!(apply(&mut installed, Command::Restore { id, step }), Ok(Response::Done(true)));
            assert_eq!(installed.kv_len(), source.kv_len());
        }
    }

    #[test]
    fn unordered_sessions_are_rejected() {
        let mut pieces: Vec<Bytes> = Encoder::new(Bytes::new(), locked(), 0).collect();
        pieces[2] = {
            let mut doubled = pieces[1].to_vec();
            frame::Header::seal(Protocol::V7, 2, &mut doubled);
            doubled.into()
        };
        let mut decoder = Decoder::new();
        let fed = pieces.iter().try_for_each(|piece| decoder.feed(piece));
        assert_eq!(fed, Err(Damaged::Row { piece: 2, reason: "sessions are duplicated or not sorted by ID" }));
    }
}
