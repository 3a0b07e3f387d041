//! Renders the earlier versions of a key, and handles rolling back to one of them.

use std::sync::Arc;

use lictor_api::text;
use lictor_core::api::history::{self, Answer, Scope, Version};
use lictor_core::api::kv::{Entry, Key};
use lictor_core::api::{Consistency, ReadOptions, Response};
use lictor_core::id::Index;
use maud::{Html, html};
use warp::http::StatusCode;

use super::{LOCKED, lifetime, size};
use crate::response::Refusal;
use crate::ui::editor::diff;
use crate::ui::forms::{self, Form, Submitted, hidden};
use crate::ui::reader::{Failure, Reader, Visitor};
use crate::ui::urls::{KeyTool, Page, Place, Records};
use crate::ui::widgets::{Content, confirmed, epoch_time, link, table};

/// The maximum number of versions that are listed.
const VERSIONS: usize = 100;

/// Returns the newest versions of a key, at most `limit` of them, and whether more versions exist. Returns `None` if
/// history is not enabled for the key.
async fn versions(reader: &Reader<'_>, key: &Key, limit: usize) -> Result<Option<(Vec<Version>, bool)>, Failure> {
    let read = ReadOptions { consistency: Consistency::Stale, ..ReadOptions::default() };
    let request =
        history::Request::Versions { scope: Scope::Key(key.clone()), page: history::Page::new(None, limit), read };
    match ask(reader, request).await? {
        Some(Answer::Versions { versions, next, .. }) => Ok(Some((versions, next.is_some()))),
        Some(_) => Err(forms::unexpected()),
        None => Ok(None),
    }
}

/// Reads from the history. Returns `None` if history is not enabled for the request's keys.
pub(super) async fn ask(reader: &Reader<'_>, request: history::Request) -> Result<Option<Answer>, Failure> {
    // History reads do not support blocking queries, so do not watch this read for live updates. The page watches the
    // keys themselves instead.
    match Reader::new(reader.visitor).read(request.into()).await {
        Ok(Response::History(read)) => Ok(Some(read.value)),
        Ok(_) => Err(forms::unexpected()),
        Err(failure) if failure.status() == StatusCode::CONFLICT => Ok(None),
        Err(failure) => Err(reader.note(failure)),
    }
}

/// Renders the notice for a key or folder without history. `what` is its noun.
pub(super) fn not_enabled(what: &str) -> Html {
    html! { p.empty { "History is not enabled for this " (what) ". Enable it with " code { "lictor kv history -enable PREFIX" } "." } }
}

/// Renders the tabs that switch between a key's value and its history, or nothing if the key has no history.
pub(super) async fn tabs_if_enabled(reader: &Reader<'_>, key: &Key) -> Html {
    // The tabs are optional, so their failure must not make the page poll.
    let has_history =
        matches!(versions(&Reader::new(reader.visitor), key, 1).await, Ok(Some((versions, _))) if !versions.is_empty());
    html! { @if has_history { (tabs(reader.place, key)) } }
}

fn tabs(place: &Place, key: &Key) -> Html {
    html! {
        nav.tabs aria-label="Views of the key" {
            @for (label, page) in [("Value", Page::Key(key.clone())), ("History", Page::KeyTool(KeyTool::History, key.clone()))] {
                a aria-current=[(page == place.page).then_some("true")] href=(place.to(page)) { (label) }
            }
        }
    }
}

