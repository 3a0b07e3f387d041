//! The result of a job on one node, and its encoding in the node's `exit` key.
//!
//! The value is the exit code. If the job asks for details, a newline and a JSON object may follow the code.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::layout::{self, from_json};
use crate::time::Duration;

/// The maximum length of a reason in bytes. A longer reason is truncated.
const MAX_REASON_BYTES: usize = 2048;
/// The maximum size, in bytes, of the JSON details that follow a command's exit code.
const MAX_DETAILS_BYTES: usize = 16 << 10;

/// The outcome of a job on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum NodeStatus {
    /// The command exited with 0. If the job has a health gate, the service also became healthy.
    Succeeded,
    /// The command exited with a non-zero code or was killed.
    Failed,
    /// The agent rejected the command or could not start it.
    CouldNotStart,
    /// The agent terminated the command at its timeout.
    TimedOut,
    /// The command exited with 0, but the service did not become healthy or did not stay healthy.
    Unhealthy,
    /// The node takes part in remote execution, but did not acknowledge the job.
    Silent,
    /// The node acknowledged the job, but reported no exit code.
    Unfinished,
}

impl NodeStatus {
    /// Returns the name of the status, as used in JSON output.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::CouldNotStart => "could not start",
            Self::TimedOut => "timed out",
            Self::Unhealthy => "unhealthy",
            Self::Silent => "silent",
            Self::Unfinished => "unfinished",
        }
    }

    /// Derives the status from the exit code alone. Used when the node has reported no further details.
    pub(super) const fn of_code(code: i32) -> Self {
        if code == 0 { Self::Succeeded } else { Self::Failed }
    }
}

/// The details that an agent reports along with the exit code.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Report {
    pub(super) status: NodeStatus,
    /// The cause of a failure, if the exit code alone does not explain it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(super) reason: String,
    /// The run time of the command in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    millis: Option<u64>,
}

impl Report {
    pub(super) fn new(status: NodeStatus, reason: &str, took: Option<Duration>) -> Self {
        let millis = took.map(|took| u64::try_from(took.as_millis()).unwrap_or(u64::MAX));
        // Replace control characters because the reason is shown on a terminal.
        let reason = reason[..reason.floor_char_boundary(MAX_REASON_BYTES)].replace(char::is_control, " ");
        Self { status, reason, millis }
    }

    pub(super) fn took(&self) -> Option<Duration> {
        self.millis.map(Duration::from_millis)
    }

    /// Returns the value of the `exit` key.
    pub(super) fn encode(&self, code: i32) -> Bytes {
        format!("{code}\n{}", serde_json::to_string(self).expect("strings and numbers can be encoded as JSON")).into()
    }

    /// Parses the details in the value of an `exit` key. Returns `None` if there are none, or if they contradict the exit code.
    pub(super) fn decode(value: &[u8]) -> Option<Self> {
        let code = layout::decode_exit(value).ok()?;
        let details = value.splitn(2, |byte| *byte == b'\n').nth(1)?;
        let report: Self = from_json(details, MAX_DETAILS_BYTES).ok()?;
        ((code == 0) == (report.status == NodeStatus::Succeeded))
            .then(|| Self::new(report.status, &report.reason, report.took()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn details_follow_the_exit_code() {
        let report = Report::new(NodeStatus::TimedOut, "too\x1b slow", Some(Duration::from_secs(2)));
        let value = report.encode(124);
        assert_eq!(value, "124\n{\"Status\":\"TimedOut\",\"Reason\":\"too  slow\",\"Millis\":2000}");
        assert_eq!((layout::decode_exit(&value), Report::decode(&value)), (Ok(124), Some(report)));
        for value in ["3", "3\n", "3\n{\"Status\":\"Succeeded\"}", "0\n{\"Status\":\"Failed\"}"] {
            assert_eq!(Report::decode(value.as_bytes()), None, "{value}");
        }
    }
}
