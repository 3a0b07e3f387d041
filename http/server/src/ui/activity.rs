//! Renders the activity page, which lists the recent events that a server has recorded.

use lictor_api::text;
use lictor_core::api::activity::{Activity, Event, Kind, Part, Subject};
use maud::{Html, html};

use super::health::Status;
use super::reader::{Failure, Reader};
use super::search::Search;
use super::urls::{Page, Place};
use super::widgets::{Content, Paged, epoch_time, link, nothing_chosen, search_field};

/// The filters for `?state=`. Each entry holds the parameter value, the label, and the event subject to select.
const SUBJECTS: [(&str, &str, Option<Subject>); 6] = [
    ("", "All", None),
    ("leader", "Leader and restores", Some(Subject::Leader)),
    ("members", "Members", Some(Subject::Members)),
    ("health", "Health", Some(Subject::Health)),
    ("locks", "Locks", Some(Subject::Locks)),
    ("jobs", "Exec jobs", Some(Subject::Jobs)),
];

pub(super) async fn page(reader: &Reader<'_>) -> Result<Content, Failure> {
    let (place, search) = (reader.place, Search::of(reader.place));
    let mut activity = matching(reader, &search).await.map_err(|failure| reader.note(failure))?;
    let matches = activity.events.len();
    let chosen = SUBJECTS.iter().find(|(value, ..)| *value == place.state).and_then(|(.., subject)| *subject);
    activity.events.retain(|event| chosen.is_none_or(|subject| subject == event.kind.subject()));
    let paged = Paged::list(place, &activity.events);
    let body = html! {
        p.lead { (scope(&activity)) }
        div.controls {
            (search_field(place, "Filter by any words of an event"))
            nav.chips aria-label="Filter by subject" {
                @for (value, label, subject) in SUBJECTS {
                    @let to = Place { state: value.to_owned(), list_page: 0, ..place.clone() };
                    a href=(to) aria-current=[(subject == chosen).then_some("true")] { (label) }
                }
            }
        }
        @if paged.rows.is_empty() { (nothing_chosen(place, "event", matches)) } @else { (events(place, paged.rows)) }
        (paged.links)
    };
    Ok(Content::new("Activity", &body))
}

/// Reads the events whose text in the list matches `search`.
pub(super) async fn matching(reader: &Reader<'_>, search: &Search) -> Result<Activity, Failure> {
    let mut activity = reader.activity(usize::MAX, false).await?;
    merge_jobs(&mut activity.events);
    activity.events.retain(|event| search.matches_texts(&[event.text()]));
    Ok(activity)
}

/// Removes the start of each job that has ended, so that a job takes one row. `events` are ordered newest first.
pub(super) fn merge_jobs(events: &mut Vec<Event>) {
    let mut ended = Vec::new();
    events.retain(|event| {
        let job = || (event.node.clone(), event.name.clone(), event.key.clone());
        if event.kind == Kind::JobEnded {
            ended.push(job());
        }
        let started = (event.kind == Kind::JobStarted).then(job);
        let end = started.and_then(|started| ended.iter().position(|job| *job == started));
        end.map(|position| ended.swap_remove(position)).is_none()
    });
}

/// Renders a sentence that says which time period the events and the start times of failures cover.
pub(super) fn scope(activity: &Activity) -> Html {
    html! {
        "Events and times come from one server, and go back at most to its start"
        @if let Some(since) = activity.recorded_since { " (" (epoch_time(since)) ")" } "."
    }
}

/// Renders a list of events.
pub(super) fn events(place: &Place, events: &[Event]) -> Html {
    html! {
        ul.events {
            @for event in events {
                li {
                    span.num { (epoch_time(event.time)) }
                    span.icon.(status_after(event).map_or("dot", Status::class)) aria-hidden="true" {}
                    span.name { (sentence(place, event)) @if let Some(detail) = event.shown_detail() { span.soft { ": " (detail) } } }
                }
            }
        }
    }
}

/// Renders the sentence about an event, with links to the objects that it names.
fn sentence(place: &Place, event: &Event) -> Html {
    html! {
        @for part in event.sentence() {
            @match part {
                Part::Words(words) => (words),
                Part::Node => (link(&place.node(&event.node), &event.node)),
                Part::Service => (link(&place.service(&event.service), &event.service)),
                Part::Key => (link(&place.to(Page::Key(event.key.clone())), &text(&event.key))),
            }
        }
    }
}

/// Returns the health status after an event, or `None` if the event is not about health.
fn status_after(event: &Event) -> Option<Status> {
    match event.kind {
        Kind::CheckCritical if event.is_registration() => None,
        Kind::MemberFailed | Kind::CheckCritical => Some(Status::Critical),
        Kind::CheckWarning | Kind::SnapshotRestored => Some(Status::Warning),
        Kind::MaintenanceStarted => Some(Status::Maintenance),
        Kind::MemberRecovered | Kind::CheckPassing => Some(Status::Passing),
        _ => None,
    }
}
