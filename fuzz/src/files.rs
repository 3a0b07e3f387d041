//! Fuzz targets for data that is read from the disk and from archives.

use std::io::Write as _;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use lictor_archive::{self as archive, consul};
use lictor_core::api::acl::{Kind, Token};
use lictor_core::id::{Index, Term};
use lictor_core::raft::{Configuration, HardState, Position, SnapshotMeta};
use lictor_core::store::image::HEADER_BYTES as PIECE_HEADER_BYTES;
use lictor_core::store::kv::{Command as Kv, Mode};
use lictor_core::store::{Command, Store, acl, image};
use lictor_core::wal::{Recovery, segment_name};
use lictor_core::{snapshot as snapshots, wire};
use sha2::{Digest as _, Sha256};
use uuid::Uuid;

use crate::{joined, parts};

/// The maximum size of the state in an archive, in bytes.
const LIMIT: u64 = 1 << 20;

/// Fuzzes log recovery. First recovers from the raw input as a log segment. Then splits the input into parts, wraps
/// each part in a valid frame, and recovers from those frames.
pub(crate) fn log(input: &[u8]) {
    recover(input);
    let mut segment = b"LICTORWL".to_vec();
    segment.extend(2_u32.to_le_bytes());
    segment.extend([1_u64.to_le_bytes(), 1_u64.to_le_bytes()].concat());
    segment.extend(crc32c::crc32c(&segment).to_le_bytes());
    segment.resize(32, 0);
    for (seq, body) in (1_u64..).zip(parts(input)) {
        let body = [body, &[0xff]].concat();
        let offset = segment.len() as u64;
        let mut header = b"LWRT".to_vec();
        header.extend(u32::try_from(body.len()).expect("a part is short").to_le_bytes());
        header.extend([seq.to_le_bytes(), (seq - 1).to_le_bytes()].concat());
        header.extend(crc32c::crc32c(&body).to_le_bytes());
        let place = [1_u64.to_le_bytes(), offset.to_le_bytes()].concat();
        header.extend(crc32c::crc32c_append(crc32c::crc32c(&header), &place).to_le_bytes());
        segment.extend(header);
        segment.extend(body);
        segment.resize(segment.len().next_multiple_of(32), 0);
    }
    recover(&segment);
}

fn recover(segment: &[u8]) {
    let mut recovery = Recovery::new();
    if recovery.segment(&segment_name(1), segment).is_ok() {
        let _ = recovery.finish(None);
    }
}

/// Returns sample frame bodies, which hold a log's hard state, base position and end position.
pub(crate) fn log_seeds() -> Vec<Vec<u8>> {
    let none: (Option<HardState>, Option<Position>, Option<Position>) = (None, None, None);
    let hard = HardState { term: Term(3), vote: None, commit: Index(0) };
    let end = Position { index: Index(0), term: Term(0) };
    let first = wire::encode(&(Some(hard), Some(end), Some(end)));
    vec![joined([first.clone()]), joined([first, wire::encode(&none)])]
}

/// Decodes the input as commands and applies them to a store. Then writes a snapshot of the store and reads it back. A
/// failed read is tolerated, because the input may contain commands that no server would propose, such as registering a
/// node without a name.
pub(crate) fn commands(mut input: &[u8]) {
    let mut store = Store::default();
    store.note_applied(Index(1));
    while let Ok((command, used)) = wire::decode_prefix::<Command>(input) {
        input = &input[used.max(1)..];
        store.apply(store.index().next(), command);
    }
    let mut decoder = image::Decoder::new();
    let is_read = image::Encoder::new(Bytes::new(), store.clone(), 1 << 10).all(|piece| decoder.feed(&piece).is_ok());
    if is_read && let Ok((_, read)) = decoder.finish() {
        assert_eq!(read.index(), store.index());
    }
}

pub(crate) fn command_seeds() -> Vec<Vec<u8>> {
    let put = |key: &'static str, mode| {
        let (key, value) = (Bytes::from_static(key.as_bytes()), Bytes::from_static(b"value"));
        Command::from(Kv::Put { key, value, flags: 7, mode })
    };
    let token = |rules: &str| Token {
        id: "a".into(),
        name: "b".into(),
        kind: Kind::Client,
        rules: rules.into(),
        create_index: Index(0),
        modify_index: Index(0),
        ..Token::default()
    };
    let commands = [
        put("a/b", Mode::Set),
        put("a/c", Mode::Cas(Index(0))),
        Kv::Delete { key: Bytes::from_static(b"a/b"), cas: None }.into(),
        Kv::DeleteTree { prefix: Bytes::from_static(b"a/") }.into(),
        Command::ReapTombstones { up_to: Index(3) },
        Command::Acl(acl::Command::Set(token("key \"a\" { policy = \"read\" }"))),
        // A server must apply every command in its log, even one that the current release would reject.
        Command::Acl(acl::Command::Set(token(&("a ".repeat(20_000) + "{}")))),
        Command::Acl(acl::Command::Destroy { id: "a".into() }),
        Command::EndLockDelays(vec![(Bytes::from_static(b"a"), Index(1))]),
    ];
    let encoded: Vec<Vec<u8>> = commands.iter().map(wire::encode).collect();
    encoded.iter().cloned().chain([encoded.concat()]).collect()
}

