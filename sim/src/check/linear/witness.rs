//! Explains a non-linearizable history by finding a *witness*: a minimal subset of the operations that has no valid
//! order.
//!
//! Simply removing operations and searching again would prove nothing, because a read cannot be explained once its
//! write is removed. Each write outside the subset is therefore kept as a *vague* write: it takes effect within its
//! time span or not at all, and its value is never read. If there is still no valid order, the subset is contradictory
//! regardless of the other operations.

use std::collections::BTreeSet;

use bytes::Bytes;
use lictor_core::id::Index;
use lictor_core::time::Instant;

use super::{Act, OUTSIDE, Observed, Search, Step, Stuck, Witness};
use crate::world::event_log::name;
use crate::world::kernel::history::{Op, OpId, describe, describe_outcome};

/// Builds the evidence for a linearizability violation: a small set of operations on `key` that have no valid order.
/// `stuck` is the operation that the search could not linearize.
pub(super) fn explain(history: &[Op], key: &Bytes, observed: &Observed, steps: &[Step], stuck: OpId) -> Witness {
    // The search never considered operations that started after `stuck` ended.
    let at = steps.iter().find(|step| step.op == stuck).map_or(Instant::NEVER, |step| step.end);
    let steps: Vec<Step> = steps.iter().filter(|step| step.start <= at).copied().collect();
    let part = smallest_part(observed, &steps);
    let mut operations: Vec<&Step> = steps.iter().filter(|step| part.contains(&step.op)).collect();
    operations.sort_by_key(|step| (step.op == stuck, step.end, step.op));
    let mut what = format!(
        "linearizability: these {} operations on key {:?} have no valid sequential order, regardless of the other \
         operations",
        operations.len(),
        String::from_utf8_lossy(key)
    );
    for Step { op: id, .. } in &operations {
        let Op { client, host, invoked, request, end, .. } = &history[*id];
        let end = match end {
            Some((at, outcome)) => format!("{at}: {}", describe_outcome(outcome)),
            None => "no answer".to_owned(),
        };
        let read =
            observed.get(id).map(|(created, modified)| format!("; read as created={created} modified={modified}"));
        let (host, request, read) = (name(*host), describe(request), read.unwrap_or_default());
        what += &format!("\n    #{id} client {client} at {host}, {invoked} {request} -> {end}{read}");
    }
    Witness { what, operations: operations.iter().map(|step| step.op).collect() }
}

/// Returns a set of operations that contradict each other. The set is minimal: removing any one operation resolves the
/// contradiction.
fn smallest_part(observed: &Observed, steps: &[Step]) -> BTreeSet<OpId> {
    // Prefer the subset with the earliest operations, because a write is more informative than the reads of its value.
    let mut part: Vec<OpId> = steps.iter().rev().map(|step| step.op).filter(|op| *op != OUTSIDE).collect();
    let mut size = part.len();
    while size > 1 {
        size = size.div_ceil(2);
        let mut from = 0;
        while from < part.len() {
            let rest = [&part[..from], &part[part.len().min(from + size)..]].concat();
            if contradicts(observed, steps, &rest.iter().copied().collect()) {
                part = rest;
            } else {
                from += size;
            }
        }
    }
    part.into_iter().collect()
}

/// Returns whether the operations in `part` are enough to prove that the history is not linearizable, whatever the
/// other operations did.
pub(super) fn contradicts(observed: &Observed, steps: &[Step], part: &BTreeSet<OpId>) -> bool {
    let left_out: BTreeSet<OpId> = steps.iter().map(|step| step.op).filter(|op| !part.contains(op)).collect();
    let (unknown, known): (Observed, Observed) = observed.iter().partition(|(op, _)| left_out.contains(op));
    let unknown_indexes: BTreeSet<Index> = unknown.values().map(|(_, modified)| *modified).collect();
    let weaken = |step: &Step| {
        // An operation that refers to an omitted value is omitted as well.
        let is_kept = part.contains(&step.op)
            && match step.act {
                Act::Replace => true,
                Act::Read(writer) => writer.is_none_or(|writer| !left_out.contains(&writer)),
                Act::Put { expected } | Act::Delete { expected } => {
                    expected.is_none_or(|index| !unknown_indexes.contains(&index))
                }
            };
        match step.act {
            _ if is_kept || step.op == OUTSIDE => Some(*step),
            Act::Read(_) => None,
            _ if step.done == Some(false) => None,
            // The put's value may be read within the subset, so drop only its condition.
            Act::Put { .. } if part.contains(&step.op) => Some(Step { act: Act::Put { expected: None }, ..*step }),
            _ => Some(Step { is_vague: true, ..*step }),
        }
    };
    let steps: Vec<Step> = steps.iter().filter_map(weaken).collect();
    matches!(Search::new(&known, &steps).run(), Err(Stuck::At(_)))
}
