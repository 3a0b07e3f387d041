//! Check runs: what the agent has its owner check, and the result. The agent alone derives the health from it.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::id::CheckRunId;
use crate::time::Duration;

/// Limit of output that the owner returns. What is beyond it is only counted.
pub const OUTPUT_BYTES: usize = 4096;

/// One run of a check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckRun {
    /// Unique among all open runs.
    pub id: CheckRunId,
    /// What to check.
    pub question: CheckKind,
    /// Limit for the run. A command that takes longer is killed with its whole process group.
    pub timeout: Duration,
}

/// A kind of check, with its target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CheckKind {
    /// Sends an HTTP request; the status of the response decides.
    Http {
        /// URL of the request.
        url: String,
        /// Method of the request, such as `GET`.
        method: String,
        /// Additional header fields.
        header: BTreeMap<String, Vec<String>>,
        /// Body of the request.
        body: String,
        /// Whether to accept any certificate.
        tls_skip_verify: bool,
    },
    /// Connects to a TCP address. If a name has several addresses, one that accepts the connection is enough.
    Tcp {
        /// Host and port.
        address: String,
    },
    /// Asks a gRPC server whether it serves, by its health service.
    Grpc {
        /// Host and port.
        address: String,
        /// Name of the service to ask about; empty for the whole server.
        service: String,
        /// Whether to connect by TLS.
        tls: bool,
        /// Whether to accept any certificate.
        tls_skip_verify: bool,
    },
    /// Runs a command; its exit code decides. Its standard input is closed, and it has a process group of its own.
    Command(Command),
    /// Runs a command in a container; its exit code decides.
    Docker {
        /// Name or ID of the container.
        container: String,
        /// The command. `shell` runs it if it is a command line.
        command: Command,
        /// Path of the shell, such as `/bin/sh`.
        shell: String,
    },
    /// A check of one of the first three kinds that connects in a way of its own.
    Connecting {
        /// What to check.
        check: Box<CheckKind>,
        /// What is different about the connection.
        by: Connection,
    },
    /// Sends a datagram. The result is [`CheckResult::Connected`] unless it is refused: many services answer nothing.
    Udp {
        /// Host and port.
        address: String,
    },
    /// Sends a ping of HTTP/2. The result is [`CheckResult::Connected`] if it is answered.
    H2Ping {
        /// Host and port.
        address: String,
        /// Whether the connection is encrypted.
        tls: bool,
        /// Whether any certificate will do.
        tls_skip_verify: bool,
    },
}

impl CheckKind {
    /// Returns the kind without what is different about its connection.
    #[must_use]
    pub fn plain(&self) -> &Self {
        match self {
            Self::Connecting { check, .. } => check.plain(),
            other => other,
        }
    }
}

/// What is different about the connection of a check. The default changes nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Connection {
    /// Name that the server's certificate must have, and that the server is told; empty for the host of the address.
    pub server_name: String,
    /// For [`CheckKind::Tcp`]: whether the server has to complete a TLS handshake.
    pub tcp_by_tls: bool,
    /// For [`CheckKind::Tcp`] by TLS: whether to accept any certificate.
    pub tcp_skip_verify: bool,
    /// For [`CheckKind::Http`]: whether a redirect is the response that decides, and is not followed.
    pub keeps_redirects: bool,
}

/// A command to run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// A command line for the shell.
    Shell(String),
    /// A program and its arguments.
    Program(Vec<String>),
}

/// Result of a check run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CheckResult {
    /// For [`CheckKind::Http`]: the server responded.
    Answered {
        /// Status code.
        status: u16,
        /// Reason phrase.
        reason: String,
        /// The last [`OUTPUT_BYTES`] of the body.
        body: Bytes,
    },
    /// For [`CheckKind::Tcp`]: the connection was accepted. For [`CheckKind::Grpc`]: the service serves.
    Connected,
    /// For commands: the command has ended.
    Exited {
        /// Exit code; `None` if a signal killed the command.
        code: Option<i32>,
        /// The last [`OUTPUT_BYTES`] of standard output and standard error.
        output: Bytes,
        /// Size of the whole output in bytes.
        total: u64,
    },
    /// The run took too long and was ended.
    TimedOut,
    /// The check could not be run, or nothing answered.
    Failed {
        /// The reason, for operators.
        reason: String,
    },
}
