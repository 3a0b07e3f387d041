//! Suspicion timeouts. A timeout gets shorter as other members confirm the suspicion (Lifeguard, section IV-B: local
//! health aware suspicion).
//!
//! Plain SWIM gives a suspected member a fixed time to refute the suspicion. Lifeguard begins with a long timeout, and
//! shortens it only for confirmations from *other* members. If a slow member wrongly suspects a healthy one, nobody
//! confirms the suspicion, so the healthy member has time to refute it. A dead member is soon suspected by every member
//! that probes it. With `c` of `k` expected confirmations, the timeout is
//!
//! > max − (max − min) · log(c + 1) / log(k + 1), but at least min
//!
//! so the first confirmation counts most.
//!
//! A refutation spreads by random gossip, so in a small pool it may miss a member. Shortly before the deadline, the
//! local member therefore notifies the suspected member directly. If the suspected member is alive, it answers.

use std::collections::BTreeSet;

use super::member::Name;
use super::options::ln;
use lictor_base::id::Incarnation;
use lictor_base::time::{Duration, Instant};

/// Our suspicion of a member.
///
/// Invariants:
///
/// - `accusers` holds the member that raised the suspicion and at most `wanted` others.
/// - The deadline only moves earlier, and is never before `begun + least`.
#[derive(Clone, Debug)]
pub struct Suspicion {
    /// The suspected incarnation. A higher incarnation clears the suspicion.
    pub incarnation: Incarnation,
    begun: Instant,
    least: Duration,
    most: Duration,
    wanted: u32,
    accusers: BTreeSet<Name>,
    /// Whether the suspected member has been notified directly.
    notified: bool,
}

impl Suspicion {
    /// Creates a suspicion raised by `accuser`. The timeout starts at `most` and shrinks to `least` once `wanted` other
    /// members have confirmed the suspicion.
    #[must_use]
    pub fn new(
        incarnation: Incarnation,
        accuser: Name,
        wanted: u32,
        (least, most): (Duration, Duration),
        now: Instant,
    ) -> Self {
        Self { incarnation, begun: now, least, most, wanted, accusers: BTreeSet::from([accuser]), notified: false }
    }

    /// Records a confirmation from `accuser`. Returns `true` if the confirmation is new and shortens the timeout. The
    /// caller should then rebroadcast the confirmation.
    pub fn confirm(&mut self, accuser: &Name) -> bool {
        self.confirmations() < self.wanted && self.accusers.insert(accuser.clone())
    }

    /// Returns the number of confirmations.
    #[must_use]
    pub fn confirmations(&self) -> u32 {
        u32::try_from(self.accusers.len() - 1).unwrap_or(u32::MAX)
    }

    /// Returns when the next step is due. The first step notifies the suspected member, and the second declares it
    /// dead.
    #[must_use]
    pub fn next_step(&self) -> Instant {
        let deadline = self.deadline();
        // Notify late enough for a refutation to arrive by gossip first, but early enough for the member to reply.
        if self.notified { deadline } else { self.begun + deadline.since(self.begun).saturating_sub(self.least / 4) }
    }

    /// Returns whether the suspected member should be notified now, and if so marks it as notified. Returns `false` if
    /// the deadline has already passed. That can happen when a late confirmation moves the deadline earlier.
    pub(super) fn tell(&mut self, now: Instant) -> bool {
        now < self.deadline() && !std::mem::replace(&mut self.notified, true)
    }

    /// Returns the time at which the member is declared dead unless it refutes the suspicion.
    #[must_use]
    pub fn deadline(&self) -> Instant {
        if self.wanted == 0 {
            return self.begun + self.least;
        }
        let share = ln(f64::from(self.confirmations()) + 1.0) / ln(f64::from(self.wanted) + 1.0);
        let saved = self.most.saturating_sub(self.least).mul_f64(share.clamp(0.0, 1.0));
        self.begun + self.most.saturating_sub(saved).max(self.least)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn suspicion(wanted: u32) -> Suspicion {
        let bounds = (Duration::from_secs(2), Duration::from_secs(30));
        Suspicion::new(Incarnation(1), Name::from("a"), wanted, bounds, Instant::from_millis(1000))
    }

    fn seconds(suspicion: &Suspicion) -> f64 {
        suspicion.deadline().since(Instant::from_millis(1000)).as_secs_f64()
    }

    #[test]
    fn confirmation_brings_the_deadline_closer() {
        let mut s = suspicion(3);
        assert!((seconds(&s) - 30.0).abs() < 1e-6);
        assert!(s.confirm(&Name::from("b")));
        assert!((seconds(&s) - 16.0).abs() < 1e-6, "{}", seconds(&s));
        assert!(s.confirm(&Name::from("c")));
        assert!((seconds(&s) - 7.81).abs() < 1e-2, "{}", seconds(&s));
        assert!(s.confirm(&Name::from("d")));
        assert!((seconds(&s) - 2.0).abs() < 1e-6);
        assert!(!s.confirm(&Name::from("e")), "more than wanted");
    }

    #[test]
    fn accuser_counts_once() {
        let mut s = suspicion(3);
        assert!(!s.confirm(&Name::from("a")));
        assert!(s.confirm(&Name::from("b")));
        assert!(!s.confirm(&Name::from("b")));
        assert_eq!(s.confirmations(), 1);
    }

    #[test]
    fn suspicion_without_expected_confirmations_uses_the_minimum_timeout() {
        let mut s = suspicion(0);
        assert!((seconds(&s) - 2.0).abs() < 1e-6);
        assert!(!s.confirm(&Name::from("b")));
    }
}
