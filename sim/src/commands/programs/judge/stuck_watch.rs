//! The rule `stuck-watch`: a watch must reset its index if the cluster returns a lower index.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::facts::Facts;
use super::rule::{Event, Rule, RuleName, Verdict};
use crate::programs::exchange::{INDEX_JUMP, Kind};
use crate::programs::text::copy_name;

/// The number of chances that a watch gets to reset its index. Each response with an index lower than the requested one
/// uses up a chance.
const WARNINGS: u32 = 4;

/// How long the `stuck-watch` rule waits for the program to send its next blocking query.
const QUERY_WAIT: Duration = Duration::from_secs(15);

/// A watch that has received an artificially high index from the `index-backwards` fault.
#[derive(Debug)]
struct Watch {
    raised: u64,
    /// The number of responses whose index was below `raised`, counted since the watch received `raised`. The field
    /// `lower` holds the index of the latest such response.
    warnings: u32,
    lower: u64,
    last_answer: Duration,
}

/// The state of the `stuck-watch` rule. It tracks the watches that received an inflated index from the
/// `index-backwards` fault. The map is keyed by the copy of the program and the watched resource.
#[derive(Debug, Default)]
pub(super) struct StuckWatch(BTreeMap<(usize, u64), Watch>);

impl Rule for StuckWatch {
    fn observe(&mut self, facts: &Facts, event: Event<'_>, _: &mut BTreeSet<String>) -> Result<(), Verdict> {
        match event {
            Event::Started(copy) => self.0.retain(|(owner, _), _| *owner != copy),
            Event::Answer(request, answer, _) if request.kind == Kind::Watch => {
                let (id, Some(index)) = ((request.copy, request.resource), answer.index) else { return Ok(()) };
                if index >= INDEX_JUMP {
                    self.0.insert(id, Watch { raised: index, warnings: 0, lower: 0, last_answer: facts.now });
                } else if let Some(watch) = self.0.get_mut(&id).filter(|watch| request.index >= watch.raised) {
                    (watch.warnings, watch.lower, watch.last_answer) = (watch.warnings + 1, index, facts.now);
                }
            }
            Event::Request(request) if request.kind == Kind::Watch => {
                let id = (request.copy, request.resource);
                match self.0.get(&id) {
                    Some(watch) if request.index < watch.raised => drop(self.0.remove(&id)),
                    Some(watch) if watch.warnings >= WARNINGS => {
                        let (name, line, lower) = (copy_name(request.copy), &request.line, watch.lower);
                        let text = format!(
                            "{name} kept sending {line} after {WARNINGS} responses had shown that the index had gone back \
                             to {lower}, so it would miss changes"
                        );
                        return Err(RuleName::StuckWatch.violated(Some(request.copy), None, text));
                    }
                    _ => {}
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn is_settled(&self, facts: &Facts) -> bool {
        self.0.values().all(|watch| facts.now > watch.last_answer + QUERY_WAIT)
    }
}
