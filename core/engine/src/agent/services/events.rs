//! Fires, receives and lists user events on this agent.
//!
//! Gossip delivers a fired event to every agent, including the one that fired it. Each agent buffers the events that
//! target its node, and lists them without querying a server.

use std::net::SocketAddr;

use super::Services;
use crate::agent::context::Context;
use crate::api::event::{self as api, Event};
use crate::api::{Error, Request, Response};
use crate::gossip::{FireError, Gossip, TimedEvent};
use crate::id::LamportTime;
use crate::io::Notice;
use crate::rng::Rng;
use crate::services::event::buffer::Selection;
use crate::services::event::{self, Audience, Target};
use crate::services::exec::layout::Announcement;

/// The ID of the service that every server has.
const CONSUL: &str = "consul";

/// The name of the internal event that the leader fires after a snapshot restore. The event is hidden from event
/// listings.
const RESTORED: &str = "_lictor-restored";

/// The maximum number of agents that get a job's event directly. The coordinator names fewer nodes in one event.
const MAX_DIRECT_RECEIVERS: usize = 128;

/// Fires an event that makes all agents compare their registrations with the restored catalog.
pub(crate) fn announce_restore(cx: &Context, gossip: &mut Gossip, rng: &mut Rng) {
    // Ignore errors. Firing fails if this agent is leaving, and the periodic anti-entropy comparison then corrects the
    // catalog instead.
    let _ = fire(cx, gossip, rng, Event { name: RESTORED.to_owned(), ..Event::default() });
}

/// Validates an event.
///
/// # Errors
/// Fails if the event's filters are too large or invalid.
pub(crate) fn check(cx: &Context, event: &Event) -> Result<(), Error> {
    let limit = cx.config.gossip.options.user_event_bytes;
    if event.node_filter.len() + event.service_filter.len() + event.tag_filter.len() > limit {
        // Check the size first, so that oversized filters are never compiled.
        return Err(Error::EventTooLarge { limit });
    }
    Audience::of(event).map(drop)
}

/// Assigns the event an ID and broadcasts it through gossip.
pub(crate) fn fire(cx: &Context, gossip: &mut Gossip, rng: &mut Rng, event: Event) -> Result<Event, Error> {
    let event = Event { id: rng.uuid(), time: LamportTime::default(), ..event };
    let receivers = direct_receivers(gossip, &event);
    let fired = gossip.fire_to(cx.now, event::encode(&event), &receivers);
    fired.map(|_| event).map_err(|why| match why {
        FireError::TooLarge { limit, .. } => Error::EventTooLarge { limit },
        FireError::Leaving => Error::Leaving,
    })
}

/// Returns the addresses of the live members that a job's event selects by name, unless there are too many.
fn direct_receivers(gossip: &Gossip, event: &Event) -> Vec<SocketAddr> {
    if !Announcement::is_event(&event.name) || event.node_filter.is_empty() {
        return Vec::new();
    }
    let Ok(audience) = Audience::of(event) else { return Vec::new() };

    let live = gossip.members().filter(|member| member.state.is_live());
    let selected = live.filter(|member| audience.may_have_node(member.name.as_str()));
    let addresses: Vec<_> = selected.map(|member| member.address).take(MAX_DIRECT_RECEIVERS + 1).collect();
    if addresses.len() > MAX_DIRECT_RECEIVERS { Vec::new() } else { addresses }
}

/// A user event that has reached this agent.
#[derive(Debug)]
pub(crate) struct Delivery {
    pub(crate) event: Event,
    /// Whether the event was added to the buffer.
    is_listed: bool,
    /// The event that was evicted from the buffer to make space for this one.
    evicted: Option<Event>,
}

impl Services {
    /// Handles a user event. Gossip delivers each event only once. The event takes effect only if its filters match
    /// this node. If the event announces a remote execution job, the job is started. Any other event is buffered.
    /// Returns `None` if the event cannot be decoded.
    pub(crate) fn handle_event(&mut self, cx: &mut Context, timed: TimedEvent) -> Option<Delivery> {
        let event = event::decode(timed)?;
        if event.name == RESTORED {
            self.registrations.handle_restore(cx.now);
            return Some(Delivery { event, is_listed: false, evicted: None });
        }
        let target = Target { node: &cx.config.name, services: &self.own_services(cx) };
        // The filters of another agent's event may be invalid.
        let is_selected = Audience::of(&event).is_ok_and(|audience| audience.has(&target));
        let is_listed = is_selected && !Announcement::is_event(&event.name);
        let mut evicted = None;
        if is_listed {
            cx.notify(Notice::UserEvent { name: event.name.clone(), id: event.id });
            evicted = self.events.push(event.clone());
        } else if is_selected {
            self.runner.handle_announcement(cx.now, &event.name, &event.payload);
        }
        Some(Delivery { event, is_listed, evicted })
    }

    /// Returns the buffered events that match a list request.
    pub(crate) fn list_events(&self, listing: Listing<'_>) -> Response {
        Response::Events(self.events.list(listing.selection))
    }

    /// Returns the ID and tags of each of this agent's services.
    fn own_services(&self, cx: &Context) -> Vec<(&str, &[String])> {
        let consul = cx.config.server.then_some((CONSUL, &[] as &[String]));
        let registered = self
            .registrations
            .services()
            .map(|service| (service.id.as_str(), service.tags.as_deref().unwrap_or_default()));
        consul.into_iter().chain(registered).collect()
    }
}

/// A request to list buffered events.
#[derive(Clone, Copy)]
pub(crate) struct Listing<'a> {
    selection: Selection<'a>,
    /// The index of the result that the caller already has, or 0 for none.
    index: u64,
}

impl<'a> Listing<'a> {
    /// Extracts the filters and the blocking index from a request to list user events. Returns `None` for any other
    /// request.
    pub(crate) fn of(request: &'a Request) -> Option<Self> {
        let Request::Event(api::Request::List { name, node_filter, service_filter, tag_filter, index, .. }) = request
        else {
            return None;
        };
        Some(Self { selection: Selection { name, node_filter, service_filter, tag_filter }, index: *index })
    }

    /// Returns whether the caller has already seen the event list in `response`, judging by the list's index.
    pub(crate) fn knows(self, response: &Response) -> bool {
        matches!(response, Response::Events(list) if list.index == self.index)
    }

    /// Returns whether the delivery of a user event may have changed the result of this list request.
    pub(crate) fn is_affected_by(self, delivery: &Delivery) -> bool {
        delivery.is_listed && delivery.evicted.iter().chain([&delivery.event]).any(|event| self.selection.has(event))
    }
}

#[cfg(test)]
#[path = "events_tests.rs"]
mod tests;
