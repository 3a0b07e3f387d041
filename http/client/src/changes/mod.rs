//! Change streams, which follow many keys, prefixes and services on one connection and transfer only the changes.
//!
//! ```no_run
//! # async fn example(client: lictor_client::Client) -> lictor_client::Result<()> {
//! let mut mirror = client.changes().prefix("config/").service("web").mirror();
//! loop {
//!     match mirror.next().await {
//!         Ok(update) => println!("{} keys at index {}", mirror.keys("config/").count(), update.index),
//!         Err(error) if error.is_transient() => eprintln!("{error}, retrying in {:?}", mirror.retry_delay()),
//!         Err(error) => return Err(error),
//!     }
//! }
//! # }
//! ```
//!
//! Consul and earlier releases of Lictor have no change streams. With such an agent, `next` fails with
//! [`Error::Unsupported`](crate::Error::Unsupported). Once a stream has worked, that failure is transient instead.

mod connection;
mod mirror;
mod stream;
mod update;

use std::time::Duration;

use lictor_types::objects::ChangeSelectors;
pub use mirror::Mirror;
pub use stream::ChangeStream;
pub use update::{Update, UpdateKind};

use crate::client::Client;
use crate::query::Consistency;

/// The default interval at which an idle stream receives a heartbeat.
const HEARTBEAT: Duration = Duration::from_secs(10);

/// The data that a stream follows, and the options of the stream. See [`Client::changes`].
#[derive(Clone, Debug)]
#[must_use = "a subscription does nothing until it becomes a stream or a mirror"]
pub struct Subscription {
    /// The agents, which are tried in round-robin order. The list is never empty.
    agents: Vec<Client>,
    selectors: ChangeSelectors,
    consistency: Consistency,
    heartbeat: Duration,
}

impl Client {
    /// Starts a subscription to changes. Select at least one key, prefix or service.
    pub fn changes(&self) -> Subscription {
        Subscription {
            agents: vec![self.clone()],
            selectors: ChangeSelectors::default(),
            consistency: if self.has_stale_reads() { Consistency::Stale } else { Consistency::Default },
            heartbeat: HEARTBEAT,
        }
    }
}

impl Subscription {
    /// Selects one key.
    pub fn key(mut self, key: impl Into<String>) -> Self {
        self.selectors.keys.push(key.into());
        self
    }

    /// Selects all keys that start with `prefix`. The empty prefix selects every key.
    pub fn prefix(mut self, prefix: impl Into<String>) -> Self {
        self.selectors.prefixes.push(prefix.into());
        self
    }

    /// Selects the instances of a service, with their nodes and checks.
    pub fn service(mut self, name: impl Into<String>) -> Self {
        self.selectors.services.push(name.into());
        self
    }

    /// Sets the consistency mode. With [`Consistency::Stale`], any server may serve the stream.
    pub fn consistency(self, consistency: Consistency) -> Self {
        Self { consistency, ..self }
    }

    /// Sets the heartbeat interval, from 100 ms to 1 minute. The default is 10 seconds.
    ///
    /// The stream reconnects if it receives nothing for three intervals plus 10 seconds.
    pub fn heartbeat(self, interval: Duration) -> Self {
        Self { heartbeat: interval, ..self }
    }

    /// Adds a fallback agent. After each failure, the stream resumes on the next agent.
    ///
    /// `client` should have the same token and datacenter as the first client.
    pub fn or_agent(mut self, client: Client) -> Self {
        self.agents.push(client);
        self
    }

    /// Returns a stream whose first update is the full state.
    pub fn stream(self) -> ChangeStream {
        ChangeStream::new(self, None)
    }

    /// Returns a stream that continues after the [cursor](ChangeStream::cursor) of an earlier stream.
    pub fn resume(self, cursor: impl Into<String>) -> ChangeStream {
        ChangeStream::new(self, Some(cursor.into()))
    }

    /// Returns a local copy of the selected data, which the stream keeps up to date.
    pub fn mirror(self) -> Mirror {
        Mirror::new(self.stream())
    }
}
