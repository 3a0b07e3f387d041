//! Tests of recovery. For any set of files, a server either recovers its previous state or fails with an explanation.

use std::convert::Infallible;

use bytes::Bytes;
use lictor_core::file::FileOp;
use lictor_core::id::{Index, PeerId, Term};
use lictor_core::protocol::Protocol;
use lictor_core::raft::{Configuration, Entry, HardState, Payload, Position, SnapshotMeta};
use lictor_core::recovery::{Failure, PEERS, PEERS_INFO, Recovered};
use lictor_core::snapshot::{self, Encoder};
use lictor_core::store::kv::{Command as Kv, Mode};
use lictor_core::store::{Command, Store};
use lictor_core::wal::{self, Options, Writer, segment_name};
use lictor_core::wire;
use proptest::prelude::*;

use super::files::Files;

type Failed = Failure<Infallible>;

impl Files {
    fn put(&mut self, name: &str, text: &str) {
        self.0.insert(name.to_owned(), text.as_bytes().to_vec());
    }

    /// Asserts that recovery rejects these files and leaves them unchanged. Returns the error.
    fn refusal(&mut self) -> String {
        let before = self.clone();
        let refusal = self.recover().expect_err("it must be refused").to_string();
        assert_eq!(self, &before);
        refusal
    }

    fn flip_bit(&mut self, name: &str) {
        let content = self.0.get_mut(name).unwrap();
        let middle = content.len() / 2;
        content[middle] ^= 1;
    }
}

/// A simulated server that writes its log and snapshots to in-memory files.
struct Server {
    disk: Files,
    writer: Writer,
    store: Store,
    last: Position,
    members: Configuration,
    snapshots: Vec<Position>,
}

impl Server {
    fn new() -> Self {
        let members = cluster(3);
        let writer = Writer::with_options(&wal::Recovered::default(), options());
        let mut server = Self {
            disk: Files::default(),
            writer,
            store: Store::default(),
            last: Position::START,
            members: members.clone(),
            snapshots: Vec::new(),
        };
        server.append(Payload::Configuration(members));
        server
    }

    fn append(&mut self, payload: Payload) {
        self.append_with_commit(payload, self.last.index.next());
    }

    fn append_with_commit(&mut self, payload: Payload, commit: Index) {
        let index = self.last.index.next();
        match &payload {
            Payload::Command(bytes) => drop(self.store.apply(index, Command::decode(bytes, Protocol::NEWEST).unwrap())),
            _ => self.store.note_applied(index),
        }
        self.last = Position { index, term: Term(1) };
        let entry = Entry { index, term: Term(1), payload };
        let hard_state = HardState { term: Term(1), vote: None, commit };
        let write = self.writer.write(self.writer.last_seq(), Some(hard_state), None, &[entry]);
        self.disk.apply_log_ops(&write.ops);
    }

    fn puts(&mut self, count: usize) {
        for n in 0..count {
            let index = self.last.index.next();
            let (key, value) = (Bytes::from(format!("key {}", index.0 % 7)), Bytes::from(vec![n as u8 + 1; 150]));
            let command = Command::Kv(Kv::Put { key, value, flags: index.0, mode: Mode::Set });
            self.append(Payload::Command(wire::encode(&command).into()));
        }
    }

    /// Takes a snapshot, and compacts the log up to the previous snapshot.
    fn snapshot(&mut self) -> Position {
        let position = self.last;
        self.disk.0.insert(snapshot::file_name(position), file_of(&self.store, position, &self.members));
        if let Some(older) = self.snapshots.last() {
            let removals = self.writer.discard(older.index);
            self.disk.apply_log_ops(&removals);
        }
        self.snapshots.push(position);
        position
    }

    /// Installs a snapshot from the leader that is far ahead of this server's log. If `is_noted` is false, only the
    /// snapshot file is written, as if the power failed before the log recorded the snapshot.
    fn install(&mut self, is_noted: bool) -> Position {
        let position = Position { index: Index(self.last.index.0 + 100), term: Term(2) };
        self.store.note_applied(position.index);
        self.disk.0.insert(snapshot::file_name(position), file_of(&self.store, position, &self.members));
        self.last = position;
        if is_noted {
            let hard_state = HardState { term: Term(2), vote: None, commit: position.index };
            let write = self.writer.write(self.writer.last_seq(), Some(hard_state), Some(position), &[]);
            self.disk.apply_log_ops(&write.ops);
        }
        position
    }

    fn check(&self, recovered: &Recovered) {
        assert_eq!(state_of(recovered), (self.store.clone(), self.last));
    }
}

