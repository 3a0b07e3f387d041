//! Builds the human-readable summary of a job, and hints about what to do next.

use lictor_core::exec::coordinator::SkipReason;

use super::record::{Record, describe, grouped};

/// The maximum number of node names in a hint.
const HINT_NODES: usize = 20;

/// Returns the number of nodes that succeeded, failed or were skipped, followed by the names of the failed and skipped
/// nodes, and of the targets that an aborted job did not reach.
pub(super) fn of_job(record: &Record) -> Vec<String> {
    let (succeeded, failed, skipped) = (record.succeeded(), record.failures().count(), record.skipped.len());
    let mut lines = vec![format!("{succeeded} succeeded, {failed} failed, {skipped} skipped")];
    lines.extend(by_reason("failed", record.failures().map(|result| (describe(result), result.node.as_str()))));
    lines.extend(skipped_nodes(record));
    if record.took.is_none() {
        let open = record.targets.iter().flatten().filter(|node| !record.results.contains_key(*node));
        lines.extend(by_reason("pending", open.map(|node| ("the job ended early".to_owned(), node.as_str()))));
    }
    lines
}

/// Returns the counts of a dry run, followed by the names of the skipped nodes.
pub(super) fn of_dry_run(record: &Record) -> Vec<String> {
    let (targets, skipped) = (record.targets.as_ref().map_or(0, Vec::len), record.skipped.len());
    let mut lines = vec![format!("Dry run: {targets} node(s) would run the command, {skipped} skipped")];
    lines.extend(skipped_nodes(record));
    lines
}

/// Returns one line for each reason why nodes were skipped.
pub(super) fn skipped_nodes(record: &Record) -> Vec<String> {
    by_reason("skipped", record.skipped.iter().map(|skipped| (skipped.detail(), skipped.node.as_str())))
}

fn by_reason<'a>(label: &str, nodes: impl Iterator<Item = (String, &'a str)>) -> Vec<String> {
    grouped(nodes).into_iter().map(|(reason, nodes)| format!("  {label:<7}  {}: {reason}", nodes.join(", "))).collect()
}

/// Returns the hints to show the user after a job has finished or has matched no nodes. `service` is the value of the
/// `-service` option.
pub(super) fn hints(record: &Record, service: &str) -> Vec<String> {
    let has_no_target = record.results.is_empty() && record.targets.as_ref().is_none_or(Vec::is_empty);
    let is_disabled = record.skipped.iter().any(|skipped| skipped.reason == SkipReason::Disabled);
    // A pattern without special characters was probably meant as a name.
    let is_name = !service.is_empty() && service.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c));
    let hints = [
        (
            has_no_target && is_disabled,
            "no agent has remote execution enabled. Set disable_remote_exec = false in the agents' configuration and \
             reload or restart them.",
        ),
        (
            has_no_target && record.skipped.is_empty(),
            "no node matches. 'lictor members' and 'lictor catalog services' list the nodes and services that the \
             token may read.",
        ),
        (
            is_name || (has_no_target && !service.is_empty()),
            "-service is a regular expression that matches any part of a service ID. To match a service's name \
             exactly, use -service-name.",
        ),
    ];
    let applicable = hints.into_iter().filter(|(applies, _)| *applies).map(|(_, hint)| hint.to_owned());
    applicable.chain(retry_hint(record)).collect()
}

/// Returns a hint on how to retry the job. The hint contains a `-node` option that selects the nodes where the command
/// has not succeeded yet.
fn retry_hint(record: &Record) -> Option<String> {
    let not_started = record.skipped.iter().filter(|skipped| {
        matches!(skipped.reason, SkipReason::RolloutStopped | SkipReason::TooManyUnhealthy | SkipReason::LastHealthy)
    });
    let nodes: Vec<&String> =
        record.failures().map(|result| &result.node).chain(not_started.map(|skipped| &skipped.node)).collect();
    // Allow only shell-safe names: users paste the hint into a shell, and node names are untrusted.
    let is_plain = |node: &&String| node.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    if record.succeeded() == 0 || !(1..=HINT_NODES).contains(&nodes.len()) || !nodes.iter().all(is_plain) {
        return None;
    }
    let names: Vec<String> = nodes.iter().map(|node| node.replace('.', "\\.")).collect();
    Some(format!("to run the command on the remaining nodes only, add -node='^({})$'", names.join("|")))
}

#[cfg(test)]
mod tests {
    use lictor_core::exec::coordinator::Skipped;

    use super::*;

    #[test]
    fn failed_and_skipped_nodes_are_named() {
        let mut record = Record::of(&[("a", "", 0), ("b.x", "", 3), ("c", "", 3)]);
        record.skipped.push(Skipped::new("d", SkipReason::RolloutStopped));
        let skipped = format!("  skipped  d: {}", SkipReason::RolloutStopped);
        assert_eq!(of_job(&record), ["1 succeeded, 2 failed, 1 skipped", "  failed   b.x, c: exit code 3", &skipped]);
        assert!(hints(&record, "")[0].ends_with(r"add -node='^(b\.x|c|d)$'"));
    }

    #[test]
    fn retry_hint_never_contains_shell_syntax() {
        assert_eq!(retry_hint(&Record::of(&[("a", "", 0), ("b'; reboot; '", "", 1)])), None);
    }

    #[test]
    fn hints_explain_a_job_without_targets() {
        let mut record = Record::default();
        assert!(matches!(&hints(&record, "")[..], [hint] if hint.starts_with("no node matches")));
        assert!(hints(&record, "^web$")[1].contains("-service-name"));
        record.skipped.push(Skipped::new("a", SkipReason::Disabled));
        assert!(matches!(&hints(&record, "")[..], [hint] if hint.contains("disable_remote_exec = false")));
    }

    #[test]
    fn aborted_job_names_the_targets_without_a_result() {
        let mut record = Record::of(&[("a", "", 0)]);
        record.targets = Some(["a", "b", "c"].map(str::to_owned).to_vec());
        assert_eq!(of_job(&record)[1..], ["  pending  b, c: the job ended early"]);
    }
}