/// Fuzzes the snapshot decoder. First decodes the raw input. Then splits the input into parts, wraps each part in a
/// valid chunk, and decodes those chunks.
pub(crate) fn snapshot(input: &[u8]) {
    decode(input);
    let version = image::Encoder::new(Bytes::new(), Store::default(), 1).next().expect("a first piece");
    let mut bytes = Vec::new();
    for (number, payload) in (0_u32..).zip(parts(input)) {
        // The magic bytes and the version.
        let mut piece = version[..12].to_vec();
        piece.extend(number.to_le_bytes());
        piece.extend(u32::try_from(payload.len()).expect("a part is short").to_le_bytes());
        piece.extend(crc32c::crc32c_append(crc32c::crc32c(&piece), payload).to_le_bytes());
        bytes.extend(piece);
        bytes.extend(payload);
    }
    decode(&bytes);
}

fn decode(bytes: &[u8]) {
    let mut decoder = snapshots::Decoder::new();
    if bytes.chunks(100).all(|bytes| decoder.feed(bytes).is_ok()) {
        let _ = decoder.finish();
    }
}

/// Returns sample snapshots. Their stores are built by applying the commands from [`command_seeds`].
pub(crate) fn snapshot_seeds() -> Vec<Vec<u8>> {
    let states = (0..8).map(state);
    states.map(|store| joined(image(store).pieces().map(|piece| piece.slice(PIECE_HEADER_BYTES..)))).collect()
}

fn state(skipped: usize) -> Store {
    let mut store = Store::default();
    store.note_applied(Index(1));
    for (_, seed) in command_seeds().into_iter().take(8).enumerate().filter(|(number, _)| *number != skipped) {
        store.apply(store.index().next(), wire::decode(&seed).expect("a seed is a command"));
    }
    store
}

fn image(store: Store) -> lictor_core::api::snapshot::Image {
    let position = Position { index: store.index(), term: Term(1) };
    let meta = SnapshotMeta { position, configuration: Configuration::default(), configuration_index: Index(0) };
    snapshots::image(&meta, store, 200)
}

/// Fuzzes archive verification. First verifies the raw input. Then wraps the input in a valid archive, as the archived
/// state, and verifies that archive.
pub(crate) fn archive(input: &[u8]) {
    verify(input);
    verify(&valid_archive(input).expect("memory can be written"));
}

fn verify(archive: &[u8]) {
    let _ = archive::verify(archive, LIMIT);
    if consul::is_one(archive) {
        let _ = consul::verify(archive, LIMIT, &std::env::temp_dir());
    }
}

fn valid_archive(state: &[u8]) -> std::io::Result<Vec<u8>> {
    let id = Uuid::nil().to_string();
    let meta = archive::Meta { version: archive::VERSION, id, index: 1, term: 1, size: state.len() as u64 };
    let meta = serde_json::to_vec(&meta)?;
    let sum = |bytes: &[u8]| data_encoding::HEXLOWER.encode(&Sha256::digest(bytes));
    let sums = format!("{}  meta.json\n{}  state.bin\n", sum(meta.as_ref()), sum(state));
    let mut tar = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::none()));
    for (name, content) in [("meta.json", &*meta), ("state.bin", state), ("SHA256SUMS", sums.as_bytes())] {
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        tar.append_data(&mut header, name, content)?;
    }
    let mut packed = tar.into_inner()?;
    packed.flush()?;
    packed.finish()
}

/// Returns three samples: a state in Lictor's format, a complete archive, and the beginning of a state in Consul's
/// format.
pub(crate) fn archive_seeds() -> Vec<Vec<u8>> {
    let state: Vec<u8> = image(state(3)).pieces().flatten().collect();
    let mut whole = Vec::new();
    archive::write(&image(self::state(4)), &mut whole).expect("memory can be written");
    // The state is a MessagePack map with the last index, followed by one KV entry.
    let entry = [&b"\x02\x84\xa3Key\xa1a\xa5Value\xc4\x01v\xabCreateIndex\x05\xabModifyIndex\x06"[..]].concat();
    let consul = [&b"\x82\xa9LastIndex\x09\xa9LastTerm\0\x01"[..], &entry].concat();
    vec![state, whole, consul]
}