fn options() -> Options {
    Options { segment_bytes: 1200, ..Options::default() }
}

fn cluster(servers: u64) -> Configuration {
    Configuration::new((1..=servers).map(|n| (PeerId::numbered(n), format!("10.1.0.{n}:8300").parse().unwrap())))
}

fn file_of(store: &Store, position: Position, members: &Configuration) -> Vec<u8> {
    let meta = SnapshotMeta { position, configuration: members.clone(), configuration_index: Index(1) };
    Encoder::new(&meta, store.clone(), 300).flat_map(|piece| piece.to_vec()).collect()
}

/// Applies the recovered log entries to the recovered snapshot. Returns the resulting store and the last log position.
fn state_of(recovered: &Recovered) -> (Store, Position) {
    let mut store = recovered.snapshot.as_ref().map_or_default(|snapshot| snapshot.store.clone());
    let mut last = recovered.snapshot.as_ref().map_or(Position::START, |snapshot| snapshot.meta.position);
    assert_eq!(recovered.log.base, last, "the log starts at the snapshot's position");
    for entry in &recovered.log.entries {
        assert_eq!(entry.index, last.index.next());
        match &entry.payload {
            Payload::Command(bytes) => {
                drop(store.apply(entry.index, Command::decode(bytes, Protocol::NEWEST).unwrap()));
            }
            _ => store.note_applied(entry.index),
        }
        last = entry.position();
    }
    (store, last)
}

/// Returns a server that has taken three snapshots. Its log begins at the second snapshot.
fn long_lived() -> Server {
    let mut server = Server::new();
    for _ in 0..3 {
        server.puts(17);
        server.snapshot();
    }
    server.puts(9);
    server
}

#[test]
fn empty_directory_is_a_new_server() {
    let recovered = Files::default().recover().unwrap();
    assert!(recovered.snapshot.is_none() && recovered.repairs.is_empty() && recovered.warnings.is_empty());
    assert_eq!(recovered.log.base, Position::START);
}

#[test]
fn state_is_newest_snapshot_plus_log() {
    let mut server = long_lived();
    server.disk.put(snapshot::UNFINISHED, "half");
    server.disk.put(snapshot::RECEIVED, "half");
    server.disk.put("raft/notes.txt", "mine");
    server.disk.put(PEERS_INFO, "read me");
    assert!(!server.disk.0.contains_key(&segment_name(1)), "compaction removed the first segment");
    let recovered = server.disk.recover().unwrap();
    server.check(&recovered);
    assert_eq!(recovered.log.hard_state.commit, server.last.index);
    let [first, second, third] = server.snapshots[..] else { panic!("three") };
    let sizes = [third, second].map(|position| (position, server.disk.0[&snapshot::file_name(position)].len() as u64));
    assert_eq!(recovered.kept, sizes);
    assert_eq!(recovered.warnings, ["ignoring raft/notes.txt: it is not a file that this server uses"]);
    let removed: Vec<_> = recovered.repairs.iter().skip(recovered.log.repairs.len()).map(FileOp::file).collect();
    assert_eq!(removed, [snapshot::UNFINISHED, snapshot::RECEIVED, &snapshot::file_name(first)]);
    assert_eq!(recovered.repairs[..recovered.log.repairs.len()], recovered.log.repairs);

    server.disk.apply_log_ops(&recovered.repairs);
    let again = server.disk.recover().unwrap();
    server.check(&again);
    assert_eq!(again.repairs, again.log.repairs, "only log repairs remain");
    assert!(server.disk.0.contains_key("raft/notes.txt") && server.disk.0.contains_key(PEERS_INFO));
}

#[test]
fn damaged_snapshot_falls_back_to_the_older_one() {
    let mut server = long_lived();
    let [first, second, third] = server.snapshots[..] else { panic!("three") };
    server.disk.flip_bit(&snapshot::file_name(third));
    let recovered = server.disk.recover().unwrap();
    server.check(&recovered);
    assert_eq!(recovered.kept.iter().map(|(position, _)| *position).collect::<Vec<_>>(), [second, first]);
    let warning = &recovered.warnings[0];
    for part in [&snapshot::file_name(third), "is damaged", &snapshot::file_name(second), "nothing is lost"] {
        assert!(warning.contains(part), "{part:?} is not in {warning:?}");
    }
    server.disk.apply_log_ops(&recovered.repairs);
    let again = server.disk.recover().unwrap();
    server.check(&again);
    assert!(again.warnings.is_empty(), "{:?}", again.warnings);

    server.disk.flip_bit(&snapshot::file_name(second));
    let refusal = server.disk.refusal();
    for part in
        [&snapshot::file_name(second), "is damaged", "Nothing was changed", "move the whole data directory away"]
    {
        assert!(refusal.contains(part), "{part:?} is not in {refusal:?}");
    }
}

