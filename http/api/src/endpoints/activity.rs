//! `GET /v1/operator/activity`: the recent events that a server has recorded.

use std::time::{Duration, UNIX_EPOCH};

use lictor_core::api::activity::Activity;
use lictor_core::api::operator::Request;

use crate::form::{Form, Parsing, Shape, text};
use crate::restrictions::Restrictions;
use crate::types;

/// The last second that RFC 3339 can represent.
const LATEST: Duration = Duration::from_secs(253_402_300_799);

pub(crate) fn read(form: Form<'_>) -> Parsing {
    form.check_method()?;
    let read = form.params.read_at_once()?;
    form.call(Request::Activity { events: usize::MAX, with_failing: true, read }, Shape::Json)
}

/// Converts the activity to JSON, without the objects whose endpoints are blocked.
pub(crate) fn json(activity: &Activity, restrictions: &Restrictions) -> types::Activity {
    let time = |time: Duration| humantime::format_rfc3339_seconds(UNIX_EPOCH + time.min(LATEST)).to_string();
    let mut json = types::Activity::default();
    json.recorded_since = activity.recorded_since.map(time);
    json.filtered = !activity.sees_all_health;
    for event in activity.events.iter().filter(|event| !restrictions.blocks_activity(event)) {
        let mut row = types::ActivityEvent::default();
        row.time = time(event.time);
        event.kind.subject().name().clone_into(&mut row.subject);
        event.kind.name().clone_into(&mut row.kind);
        row.node.clone_from(&event.node);
        row.service.clone_from(&event.service);
        row.key = text(&event.key);
        row.name.clone_from(&event.name);
        row.text = event.text();
        json.events.push(row);
    }
    for check in activity.failing.iter().filter(|check| !restrictions.blocks_health_of(&check.node)) {
        let mut row = types::FailingCheck::default();
        row.node.clone_from(&check.node);
        row.check_id.clone_from(&check.check);
        row.status.clone_from(&check.status);
        row.since = time(check.time);
        json.failing.push(row);
    }
    json
}
