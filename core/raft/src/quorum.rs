//! Majority arithmetic for elections, commits and leases. Computes the size of a quorum, and the highest value that a
//! quorum has reached.

/// Returns the size of a majority of `voters`.
#[must_use]
pub const fn majority(voters: usize) -> usize {
    voters / 2 + 1
}

/// Returns the highest value that a majority has reached, given one value per voter. For example, the result for (3,
/// 5, 9) is 5. If there are no voters, returns the default value (zero), so that an empty configuration never makes
/// progress.
pub fn reached_by_majority<T: Ord + Copy + Default>(values: impl IntoIterator<Item = T>) -> T {
    let mut values: Vec<T> = values.into_iter().collect();
    values.sort_unstable();
    match values.len() {
        0 => T::default(),
        voters => values[voters - majority(voters)],
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn two_majorities_always_share_a_voter() {
        for voters in 1..100 {
            assert!(2 * majority(voters) > voters, "{voters}");
            assert!(majority(voters) <= voters, "{voters}");
        }
    }

    proptest! {
        /// Checks that `reached_by_majority` returns the highest `n` for which a majority of the values are at least
        /// `n`.
        #[test]
        fn result_is_the_highest_value_reached_by_a_majority(values in prop::collection::vec(0u64..20, 1..9)) {
            let have = |n: u64| values.iter().filter(|v| **v >= n).count();
            let agreed = reached_by_majority(values.iter().copied());
            prop_assert!(have(agreed) >= majority(values.len()));
            prop_assert!(have(agreed + 1) < majority(values.len()));
        }
    }
}
