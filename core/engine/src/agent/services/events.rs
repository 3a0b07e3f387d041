//! User events: fired here, received here, listed here.
//!
//! What is fired goes into the pool and comes back from there, as it does on every other agent. A call that waits for an event
//! waits beside those that wait for a change of the store, within the same limits, but for this agent alone: nothing is
//! asked of a leader.

use super::Services;
use crate::agent::calls::{Calls, OpenCall, Stage, limits};
use crate::agent::context::Context;
use crate::api::event::{self as api, Event};
use crate::api::{Error, Request, Response};
use crate::event::buffer::Selection;
use crate::event::{self, Audience, REMOTE_EXECUTION, Target};
use crate::gossip::{FireError, Gossip, TimedEvent};
use crate::id::{LamportTime, Ticket};
use crate::io::Notice;
use crate::rng::Rng;
use crate::time::Duration;
use crate::watch::Interest;

/// The ID of the service that every server has.
const CONSUL: &str = "consul";

/// Longest wait for an event to come back. It does not as long as the disk has no room for the clock of events.
const RETURN_TIMEOUT: Duration = Duration::from_secs(5);

/// Checks whether an event can be fired, whoever wants it.
///
/// # Errors
/// If it is too large, or one of its filters is none.
pub(crate) fn check(cx: &Context, event: &Event) -> Result<(), Error> {
    let limit = cx.config.gossip.options.user_event_bytes;
    if event.node_filter.len() + event.service_filter.len() + event.tag_filter.len() > limit {
        // It need not be read to know that.
        return Err(Error::EventTooLarge { limit });
    }
    Audience::of(event).map(drop)
}

/// Fires an event.
pub(crate) fn fire(cx: &Context, gossip: &mut Gossip, rng: &mut Rng, event: Event) -> Result<Event, Error> {
    let event = Event { id: rng.uuid(), time: LamportTime::default(), ..event };
    let fired = gossip.fire(cx.now, event::encode(&event));
    fired.map(|_| event).map_err(|why| match why {
        FireError::TooLarge { limit, .. } => Error::EventTooLarge { limit },
        FireError::Leaving => Error::Leaving,
    })
}

/// Answers whoever fired an event once it has come back: then it is listed here, and no restart can make it unheard.
pub(crate) fn await_fired(cx: &Context, calls: &mut Calls, ticket: Ticket, fired: Result<Event, Error>) {
    match fired {
        Ok(event) => {
            if let Some(open) = calls.get_mut(ticket) {
                open.call.request = api::Request::Fire(event).into();
            }
            calls.enter(ticket, Stage::Pending, Some(cx.now + RETURN_TIMEOUT));
        }
        Err(error) => calls.reply(ticket, Err(error)),
    }
}

/// Tells a client which event it has fired.
pub(crate) fn answer_fired(calls: &mut Calls, ticket: Ticket) {
    if let Some(Request::Event(api::Request::Fire(event))) = calls.get(ticket).map(|open| &open.call.request) {
        let reply = Response::Fired(event.clone());
        calls.reply(ticket, Ok(reply));
    }
}

impl Services {
    /// Handles an event that has come back, or has come from elsewhere.
    pub(crate) fn handle_event(&mut self, cx: &mut Context, calls: &mut Calls, timed: TimedEvent) {
        let Some(event) = event::decode(timed) else { return };
        let id = event.id;
        self.take_event(cx, calls, &event);
        let is_fired = |open: &OpenCall| {
            let request = &open.call.request;
            open.stage == Stage::Pending
                && matches!(request, Request::Event(api::Request::Fire(event)) if event.id == id)
        };
        for ticket in calls.in_stage(is_fired) {
            answer_fired(calls, ticket);
        }
    }

    /// Takes an event that has come for the first and only time, and will not come again after a restart. If it is
    /// meant for this node, it is kept, and the calls that wait for it are answered; a command that it asks for is
    /// run.
    fn take_event(&mut self, cx: &mut Context, calls: &mut Calls, event: &Event) {
        // What others fire need not have passed our own examination.
        let Ok(audience) = Audience::of(event) else { return };
        let services = self.own_services(cx);
        if !audience.has(&Target { node: &cx.config.name, services: &services }) {
            return;
        }
        if event.name == REMOTE_EXECUTION {
            return self.runner.handle_event(cx.now, &event.payload);
        }
        cx.notify(Notice::UserEvent { name: event.name.clone(), id: event.id });
        let forgotten = self.events.push(event.clone());
        let is_concerned = |ticket: &Ticket| {
            let may_read =
                |open: &OpenCall| open.authority.as_ref().is_none_or(|authority| authority.may_read_event(&event.name));
            let Some((selection, index)) = listing(calls, *ticket).filter(|_| calls.get(*ticket).is_some_and(may_read))
            else {
                return false;
            };
            let may_differ = selection.has(event) || forgotten.as_ref().is_some_and(|event| selection.has(event));
            may_differ && self.events.index(selection) != index
        };
        let concerned: Vec<Ticket> = calls.blocked_on_events().filter(is_concerned).collect();
        for ticket in concerned {
            self.answer_listing(calls, ticket);
        }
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

    /// Answers a listing, or blocks it as long as it would say nothing new.
    pub(crate) fn serve_listing(&self, cx: &Context, calls: &mut Calls, rng: &mut Rng, ticket: Ticket) {
        let Some((selection, index)) = listing(calls, ticket) else { return };
        if index == 0 || self.events.index(selection) != index {
            return self.answer_listing(calls, ticket);
        }
        if let Err(busy) = calls.check_blocked(cx.config.limits.blocked_queries) {
            return calls.reply(ticket, Err(busy));
        }
        let wait = match calls.get(ticket).map(|open| &open.call.request) {
            Some(Request::Event(api::Request::List { wait, .. })) => *wait,
            _ => None,
        };
        let until = cx.now + limits::longest_block(&cx.config.limits, rng, wait);
        calls.block(ticket, Some(Interest::Event), until, None);
    }

    /// Answers a listing as it is now.
    pub(crate) fn answer_listing(&self, calls: &mut Calls, ticket: Ticket) {
        let Some((selection, _)) = listing(calls, ticket) else { return };
        let listed = self.events.list(selection);
        calls.reply(ticket, Ok(Response::Events(listed)));
    }
}

/// Returns what a call wants listed, and the index that it knows.
fn listing(calls: &Calls, ticket: Ticket) -> Option<(Selection<'_>, u64)> {
    match &calls.get(ticket)?.call.request {
        Request::Event(api::Request::List { name, node_filter, service_filter, tag_filter, index, wait: _ }) => {
            Some((Selection { name, node_filter, service_filter, tag_filter }, *index))
        }
        _ => None,
    }
}

#[cfg(test)]
#[path = "events_tests.rs"]
mod tests;
