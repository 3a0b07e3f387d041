//! The key-value store.

use std::time::Duration;

use bytes::Bytes;
use http::Method;
use lictor_api::types::{Entry, EntryWithTtl, NEXT_AFTER, STORE_INDEX};
use lictor_core::api::kv::check_ttl;
use lictor_core::duration;
use percent_encoding::percent_decode;
use serde::de::DeserializeOwned;

use crate::client::{Request, Response};
use crate::error::{Error, Result};
use crate::query::{Query, first_or_missing, list_or_missing};
use crate::transport::BoxFuture;

group! {
    /// The endpoints below `/v1/kv`.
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
        self.0.query_with(format!("kv/{key}"), first_or_missing)
    }

    /// Reads all entries whose key starts with `prefix`, sorted by key.
    pub fn list(self, prefix: &str) -> Query<Vec<Entry>> {
        self.0.query_with(format!("kv/{prefix}"), list_or_missing).param("recurse", "")
    }

    /// Lists the keys that start with `prefix`. A non-empty `separator` cuts each key after its next occurrence.
    pub fn keys(self, prefix: &str, separator: &str) -> Query<Vec<String>> {
        self.0.query_with(format!("kv/{prefix}"), list_or_missing).param("keys", "").param("separator", separator)
    }

    /// Reads one key with its TTL. Fails with [`Error::Unsupported`] if the agent does not support TTLs.
    pub fn get_with_ttl(self, key: &str) -> Query<Option<EntryWithTtl>> {
        self.0.query_with(format!("kv/{key}"), |response| first_or_missing(response.confirmed("ttl")?)).param("ttl", "")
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
        self.0.query_with(format!("kv/{prefix}"), Page::decode).param("recurse", "").param("limit", limit)
    }

    /// Reads the first page of what [`keys`](Self::keys) lists. Paging works as for [`list_page`](Self::list_page).
    pub fn keys_page(self, prefix: &str, separator: &str, limit: u32) -> Query<Page<String>> {
        self.keys(prefix, separator).param("limit", limit).decoded_by(Page::decode)
    }

    /// Writes a key. Without [`Put::ttl`], the key does not expire, even if it had a TTL before.
    pub fn put(self, key: &str, value: impl AsRef<[u8]>) -> Put {
        let request = self.0.put(format!("kv/{key}")).body(Bytes::copy_from_slice(value.as_ref()));
        Put { request, key: key.to_owned(), ttl: None }
    }

    /// Deletes a key. Deleting a missing key succeeds.
    pub fn delete(self, key: &str) -> Delete {
        Delete(self.0.request(Method::DELETE, format!("kv/{key}")))
    }

    /// Deletes all keys that start with `prefix`. An empty prefix deletes every key.
    pub async fn delete_tree(self, prefix: &str) -> Result<bool> {
        self.delete(prefix).0.param("recurse", "").decoded().await
    }
}

/// One page of a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Page<T> {
    /// The entries or keys, in the byte order of the keys. A page may have fewer than its limit and still not be the last.
    pub items: Vec<T>,
    /// The argument of [`Query::starting_after`] for the next page, or `None` on the last page.
    pub next: Option<Bytes>,
    /// The index of the state from which the page was read. Every later change has a higher index.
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
            Some(name) => self.param_bytes("after", name),
            None => self,
        }
    }
}

/// A write that has not been sent. Awaiting it returns whether the write was applied, which is always true without a
/// condition.
#[derive(Clone, Debug)]
#[must_use = "a write does nothing until it is awaited"]
pub struct Put {
    request: Request,
    key: String,
    ttl: Option<Duration>,
}

impl Put {
    /// Stores a number with the value.
    pub fn flags(self, flags: u64) -> Self {
        if flags == 0 { self } else { self.param("flags", flags) }
    }

    /// Writes only if the key has this `modify_index`. With 0, writes only if the key does not exist.
    pub fn cas(self, modify_index: u64) -> Self {
        self.param("cas", modify_index)
    }

    /// Writes only if `session` can acquire the key's lock, and acquires it.
    pub fn acquire(self, session: &str) -> Self {
        self.param("acquire", session)
    }

    /// Writes only if `session` holds the key's lock, and releases it.
    pub fn release(self, session: &str) -> Self {
        self.param("release", session)
    }

    /// Deletes the key after `ttl`, from 1 second to 365 days, unless the key is written again before. The key never expires early, and
    /// normally expires 5 % late.
    ///
    /// Consul and older agents would store the key permanently. The write is therefore preceded by a read that checks the agent, and
    /// fails with [`Error::Unsupported`] without writing anything if the agent does not support TTLs.
    pub fn ttl(self, ttl: Duration) -> Self {
        Self { ttl: Some(ttl), ..self }
    }

    fn param(self, name: &str, value: impl std::fmt::Display) -> Self {
        Self { request: self.request.param(name, value), ..self }
    }

    async fn send(self) -> Result<bool> {
        let Self { request, key, ttl } = self;
        let Some(ttl) = ttl else { return request.decoded().await };
        check_ttl(ttl).map_err(|error| Error::Invalid(error.to_string()))?;
        request.client.kv().get_with_ttl(&key).await?;
        let response = request.param("ttl", duration::format(ttl)).send().await?;
        // A load balancer may have sent the two requests to different agents.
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

/// A deletion that has not been sent. Awaiting it returns whether the deletion was applied.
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
