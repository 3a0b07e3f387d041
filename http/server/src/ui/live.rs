//! Live updates by long polling, with one request per browser tab.
//!
//! The script requests the URL that it is showing, and sends the [`Cursor`] of its current content. The agent renders the page and responds
//! if the result differs. Otherwise it repeats the page's reads as blocking queries, and renders again when one of them returns. It polls
//! the banner concurrently. The response contains only the part that changed.

use std::fmt;
use std::time::{Duration, SystemTime};

use maud::Markup;
use tokio::time::sleep;
use warp::http::HeaderMap;

use super::banner::Banner;
use super::frame;
use super::reader::{LONGEST_WAIT, POLL, Visitor};
use super::render::{LONGEST_REST, Rendered, render};
use super::send::digest;

/// Header that carries the cursor.
const SEEN: &str = "x-lictor-seen";

/// Identifies the content that a tab is showing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Cursor {
    /// Digest of the banner.
    banner: u64,
    /// Digest of the navigation bar and the main content.
    page: u64,
    /// The end of the render cooldown, in milliseconds since the Unix epoch.
    rests_until_ms: u64,
}

impl Cursor {
    pub(super) fn new(banner: &Markup, page: &Rendered) -> Self {
        Self::default().with_banner(banner).with_page(page)
    }

    /// Returns the cursor of a long-poll request, or `None` for other requests. Malformed fields become 0, which forces an update.
    pub(super) fn of(headers: &HeaderMap) -> Option<Self> {
        let text = headers.get(SEEN)?.to_str().unwrap_or_default();
        let mut numbers = text.split('.').map(|number| u64::from_str_radix(number, 16).unwrap_or(0));
        let mut next = || numbers.next().unwrap_or(0);
        Some(Self { banner: next(), page: next(), rests_until_ms: next() })
    }

    fn with_banner(self, banner: &Markup) -> Self {
        Self { banner: digest(&banner.0), ..self }
    }

    fn with_page(self, page: &Rendered) -> Self {
        let rests_until_ms = u64::try_from((time_of_day() + page.rest).as_millis()).unwrap_or(0);
        Self { page: digest(&(&page.bar.0, &page.content.body.0)), rests_until_ms, ..self }
    }

    /// Returns the remaining render cooldown.
    fn rest(self) -> Duration {
        Duration::from_millis(self.rests_until_ms).saturating_sub(time_of_day()).min(LONGEST_REST)
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}.{:x}.{:x}", self.banner, self.page, self.rests_until_ms)
    }
}

fn time_of_day() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}

/// Waits until the banner or the page differs from `seen`, and returns the changed part. Returns `None` after `LONGEST_WAIT`.
pub(super) async fn follow(visitor: Visitor<'_>, seen: Cursor) -> Option<Markup> {
    tokio::select! {
        update = next_banner(visitor, seen) => Some(update),
        update = next_page(visitor, seen) => Some(update),
        () = sleep(LONGEST_WAIT) => None,
    }
}

async fn next_banner(visitor: Visitor<'_>, seen: Cursor) -> Markup {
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

async fn next_page(visitor: Visitor<'_>, seen: Cursor) -> Markup {
    sleep(seen.rest()).await;
    loop {
        let (rest, sources) = {
            let page = render(visitor, None).await;
            let cursor = seen.with_page(&page);
            if cursor.page != seen.page {
                return frame::page_update(&page, cursor);
            }
            (page.rest, page.sources)
        };
        tokio::join!(sleep(rest), sources.changed(visitor.ui));
    }
}
