//! Collects a job's results and output in a record. The record is the source for the summary and for any output that is
//! printed after the job ends.

use std::collections::BTreeMap;
use std::time::Duration;

use lictor_core::exec::coordinator::{CoordinatorEvent, NodeResult, NodeStatus, Skipped};
use lictor_core::id::SessionId;

/// The maximum size of the output that is kept for one node.
const NODE_OUTPUT_BYTES: usize = 4 << 20;
/// The maximum size of the output that is kept for all nodes together.
const TOTAL_OUTPUT_BYTES: usize = 256 << 20;

/// The results of a job so far. The record is valid even if the job failed or was interrupted.
#[derive(Debug, Default)]
pub(super) struct Record {
    /// The job's ID, or `None` until the job's session has been created.
    pub(super) id: Option<SessionId>,
    /// The nodes that are expected to run the command, if they are known.
    pub(super) targets: Option<Vec<String>>,
    /// The results by node name.
    pub(super) results: BTreeMap<String, NodeResult>,
    pub(super) skipped: Vec<Skipped>,
    /// The reason why the job could not be run.
    pub(super) error: Option<String>,
    /// The duration of the job, or `None` if the job has not finished.
    pub(super) took: Option<Duration>,
    outputs: BTreeMap<String, Output>,
    output_bytes: usize,
}

/// The output of one node.
#[derive(Debug, Default)]
pub(super) struct Output {
    pub(super) bytes: Vec<u8>,
    /// Whether the end of the output was dropped because of a limit.
    pub(super) is_truncated: bool,
}

impl Record {
    /// Records an event. Output is recorded separately, by [`keep_output`](Self::keep_output).
    pub(super) fn handle_event(&mut self, event: &CoordinatorEvent) {
        match event {
            CoordinatorEvent::Session(id) => self.id = Some(*id),
            CoordinatorEvent::Expected { nodes, .. } => self.targets = Some(nodes.clone()),
            CoordinatorEvent::Skipped(skipped) => self.skipped.push(skipped.clone()),
            CoordinatorEvent::Acknowledged(node) => {
                let mut result = NodeResult::new(node, NodeStatus::Unfinished);
                // Clear the default reason, which blames the agent. This placeholder result is reported only if the job
                // itself ends early.
                result.reason.clear();
                self.results.insert(node.clone(), result);
            }
            CoordinatorEvent::Reported(result) => {
                self.results.insert(result.node.clone(), result.clone());
            }
            CoordinatorEvent::Ended { node, code } => {
                if let Some(result) = self.results.get_mut(node).filter(|it| it.status == NodeStatus::Unfinished) {
                    result.status = if *code == 0 { NodeStatus::Succeeded } else { NodeStatus::Failed };
                    result.code = Some(*code);
                }
            }
            CoordinatorEvent::Stopped { node } => {
                // A node that has succeeded stops a rollout only by turning unhealthy.
                if let Some(result) = self.results.get_mut(node).filter(|it| it.status == NodeStatus::Succeeded) {
                    result.status = NodeStatus::Unhealthy;
                }
            }
            CoordinatorEvent::Finished(summary) => {
                self.results = summary.results.iter().map(|result| (result.node.clone(), result.clone())).collect();
                self.skipped.clone_from(&summary.skipped);
                self.took = Some(summary.took);
            }
            CoordinatorEvent::Failed(why) => self.error = Some(why.clone()),
            _ => {}
        }
    }

    /// Appends to a node's output, up to the limits.
    pub(super) fn keep_output(&mut self, node: &str, bytes: &[u8]) {
        let output = self.outputs.entry(node.to_owned()).or_default();
        let free = (NODE_OUTPUT_BYTES - output.bytes.len()).min(TOTAL_OUTPUT_BYTES - self.output_bytes);
        let kept = &bytes[..bytes.len().min(free)];
        output.bytes.extend_from_slice(kept);
        output.is_truncated |= kept.len() < bytes.len();
        self.output_bytes += kept.len();
    }

    pub(super) fn output(&self, node: &str) -> &Output {
        static EMPTY: Output = Output { bytes: Vec::new(), is_truncated: false };
        self.outputs.get(node).unwrap_or(&EMPTY)
    }

    /// Returns the results of the nodes that did not succeed.
    pub(super) fn failures(&self) -> impl Iterator<Item = &NodeResult> {
        self.results.values().filter(|result| result.status != NodeStatus::Succeeded)
    }

    /// Returns the number of nodes on which the command succeeded.
    pub(super) fn succeeded(&self) -> usize {
        self.results.len() - self.failures().count()
    }
}

/// Returns a human-readable description of a result, without the node's name.
pub(super) fn describe(result: &NodeResult) -> String {
    let status = match (result.status, result.code) {
        (NodeStatus::Failed, Some(code)) => format!("exit code {code}"),
        (status, _) => status.name().to_owned(),
    };
    if result.reason.is_empty() { status } else { format!("{status}: {}", result.reason) }
}

/// Groups values by key. The groups are ordered by the first occurrence of their key.
pub(super) fn grouped<K: Ord, V>(pairs: impl IntoIterator<Item = (K, V)>) -> Vec<(K, Vec<V>)> {
    let mut groups: BTreeMap<K, (usize, Vec<V>)> = BTreeMap::new();
    for (position, (key, value)) in pairs.into_iter().enumerate() {
        groups.entry(key).or_insert_with(|| (position, Vec::new())).1.push(value);
    }
    let mut groups: Vec<_> = groups.into_iter().collect();
    groups.sort_by_key(|(_, (position, _))| *position);
    groups.into_iter().map(|(key, (_, values))| (key, values)).collect()
}

#[cfg(test)]
impl Record {
    /// Builds the record of an interrupted job from `(node, output, exit code)` tuples.
    pub(super) fn of(nodes: &[(&str, &str, i32)]) -> Self {
        let mut record = Self::default();
        for &(node, output, code) in nodes {
            record.handle_event(&CoordinatorEvent::Acknowledged(node.to_owned()));
            record.keep_output(node, output.as_bytes());
            record.handle_event(&CoordinatorEvent::Ended { node: node.to_owned(), code });
        }
        record
    }
}
