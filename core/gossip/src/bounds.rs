//! Limits on the incarnations and Lamport times that are accepted from other members. The limits follow [the general
//! rule for counters](lictor_base::bounds), which bounds how far a counter can jump. A member can therefore always
//! refute a claim with a higher value.
//!
//! An *accusation* claims that a member is suspect or dead. The member refutes it by announcing the accusation's
//! incarnation plus one. The limit for announcements is one `STEP` higher than the limit for accusations, so even
//! members that missed the accusation accept the refutation.

use lictor_base::bounds::{STEP, highest};
use lictor_base::id::{Incarnation, LamportTime};

/// Returns the highest acceptable incarnation for an accusation, which claims that a member is suspect or dead. `known`
/// is the member's known incarnation.
pub(super) const fn accusation(known: Incarnation) -> Incarnation {
    Incarnation(highest(known.0, 1))
}

/// Returns the highest incarnation to accept in a member's own announcement. `known` is the member's known incarnation.
pub(super) const fn announcement(known: Incarnation) -> Incarnation {
    Incarnation(highest(known.0, 2))
}

/// Caps a Lamport time that another member has sent. `known` is the local clock's time, which determines the limit.
/// Returns `claimed` if it is within the limit, and otherwise the limit minus `STEP / 2`. The margin lets members that
/// never saw `claimed` accept the local clock's next time.
pub(super) const fn time(known: LamportTime, claimed: LamportTime) -> LamportTime {
    let highest = highest(known.0, 1);
    if claimed.0 <= highest { claimed } else { LamportTime(highest - STEP / 2) }
}

#[cfg(test)]
mod tests {
    use lictor_base::bounds::FREE;

    use super::*;

    #[test]
    fn refutation_of_any_accusation_is_accepted() {
        for known in [0, 1, FREE, FREE + 5 * STEP, 1 << 63] {
            let refutation = accusation(Incarnation(known)).next();
            assert!(refutation <= announcement(Incarnation(known)), "{known}");
            assert!(refutation <= announcement(Incarnation(1)) || known > FREE, "{known} by those that have missed it");
        }
    }
}
