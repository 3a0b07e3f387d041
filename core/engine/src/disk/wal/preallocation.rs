//! The preallocation policy, which decides when and how much disk space to reserve past the end of the log. By
//! reserving in advance, the agent detects a full disk while it still has enough space to report the problem.
//!
//! Space is reserved in units of a *quantum*. When less than half a quantum remains, the policy tops the reservation up
//! to two quanta. The quantum doubles with each reservation. It starts small, because some servers write little.
//!
//! If the disk refuses a request, the policy immediately retries with half the quantum. The policy also enters
//! *cautious* mode until the full quantum is granted. In that mode, writes may use only space that is actually
//! reserved, and the full quantum is requested again every second.

use crate::time::{Duration, Instant};

/// The sizes of the log's segments and space reservations. Only tests and simulations need to change them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// The maximum size of a segment in bytes. If a frame does not fit, the writer starts a new segment.
    pub segment_bytes: u64,
    /// The initial reservation size (the *quantum*), in bytes.
    pub first_quantum: u64,
    /// The smallest reservation size in bytes. If the disk refuses a reservation, the log requests smaller ones, down
    /// to this size.
    pub min_quantum: u64,
    /// The largest step in which disk space is reserved, in bytes. A step is also limited to a quarter of the segment
    /// size.
    pub max_quantum: u64,
    /// The size of the emergency reserve, in bytes. The reserve is for terms, votes and no-op entries, which must be
    /// written even if the disk is full.
    pub emergency_bytes: u64,
    /// The delay before retrying a failed attempt to preallocate disk space.
    pub retry_after: Duration,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            segment_bytes: 64 << 20,
            first_quantum: 1 << 20,
            min_quantum: 64 << 10,
            max_quantum: 16 << 20,
            emergency_bytes: 64 << 10,
            retry_after: Duration::from_secs(1),
        }
    }
}

impl Options {
    fn max_quantum_for(&self, segment_bytes: u64) -> u64 {
        self.max_quantum.min(segment_bytes / 4).max(self.min_quantum)
    }
}

/// Decides when and how much disk space to reserve. In the methods, `ahead` is the number of bytes that are reserved
/// but not yet used.
///
/// Invariants:
///
/// - `min_quantum <= step <= goal <= max_quantum`.
/// - `step == goal` unless `cautious` is set.
/// - `full` and `retry_at` are set only if `cautious` is set.
#[derive(Clone, Debug)]
pub(super) struct PreallocationPolicy {
    min_quantum: u64,
    max_quantum: u64,
    retry_after: Duration,
    /// The target size of one disk space reservation, in bytes.
    goal: u64,
    /// How many bytes of disk space to preallocate in the next request.
    step: u64,
    /// Whether the disk has recently refused to reserve space. The flag stays set until the disk grants a full-size
    /// reservation.
    cautious: bool,
    /// Whether even the smallest quantum was refused.
    full: bool,
    /// The time at which to retry a full-size reservation of disk space, after a reservation was refused.
    retry_at: Option<Instant>,
}

impl PreallocationPolicy {
    pub(super) fn new(options: &Options) -> Self {
        let max_quantum = options.max_quantum_for(options.segment_bytes);
        let goal = options.first_quantum.clamp(options.min_quantum, max_quantum);
        Self {
            min_quantum: options.min_quantum,
            max_quantum,
            retry_after: options.retry_after,
            goal,
            step: goal,
            cautious: false,
            full: false,
            retry_at: None,
        }
    }

    /// Adapts the quantum to segments of at most `segment_bytes`.
    pub(super) fn resize(&mut self, options: &Options, segment_bytes: u64) {
        self.max_quantum = options.max_quantum_for(segment_bytes);
        self.goal = self.goal.min(self.max_quantum);
        self.step = self.step.min(self.goal);
    }

    /// Ends the pause after a refusal.
    pub(super) fn retry_now(&mut self, now: Instant) {
        self.retry_at = self.retry_at.map(|at| at.min(now));
    }

    /// Returns how many bytes should be reserved past the end of the log, or `None` if no reservation should be
    /// requested now. `ahead` is the number of bytes already reserved there.
    pub(super) fn wanted(&mut self, now: Instant, ahead: u64) -> Option<u64> {
        if !self.cautious {
            return (ahead < self.goal / 2).then_some(2 * self.goal);
        }
        if let Some(at) = self.retry_at {
            if now < at {
                return None;
            }
            self.retry_at = None;
            self.step = self.goal;
        }
        if ahead >= 2 * self.step {
            self.succeed(now);
            return None;
        }
        Some(2 * self.step)
    }

