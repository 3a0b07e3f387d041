//! Checks the filters of user events.
//!
//! | rule | guarantee |
//! |---|---|
//! | `events/invalid-refused`, `events/valid-accepted` | An event is refused if and only if it has a flaw. |
//! | `events/intact` | An agent returns an event with the name, payload and filters that the client sent. |
//! | `events/only-targets` | An agent lists only the events whose filters select it. |
//! | `events/reach-targets` | The agent that fires an event lists it at once, if the filters select that agent. |
//! | `events/list-selects` | A listing contains only the selected events, and has the index of the newest one. |

use lictor_core::api::event::{Event, EventList, Request, index_of};
use lictor_core::api::health::SERVER_SERVICE;
use lictor_core::api::{Error, EventFilter, Reply, Response};
use lictor_core::time::{Duration, Instant};

use crate::check::CheckOutcome;
use crate::require;
use crate::world::kernel::disturbances::Cause;
use crate::world::kernel::{OpenCall, World};
use crate::world::tally::exempts;

/// The time after which an agent has repeated a write that found its disk full.
pub(crate) const WRITE_RETRY: Duration = Duration::from_secs(6);

/// The only malformed pattern that clients send.
pub(crate) const MALFORMED: &str = "(";

/// The size of a payload that exceeds the limit. All other events are far below the limit.
pub(crate) const OVERSIZED: usize = 513;

/// Returns whether `pattern` matches `text`, or `None` unless the pattern consists of literal alternatives with
/// optional anchors. An empty pattern matches every text.
pub(crate) fn is_match(pattern: &str, text: &str) -> Option<bool> {
    let mut is_found = false;
    for alternative in pattern.split('|') {
        let literal = alternative.trim_start_matches('^').trim_end_matches('$');
        if !literal.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-') {
            return None;
        }
        is_found |= match (alternative.starts_with('^'), alternative.ends_with('$')) {
            (true, true) => text == literal,
            (true, false) => text.starts_with(literal),
            (false, true) => text.ends_with(literal),
            (false, false) => text.contains(literal),
        };
    }
    Some(is_found)
}

/// Returns whether an event's filters select the agent on `host`, or `None` if that is uncertain.
fn is_target(world: &World, host: usize, event: &Event) -> Option<bool> {
    let config = &world.hosts[host].config;
    let has_node = is_match(&event.node_filter, &config.name)?;
    if !has_node || event.service_filter.is_empty() {
        return Some(has_node);
    }

    // The hostile client may register and remove a service with any ID while the event is in transit.
    if world.plan.has_access_control() {
        return None;
    }
    // Every server has this service, without tags.
    let mut is_found = config.server && event.tag_filter.is_empty() && is_match(&event.service_filter, SERVER_SERVICE)?;
    for service in world.agent(host)?.local().services() {
        if !is_match(&event.service_filter, &service.id)? {
            continue;
        }
        // The agent may adopt the catalog's tags at any time.
        if service.enable_tag_override && !event.tag_filter.is_empty() {
            return None;
        }
        is_found |= event.tag_filter.is_empty();
        for tag in service.tags.iter().flatten() {
            is_found |= is_match(&event.tag_filter, tag)?;
        }
    }
    Some(is_found)
}

/// Returns whether `error` names a flaw that `event` has, or `None` if the error is not about the event.
fn has_flaw(event: &Event, error: &Error) -> Option<bool> {
    Some(match error {
        Error::InvalidEventFilter { which: EventFilter::Node, .. } => event.node_filter == MALFORMED,
        Error::InvalidEventFilter { which: EventFilter::Service, .. } => event.service_filter == MALFORMED,
        Error::InvalidEventFilter { which: EventFilter::Tag, .. } => event.tag_filter == MALFORMED,
        Error::TagFilterAlone => has_tag_filter_alone(event),
        Error::EventTooLarge { .. } => event.payload.len() >= OVERSIZED,
        _ => return None,
    })
}

fn has_tag_filter_alone(event: &Event) -> bool {
    !event.tag_filter.is_empty() && event.service_filter.is_empty()
}

fn is_valid(event: &Event) -> bool {
    let is_malformed = [&event.node_filter, &event.service_filter, &event.tag_filter].iter().any(|it| *it == MALFORMED);
    !is_malformed && !has_tag_filter_alone(event) && event.payload.len() < OVERSIZED
}

fn check_intact(sent: &Event, returned: &Event) -> CheckOutcome {
    require!(
        *returned == Event { id: returned.id, time: returned.time, ..sent.clone() },
        "events/intact",
        [Subject::name(&sent.name)],
        "the event {sent:?} was returned as {returned:?}"
    );
    Ok(())
}

