//! The encoding of a whole store: for snapshots on disk, for other servers, and for archives of operators.
//!
//! An image is a sequence of *rows*, split into *pieces* that each have their own checksum. The [`Encoder`] holds a
//! clone of the store, which costs nothing, and a cursor; the [`Decoder`] adds each row to its store as it comes.
//! Neither ever holds the data a second time.
//!
//! The same store, metadata and piece size give the same bytes on every server.
//!
//! # Pieces
//!
//! All numbers are little endian, all checksums CRC-32C. A piece is a header and a payload:
//!
//! | header | |
//! |---|---|
//! | 0–7 | the letters `LICTORIM` |
//! | 8–11 | version of the format: 1, or that of the [protocol](crate::protocol) from 8 on |
//! | 12–15 | the piece's number, from 0 |
//! | 16–19 | length of the payload |
//! | 20–23 | checksum of bytes 0–19 and of the payload |
//!
//! The first piece holds one row of each kind up to `Restoring`, the last one holds `End` alone. Between them come all
//! other rows, in pieces of about the size that the writer was given; a larger row makes a piece of its own.
//!
//! # Rows
//!
//! A row is the number of its kind, in one byte, and its fields. Rows come in the order of their kinds, and of their
//! keys within a kind. Each of the first kinds comes exactly once, but `Restoring` only during a restoration.
//! `Catalog`, `Sessions`, `Queries` and `Tokens` come once each, and only if their table was ever changed; the rows of
//! the table follow them. `Sessions` comes only behind `Catalog`.
//!
//! | kind | | fields |
//! |---|---|---|
//! | 0 | `Meta` | metadata that the writer of the image adds |
//! | 1 | `State` | applied index, shift, index and ID of the last restoration |
//! | 2 | `Autopilot` | settings, create and modify index |
//! | 3 | `Kv` | index of the last change of any key, floor of the tombstones |
//! | 4 | `Restoring` | ID of the restoration in progress, log index of its last step |
//! | 5 | `Session` | ID, create index, name, node, checks, lock delay, behavior, TTL as text and in nanoseconds (from protocol 9 on: lists of checks) |
//! | 6 | `Entry` | create, modify and lock index, flags, session, key, value |
//! | 7 | `Tombstone` | index of the deletion, key |
//! | 8 | `Staged` | number of a staged piece, its bytes |
//! | 9 | `Catalog` | index of the last change of the catalog, floor of its modify indexes |
//! | 10 | `Node` | create and modify index, name, ID, address, tagged addresses, metadata |
//! | 11 | `Service` | create and modify index, node, ID, name, address, port, override, tags, metadata |
//! | 12 | `Check` | create and modify index, node, ID, name, status, notes, output, service's ID and name (from protocol 9 on: type, no tags) |
//! | 13 | `Coordinate` | node, the numbers of its coordinate |
//! | 14 | `ModifyIndex` | index of the last change of a topic of the catalog, the topic's number and name |
//! | 15 | `Sessions` | index at which any session was last created or destroyed |
//! | 16 | `NodeSessions` | index at which a session of a node was last created or destroyed, the node's name in lower case |
//! | 17 | `LockDelay` | index since when a key cannot be locked, for how long, key |
//! | 18 | `Queries` | index at which any prepared query last changed |
//! | 19 | `Query` | ID, create and modify index, name, session, token, template's type and expression, service, failover, passing, near, tags (from protocol 8 on: metadata of nodes and of services, ignored checks), TTL; from protocol 9 on, template and service end with a flag each |
//! | 20 | `Tokens` | index at which any token last changed, floor of their tombstones |
//! | 21 | `Token` | create and modify index, whether it is a management token, ID, name, rules (from protocol 9 on: their version, details) |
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
//! | 33 | `HistoryPrefix` | from protocol 10 on: prefix with key history, its bounds, its oldest index, the gaps that restores have left |
//! | 34 | `HistoryBase` | key; index, time and accessor of its last discarded change or purge; whether that was a purge |
//! | 35 | `HistoryChange` | key; index, time and accessor of a change; the entry that the change replaced |
//! | 38 | `ExpiryClock` | from protocol 10 on, if a key ever had a TTL: time of the expiry clock, index of its last reading |
//! | 39 | `Expiry` | deadline on the expiry clock, TTL, wall-clock time for display, key |
//! | 255 | `End` | number of pieces and rows before, checksum of the checksums of those pieces |
//!
//! New kinds get the next numbers. New fields and kinds belong to a version of the [protocol](crate::protocol), and an image has them only if that
//! was in force: a program that does not know the version rejects the image.
//!
//! # Validation
//!
//! Checksums detect damage; numbers, order and totals detect what was truncated, lost, doubled or swapped. And rows
//! must be consistent as those of a store are: the decoder rejects what cannot be the state of a store, even if all
//! checksums match.

