//! Renders the pages for sessions and the locks that they hold.

use std::collections::BTreeMap;
use std::time::Duration;

use lictor_core::api::locks::{self, Acquired, Kind, Report};
use lictor_core::api::session::{Behavior, Session};
use lictor_core::duration;
use lictor_core::id::SessionId;
use maud::{Html, html};
use uuid::Uuid;

use super::forms::hidden;
use super::reader::{Failure, Reader};
use super::search::Search;
use super::urls::{Page, Place};
use super::widgets::{
    Content, Paged, Row, confirmed, count, epoch_time, fact, heading, link, list, load_error, moment, more, name,
    nothing, search_field, table, tags,
};
use lictor_api::text;

/// The maximum number of lock delays that are listed.
const SHOWN_DELAYS: usize = 20;

/// Renders the session with the ID `opened`. If `opened` is `None`, renders the list of all locks and sessions.
pub(super) async fn page(reader: &Reader<'_>, opened: Option<Uuid>) -> Result<Content, Failure> {
    let (place, search) = (reader.place, Search::of(reader.place));
    let mut sessions = reader.sessions().await?;
    sessions.sort_by_key(|session| session.create_index);
    let (report, failure) = match reader.locks(&sessions).await {
        Ok(report) => (report, None),
        Err(failure) => (Report::default(), Some(failure)),
    };
    let locks = report.rows();
    let mut held: BTreeMap<SessionId, Vec<&locks::Row<'_>>> = BTreeMap::new();
    for lock in &locks {
        held.entry(lock.holder).or_default().push(lock);
    }
    let held_by = |id: SessionId| held.get(&id).map_or(&[][..], Vec::as_slice);
    let is_found = |key: &[u8], session: Option<&Session>| {
        let of_session = session.map(|it| [it.name.clone(), it.node.clone(), it.id.to_string()]);
        search.matches_texts(&of_session.into_iter().flatten().chain([text(key)]).collect::<Vec<_>>())
    };
    let shown = |locks: &[&locks::Row<'_>]| failure.as_ref().map_or_else(|| lock_table(reader, locks), load_error);

    if let Some(id) = opened.map(SessionId) {
        let found = sessions.iter().find(|one| one.id == id).map(|one| session(reader, one, &shown(held_by(id))));
        return Ok(found.unwrap_or_else(|| Content::missing("session")));
    }
    let found_locks: Vec<_> = locks.iter().filter(|row| is_found(&row.lock.entry.key, row.session)).collect();
    let delays: Vec<_> = report.delays.iter().filter(|delay| is_found(&delay.key, None)).collect();
    let found = sessions.iter().filter(|one| {
        is_found(b"", Some(one)) || held_by(one.id).iter().any(|row| is_found(&row.lock.entry.key, Some(one)))
    });
    let found: Vec<_> = found.collect();
    let paged = Paged::list(place, &found);
    let rows = paged.rows.iter().map(|one| Row {
        figure: if held_by(one.id).is_empty() { String::new() } else { count(held_by(one.id).len(), "lock") },
        ..row(place.to(Page::Locks(Some(one.id.0))), one)
    });
    let body = html! {
        (search_field(place, "Filter by session, node or key"))
        (shown(&found_locks))
        @if !delays.is_empty() { (delay_table(&delays, report.now)) }
        (heading("Sessions", found.len()))
        @if found.is_empty() { (nothing(place, "sessions")) }
        (list(&rows.collect::<Vec<_>>()))
        (paged.links)
    };
    Ok(Content::new("Locks", &body))
}

/// Returns the list row for a session.
pub(super) fn row(to: Place, session: &Session) -> Row {
    Row { note: format!("on {}", session.node), ..Row::new(to, &name_of(session)) }
}

/// Renders the holder of a lock. `session` is `None` if the token is not allowed to read the session.
pub(super) fn holder(place: &Place, id: SessionId, session: Option<&Session>) -> Html {
    let Some(session) = session else { return html! { code { (id.to_string()) } } };
    html! {
        (link(&place.to(Page::Locks(Some(id.0))), &name_of(session)))
        span.soft { " on " } (link(&place.node(&session.node), &session.node))
    }
}

fn name_of(session: &Session) -> String {
    if session.name.is_empty() { session.id.to_string() } else { session.name.clone() }
}

fn lock_table(reader: &Reader<'_>, locks: &[&locks::Row<'_>]) -> Html {
    if locks.is_empty() {
        return html! { p.empty { "No locks are held on keys that your token can read." } };
    }
    let (place, paged) = (reader.place, Paged::detail(reader.place, locks));
    let rows = html! {
        @for row in paged.rows {
            @let entry = &row.lock.entry;
            tr {
                td.title { (link(&place.to(Page::Key(entry.key.clone())), &text(&entry.key))) }
                td.rest {
                    (holder(place, row.holder, row.session))
                    @match row.kind {
                        Kind::Held => {},
                        Kind::Slot { limit } => span.soft { " · holds 1 of " (limit) " slots" },
                        Kind::Waiting { limit } => span.soft { " · waits for 1 of " (limit) " slots" },
                        Kind::Contending => span.soft { " · holds or waits for a slot" },
                    }
                }
                td.num {
                    @match row.lock.acquired {
                        Some(Acquired { time, is_exact }) => { @if !is_exact { "before " } (epoch_time(time)) },
                        None => (moment(None)),
                    }
                }
                td.num.optional { @if let Some(session) = row.session { (name(ttl_of(session))) } }
                td.num.optional { (moment(reader.time_of(entry.modify_index))) }
                td.num.optional { (entry.lock_index) }
            }
        }
    };
    html! { (table("Locks", &["Key", "Holder", "Locked", "~TTL", "~Last written", "~Lock index"], &rows)) (paged.links) }
}

