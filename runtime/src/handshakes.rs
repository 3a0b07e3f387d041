//! Opens the connections for trial TLS handshakes. The engine decides when to make one, and how many run at once.

use std::net::SocketAddr;
use std::time::Duration;

use lictor_core::api::tls::Findings;
use lictor_core::io::{Handshake, Input};
use tokio::time::timeout;

use crate::error::describe;
use crate::source::Source;
use crate::task_tracker::TaskTracker;
use crate::tls::{PeerTls, Trial};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);

/// The executor of `Output::Handshake`.
pub(crate) struct Handshakes {
    tasks: TaskTracker,
    source: Source,
    tls: Option<PeerTls>,
}

impl Handshakes {
    pub(crate) const fn new(tasks: TaskTracker, source: Source, tls: Option<PeerTls>) -> Self {
        Self { tasks, source, tls }
    }

    /// Starts a handshake. The agent receives exactly one `Input::Handshake`.
    pub(crate) fn start(&self, handshake: Handshake) {
        let trial = Trial::new(self.tls.as_ref());
        let (tasks, source) = (self.tasks.clone(), self.source);
        self.tasks.spawn(async move {
            let findings = match handshake.to {
                Some(to) => run(&trial, source, to, handshake.is_server).await,
                None => Ok(trial.own_findings()),
            };
            let findings = Box::new(findings.unwrap_or_else(|why| trial.unanswered(why)));
            tasks.send(Input::Handshake { id: handshake.id, findings });
        });
    }
}

/// Connects to a peer and makes the handshake. Fails if the peer does not answer.
async fn run(trial: &Trial, source: Source, to: SocketAddr, is_server: bool) -> Result<Findings, String> {
    let connected = source.connect(to, CONNECT_TIMEOUT).await;
    let connected = connected.map_err(|_| format!("the connection to {to} timed out"))?;
    let stream = connected.map_err(|error| format!("cannot connect to {to}: {}", describe(&error)))?;
    let findings = timeout(HANDSHAKE_TIMEOUT, trial.run(stream, to.ip(), is_server)).await;
    findings.map_err(|_| format!("the handshake with {to} timed out"))
}