mod codec;
mod decoder;
mod encoder;
mod frame;
mod history;
mod row;

pub use decoder::Decoder;
pub use encoder::Encoder;
pub use frame::{HEADER_BYTES, MAX_PAYLOAD_BYTES};

use crate::protocol::Protocol;

/// The reason why bytes are no image of a store.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Damaged {
    /// The magic bytes are missing.
    #[error("the data is not a Lictor snapshot: the header is missing")]
    NotAnImage,
    /// This program does not know the version of the format.
    #[error("the snapshot has unknown format version {0}: use the version of Lictor that wrote it, or a later one")]
    Version(u32),
    /// The image is of a newer version of the protocol than the one that is in force here.
    #[error(
        "the snapshot requires protocol version {0}, which becomes active only after all servers have been upgraded: \
         `lictor members -versions` shows their versions"
    )]
    NotInForce(Protocol),
    /// This program does not know the kind of a row.
    #[error(
        "chunk {piece} of the snapshot has a row of unknown kind {kind}: use the version of Lictor that wrote it, or a \
         later one"
    )]
    UnknownRow {
        /// The piece's number, from 0.
        piece: u32,
        /// The number of the kind.
        kind: u8,
    },
    /// The bytes end before the last piece does.
    #[error("the snapshot is truncated: chunk {piece} is incomplete; use another copy")]
    CutShort {
        /// The number of the incomplete piece, from 0.
        piece: u32,
    },
    /// Bytes follow the last piece.
    #[error("the snapshot is damaged: there is data after its end; use another copy")]
    Trailing,
    /// A header is invalid.
    #[error("the snapshot is damaged: chunk {piece} has an invalid header; use another copy")]
    Header {
        /// The piece's number, from 0.
        piece: u32,
    },
    /// A checksum does not match.
    #[error("the snapshot is damaged: the checksum of chunk {piece} does not match; use another copy")]
    Checksum {
        /// The piece's number, from 0.
        piece: u32,
    },
    /// A piece is out of order.
    #[error("the snapshot is damaged: found chunk {found} instead of chunk {expected}; use another copy")]
    Order {
        /// The expected number, from 0.
        expected: u32,
        /// The number that came.
        found: u32,
    },
    /// A piece is longer than any may be.
    #[error("the snapshot is damaged: chunk {piece} declares {bytes} bytes, which exceeds the limit; use another copy")]
    TooLong {
        /// The piece's number, from 0.
        piece: u32,
        /// The size in its header, in bytes.
        bytes: u32,
    },
    /// There are more pieces than can be counted.
    #[error("the snapshot has too many chunks; use another copy")]
    TooMany,
    /// A row is malformed, or does not fit the rows before it.
    #[error("chunk {piece} of the snapshot has a valid checksum but invalid contents: {reason}; use another copy")]
    Row {
        /// The piece's number, from 0.
        piece: u32,
        /// The reason.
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

    /// A store with a node, on which these sessions live.
    fn inhabited(sessions: &[SessionId]) -> Store {
        let mut store = Store::default();
        store.note_applied(Index(1));
        let node = Node { name: "n".to_owned(), address: "x".to_owned(), ..Node::default() };
        let registration = Registration { node, ..Registration::default() };
        apply(&mut store, Command::Register(Box::new(registration))).unwrap();
        sessions.iter().for_each(|id| begin(&mut store, *id));
        store
    }

    /// One with a key that `A` holds, one that `B` holds, and one that another has held.
    fn locked() -> Store {
        let mut store = inhabited(&[B, A, GONE]);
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
    fn restoration_replaces_sessions() {
        let own = SessionId(Uuid::from_u128(0xc));
        let mut store = inhabited(&[own]);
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
    fn unordered_sessions_are_rejected() {
        let mut pieces: Vec<Bytes> = Encoder::new(Bytes::new(), locked(), 0).collect();
        pieces[2] = {
            let mut doubled = pieces[1].to_vec();
            frame::Header::seal(Protocol::V7, 2, &mut doubled);
            doubled.into()
        };
        let mut decoder = Decoder::new();
        let fed = pieces.iter().try_for_each(|piece| decoder.feed(piece));
        assert_eq!(fed, Err(Damaged::Row { piece: 2, reason: "sessions are out of order" }));
    }
}
