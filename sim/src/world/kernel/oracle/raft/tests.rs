//! Tests that the raft watcher detects minimal examples of each violation.

use lictor_core::id::PeerId;
use lictor_core::protocol::Protocol;
use lictor_core::raft::{Configuration, Entry, Message, Payload};

use super::*;
use crate::world::kernel::host::{address, peer};

/// A test log: a base position, the entries after it, and optionally the configuration that the server claims to use.
struct TestLog<'a>(Position, &'a [Entry], Option<(Index, Configuration)>);

impl ReadLog for TestLog<'_> {
    fn base(&self) -> Position {
        self.0
    }

    fn entry(&self, index: Index) -> Option<&Entry> {
        self.1.get(usize::try_from(index.0.checked_sub(self.0.index.0 + 1)?).ok()?)
    }

    fn members(&self) -> Option<(Index, &Configuration)> {
        self.2.as_ref().map(|(at, members)| (*at, members))
    }
}

fn of(entries: &[Entry]) -> TestLog<'_> {
    TestLog(Position::START, entries, None)
}

fn at(index: u64, term: u64) -> Position {
    Position { index: Index(index), term: Term(term) }
}

fn members(of: impl IntoIterator<Item = usize>) -> Configuration {
    Configuration::new(of.into_iter().map(|n| (peer(n), address(n, 0))))
}

fn configuration_entry(index: u64, term: u64, of: impl IntoIterator<Item = usize>) -> Entry {
    Entry { index: Index(index), term: Term(term), payload: Payload::Configuration(members(of)) }
}

fn entry(index: u64, term: u64, text: &'static str) -> Entry {
    let payload = Payload::Command(bytes::Bytes::from_static(text.as_bytes()));
    Entry { index: Index(index), term: Term(term), payload }
}

/// Returns a log that starts with a configuration of three servers. One command follows for each of the given terms.
fn log(terms: &[u64]) -> Vec<Entry> {
    let commands = (2..).zip(terms).map(|(index, term)| entry(index, *term, "x"));
    std::iter::once(configuration_entry(1, 1, 0..3)).chain(commands).collect()
}

fn status(role: &'static str, term: u64, commit: u64, log: &[Entry]) -> Status {
    let last = log.last().map_or(Position::START, Entry::position);
    let (commit, durable) = (Index(commit), last.index);
    Status { role, term: Term(term), vote: None, leader: None, commit, applied: commit, last, durable }
}

fn envelope(from: usize, to: PeerId, term: u64, kind: MessageKind) -> Envelope {
    let body = Body::Raft(Message { term: Term(term), kind });
    Envelope {
        from: peer(from),
        to,
        address: address(from, 0),
        cluster: 0,
        body,
        knows: Protocol::default(),
        reads: Protocol::default(),
    }
}

fn vote(term: u64, to: usize) -> Envelope {
    envelope(0, peer(to), term, MessageKind::VoteReply { granted: true })
}

fn kept(term: u64, vote: Option<usize>, entries: &[Entry]) -> Persisted {
    Persisted { term: Term(term), vote, base: Position::START, entries: entries.to_vec() }
}

/// Makes the server's log durable.
fn persist(watcher: &mut Watcher, server: usize, seq: u64) {
    watcher.writing(server, WriteSeq(seq));
    watcher.wrote(server, WriteSeq(seq));
}

/// Returns a watcher of three servers whose logs hold only the initial configuration.
fn three() -> Watcher {
    let mut watcher = Watcher::new(3);
    let log = log(&[]);
    for server in 0..3 {
        watcher.started(server, &status("follower", 1, 0, &log), &of(&log)).unwrap();
        persist(&mut watcher, server, 1);
    }
    watcher
}

/// Returns a `Watcher` for a three-server cluster. Server 0 is the leader in term 2. It has replicated three entries to
/// server 1 and committed them.
fn led() -> Watcher {
    let mut watcher = three();
    watcher.voted(0, 0, Term(2)).unwrap();
    watcher.voted(1, 0, Term(2)).unwrap();
    let log = log(&[2, 2]);
    watcher.stepped(1, &status("follower", 2, 0, &log), &of(&log)).unwrap();
    watcher.stepped(0, &status("leader", 2, 0, &log), &of(&log)).unwrap();
    persist(&mut watcher, 0, 2);
    persist(&mut watcher, 1, 2);
    assert_eq!(watcher.stepped(0, &status("leader", 2, 3, &log), &of(&log)).unwrap(), 1..4);
    watcher
}