#[test]
fn damaged_installed_snapshot_is_refused() {
    for is_noted in [true, false] {
        let mut server = long_lived();
        let installed = server.install(is_noted);
        let recovered = server.disk.recover().unwrap();
        server.check(&recovered);
        assert_eq!(recovered.log.needs_base, !is_noted);
        assert_eq!(recovered.log.hard_state.term, Term(2));

        let mut damaged = server.disk.clone();
        damaged.flip_bit(&snapshot::file_name(installed));
        let refused = damaged.recover().expect_err("what was acknowledged is gone");
        assert!(matches!(&refused, Failure::SnapshotDamaged { file, .. } if *file == snapshot::file_name(installed)));
    }
    let mut server = long_lived();
    let installed = server.install(true);
    server.disk.0.remove(&snapshot::file_name(installed));
    let refusal = server.disk.refusal();
    let name = snapshot::file_name(installed);
    assert!(refusal.starts_with(&format!("snapshot {name}, which the log depends on, is missing")), "{refusal}");
}

#[test]
fn renamed_snapshot_is_ignored() {
    let mut server = long_lived();
    let [_, second, third] = server.snapshots[..] else { panic!("three") };
    let content = server.disk.0[&snapshot::file_name(second)].clone();
    server.disk.0.insert(snapshot::file_name(third), content);
    let recovered = server.disk.recover().unwrap();
    server.check(&recovered);
    assert!(recovered.warnings[0].contains("file name is wrong"), "{:?}", recovered.warnings);
}

#[test]
fn lost_file_never_changes_the_state() {
    let server = long_lived();
    let last = server.disk.0.keys().rfind(|name| wal::segment_number(name).is_some()).unwrap();
    for lost in server.disk.0.keys().filter(|name| *name != last) {
        let mut disk = server.disk.clone();
        disk.0.remove(lost);
        if let Ok(recovered) = disk.recover() {
            server.check(&recovered);
        }
    }
}

/// Recovers a server whose `raft/peers.json` contains this text.
fn with_peers(text: &str) -> Result<Recovered, Failed> {
    let mut server = long_lived();
    server.disk.put(PEERS, text);
    server.disk.recover()
}

#[test]
fn peers_file_forces_the_members() {
    let one = with_peers(r#"["10.1.0.2:8300"]"#).unwrap();
    let second = (PeerId::numbered(2), "10.1.0.2:8300".parse().unwrap());
    assert_eq!(one.forced, Some(Configuration::new([second])));
    assert_eq!(
        one.warnings,
        ["raft/peers.json: the cluster's members are now 1 server (10.1.0.2:8300), instead of 3 servers \
          (10.1.0.1:8300, 10.1.0.2:8300, 10.1.0.3:8300). The file is removed once the new membership is committed"]
    );
    assert!(one.repairs.iter().all(|op| op.file() != PEERS), "not before it is committed");

    let ids = with_peers(
        r#"[{"id": "adf4238a-882b-9ddc-4a9d-5b6758e4159e", "address": "10.9.0.1:8300", "non_voter": false, "x": 1},
            {"id": "00000000-0000-0000-0000-000000000002", "address": "10.9.0.2:8300", "non_voter": true}]"#,
    )
    .unwrap();
    let forced = ids.forced.unwrap();
    assert_eq!((forced.servers.len(), forced.voter_count()), (2, 1));
    assert_eq!(forced.address(PeerId::numbered(2)), Some("10.9.0.2:8300".parse().unwrap()));
    assert!(ids.warnings[0].contains("10.9.0.2:8300 as non-voter"), "{:?}", ids.warnings);
}

