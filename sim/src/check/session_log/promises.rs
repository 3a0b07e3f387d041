//! The lifetime that clients were promised for each session: twice the TTL, from the start of the last successful
//! renewal.

use std::collections::BTreeMap;

use lictor_core::id::SessionId;
use lictor_core::time::{Duration, Instant};

use crate::check::CheckOutcome;
use crate::check::session::{DRIFT_PERCENT, End};
use crate::require;

/// The promises by datacenter and session. All datacenters share them, because a client can renew a remote session.
#[derive(Debug, Default)]
pub(crate) struct Promises(BTreeMap<(String, SessionId), Promise>);

impl Promises {
    pub(crate) fn get(&mut self, datacenter: &str, id: SessionId) -> Option<&mut Promise> {
        self.0.get_mut(&(datacenter.to_owned(), id))
    }

    /// Records that a session was created or restored. A restore keeps earlier promises but adds none, because the
    /// leader may already have proposed the session's expiry.
    pub(super) fn begin(&mut self, datacenter: &str, id: SessionId, ttl: Duration, at: Instant) -> &mut Promise {
        let lifetime = ttl * 2 * (100 - DRIFT_PERCENT) / 100;
        let new = Promise { id, lifetime, until: at + lifetime, restarted: at, ended: None };
        let promise = self.0.entry((datacenter.to_owned(), id)).or_insert(new);
        promise.restarted = promise.restarted.max(at);
        promise.ended = None;
        promise
    }
}

/// The promise for one session.
#[derive(Clone, Debug)]
pub(crate) struct Promise {
    id: SessionId,
    /// The shortest time that the session lives without a renewal.
    lifetime: Duration,
    /// The earliest time at which the session may expire.
    pub(crate) until: Instant,
    /// The latest time at which a renewal or a restore may have restarted the session's timer.
    pub(crate) restarted: Instant,
    ended: Option<(Instant, End)>,
}

impl Promise {
    /// Checks and records a successful renewal that was sent at `sent`.
    pub(super) fn renew(&mut self, sent: Instant) -> CheckOutcome {
        let Self { id, ended, .. } = *self;
        require!(
            ended.is_none_or(|(ended, _)| sent <= ended),
            "session/no-renewal-after-end",
            [Subject::session(id)],
            "a renewal of session {id} sent at {sent} succeeded, although the session had ended: {ended:?}"
        );
        self.extend(sent)
    }

    /// Checks and records the end of the session. Every TTL restarts at `term_start`, when the current leader began
    /// to serve renewals.
    pub(super) fn end(&mut self, at: Instant, why: End, term_start: Instant) -> CheckOutcome {
        require!(
            why != End::Expired || !self.lifetime.is_zero(),
            "session/no-early-expiry",
            [Subject::session(self.id)],
            "session {} expired, although it has no TTL",
            self.id
        );
        self.ended = Some((at, why));
        self.extend(term_start)
    }

    fn extend(&mut self, from: Instant) -> CheckOutcome {
        self.until = self.until.max(from + self.lifetime);
        let Self { id, until, ended: Some((ended, End::Expired)), .. } = *self else { return Ok(()) };
        require!(
            ended >= until,
            "session/no-early-expiry",
            [Subject::session(id)],
            "session {id} expired too early, at {ended}: its TTL restarts at each renewal and leader change, so it \
             should have lasted until {until}"
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant::from_millis(seconds * 1_000)
    }

    fn begin(promises: &mut Promises, seconds: u64) -> &mut Promise {
        promises.begin("dc1", SessionId(uuid::Uuid::nil()), Duration::from_secs(10), at(seconds))
    }

    #[test]
    fn session_lasts_two_ttls_after_a_renewal_or_an_election() {
        let mut promise = begin(&mut Promises::default(), 1).clone();
        assert!(promise.clone().end(at(2), End::Destroyed, at(0)).is_ok());
        assert!(promise.clone().end(at(29), End::Expired, at(10)).is_err());
        assert!(promise.renew(at(10)).is_ok());
        assert!(promise.clone().end(at(29), End::Expired, at(0)).is_err());
        assert!(promise.end(at(30), End::Expired, at(0)).is_ok());
        assert!(promise.renew(at(11)).is_err(), "a late response is a promise too");
    }

    #[test]
    fn only_a_restore_makes_an_ended_session_renewable() {
        let mut promises = Promises::default();
        let promise = begin(&mut promises, 1);
        assert!(promise.end(at(2), End::Destroyed, at(0)).is_ok());
        assert!(promise.renew(at(3)).is_err());
        assert!(begin(&mut promises, 4).renew(at(5)).is_ok());
    }
}
