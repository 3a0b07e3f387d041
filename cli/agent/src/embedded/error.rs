//! The errors of an embedded agent.

use std::time::Duration;

/// The reason why an embedded agent did not start or did not become ready.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A configuration file is unreadable, or the settings are invalid.
    #[error("invalid agent configuration: {0}")]
    Config(String),
    /// The agent could not open its data directory, certificates or sockets, or could not join a cluster.
    #[error("cannot start the agent: {0}")]
    Start(String),
    /// The agent's node did not appear in the catalog within the given time.
    #[error(
        "the agent did not appear in the catalog within {0:?}: check that enough servers have joined to elect a leader"
    )]
    NotRegistered(Duration),
}
