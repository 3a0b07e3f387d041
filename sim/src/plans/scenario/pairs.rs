//! Selects the features of successive large worlds, so that few worlds cover every feature and most pairs of features.
//!
//! The worlds form blocks. Each starts with a few random features, and adds those that form the most pairs that its block
//! still lacks. The selection remains a function of the seed alone.

use lictor_core::rng::Rng;

use crate::world::kernel::rng::RngExt as _;

/// The number of large worlds in a block.
pub(super) const BLOCK: u64 = 30;

/// The range of the number of features that one seed selects. More features would cover more pairs, but slow down each run.
const SIZES: (u64, u64) = (5, 10);

/// A set of features, with one bit for each.
pub(super) type Set = u64;

/// The pairs that the earlier seeds of a block have covered.
#[derive(Debug)]
pub(super) struct Pairs {
    /// For each feature, the features that it has met. A feature that has occurred has met itself.
    met: Vec<Set>,
    /// For each feature, the features that it cannot be combined with.
    excluded: Vec<Set>,
}

fn members(set: Set) -> impl Iterator<Item = usize> {
    (0..Set::BITS as usize).filter(move |feature| set >> feature & 1 == 1)
}

impl Pairs {
    /// Starts a block. `excluded` has one entry for each feature, and must be symmetric.
    pub(super) fn new(excluded: Vec<Set>) -> Self {
        Self { met: vec![0; excluded.len()], excluded }
    }

    /// Selects the features of the next seed. They include `given`. `percents` lists the features that may be added, each
    /// with its chance to be selected before the pairs are considered.
    pub(super) fn select(&mut self, rng: &mut Rng, given: Set, percents: &[u64]) -> Set {
        let mut set = given;
        for (feature, percent) in percents.iter().enumerate() {
            if rng.percent(*percent) && self.excluded[feature] & set == 0 {
                set |= 1 << feature;
            }
        }

        let size = rng.between(SIZES.0, SIZES.1) as u32 + given.count_ones();
        while set.count_ones() < size {
            let fits = |feature: &usize| (self.excluded[*feature] | 1 << feature) & set == 0;
            let gain = |feature: usize| ((set | 1 << feature) & !self.met[feature]).count_ones();
            let candidates = (0..percents.len()).filter(fits).map(|feature| (gain(feature), rng.u64(), feature));
            let Some((.., best)) = candidates.max() else { break };
            set |= 1 << best;
        }

        members(set).for_each(|feature| self.met[feature] |= set);
        set
    }
}
