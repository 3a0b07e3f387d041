//! Renders the activity page, which lists the recent events that a server has recorded.

use lictor_api::text;
use lictor_core::api::activity::{Activity, Event, Kind, Subject};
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
    activity
        .events
        .retain(|event| search.matches_texts(&[describe(reader.place, event).1.into_string(), event.detail.clone()]));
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
                @let (status, sentence) = describe(place, event);
                li {
                    span.num { (epoch_time(event.time)) }
                    span.icon.(status.map_or("dot", Status::class)) aria-hidden="true" {}
                    span.name { (sentence) @if event.kind != Kind::MemberFailed && !event.detail.is_empty() { span.soft { ": " (event.detail) } } }
                }
            }
        }
    }
}

/// Describes an event. Returns the health status after the event, and a sentence about the event. The status is `None`
/// if the event is not about health.
fn describe(place: &Place, event: &Event) -> (Option<Status>, Html) {
    let node = link(&place.node(&event.node), &event.node);
    let owner = html! {
        @if event.service.is_empty() { "Node " } @else { (link(&place.service(&event.service), &event.service)) " on " } (node)
    };
    let check = |verb: &str| html! { (owner) " · " (event.name) " " (verb) };
    let session =
        html! { @if event.name.is_empty() { "A session" } @else { "Session “" (event.name) "”" } " on " (node) };
    let key = link(&place.to(Page::Key(event.key.clone())), &text(&event.key));
    // The command in the detail says more than the session's name.
    let job = html! { "Exec job" @if event.detail.is_empty() { " “" (event.name) "”" } };
    match event.kind {
        Kind::LeaderElected => (None, html! { (node) " became the leader" }),
        Kind::MemberJoined => (None, html! { (owner) " joined" }),
        Kind::MemberFailed => (Some(Status::Critical), html! { (owner) " stopped responding" }),
        Kind::MemberRecovered => (Some(Status::Passing), html! { (owner) " is responding again" }),
        Kind::NodeRemoved => (None, html! { "Node " (event.node) " was removed from the catalog" }),
        Kind::CheckPassing => (Some(Status::Passing), check("is passing")),
        Kind::CheckWarning => (Some(Status::Warning), check("has a warning")),
        Kind::CheckCritical if event.is_registration() => (None, check("was registered")),
        Kind::CheckCritical => (Some(Status::Critical), check("became critical")),
        Kind::CheckRemoved => (None, check("was deregistered")),
        Kind::MaintenanceStarted => (Some(Status::Maintenance), html! { (owner) " entered maintenance" }),
        Kind::MaintenanceEnded => (None, html! { (owner) " left maintenance" }),
        Kind::LockAcquired => (None, html! { (session) " acquired the lock " (key) }),
        Kind::LockReleased => (None, html! { (session) " released the lock " (key) }),
        Kind::SessionEnded => (None, html! { (session) " ended, and holds no more locks" }),
        Kind::JobStarted => (None, html! { (job) " was started from " (node) }),
        Kind::JobEnded => (None, html! { (job) " from " (node) " ended" }),
        Kind::SnapshotRestored => (Some(Status::Warning), html! { "A snapshot was restored, and replaced all data" }),
        _ => (None, html! { (owner) " changed" }),
    }
}
