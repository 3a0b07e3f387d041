//! Decides when the program has started. Faults wait until then, and a program that never gets there is untestable.

use super::Judge;
use super::rule::{Verdict, longest_sleep};
use crate::programs::text::{copy_name, quote, seconds};

impl Judge {
    pub(super) fn check_startup(&mut self) {
        let (facts, patience) = (&self.facts, self.settings.patience);
        let is_mute = |copy: &usize| {
            let process = &facts.copies[*copy];
            process.first_request.is_none() && process.awake > process.separated_at.unwrap_or_default() + patience
        };
        if let Some(copy) = facts.running().find(is_mute) {
            let why = format!(
                "{} sent no request to its agent within {}. The agent is not on port 8500: make the program read \
                 CONSUL_HTTP_ADDR, or pass it {{addr}}, or {{host}} and {{port}}. If it starts slowly, raise --patience",
                copy_name(copy),
                seconds(patience)
            );
            self.verdict.get_or_insert(Verdict::Untestable { copy: Some(copy), why });
        }
        if facts.ready_at.is_some() || facts.kinds.is_empty() || !facts.all_are_ready() {
            return;
        }
        // A fault on the first acquisition can prevent the first action. `abandoned-lock` decides about that.
        let limit = if facts.faults == 0 { longest_sleep(patience) } else { self.recovery_limit() };
        let is_late = facts.calm_since.is_some_and(|calm| facts.now > calm + limit);
        match self.unfinished_startup(&format!("for {} after the start (see --patience)", seconds(limit))) {
            None => match self.views.blind_spot(facts) {
                None => self.facts.ready_at = Some(facts.now),
                Some((copy, key)) => {
                    let (name, key) = (copy_name(copy), quote(key.name.as_bytes()));
                    let why = format!(
                        "the first view of {name} contains all values of {key}, so it cannot show a missed change: \
                         choose values that occur nowhere else in the view"
                    );
                    self.conclude(Verdict::Untestable { copy: Some(copy), why });
                }
            },
            Some(verdict) if is_late => self.conclude(verdict),
            Some(_) => {}
        }
    }

    /// Returns the verdict for a program that lacks a part of its startup. `when` completes the message.
    pub(in crate::programs) fn unfinished_startup(&self, when: &str) -> Option<Verdict> {
        let facts = &self.facts;
        let (copy, why) = if facts.ready_at.is_some() || self.has_allowed {
            return None;
        } else if let Some(copy) = facts.copies.iter().position(|process| process.awaits_ready) {
            (copy, format!("{} had not passed --ready {when}", copy_name(copy)))
        } else if self.settings.has_acts && !facts.has_acted {
            let holder = facts.locks.values().next().map_or(0, |lock| lock.copy);
            (holder, format!("nobody led: {} {when}", self.settings.never_acted()))
        } else if facts.is_job && !self.has_succeeded && !facts.has_acted {
            (0, format!("the job did not exit with status 0 {when}"))
        } else {
            let mistake = self.views.laggard(facts)?;
            (mistake.0, self.views.describe(facts, mistake, when))
        };
        Some(Verdict::Untestable { copy: Some(copy), why })
    }
}
