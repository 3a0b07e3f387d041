//! Renders the pages for sessions and the locks that they hold.

use std::collections::BTreeMap;
use std::sync::Arc;

use lictor_core::api::kv::Entry;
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
    Content, Paged, Row, confirmed, count, fact, heading, link, list, load_error, moment, name, nothing, search_field,
    table, tags,
};
use lictor_api::text;

type Sessions<'s> = BTreeMap<SessionId, &'s Session>;

/// Renders the session with the ID `opened`. If `opened` is `None`, renders the list of all locks and sessions.
pub(super) async fn page(reader: &Reader<'_>, opened: Option<Uuid>) -> Result<Content, Failure> {
    let (place, search) = (reader.place, Search::of(reader.place));
    let mut sessions = reader.sessions().await?;
    sessions.sort_by_key(|session| session.create_index);
    // Without sessions there are no locks, so the key scan can be skipped. This does not hold with ACLs, which may hide
    // sessions from this token.
    let has_none = sessions.is_empty() && !reader.visitor.ui.has_access_control;
    let (locks, failure) = match if has_none { Ok(Vec::new()) } else { reader.locks().await } {
        Ok(locks) => (locks, None),
        Err(failure) => (Vec::new(), Some(failure)),
    };
    let by_id: Sessions<'_> = sessions.iter().map(|session| (session.id, &**session)).collect();
    let mut held: BTreeMap<SessionId, Vec<&Arc<Entry>>> = BTreeMap::new();
    for (id, lock) in locks.iter().filter_map(|lock| Some((lock.session?, lock))) {
        held.entry(id).or_default().push(lock);
    }
    let held_by = |id: SessionId| held.get(&id).map_or(&[][..], Vec::as_slice);
    let is_found = |key: &[u8], session: Option<&Session>| {
        let of_session = session.map(|it| [it.name.clone(), it.node.clone(), it.id.to_string()]);
        search.matches_texts(&of_session.into_iter().flatten().chain([text(key)]).collect::<Vec<_>>())
    };
    let shown = |locks: &[&Arc<Entry>]| failure.as_ref().map_or_else(|| lock_table(reader, locks, &by_id), load_error);

    if let Some(id) = opened.map(SessionId) {
        let found = by_id.get(&id).map(|one| session(reader, one, &shown(held_by(id))));
        return Ok(found.unwrap_or_else(|| Content::missing("session")));
    }
    let holder_of = |lock: &Entry| by_id.get(&lock.session?).copied();
    let found_locks: Vec<_> = locks.iter().filter(|lock| is_found(&lock.key, holder_of(lock))).collect();
    let found = sessions
        .iter()
        .filter(|one| is_found(b"", Some(one)) || held_by(one.id).iter().any(|lock| is_found(&lock.key, Some(one))));
    let found: Vec<_> = found.collect();
    let paged = Paged::list(place, &found);
    let rows = paged.rows.iter().map(|one| Row {
        figure: if held_by(one.id).is_empty() { String::new() } else { count(held_by(one.id).len(), "lock") },
        ..row(place.to(Page::Locks(Some(one.id.0))), one)
    });
    let body = html! {
        (search_field(place, "Filter by session, node or key"))
        (shown(&found_locks))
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

fn lock_table(reader: &Reader<'_>, locks: &[&Arc<Entry>], sessions: &Sessions<'_>) -> Html {
    if locks.is_empty() {
        return html! { p.empty { "No locks are held on keys that your token can read." } };
    }
    let (place, paged) = (reader.place, Paged::detail(reader.place, locks));
    let rows = html! {
        @for (id, lock) in paged.rows.iter().filter_map(|lock| Some((lock.session?, lock))) {
            @let session = sessions.get(&id).copied();
            tr {
                td.title { (link(&place.to(Page::Key(lock.key.clone())), &text(&lock.key))) }
                td.rest { (holder(place, id, session)) }
                td.num.optional { (moment(session.and_then(|session| reader.time_of(session.create_index)))) }
                td.num { (moment(reader.time_of(lock.modify_index))) }
                td.num.optional { (lock.lock_index) }
            }
        }
    };
    html! { (table("Locks", &["Key", "Holder", "~Session created", "Last locked or written", "~Lock index"], &rows)) (paged.links) }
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
            (fact("TTL", name(if session.ttl.duration().is_some() { &session.ttl.text } else { "none" })))
            (fact("Ends if any of these checks fails", if session.checks.is_empty() { html! { "none" } } else { tags(&session.checks) }))
            (fact("When it ends", &consequence))
        }
        h2 { "Locks" }
        (locks)
        div.actions.last { (confirmed(place, "End this session", &consequence, &hidden("do", "end"))) }
    };
    Content::new(&name_of(session), &body)
}
