//! Remote execution events that the agent logs for operators.

use std::fmt;

use super::layout::{CommandSpec, JobPath, Malformed};
use crate::api::Error;

/// An event that reports the progress of a job on this agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobEvent {
    /// The agent ignored a job because remote execution is disabled or the agent is leaving.
    Disabled,
    /// The payload of an event is not a valid job announcement.
    InvalidEvent {
        /// The problem with the payload.
        why: Malformed,
    },
    /// The agent rejected a job because too many jobs are running or queued.
    TooMany {
        /// The rejected job.
        place: JobPath,
        /// The maximum number of running and queued jobs.
        limit: usize,
    },
    /// The agent ignored a duplicate announcement. It had already accepted this job, possibly before a restart.
    Known {
        /// The job.
        place: JobPath,
    },
    /// The agent skipped a job because it could not read the job from the store.
    Unread {
        /// The job.
        place: JobPath,
        /// The error that the read returned.
        error: Error,
    },
    /// The job does not exist or has been deleted.
    NoJob {
        /// The job that the event announced.
        place: JobPath,
    },
    /// A job's value is invalid.
    Malformed {
        /// The job.
        place: JobPath,
        /// The problem with the value.
        why: Malformed,
    },
    /// A job's session ended before the agent could acknowledge the job.
    TooLate {
        /// The job.
        place: JobPath,
    },
    /// The agent acknowledged a job and is starting its command.
    Started {
        /// The job.
        place: JobPath,
        /// The command.
        order: CommandSpec,
    },
    /// The command could not be started, or the agent lost track of it.
    Failed {
        /// The job.
        place: JobPath,
        /// The reason, for operators.
        reason: String,
    },
    /// The command exceeded its timeout, or its service did not become healthy.
    GaveUp {
        /// The job.
        place: JobPath,
        /// The reason, for operators.
        reason: String,
    },
    /// The command exceeded the output limit. The rest of its output is dropped.
    Truncated {
        /// The job.
        place: JobPath,
        /// The output limit in bytes.
        limit: u64,
    },
    /// A job's direct stream ended early, because the collecting agent closed the stream or stopped responding. The
    /// rest of the output goes through the store.
    Uncollected {
        /// The job.
        place: JobPath,
    },
    /// The agent abandoned a job and is killing its remaining processes.
    Lost {
        /// The job.
        place: JobPath,
        /// The reason.
        why: Loss,
    },
    /// A job has ended, and its output and exit code have been written.
    Ended {
        /// The job.
        place: JobPath,
        /// The exit code of the command.
        code: i32,
    },
}

/// The reason why the agent abandoned a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Loss {
    /// The job's session has ended, so no coordinator is waiting for the result.
    SessionEnded,
    /// All servers were unreachable for too long.
    ServersUnreachable(Error),
    /// The agent's token is not allowed to write the job's results. The operator must change the agent's configuration
    /// or the token's rules.
    Denied(Error),
    /// The agent is leaving.
    Leaving,
}

impl JobEvent {
    /// Returns whether an operator should look into the event.
    #[must_use]
    pub const fn is_warning(&self) -> bool {
        match self {
            Self::TooMany { .. }
            | Self::Unread { .. }
            | Self::Malformed { .. }
            | Self::InvalidEvent { .. }
            | Self::Failed { .. }
            | Self::GaveUp { .. }
            | Self::Truncated { .. }
            | Self::Lost { .. } => true,
            Self::Disabled
            | Self::Known { .. }
            | Self::NoJob { .. }
            | Self::TooLate { .. }
            | Self::Started { .. }
            | Self::Uncollected { .. }
            | Self::Ended { .. } => false,
        }
    }
}

impl fmt::Display for JobEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Disabled => {
                f.write_str("remote exec: job ignored because disable_remote_exec is set or this agent is leaving")
            }
            Self::InvalidEvent { why } => write!(f, "remote exec: invalid event: {why}"),
            Self::TooMany { place, limit } => {
                write!(f, "remote exec {place}: rejected because {limit} jobs are already running or queued")
            }
            Self::Known { place } => write!(f, "remote exec {place}: skipped because the job was already accepted"),
            Self::Unread { place, error } => write!(f, "remote exec {place}: cannot read the job: {error}"),
            Self::NoJob { place } => write!(f, "remote exec {place}: job not found"),
            Self::Malformed { place, why } => write!(f, "remote exec {place}: the job is invalid: {why}"),
            Self::TooLate { place } => write!(f, "remote exec {place}: skipped because the job's session has ended"),
            Self::Started { place, order } => match order {
                CommandSpec::Command(line) => write!(f, "remote exec {place}: running '{line}'"),
                CommandSpec::Program(words) => write!(f, "remote exec {place}: running {words:?}"),
                CommandSpec::Named { name, .. } => write!(f, "remote exec {place}: running the command {name:?}"),
                CommandSpec::Script(bytes) => {
                    write!(f, "remote exec {place}: running a script of {} bytes", bytes.len())
                }
            },
            Self::Failed { place, reason } => write!(f, "remote exec {place}: the command could not be run: {reason}"),
            Self::GaveUp { place, reason } => write!(f, "remote exec {place}: {reason}"),
            Self::Truncated { place, limit } => {
                write!(f, "remote exec {place}: output truncated after {limit} bytes")
            }
            Self::Uncollected { place } => {
                write!(
                    f,
                    "remote exec {place}: the direct output stream to the job's caller ended early; sending the \
                     output through the KV store instead"
                )
            }
            Self::Lost { place, why: Loss::SessionEnded } => {
                write!(f, "remote exec {place}: killed because the job's session has ended")
            }
            Self::Lost { place, why: Loss::ServersUnreachable(error) } => {
                write!(f, "remote exec {place}: killed because the servers are unreachable: {error}")
            }
            Self::Lost { place, why: Loss::Denied(error) } => write!(
                f,
                "remote exec {place}: abandoned because this agent's token (acl_agent_token, or else acl_token) is \
                 not allowed to write the results: {error}"
            ),
            Self::Lost { place, why: Loss::Leaving } => {
                write!(f, "remote exec {place}: killed because this agent is leaving")
            }
            Self::Ended { place, code } => write!(f, "remote exec {place}: finished with exit code {code}"),
        }
    }
}
