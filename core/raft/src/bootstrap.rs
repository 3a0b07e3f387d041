//! Cluster bootstrap, which writes the first entry of a new log.
//!
//! All servers that bootstrap a cluster write the same first entry, which lists the members. Use
//! [`InitialState::bootstrap`](crate::InitialState::bootstrap) to bootstrap at startup, or [`Raft::bootstrap`] to do so
//! later.

use super::log::{Entry, Payload, Position};
use super::{Configuration, Raft, SnapshotMeta};
use lictor_base::id::{Index, Term};
use lictor_base::time::Instant;

impl Raft {
    /// Returns whether this server has never been part of a cluster: it has no entries, term, leader or configuration.
    #[must_use]
    #[inline]
    pub fn is_blank(&self) -> bool {
        self.log.last() == Position::START
            && self.term == Term(0)
            && self.leader.is_none()
            && self.membership.latest().servers.is_empty()
    }

    /// Bootstraps a cluster with the given members and schedules an immediate election. This server must be
    /// [blank](Self::is_blank), and must be a voter in `configuration`. Otherwise the method does nothing and returns
    /// `false`.
    ///
    /// The caller must prevent conflicting bootstraps: no member of `configuration` may ever belong to a cluster with a
    /// different initial configuration.
    pub fn bootstrap(&mut self, now: Instant, configuration: Configuration) -> bool {
        if !self.is_blank() || !configuration.is_voter(self.id) {
            return false;
        }

        self.advance_clock(now);
        self.append_bootstrap_entry(configuration);
        self.election_deadline = now;
        true
    }

    /// Bootstraps a cluster like [`bootstrap`](Self::bootstrap), but with a log that continues from a durable snapshot.
    /// The other members must stay blank. They receive the snapshot from the leader before any entry.
    ///
    /// If the server crashes before its next write is durable, it must restart without the snapshot.
    pub fn bootstrap_from_snapshot(&mut self, now: Instant, meta: &SnapshotMeta) -> bool {
        if !self.is_blank() || !meta.configuration.is_voter(self.id) || meta.position.index == Index(0) {
            return false;
        }

        self.advance_clock(now);
        self.term = meta.position.term;
        self.election_deadline = now;
        self.began_with_snapshot = true;
        self.install(meta)
    }

    /// Returns whether a crash would still undo [`bootstrap_from_snapshot`](Self::bootstrap_from_snapshot).
    #[must_use]
    pub fn is_founding(&self) -> bool {
        self.began_with_snapshot && !self.stable.is_anything_durable()
    }

    /// Appends the first entry. All bootstrapping servers append the same entry, so it is effectively committed.
    pub(super) fn append_bootstrap_entry(&mut self, configuration: Configuration) {
        self.log.push(Entry { index: Index(1), term: Term(1), payload: Payload::Configuration(configuration) });
        self.term = Term(1);
        self.membership.catch_up(&self.log);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{HardState, InitialState, Message, MessageKind, Options};
    use lictor_base::id::{PeerId, WriteSeq};
    use lictor_base::rng::Rng;

    fn blank(id: u64) -> Raft {
        let start = InitialState {
            hard_state: HardState::default(),
            snapshot: None,
            entries: Vec::new(),
            last_seq: WriteSeq(0),
            bootstrap: None,
            forced: None,
        };
        Raft::new(PeerId::numbered(id), Options::default(), Rng::seeded(id), start, Instant::ZERO)
    }

    fn members(ids: &[u64]) -> Configuration {
        Configuration::new(ids.iter().map(|id| (PeerId::numbered(*id), "127.0.0.1:8300".parse().unwrap())))
    }

    #[test]
    fn blank_server_waits_for_bootstrap_and_then_campaigns() {
        let mut raft = blank(1);
        assert_eq!(raft.poll_timeout(), None);
        raft.handle_timeout(Instant::from_millis(60_000));
        assert!(raft.poll_ready(WriteSeq(1)).write.is_none());
        let now = Instant::from_millis(60_000);
        assert!(!raft.bootstrap(now, members(&[2, 3])), "we are no member");
        assert!(raft.bootstrap(now, members(&[1, 2, 3])));
        assert_eq!(raft.poll_timeout(), Some(now));
        raft.handle_timeout(now);
        assert!(raft.poll_ready(WriteSeq(1)).write.is_some());
        assert_eq!(std::iter::from_fn(|| raft.poll_message()).count(), 2);
        assert!(!raft.bootstrap(now, members(&[1])), "only once");
    }

    #[test]
    fn founder_has_no_state_until_its_first_write_is_durable() {
        let mut raft = blank(1);
        let position = crate::Position { index: Index(1), term: Term(1) };
        let meta = SnapshotMeta { position, configuration: members(&[1, 2, 3]), configuration_index: Index(1) };
        assert!(raft.bootstrap_from_snapshot(Instant::ZERO, &meta));
        assert!(raft.poll_ready(WriteSeq(1)).write.is_some());
        assert!(!raft.has_state());

        raft.handle_persisted(Instant::ZERO, WriteSeq(1));
        assert!(raft.has_state());
    }

    #[test]
    fn server_that_has_heard_from_a_leader_does_not_bootstrap() {
        let mut raft = blank(1);
        let heartbeat = MessageKind::Heartbeat { commit: Index(0), round: lictor_base::id::Round(1) };
        raft.handle_message(Instant::ZERO, PeerId::numbered(2), Message { term: Term(3), kind: heartbeat });
        assert!(!raft.is_blank() && !raft.bootstrap(Instant::ZERO, members(&[1])));
    }
}
