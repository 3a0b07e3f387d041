//! The web UI: server-rendered pages, and one script that keeps them up to date. Every URL in a response is below the
//! [`UiPath`] that the request used.
//!
//! Each page is rendered from its parsed URL, a [`Place`], and from the results of ordinary calls to the agent. These
//! calls use the request's token, so a page cannot show or do anything that the token does not allow. The agent keeps
//! no per-tab state between requests.
//!
//! | module | subject |
//! |---|---|
//! | `urls` | page URLs |
//! | `reader` | the calls that a page makes, and waiting for their results to change |
//! | `render` | rendering the page for a URL |
//! | `live` | live updates by long polling |
//! | `forms`, `actions` | form submissions; actions on nodes, instances and servers |
//! | `blocked` | `http_config.block_endpoints` for the calls of pages and forms |
//! | `clock` | the wall-clock time at which an index was reached |
//! | `frame`, `banner` | the layout around each page; the banner that shows whether writes work |
//! | `sign_in` | the forms that ask for a token |
//! | `survey`, `warnings` | the failing checks, grouped by cause; the problems of the agents themselves |
//! | `search` | which rows match a filter or a search |
//! | `widgets`, `lists`, `health` | components that pages share |
//! | `overview`, `activity`, `services`, `nodes`, `keys`, `editor`, `locks`, `servers`, `access`, `find` | the pages |
//! | `send` | responses, including the style sheet and the script |

mod access;
mod actions;
mod activity;
mod banner;
mod blocked;
mod clock;
mod editor;
mod find;
mod forms;
mod frame;
mod health;
mod keys;
mod lists;
mod live;
mod locks;
mod nodes;
mod overview;
mod reader;
mod render;
mod search;
mod send;
mod servers;
mod services;
mod sign_in;
mod survey;
mod urls;
mod warnings;
mod widgets;

use std::sync::Arc;

use tokio::sync::Semaphore;
use tokio::time::Instant;
use warp::http::header::ACCEPT;
use warp::http::{HeaderMap, Method, StatusCode};

use crate::backend::Backend;
use crate::budgets::Share;
use crate::client::Client;
use crate::hooks::Hooks;
use crate::memory::{WAIT, busy};
use crate::options::{Options, UiOptions};
use crate::request_body;
use crate::response::{HttpResponse, Refusal};
use banner::Banner;
use clock::Clock;
use forms::Submitted;
use frame::Flash;
use lictor_api::UiPath;
use lictor_api::params::Params;
use lictor_api::restrictions::Restrictions;
use live::Cursor;
use reader::Visitor;
use urls::{KeyTool, Page, Place};

/// The maximum number of pages that are rendered concurrently. Each page holds the replies to its calls in memory while
/// it is rendered.
const RENDERINGS: usize = 8;

/// The maximum number of browser tabs that use blocking queries to wait for updates. Each tab uses up to 60 queries.
/// Tabs beyond this limit poll instead.
const WATCHERS: usize = 64;

/// The maximum length of a token in bytes. The length is limited because each of a page's calls holds a copy of the
/// token.
const TOKEN_BYTES: usize = 1 << 10;

/// The extra space in a form's size limit, in bytes. It covers the key name and the other short fields.
const FORM_FIELDS: usize = 64 << 10;

/// The web UI of an agent.
pub(crate) struct Ui {
    call: Backend,
    hooks: Hooks,
    options: UiOptions,
    datacenter: String,
    has_access_control: bool,
    /// The primary datacenter, which stores policies and roles.
    acl_datacenter: Option<String>,
    restrictions: Restrictions,
    clock: Arc<Clock>,
    renderings: Semaphore,
    watchers: Semaphore,
    /// The size and time limits for a submitted form.
    pub(crate) form_limits: request_body::Limits,
}

/// A request to the web UI.
pub(crate) struct Visit<'v> {
    pub(crate) method: &'v Method,
    /// The path below which the client reaches the UI.
    pub(crate) root: &'v UiPath,
    /// The decoded and normalized path, with `/ui/` in place of `root`.
    pub(crate) path: &'v [u8],
    /// The path as the client sent it.
    pub(crate) raw_path: &'v str,
    pub(crate) query: &'v str,
    pub(crate) headers: &'v HeaderMap,
    /// The ACL token from the request's headers. The UI ignores a token in the URL, because URLs remain in the
    /// browser's history.
    pub(crate) token: Option<&'v str>,
    pub(crate) client: &'v Client,
    /// The body of a POST request.
    pub(crate) form: &'v [u8],
    pub(crate) share: &'v Share<'v>,
}

/// Returns whether a request is for the UI. A request for `/` is for the UI only if its `Accept` header starts with `text/html`.
pub(crate) fn is_ui_request(path: &[u8], headers: &HeaderMap) -> bool {
    let wants_page = || headers.get(ACCEPT).is_some_and(|accept| accept.as_bytes().starts_with(b"text/html"));
    path == b"/ui" || path.starts_with(b"/ui/") || path == b"/" && wants_page()
}

