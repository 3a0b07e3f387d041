//! Gives each process its own global `tracing` subscriber.

use std::sync::Arc;

use tracing::span::{Attributes, Id, Record};
use tracing::subscriber::Interest;
use tracing::{Event, Metadata, Subscriber};

use crate::kernel::world;

/// The real global subscriber, which passes each event to the subscriber of the running process. It ignores spans, which
/// only madsim creates.
struct Router;

pub(crate) fn install() {
    tracing::subscriber::set_global_default(Router).expect("the real process should have no other subscriber");
}

/// Sets the subscriber of the running process, unless it has one.
pub(crate) fn set_subscriber(subscriber: Arc<dyn Subscriber + Send + Sync>) {
    world::with(|world| {
        world.process().subscriber.get_or_insert(subscriber);
    });
}

fn subscriber() -> Option<Arc<dyn Subscriber + Send + Sync>> {
    world::CURRENT.get()?;
    world::with(|world| world.process().subscriber.clone())
}

impl Subscriber for Router {
    fn register_callsite(&self, callsite: &'static Metadata<'static>) -> Interest {
        let is_wanted = callsite.is_event() && !callsite.target().starts_with("madsim");
        if is_wanted { Interest::sometimes() } else { Interest::never() }
    }

    fn enabled(&self, callsite: &Metadata<'_>) -> bool {
        subscriber().is_some_and(|subscriber| subscriber.enabled(callsite))
    }

    fn event(&self, event: &Event<'_>) {
        if let Some(subscriber) = subscriber() {
            subscriber.event(event);
        }
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        world::unsimulated("a span of `tracing`")
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}
