//! Endpoints for the key-value store.

use std::time::Duration;

use bytes::Bytes;
use lictor_base::api::check_ttl;
use lictor_base::duration;
use lictor_types::objects::{Entry, EntryWithTtl, NEXT_AFTER, STORE_INDEX};
use lictor_types::routes;
use percent_encoding::percent_decode;
use serde::de::DeserializeOwned;

use crate::client::{Request, Response};
use crate::error::{Error, Result};
use crate::query::{Query, first_or_missing, list_or_missing};
use crate::transport::BoxFuture;

group! {
    /// The endpoints under `/v1/kv`.
    ///
    /// A key must not start with a slash or have an empty, `.` or `..` segment, because the agent redirects such paths.
    /// A transaction can address any key.
    ///
    /// ```no_run
    /// # async fn example(client: lictor_client::Client) -> lictor_client::Result<()> {
    /// client.kv().put("color", "red").await?;
    /// let entry = client.kv().get("color").await?.expect("the key exists");
    /// let swapped = client.kv().put("color", "blue").cas(entry.modify_index).await?;
    /// # Ok(())
    /// # }
    /// ```
    Kv, kv
}

impl Kv<'_> {
    /// Reads one key.
    pub fn get(self, key: &str) -> Query<Option<Entry>> {
        self.0.query_with(routes::READ_KEY.path_to(key), first_or_missing)
    }

    /// Reads all entries whose key starts with `prefix`, sorted by key.
    pub fn list(self, prefix: &str) -> Query<Vec<Entry>> {
        self.0.query_with(routes::READ_KEY.path_to(prefix), list_or_missing).param("recurse", "")
    }

    /// Lists the keys that start with `prefix`. If `separator` is not empty, each key is truncated after the first
    /// separator that follows the prefix.
    pub fn keys(self, prefix: &str, separator: &str) -> Query<Vec<String>> {
        self.0
            .query_with(routes::READ_KEY.path_to(prefix), list_or_missing)
            .param("keys", "")
            .param("separator", separator)
    }

    /// Reads one key with its TTL. Fails with [`Error::Unsupported`] if the agent does not support TTLs.
    pub fn get_with_ttl(self, key: &str) -> Query<Option<EntryWithTtl>> {
        self.0
            .query_with(routes::READ_KEY.path_to(key), |response| first_or_missing(response.confirmed("ttl")?))
            .param("ttl", "")
    }

    /// Reads the first page of the entries whose key starts with `prefix`. `limit` is the maximum number of entries, up to 10,000.
    /// Fails with [`Error::Unsupported`] if the agent does not support paging.
    ///
    /// ```no_run
    /// # async fn example(client: lictor_client::Client) -> lictor_client::Result<()> {
    /// let mut next = None;
    /// loop {
    ///     let page = client.kv().list_page("jobs/", 500).starting_after(next).await?;
    ///     page.items.iter().for_each(|item| println!("{}", item.entry.key));
    ///     next = page.next;
    ///     if next.is_none() {
    ///         break;
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn list_page(self, prefix: &str, limit: u32) -> Query<Page<EntryWithTtl>> {
        self.0.query_with(routes::READ_KEY.path_to(prefix), Page::decode).param("recurse", "").param("limit", limit)
    }

    /// Lists keys like [`keys`](Self::keys), but returns only the first page. See [`list_page`](Self::list_page) for
    /// how to read further pages.
    pub fn keys_page(self, prefix: &str, separator: &str, limit: u32) -> Query<Page<String>> {
        self.keys(prefix, separator).param("limit", limit).decoded_by(Page::decode)
    }

    /// Writes a key. Without [`Put::ttl`], the key does not expire, even if it had a TTL before.
    ///
    /// A write that leaves the value, the flags and the lock as they are keeps the modify index, and wakes no watch.
    pub fn put(self, key: &str, value: impl AsRef<[u8]>) -> Put {
        let request = self.0.call_on(&routes::WRITE_KEY, key).body(Bytes::copy_from_slice(value.as_ref()));
        Put { request, key: key.to_owned(), ttl: None }
    }

    /// Deletes a key. Deleting a missing key succeeds.
    pub fn delete(self, key: &str) -> Delete {
        Delete(self.0.call_on(&routes::DELETE_KEY, key))
    }

    /// Deletes all keys that start with `prefix`. An empty prefix deletes every key. Fails with status 413 if the keys
    /// have history, and the history could not undo the deletion.
    pub async fn delete_tree(self, prefix: &str) -> Result<bool> {
        self.delete(prefix).0.param("recurse", "").decoded().await
    }
}

