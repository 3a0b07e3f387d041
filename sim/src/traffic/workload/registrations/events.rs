//! Generates user events, and the requests that list them.

use bytes::Bytes;
use lictor_core::api::event::{Event, Request};
use lictor_core::rng::Rng;

use crate::check::events::filters::{MALFORMED, OVERSIZED};
use crate::traffic::workload::records::{rarely, text};
use crate::world::kernel::World;
use crate::world::kernel::rng::RngExt as _;

/// The patterns for service IDs. The pattern `service-0` is only a name, so it must match no service.
const SERVICES: &[&str] = &["^s0$", "^s1$", "^s0$|^s2$", "^s1|^s2", "ice-1", "service-0", "^consul$"];

/// The patterns for tags. Unlike `?tag`, they distinguish case.
const TAGS: &[&str] = &["blue", "lue", "^green$", "^Blue$|^green$"];

/// Generates an event for the agent on `host` to fire. A few events are invalid.
pub(super) fn event(rng: &mut Rng, world: &World, host: usize) -> Event {
    let own = &world.hosts[host].config.name;
    let other = &rng.pick(&world.hosts).config.name;
    let nodes = [own.clone(), format!("^{other}$"), format!("^{other}$|^{own}$")];
    let mut event = Event {
        name: format!("e{}", rng.below(3)),
        payload: Bytes::from(*rng.pick(&[&b""[..], b"deploy", b"\0\xff"])),
        node_filter: if rng.one_in(4) { rng.pick(&nodes).clone() } else { String::new() },
        service_filter: rarely(rng, 2, SERVICES),
        ..Event::default()
    };
    if !event.service_filter.is_empty() {
        event.tag_filter = rarely(rng, 2, TAGS);
    }
    match rng.below(50) {
        0 => MALFORMED.clone_into(&mut event.node_filter),
        1 => MALFORMED.clone_into(&mut event.service_filter),
        2 => MALFORMED.clone_into(&mut event.tag_filter),
        3 => {
            event.service_filter.clear();
            event.tag_filter = text(rng, TAGS);
        }
        4 => event.payload = vec![0; OVERSIZED].into(),
        _ => {}
    }
    event
}

/// Generates a request that lists `event` among others, and does not block.
pub(super) fn listing(rng: &mut Rng, event: &Event) -> Request {
    Request::List {
        name: rarely(rng, 2, &[&event.name]),
        node_filter: rarely(rng, 2, &[&event.node_filter]),
        service_filter: rarely(rng, 2, &[&event.service_filter]),
        tag_filter: rarely(rng, 2, &[&event.tag_filter]),
        index: 0,
        wait: None,
    }
}
