//! Tests the filters and the encoding of user events, and the list of recent events.

use bytes::Bytes;
use lictor_core::api::Error;
use lictor_core::api::event::{Event, EventList};
use lictor_core::event::buffer::Selection;
use lictor_core::event::{self, Audience, Buffer, Target};
use lictor_core::gossip::TimedEvent;
use lictor_core::id::LamportTime;
use lictor_core::rng::Rng;

use crate::harness::{CheckOutcome, RngExt as _};

/// The number of events that an agent keeps.
const KEPT: usize = 256;

/// Patterns without special characters, which match substrings.
const FILTERS: [&str; 4] = ["", "", "a", "b"];

fn draw(rng: &mut Rng) -> Event {
    let [node_filter, service_filter, tag_filter] = [(); 3].map(|()| (*rng.pick(&FILTERS)).to_owned());
    let name = (*rng.pick(&["a", "b", "_lictor-run:a"])).to_owned();
    let (id, time) = (rng.uuid(), LamportTime(rng.below(9)));
    Event { id, name, payload: Bytes::from_static(b"payload"), node_filter, service_filter, tag_filter, time }
}

/// Checks that a user event's filters select the right agents. Also checks that the event decodes correctly, and that
/// decoding fails if its name or version byte is corrupted.
pub(super) fn check_delivery(rng: &mut Rng) -> CheckOutcome {
    let event = draw(rng);
    let (node, tags) = (*rng.pick(&["xa", "b"]), ["a", "bx", "x"].map(str::to_owned));
    let mut services = Vec::new();
    for _ in 0..rng.below(3) {
        services.push((*rng.pick(&["xa", "b"]), &tags[rng.below(4) as usize..]));
    }
    let Event { node_filter, service_filter, tag_filter, .. } = &event;
    let fits = |(id, tags): &(&str, &[String])| {
        id.contains(service_filter) && (tag_filter.is_empty() || tags.iter().any(|tag| tag.contains(tag_filter)))
    };
    let has_node = node.contains(node_filter);
    let expected = match (service_filter.is_empty(), tag_filter.is_empty()) {
        (true, false) => Err(Error::TagFilterAlone),
        (is_open, _) => Ok((has_node, has_node && (is_open || services.iter().any(fits)))),
    };
    let actual = Audience::of(&event).map(|it| (it.may_have_node(node), it.has(&Target { node, services: &services })));
    require!(
        actual == expected,
        "text/event-filters",
        "{event:?} gives {actual:?} for the node {node} with {services:?}, expected {expected:?}"
    );

    let (mut sent, damage) = (event::encode(&event), rng.below(4));
    // Named commands have a version of their own, so that older agents ignore them.
    let has_version = sent.payload[0] == if event.name.len() == 1 { 1 } else { 2 };
    match damage {
        0 => sent.name.insert(0, 'x'),
        1 => sent.payload = [&[sent.payload[0] ^ 3], &sent.payload[1..]].concat().into(),
        _ => {}
    }
    let decoded = event::decode(TimedEvent { time: event.time, event: sent.clone() });
    require!(
        has_version && decoded.as_ref() == (damage > 1).then_some(&event),
        "text/event-encoding",
        "{event:?} arrives as {sent:?}, which is decoded as {decoded:?}"
    );
    Ok(())
}

/// Checks that the buffer of recent events evicts and filters correctly. The test adds random events, sometimes more
/// than the buffer can hold, and then lists them with random filters.
pub(super) fn check_buffer(rng: &mut Rng) -> CheckOutcome {
    let events: Vec<Event> = (0..*rng.pick(&[0, 9, 9, KEPT + 2])).map(|_| draw(rng)).collect();
    let (old, recent) = events.split_at(events.len().saturating_sub(KEPT));
    let mut buffer = Buffer::default();
    let evicted: Vec<Event> = events.iter().filter_map(|event| buffer.push(event.clone())).collect();
    require!(evicted == old, "text/event-list", "{} events evict {evicted:?}", events.len());
    for _ in 0..4 {
        let wanted = [(); 4].map(|()| *rng.pick(&["", "", "", "a", "b"]));
        let is_selected = |it: &&Event| {
            let fields = [&it.name, &it.node_filter, &it.service_filter, &it.tag_filter];
            fields.into_iter().zip(wanted).all(|(field, wanted)| wanted.is_empty() || field == wanted)
        };
        let events: Vec<Event> = recent.iter().filter(is_selected).cloned().collect();
        let index = events.last().map(|last| last.id.as_u64_pair()).map_or(1, |(high, low)| high ^ low);
        let [name, node_filter, service_filter, tag_filter] = wanted;
        let actual = buffer.list(Selection { name, node_filter, service_filter, tag_filter });
        let expected = EventList { index, events };
        require!(actual == expected, "text/event-list", "{wanted:?} selects {actual:?}, expected {expected:?}");
    }
    Ok(())
}
