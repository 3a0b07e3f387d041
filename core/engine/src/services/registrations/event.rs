//! Service and check events that the agent logs for operators.

use std::fmt;

use super::check_status::truncate;
use crate::api::Error;
use crate::api::health::PASSING;
use crate::disk::file::FileName;
use crate::disk::state_file::Unreadable;
use crate::log_text::redact;
use crate::time::Duration;

/// The maximum number of bytes of check output in an event's message.
const REASON_BYTES: usize = 512;

/// An event that concerns a service or a check of this agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RegistrationEvent {
    /// The status of a check has changed.
    Changed {
        /// The ID of the check.
        check: String,
        /// The new status.
        status: String,
        /// The check's new output.
        output: String,
    },
    /// A service or the node has entered or left maintenance mode.
    Maintenance {
        /// The ID of the service, or an empty string for the node.
        service: String,
        /// Whether maintenance mode was entered rather than left.
        enabled: bool,
    },
    /// A service or check was synced to the catalog.
    Synced {
        /// A description of the service or check.
        what: String,
        /// Whether the item was registered rather than deregistered.
        registered: bool,
    },
    /// A definition specifies more than one kind of check. Only the first kind is used.
    SeveralKinds {
        /// The ID of the check.
        check: String,
    },
    /// A service was deregistered because one of its checks was critical for too long.
    Reaped {
        /// The ID of the service.
        service: String,
        /// The ID of the check.
        check: String,
    },
    /// The agent skipped a definition that cannot be registered. The definition came from a configuration file or a
    /// state file.
    Skipped {
        /// A description of the skipped definition.
        what: String,
        /// The reason.
        error: Error,
    },
    /// A state file cannot be read. The file is left unchanged.
    Unreadable {
        /// The name of the file.
        file: FileName,
        /// The reason.
        reason: Unreadable,
    },
    /// A persisted check got a new ID, because the configuration files use its ID for another service or for the node.
    Renamed {
        /// The former ID of the check.
        check: String,
        /// The new ID.
        to: String,
    },
    /// A persisted check was deleted because its service is no longer registered.
    Orphan {
        /// The ID of the check.
        check: String,
    },
    /// The servers rejected a registration or deregistration. The write is retried after the next comparison with the
    /// catalog.
    Refused {
        /// A description of the rejected item.
        what: String,
        /// The reason.
        error: Error,
        /// The time until the next attempt.
        retry_in: Duration,
    },
    /// Anti-entropy has failed, and will retry until it succeeds.
    ServersUnreachable {
        /// The reason.
        error: Error,
    },
    /// Anti-entropy has recovered from a failure.
    ServersReachable,
}

impl RegistrationEvent {
    /// Returns whether an operator should look into the event.
    #[must_use]
    pub fn is_warning(&self) -> bool {
        match self {
            Self::Changed { status, .. } => status != PASSING,
            other => !matches!(other, Self::Maintenance { .. } | Self::Synced { .. } | Self::ServersReachable),
        }
    }
}

impl fmt::Display for RegistrationEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Changed { check, status, output } => {
                write!(f, "check '{check}' is now {status}")?;
                match output.trim() {
                    reason if reason.is_empty() || status == PASSING => Ok(()),
                    reason => write!(f, ": {}", truncate(redact(reason, &[]).into_owned(), REASON_BYTES)),
                }
            }
            Self::Maintenance { service, enabled } => {
                let verb = if *enabled { "entered" } else { "left" };
                if service.is_empty() {
                    write!(f, "the node {verb} maintenance mode")
                } else {
                    write!(f, "service '{service}' {verb} maintenance mode")
                }
            }
            Self::Synced { what, registered: true } => write!(f, "synced {what}"),
            Self::Synced { what, registered: false } => write!(f, "deregistered {what}"),
            Self::SeveralKinds { check } => {
                write!(
                    f,
                    "check '{check}' defines more than one check type; using the first one in this order: TTL, alias, \
                     HTTP, TCP, gRPC, UDP, H2 ping, Docker, script"
                )
            }
            Self::Reaped { service, check } => {
                write!(f, "deregistered service '{service}': check '{check}' was critical for too long")
            }
            Self::Skipped { what, error } => write!(f, "skipping {what}: {error}"),
            Self::Unreadable { file, reason } => {
                write!(f, "ignoring state file {file}, which cannot be read: {reason}")
            }
            Self::Renamed { check, to } => write!(
                f,
                "renamed the registered check '{check}' to '{to}', because the configuration files give its ID to \
                 another check: use a unique ID for each check"
            ),
            Self::Orphan { check } => {
                write!(f, "deleted check '{check}' because its service is no longer registered")
            }
            Self::Refused { what, error, retry_in } => {
                write!(f, "the servers refused {what}: {error}; retrying in {}s", retry_in.as_secs())
            }
            Self::ServersUnreachable { error } => {
                write!(f, "anti-entropy (syncing with the catalog) failed and will be retried: {error}")
            }
            Self::ServersReachable => f.write_str("anti-entropy has recovered"),
        }
    }
}
