//! The per-node results of a job, and the records of skipped nodes.

use std::fmt;

use crate::services::exec::report::NodeStatus;
use crate::time::Duration;

/// The maximum number of nodes that the explanation of a skipped node names.
const MAX_BLAMED: usize = 8;

/// The result of a job on one node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeResult {
    /// The name of the node.
    pub node: String,
    /// The outcome of the job on this node.
    pub status: NodeStatus,
    /// The exit code, if the node reported one.
    pub code: Option<i32>,
    /// The cause of a failure. Empty if nothing is known beyond the exit code.
    pub reason: String,
    /// The run time of the command. If the agent does not report it, the coordinator measures the time from the node's
    /// acknowledgement to its exit code.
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
    /// The reason why the node was skipped.
    pub reason: SkipReason,
    /// The text that follows the reason in [`detail`](Self::detail).
    suffix: String,
}

impl Skipped {
    /// Creates the record of a skipped node.
    #[must_use]
    pub fn new(node: impl Into<String>, reason: SkipReason) -> Self {
        Self { node: node.into(), reason, suffix: String::new() }
    }

    /// Returns the explanation for users, which names the nodes that blocked a rollout.
    #[must_use]
    pub fn detail(&self) -> String {
        format!("{}{}", self.reason, self.suffix)
    }

    /// Records that these unavailable nodes kept the node from starting.
    pub(super) fn blame(&mut self, nodes: &[String]) {
        let (named, rest) = nodes.split_at(nodes.len().min(MAX_BLAMED));
        let more = if rest.is_empty() { String::new() } else { format!(" and {} more", rest.len()) };
        self.reason = SkipReason::TooManyUnhealthy;
        self.suffix = format!(
            " ({}{more}): repair or deregister them, end their maintenance, or raise max-failures",
            named.join(", ")
        );
    }
}

/// The reason why a node does not run a job. Its `Display` form is a phrase for users.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SkipReason {
    /// Gossip has marked the member as failed.
    Down,
    /// The member is leaving the cluster.
    Leaving,
    /// The agent's configuration disables remote execution.
    Disabled,
    /// The agent does not support a feature of the job.
    Unable,
    /// The node is in the catalog but is not a gossip member.
    NoAgent,
    /// A Consul agent did not respond. Consul does not advertise whether remote execution is enabled.
    NoAnswer,
    /// The rollout stopped before it reached the node.
    RolloutStopped,
    /// Starting the node would have exceeded the rollout's bound on unhealthy nodes.
    TooManyUnhealthy,
    /// The member left the cluster before its turn in a rollout.
    Left,
    /// The node has the service's last healthy instance, after other nodes left during the rollout.
    LastHealthy,
}

impl SkipReason {
    /// Returns the name of the reason, as used in JSON output.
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
            Self::TooManyUnhealthy => "too many unhealthy",
            Self::Left => "left",
            Self::LastHealthy => "last healthy",
        }
    }
}

impl fmt::Display for SkipReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Down => "the agent is down",
            Self::Leaving => "the agent is leaving the cluster",
            Self::Disabled => "remote exec is disabled on the agent (disable_remote_exec)",
            Self::Unable => "the agent is too old to support named commands, timeouts or waiting for a healthy service",
            Self::NoAgent => "the node has no agent in the cluster",
            Self::NoAnswer => "the agent did not respond: it may have remote exec disabled, or may have no ACL token",
            Self::RolloutStopped => "the rollout stopped before it reached this node",
            Self::TooManyUnhealthy => "too many nodes of the service are unhealthy or have failed",
            Self::Left => "the agent left the cluster before its turn",
            Self::LastHealthy => "other nodes have left, and this one has the service's last healthy instance",
        })
    }
}
