//! Events of services and checks that operators may want to know about.

use std::fmt;

use super::check_status::truncate;
use crate::api::Error;
use crate::api::health::PASSING;
use crate::disk::file::FileName;
use crate::disk::state_file::Unreadable;
use crate::log_text::redact;
use crate::time::Duration;

/// The most bytes of a check's output that the text of an event has.
const REASON_BYTES: usize = 512;

/// An event that concerns a service or a check of this agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RegistrationEvent {
    /// The status of a check has changed.
    Changed {
        /// ID of the check.
        check: String,
        /// The new status.
        status: String,
        /// The output that goes with it.
        output: String,
    },
    /// Maintenance mode of a service or of the node has begun or ended.
    Maintenance {
        /// ID of the service; empty for the node.
        service: String,
        /// Whether it has begun.
        enabled: bool,
    },
    /// The catalog has something as it is registered here.
    Synced {
        /// What it has.
        what: String,
        /// Whether it was registered; otherwise it was deregistered.
        registered: bool,
    },
    /// A definition names more than one kind of check. The first one counts.
    SeveralKinds {
        /// ID of the check.
        check: String,
    },
    /// A service is deregistered, as one of its checks was critical for too long.
    Reaped {
        /// ID of the service.
        service: String,
        /// ID of the check.
        check: String,
    },
    /// A definition in the configuration files or in a state file cannot be registered, and is skipped.
    Skipped {
        /// What is skipped.
        what: String,
        /// The reason.
        error: Error,
    },
    /// A state file cannot be read, and is left alone.
    Unreadable {
        /// Name of the file.
        file: FileName,
        /// The reason.
        reason: Unreadable,
    },
    /// A persisted check is deleted, as its service is not registered any more.
    Orphan {
        /// ID of the check.
        check: String,
    },
    /// The servers refused to register or deregister something. The next comparison leads to another attempt.
    Refused {
        /// What they refused.
        what: String,
        /// The reason.
        error: Error,
        /// The time until the next attempt.
        retry_in: Duration,
    },
    /// Anti-entropy fails. It retries until it succeeds.
    ServersUnreachable {
        /// The reason.
        error: Error,
    },
    /// Anti-entropy succeeds again.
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
                    "check '{check}' defines more than one check type; using the first of TTL, alias, HTTP, TCP, gRPC \
                     and script"
                )
            }
            Self::Reaped { service, check } => {
                write!(f, "deregistered service '{service}': check '{check}' was critical for too long")
            }
            Self::Skipped { what, error } => write!(f, "skipping {what}: {error}"),
            Self::Unreadable { file, reason } => {
                write!(f, "ignoring state file {file}, which cannot be read: {reason}")
            }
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
