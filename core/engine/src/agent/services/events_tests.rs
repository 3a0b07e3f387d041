//! Tests of user events on a single agent.

use bytes::Bytes;
use uuid::Uuid;

use super::*;
use crate::agent::tests::driver::{Driver, config};
use crate::api::event as asked;
use crate::api::event::{EventList, index_of};
use crate::error::Busy;
use crate::gossip::UserEvent;
use crate::id::CallId;
use crate::io::Input;
use crate::time::{Duration, Instant};

/// Starts a server that has no cluster, because events need none.
fn start(blocked_queries: usize) -> Driver {
    let mut config = config(0);
    "foobar".clone_into(&mut config.name);
    config.limits.blocked_queries = blocked_queries;
    config.gossip.send_coordinates = false;
    Driver::new(config)
}

impl Driver {
    fn fire(&mut self, event: Event) -> Result<Event, Error> {
        let id = self.call(asked::Request::Fire(event));
        match self.reply(id).expect("firing is answered at once")? {
            Response::Fired(event) => Ok(event),
            other => panic!("{other:?}"),
        }
    }

    fn fire_named(&mut self, name: &str) -> Uuid {
        self.fire(named(name)).unwrap().id
    }

    fn ask(&mut self, name: &str, index: u64, wait: Option<Duration>) -> CallId {
        let none = String::new;
        let (node_filter, service_filter, tag_filter) = (none(), none(), none());
        let name = name.to_owned();
        self.call(asked::Request::List { name, node_filter, service_filter, tag_filter, index, wait })
    }

    fn listed(&mut self, id: CallId) -> Option<EventList> {
        match self.reply(id)? {
            Ok(Response::Events(listed)) => Some(listed),
            other => panic!("{other:?}"),
        }
    }

    fn list(&mut self, name: &str) -> EventList {
        let id = self.ask(name, 0, None);
        self.listed(id).expect("without an index nothing blocks")
    }
}

fn named(name: &str) -> Event {
    Event { name: name.to_owned(), ..Event::default() }
}

#[test]
fn fired_event_is_delivered_and_listed() {
    let mut lone = start(9);
    let forged = Event { id: Uuid::from_u128(1), time: LamportTime(9), payload: "p".into(), ..named("a") };
    let fired = lone.fire(forged.clone()).unwrap();
    assert_eq!(fired.id.get_version_num(), 4, "the agent generates the ID");
    assert_eq!(fired, Event { id: fired.id, time: LamportTime(0), ..forged });
    let second = lone.fire_named("a");
    lone.fire_named("b");
    let listed = lone.list("a");
    assert_eq!(listed.index, index_of(second));
    assert_eq!(
        listed.events,
        [Event { time: LamportTime(2), ..fired }, { Event { id: second, time: LamportTime(3), ..named("a") } }]
    );
    assert_eq!(lone.list("").events.len(), 3);
    assert_eq!(lone.list("nosuch"), EventList { index: 1, events: Vec::new() });
}

/// Checks that the agent replies to a `Fire` request only after the event appears in the event list. The agent lists an
/// event only after saving its Lamport time to disk, which prevents a second delivery after a restart.
#[test]
fn firing_is_answered_once_the_event_is_listed() {
    let mut lone = start(9);
    lone.holds_job = |_| true;
    let fired = lone.call(asked::Request::Fire(named("a")));
    assert!(
        lone.reply(fired).is_none() && lone.list("a").events.is_empty(),
        "the event must wait until its Lamport time is on disk"
    );
    lone.complete_jobs();
    assert!(matches!(lone.reply(fired), Some(Ok(Response::Fired(_)))));
    assert_eq!(lone.list("a").events.len(), 1);
}

#[test]
fn events_for_other_nodes_and_exec_events_are_not_listed() {
    let mut lone = start(9);
    let with = |node: &str, service: &str, tag: &str| {
        let (node_filter, service_filter, tag_filter) = (node.to_owned(), service.to_owned(), tag.to_owned());
        Event { node_filter, service_filter, tag_filter, ..named("a") }
    };
    for (event, kept) in [
        (with("nosuch", "", ""), 0),
        (with("^fo+b", "", ""), 1),
        (with("", "consul", ""), 1),
        (with("", "consul", "x"), 0),
        (named(crate::services::event::REMOTE_EXECUTION), 0),
        (named("_other"), 1),
    ] {
        let before = lone.list("").events.len();
        lone.fire(event.clone()).unwrap();
        assert_eq!(lone.list("").events.len() - before, kept, "{event:?}");
    }
}

