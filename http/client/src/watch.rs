//! Watches, which run blocking queries in a loop and report each change once.
//!
//! ```no_run
//! # async fn example(client: lictor_client::Client) {
//! let mut watch = client.health().service("web").passing().watch();
//! loop {
//!     match watch.next().await {
//!         Ok(change) => println!("{} healthy instances", change.value.len()),
//!         Err(error) => eprintln!("{error}, retrying in {:?}", watch.retry_delay()),
//!     }
//! }
//! # }
//! ```

use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;
use lictor_base::api::index_of;
use lictor_types::objects::Entry;
use serde::Serialize;
use serde_json::Value;
use uuid::Uuid;

use crate::client::{Client, Response, decode};
use crate::error::{Error, Result};
use crate::query::{Changes, Indexed, Query};

/// The retry delay after the first failure. The delay grows with the square of the number of consecutive failures.
const FIRST_DELAY: Duration = Duration::from_secs(5);
/// The maximum retry delay.
const MAX_DELAY: Duration = Duration::from_secs(180);
/// The interval at which an endpoint without an index is polled.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A repeating query that reports each change in its result. See [`Query::watch`].
#[derive(Debug)]
#[must_use = "a watch does nothing until `next` is awaited"]
pub struct Watch<T> {
    /// The watched query, including the index for the next blocking request. A failure resets that index to 0.
    query: Query<T>,
    /// The index of the last response. An event watch uses it to skip the events up to and including this index.
    delivered: u64,
    /// The status and body of the last reported response, for detecting changes. The body is reduced to the part that
    /// the watch compares.
    known: Option<(StatusCode, Bytes)>,
    /// The number of consecutive failures.
    failures: u32,
    /// The earliest time at which the next request may be sent.
    resume_at: Duration,
}

impl<T> Query<T> {
    /// Turns the query into a watch.
    ///
    /// For nodes, service instances and checks, rewriting the same data does not count as a change. A watch of events
    /// reports only the events that it has not reported before.
    pub fn watch(self) -> Watch<T> {
        Watch { query: self, delivered: 0, known: None, failures: 0, resume_at: Duration::ZERO }
    }
}

impl<T> Watch<T> {
    /// Skips all events up to and including the event with this `index`. Use this method to resume where an earlier
    /// watch stopped.
    pub const fn skip_events_until(&mut self, index: u64) {
        self.delivered = index;
    }

    /// Returns the delay before the next retry: 5 s, 20 s, 45 s and so on, up to 3 minutes.
    #[must_use]
    pub fn retry_delay(&self) -> Duration {
        FIRST_DELAY.saturating_mul(self.failures.saturating_mul(self.failures)).min(MAX_DELAY)
    }

    /// Waits for the next change. The first result counts as a change.
    ///
    /// The watch remains usable after an error: the next call waits for [`retry_delay`](Self::retry_delay) and tries
    /// again. This method is cancel safe, so no change is lost if the future is dropped.
    pub async fn next(&mut self) -> Result<Indexed<T>> {
        let client = self.query.client().clone();
        loop {
            let delay = self.resume_at.saturating_sub(client.now());
            if !delay.is_zero() {
                client.sleep(delay).await;
            }
            match self.query.to_request().send().await.and_then(|response| self.handle(response)) {
                Ok(change) => {
                    self.failures = 0;
                    if let Some(change) = change {
                        return Ok(change);
                    }
                }
                Err(error) => {
                    self.failures = self.failures.saturating_add(1);
                    self.query.index = 0;
                    self.resume_at = client.now() + self.retry_delay();
                    return Err(error);
                }
            }
        }
    }

    /// Handles a response. Returns the new result if the response contains a change.
    fn handle(&mut self, mut response: Response) -> Result<Option<Indexed<T>>> {
        let changes = self.query.changes;
        let compared = match changes {
            Changes::Content => without_indexes(&response.body),
            Changes::Body | Changes::Events => response.body.clone(),
        };
        let current = Some((response.status, compared));
        let index = response.index().unwrap_or(0);
        // A change to the token's rules can alter the result without a new index. A watch of events must not report
        // such a change as a new event.
        let has_no_new_event = changes == Changes::Events && index != 0 && index == self.query.index;
        let mut change = None;
        if current != self.known && !(has_no_new_event && response.status == StatusCode::OK) {
            if changes == Changes::Events {
                response.body = events_after(self.delivered, response.clone())?;
            }
            change = Some(Indexed::decode(response, self.query.decode)?);
            self.known = current;
        }
        if index == 0 {
            self.resume_at = self.query.client().now() + POLL_INTERVAL;
        }
        // A lower index comes from a new cluster or a lagging server. Blocking on the old index could miss changes.
        self.query.index = if index < self.query.index && changes != Changes::Events { 0 } else { index };
        self.delivered = index;
        Ok(change)
    }
}

/// Removes the `CreateIndex` and `ModifyIndex` fields that follow a comma. Their names cannot match inside a string,
/// because quotes are escaped there.
fn without_indexes(body: &[u8]) -> Bytes {
    fn after_index(field: &[u8]) -> Option<&[u8]> {
        let field = field.strip_prefix(b",")?.trim_ascii_start();
        let value = field.strip_prefix(b"\"CreateIndex\":").or_else(|| field.strip_prefix(b"\"ModifyIndex\":"))?;
        let value = value.trim_ascii_start();
        let digits = value.iter().take_while(|byte| byte.is_ascii_digit()).count();
        (digits > 0).then(|| &value[digits..])
    }
    let fields = body.chunk_by(|_, next| *next != b',');
    fields.flat_map(|field| after_index(field).unwrap_or(field)).copied().collect()
}

