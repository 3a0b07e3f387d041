//! Unit tests for cases that the golden scripts cannot express. They cover intermediate states, and messages that a
//! correct peer never sends.

mod probation;

use super::*;
use lictor_base::time::Duration;

const MS: Duration = Duration::from_millis(1);

fn peer(n: u64) -> PeerId {
    PeerId::numbered(n)
}

fn members(ids: &[u64]) -> Configuration {
    let voter = |n: &u64| (peer(*n), std::net::SocketAddr::from(([127, 0, 0, 1], 8300 + u16::try_from(*n).unwrap())));
    Configuration::new(ids.iter().map(voter))
}

fn entry(index: u64, term: u64, payload: Payload) -> Entry {
    Entry { index: Index(index), term: Term(term), payload }
}

fn position(index: u64, term: u64) -> Position {
    Position { index: Index(index), term: Term(term) }
}

fn message(term: u64, kind: MessageKind) -> Message {
    Message { term: Term(term), kind }
}

/// Returns server `n1` in term 5, with `ids` as the voters. Its log has entry 1 from term 1 and entry 2 from term 3.
fn server(ids: &[u64]) -> Raft {
    let start = InitialState {
        hard_state: HardState { term: Term(5), ..HardState::default() },
        snapshot: None,
        entries: vec![entry(1, 1, Payload::Configuration(members(ids))), entry(2, 3, Payload::Noop)],
        last_seq: WriteSeq(1),
        bootstrap: None,
        forced: None,
    };
    Raft::new(peer(1), Options::default(), Rng::seeded(1), start, Instant::ZERO)
}

/// Polls `raft` and reports each of its writes as durable, until nothing is left to write. Returns the outgoing
/// messages.
fn settle(raft: &mut Raft) -> Vec<(PeerId, Message)> {
    let mut messages = Vec::new();
    loop {
        let seq = raft.stable.persisted_seq().next();
        let written = raft.poll_ready(seq).write.is_some();
        messages.extend(std::iter::from_fn(|| raft.poll_message()));
        if !written {
            return messages;
        }
        raft.handle_persisted(raft.now(), seq);
    }
}

/// Elects `raft` as the leader of term 6 with the vote of `n2`, and returns the current time.
fn elect(raft: &mut Raft) -> Instant {
    let now = raft.poll_timeout().unwrap();
    raft.handle_timeout(now);
    raft.handle_message(now, peer(2), message(6, MessageKind::PreVoteReply { granted: true }));
    settle(raft);
    raft.handle_message(now, peer(2), message(6, MessageKind::VoteReply { granted: true }));
    settle(raft);
    assert!(raft.is_leader());
    now
}

/// Checks that a server ignores a second leader in the same term instead of crashing. A second leader is possible only
/// if other servers have lost their disks.
#[test]
fn second_leader_of_a_term_is_ignored() {
    let leader_messages = |term| {
        let piece =
            Piece { transfer: 1, snapshot: position(9, term), number: 0, last: true, bytes: bytes::Bytes::new() };
        let entries = vec![entry(3, term, Payload::Noop)];
        [
            message(term, MessageKind::Heartbeat { commit: Index(9), round: lictor_base::id::Round(1) }),
            message(term, MessageKind::Append { prev: position(2, 3), entries, commit: Index(3) }),
            message(term, MessageKind::Piece(piece)),
        ]
    };
    let mut leader = server(&[1, 2, 3]);
    let now = elect(&mut leader);
    let mut follower = server(&[1, 2, 3]);
    follower.handle_message(
        now,
        peer(2),
        message(6, MessageKind::Heartbeat { commit: Index(0), round: lictor_base::id::Round(1) }),
    );
    for raft in [&mut leader, &mut follower] {
        settle(raft);
        let before = raft.status();
        for message in leader_messages(6) {
            raft.handle_message(now, peer(3), message.clone());
            raft.handle_message(now, peer(1), message);
        }
        assert_eq!((raft.status(), settle(raft).len(), raft.take_pieces().len()), (before, 0, 0));
    }
}

