//! Renders the layout around each page. On a live update, the UI's script replaces the elements `#bar`, `#banner`,
//! `#flash` and `#main` with their new versions from the response.

use lictor_core::api::kv::Key;
use maud::{DOCTYPE, Html, html};
use warp::http::StatusCode;

use super::live::Cursor;
use super::reader::{Failure, Visitor};
use super::render::Rendered;
use super::send::{EDITING_SCRIPT, EDITING_STYLE, ICON, SCRIPT, STYLE, VERSION};
use super::sign_in;
use super::urls::{Page, Records};
use super::widgets::{ROWS, clip};
use lictor_api::params::Params;

/// A message about the result of a form submission.
pub(super) struct Flash {
    pub(super) text: String,
    /// The response status, if the submission failed.
    pub(super) failure: Option<StatusCode>,
}

impl Flash {
    /// Returns the confirmation message for the `?done=` parameter, if there is one.
    pub(super) fn of(params: &Params<'_>) -> Option<Self> {
        let text = super::forms::confirmation(params.first("done")?)?;
        Some(Self { text: text.to_owned(), failure: None })
    }
}

/// Renders a complete HTML document.
pub(super) fn document(
    visitor: Visitor<'_>,
    page: &Rendered,
    banner: &Html,
    flash: Option<&Flash>,
    cursor: Cursor,
) -> Html {
    let (ui, root) = (visitor.ui, &visitor.place.root);
    let head = html! {
        meta charset="utf-8";
        meta name="viewport" content="width=device-width, initial-scale=1";
        (title(page))
        link rel="icon" href=(ICON.url(root));
        link rel="stylesheet" href=(STYLE.url(root));
        link rel="stylesheet" href=(EDITING_STYLE.url(root));
        // The script is not deferred, because it must run before the first paint. It hides any content that was
        // rendered without the tab's token.
        script src=(SCRIPT.url(root)) {}
        script src=(EDITING_SCRIPT.url(root)) defer {}
    };
    let body = html! {
        header {
            a.skip href="#main" { "Skip to content" }
            div #bar { (page.bar) }
            div #banner role="status" { (banner) }
            div #connection role="alert" {}
        }
        div #flash role="status" {
            @if let Some(flash) = flash {
                p.notice.(if flash.failure.is_some() { "bad" } else { "good" }) { (flash.text) }
            }
        }
        main #main tabindex="-1" { (page.content.body) }
        footer {
            // Show the node name only if access control is disabled. The layout is the same for all tokens, and some
            // tokens are not allowed to read the name.
            @if !ui.has_access_control { "Agent " (ui.options.node) " · " }
            span.scripted { "This page updates automatically" }
            noscript { "Without JavaScript, this page does not update automatically and you cannot sign in" }
        }
        @if ui.has_access_control { (sign_in::dialog()) }
    };
    html_of(&head, &body, cursor)
}

/// Renders the long-poll response that replaces the banner.
pub(super) fn banner_update(banner: &Html, cursor: Cursor) -> Html {
    html_of(&html! {}, &html! { div #banner role="status" { (banner) } }, cursor)
}

/// Renders the long-poll response that replaces the navigation bar and the main content.
pub(super) fn page_update(page: &Rendered, cursor: Cursor) -> Html {
    html_of(&title(page), &html! { div #bar { (page.bar) } main #main tabindex="-1" { (page.content.body) } }, cursor)
}

fn html_of(head: &Html, body: &Html, cursor: Cursor) -> Html {
    html! {
        (DOCTYPE)
        html lang="en" data-version=(*VERSION) data-cursor=(cursor.to_string()) { head { (head) } body { (body) } }
    }
}

fn title(page: &Rendered) -> Html {
    html! { title { (page.content.title) " – Lictor" } }
}

/// Renders the navigation bar: the datacenters, the sections, the search field and the name of the `token`.
pub(super) fn bar(visitor: Visitor<'_>, token: &Result<Option<String>, Failure>, datacenters: &[String]) -> Html {
    let place = visitor.place;
    let section = section_of(&place.page);
    let access = ("Access", Page::Access(Records::Tokens, None));
    let sections = [
        ("Overview", Page::Overview),
        ("Services", Page::Services(None)),
        ("Nodes", Page::Nodes(None)),
        ("Keys", Page::Folder(Key::new())),
        ("Locks", Page::Locks(None)),
        ("Servers", Page::Servers),
        ("Activity", Page::Activity),
    ];
    let sections = sections.into_iter().chain(visitor.ui.has_access_control.then_some(access));
    // Sort by name for a stable order. The API sorts by current round-trip time.
    let mut others: Vec<_> = datacenters.iter().filter(|name| **name != place.datacenter).take(ROWS).collect();
    others.sort();
    html! {
        a.brand href=(place.to(Page::Overview)) { "Lictor" }
        @if others.is_empty() {
            span.datacenter { (place.datacenter) }
        } @else {
            details.datacenter.menu {
                summary { span.unseen { "Datacenter " } (place.datacenter) }
                ul { @for name in others { li { a href=(place.in_datacenter(name, section.clone())) { (name) } } } }
            }
        }
        nav aria-label="Sections" {
            @for (name, page) in sections {
                a aria-current=[(page == section).then_some("page")] href=(place.to(page)) { (name) }
            }
        }
        form #find role="search" aria-label="Everything" action=(place.to(Page::Find)) {
            input type="search" name="q" value=[(place.page == Page::Find).then_some(&place.search)] autocomplete="off"
                placeholder="Find a service, node or key" aria-label="Find a service, node or key" aria-keyshortcuts="/";
        }
        @if visitor.ui.has_access_control {
            button.scripted #token type="button" title="Change the token or sign out" data-signs-in data-refused[*token == Err(Failure::UnknownToken)] {
                @match token {
                    Ok(None) => "Sign in",
                    Ok(Some(name)) => { span.unseen { "Signed in with the token " } (clip(name, 32)) },
                    Err(Failure::UnknownToken) => "Token rejected",
                    Err(_) => "Token",
                }
            }
        }
    }
}

/// Returns the start page of the section that contains `page`.
fn section_of(page: &Page) -> Page {
    match page {
        Page::Services(_) => Page::Services(None),
        Page::Nodes(_) => Page::Nodes(None),
        Page::Folder(_) | Page::Key(_) | Page::KeyTool(..) => Page::Folder(Key::new()),
        Page::Locks(_) => Page::Locks(None),
        Page::Access(..) | Page::AccessForm(..) => Page::Access(Records::Tokens, None),
        Page::Overview | Page::Activity | Page::Servers | Page::Find | Page::Unknown => page.clone(),
    }
}
