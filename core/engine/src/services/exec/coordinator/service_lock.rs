//! The locks that keep two health-gated rollouts of one service apart.
//!
//! The job's session acquires the locks before the job is written, and the end of the session deletes them. All
//! rollouts of a service share one key. A token's `deny` rule, such as one for the empty prefix, can refuse that
//! key. A job whose keys have another prefix therefore first locks a key under that prefix, and then tolerates a denial
//! of the shared key.

use bytes::Bytes;

use super::{Coordinator, Purpose, RequestError};
use crate::api::{Error, kv};
use crate::rules::acl::{JOB_SESSION_TTL, rollout_lock};
use crate::services::exec::layout::{DEFAULT_PREFIX, JobPath};
use crate::time::Instant;

/// The rollouts that a lock excludes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LockScope {
    /// The service's rollouts with the same key prefix, such as those of one named command.
    Prefix,
    /// All rollouts of the service.
    Service,
}

impl LockScope {
    /// Returns the request that acquires the lock.
    pub(super) fn request(self, path: &JobPath, service: &str) -> kv::Request {
        let prefix = if self == Self::Prefix { path.prefix() } else { DEFAULT_PREFIX };
        let mode = kv::PutMode::Acquire(path.session().to_string());
        kv::Request::Put { key: rollout_lock(prefix, service).into(), value: Bytes::new(), flags: 0, mode }
    }

    /// Returns whether the job continues without the lock after this error.
    pub(super) fn tolerates(self, error: &RequestError) -> bool {
        self == Self::Service && error.text.contains(&Error::PermissionDenied.to_string())
    }
}

impl Coordinator {
    /// Continues after an attempt to acquire a lock, or fails the job if another rollout holds that lock.
    pub(super) fn handle_lock(&mut self, now: Instant, scope: LockScope, is_acquired: bool) {
        if !is_acquired {
            let why = format!(
                "another rollout of the service {:?} is in progress: wait for it to end, or interrupt it; if it was \
                 killed, its lock expires within {} seconds",
                self.options.service_name,
                2 * JOB_SESSION_TTL.as_secs()
            );
            self.fail(now, why);
        } else if scope == LockScope::Prefix && self.path.as_ref().is_some_and(|path| path.prefix() != DEFAULT_PREFIX) {
            self.request_for(Purpose::Lock(LockScope::Service));
        } else {
            self.submit_job();
        }
    }
}