/// Sends messages with boundary values in their numeric fields.
#[test]
fn extreme_numbers_never_panic() {
    let far = position(u64::MAX, 6);
    let kinds = [
        MessageKind::Append { prev: far, entries: vec![entry(u64::MAX, 6, Payload::Noop)], commit: far.index },
        MessageKind::Append { prev: position(2, 3), entries: Vec::new(), commit: far.index },
        MessageKind::Heartbeat { commit: far.index, round: lictor_base::id::Round(u64::MAX) },
        MessageKind::Appended { matched: far.index },
        MessageKind::Rejected { prev: far.index, hint: far },
        MessageKind::Rejected { prev: Index(0), hint: position(u64::MAX, 0) },
        MessageKind::HeartbeatReply { round: lictor_base::id::Round(u64::MAX), hampered: false },
        MessageKind::PieceReply { transfer: u64::MAX, next: u32::MAX, missing: Some(u32::MAX) },
        MessageKind::Piece(Piece {
            transfer: u64::MAX,
            snapshot: far,
            number: u32::MAX,
            last: true,
            bytes: bytes::Bytes::new(),
        }),
        MessageKind::Vote { last: far, transfer: true },
        MessageKind::PreVote { last: far },
        MessageKind::TimeoutNow,
    ];
    for kind in kinds {
        for term in [0, 6, u64::MAX] {
            for is_leader in [false, true] {
                let mut raft = server(&[1, 2, 3]);
                let now = if is_leader { elect(&mut raft) } else { Instant::ZERO };
                for from in [2, 3, 9] {
                    raft.handle_message(now, peer(from), message(term, kind.clone()));
                    settle(&mut raft);
                }
                raft.handle_timeout(now + 5000 * MS);
                settle(&mut raft);
                assert!(raft.log().commit() <= raft.log().last().index);
            }
        }
    }
}

/// Checks that a deposed leader refuses to vote for one election timeout, counted from the start of its lease. The
/// lease relies on a quorum that includes the leader itself. The leader must therefore keep refusing even after it
/// learns of a higher term.
#[test]
fn deposed_leader_observes_its_own_vote_block() {
    let mut raft = server(&[1, 2, 3]);
    let start = elect(&mut raft);
    raft.handle_message(
        start + 10 * MS,
        peer(2),
        message(6, MessageKind::HeartbeatReply { round: lictor_base::id::Round(1), hampered: false }),
    );
    raft.handle_message(start + 20 * MS, peer(3), message(7, MessageKind::VoteReply { granted: false }));
    assert_eq!((raft.status().role, raft.status().term), ("follower", Term(7)));
    let mut ask = |at| {
        raft.handle_message(at, peer(3), message(8, MessageKind::Vote { last: position(9, 7), transfer: false }));
        raft.status().vote
    };
    let timeout = Options::default().election_timeout;
    assert_eq!(ask(start + timeout - MS), None);
    assert_eq!(ask(start + timeout), Some(peer(3)));
}

/// Checks that the leader does not transfer leadership to a lagging follower. The transfer could time out before that
/// follower catches up, and every retry would choose the same follower.
#[test]
fn unfit_leader_hands_over_to_the_most_up_to_date_follower() {
    let mut raft = server(&[1, 2, 3]);
    let now = elect(&mut raft);
    let last = raft.log().last().index;
    for (from, matched) in [(2, Index(2)), (3, last)] {
        raft.handle_message(now, peer(from), message(6, MessageKind::Appended { matched }));
        let round = lictor_base::id::Round(1);
        raft.handle_message(now, peer(from), message(6, MessageKind::HeartbeatReply { round, hampered: false }));
    }
    assert_eq!(raft.transfer_if_unfit_to_lead(), None);
    raft.set_unfit_to_lead(true);
    assert_eq!(raft.transfer_if_unfit_to_lead(), Some(peer(3)));
    assert!(settle(&mut raft).contains(&(peer(3), message(6, MessageKind::TimeoutNow))));
}

