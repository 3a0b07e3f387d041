//! The output formats that are printed once, after the job has ended: `-group`, `-format=json` and `-dry-run`.

use std::io::Write as _;
use std::time::Duration;

use lictor_core::exec::coordinator::{NodeResult, Outcome, Skipped};
use lictor_http::exec::outcome_json;
use serde_json::{Value, json};

use super::record::{Record, describe, grouped};
use crate::line::one_line;

/// Formats the names of the target nodes, one per line.
pub(super) fn targets(record: &Record) -> Vec<u8> {
    record.targets.iter().flatten().flat_map(|node| format!("{}\n", one_line(node)).into_bytes()).collect()
}

/// Groups the nodes that have the same result and output. Formats each group as its node names, followed by the shared
/// result and output.
pub(super) fn groups(record: &Record) -> Vec<u8> {
    let keyed = record.results.values().map(|result| {
        let output = record.output(&result.node);
        // Truncated outputs may differ in the part that was dropped.
        let truncated_node = output.is_truncated.then_some(&result.node);
        ((describe(result), &output.bytes, truncated_node), result)
    });
    let mut out = Vec::new();
    for ((description, output, truncated_node), results) in grouped(keyed) {
        let nodes: Vec<&str> = results.iter().map(|result| result.node.as_str()).collect();
        let longest = results.iter().filter_map(|result| result.took).max();
        let took = longest.map_or_default(|took| format!(" ({:.1}s)", took.as_secs_f64()));
        let _ = writeln!(out, "==> {}{took}", one_line(&format!("{}: {description}", nodes.join(", "))));
        for line in output.split_inclusive(|byte| *byte == b'\n') {
            out.extend_from_slice(b"    ");
            out.extend_from_slice(line.strip_suffix(b"\n").unwrap_or(line));
            out.push(b'\n');
        }
        if truncated_node.is_some() {
            out.extend_from_slice(b"    [lictor: the output is truncated; omit -group to see all of it]\n");
        }
    }
    out
}

/// Returns the JSON document of a job.
pub(super) fn document(record: &Record, outcome: Outcome) -> Value {
    let seconds = |took: Duration| took.as_millis() as f64 / 1000.0;
    let result = |result: &NodeResult| {
        let output = record.output(&result.node);
        json!({
            "Node": result.node,
            "Status": result.status.name(),
            "Code": result.code,
            "Seconds": result.took.map(seconds),
            "Reason": result.reason,
            "Output": String::from_utf8_lossy(&output.bytes),
            "Truncated": output.is_truncated,
        })
    };
    let skipped = |it: &Skipped| json!({ "Node": it.node, "Reason": it.reason.name(), "Detail": it.detail() });
    json!({
        "ID": record.id.map(|id| id.to_string()),
        "Outcome": outcome_json(outcome)["Outcome"],
        "Error": record.error,
        "Seconds": record.took.map(seconds),
        "Targets": record.targets,
        "Succeeded": record.succeeded(),
        "Failed": record.failures().count(),
        "Results": record.results.values().map(result).collect::<Vec<_>>(),
        "Skipped": record.skipped.iter().map(skipped).collect::<Vec<_>>(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(record: &Record) -> String {
        String::from_utf8(groups(record)).unwrap()
    }

    #[test]
    fn nodes_are_grouped_by_output_and_result() {
        let record = Record::of(&[("a", "x\ny\n", 0), ("b", "x\ny\n", 3), ("c", "x\ny\n", 0), ("d", "z", 0)]);
        let expected = "==> a, c: succeeded\n    x\n    y\n==> b: exit code 3\n    x\n    y\n==> d: succeeded\n    z\n";
        assert_eq!(text(&record), expected);
    }

    #[test]
    fn truncated_outputs_are_marked_and_not_grouped() {
        let long = "x".repeat((4 << 20) + 1);
        let record = Record::of(&[("a", &long, 0), ("b", &long, 0)]);
        assert_eq!(text(&record).matches("the output is truncated").count(), 2);
        assert_eq!(document(&record, Outcome::Success)["Results"][1]["Truncated"], true);
    }

    #[test]
    fn interrupted_job_keeps_the_results_so_far() {
        let document = document(&Record::of(&[("a", "x", 0), ("b", "", 3)]), Outcome::Interrupted);
        assert_eq!((&document["Outcome"], &document["Failed"]), (&json!("interrupted"), &json!(1)));
        assert_eq!((&document["Results"][0]["Output"], &document["Results"][1]["Code"]), (&json!("x"), &json!(3)));
    }
}
