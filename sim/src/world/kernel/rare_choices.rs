//! The [rare choices](lictor_core::rare) that faults have enabled.

use lictor_core::rare::{Choice, Odds};

use super::{Phase, World};

impl World {
    /// Makes all agents take a choice one time in `one_in`, until the faults end.
    pub(crate) fn enable_choice(&mut self, choice: Choice, one_in: u16) {
        self.choices.push((choice, one_in));
        (0..self.hosts.len()).for_each(|host| self.apply_choices(host));
    }

    /// Returns whether an agent may have made a choice in this run.
    pub(crate) fn may_have_chosen(&self, choice: Choice) -> bool {
        self.plan.rare_choices || self.choices.iter().any(|(enabled, _)| *enabled == choice)
    }

    /// Gives a running agent the odds of the current phase.
    pub(super) fn apply_choices(&mut self, host: usize) {
        if self.choices.is_empty() {
            return;
        }
        let mut odds = Odds::new(self.plan.rare_choices);
        for (choice, one_in) in self.choices.iter().filter(|_| self.phase == Phase::Faults) {
            odds.set(*choice, *one_in);
        }
        if let Some(agent) = &mut self.hosts[host].agent {
            agent.set_rare_odds(odds);
        }
    }
}