/// One page of a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Page<T> {
    /// The entries or keys, sorted bytewise by key. A page may have fewer items than the limit even if it is not the
    /// last page.
    pub items: Vec<T>,
    /// The value to pass to [`Query::starting_after`] to get the next page, or `None` on the last page.
    pub next: Option<Bytes>,
    /// The store's index at the time the page was read. Every later change has a higher index.
    pub store_index: u64,
}

impl<T> Page<T> {
    /// Returns a single page with all `items`, for callers that fall back to an unpaged listing. Its `store_index` is 0.
    #[must_use]
    pub const fn only(items: Vec<T>) -> Self {
        Self { items, next: None, store_index: 0 }
    }
}

impl<T: DeserializeOwned> Page<T> {
    fn decode(response: Response) -> Result<Self> {
        let response = response.confirmed("limit")?;
        let next = response.headers.get(NEXT_AFTER).map(|marker| percent_decode(marker.as_bytes()).collect());
        let store_index = response.header(STORE_INDEX.as_str()).unwrap_or(0);
        Ok(Self { items: list_or_missing(response)?, next, store_index })
    }
}

impl<T> Query<Page<T>> {
    /// Selects the page that starts after `name`, which is usually [`Page::next`]. `None` selects the first page.
    pub fn starting_after(self, name: Option<Bytes>) -> Self {
        match name {
            Some(name) => self.continuation("after", name),
            None => self,
        }
    }
}

/// An unsent write. Awaiting this value sends the write and returns whether it was applied. An unconditional write is
/// always applied.
#[derive(Clone, Debug)]
#[must_use = "a write does nothing until it is awaited"]
pub struct Put {
    request: Request,
    key: String,
    ttl: Option<Duration>,
}

impl Put {
    /// Sets the flags, an opaque number that is stored with the value.
    pub fn flags(self, flags: u64) -> Self {
        if flags == 0 { self } else { self.param("flags", flags) }
    }

    /// Makes the write conditional: the key must have this `modify_index`. If `modify_index` is 0, the key must not
    /// exist.
    pub fn cas(self, modify_index: u64) -> Self {
        self.param("cas", modify_index)
    }

    /// Acquires the key's lock for `session`, and writes only if that succeeds.
    pub fn acquire(self, session: &str) -> Self {
        self.param("acquire", session)
    }

    /// Makes this write also release the key's lock. The write takes effect only if `session` holds the lock.
    pub fn release(self, session: &str) -> Self {
        self.param("release", session)
    }

    /// Makes the key expire after `ttl`, unless the key is written again first. The TTL must be between 1 second and
    /// 365 days. The key never expires early, and is normally deleted after 105% of the TTL.
    ///
    /// Consul and older agents would ignore the TTL and store the key permanently. The client therefore first sends a
    /// read to find out whether the agent supports TTLs. If not, the request fails with [`Error::Unsupported`] and
    /// writes nothing.
    pub fn ttl(self, ttl: Duration) -> Self {
        Self { ttl: Some(ttl), ..self }
    }

    fn param(self, name: &str, value: impl std::fmt::Display) -> Self {
        Self { request: self.request.param(name, value), ..self }
    }

    async fn send(self) -> Result<bool> {
        let Self { request, key, ttl } = self;
        let Some(ttl) = ttl else { return request.decoded().await };
        check_ttl(ttl).map_err(Error::Invalid)?;
        request.client.kv().get_with_ttl(&key).await?;
        let response = request.param("ttl", duration::format(ttl)).send().await?;
        // Check again, because a load balancer may have sent the read and the write to different agents.
        let confirmation = response.clone().confirmed("ttl");
        match (response.json::<bool>()?, confirmation) {
            (true, Err(_)) => Err(Error::TtlIgnored(key)),
            (done, confirmation) => confirmation.map(|_| done),
        }
    }
}

impl IntoFuture for Put {
    type Output = Result<bool>;
    type IntoFuture = BoxFuture<'static, Result<bool>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.send())
    }
}

/// An unsent deletion. Awaiting this value sends the deletion and returns whether it was applied.
#[derive(Clone, Debug)]
#[must_use = "a deletion does nothing until it is awaited"]
pub struct Delete(Request);

impl Delete {
    /// Deletes only if the key has this `modify_index`.
    pub fn cas(self, modify_index: u64) -> Self {
        Self(self.0.param("cas", modify_index))
    }
}

impl IntoFuture for Delete {
    type Output = Result<bool>;
    type IntoFuture = BoxFuture<'static, Result<bool>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.0.decoded())
    }
}
