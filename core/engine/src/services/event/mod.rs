//! User events, layered on top of gossip: their encoding, their filters, and a buffer of recent events.
//!
//! Gossip delivers each event once to every agent (see [`crate::gossip`]). Each agent then decides whether it is a
//! target of the event ([`filter`]), and keeps its most recent matching events ([`buffer`]). Gossip carries opaque
//! bytes, so this module encodes the names, payloads and filters.

pub mod buffer;
pub mod filter;

pub use crate::rules::pattern;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use buffer::Buffer;
pub use filter::{Audience, Target};

use crate::api::event::Event;
use crate::api::exec::NAMED_EVENT_PREFIX;
use crate::gossip::{TimedEvent, UserEvent};
use crate::peers::wire;

/// The name prefix that distinguishes user events from other gossip events. The prefix counts towards the size of an
/// event, as in Serf.
pub const PREFIX: &str = "consul:event:";

/// The name of the events that start remote execution. These events are hidden from users.
pub const REMOTE_EXECUTION: &str = "_rexec";

/// The version of [`Body`]. Events of another version are ignored.
const VERSION: u8 = 1;

/// Returns the encoding version for an event with this name.
///
/// Events that start a named command use a higher version. Older agents ignore that version and cannot produce it. This
/// prevents older servers, which do not check the `command` ACL rule, from firing such events.
fn version_of(name: &str) -> u8 {
    VERSION + u8::from(name.starts_with(NAMED_EVENT_PREFIX))
}

/// The gossip payload of an event. A version byte precedes this payload.
#[derive(Debug, Serialize, Deserialize)]
struct Body {
    payload: Bytes,
    node: String,
    service: String,
    tag: String,
}

/// Encodes an event for gossip.
#[must_use]
pub fn encode(event: &Event) -> UserEvent {
    let body = Body {
        payload: event.payload.clone(),
        node: event.node_filter.clone(),
        service: event.service_filter.clone(),
        tag: event.tag_filter.clone(),
    };
    let mut bytes = vec![version_of(&event.name)];
    wire::encode_into(&body, &mut bytes);
    UserEvent { id: event.id, name: format!("{PREFIX}{}", event.name), payload: bytes.into() }
}

/// Decodes an event from gossip. Returns `None` if the event is not a valid user event or has an unknown version.
#[must_use]
pub fn decode(timed: TimedEvent) -> Option<Event> {
    let TimedEvent { time, event: UserEvent { id, mut name, payload: bytes } } = timed;
    if !name.starts_with(PREFIX) {
        return None;
    }
    name.drain(..PREFIX.len());
    let (version, body) = bytes.split_first()?;
    if *version != version_of(&name) {
        return None;
    }
    let Body { payload, node, service, tag } = wire::decode(body).ok()?;
    Some(Event { id, name, payload, node_filter: node, service_filter: service, tag_filter: tag, time })
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use crate::id::LamportTime;

    fn event() -> Event {
        Event {
            id: Uuid::from_u128(7),
            name: "deploy".to_owned(),
            payload: Bytes::from_static(b"\x00\xff"),
            node_filter: "^web".to_owned(),
            service_filter: "app".to_owned(),
            tag_filter: "v1".to_owned(),
            time: LamportTime(3),
        }
    }

    #[test]
    fn events_round_trip() {
        let encoded = encode(&event());
        assert_eq!(encoded.name, "consul:event:deploy");
        let size = encoded.name.len() + encoded.payload.len();
        assert!(size < 40, "what wraps the payload is small: {size}");
        assert_eq!(decode(TimedEvent { time: LamportTime(3), event: encoded }), Some(event()));
    }

    #[test]
    fn foreign_events_are_ignored() {
        let time = LamportTime(1);
        let good = encode(&event());
        let damaged = |change: &dyn Fn(&mut UserEvent)| {
            let mut event = good.clone();
            change(&mut event);
            decode(TimedEvent { time, event })
        };
        assert!(damaged(&|_| {}).is_some());
        assert_eq!(damaged(&|event| event.name = "deploy".to_owned()), None, "another namespace");
        assert_eq!(damaged(&|event| event.payload = Bytes::new()), None);
        let newer = [&[9], &good.payload[1..]].concat();
        assert_eq!(damaged(&|event| event.payload = newer.clone().into()), None, "another version");
        for cut in 1..good.payload.len() {
            assert_eq!(damaged(&|event| event.payload = good.payload.slice(..cut)), None, "cut to {cut}");
        }
        assert_eq!(damaged(&|event| event.payload = [&good.payload[..], b"x"].concat().into()), None);
    }
}
