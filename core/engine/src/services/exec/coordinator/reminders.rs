//! Announces a job a second time to the targets that have not acknowledged it, because gossip can miss an agent.
//!
//! A reminder is an event that names its targets, so the agent that fires it also sends it to them directly. Only Lictor
//! agents get a reminder: they skip a job that they already know, whereas a Consul agent would run it again.

use std::collections::BTreeMap;

use super::rollout::{max_name_bytes, quoted};
use super::{Coordinator, Purpose};
use crate::time::Instant;

/// The maximum number of reminders that are fired at once. The remaining targets wait for the next round.
const MAX_EVENTS: usize = 16;

/// The state of a job's reminders.
#[derive(Debug, Default)]
pub(super) struct Reminders {
    /// The silent targets that have had no reminder, each with the start of its wait.
    awaited: BTreeMap<String, Instant>,
    /// The time of the latest round that reminded or postponed each target.
    rounds: BTreeMap<String, Instant>,
    last_round: Instant,
    /// The time of the latest acknowledgement by any node.
    acknowledged_at: Instant,
    /// Whether the rollout has stopped, and must not start the command anywhere else.
    is_stopped: bool,
}

impl Reminders {
    pub(super) fn handle_acknowledgement(&mut self, now: Instant, node: &str) {
        self.awaited.remove(node);
        self.acknowledged_at = now;
    }

    pub(super) fn stop(&mut self) {
        self.awaited.clear();
        self.is_stopped = true;
    }
}

impl Coordinator {
    /// Starts to wait for the targets of an event. `nodes` is empty for an event that addresses all targets.
    pub(super) fn await_acknowledgements(&mut self, now: Instant, nodes: &[String]) {
        if self.reminders.is_stopped {
            return;
        }
        let addressed = self.expected.must_answer.iter().filter(|name| nodes.is_empty() || nodes.contains(name));
        let silent = addressed.filter(|name| !self.nodes.has_acknowledged(name));
        self.reminders.awaited.extend(silent.map(|name| (name.clone(), now)));
    }

    /// Returns the time of the next reminder, or [`Instant::NEVER`].
    pub(super) fn next_reminder(&self) -> Instant {
        self.reminders.awaited.values().min().map_or(Instant::NEVER, |since| self.reminder_time(*since))
    }

    /// Returns the time until which a node may still respond to its reminder. `None` stands for any node.
    pub(super) fn reminder_deadline(&self, node: Option<&str>) -> Instant {
        let round = node.map_or(Some(&self.reminders.last_round), |node| self.reminders.rounds.get(node));
        round.filter(|at| **at > Instant::ZERO).map_or(Instant::ZERO, |at| *at + self.options.wait / 2)
    }

    /// Fires the reminders that are due.
    pub(super) fn remind(&mut self, now: Instant) {
        if !self.is_idle_timer_running() || now < self.next_reminder() {
            return;
        }
        let due = self.reminders.awaited.iter().filter(|(_, since)| self.reminder_time(**since) <= now);
        let due: Vec<String> = due.map(|(name, _)| name.clone()).collect();

        self.reminders.last_round = now;
        for name in &due {
            self.reminders.rounds.insert(name.clone(), now);
            self.reminders.awaited.insert(name.clone(), now);
        }
        for batch in batches(due, max_name_bytes(&self.options)).into_iter().take(MAX_EVENTS) {
            for name in &batch {
                self.reminders.awaited.remove(name);
            }
            self.announce(Purpose::Remind, &batch);
        }
    }

    fn reminder_time(&self, since: Instant) -> Instant {
        // While acknowledgements keep arriving, the event of a large job is still spreading.
        let spread_until = if self.options.is_rolling() { since } else { self.reminders.acknowledged_at };
        since.max(spread_until).max(self.listening_since) + self.options.wait / 2
    }
}

/// Splits node names into groups that each fit into one event.
fn batches(names: Vec<String>, max_bytes: usize) -> Vec<Vec<String>> {
    let mut batches: Vec<Vec<String>> = Vec::new();
    let mut bytes = 0;
    for name in names {
        let size = quoted(&name).len() + 1;
        bytes += size;
        match batches.last_mut() {
            Some(batch) if bytes <= max_bytes => batch.push(name),
            _ => {
                bytes = size;
                batches.push(vec![name]);
            }
        }
    }
    batches
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_fit_into_events_and_omit_no_name() {
        let names = ["a", "b.c", "overlong-name", "d", "e"].map(str::to_owned).to_vec();
        assert_eq!(batches(names, 7), [vec!["a", "b.c"], vec!["overlong-name"], vec!["d", "e"]]);
    }
}