#[test]
fn peers_file_is_removed_once_applied() {
    let done = with_peers(r#"["10.1.0.3:8300", "10.1.0.1:8300", "10.1.0.2:8300"]"#).unwrap();
    assert_eq!(done.forced, None);
    assert_eq!(done.repairs.last(), Some(&FileOp::Remove { file: PEERS.to_owned() }));

    // The log's configuration is newer than the snapshot's.
    let mut server = long_lived();
    server.append(Payload::Configuration(cluster(1)));
    server.disk.put(PEERS, r#"["10.1.0.1:8300"]"#);
    let done = server.disk.recover().unwrap();
    assert_eq!((done.forced.as_ref(), done.configuration()), (None, Some(&cluster(1))));
    server.disk.put(PEERS, r#"["10.1.0.2:8300"]"#);
    assert!(server.disk.refusal().contains("no server is known at 10.1.0.2:8300"));
}

#[test]
fn peers_file_stays_while_another_leader_may_truncate_its_members() {
    for (servers, list) in [(1, r#"["10.1.0.1:8300"]"#), (2, r#"["10.1.0.1:8300", "10.1.0.2:8300"]"#)] {
        let mut server = long_lived();
        server.append_with_commit(Payload::Configuration(cluster(servers)), server.last.index);
        server.disk.put(PEERS, list);
        let recovered = server.disk.recover().unwrap();
        let stays = servers > 1;
        assert_eq!(recovered.forced, stays.then(|| cluster(servers)));
        assert_eq!(recovered.repairs.iter().all(|op| op.file() != PEERS), stays);
    }
}

#[test]
fn invalid_peers_file_is_refused() {
    let id = "adf4238a-882b-9ddc-4a9d-5b6758e4159e";
    let cases = [
        ("", "invalid JSON"),
        ("{\"a\": 1}", "expected a list"),
        ("[1]", "server 1 of 1: expected an address"),
        ("[]", "the list has no voter"),
        (r#"["10.1.0.1:8300", "10.1.0.1"]"#, "server 2 of 2: \"10.1.0.1\" is not an address with a port"),
        (r#"["10.1.0.1:0"]"#, "is not an address with a port"),
        (r#"["10.7.0.1:8300"]"#, "is known at 10.7.0.1:8300 (known addresses: 10.1.0.1:8300, 10.1.0.2:8300, "),
        (r#"["10.7.0.1:8300"]"#, "use the format with IDs"),
        (r#"["10.1.0.1:8300", "10.1.0.1:8300"]"#, "the address 10.1.0.1:8300 is listed twice"),
        (r#"[{"address": "10.1.0.1:8300"}]"#, "\"id\" is missing"),
        (r#"[{"id": 7, "address": "10.1.0.1:8300"}]"#, "\"id\" must be a string"),
        (r#"[{"id": "n1", "address": "10.1.0.1:8300"}]"#, "\"n1\" is not a valid server ID"),
        (r#"[{"id": "ID"}]"#, "\"address\" is missing"),
        (r#"[{"id": "ID", "address": "here"}]"#, "\"here\" is not an address"),
        (r#"[{"id": "ID", "address": "10.1.0.1:8300", "non_voter": 1}]"#, "\"non_voter\" must be true or false"),
        (r#"[{"id": "ID", "address": "10.1.0.1:8300", "non_voter": true}]"#, "the list has no voter"),
        (r#"[{"id": "ID", "address": "10.1.0.1:8300"}, {"id": "ID", "address": "10.1.0.2:8300"}]"#, "is listed twice"),
    ];
    for (text, expected) in cases {
        let refused = with_peers(&text.replace("ID", id)).expect_err(text).to_string();
        assert!(refused.starts_with("raft/peers.json: "), "{refused}");
        assert!(refused.contains(expected), "{text}: {expected:?} is not in {refused:?}");
        assert!(refused.contains("Nothing was changed"), "{refused}");
    }
    let long = format!("[{}\"10.1.0.1:8300\"]", " ".repeat(2 << 20));
    assert!(with_peers(&long).expect_err("too long").to_string().contains("exceeds the limit"));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: lictor_test_require::sweep(3, 12), ..ProptestConfig::default() })]

    /// A flipped bit in any byte of any file is either detected or has no effect. The short form samples the bytes.
    #[test]
    fn flipped_bit_never_changes_the_state(
        steps in prop::collection::vec((1..14_usize, 0..5_u8), 2..6),
        bit in 0..8_u32,
    ) {
        let mut server = Server::new();
        for (puts, then) in steps {
            match then {
                0 => drop(server.install(true)),
                1..=3 => drop(server.snapshot()),
                _ => {}
            }
            if server.last.term == Term(1) {
                server.puts(puts);
            }
        }
        server.check(&server.disk.clone().recover().unwrap());
        let names: Vec<_> = server.disk.0.keys().cloned().collect();
        for name in names {
            for at in (0..server.disk.0[&name].len()).step_by(lictor_test_require::sweep(11, 1)) {
                let mut disk = server.disk.clone();
                disk.0.get_mut(&name).unwrap()[at] ^= 1 << bit;
                if let Ok(recovered) = disk.recover() {
                    prop_assert_eq!(state_of(&recovered), (server.store.clone(), server.last), "{}:{}", &name, at);
                }
            }
        }
    }
}
