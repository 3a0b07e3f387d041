//! Outputs and events of a coordinator.

use std::fmt;

use bytes::Bytes;

use super::results::{NodeResult, Skipped};
use crate::api::{Call, Response};
use crate::id::SessionId;
use crate::services::exec::report::NodeStatus;
use crate::time::Duration;

/// The ID of a request, unique within one coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequestId(pub(super) u64);

/// An action for the coordinator's driver to perform.
#[derive(Clone, Debug, PartialEq)]
pub enum Output {
    /// Makes a request. The driver passes the response to
    /// [`Coordinator::handle_answer`](super::Coordinator::handle_answer).
    Request {
        /// The request's ID. The response must carry the same ID.
        id: RequestId,
        /// The request.
        call: Box<Call>,
    },
    /// Cancels a request whose response is no longer needed.
    Cancel(RequestId),
    /// Shows an event to the user. The driver must confirm the event with
    /// [`Coordinator::told`](super::Coordinator::told). Until then, the coordinator fetches no more output.
    Event(CoordinatorEvent),
}

/// The reason why a request failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestError {
    /// The error message for the user.
    pub text: String,
    /// Whether a retry may succeed soon, for example after an election.
    pub is_transient: bool,
}

impl fmt::Display for RequestError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// The result of a request.
pub type Answer = Result<Response, RequestError>;

/// An event that reports the progress of a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CoordinatorEvent {
    /// A node matches the filters, but will not run the command. These events precede [`Expected`](Self::Expected).
    Skipped(Skipped),
    /// The coordinator has determined which nodes to expect.
    Expected {
        /// The names of the live nodes that match the filters.
        nodes: Vec<String>,
        /// Whether `nodes` is known to be complete. If so, the job ends as soon as all listed nodes have finished.
        certain: bool,
    },
    /// The job runs in a remote datacenter. Its session will be attached to the remote server `node`.
    Bound {
        /// The name of the server.
        node: String,
        /// The datacenter of the server.
        datacenter: String,
    },
    /// The session has been created.
    Session(SessionId),
    /// The job is in the store.
    JobWritten,
    /// A user event has announced the job.
    Fired {
        /// The ID of the event.
        event: uuid::Uuid,
        /// The names of the target nodes, if the job is a rollout. Empty if the event targets all nodes that match the
        /// filters.
        nodes: Vec<String>,
    },
    /// A node has acknowledged the job and is about to run the command.
    Acknowledged(String),
    /// The command is still running on a node.
    Heartbeat(String),
    /// The command has written output on a node. Chunks are reported in order and without gaps.
    Wrote {
        /// The name of the node.
        node: String,
        /// A non-empty chunk of output. It may start or end in the middle of a line (see [`Lines`](super::Lines)).
        output: Bytes,
    },
    /// An agent has reported the details of its result. [`Ended`](Self::Ended) follows immediately.
    Reported(NodeResult),
    /// The command has ended on a node. Only [`Stopped`](Self::Stopped) can follow for that node. If its service does
    /// not stay healthy, the summary lists the node as failed despite the code 0.
    Ended {
        /// The name of the node.
        node: String,
        /// The exit code, which is 0 for success and -1 if the command was killed.
        code: i32,
    },
    /// The rollout has stopped because a node failed, timed out, or turned unhealthy after it had succeeded.
    Stopped {
        /// The name of the node.
        node: String,
    },
    /// The job has finished, and the cleanup is starting.
    Finished(Summary),
    /// The job has failed for this reason, and the cleanup is starting.
    Failed(String),
    /// The job's keys could not be cleaned up, so they remain until the session expires. The string gives the reason.
    LeftBehind(String),
}

/// The summary of a job.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// The number of nodes on which the command has ended.
    pub completed: usize,
    /// The number of nodes that acknowledged the job.
    pub acknowledged: usize,
    /// The number of nodes on which the command failed.
    pub failed: usize,
    /// The names of the nodes that acknowledged the job but wrote no exit code.
    pub unfinished: Vec<String>,
    /// The names of the expected nodes that did not acknowledge the job.
    pub silent: Vec<String>,
    /// The names of the nodes that match the filters but have remote execution disabled.
    pub disabled: Vec<String>,
    /// The names of the nodes that never started the command because the rollout stopped.
    pub not_started: Vec<String>,
    /// The time since the job was announced.
    pub took: Duration,
    /// The per-node results, sorted by node name. The list covers every node that ran the job or should have run it.
    pub results: Vec<NodeResult>,
    /// The nodes that match the filters but were skipped, sorted by name.
    pub skipped: Vec<Skipped>,
}

impl Summary {
    /// Returns the number of nodes on which the job succeeded.
    #[must_use]
    pub fn succeeded(&self) -> usize {
        self.results.len() - self.failures().count()
    }

    /// Returns the results of the nodes on which the job did not succeed.
    pub fn failures(&self) -> impl Iterator<Item = &NodeResult> {
        self.results.iter().filter(|result| result.status != NodeStatus::Succeeded)
    }

    /// Returns whether the job succeeded. The command must have succeeded on every node that acknowledged the job, and
    /// a rollout must not have stopped early.
    #[must_use]
    pub fn is_success(&self) -> bool {
        self.failed == 0 && self.unfinished.is_empty() && self.not_started.is_empty()
    }
}

/// The outcome of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The job succeeded, which means all of the following:
    ///
    /// - At least one node acknowledged the job, unless all matching nodes have remote execution disabled.
    /// - Every live Lictor agent among the targets acknowledged the job. In a rollout, all nodes must acknowledge it.
    /// - The command succeeded on every node that acknowledged the job.
    Success,
    /// The job did not succeed on at least one node.
    Unsuccessful,
    /// The job could not be run.
    Failed,
    /// The user interrupted the job.
    Interrupted,
}
