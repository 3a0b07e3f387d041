//! Reads a tree of keys from the cluster, and finds out whether its pages belong to one state.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use hyper::StatusCode;
use lictor_client::Error::{Status, Unsupported};
use lictor_core::api::kv::MAX_PAGE_KEYS;

use super::document::Document;
use crate::client::{Client, Error};

/// The result of reading a tree.
pub(super) struct Paged {
    pub(super) document: Document,
    /// Whether the entries are those of one state of the store.
    pub(super) is_consistent: bool,
}

/// What the pages of a tree have shown.
struct Seen {
    /// The lowest and the highest index of a page's store. With `-stale`, a later page may come from a lagging server.
    oldest: u64,
    newest: u64,
    /// A hash of the keys.
    names: DefaultHasher,
}

/// Reads the entries under `prefix` in pages, or in one request if the agent does not support the pages. Fails with
/// [`Error::Output`] if the document cannot be written.
pub(super) fn read(client: &Client, prefix: &str) -> Result<Paged, Error> {
    match client.call(|api| async move { Ok(read_pages(api, prefix).await) })? {
        Ok(paged) => paged.map_err(Error::Output),
        // If the agent supports paging but its servers do not, the agent responds with status 503.
        Err(Unsupported(_) | Status { status: StatusCode::SERVICE_UNAVAILABLE, .. }) => {
            Ok(Paged { document: read_at_once(client, prefix)?, is_consistent: true })
        }
        Err(error) => Err(error.into()),
    }
}

/// Reads the entries under `prefix` in one request. Fails like [`read`].
pub(super) fn read_at_once(client: &Client, prefix: &str) -> Result<Document, Error> {
    let entries = client.call(|api| api.kv().list(prefix).indexed())?;
    if entries.value.is_empty() && entries.index == 0 {
        let text = "the response has no X-Consul-Index, so it does not come from an agent: check the address";
        return Err(Error::Status { status: StatusCode::NOT_FOUND, text: text.to_owned() });
    }
    let mut document = Document::new();
    for entry in entries.value {
        document.push(&entry.key, entry.flags, &entry.value).map_err(Error::Output)?;
    }
    Ok(document)
}

/// Reads all pages. The inner result fails if the document cannot be written.
async fn read_pages(api: &lictor_client::Client, prefix: &str) -> lictor_client::Result<std::io::Result<Paged>> {
    // Probe for paging support with a listing of keys only. That response is small even if the agent ignores the limit.
    api.kv().keys_page(prefix, "/", 1).await?;

    let mut document = Document::new();
    let mut seen = Seen { oldest: u64::MAX, newest: 0, names: DefaultHasher::new() };
    let mut after = None;
    loop {
        let is_first = after.is_none();
        let page = api.kv().list_page(prefix, MAX_PAGE_KEYS).starting_after(after).await?;
        seen.oldest = seen.oldest.min(page.store_index);
        seen.newest = seen.newest.max(page.store_index);
        for item in &page.items {
            item.entry.key.hash(&mut seen.names);
            document.expiring += usize::from(item.ttl.is_some());
            if let Err(error) = document.push(&item.entry.key, item.entry.flags, &item.entry.value) {
                return Ok(Err(error));
            }
        }

        after = page.next;
        if after.is_none() {
            // The previous page announced more keys, so an empty page means that they are gone or unreadable.
            let is_consistent = is_first || !page.items.is_empty() && is_unchanged(api, prefix, &seen).await?;
            return Ok(Ok(Paged { document, is_consistent }));
        }
    }
}

/// Returns whether no key under `prefix` has been written or deleted since the oldest page. Reads no values.
///
/// The names are compared too, because a token's rules can change in another datacenter, where no local index shows it.
async fn is_unchanged(api: &lictor_client::Client, prefix: &str, seen: &Seen) -> lictor_client::Result<bool> {
    let mut names = DefaultHasher::new();
    let mut after = None;
    loop {
        let page = api.kv().keys_page(prefix, "", MAX_PAGE_KEYS).starting_after(after).indexed().await?;
        let is_lagging = page.value.store_index < seen.newest;
        if is_lagging || page.index > seen.oldest {
            return Ok(false);
        }
        page.value.items.iter().for_each(|key| key.hash(&mut names));
        after = page.value.next;
        if after.is_none() {
            return Ok(names.finish() == seen.names.finish());
        }
    }
}
