//! Choices that are always valid, but that production never makes. Simulations enable them to exercise rare states.

use crate::described::described_enum;
use crate::rng::Rng;

described_enum! {
    /// A place at which a state machine can make a rare choice.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
    #[serde(rename_all = "snake_case")]
    #[non_exhaustive]
    pub enum Choice {
        /// A voter denies a pre-vote that it could grant.
        DenyPreVote,
        /// A leader sends one entry per message.
        SingleEntry,
        /// A leader sends its heartbeats early.
        EarlyHeartbeat,
        /// A server takes a snapshot early.
        EarlySnapshot,
        /// A server evicts all applied entries from memory.
        TrimLog,
        /// A read skips the leader's fast path.
        /// The leader publishes a view without its lease.
        HideLease,
        /// A server evaluates a blocked query although nothing has changed.
        SpuriousWake,
        /// A change stream gets small batches.
        SmallBatch,
        /// A small reply travels in chunks.
        ChunkReply,
    }
}

impl Choice {
    /// All choices.
    pub const ALL: &[Self] = &[
        Self::DenyPreVote,
        Self::SingleEntry,
        Self::EarlyHeartbeat,
        Self::EarlySnapshot,
        Self::TrimLog,
        Self::HideLease,
        Self::SpuriousWake,
        Self::SmallBatch,
        Self::ChunkReply,
    ];

    /// Returns the odds with which the option `rare_choices` makes this choice.
    const fn default_one_in(self) -> u16 {
        match self {
            Self::SmallBatch => 2,
            Self::DenyPreVote | Self::SingleEntry | Self::SpuriousWake => 8,
            Self::HideLease => 16,
            Self::EarlyHeartbeat => 32,
            Self::ChunkReply => 64,
            Self::EarlySnapshot => 512,
            Self::TrimLog => 1024,
        }
    }
}

/// The odds of each choice. By default, no choice is ever made.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Odds([u16; Choice::ALL.len()]);

impl Odds {
    /// Returns the odds for a value of the option `rare_choices`, which enables all choices or none.
    #[must_use]
    pub fn new(rare_choices: bool) -> Self {
        let mut odds = Self::default();
        for choice in Choice::ALL.iter().filter(|_| rare_choices) {
            odds.set(*choice, choice.default_one_in());
        }
        odds
    }

    /// Sets the probability of a choice to one in `one_in`. Zero disables the choice.
    pub const fn set(&mut self, choice: Choice, one_in: u16) {
        self.0[choice as usize] = one_in;
    }

    /// Decides whether to make a choice. A disabled choice consumes no random number.
    #[inline]
    pub fn chooses(&self, choice: Choice, rng: &mut Rng) -> bool {
        let one_in = self.0[choice as usize];
        one_in > 0 && rng.one_in(one_in.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_enabled_choice_is_made() {
        let mut odds = Odds::new(false);
        odds.set(Choice::TrimLog, 1);

        let mut rng = Rng::seeded(1);
        let made: Vec<_> = Choice::ALL.iter().filter(|choice| odds.chooses(**choice, &mut rng)).collect();
        assert_eq!(made, [&Choice::TrimLog]);
    }
}
