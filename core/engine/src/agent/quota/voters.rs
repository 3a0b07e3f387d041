//! Finds the memory limit from which the default quota follows.
//!
//! The quota must keep a quorum alive, but a minority of small servers must not stop everybody's writes. It therefore
//! follows the largest limit that a quorum of the voters has.

/// The divisor of a memory limit that gives the difference up to which another limit counts as equal. Equal machines
/// report slightly different amounts of physical memory.
const TOLERANCE_DIVISOR: u64 = 32;

/// What gossip says about a voter.
#[derive(Clone, Copy, Debug)]
pub(in crate::agent) struct Voter {
    /// The last memory limit that the voter has reported, in bytes.
    pub(in crate::agent) memory_limit: Option<u64>,
    pub(in crate::agent) is_alive: bool,
}

/// The memory limits of the voters.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::agent) struct VoterMemory {
    /// The largest limit that a quorum has, in bytes, or `None` if no voter has reported one.
    pub(super) of_quorum: Option<u64>,
    /// Whether the limit of every voter is known.
    pub(super) is_complete: bool,
}

impl VoterMemory {
    pub(in crate::agent) fn new(voters: &[Voter]) -> Self {
        // A voter that is down lowers the result neither by its absence nor by its last report.
        let of_all = limit_of_majority(voters.iter());
        let of_alive = limit_of_majority(voters.iter().filter(|voter| voter.is_alive));
        Self { of_quorum: of_all.max(of_alive), is_complete: voters.iter().all(|voter| voter.memory_limit.is_some()) }
    }

    /// Returns whether the quorum has clearly more memory than `memory_limit`.
    pub(super) fn exceeds(self, memory_limit: u64) -> bool {
        self.of_quorum.is_some_and(|limit| limit - limit / TOLERANCE_DIVISOR > memory_limit)
    }
}

/// Returns the largest limit that a majority of `voters` has. A voter without a report counts as the largest.
fn limit_of_majority<'a>(voters: impl Iterator<Item = &'a Voter>) -> Option<u64> {
    let mut limits: Vec<Option<u64>> = voters.map(|voter| voter.memory_limit).collect();
    let largest = limits.iter().copied().max()??;
    limits.sort_by_key(|limit| std::cmp::Reverse(limit.unwrap_or(largest)));
    Some(limits[limits.len() / 2].unwrap_or(largest))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses voters such as `8 1 ? -1`: `?` has not reported, and a minus sign marks a voter that is down.
    fn limit(voters: &str) -> Option<u64> {
        let parse = |word: &str| Voter {
            memory_limit: word.trim_start_matches('-').parse().ok(),
            is_alive: !word.starts_with('-'),
        };
        VoterMemory::new(&voters.split_whitespace().map(parse).collect::<Vec<_>>()).of_quorum
    }

    #[test]
    fn small_servers_lower_the_limit_only_if_every_quorum_needs_one() {
        let cases = [("8", 8), ("8 1", 1), ("8 1 8", 8), ("1 8 1", 1), ("8 4 1", 4), ("8 8 1 8", 8), ("8 1 1 8", 1)];
        for (voters, expected) in cases {
            assert_eq!(limit(voters), Some(expected), "{voters}");
        }
    }

    #[test]
    fn voters_that_are_down_or_silent_never_lower_the_limit() {
        for voters in ["8 1 -8", "8 1 ?", "8 1 -?", "8 8 1 -1", "8 8 1 -1 -1", "8 ? ?"] {
            assert_eq!(limit(voters), Some(8), "{voters}");
        }
        assert_eq!([limit("? ?"), limit("")], [None; 2]);
    }

    #[test]
    fn small_majority_stays_protected_while_a_voter_is_down_or_silent() {
        for voters in ["8 1 -1", "1 1 -8", "1 1 ?", "1 ? ?"] {
            assert_eq!(limit(voters), Some(1), "{voters}");
        }
    }
}
