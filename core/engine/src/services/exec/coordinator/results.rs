//! The result of a job for each node that it addressed, and the nodes that it skipped.

use std::fmt;

use crate::services::exec::report::NodeStatus;
use crate::time::Duration;

/// The result of a job on one node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeResult {
    /// The name of the node.
    pub node: String,
    /// The way in which the job ended.
    pub status: NodeStatus,
    /// The exit code, if the node reported one.
    pub code: Option<i32>,
    /// The cause of a failure. It is empty if the exit code is the only cause known.
    pub reason: String,
    /// The run time of the command. If the agent does not report it, this is the time that the coordinator measured
    /// between the acknowledgement and the exit code.
    pub took: Option<Duration>,
}

impl NodeResult {
    /// Creates a result without an exit code or a duration.
    #[must_use]
    pub fn new(node: impl Into<String>, status: NodeStatus) -> Self {
        let reason = match status {
            NodeStatus::Silent => {
                "the agent did not acknowledge the job: it may be down, or its token may lack key:write for the job's keys"
            }
            NodeStatus::Unfinished => "the agent stopped reporting before the command ended",
            _ => "",
        };
        Self { node: node.into(), status, code: None, reason: reason.to_owned(), took: None }
    }
}

/// A node that matches the filters of a job, but does not run the command.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Skipped {
    /// The name of the node.
    pub node: String,
    /// The reason.
    pub reason: SkipReason,
}

impl Skipped {
    /// Creates the record of a skipped node.
    #[must_use]
    pub fn new(node: impl Into<String>, reason: SkipReason) -> Self {
        Self { node: node.into(), reason }
    }
}

/// The reason why a node does not run a job. Its `Display` form is a phrase for users.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SkipReason {
    /// Gossip has declared the member failed.
    Down,
    /// The member is leaving the cluster.
    Leaving,
    /// The agent's configuration disables remote execution.
    Disabled,
    /// The agent does not support a feature of the job.
    Unable,
    /// The node is in the catalog, but is not a member.
    NoAgent,
    /// The agent did not answer, and does not advertise whether it takes part in remote execution.
    NoAnswer,
    /// The rollout stopped before it reached the node.
    RolloutStopped,
}

impl SkipReason {
    /// Returns the name of the reason, as JSON output has it.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Down => "down",
            Self::Leaving => "leaving",
            Self::Disabled => "disabled",
            Self::Unable => "unable",
            Self::NoAgent => "no agent",
            Self::NoAnswer => "no answer",
            Self::RolloutStopped => "rollout stopped",
        }
    }
}

impl fmt::Display for SkipReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Down => "the agent is down",
            Self::Leaving => "the agent is leaving the cluster",
            Self::Disabled => "remote exec is disabled on the agent (disable_remote_exec)",
            Self::Unable => "the agent is too old for named commands, timeouts and health gates",
            Self::NoAgent => "the node has no agent in the cluster",
            Self::NoAnswer => "the agent did not answer: it may have remote exec disabled, or no token",
            Self::RolloutStopped => "the rollout stopped before this node",
        })
    }
}
