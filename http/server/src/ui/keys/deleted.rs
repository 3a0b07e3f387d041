//! Lists the deleted keys of a folder that still have a history.

use std::collections::BTreeSet;

use lictor_api::text;
use lictor_core::api::history::{self, Answer, Scope, Version};
use lictor_core::api::kv::Key;
use lictor_core::api::{Consistency, ReadOptions};
use maud::html;

use super::history::{ask, not_enabled};
use crate::ui::forms;
use crate::ui::reader::{Failure, Reader};
use crate::ui::urls::{KeyTool, Page};
use crate::ui::widgets::{Content, Paged, epoch_time, link, table};

/// The maximum number of pages of versions that are read for one list.
const MAX_PAGES: usize = 8;

const TITLE: &str = "Deleted keys";

/// The keys whose newest version is a deletion.
#[derive(Default)]
struct Deletions {
    found: Vec<Version>,
    pages: usize,
    /// Whether older versions were left unread.
    is_partial: bool,
}

impl Deletions {
    /// Adds the deleted keys below `prefix`. Returns `false` if no single history covers the prefix.
    async fn search(&mut self, reader: &Reader<'_>, prefix: &Key) -> Result<bool, Failure> {
        let mut seen = BTreeSet::new();
        let mut after = None;
        loop {
            let scope = Scope::Prefix(prefix.clone());
            let request = history::Request::Versions { scope, page: history::Page::new(after, 0), read: stale() };
            let Some(Answer::Versions { versions, next, .. }) = ask(reader, request).await? else { return Ok(false) };
            // The newest version of each key comes first.
            let newest = versions.into_iter().filter(|version| seen.insert(version.key.clone()));
            self.found.extend(newest.filter(|version| version.entry.is_none()));
            self.pages += 1;
            if next.is_none() || self.pages >= MAX_PAGES {
                self.is_partial |= next.is_some();
                return Ok(true);
            }
            after = next;
        }
    }
}

fn stale() -> ReadOptions {
    ReadOptions { consistency: Consistency::Stale, ..ReadOptions::default() }
}

/// Renders the deleted keys of a folder and its subfolders, newest first. Each links to its history.
pub(super) async fn page(reader: &Reader<'_>, folder: &Key) -> Result<Content, Failure> {
    let place = reader.place;
    // History reads cannot block, so this read wakes the page.
    reader.keys(folder, "/").await?;
    let mut deletions = Deletions::default();
    let is_covered = deletions.search(reader, folder).await?;
    let mut inner = Vec::new();
    if !is_covered {
        let Some(Answer::Prefixes(all)) = ask(reader, history::Request::Prefixes { read: stale() }).await? else {
            return Err(forms::unexpected());
        };
        inner.extend(all.into_iter().map(|it| it.prefix).filter(|prefix| prefix.starts_with(folder)));
        if inner.is_empty() {
            return Ok(Content::new(TITLE, &not_enabled("folder")));
        }
        for prefix in &inner {
            deletions.search(reader, prefix).await?;
        }
    }

    deletions.found.sort_by_key(|version| std::cmp::Reverse(version.index));
    let paged = Paged::list(place, &deletions.found);
    let rows = html! {
        @for version in paged.rows {
            @let to = place.to(Page::KeyTool(KeyTool::History, version.key.clone()));
            tr data-key=(to) {
                td.key { (link(&to, &text(&version.key))) }
                td.num { (version.time.map_or_else(|| html! { "–" }, epoch_time)) }
                td.num.optional { (version.index.0) }
            }
        }
    };
    let body = html! {
        @if !is_covered {
            p.lead { "History covers only part of this folder:" @for prefix in &inner { " " code { (text(prefix)) } } }
        }
        @if deletions.is_partial {
            p.notice.warn { "Only the newest changes were searched. Open a subfolder, or use " code { "lictor kv history" } "." }
        }
        @if deletions.found.is_empty() {
            p.empty { "The retained history has no deleted key that your token may read." }
        } @else {
            (table(TITLE, &["Key", "Deleted", "~Index"], &rows)) (paged.links)
        }
    };
    Ok(Content::new(TITLE, &body))
}
