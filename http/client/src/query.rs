//! Read requests, with support for consistency modes and blocking queries.

use std::fmt;
use std::time::Duration;

use http::{Method, StatusCode};
use lictor_base::duration;
use serde::de::DeserializeOwned;

use crate::client::{Client, Request, Response};
use crate::error::Result;
use crate::transport::BoxFuture;

/// The maximum wait time that an agent allows for a blocking query.
const MAX_WAIT: Duration = Duration::from_secs(600);

/// The consistency mode of a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Consistency {
    /// The leader answers while it holds its lease, without contacting a quorum.
    #[default]
    Default,
    /// The leader answers after a quorum has confirmed its leadership.
    Consistent,
    /// Any server answers, even without a leader. The result may be outdated.
    Stale,
}

/// The result of a read, with the index to use for the next blocking query.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Indexed<T> {
    /// The result.
    pub value: T,
    /// The value of `X-Consul-Index`, or 0 if the endpoint does not support blocking.
    pub index: u64,
    /// Whether the answering server knew a leader.
    pub known_leader: bool,
    /// The time since the server that answered was last in contact with the leader.
    pub last_contact: Duration,
}

impl<T> Indexed<T> {
    /// Decodes a response, and reads the metadata from its headers.
    pub(crate) fn decode(response: Response, decode: Decoder<T>) -> Result<Self> {
        Ok(Self {
            index: response.index().unwrap_or(0),
            known_leader: response.header("x-consul-knownleader").unwrap_or(false),
            last_contact: Duration::from_millis(response.header("x-consul-lastcontact").unwrap_or(0)),
            value: decode(response)?,
        })
    }
}

/// A function that turns a response into the result of a query.
pub(crate) type Decoder<T> = fn(Response) -> Result<T>;

/// The rule by which a watch decides whether a new response counts as a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Changes {
    /// Any difference in the body.
    Body,
    /// Any difference in the response body counts as a change, except for differences in `CreateIndex` and
    /// `ModifyIndex`.
    Content,
    /// A new user event. Event indexes are hashes, so they are not ordered.
    Events,
}

/// A read that has not been sent. Await it to get the result.
///
/// ```no_run
/// # async fn example(client: lictor_client::Client) -> lictor_client::Result<()> {
/// let entry = client.kv().get("config").consistent().await?;
///
/// // A blocking query returns when the result changes or the wait time ends.
/// let first = client.kv().get("config").indexed().await?;
/// let second = client.kv().get("config").after(first.index).await?;
/// # Ok(())
/// # }
/// ```
#[must_use = "a query does nothing until it is awaited"]
pub struct Query<T> {
    request: Request,
    consistency: Consistency,
    pub(crate) index: u64,
    wait: Option<Duration>,
    pub(crate) decode: Decoder<T>,
    pub(crate) changes: Changes,
}

impl Client {
    /// Creates a query for any endpoint that returns JSON. `path` is relative to `/v1/`.
    pub fn query<T: DeserializeOwned>(&self, path: impl Into<String>) -> Query<T> {
        self.query_with(path, Response::json)
    }

    pub(crate) fn query_with<T>(&self, path: impl Into<String>, decode: Decoder<T>) -> Query<T> {
        let consistency = if self.has_stale_reads() { Consistency::Stale } else { Consistency::Default };
        let request = self.request(Method::GET, path);
        Query { request, consistency, index: 0, wait: None, decode, changes: Changes::Body }
    }

    /// Creates a query for a list or map. Treats `null` as empty, because older releases of Consul encode an empty
    /// result that way.
    pub(crate) fn query_all<T: DeserializeOwned + Default>(&self, path: impl Into<String>) -> Query<T> {
        self.query_with(path, |response| response.json().map(Option::unwrap_or_default))
    }
}

/// Decodes a list. Returns an empty list for status 404 or a `null` body.
pub(crate) fn list_or_missing<T: DeserializeOwned>(response: Response) -> Result<Vec<T>> {
    match response.status {
        StatusCode::NOT_FOUND => Ok(Vec::new()),
        _ => response.json().map(Option::unwrap_or_default),
    }
}