/// Renders the history page of a key. `?state=` selects a version by its index, and the page compares that version with
/// the current value.
pub(super) async fn page(reader: &Reader<'_>, key: &Key) -> Result<Content, Failure> {
    let (place, current) = (reader.place, reader.entry(key).await?);
    let Some((versions, has_more)) = versions(reader, key, VERSIONS).await? else {
        return Ok(Content::new(&text(key), &not_enabled("key")));
    };
    // A server that lags behind the leader may not have the newest version yet, so poll until that version arrives.
    if versions.first().and_then(|newest| newest.entry.as_ref()) != current.as_ref() {
        reader.poll();
    }
    let earlier = versions.get(1..).unwrap_or_default();
    let chosen = if place.state.is_empty() {
        earlier.first()
    } else {
        earlier.iter().find(|one| one.index.0.to_string() == place.state)
    };
    let has_ttl = matches!(lifetime(reader.visitor, key, Consistency::Stale).await, Ok(Some(_)));
    let rows = html! {
        @for (position, version) in versions.iter().enumerate() {
            @let is_chosen = chosen.is_some_and(|chosen| chosen.index == version.index);
            tr.chosen[is_chosen] data-key=(version.index.0) {
                td.num {
                    @if position == 0 { (version.index.0) " " span.tag { "current" } } @else {
                        a href=(Place { state: version.index.0.to_string(), ..place.clone() }) aria-current=[is_chosen.then_some("true")] {
                            (version.index.0)
                        }
                    }
                }
                td.num { (version.time.map_or_else(|| html! { "–" }, epoch_time)) }
                td.num { (version.entry.as_ref().map_or_else(|| "deleted".to_owned(), |entry| size(entry.value.len()))) }
                td.num.flags { (version.entry.as_ref().map_or_else(|| "–".to_owned(), |entry| entry.flags.to_string())) }
                td.num.optional {
                    @if let Some(id) = version.accessor { (link(&place.to(Page::Access(Records::Tokens, Some(id))), &id.to_string())) } @else { "–" }
                }
            }
        }
    };
    let body = html! {
        (tabs(place, key))
        @match chosen {
            Some(version) => (comparison(place, version, &versions[0], has_ttl)),
            None if place.state.is_empty() => { p.soft { "There is no earlier version." } },
            None => { p.notice.warn { "The selected version is either the current version or no longer retained." } },
        }
        h2 { "Versions" }
        (table("Versions", &["Index", "Written", "Size", "Flags", "~Writer's token"], &rows))
        @if has_more { p.hint { "Use lictor kv history to see older versions." } }
    };
    Ok(Content::new(&text(key), &body))
}

/// Renders a diff from the key's current value (`newest`) to `version`, and a button that rolls back to `version`.
fn comparison(place: &Place, version: &Version, newest: &Version, has_ttl: bool) -> Html {
    let value = |entry: &Option<Arc<Entry>>| entry.as_ref().map_or_default(|entry| entry.value.clone());
    let (label, effect) = (
        format!("Version {}", version.index.0),
        match version.entry {
            Some(_) if has_ttl => {
                "This writes the selected version's value and flags as a new version. The key loses its TTL and will \
                 no longer expire."
            }
            Some(_) => "This writes the selected version's value and flags as a new version.",
            None => "The key did not exist in the selected version, so rolling back deletes the key.",
        },
    );
    let is_locked = newest.entry.as_ref().is_some_and(|entry| entry.session.is_some());
    let effect = if is_locked { format!("{LOCKED} {effect}") } else { effect.to_owned() };
    let flags = |version: &Version| version.entry.as_ref().map_or(0, |entry| entry.flags);
    // Put the version in the form's URL, so that the same version is shown again if the rollback fails.
    let place = &Place { state: version.index.0.to_string(), ..place.clone() };
    let fields = html! { (hidden("to", version.index.0)) (hidden("index", newest.index.0)) };
    html! {
        h2 { (label) " compared with the current value" }
        (diff::render(&value(&newest.entry), &value(&version.entry), ["Current value", &label]))
        @if flags(newest) != flags(version) && version.entry.is_some() {
            p #flags { "The flags differ: " (flags(version)) " in this version, and " (flags(newest)) " in the current one." }
        }
        div.actions.rollback { (confirmed(place, &format!("Roll back to version {}", version.index.0), &effect, &fields)) }
    }
}

/// Rolls a key back to an earlier version, unless the key has changed since the user last saw it.
pub(super) async fn roll_back(visitor: Visitor<'_>, key: &Key, form: &Form<'_>) -> Result<Submitted, Refusal> {
    let (to, cas) = (Index(form.number("to")?), Some(Index(form.number("index")?)));
    let request = history::Request::Rollback { scope: Scope::Key(key.clone()), to, cas };
    let failure = match visitor.send(request.into()).await {
        Ok(Response::History(read)) if matches!(read.value, Answer::Rollback { is_applied: true, .. }) => {
            return Ok(forms::done(&visitor.place.to(Page::Key(key.clone())), "restored"));
        }
        Ok(_) => forms::conflict("someone else changed the key in the meantime"),
        Err(failure) => failure,
    };
    Ok(forms::failed("Rolling back", &failure))
}
