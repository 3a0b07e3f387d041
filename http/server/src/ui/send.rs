//! Responses of the UI, and the files that are built into it.

use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::sync::LazyLock;

use bytes::Bytes;
use maud::Markup;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;
use warp::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, LOCATION, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use warp::http::{HeaderValue, StatusCode};

use crate::client::Client;
use crate::memory::{self, Memory};
use crate::response::{self, HttpResponse};
use lictor_api::body_writer::CHUNK_BYTES;

/// Allows the agent's own files and nothing inline, and keeps the UI out of frames.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      form-action 'self'; base-uri 'none'; frame-ancestors 'none'";

/// File that is built in.
#[derive(Hash)]
pub(super) struct Asset {
    /// Path. No datacenter has a dot in its name.
    path: &'static str,
    kind: &'static str,
    text: &'static str,
}

pub(super) const STYLE: Asset =
    Asset { path: "/ui/lictor.css", kind: "text/css; charset=utf-8", text: include_str!("lictor.css") };
pub(super) const SCRIPT: Asset =
    Asset { path: "/ui/lictor.js", kind: "text/javascript; charset=utf-8", text: include_str!("lictor.js") };
pub(super) const ICON: Asset =
    Asset { path: "/ui/lictor.svg", kind: "image/svg+xml", text: include_str!("lictor.svg") };

const ASSETS: [Asset; 3] = [STYLE, SCRIPT, ICON];

/// Digest of all files. An open tab learns from it that the agent was upgraded.
pub(super) static VERSION: LazyLock<String> = LazyLock::new(|| format!("{:x}", digest(&ASSETS)));

impl Asset {
    /// Returns a URL that changes with the content, so that browsers may keep the file for good.
    pub(super) fn url(&self) -> String {
        format!("{}?{}", self.path, *VERSION)
    }
}

/// Returns a number that changes with a value.
pub(super) fn digest(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// Returns the response with the file at a path, if there is one.
pub(super) fn asset(path: &[u8]) -> Option<HttpResponse> {
    let asset = ASSETS.iter().find(|asset| asset.path.as_bytes() == path)?;
    Some(response(StatusCode::OK, asset.kind, "max-age=31536000, immutable", Bytes::from_static(asset.text.as_bytes())))
}

/// Long page with the memory that it takes until it is read.
struct Counted {
    html: String,
    _memory: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        self.html.as_bytes()
    }
}

/// Returns the response with a page. A long one counts against the memory for answers.
pub(super) async fn page(status: StatusCode, page: Markup, memory: &Memory, client: &Client) -> HttpResponse {
    let html = page.into_string();
    let body = if html.len() <= CHUNK_BYTES {
        Bytes::from(html)
    } else {
        // It does not wait for memory, as it would hold its own meanwhile.
        let Some(memory) = memory.reserve(html.len(), Instant::now()).await else { return memory::busy() };
        client.note_large_answer();
        Bytes::from_owner(Counted { html, _memory: memory })
    };
    response(status, "text/html; charset=utf-8", "no-store", body)
}

/// Returns the response that tells a waiting tab to ask again.
pub(super) fn unchanged() -> HttpResponse {
    response(StatusCode::NO_CONTENT, "text/plain", "no-store", Bytes::new())
}

/// Leads a browser to a URL of the UI.
pub(super) fn see_other(url: &str) -> HttpResponse {
    let mut response = response::plain(StatusCode::SEE_OTHER, "");
    // A place is percent-encoded.
    if let Ok(location) = HeaderValue::from_str(url) {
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
        // With `no-referrer`, forms would not say whose they are, and be refused.
        (REFERRER_POLICY, "same-origin"),
    ] {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}
