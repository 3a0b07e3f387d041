//! A buffer of this agent's most recent user events, in order of arrival. It holds only events that targeted this
//! agent.

use std::collections::VecDeque;

use crate::api::event::{Event, EventList, index_of};

/// The maximum number of events in the buffer (as in Consul).
pub const KEPT: usize = 256;

/// The index of an empty event list. The value is not 0, because a query with index 0 never blocks.
pub const EMPTY_INDEX: u64 = 1;

/// Criteria for selecting events. An empty field matches every event.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Selection<'a> {
    /// The name that the events must have.
    pub name: &'a str,
    /// Selects the events that were fired with exactly this node filter. The filter is compared as a string, and is not
    /// evaluated.
    pub node_filter: &'a str,
    /// Selects the events that were fired with this service filter.
    pub service_filter: &'a str,
    /// Selects only the events whose tag filter equals this string. An empty string matches all events.
    pub tag_filter: &'a str,
}

impl Selection<'_> {
    /// Returns whether the selection includes an event.
    #[must_use]
    pub fn has(&self, event: &Event) -> bool {
        let same = |wanted: &str, is: &str| wanted.is_empty() || wanted == is;
        same(self.name, &event.name)
            && same(self.node_filter, &event.node_filter)
            && same(self.service_filter, &event.service_filter)
            && same(self.tag_filter, &event.tag_filter)
    }
}

/// The most recent events. The buffer never holds more than [`KEPT`] events.
#[derive(Clone, Debug, Default)]
pub struct Buffer(VecDeque<Event>);

impl Buffer {
    /// Adds an event. If the buffer was full, evicts and returns the oldest event.
    pub fn push(&mut self, event: Event) -> Option<Event> {
        let evicted = if self.0.len() == KEPT { self.0.pop_front() } else { None };
        self.0.push_back(event);
        evicted
    }

    /// Returns the index that [`list`](Self::list) would report for this selection.
    #[must_use]
    pub fn index(&self, selection: Selection<'_>) -> u64 {
        self.0.iter().rfind(|event| selection.has(event)).map_or(EMPTY_INDEX, |newest| index_of(newest.id))
    }

    /// Returns the selected events, oldest first.
    #[must_use]
    pub fn list(&self, selection: Selection<'_>) -> EventList {
        let events = self.0.iter().filter(|event| selection.has(event)).cloned().collect();
        EventList { index: self.index(selection), events }
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    fn event(name: &str, id: u128) -> Event {
        Event { id: Uuid::from_u128(id), name: name.to_owned(), ..Event::default() }
    }

    #[test]
    fn index_comes_from_newest_selected_event() {
        let mut buffer = Buffer::default();
        let a = Selection { name: "a", ..Selection::default() };
        assert_eq!(buffer.list(a), EventList { index: EMPTY_INDEX, events: Vec::new() });
        buffer.push(event("a", 11));
        buffer.push(event("b", 12));
        assert_eq!(buffer.list(a), EventList { index: 11, events: vec![event("a", 11)] });
        assert_eq!(buffer.index(Selection::default()), 12);
        let filtered = Event { node_filter: "n".to_owned(), ..event("a", 13) };
        buffer.push(filtered.clone());
        assert_eq!(buffer.list(Selection { node_filter: "n", ..a }).events, [filtered]);
        assert_eq!(buffer.list(Selection { node_filter: "m", ..a }).events, []);
        assert_eq!(buffer.list(a).events.len(), 2);
    }

    #[test]
    fn full_buffer_evicts_oldest() {
        let mut buffer = Buffer::default();
        for id in 0..KEPT as u128 {
            assert_eq!(buffer.push(event("a", id)), None);
        }
        assert_eq!(buffer.push(event("b", 999)), Some(event("a", 0)));
        let all = buffer.list(Selection::default());
        assert_eq!((all.events.len(), all.events[0].id, all.index), (KEPT, Uuid::from_u128(1), 999));
    }
}
