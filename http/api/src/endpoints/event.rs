//! `/v1/event/*`: user events.

use lictor_core::api::event::{Event, EventList, Request};

use crate::form::{Form, Parsing, Shape, required};
use crate::params::Params;
use crate::types::{Base64, EventJson};

/// The version of the event format.
const VERSION: u32 = 1;

/// Parses a request to fire an event. The body is the event's payload.
pub(crate) fn fire(form: Form<'_>) -> Parsing {
    form.check_method()?;
    let event = Event {
        name: required(form.name, "Missing name")?,
        payload: form.raw_body()?,
        node_filter: filter(form.params, "node"),
        service_filter: filter(form.params, "service"),
        tag_filter: filter(form.params, "tag"),
        ..Event::default()
    };
    form.call(Request::Fire(event), Shape::Json)
}

/// Parses a request for the most recent events.
pub(crate) fn latest(form: Form<'_>) -> Parsing {
    let (wait, index) = form.params.waiting()?;
    let request = Request::List {
        name: filter(form.params, "name"),
        node_filter: filter(form.params, "node"),
        service_filter: filter(form.params, "service"),
        tag_filter: filter(form.params, "tag"),
        index: index.0,
        wait,
    };
    form.call_here(request, Shape::Json)
}

fn filter(params: &Params<'_>, name: &str) -> String {
    params.text(name).unwrap_or_default().into_owned()
}

impl<'e> From<&'e Event> for EventJson<'e> {
    fn from(event: &'e Event) -> Self {
        Self {
            id: event.id,
            name: &event.name,
            payload: (!event.payload.is_empty()).then_some(Base64(&event.payload)),
            node_filter: &event.node_filter,
            service_filter: &event.service_filter,
            tag_filter: &event.tag_filter,
            version: VERSION,
            time: event.time.0,
        }
    }
}

/// Converts the latest events to JSON.
pub(crate) fn list(listed: &EventList) -> Vec<EventJson<'_>> {
    listed.events.iter().map(EventJson::from).collect()
}
