//! The error type that all client requests return.

use std::fmt::{self, Write as _};
use std::time::Duration;

use http::StatusCode;

use crate::transport::{Failure, TransportError};

/// The result of a request.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The reason why a request failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The transport failed to send the request or to receive the response.
    #[error(transparent)]
    Transport(#[from] TransportError),
    /// The response did not arrive within the given timeout.
    #[error("the agent did not respond within {}", lictor_base::duration::format(*.0))]
    Timeout(Duration),
    /// The agent responded with an error status. The message has the same wording as in Consul's client.
    #[error("Unexpected response code: {}{}", status.as_u16(), Parenthesized(text))]
    Status {
        /// The status code.
        status: StatusCode,
        /// The agent's message.
        text: String,
    },
    /// The response is not the expected JSON.
    #[error("unreadable answer: {0}")]
    Decode(String),
    /// The client's settings are invalid, or the request cannot be expressed in HTTP. Nothing was sent.
    #[error("{0}")]
    Invalid(String),
    /// The agent does not support a parameter or endpoint that the request needs. Nothing was written.
    #[error("{0}")]
    Unsupported(String),
    /// The agent applied a write to this key but ignored its TTL, so the key does not expire.
    #[error(
        "the agent stored the key {0:?} without its TTL, so the key will not expire: delete the key yourself, and \
         upgrade the agent to a Lictor release that supports key TTLs"
    )]
    TtlIgnored(String),
}

impl Error {
    /// Returns whether a failed write may have been applied despite this error, or may still be applied later.
    ///
    /// If this method returns `true`, retry only a write that is safe to repeat, such as check-and-set. A read
    /// cannot prove that the write has failed.
    #[must_use]
    pub fn may_have_been_applied(&self) -> bool {
        match self {
            Self::Transport(error) => error.failure() == Failure::Interrupted,
            // A server responds with 500 if it loses leadership or fails to forward the request. In both cases, the
            // entry may already be in the log.
            Self::Status { status, .. } => {
                !status.is_client_error() && !status.is_redirection() && *status != StatusCode::INSUFFICIENT_STORAGE
            }
            Self::Timeout(_) | Self::Decode(_) | Self::TtlIgnored(_) => true,
            Self::Invalid(_) | Self::Unsupported(_) => false,
        }
    }

    /// Returns whether the same request may succeed later.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Transport(error) => error.failure() != Failure::Rejected,
            Self::Status { status, .. } => {
                status.is_server_error() && *status != StatusCode::INSUFFICIENT_STORAGE
                    || *status == StatusCode::TOO_MANY_REQUESTS
            }
            Self::Timeout(_) => true,
            Self::Decode(_) | Self::Invalid(_) | Self::Unsupported(_) | Self::TtlIgnored(_) => false,
        }
    }

    /// Returns the status code, if the agent responded with an error status.
    #[must_use]
    pub const fn status(&self) -> Option<StatusCode> {
        match self {
            Self::Status { status, .. } => Some(*status),
            _ => None,
        }
    }
}

/// A wrapper that displays an agent's message in parentheses, with control characters escaped. If the message is empty,
/// the wrapper displays nothing.
struct Parenthesized<'a>(&'a str);

impl fmt::Display for Parenthesized<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            return Ok(());
        }
        f.write_str(" (")?;
        for c in self.0.chars() {
            if c.is_control() && c != '\t' { write!(f, "{}", c.escape_default()) } else { f.write_char(c) }?;
        }
        f.write_str(")")
    }
}