/// Checks that a listing contains only events that the request selects, and whose node filters select the agent.
pub(crate) fn check_listing(world: &World, call: &OpenCall, request: &Request, listed: &EventList) -> CheckOutcome {
    let Request::List { name, node_filter, service_filter, tag_filter, .. } = request else { return Ok(()) };
    let selects = |wanted: &str, own: &str| wanted.is_empty() || wanted == own;
    let is_selected = |event: &Event| {
        selects(name, &event.name)
            && selects(node_filter, &event.node_filter)
            && selects(service_filter, &event.service_filter)
            && selects(tag_filter, &event.tag_filter)
    };
    let index = listed.events.last().map_or(1, |newest| index_of(newest.id));
    require!(
        listed.events.iter().all(is_selected) && listed.index == index,
        "events/list-selects",
        [Host(call.host)],
        "{request:?} returned {listed:?}"
    );

    // A later process on the same host may have another name.
    let host = &world.hosts[call.host];
    if !exempts("events/only-targets", host.generation != call.generation) {
        let node = &host.config.name;
        let stray = listed.events.iter().find(|event| is_match(&event.node_filter, node) == Some(false));
        require!(stray.is_none(), "events/only-targets", [Host(call.host)], "the node {node} received {stray:?}");
    }
    Ok(())
}

/// An event that a client fires, and then looks for on the same agent. Meanwhile, the client changes no service.
#[derive(Debug)]
pub(crate) struct Firing {
    /// The event. It has an ID once the agent has replied.
    event: Event,
    sent: Instant,
    /// The generation of the agent's process when the event was sent.
    generation: u64,
    /// Whether the filters selected the agent when the event was sent, or `None` if that is uncertain.
    was_target: Option<bool>,
}

impl Firing {
    /// Records that a client sends `event` to `host`. `has_pending_write` is true if an earlier request may still
    /// change the agent's services.
    pub(crate) fn new(world: &World, host: usize, event: Event, has_pending_write: bool) -> Self {
        let was_target = is_target(world, host, &event).filter(|_| !has_pending_write);
        Self { event, sent: world.now(), generation: world.hosts[host].generation, was_target }
    }

    /// Returns whether the agent must accept the event.
    pub(crate) fn is_valid(&self) -> bool {
        is_valid(&self.event)
    }

    /// Checks the reply to the request that fires the event.
    pub(crate) fn check_reply(&mut self, reply: &Reply) -> CheckOutcome {
        let event = &self.event;
        match reply {
            Ok(Response::Fired(fired)) => {
                require!(is_valid(event), "events/invalid-refused", [], "the invalid event {event:?} was fired");
                check_intact(event, fired)?;
                self.event.id = fired.id;
            }
            Ok(_) => {}
            Err(error) => require!(
                has_flaw(event, error) != Some(false),
                "events/valid-accepted",
                [],
                "the event {event:?} was refused with {error:?}, but does not have that flaw"
            ),
        }
        Ok(())
    }

    /// Checks that the agent lists the event if and only if it is a target. The request must select the event.
    pub(crate) fn check_delivery(&self, world: &World, host: usize, listed: &EventList) -> CheckOutcome {
        let event = &self.event;
        let found = listed.events.iter().find(|it| it.id == event.id);
        found.map_or(Ok(()), |found| check_intact(event, found))?;

        // Other workloads may have changed the agent's services.
        let target = &world.hosts[host];
        let is_unchanged = target.generation == self.generation && is_target(world, host, event) == self.was_target;
        let rule = if self.was_target == Some(true) { "events/reach-targets" } else { "events/only-targets" };
        match self.was_target.filter(|_| !exempts(rule, !is_unchanged)) {
            Some(false) => require!(
                found.is_none(),
                "events/only-targets",
                [Host(host)],
                "an agent received {event:?}, although the filters do not select it"
            ),
            Some(true) => {
                // With access control, another server may fire the event, and the down policy may hide it. A disk fault
                // delays the delivery.
                let may_be_missing = target.config.acl.is_on()
                    || target.disk.has_jobs()
                    || world.is_host_disturbed(host, Cause::ALL, self.sent - WRITE_RETRY);
                require!(
                    found.is_some() || exempts("events/reach-targets", may_be_missing),
                    "events/reach-targets",
                    [Host(host)],
                    "an agent fired {event:?}, whose filters select it, but does not list the event"
                );
            }
            None => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_are_unanchored_unless_they_say_otherwise() {
        let patterns = ["", "1", "^1", "^n1$", "^n2$|0$", "N", MALFORMED];
        let expected = [Some(true), Some(true), Some(false), Some(false), Some(true), Some(false), None];
        assert_eq!(patterns.map(|pattern| is_match(pattern, "n10")), expected);
    }
}
