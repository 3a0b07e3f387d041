//! Live updates by long polling, with one request per browser tab.
//!
//! The UI's script requests the URL of the current page, and sends the [`Cursor`] of the displayed content. The agent
//! renders the page, and responds if the result differs from that content. Otherwise the agent repeats the page's reads
//! as blocking queries, and renders the page again when one of them returns. The agent polls the banner at the same
//! time. The response contains only the part that changed.
//!
//! A long poll cannot tell a hung agent from a quiet cluster, and a shorter one would render the page more often. The
//! script therefore also requests an empty file every few seconds. After an outage, it requests the whole page.

use std::fmt;
use std::time::{Duration, SystemTime};

use maud::Html;
use tokio::time::sleep;
use warp::http::HeaderMap;

use super::banner::Banner;
use super::frame;
use super::reader::{LONGEST_WAIT, POLL, Visitor};
use super::render::{MAX_COOLDOWN, Rendered, render};
use super::send::digest;

/// The request header that carries the cursor.
const SEEN: &str = "x-lictor-seen";

/// Identifies the content that a tab is showing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Cursor {
    /// The digest of the banner.
    banner: u64,
    /// The digest of the navigation bar and the main content.
    page: u64,
    /// The earliest time at which the page may be rendered again, in milliseconds since the Unix epoch.
    cooldown_end_ms: u64,
}

impl Cursor {
    pub(super) fn new(banner: &Html, page: &Rendered) -> Self {
        Self::default().with_banner(banner).with_page(page)
    }

    /// Returns the cursor of a long-poll request, or `None` for other requests. Malformed fields become 0, which forces an update.
    pub(super) fn of(headers: &HeaderMap) -> Option<Self> {
        let text = headers.get(SEEN)?.to_str().unwrap_or_default();
        let mut numbers = text.split('.').map(|number| u64::from_str_radix(number, 16).unwrap_or(0));
        let mut next = || numbers.next().unwrap_or(0);
        Some(Self { banner: next(), page: next(), cooldown_end_ms: next() })
    }

    fn with_banner(self, banner: &Html) -> Self {
        Self { banner: digest(&banner.clone().into_string()), ..self }
    }

    fn with_page(self, page: &Rendered) -> Self {
        let cooldown_end_ms = u64::try_from((time_of_day() + page.cooldown).as_millis()).unwrap_or(0);
        Self {
            page: digest(&[&page.bar, &page.content.body].map(|html| html.clone().into_string())),
            cooldown_end_ms,
            ..self
        }
    }

    /// Returns the time left until the page may be rendered again.
    fn cooldown(self) -> Duration {
        Duration::from_millis(self.cooldown_end_ms).saturating_sub(time_of_day()).min(MAX_COOLDOWN)
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}.{:x}.{:x}", self.banner, self.page, self.cooldown_end_ms)
    }
}

fn time_of_day() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}

/// Waits for the banner or the page to change, and returns the changed part. `seen` identifies the content that the
/// browser currently shows. Returns `None` if nothing changes within `LONGEST_WAIT`.
pub(super) async fn follow(visitor: Visitor<'_>, seen: Cursor) -> Option<Html> {
    tokio::select! {
        update = next_banner(visitor, seen) => Some(update),
        update = next_page(visitor, seen) => Some(update),
        () = sleep(LONGEST_WAIT) => None,
    }
}

async fn next_banner(visitor: Visitor<'_>, seen: Cursor) -> Html {
    let mut banner = Banner::new(visitor);
    loop {
        let shown = banner.render().await;
        let cursor = seen.with_banner(&shown);
        if cursor.banner != seen.banner {
            return frame::banner_update(&shown, cursor);
        }
        sleep(POLL).await;
    }
}

async fn next_page(visitor: Visitor<'_>, seen: Cursor) -> Html {
    sleep(seen.cooldown()).await;
    loop {
        let (cooldown, sources) = {
            let page = render(visitor, None).await;
            let cursor = seen.with_page(&page);
            if cursor.page != seen.page {
                crate::audit::note(|entry| entry.note_page(page.content.status));
                return frame::page_update(&page, cursor);
            }
            (page.cooldown, page.sources)
        };
        tokio::join!(sleep(cooldown), sources.changed(visitor.ui));
    }
}
