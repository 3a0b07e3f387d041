//! Picks objects that any workload may have created, so that one feature's write becomes another feature's input.

use lictor_core::api::kv::Key;
use lictor_core::rng::Rng;

use crate::world::kernel::World;
use crate::world::kernel::rng::RngExt as _;

/// Returns a random item, or `None` if there is none.
pub(super) fn any<T: Clone>(rng: &mut Rng, items: impl Iterator<Item = T>) -> Option<T> {
    let items: Vec<T> = items.collect();
    (!items.is_empty()).then(|| rng.pick(&items).clone())
}

/// Returns whether a name needs no escaping in DNS and in filter expressions.
fn is_simple(name: &str) -> bool {
    name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
}

/// Returns the lowercase name of a registered service.
pub(super) fn service(rng: &mut Rng, world: &World) -> String {
    let state = world.record.model.latest();
    let names = state.nodes().flat_map(|node| state.services_of(&node.name)).map(|service| service.name.as_str());
    any(rng, names.filter(|name| is_simple(name))).unwrap_or("consul").to_lowercase()
}

/// Returns the name of a registered node.
pub(super) fn node(rng: &mut Rng, world: &World) -> String {
    let names = world.record.model.latest().nodes().map(|node| node.name.as_str());
    any(rng, names.filter(|name| is_simple(name))).unwrap_or("unregistered").to_owned()
}

/// Returns a stored key with a printable name that starts with one of `prefixes`.
pub(super) fn key(rng: &mut Rng, world: &World, prefixes: &[&str]) -> Option<Key> {
    let keys = world.record.model.latest().keys.keys();
    let keys = keys.filter(|key| prefixes.iter().any(|prefix| key.starts_with(prefix.as_bytes())));
    any(rng, keys.filter(|key| key.iter().all(u8::is_ascii_graphic))).cloned()
}
