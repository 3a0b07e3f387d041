//! Reports each request that reaches the entrance to the audit log.

use std::net::SocketAddr;

use lictor_core::api::{Call, Error, Reply};

/// The audit log, as the entrance uses it.
pub trait AuditTrail: Send + Sync {
    /// Returns whether writes must be refused, because the log cannot be written.
    fn refuses_writes(&self) -> bool;

    /// Records a request from `source` and its outcome. Both contain secrets, which must not be written.
    fn record(&self, source: SocketAddr, call: &Call, reply: &Reply);
}

/// A request that has not been recorded yet. Dropping it records an unknown outcome, because the cluster may still apply
/// a request whose connection was closed.
pub(super) struct Pending<'a> {
    trail: Option<&'a dyn AuditTrail>,
    source: SocketAddr,
    call: &'a Call,
}

impl<'a> Pending<'a> {
    pub(super) const fn new(trail: Option<&'a dyn AuditTrail>, source: SocketAddr, call: &'a Call) -> Self {
        Self { trail, source, call }
    }

    /// Records the outcome. Only the first call has an effect.
    pub(super) fn conclude(&mut self, reply: &Reply) {
        if let Some(trail) = self.trail.take() {
            trail.record(self.source, self.call, reply);
        }
    }
}

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        self.conclude(&Err(Error::NoAnswer));
    }
}
