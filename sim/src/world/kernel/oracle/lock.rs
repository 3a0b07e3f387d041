//! Checks the guarantees that a lock gives its holder: mutual exclusion, the lock delay and the fencing token. The
//! token is the key's `ModifyIndex` after the acquisition. It lets an external resource reject a former holder.

use std::collections::BTreeMap;

use bytes::Bytes;
use lictor_core::id::{Index, SessionId};
use lictor_core::store::Command;
use lictor_core::time::{Duration, Instant};

use super::CheckOutcome;
use super::model::Model;
use super::session::DRIFT_PERCENT;
use crate::require;
use crate::world::tally::{checked, exempts};

/// The keys that are used as locks. A plan uses the first few.
pub const LOCKS: [&str; 3] = ["lock/a", "lock/b", "lock/c"];

/// A client's request for a lock.
#[derive(Debug)]
pub(crate) struct Attempt {
    pub(crate) key: Bytes,
    pub(crate) session: SessionId,
    /// The highest fencing token that any client knew before the request.
    floor: Index,
    /// The number of restores before the request.
    restores: usize,
}

/// A lock that a client has acquired, and may since have lost.
#[derive(Clone, Debug)]
pub(crate) struct Hold {
    pub(crate) key: Bytes,
    pub(crate) session: SessionId,
    token: Index,
}

impl Hold {
    /// Returns the log entry that took the lock away.
    fn lost_at(&self, model: &Model) -> Option<Index> {
        let acquired = model.log_index(self.token);
        let mut later = model.versions(&self.key).iter().filter(|version| version.index > acquired);
        later.find(|it| it.row.as_ref().is_none_or(|row| row.holder != Some(self.session))).map(|it| it.index)
    }

    /// Checks a new lock against the locks of the clients whose last renewal is less than one TTL ago. An earlier lock
    /// on the same key must have been revoked by a request, a failing check or a restore.
    pub(crate) fn check_exclusion<'a>(&self, model: &Model, others: impl Iterator<Item = &'a Self>) -> CheckOutcome {
        let is_expiry =
            |index| matches!(model.step(index).command, Some(Command::DestroySession { expired: true, .. }));
        let mut earlier = others.filter(|other| other.key == self.key && other.token < self.token);
        let rival = earlier.find(|other| other.lost_at(model).is_none_or(is_expiry)).unwrap_or(self).session;
        require!(
            rival == self.session,
            "lock/mutual-exclusion",
            [Subject::session(rival), Subject::session(self.session), Subject::key(&self.key)],
            "the clients of the sessions {rival} and {} both believe that they hold {:?}",
            self.session,
            self.key
        );
        Ok(())
    }
}

/// The resources that the locks protect, and the fencing tokens that clients have received for them.
#[derive(Debug, Default)]
pub(crate) struct Resources {
    issued: BTreeMap<Bytes, BTreeMap<Index, SessionId>>,
    /// The highest fencing token that each resource has seen.
    seen: BTreeMap<Bytes, Index>,
    /// A lock whose token was rejected although the lock was still held.
    wrongly_rejected: Option<Hold>,
}

impl Resources {
    /// Begins a request for a lock.
    pub(crate) fn attempt(&self, model: &Model, key: Bytes, session: SessionId) -> Attempt {
        let floor = self.issued.get(&key).and_then(|tokens| tokens.keys().next_back().copied()).unwrap_or_default();
        Attempt { key, session, floor, restores: model.restores().len() }
    }

    /// Checks the fencing token that a client read after it had acquired a lock. Returns `None` if a restore came in
    /// between, because the client may then have read an older acquisition from the snapshot.
    pub(crate) fn check_token(
        &mut self,
        model: &Model,
        attempt: Attempt,
        token: Index,
    ) -> Result<Option<Hold>, String> {
        let Attempt { key, session, floor, restores } = attempt;
        let holder = *self.issued.entry(key.clone()).or_default().entry(token).or_insert(session);
        require!(
            holder == session,
            "lock/unique-fencing-token",
            [Subject::session(holder), Subject::session(session), Subject::key(&key)],
            "sessions {holder} and {session} both held {key:?} with the fencing token {token}"
        );
        if exempts("lock/fencing-token-grows", model.restores().len() > restores) {
            return Ok(None);
        }
        require!(
            token > floor,
            "lock/fencing-token-grows",
            [Subject::session(session), Subject::key(&key)],
            "session {session} acquired {key:?} with the fencing token {token}, but an earlier holder had {floor}"
        );
        Ok(Some(Hold { key, session, token }))
    }

    /// Presents a fencing token to its resource, which rejects the token if it has seen a higher one.
    pub(crate) fn accepts(&mut self, model: &Model, hold: &Hold) -> bool {
        checked("lock/holder-not-fenced");
        let seen = self.seen.entry(hold.key.clone()).or_default();
        *seen = hold.token.max(*seen);
        if hold.token < *seen && hold.lost_at(model).is_none() {
            self.wrongly_rejected = Some(hold.clone());
        }
        hold.token == *seen
    }

    /// Checks that the resources have rejected only former holders.
    pub(crate) fn check_rejections(&self) -> CheckOutcome {
        let hold = &self.wrongly_rejected;
        require!(hold.is_none(), "lock/holder-not-fenced", [], "a resource rejected the current holder: {hold:?}");
        Ok(())
    }
}

/// Returns whether a log entry is a restore, a rollback or a purge. Locks do not block these operations.
pub(crate) fn is_replacement(model: &Model, index: Index) -> bool {
    let step = model.step(index);
    step.effect.is_restore || matches!(step.command, Some(Command::History(_)))
}

/// Checks that a key's lock delay was honored. `ended` is the time at which the previous holder's session ended. `at`
/// is the time at which the key was locked again or became available.
pub(crate) fn delay_is_over(name: &Bytes, at: Instant, ended: Instant, delay: Duration) -> CheckOutcome {
    let passed = at.since(ended);
    require!(
        passed >= delay * (100 - DRIFT_PERCENT) / 100,
        "lock/lock-delay",
        [Subject::key(name)],
        "the lock {:?} became available {passed:?} after its holder's session ended, although the lock delay is \
         {delay:?}",
        String::from_utf8_lossy(name)
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fencing_tokens_must_grow_and_belong_to_one_session() {
        let model = Model::default();
        let mut resources = Resources::default();
        let attempt =
            |resources: &Resources, id| resources.attempt(&model, "k".into(), SessionId(uuid::Uuid::from_u128(id)));
        let concurrent = attempt(&resources, 2);
        assert!(resources.check_token(&model, attempt(&resources, 1), Index(5)).is_ok());
        assert!(resources.check_token(&model, concurrent, Index(5)).unwrap_err().contains("unique-fencing-token"));
        assert!(resources.check_token(&model, attempt(&resources, 3), Index(4)).unwrap_err().contains("token-grows"));
    }

    #[test]
    fn lock_delay_allows_only_for_clock_drift() {
        let after = |ms| delay_is_over(&"k".into(), Instant::from_millis(ms), Instant::ZERO, Duration::from_secs(10));
        assert!(after(9_700).is_ok() && after(9_699).is_err());
    }
}
