//! Errors of the client, in the wording of Consul's client.

use std::{fmt, io};

use hyper::StatusCode;

/// The reason why a request failed, in the wording of Consul's client.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The connection could not be opened.
    #[error("{method} {url}: dial {address}: {reason} (is an agent running there?)")]
    Dial {
        /// The HTTP method of the request.
        method: &'static str,
        /// The URL of the request.
        url: String,
        /// The network type and address of the agent, such as `tcp 127.0.0.1:8500`.
        address: String,
        /// The reason for the failure.
        reason: String,
    },
    /// TLS failed, for example because one side rejected the other's certificate or protocol version.
    #[error("{method} {url}: {reason}")]
    Tls {
        /// The HTTP method of the request.
        method: &'static str,
        /// The URL of the request.
        url: String,
        /// The reason for the failure.
        reason: String,
    },
    /// The connection ended before the response was complete.
    #[error("{method} {url}: {reason}")]
    Broken {
        /// The HTTP method of the request.
        method: &'static str,
        /// The URL of the request.
        url: String,
        /// The reason for the failure.
        reason: String,
    },
    /// The response had an unexpected status code.
    #[error("Unexpected response code: {}{}", status.as_u16(), Parenthesised(text))]
    Status {
        /// The status code of the response.
        status: StatusCode,
        /// The error message in the response body.
        text: String,
    },
    /// Any other failure, such as an invalid setting, an invalid request or a response that cannot be decoded.
    #[error("{0}")]
    Unsupported(String),
    /// The response could not be written to its destination.
    #[error("cannot write the agent's response to the output: {0}")]
    Output(io::Error),
}

impl Error {
    /// Formats the error as Consul's commands do. `doing` names the failed action, such as "listing members". If the
    /// connection failed, the message omits the action.
    pub fn message(&self, doing: &str) -> String {
        match self {
            Self::Dial { address, reason, .. } => {
                format!("Error connecting to Lictor agent: dial {address}: {reason}")
            }
            _ => format!("Error {doing}: {self}"),
        }
    }

    /// Formats the error as `Error {doing}: ...`, like Consul's HTTP-based commands.
    ///
    /// A connection failure starts with "Error querying Lictor agent" instead. Consul's commands begin by asking the
    /// agent for its name, so that query is the one that fails if the agent is unreachable.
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
            Self::Status { status, .. } => {
                status.is_server_error() && *status != StatusCode::INSUFFICIENT_STORAGE
                    || *status == StatusCode::TOO_MANY_REQUESTS
            }
            Self::Tls { .. } | Self::Unsupported(_) | Self::Output(_) => false,
        }
    }

    /// Removes the agent's message from an HTTP status error, as Consul's client does when it reads keys. Status 400
    /// keeps its message, which explains why the request is invalid.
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

    /// Returns the agent's error message if there is one, and otherwise a description of the error.
    pub fn text(&self) -> String {
        match self {
            Self::Status { text, .. } if !text.is_empty() => text.clone(),
            _ => self.to_string(),
        }
    }
}

impl From<lictor_client::Error> for Error {
    fn from(error: lictor_client::Error) -> Self {
        let broken = |reason| Self::Broken { method: "Request", url: "to the agent failed".to_owned(), reason };
        match error {
            lictor_client::Error::Transport(error) => {
                error.into_cause().downcast().map_or_else(|other| broken(other.to_string()), |ours| *ours)
            }
            lictor_client::Error::Timeout(_) => broken("i/o timeout".to_owned()),
            lictor_client::Error::Status { status, text } => Self::Status { status, text },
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
