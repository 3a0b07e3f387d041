//! The breadth-first search over all orderings of steps.
#![expect(clippy::disallowed_types, reason = "the order of this set is never asked for")]

use std::collections::HashSet;

use super::world::{Atlas, Step, World};

/// A visited state and how it was reached.
struct Seen {
    world: World,
    /// The index of the predecessor state, and the step that was taken from there.
    before: Option<(u32, Step)>,
    depth: u32,
}

/// The result of a search.
pub(crate) struct SearchResult {
    /// The number of states that were seen.
    pub(crate) states: usize,
    /// The depth of the exhaustive search. All states up to this depth were visited.
    pub(crate) depth: u32,
    /// The shortest sequence of steps that violates an invariant, followed by a description of the violation.
    pub(crate) violation: Option<Vec<String>>,
}

/// Visits the states reachable from `start` in breadth-first order, until an invariant is violated or `most` states
/// have been seen.
pub(crate) fn search(atlas: &mut Atlas, start: World, most: usize) -> SearchResult {
    let mut seen = vec![Seen { world: start, before: None, depth: 0 }];
    let mut known = HashSet::from([start]);
    let mut at = 0;
    while at < seen.len() && seen.len() < most {
        let Seen { world, depth, .. } = seen[at];
        for step in atlas.steps(&world) {
            match atlas.take(&world, step) {
                Ok(next) => {
                    if known.insert(next) {
                        let before = Some((u32::try_from(at).unwrap(), step));
                        seen.push(Seen { world: next, before, depth: depth + 1 });
                    }
                }
                Err(broken) => {
                    let mut lines = vec![broken, atlas.describe(step)];
                    let mut before = seen[at].before;
                    while let Some((state, step)) = before {
                        lines.push(atlas.describe(step));
                        before = seen[state as usize].before;
                    }
                    lines.reverse();
                    return SearchResult { states: seen.len(), depth, violation: Some(lines) };
                }
            }
        }
        at += 1;
    }
    // The search is exhaustive up to the depth of the first unexpanded state. Deeper levels may be incomplete.
    SearchResult { states: seen.len(), depth: seen.get(at).map_or(u32::MAX, |next| next.depth), violation: None }
}