/// Installing a snapshot ends a candidacy. The candidate requested its votes with a different configuration and log, so
/// those votes must not be combined with new votes.
#[test]
fn installed_snapshot_ends_a_candidacy() {
    let mut raft = server(&[1, 2, 3, 4, 5]);
    let now = raft.poll_timeout().unwrap();
    raft.handle_timeout(now);
    raft.handle_message(now, peer(5), message(6, MessageKind::PreVoteReply { granted: true }));
    raft.handle_message(now, peer(4), message(6, MessageKind::PreVoteReply { granted: true }));
    settle(&mut raft);
    raft.handle_message(now, peer(5), message(6, MessageKind::VoteReply { granted: true }));
    assert_eq!(raft.status().role, "candidate");
    let configuration = members(&[2, 3, 4]);
    let meta = SnapshotMeta { position: position(7, 5), configuration, configuration_index: Index(6) };
    assert!(raft.install(&meta));
    raft.handle_message(now, peer(4), message(6, MessageKind::VoteReply { granted: true }));
    settle(&mut raft);
    assert_eq!((raft.status().role, raft.log().last()), ("follower", position(7, 5)));
}

/// A snapshot covers the applied entries, which may be fewer than the committed entries.
#[test]
fn snapshot_records_the_configuration_at_the_applied_index() {
    let mut raft = server(&[1, 2, 3]);
    let later = members(&[1, 2]);
    let entries = vec![entry(3, 5, Payload::Configuration(later.clone()))];
    let now = Instant::ZERO;
    raft.handle_message(
        now,
        peer(2),
        message(5, MessageKind::Append { prev: position(2, 3), entries, commit: Index(3) }),
    );
    raft.poll_committed();
    raft.poll_committed();
    let meta = raft.snapshot_meta();
    assert_eq!((meta.position, meta.configuration_index), (position(2, 3), Index(1)));
    assert_eq!(meta.configuration, members(&[1, 2, 3]));
    raft.poll_committed();
    assert_eq!(raft.snapshot_meta().configuration, later);
}

/// Returns a message that carries a snapshot chunk.
fn piece(term: u64, snapshot: Position) -> Message {
    message(
        term,
        MessageKind::Piece(Piece { transfer: 1, snapshot, number: 0, last: false, bytes: bytes::Bytes::new() }),
    )
}

#[test]
fn older_snapshot_does_not_replace_the_log() {
    let mut raft = server(&[1, 2, 3]);
    let entries = vec![entry(3, 6, Payload::Noop)];
    let append = MessageKind::Append { prev: position(2, 3), entries, commit: Index(3) };
    raft.handle_message(Instant::ZERO, peer(2), message(6, append));
    settle(&mut raft);
    let meta = |at| SnapshotMeta { position: at, configuration: members(&[1, 2, 3]), configuration_index: Index(1) };
    assert!(!raft.install(&meta(position(2, 3))) && !raft.install(&meta(position(3, 6))));
    assert_eq!(raft.log().last(), position(3, 6));
    assert!(raft.install(&meta(position(9, 6))));
}

#[test]
fn snapshot_chunks_are_dropped_when_the_term_changes() {
    let mut raft = server(&[1, 2, 3]);
    let heartbeat = || MessageKind::Heartbeat { commit: Index(0), round: lictor_base::id::Round(1) };
    for (term, pieces) in [(6, 1), (7, 0)] {
        raft.handle_message(Instant::ZERO, peer(2), message(6, heartbeat()));
        raft.handle_message(Instant::ZERO, peer(2), piece(6, position(9, 6)));
        raft.handle_message(Instant::ZERO, peer(3), message(term, heartbeat()));
        assert_eq!(raft.take_pieces().len(), pieces, "chunks from term 6 that remain in term {term}");
    }
}

#[test]
fn election_timer_waits_for_the_vote_and_backs_off() {
    let (mut raft, timeout) = (server(&[1, 2, 3]), Options::default().election_timeout);
    for (term, factor) in (6..).zip([1, 2, 4, 8, 16, 16]) {
        raft.handle_timeout(raft.poll_timeout().unwrap());
        raft.handle_message(raft.now(), peer(2), message(term, MessageKind::PreVoteReply { granted: true }));
        raft.handle_timeout(raft.poll_timeout().unwrap());
        assert_eq!(raft.status().role, "candidate", "the vote is not durable yet");
        settle(&mut raft);
        let wait = raft.poll_timeout().unwrap().since(raft.now());
        assert!((timeout * factor..=timeout * factor * 2).contains(&wait), "{wait:?} in term {term}");
    }
}

#[test]
fn leader_reads_without_a_commit_only_if_all_earlier_entries_are_committed() {
    for (commit, may_read) in [(1, false), (2, true)] {
        let mut raft = server(&[1, 2, 3]);
        raft.log.advance_commit(Index(commit));
        elect(&mut raft);
        while raft.poll_committed().is_some() {}
        raft.allow_reads_without_commit();
        assert_eq!(raft.confirmed_round().is_some(), may_read);
    }
}

