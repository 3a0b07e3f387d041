//! Errors of the client, in the wording of Consul's client.

use std::{fmt, io};

use hyper::StatusCode;

/// Reason for a failed request, in the wording of Consul's client.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Failed connection.
    #[error("{method} {url}: dial {address}: {reason} (is an agent running there?)")]
    Dial {
        /// Method of the request.
        method: &'static str,
        /// URL of the request.
        url: String,
        /// Network and address of the agent, such as `tcp 127.0.0.1:8500`.
        address: String,
        /// Reason of the failure.
        reason: String,
    },
    /// Connection that one side refuses because of its certificate or version.
    #[error("{method} {url}: {reason}")]
    Tls {
        /// Method of the request.
        method: &'static str,
        /// URL of the request.
        url: String,
        /// Reason of the refusal.
        reason: String,
    },
    /// Connection that ended before the response did.
    #[error("{method} {url}: {reason}")]
    Broken {
        /// Method of the request.
        method: &'static str,
        /// URL of the request.
        url: String,
        /// Reason of the failure.
        reason: String,
    },
    /// Response with an unexpected status.
    #[error("Unexpected response code: {}{}", status.as_u16(), Parenthesised(text))]
    Status {
        /// Status code.
        status: StatusCode,
        /// Error message in the body.
        text: String,
    },
    /// Request that this client does not support.
    #[error("{0}")]
    Unsupported(String),
    /// Failure to write the response to its destination.
    #[error("cannot write the response: {0}")]
    Output(io::Error),
}

impl Error {
    /// Returns the message of a command that failed while `doing` something ("listing members"), as Consul's commands
    /// word it. A failed connection is reported without the action.
    pub fn message(&self, doing: &str) -> String {
        match self {
            Self::Dial { address, reason, .. } => {
                format!("Error connecting to Lictor agent: dial {address}: {reason}")
            }
            _ => format!("Error {doing}: {self}"),
        }
    }

    /// Returns the message of a command that Consul implements over HTTP: those query the agent for its name first.
    pub fn http_message(&self, doing: &str) -> String {
        match self {
            Self::Dial { .. } => format!("Error querying Lictor agent: {self}"),
            _ => format!("Error {doing}: {self}"),
        }
    }

    /// Returns whether a retry may succeed.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Dial { .. } | Self::Broken { .. } => true,
            Self::Status { status, .. } => status.is_server_error() || *status == StatusCode::TOO_MANY_REQUESTS,
            Self::Tls { .. } | Self::Unsupported(_) | Self::Output(_) => false,
        }
    }

    /// Drops the agent's message unless it explains an invalid request, as Consul's client does for reads of keys.
    #[must_use]
    pub fn without_text(self) -> Self {
        match self {
            Self::Status { status, .. } if status != StatusCode::BAD_REQUEST => {
                Self::Status { status, text: String::new() }
            }
            other => other,
        }
    }

    /// Returns the JSON parser's message if the response could not be decoded.
    #[must_use]
    pub fn decoding_problem(&self) -> Option<&str> {
        let Self::Unsupported(text) = self else { return None };
        text.strip_prefix("unreadable answer: ")
    }

    /// Returns the agent's error message, or else a description of the error.
    pub fn text(&self) -> String {
        match self {
            Self::Status { text, .. } if !text.is_empty() => text.clone(),
            _ => self.to_string(),
        }
    }
}

impl From<api_client::Error> for Error {
    fn from(error: api_client::Error) -> Self {
        let broken = |reason| Self::Broken { method: "Request", url: "to the agent failed".to_owned(), reason };
        match error {
            api_client::Error::Transport(error) => {
                error.into_cause().downcast().map_or_else(|other| broken(other.to_string()), |ours| *ours)
            }
            api_client::Error::Timeout(_) => broken("i/o timeout".to_owned()),
            api_client::Error::Status { status, text } => Self::Status { status, text },
            other => Self::Unsupported(other.to_string()),
        }
    }
}

struct Parenthesised<'t>(&'t str);

impl fmt::Display for Parenthesised<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() { Ok(()) } else { write!(f, " ({})", crate::line::one_line(self.0)) }
    }
}