fn detects(outcome: Result<impl std::fmt::Debug, String>, word: &str) {
    let why = outcome.expect_err("this must be noticed");
    assert!(why.contains(word), "{why}");
}

#[test]
fn correct_servers_pass() {
    let mut watcher = led();
    let log = log(&[2, 2]);
    assert_eq!(watcher.stepped(1, &status("follower", 2, 3, &log), &of(&log)).unwrap(), 4..4);
    assert_eq!(watcher.leader(), Some(0));
    assert_eq!(watcher.commit(), Index(3));
    assert_eq!((watcher.members(), watcher.members_index()), (Some(&members(0..3)), Index(1)));
}

#[test]
fn second_vote_after_crash_is_detected() {
    let mut watcher = three();
    watcher.sent(0, &vote(2, 1)).unwrap();
    watcher.sent(0, &vote(2, 1)).unwrap();
    let log = log(&[]);
    watcher.stopped(0, &kept(2, Some(1), &log)).unwrap();
    watcher.started(0, &status("follower", 2, 0, &log), &of(&log)).unwrap();
    detects(watcher.sent(0, &vote(2, 2)), "voted for both n2 and n3");
}

#[test]
fn forgotten_vote_is_detected() {
    let stopped_with = |term, vote| {
        let mut watcher = three();
        watcher.sent(0, &self::vote(3, 1)).unwrap();
        watcher.stopped(0, &kept(term, vote, &log(&[])))
    };
    for (term, vote) in [(2, None), (3, None), (3, Some(2))] {
        detects(stopped_with(term, vote), "lost its term or vote");
    }
    stopped_with(3, Some(1)).unwrap();
}

#[test]
fn second_leader_and_leader_without_votes_are_detected() {
    let mut watcher = led();
    let log = log(&[2, 2]);
    detects(watcher.stepped(1, &status("leader", 2, 0, &log), &of(&log)), "both became leader in term 2");
    let mut watcher = three();
    detects(watcher.stepped(0, &status("leader", 2, 0, &log), &of(&log)), "0 votes but needed 2");
}

#[test]
fn vote_of_non_voter_is_detected() {
    let mut watcher = three();
    watcher.join();
    watcher.voted(0, 0, Term(2)).unwrap();
    watcher.voted(3, 0, Term(2)).unwrap();
    let log = log(&[]);
    detects(watcher.stepped(0, &status("leader", 2, 0, &log), &of(&log)), "1 votes but needed 2");
}

#[test]
fn leader_without_committed_entry_is_detected() {
    let mut watcher = led();
    watcher.voted(2, 2, Term(3)).unwrap();
    watcher.voted(1, 2, Term(3)).unwrap();
    let log = log(&[2]);
    detects(watcher.stepped(2, &status("leader", 3, 0, &log), &of(&log)), "leader completeness");
}

#[test]
fn delayed_leader_does_not_need_entries_from_later_terms() {
    let mut watcher = three();
    for (term, leader) in [(Term(2), 2), (Term(3), 0)] {
        watcher.voted(leader, leader, term).unwrap();
        watcher.voted(1, leader, term).unwrap();
    }
    let (later, late) = (log(&[3]), log(&[2]));
    watcher.stepped(1, &status("follower", 3, 0, &later), &of(&later)).unwrap();
    watcher.stepped(0, &status("leader", 3, 0, &later), &of(&later)).unwrap();
    (0..2).for_each(|server| persist(&mut watcher, server, 2));
    watcher.stepped(0, &status("leader", 3, 2, &later), &of(&later)).unwrap();
    watcher.stepped(2, &status("leader", 2, 0, &late), &of(&late)).unwrap();
}

#[test]
fn only_ends_that_a_server_has_discarded_are_remembered() {
    let long = log(&[1, 1, 1]);
    let grown = || {
        let mut watcher = led();
        watcher.stepped(2, &status("follower", 1, 0, &long), &of(&long)).unwrap();
        watcher
    };

    let short = log(&[2]);
    let mut truncated = grown();
    truncated.stepped(2, &status("follower", 2, 0, &short), &of(&short)).unwrap();
    truncated.stopped(2, &kept(2, None, &short)).unwrap();
    truncated.started(2, &status("follower", 2, 0, &short), &of(&short)).unwrap();
    assert_eq!(truncated.discarded_end(2), at(4, 1));

    let mut replaced = grown();
    let installed = Status { last: at(3, 2), ..status("follower", 2, 3, &[]) };
    replaced.stepped(2, &installed, &TestLog(at(3, 2), &[], None)).unwrap();
    assert_eq!(replaced.discarded_end(2), at(4, 1));

    let mut crashed = grown();
    crashed.stopped(2, &kept(1, None, &long[..2])).unwrap();
    assert_eq!(crashed.discarded_end(2), Position::START);
}