#[test]
fn read_rounds_do_not_postpone_the_leaders_timer() {
    let mut raft = server(&[1, 2, 3]);
    let now = elect(&mut raft);
    let due = raft.poll_timeout();
    raft.handle_timeout(now + MS);
    raft.request_read_index();
    raft.begin_requested_round();
    assert!(settle(&mut raft).iter().any(|(_, sent)| matches!(sent.kind, MessageKind::Heartbeat { .. })));
    assert_eq!(raft.poll_timeout(), due);
}

/// Checks that the heartbeats during a snapshot transfer do not make the snapshot look recent. They have no annotations,
/// so their commit index is capped at the follower's match index.
#[test]
fn capped_heartbeats_do_not_reduce_staleness() {
    let snapshot = position(9, 6);
    let append = MessageKind::Append { prev: snapshot, entries: Vec::new(), commit: snapshot.index };
    let chunk = MessageKind::Piece(Piece { transfer: 1, snapshot, number: 0, last: true, bytes: bytes::Bytes::new() });
    let meta = SnapshotMeta { position: snapshot, configuration: members(&[1, 2, 3]), configuration_index: Index(1) };
    let heartbeat =
        |commit| message(6, MessageKind::Heartbeat { commit: Index(commit), round: lictor_base::id::Round(1) });
    let start = Instant::ZERO + MS;
    let later = start + MS * 50;

    for (first, current_at) in [(append, Some(start)), (chunk, None)] {
        let mut raft = server(&[1, 2, 3]);
        raft.handle_message(start, peer(2), heartbeat(0));
        assert_eq!(raft.current_at(), None);

        raft.handle_message(start, peer(2), message(6, first));
        raft.handle_message(later, peer(2), heartbeat(2));
        assert!(raft.install(&meta));
        assert_eq!(raft.current_at(), current_at);

        // After a long lag, the leader may still have to send newer entries.
        raft.handle_message(later, peer(2), heartbeat(9));
        assert_eq!(raft.current_at(), current_at.map(|_| later));

        let idle = later + raft.config.election_timeout;
        raft.handle_message(idle, peer(2), heartbeat(9));
        assert_eq!(raft.current_at(), Some(idle));
    }
}

/// Checks that a follower keeps the new entries of an append whose first entries it has committed meanwhile.
#[test]
fn overtaken_append_delivers_its_new_entries() {
    let mut raft = server(&[1, 2, 3]);
    let mut append = |prev: Position, last: u64, commit: u64| {
        let entries = (prev.index.0 + 1..=last).map(|index| entry(index, 6, Payload::Noop)).collect();
        let append = MessageKind::Append { prev, entries, commit: Index(commit) };
        raft.handle_message(Instant::ZERO, peer(2), message(6, append));
        settle(&mut raft).pop().map(|(_, reply)| reply.kind)
    };
    let matched = |index| Some(MessageKind::Appended { matched: Index(index) });

    assert_eq!(append(position(2, 3), 4, 4), matched(4));
    assert_eq!(append(position(2, 3), 6, 2), matched(6));
    assert_eq!(append(position(2, 3), 5, 2), matched(4), "an append without new entries is only acknowledged");
}

/// Checks that the messages which have waited for a suspended server do not make its state look recent.
#[test]
fn backlog_after_a_suspension_does_not_reduce_staleness() {
    let mut raft = server(&[1, 2, 3]);
    let mut receive_at = |at: Instant| {
        let append = MessageKind::Append { prev: position(2, 3), entries: Vec::new(), commit: Index(0) };
        raft.handle_message(at, peer(2), message(6, append));
        raft.current_at()
    };
    let Options { election_timeout, heartbeat_interval, .. } = Options::default();
    let last = Instant::ZERO + election_timeout;
    let resumed = last + election_timeout * 5;

    assert_eq!(receive_at(last), Some(last), "a silent leader is no suspension");
    assert_eq!(receive_at(resumed), Some(last));
    assert_eq!(receive_at(resumed + MS), Some(last));
    assert_eq!(receive_at(resumed + heartbeat_interval), Some(resumed + heartbeat_interval));
}