/// Renders the keys that cannot be locked yet. `now` is the time at which their remaining delays were measured.
fn delay_table(delays: &[&locks::Delay], now: Option<Duration>) -> Html {
    let rows = html! {
        @for delay in delays.iter().take(SHOWN_DELAYS) {
            tr {
                td.title { (name(&text(&delay.key))) }
                td.num { @if let Some(now) = now { (epoch_time(now.saturating_add(delay.remaining))) } }
            }
        }
    };
    html! {
        (heading("Lock delays", delays.len()))
        (table("Lock delays", &["Key", "Can be locked again"], &rows))
        (more(delays.len(), SHOWN_DELAYS))
    }
}

fn ttl_of(session: &Session) -> &str {
    if session.ttl.duration().is_some() { &session.ttl.text } else { "none" }
}

fn session(reader: &Reader<'_>, session: &Session, locks: &Html) -> Content {
    let place = reader.place;
    let fate = match session.behavior {
        Behavior::Release => "released",
        Behavior::Delete => "deleted",
    };
    let mut consequence = format!("The keys that this session has locked will be {fate}");
    if !session.lock_delay.is_zero() {
        consequence += &format!(", and cannot be locked again for {}", duration::format(session.lock_delay));
    }
    consequence += ".";
    let body = html! {
        dl {
            (fact("ID", html! { code { (session.id.to_string()) } }))
            (fact("Node", link(&place.node(&session.node), &session.node)))
            (fact("Created", html! { @if let Some(time) = reader.time_of(session.create_index) { (moment(Some(time))) ", " } "at index " (session.create_index.0) }))
            (fact("TTL", name(ttl_of(session))))
            (fact("Ends if any of these checks fails", if session.checks.is_empty() { html! { "none" } } else { tags(&session.checks) }))
            (fact("When it ends", &consequence))
        }
        h2 { "Locks" }
        (locks)
        div.actions.last { (confirmed(place, "End this session", &consequence, &hidden("do", "end"))) }
    };
    Content::new(&name_of(session), &body)
}
