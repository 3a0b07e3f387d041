//! Tracks the active cluster configuration.
//!
//! Configurations are log entries, and a server uses the latest one in its log, whether or not it is committed (thesis
//! 4.1). [`Membership`] also keeps earlier configurations, so that truncating the log restores the previous one.

use std::sync::Arc;

use serde::Serialize;

use super::configuration::Configuration;
use super::log::{Entry, Log, Payload};
use super::snapshot::SnapshotMeta;
use lictor_base::id::{Index, PeerId, Term};

/// The configurations in the log.
///
/// Invariants: `history` is sorted by index, and no index exceeds `seen`. `history` contains the configuration that is
/// active at the applied index, and all later configurations.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Membership {
    history: Vec<Logged>,
    /// The index up to which the log has been scanned for configuration entries.
    seen: Index,
    empty: Arc<Configuration>,
    /// The configuration that the operator has forced (`raft/peers.json`), paired with a term. It overrides all
    /// configuration entries up to and including that term.
    forced: Option<(Term, Arc<Configuration>)>,
    /// The index of the latest no-op entry, with which a leader has begun its term.
    #[serde(skip)]
    term_start: Index,
}

/// A configuration and the position of its log entry.
#[derive(Clone, Debug, Serialize)]
struct Logged {
    index: Index,
    term: Term,
    configuration: Arc<Configuration>,
}

impl Membership {
    /// Returns the active configuration. This is the latest one in the log, unless a forced configuration overrides it.
    #[must_use]
    pub fn latest(&self) -> &Arc<Configuration> {
        match (self.history.last(), &self.forced) {
            (Some(logged), Some((term, _))) if logged.term > *term => &logged.configuration,
            (_, Some((_, forced))) => forced,
            (Some(logged), None) => &logged.configuration,
            (None, None) => &self.empty,
        }
    }

    /// Returns the configuration that was active at `index`, and the index of its entry. Returns an empty configuration
    /// and index 0 if none is known.
    #[must_use]
    pub fn at(&self, index: Index) -> (Index, &Arc<Configuration>) {
        let known = self.history.iter().rev().find(|logged| logged.index <= index);
        known.map_or((Index(0), &self.empty), |logged| (logged.index, &logged.configuration))
    }

    /// Returns the index of the latest configuration entry, or 0 if there is none.
    #[must_use]
    #[inline]
    pub fn latest_index(&self) -> Index {
        self.history.last().map_or(Index(0), |logged| logged.index)
    }

    /// Returns the configuration that the operator has forced, unless a newer log entry has superseded it.
    #[must_use]
    pub fn forced(&self) -> Option<&Arc<Configuration>> {
        self.forced.as_ref().map(|(_, forced)| forced).filter(|forced| Arc::ptr_eq(forced, self.latest()))
    }

    /// Forces a configuration, overriding all configuration entries from `term` or earlier.
    pub fn force(&mut self, configuration: Configuration, term: Term) {
        self.forced = Some((term, Arc::new(configuration)));
    }

    /// Forces the latest configuration in case its entry is truncated. Until then, that entry stays in effect.
    pub(crate) fn pin(&mut self) {
        if let Some(Logged { term, configuration, .. }) = self.history.last() {
            let term = *term;
            self.force(Configuration::clone(configuration), term);
            self.note_recovered_by(term);
        }
    }

    /// Records that the leader of `term` was elected after the operator forced a configuration. Its entries supersede that
    /// configuration, even if this server has restarted in that term or a later one.
    pub(crate) fn note_recovered_by(&mut self, term: Term) {
        if let Some((overridden, _)) = &mut self.forced {
            *overridden = Term(term.0.saturating_sub(1)).min(*overridden);
        }
    }

    /// Returns whether `id` is a voter, or is a former voter whose removal is not committed yet.
    ///
    /// Such a former voter must be able to lead. If only its log has the removal entry, the other servers may be unable
    /// to win an election (thesis 4.2.2).
    #[must_use]
    pub fn may_lead(&self, id: PeerId, commit: Index) -> bool {
        let is_voter = self.latest().is_voter(id);
        if is_voter || self.forced().is_some() {
            return is_voter;
        }

        let active = self.history.iter().rposition(|logged| logged.index <= commit).unwrap_or(0);
        self.history.iter().skip(active).any(|logged| logged.configuration.is_voter(id))
    }

    /// Returns the address of `id`. For a former member, returns the last known address.
    #[must_use]
    pub fn address(&self, id: PeerId) -> Option<std::net::SocketAddr> {
        let earlier = self.history.iter().rev().map(|logged| &logged.configuration);
        std::iter::once(self.latest()).chain(earlier).find_map(|configuration| configuration.address(id))
    }

    /// Records an entry that was appended to the log.
    pub fn appended(&mut self, entry: &Entry) {
        self.seen = entry.index;
        match &entry.payload {
            Payload::Noop => self.term_start = entry.index,
            Payload::Configuration(configuration) => {
                // A leader records the forced configuration in the second entry of its term.
                let is_forced = self.forced.as_ref().is_some_and(|(_, forced)| **forced == *configuration);
                if is_forced && entry.index == self.term_start.next() {
                    self.note_recovered_by(entry.term);
                }
                let configuration = Arc::new(configuration.clone());
                self.history.push(Logged { index: entry.index, term: entry.term, configuration });
            }
            Payload::Command(_) => {}
        }
    }

