//! The latest user events of an agent: those that targeted it, in the order in which it received them.

use std::collections::VecDeque;

use crate::api::event::{Event, EventList, index_of};

/// The number of events in the buffer (as in Consul).
pub const KEPT: usize = 256;

/// The index of a list without events. It is not 0, which would never block.
pub const EMPTY_INDEX: u64 = 1;

/// A selection of events. An empty field selects all.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Selection<'a> {
    /// The name that the events must have.
    pub name: &'a str,
    /// The node filter that the events must have. Filters are compared as text, not applied.
    pub node_filter: &'a str,
    /// The service filter that the events must have.
    pub service_filter: &'a str,
    /// The tag filter that the events must have.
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

/// The latest events. Invariant: never more than [`KEPT`].
#[derive(Clone, Debug, Default)]
pub struct Buffer(VecDeque<Event>);

impl Buffer {
    /// Adds an event, and returns the oldest one if that had to make room.
    pub fn push(&mut self, event: Event) -> Option<Event> {
        let evicted = if self.0.len() == KEPT { self.0.pop_front() } else { None };
        self.0.push_back(event);
        evicted
    }

    /// Returns the index of [`list`](Self::list).
    #[must_use]
    pub fn index(&self, selection: Selection<'_>) -> u64 {
        self.0.iter().rfind(|event| selection.has(event)).map_or(EMPTY_INDEX, |newest| index_of(newest.id))
    }

    /// Returns the selected events, the newest last.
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
    fn index_is_that_of_newest_selected_event() {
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
