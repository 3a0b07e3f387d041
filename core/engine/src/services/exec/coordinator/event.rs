//! Outputs and events of a coordinator.

use std::fmt;

use bytes::Bytes;

use super::results::{NodeResult, Skipped};
use crate::api::{Call, Response};
use crate::id::SessionId;
use crate::services::exec::report::NodeStatus;
use crate::time::Duration;

/// ID of a request, unique within one coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequestId(pub(super) u64);

/// Something for the coordinator's owner to do.
#[derive(Clone, Debug, PartialEq)]
pub enum Output {
    /// Makes a request. The response goes to [`Coordinator::handle_answer`](super::Coordinator::handle_answer).
    Request {
        /// Identifies the response.
        id: RequestId,
        /// The request.
        call: Box<Call>,
    },
    /// Cancels a request, whose response is not needed any more.
    Cancel(RequestId),
    /// Shows an event to the user. [`Coordinator::told`](super::Coordinator::told) confirms it; until then, the
    /// coordinator asks for no further output.
    Event(CoordinatorEvent),
}

/// The reason why a request failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestError {
    /// Text for the user.
    pub text: String,
    /// Whether the request may succeed soon, for instance after an election.
    pub is_transient: bool,
}

impl fmt::Display for RequestError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// The result of a request.
pub type Answer = Result<Response, RequestError>;

/// An event in the course of a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CoordinatorEvent {
    /// A node matches the filters, but will not run the command. These events precede [`Expected`](Self::Expected).
    Skipped(Skipped),
    /// The coordinator knows which nodes to expect.
    Expected {
        /// Names of the live nodes that match the filters.
        nodes: Vec<String>,
        /// Whether the list is complete, so that the job is over when all of them have ended.
        certain: bool,
    },
    /// In another datacenter, the session will belong to a server there.
    Bound {
        /// Name of the server.
        node: String,
        /// Datacenter of the server.
        datacenter: String,
    },
    /// The session has been created.
    Session(SessionId),
    /// The job is in the store.
    JobWritten,
    /// A user event has announced the job.
    Fired {
        /// ID of the event.
        event: uuid::Uuid,
        /// Names of the nodes that the event addresses in a rollout; none if it is for all nodes that match the
        /// filters.
        nodes: Vec<String>,
    },
    /// A node has acknowledged the job and starts the command.
    Acknowledged(String),
    /// The command is still running on a node.
    Heartbeat(String),
    /// The command has written output on a node. Pieces come in order and without gaps.
    Wrote {
        /// Name of the node.
        node: String,
        /// Never empty. It may begin or end within a line: see [`Lines`](super::Lines).
        output: Bytes,
    },
    /// An agent has reported the details of its result. [`Ended`](Self::Ended) follows directly.
    Reported(NodeResult),
    /// The command has ended on a node. No further event concerns that node.
    Ended {
        /// Name of the node.
        node: String,
        /// Exit code: 0 for success, -1 if the command was killed.
        code: i32,
    },
    /// The rollout stops: the command failed on a node, or the node was silent for too long.
    Stopped {
        /// Name of the node.
        node: String,
    },
    /// The job is over. The cleanup begins.
    Finished(Summary),
    /// The job has failed for this reason. The cleanup begins.
    Failed(String),
    /// The cleanup failed for this reason. Keys remain until the session expires.
    LeftBehind(String),
}

/// Summary of a job.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// Number of nodes on which the command has ended.
    pub completed: usize,
    /// Number of nodes that acknowledged the job.
    pub acknowledged: usize,
    /// Number of nodes on which the command failed.
    pub failed: usize,
    /// Names of the nodes that acknowledged the job and wrote no exit code.
    pub unfinished: Vec<String>,
    /// Names of the expected nodes that did not acknowledge the job.
    pub silent: Vec<String>,
    /// Names of the nodes that match the filters, and whose configuration disables remote execution.
    pub disabled: Vec<String>,
    /// Names of the nodes on which the command was not started, as the rollout had stopped.
    pub not_started: Vec<String>,
    /// Time since the job was announced.
    pub took: Duration,
    /// The results of the nodes that ran the job or should have run it, sorted by name.
    pub results: Vec<NodeResult>,
    /// The other nodes that match the filters, sorted by name.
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

    /// Returns whether the command succeeded on every node that acknowledged the job, and no rollout was stopped.
    #[must_use]
    pub fn is_success(&self) -> bool {
        self.failed == 0 && self.unfinished.is_empty() && self.not_started.is_empty()
    }
}

/// Outcome of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The command succeeded on every node that acknowledged the job, and all that must have done so. These are the nodes
    /// that say that they take part in remote execution; in a rollout, all nodes.
    Success,
    /// The command did not succeed everywhere.
    Unsuccessful,
    /// The job could not be run.
    Failed,
    /// The user interrupted the job.
    Interrupted,
}
