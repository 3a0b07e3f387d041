//! Renders the page for a URL, for both full page loads and live updates.

use std::time::Duration;

use futures_util::FutureExt as _;
use lictor_core::api::acl::{Query, Records};
use maud::{Html, html};
use tokio::time::Instant;

use super::reader::{Failure, POLL, Reader, Sources, Visitor};
use super::urls::Page;
use super::widgets::{Content, ROWS, Row, heading, list};
use super::{access, activity, find, frame, keys, locks, nodes, overview, servers, services, sign_in};

/// The ratio of a page's cooldown to the duration of its last render. The cooldown is the minimum delay before the page
/// is rendered again.
///
/// This ratio keeps each browser tab's cost below 1 % of a CPU core, even in a busy cluster. A very slow page can cost
/// more, because `MAX_COOLDOWN` caps the cooldown.
const COOLDOWN_FACTOR: u32 = 150;

/// The minimum delay before a page is rendered again. `MAX_COOLDOWN` is the maximum.
const MIN_COOLDOWN: Duration = Duration::from_millis(250);
pub(super) const MAX_COOLDOWN: Duration = Duration::from_secs(10);

/// A rendered page, without the surrounding layout and the banner.
pub(super) struct Rendered {
    /// The navigation bar with the sections, the search field and the token.
    pub(super) bar: Html,
    pub(super) content: Content,
    pub(super) sources: Sources,
    /// The render cooldown: the minimum time before the page is rendered again.
    pub(super) cooldown: Duration,
}

/// Renders a page. `draft` is the result of a form submission, if any, and is shown instead of the page's normal
/// content.
pub(super) async fn render(visitor: Visitor<'_>, draft: Option<Content>) -> Rendered {
    let has_draft = draft.is_some();
    let _turn = visitor.ui.renderings.acquire().await;
    let (start, reader) = (Instant::now(), Reader::new(visitor));
    let (content, token, datacenters) =
        tokio::join!(content(&reader, draft), token_name(&reader), reader.datacenters());
    let is_unknown = |names: &&Vec<String>| {
        !visitor.is_local() && !names.iter().any(|name| name.eq_ignore_ascii_case(&visitor.place.datacenter))
    };
    // The servers page needs no answer from the datacenter, and shows what this agent knows about the WAN.
    let alternatives = datacenters.as_ref().ok().filter(is_unknown).filter(|_| visitor.place.page != Page::Servers);
    let content = match (content, &token, alternatives) {
        // Never discard a draft, even if the token was rejected.
        (Ok(content), ..) if has_draft => content,
        (.., Some(known)) => unknown_datacenter(&reader, known),
        (_, Err(failure @ Failure::UnknownToken), _) => Content::failed(failure),
        (content, ..) => content.unwrap_or_else(|failure| Content::failed(&failure)),
    };
    let is_anonymous = visitor.ui.has_access_control && visitor.token.is_empty() && !has_draft;
    let content =
        if is_anonymous && alternatives.is_none() { sign_in::for_anonymous(&reader, content).await } else { content };
    let bar = frame::bar(visitor, &token, &datacenters.unwrap_or_default());
    let sources = reader.into_sources();
    // Time spent waiting for an unresponsive server is not CPU time, so it does not lengthen the cooldown.
    let cooldown = if sources.has_failed { POLL } else { start.elapsed() * COOLDOWN_FACTOR };
    Rendered { bar, content, sources, cooldown: cooldown.clamp(MIN_COOLDOWN, MAX_COOLDOWN) }
}

async fn content(reader: &Reader<'_>, draft: Option<Content>) -> Result<Content, Failure> {
    if let Some(draft) = draft {
        return Ok(draft);
    }
    let page = match &reader.place.page {
        Page::Overview => overview::page(reader).boxed(),
        Page::Activity => activity::page(reader).boxed(),
        Page::Services(name) => services::page(reader, name.as_deref()).boxed(),
        Page::Nodes(name) => nodes::page(reader, name.as_deref()).boxed(),
        Page::Folder(prefix) => keys::folder(reader, prefix).map(Ok).boxed(),
        Page::Key(key) => keys::key(reader, key, None).map(Ok).boxed(),
        Page::KeyTool(tool, name) => keys::tool(reader, *tool, name).boxed(),
        Page::AccessForm(records, id) => access::form_page(reader, *records, *id).boxed(),
        Page::Locks(id) => locks::page(reader, *id).boxed(),
        Page::Servers => servers::page(reader).map(Ok).boxed(),
        Page::Access(records, id) => access::page(reader, *records, *id).boxed(),
        Page::Find => find::page(reader).boxed(),
        Page::Unknown => return Ok(Content::missing("page")),
    };
    let content = page.await?;
    let body = html! {
        @if reader.is_health_outdated() {
            p.notice.warn #last-known { "Current health is unknown, because checks cannot be updated without a leader. This page shows the last known state." }
        }
        (content.body)
    };
    Ok(Content { body, ..content })
}

/// Renders the page for a datacenter that is not among the `known` ones.
///
/// The status is 200, as in Consul, because load balancers probe UI paths with a fixed datacenter name. Nothing has
/// failed on this agent, and the datacenter may exist without having joined yet.
fn unknown_datacenter(reader: &Reader<'_>, known: &[String]) -> Content {
    reader.poll();
    let place = reader.place;
    let mut names: Vec<_> = known.iter().take(ROWS).collect();
    names.sort();
    let rows: Vec<_> = names.iter().map(|name| Row::new(place.in_datacenter(name, Page::Overview), name)).collect();
    let body = html! {
        p.lead { "This agent knows no datacenter named " (place.datacenter) ". The name may be wrong, or its servers may not have joined." }
        (heading("Known datacenters", known.len()))
        (list(&rows))
    };
    Content::new("Unknown datacenter", &body)
}

/// Returns the display name of the request's token, or `None` if there is no token or access control is disabled.
async fn token_name(reader: &Reader<'_>) -> Result<Option<String>, Failure> {
    if !reader.visitor.ui.has_access_control || reader.visitor.token.is_empty() {
        return Ok(None);
    }
    match reader.records(Query::Own(String::new())).await? {
        Records::Tokens(tokens) if !tokens.is_empty() => Ok(Some(access::name_of(&tokens[0]))),
        _ => Err(Failure::UnknownToken),
    }
}