/// Returns the memory that processing a form of `bytes` bytes can take. The page may repeat the form's text, escaped
/// and in several copies, and an import repeats its prefix in each key.
fn form_size(bytes: usize) -> usize {
    (32 * bytes + (bytes.saturating_mul(bytes) / 32).min(keys::IMPORT_NAME_BYTES)).max(1 << 20)
}

impl Ui {
    /// Returns the UI, or `None` if it is disabled. Must be called within a tokio runtime.
    pub(crate) fn new(call: &Backend, options: &Options, hooks: &Hooks) -> Option<Self> {
        let own = options.ui.clone()?;
        let clock = Arc::new(Clock::default());
        // A client agent delays starting the clock until the first request, because thousands of agents may have a UI
        // that is never opened.
        if own.is_server {
            clock.start(call, hooks);
        }
        // One byte of a value can take six bytes in a form, because browsers send a line break as `%0D%0A`.
        let form_bytes = options.value_bytes.saturating_mul(6).saturating_add(FORM_FIELDS);
        Some(Self {
            call: blocked::restrict(call, &options.restrictions),
            hooks: hooks.clone(),
            options: own,
            datacenter: options.datacenter.clone(),
            has_access_control: options.acl_datacenter.is_some(),
            restrictions: options.restrictions.clone(),
            acl_datacenter: options.acl_datacenter.clone(),
            clock,
            renderings: Semaphore::new(RENDERINGS),
            watchers: Semaphore::new(WATCHERS),
            form_limits: request_body::Limits { bytes: form_bytes, stall: options.body_stall },
        })
    }

    /// Handles a request for a page, a live update, a form submission or a static asset.
    pub(crate) async fn serve(&self, visit: Visit<'_>) -> HttpResponse {
        let is_post = visit.method == Method::POST;
        if !is_post && !matches!(*visit.method, Method::GET | Method::HEAD) {
            return Refusal::wrong_method(visit.method, "GET, HEAD, POST".to_owned()).into_response();
        }
        if let Some(asset) = send::asset(visit.path) {
            return asset;
        }
        if matches!(visit.path, b"/" | b"/ui" | b"/ui/") {
            let root = self.hooks.ui_path.as_ref().filter(|_| visit.path == b"/").unwrap_or(visit.root);
            return send::see_other(&Place::new(root, &self.datacenter, Page::Overview).to_string());
        }
        if visit.token.is_some_and(|token| token.len() > TOKEN_BYTES) {
            return Refusal::bad_request("the token is too long").into_response();
        }
        self.clock.start(&self.call, &self.hooks);
        let params = Params::parse(visit.query);
        let place = Place::parse(visit.root, visit.path, &params).map(|place| place.with_escaped_name(visit.raw_path));
        let place = place.unwrap_or_else(|| Place::new(visit.root, &self.datacenter, Page::Unknown));
        let memory = visit.share.memory().await;
        let _form_memory = match is_post {
            true => match memory.forms.take(form_size(visit.form.len()), Instant::now() + WAIT).await {
                None => return busy(),
                held => held,
            },
            false => None,
        };
        let visitor = Visitor { ui: self, place: &place, memory, token: visit.token.unwrap_or_default() };
        // Consul's UI omits the trailing slash from a folder's URL.
        if let Page::Key(key) = &place.page
            && !is_post
            && !visit.path.ends_with(b"/edit")
            && let Some(folder) = keys::as_folder(&reader::Reader::new(visitor), key).await
        {
            return send::see_other(&place.to(Page::Folder(folder)).to_string());
        }
        if !is_post && let Page::KeyTool(KeyTool::Export, prefix) = &place.page {
            return keys::export(visitor, prefix).await;
        }
        if !is_post && let Some(seen) = Cursor::of(visit.headers) {
            let update = tokio::select! {
                update = live::follow(visitor, seen) => update,
                () = visit.client.draining() => None,
            };
            return match update {
                Some(update) => send::page(StatusCode::OK, update, memory).await,
                None => send::unchanged(),
            };
        }
        let (draft, flash) = match is_post {
            false => (None, Flash::of(&params)),
            true => match forms::submit(visitor, visit.form).await {
                Ok(Submitted::Done(url)) => return send::see_other(&url),
                Ok(Submitted::Shown(draft)) => (Some(draft), None),
                Ok(Submitted::Failed(flash)) => (None, Some(flash)),
                Err(refusal) => return refusal.into_response(),
            },
        };
        // Render the page last. A rendered page does not count towards the memory limit, so it must not be held while
        // waiting for anything else.
        let banner = Banner::new(visitor).render().await;
        let page = render::render(visitor, draft).await;
        let status = flash.as_ref().and_then(|flash| flash.failure).unwrap_or(page.content.status);
        let document = frame::document(visitor, &page, &banner, flash.as_ref(), Cursor::new(&banner, &page));
        send::page(status, document, memory).await
    }
}
