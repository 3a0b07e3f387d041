//! Builds the UI's HTTP responses and serves its embedded static files.

use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::sync::LazyLock;

use bytes::Bytes;
use maud::Html;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;
use warp::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, LOCATION, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use warp::http::{HeaderValue, StatusCode};

use crate::memory::{self, Memory};
use crate::response::{self, HttpResponse};
use lictor_api::UiPath;
use lictor_api::body_writer::CHUNK_BYTES;

/// The Content Security Policy. It allows only same-origin resources, and forbids inline code and framing.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      form-action 'self'; base-uri 'none'; frame-ancestors 'none'";

/// An embedded static file.
#[derive(Hash)]
pub(super) struct Asset {
    /// The file's name below the UI's path. It cannot be mistaken for a datacenter's page, because file names contain a
    /// dot and datacenter names do not.
    name: &'static str,
    kind: &'static str,
    text: &'static str,
}

pub(super) const STYLE: Asset =
    Asset { name: "lictor.css", kind: "text/css; charset=utf-8", text: include_str!("lictor.css") };
/// The main script. Its parts are joined into one function, because it must run before the first paint, which a module
/// does not.
pub(super) const SCRIPT: Asset = Asset {
    name: "lictor.js",
    kind: "text/javascript; charset=utf-8",
    text: concat!(
        "\"use strict\";\n(() => {\n",
        include_str!("script/frame.js"),
        include_str!("script/morph.js"),
        include_str!("script/drafts.js"),
        include_str!("script/requests.js"),
        include_str!("script/pages.js"),
        include_str!("script/token.js"),
        include_str!("script/events.js"),
        "})();\n",
    ),
};
pub(super) const EDITING_STYLE: Asset = Asset { name: "editing.css", text: include_str!("editing.css"), ..STYLE };
pub(super) const EDITING_SCRIPT: Asset = Asset { name: "editing.js", text: include_str!("editing.js"), ..SCRIPT };
const HANDOVER_SCRIPT: Asset = Asset { name: "handover.js", text: include_str!("handover.js"), ..SCRIPT };
pub(super) const ICON: Asset = Asset { name: "lictor.svg", kind: "image/svg+xml", text: include_str!("lictor.svg") };

const ASSETS: [Asset; 6] = [STYLE, SCRIPT, EDITING_STYLE, EDITING_SCRIPT, HANDOVER_SCRIPT, ICON];

/// The name of an empty file that is never cached. The script requests it to detect a hung agent.
const PROBE: &[u8] = b"probe.txt";

/// A digest of all static files. An open browser tab compares digests to detect that the agent was upgraded.
pub(super) static VERSION: LazyLock<String> = LazyLock::new(|| format!("{:x}", digest(&ASSETS)));

impl Asset {
    /// Returns a URL that changes with the content, so that browsers can cache the file indefinitely.
    pub(super) fn url(&self, root: &UiPath) -> String {
        format!("{root}{}?{}", self.name, *VERSION)
    }
}

/// Returns a hash of a value, for change detection.
pub(super) fn digest(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// Returns the response for the static file at `path`, if there is one.
pub(super) fn asset(path: &[u8]) -> Option<HttpResponse> {
    let name = path.strip_prefix(b"/ui/")?;
    if name == PROBE {
        return Some(unchanged());
    }
    let asset = ASSETS.iter().find(|asset| asset.name.as_bytes() == name)?;
    Some(response(StatusCode::OK, asset.kind, "max-age=31536000, immutable", Bytes::from_static(asset.text.as_bytes())))
}

/// A large page and its memory reservation, which is held until the page has been sent.
struct Counted {
    html: String,
    _memory: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        self.html.as_bytes()
    }
}

/// Returns the response for a page. A large page counts towards the memory limit for responses.
pub(super) async fn page(status: StatusCode, page: Html, memory: &Memory) -> HttpResponse {
    let html = page.into_string();
    let body = if html.len() <= CHUNK_BYTES {
        Bytes::from(html)
    } else {
        // Do not wait for memory. During the wait, the rendered page would use memory without counting towards the
        // limit.
        let Some(memory) = memory.reserve(html.len(), Instant::now()).await else { return memory::busy() };
        Bytes::from_owner(Counted { html, _memory: memory })
    };
    response(status, "text/html; charset=utf-8", "no-store", body)
}

/// Returns the 204 response to a long poll that timed out without a change. The browser then polls again.
pub(super) fn unchanged() -> HttpResponse {
    response(StatusCode::NO_CONTENT, "text/plain", "no-store", Bytes::new())
}

/// Returns a 303 redirect to a URL of the UI.
pub(super) fn see_other(url: &str) -> HttpResponse {
    let mut response = response::plain(StatusCode::SEE_OTHER, "");
    // The URL of a `Place` is percent-encoded, so it is always a valid header value.
    if let Ok(location) = HeaderValue::from_bytes(url.as_bytes()) {
        response.headers_mut().insert(LOCATION, location);
    }
    response
}

fn response(status: StatusCode, kind: &'static str, caching: &'static str, body: Bytes) -> HttpResponse {
    let mut response = HttpResponse::new(body.into());
    *response.status_mut() = status;
    for (name, value) in [
        (CONTENT_TYPE, kind),
        (CACHE_CONTROL, caching),
        (CONTENT_SECURITY_POLICY, POLICY),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        // With `no-referrer`, browsers would send `Origin: null` with forms, and the forms would be rejected.
        (REFERRER_POLICY, "same-origin"),
    ] {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}
