//! Endpoints for key history: earlier versions of keys, reads at a past index, rollback and purge.

use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;
use lictor_base::api::MAX_PAGE_ITEMS;
use lictor_base::duration;
use lictor_types::objects::{Entry, HistoryPrefix, KeyDiff, KeyHistory, NEXT_AFTER, RollbackOutcome};
use lictor_types::routes::{self, Route};
use percent_encoding::percent_decode;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use crate::client::{Client, Request, Response};
use crate::error::{Error, Result};
use crate::query::{Query, list_or_missing};
use crate::transport::BoxFuture;

group! {
    /// The endpoints under `/v1/history`, and reads of keys at an earlier index.
    ///
    /// If the agent does not support key history, every method fails with [`Error::Unsupported`] and changes nothing.
    /// Consul and earlier releases of Lictor have no key history. Status 409 means that history is not enabled for the
    /// keys. Status 410 means that the retained history does not cover the requested index.
    ///
    /// ```no_run
    /// # async fn example(client: lictor_client::Client) -> lictor_client::Result<()> {
    /// client.history().enable("app/").max_versions(50).await?;
    /// let good = client.kv().list("app/").indexed().await?.index;
    /// client.kv().put("app/port", "0").await?;
    ///
    /// let app = client.history().tree("app/");
    /// let changes = app.diff(good, None).await?;
    /// let outcome = app.rollback(good, Some(changes.to)).await?;
    /// assert!(outcome.applied, "another client has changed a key since the diff");
    /// # Ok(())
    /// # }
    /// ```
    History, history
}

impl<'a> History<'a> {
    /// Lists the prefixes that have history enabled, with their retention limits.
    pub fn prefixes(self) -> Query<Vec<HistoryPrefix>> {
        self.0.query_with(routes::LIST_HISTORY_PREFIXES.path, json)
    }

    /// Enables history for a prefix, or replaces all of its retention limits. An empty prefix matches every key.
    pub fn enable(self, prefix: &str) -> Enable {
        Enable { request: self.0.call_on(&routes::ENABLE_HISTORY, prefix), bounds: Map::new() }
    }

    /// Disables history for a prefix and discards its versions. Returns false if history was not enabled for exactly this prefix.
    pub async fn disable(self, prefix: &str) -> Result<bool> {
        json(self.0.call_on(&routes::DISABLE_HISTORY, prefix).send().await?)
    }

    /// Selects one key.
    pub const fn key(self, key: &'a str) -> Selection<'a> {
        Selection { client: self.0, name: key, is_prefix: false }
    }

    /// Selects all keys that start with `prefix`.
    pub const fn tree(self, prefix: &'a str) -> Selection<'a> {
        Selection { client: self.0, name: prefix, is_prefix: true }
    }
}

/// The history of one key, or of all keys with a prefix. Reads fetch all pages of the result automatically.
#[derive(Clone, Copy, Debug)]
#[must_use = "a selection sends no request by itself"]
pub struct Selection<'a> {
    client: &'a Client,
    name: &'a str,
    is_prefix: bool,
}

impl Selection<'_> {
    /// Lists the versions, newest first. If `limit` cuts the list short, [`KeyHistory::next`] is set.
    pub async fn versions(self, limit: Option<usize>) -> Result<KeyHistory> {
        let limit = limit.unwrap_or(usize::MAX);
        if limit == 0 {
            return Err(Error::Invalid(
                "the maximum number of versions to list (`limit`) must be at least 1".to_owned(),
            ));
        }
        let page = |left: usize| {
            self.query(&routes::LIST_VERSIONS, json::<KeyHistory>).param("limit", left.min(MAX_PAGE_ITEMS))
        };
        let mut all = page(limit).await?;
        while let Some(cursor) = all.next.as_ref().filter(|_| all.versions.len() < limit) {
            let more = page(limit - all.versions.len()).continuation("cursor", cursor.clone()).await?;
            all.versions.extend(more.versions);
            (all.since, all.next) = (more.since, more.next);
        }
        Ok(all)
    }

