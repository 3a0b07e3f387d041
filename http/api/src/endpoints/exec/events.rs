//! Converts the events of an exec coordinator to JSON. Each event and each line of output becomes one JSON object.

use lictor_core::exec::coordinator::{CoordinatorEvent, Lines, NodeResult, Outcome, Skipped, Summary};
use lictor_core::time::Duration;
use serde_json::{Value, json};

/// Converts coordinator events to JSON objects. Each object has an `Event` field, which determines its other fields.
#[derive(Debug, Default)]
pub struct EventWriter {
    lines: Lines,
    /// The node result from the last `Reported` event. It is kept here until the next `Ended` event, whose JSON
    /// includes it.
    reported: Option<NodeResult>,
}

impl EventWriter {
    /// Converts an event into a sequence of JSON objects. Command output is held back until a full line is available.
    pub fn write(&mut self, event: &CoordinatorEvent) -> Vec<Value> {
        match event {
            CoordinatorEvent::Skipped(skipped) => {
                let mut object = skipped_json(skipped);
                object["Event"] = "skipped".into();
                vec![object]
            }
            CoordinatorEvent::Reported(result) => {
                self.reported = Some(result.clone());
                Vec::new()
            }
            CoordinatorEvent::Expected { nodes, certain } => {
                vec![json!({ "Event": "expected", "Nodes": nodes, "Certain": certain })]
            }
            CoordinatorEvent::Bound { node, datacenter } => {
                vec![json!({ "Event": "bound", "Node": node, "Datacenter": datacenter })]
            }
            CoordinatorEvent::Session(id) => vec![json!({ "Event": "session", "ID": id.to_string() })],
            CoordinatorEvent::JobWritten => vec![json!({ "Event": "job" })],
            CoordinatorEvent::Fired { event, nodes } => {
                vec![json!({ "Event": "fired", "ID": event.to_string(), "Nodes": nodes })]
            }
            CoordinatorEvent::Acknowledged(node) => vec![json!({ "Event": "acknowledged", "Node": node })],
            CoordinatorEvent::Heartbeat(node) => {
                let heartbeat = json!({ "Event": "heartbeat", "Node": node });
                self.unfinished_line(node).into_iter().chain([heartbeat]).collect()
            }
            CoordinatorEvent::Wrote { node, output } => {
                let mut objects = Vec::new();
                self.lines.push(node, output, |text| objects.push(line(node, text)));
                objects
            }
            CoordinatorEvent::Ended { node, code } => {
                let reported = self.reported.take();
                let mut ended = reported.as_ref().map_or_else(|| json!({ "Node": node, "Code": code }), result_json);
                ended["Event"] = "ended".into();
                self.unfinished_line(node).into_iter().chain([ended]).collect()
            }
            CoordinatorEvent::Stopped { node } => vec![json!({ "Event": "stopped", "Node": node })],
            CoordinatorEvent::Finished(summary) => {
                let lines = summary.unfinished.iter().filter_map(|node| self.unfinished_line(node));
                lines.collect::<Vec<_>>().into_iter().chain([finished(summary)]).collect()
            }
            CoordinatorEvent::Failed(why) => vec![json!({ "Event": "failed", "Error": why })],
            CoordinatorEvent::LeftBehind(why) => vec![json!({ "Event": "left behind", "Error": why })],
        }
    }

    /// Flushes a node's buffered partial line, if any, and returns it as an object.
    fn unfinished_line(&mut self, node: &str) -> Option<Value> {
        self.lines.finish(node).map(|text| line(node, &text))
    }
}

/// Returns the final object of the stream, which contains the job's outcome.
#[must_use]
pub fn outcome_json(outcome: Outcome) -> Value {
    json!({ "Event": "over", "Outcome": outcome_name(outcome) })
}

/// Returns the name of an outcome.
pub const fn outcome_name(outcome: Outcome) -> &'static str {
    match outcome {
        Outcome::Success => "success",
        Outcome::Unsuccessful => "unsuccessful",
        Outcome::Failed => "failed",
        Outcome::Interrupted => "interrupted",
    }
}

fn line(node: &str, text: &[u8]) -> Value {
    json!({ "Event": "line", "Node": node, "Text": String::from_utf8_lossy(text) })
}

fn finished(summary: &Summary) -> Value {
    let mut value = summary_json(summary);
    value["Event"] = "finished".into();
    value
}

/// Converts a job's summary to JSON.
pub fn summary_json(summary: &Summary) -> Value {
    json!({
        "Completed": summary.completed,
        "Acknowledged": summary.acknowledged,
        "Failed": summary.failed,
        "Unfinished": summary.unfinished,
        "Silent": summary.silent,
        "Disabled": summary.disabled,
        "NotStarted": summary.not_started,
        "Seconds": seconds(summary.took),
        "Succeeded": summary.succeeded(),
        "Results": summary.results.iter().map(result_json).collect::<Vec<_>>(),
        "Skipped": summary.skipped.iter().map(skipped_json).collect::<Vec<_>>(),
    })
}

fn result_json(result: &NodeResult) -> Value {
    json!({
        "Node": result.node,
        "Status": result.status.name(),
        "Code": result.code,
        "Seconds": result.took.map(seconds),
        "Reason": result.reason,
    })
}

fn skipped_json(skipped: &Skipped) -> Value {
    json!({ "Node": skipped.node, "Reason": skipped.reason.name(), "Detail": skipped.detail() })
}

fn seconds(time: Duration) -> f64 {
    (time.as_millis() as f64) / 1000.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ended_has_the_details_that_the_agent_reported() {
        let mut result = NodeResult::new("a", lictor_core::exec::coordinator::NodeStatus::TimedOut);
        (result.code, result.took, result.reason) = (Some(124), Some(Duration::from_millis(1500)), "slow".to_owned());
        let mut writer = EventWriter::default();
        assert!(writer.write(&CoordinatorEvent::Reported(result)).is_empty());
        assert_eq!(
            writer.write(&CoordinatorEvent::Ended { node: "a".into(), code: 124 }),
            [
                json!({ "Event": "ended", "Node": "a", "Code": 124, "Status": "timed out", "Seconds": 1.5, "Reason": "slow" })
            ]
        );
    }

    #[test]
    fn output_is_split_into_lines() {
        let mut writer = EventWriter::default();
        let wrote = |output: &'static str| CoordinatorEvent::Wrote { node: "a".into(), output: output.into() };
        assert_eq!(writer.write(&wrote("on")), Vec::<Value>::new());
        assert_eq!(
            writer.write(&wrote("e\ntwo\nth")),
            [
                json!({ "Event": "line", "Node": "a", "Text": "one" }),
                json!({ "Event": "line", "Node": "a", "Text": "two" }),
            ]
        );
        let ended = writer.write(&CoordinatorEvent::Ended { node: "a".into(), code: 3 });
        assert_eq!(
            ended,
            [
                json!({ "Event": "line", "Node": "a", "Text": "th" }),
                json!({ "Event": "ended", "Node": "a", "Code": 3 }),
            ]
        );
        writer.write(&wrote("unfinished"));
        let summary = Summary { unfinished: vec!["a".into()], ..Summary::default() };
        let finished = writer.write(&CoordinatorEvent::Finished(summary));
        assert_eq!((finished.len(), finished[0]["Text"].as_str()), (2, Some("unfinished")));
        assert_eq!(finished[1]["Unfinished"], json!(["a"]));
    }
}