/// Decodes a list and returns its first element, or `None` if the list is empty or missing.
pub(crate) fn first_or_missing<T: DeserializeOwned>(response: Response) -> Result<Option<T>> {
    Ok(list_or_missing(response)?.into_iter().next())
}

impl<T> Query<T> {
    /// Sets the consistency mode.
    pub fn consistency(self, consistency: Consistency) -> Self {
        Self { consistency, ..self }
    }

    /// Selects [`Consistency::Consistent`].
    pub fn consistent(self) -> Self {
        self.consistency(Consistency::Consistent)
    }

    /// Selects [`Consistency::Stale`].
    pub fn stale(self) -> Self {
        self.consistency(Consistency::Stale)
    }

    /// Makes the query block until the result's index exceeds `index` or the wait time ends. An index of 0 does not
    /// block.
    pub fn after(self, index: u64) -> Self {
        Self { index, ..self }
    }

    /// Sets how long a blocking query waits. The agent's default is 5 minutes, and its maximum is 10 minutes.
    pub fn wait(self, wait: Duration) -> Self {
        Self { wait: Some(wait), ..self }
    }

    /// Keeps only the results that match an expression in Consul's filter language.
    pub fn filter(self, expression: &str) -> Self {
        self.param("filter", expression)
    }

    /// Keeps only the results on nodes that have this metadata. Can be repeated.
    pub fn node_meta(self, key: &str, value: &str) -> Self {
        self.param("node-meta", format_args!("{key}:{value}"))
    }

    /// Sorts the results by their round-trip time from `node`. The name `_agent` means the agent's own node.
    pub fn near(self, node: &str) -> Self {
        self.param("near", node)
    }

    /// Adds an arbitrary query parameter.
    pub fn param(self, name: &str, value: impl fmt::Display) -> Self {
        Self { request: self.request.param(name, value), ..self }
    }

    /// Adds the parameter with which a listing continues.
    pub(crate) fn continuation(self, name: &str, marker: impl Into<bytes::Bytes>) -> Self {
        Self { request: self.request.continuation(name, marker.into()), ..self }
    }

    pub(crate) fn changes(self, changes: Changes) -> Self {
        Self { changes, ..self }
    }

    /// Replaces the function that decodes the response.
    pub(crate) fn decoded_by<U>(self, decode: Decoder<U>) -> Query<U> {
        let Self { request, consistency, index, wait, changes, .. } = self;
        Query { request, consistency, index, wait, decode, changes }
    }

    pub(crate) const fn client(&self) -> &Client {
        &self.request.client
    }

    /// Sends the query and returns the result with its index.
    pub async fn indexed(self) -> Result<Indexed<T>> {
        let response = self.to_request().send().await?;
        // Consul can return an index of 0. A query with that index would not block, so a polling loop would spin.
        let index = response.index().map_or(0, |index| index.max(1));
        Ok(Indexed { index, ..Indexed::decode(response, self.decode)? })
    }

    pub(crate) fn to_request(&self) -> Request {
        let mut request = self.request.clone();
        if self.index > 0 {
            request = request.param("index", self.index);
            if let Some(wait) = self.wait {
                request = request.param("wait", duration::format(wait));
            }
            // A wait time of zero selects the agent's default. The agent adds up to 1/16 of the wait time as jitter.
            let wait = self.wait.filter(|wait| !wait.is_zero()).unwrap_or(MAX_WAIT);
            request = request.may_block(wait.saturating_add(wait / 16));
        }
        match self.consistency {
            Consistency::Default => request,
            Consistency::Consistent => request.param("consistent", ""),
            Consistency::Stale => request.param("stale", ""),
        }
    }
}

impl<T: 'static> IntoFuture for Query<T> {
    type Output = Result<T>;
    type IntoFuture = BoxFuture<'static, Result<T>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { (self.decode)(self.to_request().send().await?) })
    }
}

impl<T> Clone for Query<T> {
    fn clone(&self) -> Self {
        Self { request: self.request.clone(), ..*self }
    }
}

impl<T> fmt::Debug for Query<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Query").field(&self.to_request()).finish()
    }
}
