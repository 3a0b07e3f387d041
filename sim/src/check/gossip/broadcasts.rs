//! Checks that an agent passes on every update often enough, and without a pause.

use std::collections::BTreeMap;

use lictor_core::gossip::Name;
use lictor_core::gossip::message::Message;
use lictor_core::time::Instant;
use uuid::Uuid;

use super::step::{Observed, Step};
use crate::check::CheckOutcome;
use crate::require;
use crate::world::tally::exempts;

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Update {
    State(Name),
    Intent(Name),
    Event(Uuid),
}

impl Update {
    fn from_datagram(sent: &Observed) -> Option<Self> {
        match &sent.message {
            _ if sent.is_stream => None,
            Message::Alive { name, .. }
            | Message::Suspect { name, .. }
            | Message::Dead { name, .. }
            | Message::Left { name, .. } => Some(Self::State(name.clone())),
            Message::Intent { name, .. } => Some(Self::Intent(name.clone())),
            Message::Event(timed) => Some(Self::Event(timed.event.id)),
            _ => None,
        }
    }
}

/// The broadcasts that one agent owes.
#[derive(Debug, Default)]
pub(super) struct Broadcasts {
    /// The number of transmissions of each update so far.
    owed: BTreeMap<Update, u32>,
    /// The last time at which the agent sent an update, or owed none.
    progressed: Instant,
}

impl Broadcasts {
    pub(super) fn check(&mut self, step: &Step<'_>, new_events: &[Uuid]) -> CheckOutcome {
        if step.may_be_alone() || step.gossip.counters().overflowed > step.before.counters.overflowed {
            exempts("gossip/update-passed-on", !self.owed.is_empty());
            self.owed.clear();
            return Ok(());
        }
        if self.owed.is_empty() {
            self.progressed = step.now;
        }

        self.owed.extend(new_events.iter().map(|id| (Update::Event(*id), 0)));
        for change in step.others.iter().chain([&step.own]) {
            if change.has_new_state() && (change.old.is_some() || change.new.state.is_live()) {
                self.owed.insert(Update::State(change.new.name.clone()), 0);
            }
            if change.old.is_some_and(|old| old.intent() != change.new.intent()) {
                self.owed.insert(Update::Intent(change.new.name.clone()), 0);
            }
        }
        for update in step.traffic.sent.iter().filter_map(Update::from_datagram) {
            self.progressed = step.now;
            self.owed.entry(update).and_modify(|count| *count += 1);
        }
        self.owed.retain(|_, count| *count < step.options.retransmit_mult * (step.live.start().ilog10() + 1));

        let queues = step.gossip.broadcasts();
        for (update, count) in &self.owed {
            let is_queued = match update {
                Update::State(name) => queues.members.is_about(name),
                Update::Intent(name) => queues.intents.is_about(name),
                Update::Event(_) => !queues.events.is_empty(),
            };
            require!(
                is_queued && step.now <= self.progressed + step.options.gossip_interval * 2,
                "gossip/update-passed-on",
                [Host(step.host)],
                "{} stopped sending the update {update:?} after {count} transmissions",
                step.me()
            );
        }
        Ok(())
    }
}
