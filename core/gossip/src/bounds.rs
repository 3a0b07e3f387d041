//! Limits on the incarnations and Lamport times that are accepted from other members. The limits follow [the general
//! rule for counters](lictor_base::bounds), which bounds how far a counter can jump. This always leaves a member a
//! higher value with which to refute a claim.
//!
//! An *accusation* claims that a member is suspect or dead. To refute it, the member announces that it is alive, using
//! the accusation's incarnation plus one. Such an announcement may jump one `STEP` further than an accusation. As a
//! result, even members that missed the accusation accept the refutation.

use lictor_base::bounds::{STEP, highest};
use lictor_base::id::{Incarnation, LamportTime};

/// Returns the highest acceptable incarnation for an accusation, which claims that a member is suspect or dead. `known`
/// is the member's known incarnation.
pub(super) const fn accusation(known: Incarnation) -> Incarnation {
    Incarnation(highest(known.0, 1))
}

/// Returns the highest incarnation that a member may announce for itself. `known` is the incarnation currently recorded
/// for that member.
pub(super) const fn announcement(known: Incarnation) -> Incarnation {
    Incarnation(highest(known.0, 2))
}

/// Caps `claimed`, a Lamport time from another member. The limit is derived from `known`, the time of the local clock.
///
/// A time above the limit is replaced with `limit - STEP / 2`. This margin keeps the local clock's next time acceptable
/// to other members, even if they never saw `claimed`.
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
