//! An async, typed client for the HTTP API of Lictor and Consul. The following example connects to a local agent, such
//! as `lictor agent -dev`, and increments a counter while holding a lock:
//!
//! ```
//! use lictor_client::{Client, Op};
//!
//! # #[cfg(feature = "hyper")]
//! #[tokio::main]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let address = "127.0.0.1:8500";
//! #   let agent = lictor_agent::Agent::dev()?;
//! #   let address = &agent.http_address().expect("HTTP is enabled").to_string();
//!     let client = Client::new(address);
//!     let guard = client.lock("jobs/leader").acquire().await?;
//!     let entry = client.kv().get("counter").await?.unwrap_or_default();
//!     let count: u64 = entry.text().and_then(|text| text.parse().ok()).unwrap_or(0);
//!     let write = Op::cas("counter", (count + 1).to_string(), entry.modify_index);
//!     let outcome = client.txn([guard.fence(), write]).await?;
//!     assert!(outcome.is_committed());
//!     Ok(guard.release().await?)
//! }
//! # #[cfg(not(feature = "hyper"))]
//! # fn main() {}
//! ```
//!
//! The write is fenced: the servers apply the transaction only if the program's session still holds the lock.
//!
//! - [`Client`] provides the [`endpoints`] for keys, transactions, sessions, the catalog, health, events, the agent,
//!   ACLs, enrollment and operator tasks.
//! - Every read returns a [`Query`]. Await it to get the value, or turn it into a blocking query or a [`Watch`].
//! - [`Client::changes`] follows many keys and services on one connection, and can keep a local copy of them.
//! - The [`lock`] module has locks and semaphores that interoperate with Consul's.
//! - [`Error::may_have_been_applied`] returns whether a failed write may still have taken effect.
//!
//! When the client decodes a response, it ignores unknown fields, and gives missing and `null` fields an empty value.
//!
//! The library accesses the network, the clock and the executor only through a [`Transport`], and has no other source
//! of nondeterminism. The same code therefore runs in production and in the simulator. The default feature `hyper`
//! provides the transport for real networks, and the feature `tls` adds HTTPS. `Client::from_env` reads the same
//! environment variables as Consul's clients.

pub mod changes;
mod client;
#[cfg(feature = "hyper")]
mod clock;
#[cfg(feature = "hyper")]
mod config;
#[cfg(feature = "hyper")]
mod dialer;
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
#[cfg(feature = "hyper")]
pub use config::Config;
pub use endpoints::txn::Op;
pub use error::{Error, Result};
#[cfg(feature = "hyper")]
pub use http_transport::HttpTransport;
pub use lictor_types::objects as types;
pub use lock::{Guard, Lock, LockError, LockOptions, Semaphore};
pub use query::{Consistency, Indexed, Query};
pub use transport::Transport;
pub use watch::Watch;
pub use {bytes, http};

/// Compiles the guide's examples as doctests. `guide.markdown` is a symbolic link that `cargo package` replaces with a
/// copy.
#[cfg(all(doctest, feature = "hyper"))]
#[doc = include_str!("../guide.markdown")]
struct Guide;
