//! The types for health check runs. The agent asks its driver to run a check, and the driver reports the raw result.
//! The agent derives the health status from that result.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::id::CheckRunId;
use crate::time::Duration;

/// The number of output bytes that the driver returns, unless [`CheckSettings::output_bytes`] is higher. Any further output
/// is only counted.
pub const OUTPUT_BYTES: usize = 4096;

/// The highest [`CheckSettings::output_bytes`]. Such an output still fits into one catalog write with its definition, even
/// if each of its bytes becomes a replacement character.
pub const MAX_OUTPUT_BYTES: usize = 32 << 10;

/// The settings that apply to all checks of an agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CheckSettings {
    /// The timeout of HTTP, TCP, gRPC and HTTP/2 checks that specify none (`check_default_timeout`). `None` selects
    /// ten seconds.
    pub default_timeout: Option<Duration>,
    /// The number of output bytes that a check keeps (`check_output_max_size`), up to [`MAX_OUTPUT_BYTES`].
    pub output_bytes: usize,
    /// Whether the agent keeps and publishes no output at all (`discard_check_output`).
    pub discards_output: bool,
}

impl Default for CheckSettings {
    fn default() -> Self {
        Self { default_timeout: None, output_bytes: OUTPUT_BYTES, discards_output: false }
    }
}

/// A request to run a check once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckRun {
    /// The ID of the run, which is unique among all runs in progress.
    pub id: CheckRunId,
    /// The check to run.
    pub question: CheckKind,
    /// The timeout of the run. If a command exceeds the timeout, it is killed along with its process group.
    pub timeout: Duration,
}

/// A kind of check, with its target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CheckKind {
    /// Sends an HTTP request. The response's status code determines the health.
    Http {
        /// The URL to request.
        url: String,
        /// The HTTP method, such as `GET`.
        method: String,
        /// Additional request headers.
        header: BTreeMap<String, Vec<String>>,
        /// The request body.
        body: String,
        /// Whether to skip TLS certificate verification.
        tls_skip_verify: bool,
    },
    /// Opens a TCP connection. If the host name resolves to several addresses, the check passes if any of them accepts
    /// the connection.
    Tcp {
        /// The target, as `host:port`.
        address: String,
    },
    /// Queries the standard health service of a gRPC server.
    Grpc {
        /// The target, as `host:port`.
        address: String,
        /// The name of the service to query. An empty name queries the whole server.
        service: String,
        /// Whether to use TLS.
        tls: bool,
        /// Whether to skip TLS certificate verification.
        tls_skip_verify: bool,
    },
    /// Runs a command, whose exit code determines the health. The command runs in its own process group, with its
    /// standard input closed.
    Command(Command),
    /// Runs a command in a container. The exit code determines the health.
    Docker {
        /// The container's name or ID.
        container: String,
        /// The command to run. A command line is passed to `shell`.
        command: Command,
        /// The path of the shell, such as `/bin/sh`.
        shell: String,
    },
    /// An HTTP, TCP or gRPC check with custom connection options.
    Connecting {
        /// The underlying check.
        check: Box<CheckKind>,
        /// The connection options.
        by: Connection,
    },
    /// Sends a UDP datagram. Many UDP services never reply, so silence counts as success: the result is
    /// [`CheckResult::Connected`] unless the datagram is refused.
    Udp {
        /// The target, as `host:port`.
        address: String,
    },
    /// Sends an HTTP/2 ping. The result is [`CheckResult::Connected`] if the server replies.
    H2Ping {
        /// The target, as `host:port`.
        address: String,
        /// Whether to use TLS.
        tls: bool,
        /// Whether to skip TLS certificate verification.
        tls_skip_verify: bool,
    },
}

impl CheckKind {
    /// Returns the underlying check without its connection options.
    #[must_use]
    pub fn plain(&self) -> &Self {
        match self {
            Self::Connecting { check, .. } => check.plain(),
            other => other,
        }
    }
}

/// The TLS and redirect options of a health check. By default, all of these options are unset.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Connection {
    /// The server name, which is sent in the TLS handshake and verified against the server's certificate. If it is
    /// empty, the host from the address is used.
    pub server_name: String,
    /// Whether a [`CheckKind::Tcp`] check must also complete a TLS handshake.
    pub tcp_by_tls: bool,
    /// Whether to skip certificate verification when a [`CheckKind::Tcp`] check uses TLS.
    pub tcp_skip_verify: bool,
    /// Whether a [`CheckKind::Http`] check treats a redirect as the final response instead of following it.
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

/// The result of a check run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CheckResult {
    /// The server responded to a [`CheckKind::Http`] check.
    Answered {
        /// The HTTP status code.
        status: u16,
        /// The HTTP reason phrase.
        reason: String,
        /// The last [`OUTPUT_BYTES`] bytes of the body.
        body: Bytes,
    },
    /// The check succeeded without output. For example, a [`CheckKind::Tcp`] connection was accepted, or a
    /// [`CheckKind::Grpc`] service is serving.
    Connected,
    /// The command exited. A driver may also report a command that it killed at the timeout in this way, to keep the
    /// output. The agent recognizes the timeout by the missing code and the run's duration.
    Exited {
        /// The exit code, or `None` if a signal killed the command.
        code: Option<i32>,
        /// The last [`OUTPUT_BYTES`] bytes of standard output and standard error.
        output: Bytes,
        /// The total size of the output, in bytes.
        total: u64,
    },
    /// The run exceeded its timeout and was aborted.
    TimedOut,
    /// The check could not be run, or the target did not respond.
    Failed {
        /// A description of the failure for operators.
        reason: String,
    },
}