#[test]
fn leader_that_rewrites_its_log_is_detected() {
    let mut watcher = led();
    let log = log(&[2]);
    detects(watcher.stepped(0, &status("leader", 2, 3, &log), &of(&log)), "truncated its own log");
}

#[test]
fn different_entries_at_one_position_are_detected() {
    let mut watcher = led();
    let mut other = log(&[2, 2]);
    other[2] = entry(3, 2, "y");
    detects(watcher.stepped(2, &status("follower", 2, 0, &other), &of(&other)), "log matching");
}

#[test]
fn different_committed_entries_are_detected() {
    let mut watcher = led();
    let other = log(&[2, 3]);
    detects(watcher.stepped(2, &status("follower", 3, 3, &other), &of(&other)), "state machine safety");
}

#[test]
fn committing_old_term_entry_by_counting_is_detected() {
    let mut watcher = three();
    let log = log(&[2, 2]);
    watcher.stepped(1, &status("follower", 3, 0, &log), &of(&log)).unwrap();
    watcher.voted(0, 0, Term(3)).unwrap();
    watcher.voted(1, 0, Term(3)).unwrap();
    watcher.stepped(0, &status("leader", 3, 0, &log), &of(&log)).unwrap();
    detects(watcher.stepped(0, &status("leader", 3, 3, &log), &of(&log)), "by counting");
}

#[test]
fn commit_without_durable_majority_is_detected() {
    let mut watcher = three();
    // Add a non-voter that has every entry on its disk.
    watcher.join();
    watcher.voted(0, 0, Term(2)).unwrap();
    watcher.voted(1, 0, Term(2)).unwrap();
    let log = log(&[2]);
    for server in [0, 1, 3] {
        let role = if server == 0 { "leader" } else { "follower" };
        watcher.stepped(server, &status(role, 2, 0, &log), &of(&log)).unwrap();
    }
    persist(&mut watcher, 0, 2);
    persist(&mut watcher, 3, 2);
    detects(watcher.stepped(0, &status("leader", 2, 2, &log), &of(&log)), "on the disks of only 1 of");
}

#[test]
fn lost_committed_entry_is_detected() {
    let mut watcher = led();
    detects(watcher.stopped(1, &kept(2, Some(0), &log(&[2]))), "durability");
}

#[test]
fn losing_both_copies_of_committed_entry_is_detected() {
    let mut watcher = led();
    watcher.lose(0).unwrap();
    // Server 1 still has the entry, and no leader can be elected without its vote.
    let log = log(&[2, 2]);
    watcher.stopped(1, &kept(2, Some(0), &log)).unwrap();
    detects(watcher.stopped(1, &kept(2, Some(0), &log[..2])), "durability");
}

#[test]
fn acknowledgement_before_sync_is_detected() {
    let mut watcher = three();
    let log = log(&[2, 2]);
    watcher.stepped(1, &status("follower", 2, 0, &log), &of(&log)).unwrap();
    watcher.writing(1, WriteSeq(2));
    let confirmed = envelope(1, peer(0), 2, MessageKind::Appended { matched: Index(3) });
    detects(watcher.sent(1, &confirmed), "durable only up to index 1");
    watcher.wrote(1, WriteSeq(2));
    watcher.sent(1, &confirmed).unwrap();
}

#[test]
fn decreasing_term_or_commit_is_detected() {
    let mut watcher = led();
    let log = log(&[2, 2]);
    detects(watcher.stepped(0, &status("leader", 2, 2, &log), &of(&log)), "commit index of n1 decreased");
    detects(watcher.stepped(0, &status("follower", 0, 3, &log), &of(&log)), "term of n1 decreased");
}

#[test]
fn different_final_logs_are_detected() {
    let watcher = led();
    detects(watcher.all_agree(), "differ");
}

