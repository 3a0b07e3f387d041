//! User events: fired here, received here, listed here.
//!
//! Gossip delivers a fired event to every agent, this one included. Each buffers the events that select its node, and
//! lists them without asking a server.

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

/// The name of the event by which the leader announces a restore. It is not listed.
const RESTORED: &str = "_lictor-restored";

/// Has all agents compare their registrations with the catalog, which a restore has replaced.
pub(crate) fn announce_restore(cx: &Context, gossip: &mut Gossip, rng: &mut Rng) {
    // If this agent is leaving, the periodic comparison corrects the catalog.
    let _ = fire(cx, gossip, rng, Event { name: RESTORED.to_owned(), ..Event::default() });
}

/// Validates an event.
///
/// # Errors
/// If it is too large, or one of its filters is none.
pub(crate) fn check(cx: &Context, event: &Event) -> Result<(), Error> {
    let limit = cx.config.gossip.options.user_event_bytes;
    if event.node_filter.len() + event.service_filter.len() + event.tag_filter.len() > limit {
        // Oversized filters are not compiled.
        return Err(Error::EventTooLarge { limit });
    }
    Audience::of(event).map(drop)
}

/// Gives an event its ID, and hands it to gossip.
pub(crate) fn fire(cx: &Context, gossip: &mut Gossip, rng: &mut Rng, event: Event) -> Result<Event, Error> {
    let event = Event { id: rng.uuid(), time: LamportTime::default(), ..event };
    let fired = gossip.fire(cx.now, event::encode(&event));
    fired.map(|_| event).map_err(|why| match why {
        FireError::TooLarge { limit, .. } => Error::EventTooLarge { limit },
        FireError::Leaving => Error::Leaving,
    })
}

/// A user event that has reached this agent.
#[derive(Debug)]
pub(crate) struct Delivery {
    pub(crate) event: Event,
    /// Whether the event was added to the buffer.
    is_listed: bool,
    /// The event that made room for it.
    evicted: Option<Event>,
}

impl Services {
    /// Handles an event, which arrives once only. If its filters select this node, buffers it or runs its command.
    /// Returns `None` if it cannot be decoded.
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

    /// Returns the buffered events that a listing selects.
    pub(crate) fn list_events(&self, listing: Listing<'_>) -> Response {
        Response::Events(self.events.list(listing.selection))
    }

    /// Returns the services of this agent, each with its ID and tags.
    fn own_services(&self, cx: &Context) -> Vec<(&str, &[String])> {
        let consul = cx.config.server.then_some((CONSUL, &[] as &[String]));
        let registered = self
            .registrations
            .services()
            .map(|service| (service.id.as_str(), service.tags.as_deref().unwrap_or_default()));
        consul.into_iter().chain(registered).collect()
    }
}

/// A request for buffered events.
#[derive(Clone, Copy)]
pub(crate) struct Listing<'a> {
    selection: Selection<'a>,
    /// The index of the result that the caller knows; 0 for none.
    index: u64,
}

impl<'a> Listing<'a> {
    /// Returns the listing that a request asks for, if any.
    pub(crate) fn of(request: &'a Request) -> Option<Self> {
        let Request::Event(api::Request::List { name, node_filter, service_filter, tag_filter, index, .. }) = request
        else {
            return None;
        };
        Some(Self { selection: Selection { name, node_filter, service_filter, tag_filter }, index: *index })
    }

    /// Returns whether the caller already has this result.
    pub(crate) fn knows(self, response: &Response) -> bool {
        matches!(response, Response::Events(list) if list.index == self.index)
    }

    /// Returns whether a delivery may have changed the result.
    pub(crate) fn is_affected_by(self, delivery: &Delivery) -> bool {
        delivery.is_listed && delivery.evicted.iter().chain([&delivery.event]).any(|event| self.selection.has(event))
    }
}

#[cfg(test)]
#[path = "events_tests.rs"]
mod tests;