#[test]
fn invalid_event_is_rejected_and_not_delivered() {
    let mut lone = start(9);
    let limit = 512;
    for (event, expected) in [
        (Event { node_filter: "(".to_owned(), ..named("a") }, None),
        (Event { tag_filter: "x".to_owned(), ..named("a") }, Some(Error::TagFilterAlone)),
        (Event { payload: Bytes::from(vec![0; 512]), ..named("a") }, Some(Error::EventTooLarge { limit })),
        (Event { node_filter: "(".repeat(513), ..named("a") }, Some(Error::EventTooLarge { limit })),
        (named(&"n".repeat(500)), Some(Error::EventTooLarge { limit })),
    ] {
        let refused = lone.fire(event).unwrap_err();
        assert!(expected.is_none_or(|expected| expected == refused), "{refused}");
    }
    assert!(lone.fire(Event { payload: Bytes::from(vec![0; 480]), ..named("a") }).is_ok());
    assert_eq!(lone.list("").events.len(), 1);
    let text = Error::EventTooLarge { limit }.to_string();
    assert_eq!(text, "user event exceeds limit of 512 bytes");
}

#[test]
fn invalid_events_of_other_agents_are_ignored() {
    let mut lone = start(9);
    let good = event::encode(&named("a"));
    let wrong = event::encode(&Event { node_filter: "(".to_owned(), ..named("a") });
    let foreign = UserEvent { name: "elsewhere:a".to_owned(), ..good.clone() };
    for (time, event) in [wrong, foreign, good].into_iter().enumerate() {
        lone.agent.deliver_event(TimedEvent { time: LamportTime(time as u64), event });
    }
    let heard = lone.list("").events;
    assert_eq!(heard.iter().map(|event| event.time).collect::<Vec<_>>(), [LamportTime(2)]);
}

#[test]
fn listing_blocks_until_a_newer_matching_event_arrives() {
    let mut lone = start(9);
    let first = index_of(lone.fire_named("a"));
    let (waiting, no_events_yet) = (lone.ask("a", first, None), lone.ask("none", 1, None));
    assert_eq!(lone.agent.open_calls(), (2, 0));
    lone.fire_named("b");
    assert_eq!(
        (lone.listed(waiting), lone.listed(no_events_yet)),
        (None, None),
        "an event with another name wakes no query"
    );
    let second = index_of(lone.fire_named("a"));
    let listed = lone.listed(waiting).expect("a matching event wakes the query");
    assert_eq!((listed.index, listed.events.len()), (second, 2));
    let stale = lone.ask("a", first, None);
    assert!(lone.listed(stale).is_some(), "an older index does not block");
    lone.fire_named("none");
    assert_eq!(lone.listed(no_events_yet).expect("the first event with this name wakes the query").events.len(), 1);
    assert_eq!(lone.agent.open_calls(), (0, 0));
}

#[test]
fn listing_wakes_when_its_newest_event_is_evicted() {
    let mut lone = start(9);
    let index = index_of(lone.fire_named("a"));
    let waiting = lone.ask("a", index, None);
    for _ in 1..event::buffer::KEPT {
        lone.fire_named("b");
    }
    assert_eq!(lone.listed(waiting), None);
    lone.fire_named("b");
    assert_eq!(lone.listed(waiting), Some(EventList { index: 1, events: Vec::new() }));
}

#[test]
fn listing_times_out_after_its_wait_plus_jitter() {
    let mut lone = start(9);
    let waiting = lone.ask("a", 1, Some(Duration::from_secs(16)));
    let longest = lone.ask("a", 1, Some(Duration::from_secs(3600)));
    lone.wait_until(Instant::from_millis(15_999));
    assert_eq!(lone.listed(waiting), None);
    lone.wait_until(Instant::from_millis(17_001));
    assert_eq!(lone.listed(waiting), Some(EventList { index: 1, events: Vec::new() }));
    assert_eq!(lone.listed(longest), None);
    lone.wait_until(Instant::from_millis(64_000));
    assert!(lone.listed(longest).is_some(), "the wait is capped at the maximum query time");
    assert_eq!(lone.agent.open_calls(), (0, 0));
}

#[test]
fn blocked_listings_are_limited_and_freed_on_hangup() {
    let mut lone = start(2);
    let (first, second) = (lone.ask("a", 1, None), lone.ask("a", 1, None));
    let refused = lone.ask("a", 1, None);
    let busy = Error::Busy { what: Busy::BlockedQueries, limit: 2 };
    assert_eq!(lone.reply(refused), Some(Err(busy)));
    lone.input(Input::Hangup { id: first });
    assert_eq!(lone.agent.open_calls(), (1, 0));
    let third = lone.ask("a", 1, None);
    lone.fire_named("a");
    assert_eq!(lone.listed(first), None);
    assert!(lone.listed(second).is_some() && lone.listed(third).is_some());
}
