//! Events of remote execution that operators may want to know about.

use std::fmt;

use super::layout::{CommandSpec, JobPath, Malformed};
use crate::api::Error;

/// An event in the life of a job on this agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobEvent {
    /// The agent ignored a job, as remote execution is disabled here.
    Disabled,
    /// The payload of an event names no job.
    InvalidEvent {
        /// What is wrong with the payload.
        why: Malformed,
    },
    /// The agent refused a job, as too many are running and waiting.
    TooMany {
        /// The refused job.
        place: JobPath,
        /// Limit of running and waiting jobs.
        limit: usize,
    },
    /// The agent accepted this job before, perhaps in a previous run, and does not run it again.
    Known {
        /// The job.
        place: JobPath,
    },
    /// The agent could not read a job, and does not run it.
    Unread {
        /// The job.
        place: JobPath,
        /// The error of the read.
        error: Error,
    },
    /// The job does not exist, or not any more.
    NoJob {
        /// The job that the event named.
        place: JobPath,
    },
    /// A job's value is invalid.
    Malformed {
        /// The job.
        place: JobPath,
        /// What is wrong with the value.
        why: Malformed,
    },
    /// A job's session ended before the agent could acknowledge the job.
    TooLate {
        /// The job.
        place: JobPath,
    },
    /// The agent acknowledged a job and starts its command.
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
    /// The command has written more than the limit. The rest of its output is dropped.
    Truncated {
        /// The job.
        place: JobPath,
        /// Limit in bytes.
        limit: u64,
    },
    /// The direct stream of a job has ended early: the collecting agent closed it or is silent. The rest of the output
    /// goes through the store.
    Uncollected {
        /// The job.
        place: JobPath,
    },
    /// The agent gives up a job and kills what is left of its command.
    Lost {
        /// The job.
        place: JobPath,
        /// The reason.
        why: Loss,
    },
    /// A job has ended, and all of its output and its exit code are written.
    Ended {
        /// The job.
        place: JobPath,
        /// Exit code of the command.
        code: i32,
    },
}

/// The reason why the agent gives up a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Loss {
    /// The job's session has ended: nobody waits for the job any more.
    SessionEnded,
    /// No server could be reached for too long.
    ServersUnreachable(Error),
    /// The agent's token does not allow it to answer the job. The operator has to change the agent's configuration or
    /// the token's rules.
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
            Self::Disabled => f.write_str("remote exec: job ignored because disable_remote_exec is set"),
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
