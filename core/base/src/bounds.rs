//! Limits on how far a peer's message can advance a counter.
//!
//! Terms, incarnations and Lamport times only grow, and the highest value wins. If a peer claimed the maximum value, it
//! would win forever: no new leader could be elected, and no member could refute a claim about itself.
//!
//! To prevent this, only values up to [`FREE`] are accepted unconditionally. A correct cluster does not reach that
//! value in centuries. A larger value may exceed the highest known value by at most [`STEP`]. An attacker therefore
//! needs about 2⁴³ messages to exhaust the remaining range.

/// The highest counter value that is always accepted from a peer. Above this value, `STEP` limits how far one message
/// can advance a counter.
pub const FREE: u64 = 1 << 62;
/// The maximum amount by which a peer's message can advance a counter that is already above `FREE`.
pub const STEP: u64 = 1 << 20;

/// Returns the highest counter value to accept from a peer: `max(known, FREE) + steps * STEP`. `known` is the highest
/// value seen so far.
#[must_use]
pub const fn highest(known: u64, steps: u64) -> u64 {
    let from = if known > FREE { known } else { FREE };
    from.saturating_add(steps * STEP)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jumps_are_unlimited_below_free_and_bounded_above() {
        assert_eq!(highest(0, 1), FREE + STEP);
        assert_eq!(highest(FREE + 7, 2), FREE + 7 + 2 * STEP);
        assert_eq!(highest(u64::MAX - 1, 1), u64::MAX);
    }
}
