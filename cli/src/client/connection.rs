//! Opens the commands' connections, with timeouts and with errors in the wording of Consul's commands.

use std::io;
use std::time::Duration;

use lictor_client::http_transport::Dialer;
pub(super) use lictor_client::http_transport::Stream;
use lictor_runtime::tls;
use lictor_runtime::tls::rustls::{self, CertificateError};
use tokio::time::timeout;

/// The timeout for opening a connection. The TLS handshake has a separate timeout of the same length.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// The agent that a command calls.
#[derive(Debug)]
pub(super) struct Target(pub(super) Dialer);

/// The reason why connecting to an agent failed.
pub(super) enum Failure {
    /// The socket could not be connected.
    Dial(String),
    /// The TLS handshake failed or timed out.
    Tls(String),
}

impl Target {
    /// Returns the value of the `Host` header.
    pub(super) fn host(&self) -> &str {
        self.0.host()
    }

    /// Returns the path that precedes `/v1/`.
    pub(super) fn path_prefix(&self) -> &str {
        self.0.path_prefix()
    }

    /// Returns the part of the agent's URLs before `/v1/`, for error messages.
    pub(super) fn origin(&self) -> String {
        let scheme = if self.0.is_encrypted() { "https" } else { "http" };
        format!("{scheme}://{}{}", self.host(), self.path_prefix())
    }

    /// Returns the network type and address, such as `tcp 127.0.0.1:8500`, for error messages.
    pub(super) fn address(&self) -> String {
        self.0.to_string()
    }

    /// Opens a connection.
    pub(super) async fn connect(&self) -> Result<Box<dyn Stream>, Failure> {
        let Self(dialer) = self;
        let stream = dial(dialer.dial()).await.map_err(|reason| match dialer.port_hint() {
            Some(hint) => Failure::Dial(format!("{reason}; {hint}")),
            None => Failure::Dial(reason),
        })?;
        match timeout(CONNECT_TIMEOUT, dialer.handshake(stream)).await {
            Ok(Ok(stream)) => Ok(stream),
            Ok(Err(error)) => Err(Failure::Tls(describe_handshake_error(&error))),
            Err(_) => Err(Failure::Tls("tls: the handshake timed out".to_owned())),
        }
    }
}

/// Awaits `connecting` for at most `CONNECT_TIMEOUT`. Errors use Go's wording.
pub(super) async fn dial<S>(connecting: impl Future<Output = io::Result<S>>) -> Result<S, String> {
    match timeout(CONNECT_TIMEOUT, connecting).await {
        Ok(connected) => connected.map_err(|error| go_connect_reason(&error)),
        Err(_) => Err("i/o timeout".to_owned()),
    }
}

/// Describes a connection error in Go's wording.
fn go_connect_reason(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::ConnectionRefused => "connect: connection refused".to_owned(),
        io::ErrorKind::TimedOut => "i/o timeout".to_owned(),
        io::ErrorKind::HostUnreachable => "connect: no route to host".to_owned(),
        io::ErrorKind::NetworkUnreachable => "connect: network is unreachable".to_owned(),
        _ => error.to_string(),
    }
}

/// Describes a failed TLS handshake, with a hint if a command-line option can fix the failure.
fn describe_handshake_error(error: &io::Error) -> String {
    let why = tls::explain(error).unwrap_or_else(|| error.to_string());
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>());
    let hint = match cause {
        Some(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
            " (set -ca-file or CONSUL_CACERT to trust that authority)"
        }
        Some(rustls::Error::InvalidCertificate(CertificateError::NotValidForNameContext { .. })) => {
            " (if this is the intended agent, set -tls-server-name or CONSUL_TLS_SERVER_NAME)"
        }
        _ => "",
    };
    format!("tls: {why}{hint}")
}