/// Returns the JSON of the events that follow the event with this `index`. If no event has that index, returns all
/// events.
fn events_after(index: u64, response: Response) -> Result<Bytes> {
    let events = response.json::<Option<Vec<Value>>>()?.unwrap_or_default();
    let index_of = |event: &Value| Uuid::try_parse(event.get("ID")?.as_str()?).ok().map(index_of);
    let start = events.iter().position(|event| index_of(event) == Some(index)).map_or(0, |position| position + 1);
    Ok(to_json(&&events[start..])?.into())
}

fn to_json(value: &impl Serialize) -> Result<String> {
    serde_json::to_string(value).map_err(|error| Error::Decode(error.to_string()))
}

/// The data to watch, for programs that choose it at run time. The variants correspond to the watch types of
/// `lictor watch`. See [`Client::watch_json`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Subject {
    /// One key.
    Key(String),
    /// All keys with a prefix.
    KeyPrefix(String),
    /// The names and tags of all services.
    Services,
    /// All nodes.
    Nodes,
    /// The instances of one service.
    Service {
        /// The name of the service.
        name: String,
        /// The tags that an instance must have. Empty tags are ignored.
        tags: Vec<String>,
        /// Whether to include only the instances whose checks are all passing.
        passing: bool,
    },
    /// The checks of one service.
    ChecksOf(String),
    /// The checks in one state, or all checks if the state is `any`.
    ChecksIn(String),
    /// The events with one name, or all events if the name is empty.
    Event(String),
}

impl Subject {
    /// Returns the name of the watch type, such as `keyprefix`.
    #[must_use]
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::Key(_) => "key",
            Self::KeyPrefix(_) => "keyprefix",
            Self::Services => "services",
            Self::Nodes => "nodes",
            Self::Service { .. } => "service",
            Self::ChecksOf(_) | Self::ChecksIn(_) => "checks",
            Self::Event(_) => "event",
        }
    }
}

impl Client {
    /// Watches a subject. Each change is one line of JSON, in the format that Consul passes to a watch handler.
    pub fn watch_json(&self, subject: &Subject) -> Watch<String> {
        self.query_json(subject).watch()
    }

    /// Returns the query that [`watch_json`](Self::watch_json) uses, so that you can set its options.
    pub fn query_json(&self, subject: &Subject) -> Query<String> {
        let verbatim = |response| line(response, |body| Ok(String::from_utf8_lossy(body.trim_ascii()).into_owned()));
        let content = |response| {
            line(response, |body| Ok(String::from_utf8_lossy(without_indexes(body).trim_ascii()).into_owned()))
        };
        match subject {
            Subject::Key(key) => self
                .kv()
                .get(key)
                .decoded_by(|response| line(response, |body| to_json(&handler_entries(body)?.first()))),
            Subject::KeyPrefix(prefix) => {
                self.kv().list(prefix).decoded_by(|response| line(response, |body| to_json(&handler_entries(body)?)))
            }
            Subject::Services => self.catalog().services().decoded_by(verbatim),
            Subject::Nodes => self.catalog().nodes().decoded_by(content),
            Subject::Service { name, tags, passing } => {
                let tags = tags.iter().filter(|tag| !tag.is_empty());
                let query = tags.fold(self.health().service(name), |query, tag| query.tag(tag));
                (if *passing { query.passing() } else { query }).decoded_by(content)
            }
            Subject::ChecksOf(service) => self.health().checks(service).decoded_by(content),
            Subject::ChecksIn(state) => self.health().state(state).decoded_by(content),
            Subject::Event(name) => self.events().named(name).decoded_by(verbatim),
        }
    }
}

/// Converts a response to a line of watch output by passing its body to `format`. Returns the text `null` if the status
/// is 404.
fn line(response: Response, format: fn(&[u8]) -> Result<String>) -> Result<String> {
    if response.status == StatusCode::NOT_FOUND { Ok("null".to_owned()) } else { format(&response.ok()?) }
}

/// A key/value entry as it is passed to a watch handler. The field order matches Consul's Go client, and differs from
/// the order in the agent's responses.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct HandlerEntry {
    key: String,
    create_index: u64,
    modify_index: u64,
    lock_index: u64,
    flags: u64,
    value: Option<String>,
    session: String,
}

fn handler_entries(body: &[u8]) -> Result<Vec<HandlerEntry>> {
    use base64::Engine as _;
    let convert = |Entry { key, create_index, modify_index, lock_index, flags, value, session, .. }| HandlerEntry {
        key,
        create_index,
        modify_index,
        lock_index,
        flags,
        value: (!value.is_empty()).then(|| base64::engine::general_purpose::STANDARD.encode(value)),
        session: session.unwrap_or_default(),
    };
    Ok(decode::<Vec<Entry>>(body)?.into_iter().map(convert).collect())
}

#[cfg(test)]
mod tests {
    use super::without_indexes;

    #[test]
    fn only_numeric_index_fields_are_removed() {
        let body = b"[{\"A\":1,\"CreateIndex\":12,\n  \"ModifyIndex\": 345},{\"B\":2}]";
        assert_eq!(without_indexes(body), r#"[{"A":1},{"B":2}]"#);
        for kept in ["", r#"{"Output":"a,\"ModifyIndex\":3"}"#, r#"{"Meta":{"a":"","CreateIndex":"7"}}"#] {
            assert_eq!(without_indexes(kept.as_bytes()), kept);
        }
    }
}
