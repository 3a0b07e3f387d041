//! The [bootstrap](super::bootstrap) promises that no longer bind a blank server.
//!
//! A promise also proves that the server's disk is older than the proposed log, so the server may vote without probation.
//! That proof must outlive the promise. A proposer can found the cluster and then lose its disk, which releases the other
//! servers. The remaining founders may need the vote of one that has not received the first entry yet.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use crate::agent::context::Context;
use crate::agent::file_tasks::WhenDurable;
use crate::disk::file::FileName;
use crate::disk::state_file::{self, FOLDER};
use crate::identity::LogId;

const FILE: &str = "promised";

/// The number of promises to remember. Few proposals follow a founding, because the cluster's servers decline them.
const MAX_LOGS: usize = 64;

/// The logs that this server once promised to found, oldest first.
#[derive(Debug, Default)]
pub(super) struct PastPromises(VecDeque<LogId>);

impl PastPromises {
    /// Restores the list. An unreadable file proves nothing, which at worst puts the server on probation.
    pub(super) fn recovered(files: &BTreeMap<FileName, Bytes>) -> Self {
        let file = files.get(&format!("{FOLDER}{FILE}"));
        Self(file.and_then(|bytes| state_file::open(bytes).ok()).unwrap_or_default())
    }

    pub(super) fn contains(&self, log: LogId) -> bool {
        self.0.contains(&log)
    }

    /// Stores a promise that has ended. Call this before deleting the promise's own file.
    pub(super) fn add(&mut self, cx: &mut Context, log: LogId) {
        if self.contains(log) {
            return;
        }
        if self.0.len() >= MAX_LOGS {
            self.0.pop_front();
        }
        self.0.push_back(log);
        cx.write_state(FILE, &self.0, WhenDurable::Nothing);
    }

    /// Forgets all promises. Once the server has a log, being blank again means that it has lost data.
    pub(super) fn clear(&mut self, cx: &mut Context) {
        if !self.0.is_empty() {
            self.0.clear();
            cx.delete_state(FILE);
        }
    }
}