    /// Scans the log entries that were appended since the last call, and records any configuration changes.
    pub fn catch_up(&mut self, log: &Log) {
        for entry in log.from(self.seen.next()) {
            self.appended(entry);
        }
    }

    /// Discards the configurations from `index` onward, after the log was truncated at that index.
    pub fn truncated(&mut self, index: Index) {
        self.history.retain(|logged| logged.index < index);
        self.seen = self.seen.min(index.prev());
    }

    /// Drops the configurations that were superseded at or before `index`. The log must be committed and applied up to
    /// `index`, so these configurations can never become active again.
    pub fn committed(&mut self, index: Index) {
        let active = self.history.iter().rposition(|logged| logged.index <= index).unwrap_or(0);
        self.history.drain(..active);
    }

    /// Updates the configuration history after a snapshot has been installed. `follows` is `true` if the log entries
    /// after the snapshot were kept.
    pub fn installed(&mut self, meta: &SnapshotMeta, follows: bool) {
        let position = meta.position;
        self.history.retain(|logged| follows && logged.index > position.index);
        // The snapshot's term can stand in for the configuration's term, which is only compared with the term of a
        // forced configuration.
        let configuration = Arc::new(meta.configuration.clone());
        self.history.insert(0, Logged { index: meta.configuration_index, term: position.term, configuration });

        if !follows {
            self.seen = position.index;
        }
        self.seen = self.seen.max(position.index);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Position;
    use lictor_base::id::PeerId;

    fn members(ids: &[u64]) -> Configuration {
        Configuration::new(ids.iter().map(|id| (PeerId::numbered(*id), "127.0.0.1:8300".parse().unwrap())))
    }

    fn entry(index: u64, term: u64, ids: &[u64]) -> Entry {
        Entry { index: Index(index), term: Term(term), payload: Payload::Configuration(members(ids)) }
    }

    #[test]
    fn truncation_restores_the_previous_configuration() {
        let mut membership = Membership::default();
        membership.appended(&entry(1, 1, &[1, 2, 3]));
        membership.appended(&entry(5, 2, &[1, 2, 3, 4]));
        assert_eq!(**membership.latest(), members(&[1, 2, 3, 4]));
        membership.committed(Index(4));
        membership.truncated(Index(5));
        assert_eq!((membership.latest_index(), &**membership.latest()), (Index(1), &members(&[1, 2, 3])));
        membership.appended(&entry(5, 3, &[1, 2]));
        membership.committed(Index(5));
        assert_eq!(membership.at(Index(4)), (Index(0), &Arc::default()));
        assert_eq!(membership.at(Index(7)).0, Index(5));
    }

    #[test]
    fn forced_configuration_holds_until_a_later_term_replaces_it() {
        let mut membership = Membership::default();
        membership.appended(&entry(1, 1, &[1, 2, 3]));
        membership.force(members(&[1]), Term(4));
        assert_eq!(**membership.latest(), members(&[1]));
        membership.appended(&entry(9, 4, &[1, 2, 3, 4]));
        assert_eq!(**membership.latest(), members(&[1]), "an entry of an earlier leader");
        assert!(membership.forced().is_some());
        membership.appended(&entry(10, 5, &[1]));
        assert_eq!(membership.forced(), None);
        membership.truncated(Index(10));
        assert!(membership.forced().is_some());
    }

    #[test]
    fn only_the_entry_that_records_a_forced_configuration_ends_it_in_an_overridden_term() {
        let mut membership = Membership::default();
        membership.appended(&entry(1, 1, &[1, 2, 3]));
        membership.force(members(&[1, 2]), Term(4));
        membership.appended(&entry(5, 3, &[1, 2]));
        membership.appended(&entry(6, 3, &[1, 2, 4]));
        assert_eq!(**membership.latest(), members(&[1, 2]), "the list was also an earlier configuration");

        membership.appended(&Entry { index: Index(7), term: Term(4), payload: Payload::Noop });
        membership.appended(&entry(8, 4, &[1, 2]));
        assert_eq!(membership.forced(), None);
        membership.appended(&entry(9, 4, &[1, 2, 5]));
        assert_eq!(**membership.latest(), members(&[1, 2, 5]));
    }

    #[test]
    fn pinned_configuration_outlives_its_entry_but_not_later_changes() {
        let mut membership = Membership::default();
        membership.appended(&entry(1, 1, &[1, 2, 3, 4, 5]));
        membership.appended(&entry(9, 4, &[1, 2]));
        membership.pin();
        assert_eq!(membership.forced(), None);
        membership.appended(&entry(10, 4, &[1, 2, 6]));
        assert_eq!(**membership.latest(), members(&[1, 2, 6]));
        membership.truncated(Index(9));
        assert_eq!(membership.forced().map(|forced| &**forced), Some(&members(&[1, 2])));
    }

    #[test]
    fn snapshot_restores_its_configuration() {
        let meta = SnapshotMeta {
            position: Position { index: Index(8), term: Term(3) },
            configuration: members(&[2, 3, 4]),
            configuration_index: Index(6),
        };
        for (follows, latest) in [(false, members(&[2, 3, 4])), (true, members(&[3, 4]))] {
            let mut membership = Membership::default();
            membership.appended(&entry(1, 1, &[1, 2, 3]));
            membership.appended(&entry(9, 3, &[3, 4]));
            membership.installed(&meta, follows);
            assert_eq!(**membership.latest(), latest);
            assert_eq!(membership.at(Index(8)), (Index(6), &Arc::new(members(&[2, 3, 4]))));
        }
    }
}
