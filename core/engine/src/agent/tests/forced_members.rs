//! Tests of a server that restarts in the middle of a recovery with `peers.json`.

use super::driver::{Driver, config};
use crate::disk::state_file::{self, FOLDER};
use crate::id::{Index, Term};
use crate::identity::{LOG_ID_FILE, LogId, LogIdFile, LogIdentity, LogOrigin};
use crate::io::Input;
use crate::raft::{Configuration, Entry, HardState, MessageKind, Payload, Position};
use crate::recovery::{PEERS, Recovered};

fn members(count: u64) -> Configuration {
    config(count).bootstrap.unwrap()
}

fn entry(index: u64, term: u64, payload: Payload) -> Entry {
    Entry { index: Index(index), term: Term(term), payload }
}

/// Returns the first two entries of a leader that has recovered two of the servers.
fn recovery_in(term: u64) -> Vec<Entry> {
    vec![entry(2, term, Payload::Noop), entry(3, term, Payload::Configuration(members(2)))]
}

/// Starts one of two survivors of five servers in term 3, with these entries after the first.
fn survivor(entries: Vec<Entry>) -> Driver {
    let mut recovered = Recovered { forced: Some(members(2)), ..Recovered::default() };
    recovered.log.hard_state = HardState { term: Term(3), vote: None, commit: Index(1) };
    recovered.log.entries = [vec![entry(1, 1, Payload::Configuration(members(5)))], entries].concat();
    let mut server = Driver::start(config(0), recovered);
    server.files.insert(PEERS.to_owned(), Vec::new());
    server.input(Input::Timeout);
    server
}

/// Delivers the entries that follow the first one in the log of the leader of `term`.
fn append(server: &mut Driver, term: u64, entries: Vec<Entry>, commit: u64) {
    let prev = Position { index: Index(1), term: Term(1) };
    server.hear_raft(2, term, MessageKind::Append { prev, entries, commit: Index(commit) });
    server.settle();
}

#[test]
fn forced_members_outlive_their_truncated_entry() {
    let mut server = survivor(recovery_in(3));
    append(&mut server, 4, vec![entry(2, 2, Payload::Noop)], 2);
    assert_eq!(server.agent.raft().log().last().index, Index(2));
    assert_eq!(**server.agent.raft().membership().latest(), members(2));
    assert!(server.files.contains_key(PEERS));

    append(&mut server, 4, recovery_in(2), 3);
    assert!(!server.files.contains_key(PEERS));
}

#[test]
fn leader_of_the_current_term_completes_the_recovery() {
    for stored in [Vec::new(), recovery_in(3)] {
        let mut server = survivor(stored);
        append(&mut server, 3, recovery_in(3), 2);
        assert!(server.files.contains_key(PEERS));

        let growth = vec![entry(4, 3, Payload::Configuration(members(3)))];
        append(&mut server, 3, [recovery_in(3), growth].concat(), 4);
        assert_eq!(**server.agent.raft().membership().latest(), members(3));
        assert!(!server.files.contains_key(PEERS));
    }
}

#[test]
fn recovery_stays_recorded_only_while_the_peers_file_exists() {
    let name = format!("{FOLDER}{LOG_ID_FILE}");
    let log = Some(LogIdentity { id: LogId(7), origin: LogOrigin::Founded });
    let stored = state_file::seal(&LogIdFile { log, is_on_probation: false, recovered_at: Some(Index(1)) });
    for forced in [Some(members(2)), None] {
        let is_recovering = forced.is_some();
        let mut recovered = Recovered { forced, ..Recovered::default() };
        recovered.log.hard_state = HardState { term: Term(3), vote: None, commit: Index(1) };
        recovered.log.entries = vec![entry(1, 1, Payload::Configuration(members(5)))];
        recovered.files.insert(name.clone(), stored.clone().into());
        let mut server = Driver::start(config(0), recovered);
        server.input(Input::Timeout);

        let file: LogIdFile = state_file::open(&server.files[&name]).unwrap();
        assert_eq!(file.recovered_at.is_some(), is_recovering);
        assert_eq!(file.log.unwrap().id != LogId(7), is_recovering);
    }
}
