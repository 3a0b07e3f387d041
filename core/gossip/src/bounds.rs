//! Limits on the incarnations and Lamport times that are accepted from other members. The limits follow [the general
//! rule for counters](lictor_base::bounds), which bounds how far a counter can jump. After each jump, the affected
//! member still has room to refute a claim.
//!
//! An *accusation* claims that a member is suspect or dead. The limit for an accusation is one step lower than the
//! limit for a member's own announcement. A refutation uses the accusation's incarnation plus one, so it stays within
//! the limit even for members that missed the accusation.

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

/// Returns a clock's new time after it receives the time `claimed`. `known` is the clock's current time. If `claimed`
/// exceeds the limit, the result stays half a step below the limit. With this margin, members that missed the claim
/// still accept this clock's next time.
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