    /// Reads the entries as they were at `index`, sorted by key. For one key, the result has at most one entry.
    pub async fn at(self, index: u64) -> Result<Vec<Entry>> {
        let mut query = self.query(&routes::READ_KEY, |response| response.confirmed("at")).param("at", index);
        if self.is_prefix {
            query = query.param("limit", MAX_PAGE_ITEMS);
        }
        let (mut entries, mut page) = (Vec::new(), query.clone());
        loop {
            let response = page.await?;
            let next =
                response.headers.get(NEXT_AFTER).map(|marker| percent_decode(marker.as_bytes()).collect::<Bytes>());
            entries.extend(list_or_missing::<Entry>(response)?);
            let Some(after) = next else { return Ok(entries) };
            page = query.clone().continuation("after", after);
        }
    }

    /// Lists the keys whose existence, value or flags differ between two indexes. If `to` is `None`, compares with the
    /// current state.
    pub async fn diff(self, from: u64, to: Option<u64>) -> Result<KeyDiff> {
        let query = self.query(&routes::READ_DIFF, json::<KeyDiff>).param("from", from);
        let mut all = to.into_iter().fold(query.clone(), |query, to| query.param("to", to)).await?;
        while let Some(cursor) = &all.next {
            let more = query.clone().param("to", all.to).continuation("cursor", cursor.clone()).await?;
            all.differences.extend(more.differences);
            all.next = more.next;
        }
        Ok(all)
    }

    /// Restores the values and flags that the keys had at index `to`, and deletes the keys that did not exist then. The
    /// rollback is one atomic write. If `cas` is given, the rollback is applied only if no selected key has changed
    /// after that index.
    pub async fn rollback(self, to: u64, cas: Option<u64>) -> Result<RollbackOutcome> {
        json(self.write(&routes::ROLL_BACK, cas).param("to", to).send().await?)
    }

    /// Discards the earlier versions and keeps the current values.
    pub async fn purge(self) -> Result<()> {
        json::<bool>(self.write(&routes::PURGE_HISTORY, None).send().await?).map(drop)
    }

    /// Deletes the keys and discards their versions in one atomic write. Returns false if `cas` is given and differs
    /// from the key's modify index.
    pub async fn delete_and_purge(self, cas: Option<u64>) -> Result<bool> {
        // Use the history route, because an agent without history support rejects it. Such an agent would treat
        // `DELETE /v1/kv/KEY?purge` as a plain deletion.
        json(self.write(&routes::PURGE_HISTORY, cas).param("delete", "").send().await?)
    }

    fn query<T>(self, route: &Route, decode: fn(Response) -> Result<T>) -> Query<T> {
        let query = self.client.query_with(route.path_to(self.name), decode);
        if self.is_prefix { query.param("recurse", "") } else { query }
    }

    fn write(self, route: &Route, cas: Option<u64>) -> Request {
        let request = self.client.call_on(route, self.name);
        let request = cas.into_iter().fold(request, |request, cas| request.param("cas", cas));
        if self.is_prefix { request.param("recurse", "") } else { request }
    }
}

/// An unsent request to enable history. Limits that are not set use their defaults.
#[derive(Clone, Debug)]
#[must_use = "a write does nothing until it is awaited"]
pub struct Enable {
    request: Request,
    bounds: Map<String, Value>,
}

impl Enable {
    /// Sets the maximum number of versions per key, including the current version. The default is 20.
    pub fn max_versions(self, versions: u32) -> Self {
        self.with("MaxVersions", versions.into())
    }

    /// Sets how long a version is kept after it was replaced. The default is 30 days.
    pub fn max_age(self, age: Duration) -> Self {
        self.with("MaxAge", duration::format(age).into())
    }

    /// Sets the maximum total size of the earlier versions under the prefix. The default is 64 MiB.
    pub fn max_bytes(self, bytes: u64) -> Self {
        self.with("MaxBytes", bytes.into())
    }

    fn with(mut self, name: &str, value: Value) -> Self {
        self.bounds.insert(name.to_owned(), value);
        self
    }
}

impl IntoFuture for Enable {
    type Output = Result<()>;
    type IntoFuture = BoxFuture<'static, Result<()>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { json::<bool>(self.request.json(&self.bounds).send().await?).map(drop) })
    }
}

/// Decodes the response of a history route. Status 404 means that the agent does not have the history routes.
fn json<T: DeserializeOwned>(response: Response) -> Result<T> {
    if response.status == StatusCode::NOT_FOUND {
        let why = "the agent does not support key history: upgrade the agent to a Lictor release that supports it";
        return Err(Error::Unsupported(why.to_owned()));
    }
    response.json()
}