    /// Records that a request to preallocate disk space succeeded. `whole` is `false` if the requested size had been
    /// reduced to fit into the rest of the segment.
    pub(super) fn granted(&mut self, now: Instant, whole: bool) {
        self.full = false;
        if whole {
            self.succeed(now);
        }
    }

    fn succeed(&mut self, now: Instant) {
        if self.step == self.goal {
            self.cautious = false;
            self.full = false;
            self.goal = (2 * self.goal).min(self.max_quantum);
            self.step = self.goal;
        } else {
            self.retry_at = Some(now + self.retry_after);
        }
    }

    /// Handles a failed attempt to reserve disk space. `ahead` is the number of bytes that are already reserved but not
    /// yet used.
    pub(super) fn refused(&mut self, now: Instant, ahead: u64) {
        self.cautious = true;
        let half = (self.step / 2).max(self.min_quantum);
        let smallest = self.step == self.min_quantum;
        self.full |= smallest;
        if smallest || ahead >= 2 * half {
            self.retry_at = Some(now + self.retry_after);
        }
        self.step = half;
    }

    /// Returns when [`wanted`](Self::wanted) should be called again, even if there is no other input.
    pub(super) fn retry_at(&self) -> Option<Instant> {
        self.retry_at
    }

    /// Returns whether writes may use only space that is actually reserved.
    pub(super) fn is_cautious(&self) -> bool {
        self.cautious
    }

    /// Returns whether the disk is full, which means that it refused even the smallest reservation.
    pub(super) fn is_full(&self) -> bool {
        self.full
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KIB: u64 = 1 << 10;
    const MIB: u64 = 1 << 20;

    fn policy() -> PreallocationPolicy {
        PreallocationPolicy::new(&Options::default())
    }

    #[test]
    fn quantum_doubles_up_to_its_limit() {
        let (mut policy, now) = (policy(), Instant::ZERO);
        let mut wanted = Vec::new();
        for _ in 0..7 {
            wanted.push(policy.wanted(now, 0).unwrap() / MIB);
            policy.granted(now, true);
        }
        assert_eq!(wanted, [2, 4, 8, 16, 32, 32, 32]);
        assert_eq!(policy.wanted(now, 8 * MIB), None, "half a quantum is left");
        assert_eq!(policy.wanted(now, 8 * MIB - 1), Some(32 * MIB));
    }

    #[test]
    fn refusals_halve_quantum_and_are_retried() {
        let mut policy = policy();
        for second in 0..3 {
            let now = Instant::from_millis(1000 * second);
            let mut wanted = Vec::new();
            while let Some(bytes) = policy.wanted(now, 0) {
                wanted.push(bytes / KIB);
                policy.refused(now, 0);
            }
            assert_eq!(wanted, [2048, 1024, 512, 256, 128]);
            assert!(policy.is_full() && policy.is_cautious());
            assert_eq!(policy.retry_at(), Some(Instant::from_millis(1000 * (second + 1))));
        }
        let now = Instant::from_millis(3000);
        assert_eq!(policy.wanted(now, 0), Some(2 * MIB));
        assert!(policy.is_full(), "until something is granted");
        policy.granted(now, true);
        assert!(!policy.is_full() && !policy.is_cautious());
        assert_eq!(policy.retry_at(), None);
    }

    #[test]
    fn partial_reservation_is_extended_later() {
        let (mut policy, now) = (policy(), Instant::ZERO);
        assert_eq!(policy.wanted(now, 0), Some(2 * MIB));
        policy.refused(now, 0);
        assert_eq!(policy.wanted(now, 0), Some(MIB));
        policy.granted(now, true);
        assert!(policy.is_cautious() && !policy.is_full());
        assert_eq!(policy.wanted(now, MIB), None);
        let later = now + Duration::from_secs(1);
        assert_eq!(policy.wanted(later, MIB), Some(2 * MIB));
        // The remaining space already covers a request of half the size, so no smaller request is made.
        policy.refused(later, MIB);
        assert_eq!(policy.wanted(later, MIB), None);
        assert_eq!(policy.retry_at(), Some(later + Duration::from_secs(1)));
        assert!(!policy.is_full());
    }
}