#[test]
fn log_compaction_is_mirrored() {
    let mut watcher = led();
    let log = log(&[2, 2]);
    // A server's own snapshot keeps the later entries.
    watcher.stepped(0, &status("leader", 2, 3, &log), &TestLog(at(2, 2), &log[2..], None)).unwrap();
    assert_eq!((watcher.compactions, watcher.installs), (1, 0));
    // A snapshot from another server replaces a shorter log.
    let at_end = Status { last: at(3, 2), ..status("follower", 2, 3, &[]) };
    watcher.stepped(2, &at_end, &TestLog(at(3, 2), &[], Some((Index(1), members(0..3))))).unwrap();
    assert_eq!((watcher.compactions, watcher.installs), (1, 1));
    let kept = Persisted { term: Term(2), vote: None, base: at(3, 2), entries: Vec::new() };
    watcher.stopped(2, &kept).unwrap();
    watcher.started(2, &at_end, &TestLog(at(3, 2), &[], None)).unwrap();
    watcher.all_agree().unwrap_err();
}

#[test]
fn snapshot_of_uncommitted_entries_is_detected() {
    let too_far = TestLog(at(4, 2), &[], None);
    detects(led().stepped(2, &Status { last: at(4, 2), ..status("follower", 2, 4, &[]) }, &too_far), "but only 3");
    let other = TestLog(at(3, 1), &[], None);
    detects(led().stepped(2, &Status { last: at(3, 1), ..status("follower", 2, 3, &[]) }, &other), "is from term 2");
    detects(
        led().stopped(2, &Persisted { term: Term(2), vote: None, base: at(3, 1), entries: Vec::new() }),
        "is from term 2",
    );
}

#[test]
fn older_snapshot_over_newer_state_is_detected() {
    let mut watcher = led();
    let log = log(&[2, 2]);
    watcher.stepped(1, &status("follower", 2, 3, &log), &TestLog(at(3, 2), &[], None)).unwrap();
    let back = TestLog(at(2, 2), &log[2..], None);
    detects(watcher.stepped(1, &status("follower", 2, 3, &log), &back), "changed from 3 to 2");
}

#[test]
fn configuration_missing_from_snapshot_is_detected() {
    let mut watcher = led();
    let at_end = Status { last: at(3, 2), ..status("follower", 2, 3, &[]) };
    let forgets = TestLog(at(3, 2), &[], Some((Index(0), members([]))));
    detects(watcher.stepped(2, &at_end, &forgets), "uses the configuration from entry 0");
}

/// Makes `watcher` check a step in which the leader appends the configuration entry `by`. `commit` is the leader's
/// commit index. Create the watcher with [`led`].
fn changes(watcher: &mut Watcher, by: Entry, commit: u64) -> Result<std::ops::Range<u64>, String> {
    let mut log = log(&[2, 2]);
    log.push(by);
    watcher.stepped(0, &status("leader", 2, commit, &log), &of(&log))
}

#[test]
fn membership_changes_one_voter_at_a_time() {
    changes(&mut led(), configuration_entry(4, 2, 0..4), 3).unwrap();
    changes(&mut led(), configuration_entry(4, 2, 0..2), 3).unwrap();
    detects(changes(&mut led(), configuration_entry(4, 2, 0..5), 3), "changes 2 voters at once");
    detects(changes(&mut led(), configuration_entry(4, 2, [0, 1, 3]), 3), "changes 2 voters at once");
    detects(changes(&mut led(), configuration_entry(4, 2, []), 3), "without voters");
}

#[test]
fn forced_configuration_may_be_active_before_it_is_in_any_log() {
    let mut watcher = led();
    watcher.force(members([1]));
    assert!(watcher.all_in_force().any(|in_force| *in_force == members([1])));
}

#[test]
fn overlapping_membership_changes_are_detected() {
    let mut watcher = led();
    let mut log = log(&[2, 2]);
    log.push(configuration_entry(4, 2, 0..4));
    watcher.stepped(0, &status("leader", 2, 3, &log), &of(&log)).unwrap();
    log.push(configuration_entry(5, 2, 0..5));
    detects(watcher.stepped(0, &status("leader", 2, 3, &log), &of(&log)), "(entry 4) was committed");
}

#[test]
fn membership_change_before_commit_in_term_is_detected() {
    let mut watcher = led();
    let mut log = log(&[2, 2]);
    watcher.voted(0, 1, Term(3)).unwrap();
    watcher.voted(1, 1, Term(3)).unwrap();
    watcher.stepped(1, &status("leader", 3, 3, &log), &of(&log)).unwrap();
    log.push(configuration_entry(4, 3, 0..4));
    detects(
        watcher.stepped(1, &status("leader", 3, 3, &log), &of(&log)),
        "before committing an entry from its own term",
    );
}
