//! Founds a cluster, either empty or with the state in the [bootstrap file](crate::recovery::bootstrap).
//!
//! With that file, the founder first writes the state as a snapshot, and then starts a log that continues from the
//! snapshot. The first log write completes the founding. After an earlier crash, the servers start over.

use super::Agent;
use super::file_tasks::{Purpose, WhenDurable};
use crate::disk::file::FileOp;
use crate::id::WriteSeq;
use crate::identity::{Event, LogId, LogOrigin, SnapshotId};
use crate::io::{Notice, ServerEvent};
use crate::raft::{Configuration, SnapshotMeta};
use crate::recovery::bootstrap::{self, Conditions, Header};
use crate::state::store::{Store, StoreChange, index_at};

/// The content of the bootstrap file, which a server keeps until its first log write is durable.
#[derive(Debug)]
pub(super) struct InitialSnapshot {
    pub(super) id: SnapshotId,
    store: Store,
    /// Whether the index of `store` must still be raised to the time of day.
    follows_clock: bool,
    /// The cluster that this server founds as soon as the snapshot is durable.
    pub(super) founding: Option<(SnapshotMeta, LogId)>,
    /// Whether a cluster with other data has been reported.
    pub(super) has_refused: bool,
}

impl Agent {
    /// Takes over the bootstrap file at startup. `content` is `None` if the file has already been used.
    pub(super) fn restore_bootstrap_file(&mut self, content: Option<(Header, Conditions, Store)>) {
        let Some((Header { snapshot: id, datacenter }, Conditions { follows_clock, .. }, store)) = content else {
            return self.remove_bootstrap_file();
        };
        let initial = InitialSnapshot { id, store, follows_clock, founding: None, has_refused: false };
        self.initial_snapshot = Some(Box::new(initial));
        self.membership.show_initial_snapshot(&self.cx, Some(id));
        if let Some(datacenter) = datacenter {
            self.membership.adopt_datacenter(datacenter);
        }
        if let Some(configuration) = self.cx.config.bootstrap.clone() {
            let log = LogId(self.rng.u64());
            self.begin_founding(configuration, log);
        } else if self.cx.config.gossip.bootstrap_expect == 0 {
            self.cx.warn(Event::CannotBootstrap);
        }
    }

    /// Founds a cluster of these members.
    pub(super) fn begin_founding(&mut self, configuration: Configuration, log: LogId) {
        if let Some(initial) = self.initial_snapshot.as_mut().filter(|_| self.raft.is_blank()) {
            // The lost cluster may have issued fencing tokens after the snapshot was saved.
            if std::mem::take(&mut initial.follows_clock)
                && let Some(time_of_day) = self.cx.config.time_of_day(self.cx.now)
                && let id = bootstrap::restore_id(initial.id.checksum)
                && let Some(raised) = Store::bootstrapped(id, initial.store.clone(), index_at(time_of_day))
            {
                initial.store = raised;
            }
            initial.founding = Some((bootstrap::first_snapshot(configuration), log));
            self.poll_founding();
        } else if self.raft.bootstrap(self.cx.now, configuration) {
            self.finish_founding(log, LogOrigin::Founded);
        }
    }

    /// Advances a founding from a snapshot, and deletes the bootstrap file once this server has a log.
    pub(super) fn poll_founding(&mut self) {
        let Some(initial) = &mut self.initial_snapshot else { return };
        if let Some((meta, log)) = initial.founding.take_if(|_| self.storage.snapshots.newest().is_some()) {
            let is_founded = self.raft.bootstrap_from_snapshot(self.cx.now, &meta);
            assert!(is_founded, "a founder joins no other cluster while it writes its snapshot");
            let origin = LogOrigin::Snapshot(initial.id);
            self.store = initial.store.clone();
            self.handle_change(&StoreChange::Everything);
            self.activity_log.reload(&self.store, self.cx.config.time_of_day(self.cx.now));
            self.finish_founding(log, origin);
        } else if let Some((meta, _)) = &initial.founding {
            self.storage.snapshots.write_first(&self.cx, meta, &initial.store);
        } else if self.raft.persisted_seq() > WriteSeq(0) {
            if let Some(initial) = self.initial_snapshot.take() {
                self.storage.snapshots.retire(initial.store);
            }
            self.membership.show_initial_snapshot(&self.cx, None);
            self.remove_bootstrap_file();
        }
    }

    fn finish_founding(&mut self, log: LogId, origin: LogOrigin) {
        self.found(log, origin);
        self.cx.notify(Notice::Servers(ServerEvent::Bootstrapped { members: self.raft.members().servers.len() }));
        self.raft.handle_timeout(self.cx.now);
    }

    fn remove_bootstrap_file(&mut self) {
        let remove = FileOp::Remove { file: bootstrap::FILE.to_owned() };
        self.cx.change_files(Purpose::State(WhenDurable::Nothing), vec![remove]);
    }
}
