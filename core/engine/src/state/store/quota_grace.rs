//! The suspension of the default quota for data that predates the quota.
//!
//! The upgrade to protocol 12 suspends the default quota, because the stored data may already exceed it. The leader then
//! decides once, with a log entry, whether the suspension ends or stays. Only the leader knows the quota.
//!
//! Protocol 13 makes the default quota follow soft memory limits too. An upgrade must not lower an enforced quota, so
//! those limits only cause warnings for older data.

use super::{Store, legacy};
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
        let has_history = legacy::was_upgraded(self.protocol) || self.kv.changed() > Index(0);
        let introduces = |rule: fn(Protocol) -> bool| !rule(self.protocol) && rule(to);
        if introduces(legacy::has_default_quota) && has_history {
            self.quota_grace = QuotaGrace::Undecided;
        }
        self.predates_soft_limits |= introduces(legacy::quota_has_soft_limits) && has_history;
    }

    /// Suspends the default quota if `image`, which is being restored, was not subject to it.
    pub(super) fn suspend_quota_at_restore(&mut self, image: &Self) {
        let is_newly_limited = self.quota_grace == QuotaGrace::Ended && !image.enforces_default_quota();
        if is_newly_limited && legacy::restore_suspends_quota(self.protocol) {
            self.quota_grace = QuotaGrace::Undecided;
        }
        // A cluster that is rebuilt from a backup keeps the quota under which the data has grown.
        let had_higher_quota = image.enforces_default_quota() && !image.follows_soft_limits();
        self.predates_soft_limits |= legacy::quota_has_soft_limits(self.protocol) && had_higher_quota;
    }

    /// Returns whether soft memory limits lower the default quota.
    pub(crate) fn follows_soft_limits(&self) -> bool {
        legacy::quota_has_soft_limits(self.protocol) && !self.predates_soft_limits
    }

    /// Returns whether the default quota refuses writes to this store.
    pub(crate) fn enforces_default_quota(&self) -> bool {
        legacy::has_default_quota(self.protocol) && self.quota_grace == QuotaGrace::Ended
    }
}
