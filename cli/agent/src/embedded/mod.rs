//! An agent that runs inside another program.

mod builder;
mod error;
mod thread;

use std::net::SocketAddr;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

pub use builder::Builder;
pub use error::Error;
use lictor_client::Client;
use tokio::sync::oneshot;

use self::thread::Started;
use crate::plan::Address;
use crate::running::in_process_client;

/// The timeout of [`Agent::wait_until_registered`].
const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(60);
/// The interval at which [`Agent::wait_until_registered`] polls.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A complete agent that runs inside the current process. Dropping it stops the agent and waits until its ports and its data
/// directory are released.
///
/// The agent has its own threads, so it works in synchronous code and under any async runtime. A process can run
/// several agents. The blocking methods do not depend on the caller's runtime.
///
/// An embedded agent does not change the process's signal handlers, panic hook, allocator or resource limits. It
/// therefore differs from `lictor agent` in these ways:
///
/// - It logs through [`tracing`] to the subscriber that the program has installed, if any. `log_level` has no effect,
///   `/v1/agent/monitor` is unavailable, and `log_file`, `log_json` and `pid_file` are rejected.
/// - Commands of checks and watches are stopped with the agent, but not if the process is killed with SIGKILL.
/// - It stops without leaving the cluster, so the other members detect a failure. To leave, call `/v1/agent/leave` first.
///
/// As in `lictor agent`, a failed disk write or a panic in the agent's core terminates the process.
#[derive(Debug)]
#[must_use = "the agent stops when it is dropped"]
pub struct Agent {
    started: Started,
    /// The shutdown sender and the agent's thread. Dropping the sender stops the agent. This field is `None` only
    /// during `drop`.
    control: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

impl Agent {
    /// Starts a single in-memory server on free ports of 127.0.0.1, like `lictor agent -dev`. Blocks until the server is the
    /// leader and has registered its node.
    ///
    /// # Errors
    ///
    /// Fails if a socket or a thread cannot be created.
    pub fn dev() -> Result<Self, Error> {
        Self::builder().start()
    }

    /// Returns a builder for an agent with custom settings.
    pub fn builder() -> Builder {
        Builder::new()
    }

    /// Returns a client that is connected to this agent. Its requests must run within a tokio runtime.
    ///
    /// The client uses an in-process connection, so it also works if the HTTP port is disabled or requires TLS.
    #[must_use]
    pub fn client(&self) -> Client {
        in_process_client(self.started.connector.clone())
    }

    /// Returns the name of the agent's node.
    #[must_use]
    pub fn node_name(&self) -> &str {
        &self.started.node_name
    }

    /// Returns the first TCP address of the HTTP API, or `None` if the configuration disables HTTP over TCP.
    #[must_use]
    pub fn http_address(&self) -> Option<SocketAddr> {
        self.started.addresses.http.iter().find_map(Address::tcp)
    }

    /// Returns the first TCP address of the HTTPS API, or `None` if HTTPS is disabled, which is the default.
    #[must_use]
    pub fn https_address(&self) -> Option<SocketAddr> {
        self.started.addresses.https.iter().find_map(Address::tcp)
    }

    /// Returns the first address of the DNS server, or `None` if the configuration disables DNS.
    #[must_use]
    pub fn dns_address(&self) -> Option<SocketAddr> {
        self.started.dns
    }

    /// Returns the address that other agents use to join this agent.
    #[must_use]
    pub fn gossip_address(&self) -> SocketAddr {
        self.started.gossip
    }

    /// Blocks until the cluster has a leader and the catalog lists this agent's node.
    ///
    /// # Errors
    ///
    /// Returns [`Error::NotRegistered`] if the node is still not registered after 60 seconds. If ACLs are enabled, a
    /// client agent needs a token that allows it to register its node.
    pub fn wait_until_registered(&self) -> Result<(), Error> {
        let deadline = Instant::now() + REGISTRATION_TIMEOUT;
        while !self.started.is_registered(deadline) {
            if Instant::now() >= deadline {
                return Err(Error::NotRegistered(REGISTRATION_TIMEOUT));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.control.take() {
            drop(stop);
            // If the thread panicked, the panic hook has already reported it.
            let _ = thread.join();
        }
    }
}
