//! Test cases for user events: their size limit and their filters.

use lictor_core::rng::Rng;

use super::step::{Step, same};
use crate::world::kernel::rng::RngExt as _;

/// The size limit of an event.
const EVENT_BYTES: usize = 512;
/// The filter patterns for generated events. The patterns have no special characters, so they act as substring matches.
const FILTERS: [&str; 4] = ["", "", "a", "b"];

/// Fires oversized events, which must be rejected. On a server, also fires an event with random filters. The server
/// must receive that event if and only if the filters match.
pub(super) fn on_agent(rng: &mut Rng, number: u64, is_server: bool) -> Vec<Step> {
    let name = format!("e{number}");
    let fire = || Step::new("PUT", &format!("event/fire/{name}"));
    // The size of the filters is checked before their syntax.
    let excess = rng.below(2) as usize;
    let long = fire().param("node", "(((").param("service", "sss").param("tag", &"t".repeat(EVENT_BYTES - 6 + excess));
    let too_large = format!("user event exceeds limit of {EVENT_BYTES} bytes");
    let long = long.refused(if excess == 0 { "Invalid node filter" } else { &too_large });
    let large = fire().body("p".repeat(EVENT_BYTES)).refused(too_large);
    if !is_server {
        // A client agent forwards the event to a server, and receives it through gossip only later.
        return vec![long, large];
    }

    let id = format!("listener{number}x");
    let (node, service, tag) = (*rng.pick(&["", "^n", "^x"]), *rng.pick(&["", &id, &id, "none"]), *rng.pick(&FILTERS));
    let tag = if service.is_empty() { "" } else { tag };
    let expected = usize::from(node != "^x" && service != "none" && tag != "b");
    let list = Step::new("GET", "event/list").param("name", &name).accepted("text/event-filters", move |seen, _| {
        same("the number of events", &seen.json().as_array().map_or(0, Vec::len), &expected)
    });
    let filtered = fire().param("node", node).param("service", service).param("tag", tag).then(vec![list]);
    let listener = serde_json::json!({"ID": id, "Name": "listener", "Tags": ["x", "a"]});
    let register = Step::new("PUT", "agent/service/register").body(listener).then(vec![filtered]);
    vec![long, large, register, Step::new("PUT", &format!("agent/service/deregister/{id}"))]
}
