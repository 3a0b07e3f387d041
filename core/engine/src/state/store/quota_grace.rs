//! The suspension of the default quota for data that predates the quota.
//!
//! The upgrade to protocol 12 suspends the default quota, because the stored data may already exceed it. The leader then
//! decides once, with a log entry, whether the suspension ends or stays. Only the leader knows the quota.
//!
//! Protocol 13 makes the default quota follow soft memory limits too. An upgrade must not lower an enforced quota, so
//! those limits only cause warnings for older data.

use super::Store;
use crate::id::Index;
use crate::protocol::Protocol;

/// The state of the suspension.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum QuotaGrace {
    /// The default quota is enforced from protocol 12 on.
    #[default]
    Ended,
    /// The default quota is suspended until the leader has decided.
    Undecided,
    /// The data exceeded the default quota, which therefore only causes warnings. This state needs protocol 13.
    Kept,
}

impl Store {
    /// Suspends the default quota if an upgrade to `to` introduces it.
    pub(super) fn suspend_quota_at_upgrade(&mut self, to: Protocol) {
        // A new cluster leaves the base protocol before it stores a key.
        let has_history = self.protocol > Protocol::V7 || self.kv.changed() > Index(0);
        if self.protocol < Protocol::V12 && to >= Protocol::V12 && has_history {
            self.quota_grace = QuotaGrace::Undecided;
        }
        self.predates_soft_limits |= self.protocol < Protocol::V13 && to >= Protocol::V13 && has_history;
    }

    /// Suspends the default quota if `image`, which is being restored, was not subject to it.
    pub(super) fn suspend_quota_at_restore(&mut self, image: &Self) {
        if self.protocol >= Protocol::V13 && self.quota_grace == QuotaGrace::Ended && !image.enforces_default_quota() {
            self.quota_grace = QuotaGrace::Undecided;
        }
        // A cluster that is rebuilt from a backup keeps the quota under which the data has grown.
        let had_higher_quota = image.enforces_default_quota() && !image.follows_soft_limits();
        self.predates_soft_limits |= self.protocol >= Protocol::V13 && had_higher_quota;
    }

    /// Returns whether soft memory limits lower the default quota.
    pub(crate) fn follows_soft_limits(&self) -> bool {
        self.protocol >= Protocol::V13 && !self.predates_soft_limits
    }

    /// Returns whether the default quota refuses writes to this store.
    pub(crate) fn enforces_default_quota(&self) -> bool {
        self.protocol >= Protocol::V12 && self.quota_grace == QuotaGrace::Ended
    }
}
