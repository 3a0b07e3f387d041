//! An async, typed client for the HTTP API of Lictor and Consul.
//!
//! This worker increments a counter while it holds a lock. Each write is fenced: the servers apply it only if the
//! worker's session still holds the lock.
//!
//! ```no_run
//! use std::time::Duration;
//!
//! use lictor_client::{Client, Op};
//!
//! async fn worker(client: Client) -> Result<(), Box<dyn std::error::Error>> {
//!     let guard = client.lock("jobs/leader").acquire().await?;
//!     while !guard.is_lost() {
//!         let entry = client.kv().get("counter").await?.unwrap_or_default();
//!         let count: u64 = entry.text().and_then(|text| text.parse().ok()).unwrap_or(0);
//!         let write = Op::cas("counter", (count + 1).to_string(), entry.modify_index);
//!         if !client.txn([guard.fence(), write]).await?.is_committed() {
//!             break;
//!         }
//!         client.sleep(Duration::from_secs(1)).await;
//!     }
//!     Ok(guard.release().await?)
//! }
//!
//! # #[cfg(feature = "hyper")]
//! # async fn run() -> Result<(), Box<dyn std::error::Error>> {
//! worker(Client::new("127.0.0.1:8500")).await
//! # }
//! ```
//!
//! - [`Client`] leads to the [`endpoints`]: keys, transactions, sessions, catalog, health, events, agent, ACLs, operator.
//! - Every read is a [`Query`]. Await it for the value, or turn it into a blocking query or a [`Watch`].
//! - [`lock`] has locks and semaphores that interoperate with Consul's.
//! - [`Error::may_have_been_applied`] tells whether a failed write can have taken effect.
//!
//! The library reaches the network, the clock and the executor only through a [`Transport`], and has no other source of
//! nondeterminism. The same code therefore runs in production and in the simulator. The default feature `hyper` provides
//! the transport for real networks.

mod client;
pub mod endpoints;
mod error;
#[cfg(feature = "hyper")]
pub mod http_transport;
pub mod lock;
mod query;
mod race;
pub mod transport;
pub mod watch;

pub use client::{Client, Request, Response};
pub use endpoints::txn::Op;
pub use error::{Error, Result};
#[cfg(feature = "hyper")]
pub use http_transport::HttpTransport;
pub use lictor_api::types;
pub use lock::{Guard, Lock, LockError, LockOptions, Semaphore};
pub use query::{Consistency, Indexed, Query};
pub use transport::Transport;
pub use watch::Watch;
pub use {bytes, http};

/// Compiles the examples of the guide.
#[cfg(all(doctest, feature = "hyper"))]
#[doc = include_str!("../../../docs/guide/rust-client.md")]
struct Guide;
