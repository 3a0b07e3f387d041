//! Checks the user events that one agent receives. No event may arrive twice, even across restarts, unless the agent
//! loses its disk. [`filters`] checks which agents receive an event.

pub(crate) mod filters;
pub(super) mod once;

use std::collections::BTreeMap;

use lictor_core::api::event::EventList;

use crate::require;

/// Events that an agent received.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReceivedEvents {
    /// The received events, keyed by ID. Each value holds two numbers:
    ///
    /// - How often the agent had been started when the event arrived.
    /// - The sequence number of the last event listing that included the event.
    events: BTreeMap<u128, (u64, u64)>,
    lists: u64,
    /// Number of events received, by name.
    names: BTreeMap<String, usize>,
}

impl ReceivedEvents {
    /// Checks an event list that the agent returned. `generation` is the agent's process generation (start count).
    /// Returns the number of new events.
    pub(crate) fn listed(&mut self, generation: u64, listed: &EventList) -> Result<u64, String> {
        let mut fresh = 0;
        self.lists += 1;
        for event in &listed.events {
            let (came, list) = self.events.entry(event.id.as_u128()).or_insert_with(|| {
                fresh += 1;
                *self.names.entry(event.name.clone()).or_default() += 1;
                (generation, 0)
            });
            require!(
                *list < self.lists,
                "events/delivered-once",
                [Subject::name(&event.name)],
                "received event {} ({}) twice",
                event.id,
                event.name
            );
            *list = self.lists;
            require!(
                *came == generation,
                "events/not-replayed",
                [Subject::name(&event.name)],
                "received event {} ({}) both before and after a restart (in runs {came} and {generation} of the agent \
                 process)",
                event.id,
                event.name
            );
        }
        Ok(fresh)
    }

    /// Returns the number of received events with this name.
    pub(crate) fn count(&self, name: &str) -> usize {
        self.names.get(name).copied().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use lictor_core::api::event::Event;
    use lictor_core::id::PeerId;

    use super::*;

    fn listed(ids: &[u128]) -> EventList {
        let event =
            |id: &u128| Event { id: PeerId::numbered(*id as u64).0, name: format!("e{id}"), ..Event::default() };
        EventList { index: 1, events: ids.iter().map(event).collect() }
    }

    #[test]
    fn repeated_event_is_detected_across_restarts() {
        let mut received = ReceivedEvents::default();
        assert_eq!(received.listed(1, &listed(&[1, 2])), Ok(2));
        assert_eq!(received.listed(1, &listed(&[1, 2, 3])), Ok(1));
        assert_eq!(received.listed(2, &listed(&[4])), Ok(1));
        assert_eq!((received.count("e3"), received.count("e5")), (1, 0));
        assert!(received.listed(2, &listed(&[4, 2])).unwrap_err().contains("restart (in runs 1 and"));
        assert!(received.listed(3, &listed(&[5, 5])).unwrap_err().contains("twice"));
    }
}
