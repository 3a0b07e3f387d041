//! Counts how often each rule was checked and exempted in the current run.
//!
//! A rule that is usually exempted proves little, however many seeds pass. The counts are thread-local, because every
//! run has its own thread and many checks cannot reach the `World`.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

/// The number of buckets in `COUNTS`.
const BUCKETS: usize = 256;

thread_local! {
    static EXEMPTIONS: Cell<u64> = const { Cell::new(0) };
    /// A hash table with a trivial hash function. Raft's rules are checked after every step, so lookups must be cheap.
    static COUNTS: RefCell<[Vec<(String, RuleCount)>; BUCKETS]> = const { RefCell::new([const { Vec::new() }; BUCKETS]) };
}

/// The counters of one rule.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RuleCount {
    /// The number of times that the rule was checked without an exemption.
    pub checked: u64,
    /// The number of times that a fault or a restore excused a call from the rule.
    pub exempted: u64,
}

/// Counts a check of `rule`. [`require!`](crate::require) does this by itself.
pub(crate) fn checked(rule: &str) {
    update(rule, |count| count.checked += 1);
}

/// Returns `is_exempt`, and counts an exemption from `rule` if it is true. Call it for every check that a fault, a
/// restart or a version prevents, once the event is known to concern the rule.
pub(crate) fn exempts(rule: &str, is_exempt: bool) -> bool {
    if is_exempt {
        update(rule, |count| count.exempted += 1);
        EXEMPTIONS.set(exemptions() + 1);
    }
    is_exempt
}

/// Returns the number of exemptions on this thread so far.
#[must_use]
pub fn exemptions() -> u64 {
    EXEMPTIONS.get()
}

fn update(rule: &str, change: impl FnOnce(&mut RuleCount)) {
    let Some(last) = rule.as_bytes().last() else { return };
    COUNTS.with_borrow_mut(|buckets| {
        let bucket = &mut buckets[(rule.len() * 31 + usize::from(*last)) % BUCKETS];
        let at = bucket.iter().position(|(name, _)| name == rule).unwrap_or_else(|| {
            bucket.push((rule.to_owned(), RuleCount::default()));
            bucket.len() - 1
        });
        change(&mut bucket[at].1);
    });
}

/// Returns this thread's counts and resets them.
pub(crate) fn take() -> BTreeMap<String, RuleCount> {
    COUNTS.with_borrow_mut(|buckets| buckets.iter_mut().flat_map(std::mem::take).collect())
}

/// The rule in a [`require!`](crate::require).
#[derive(Debug)]
pub struct Rule<'a, T>(pub &'a T);

impl Rule<'_, &str> {
    /// Counts a check of the rule.
    pub fn count(&self) {
        checked(self.0);
    }
}

/// The fallback for [`Rule::count`], because `require!` accepts any rule that converts to a `String`.
pub trait Uncounted {
    /// Does nothing.
    fn count(&self) {}
}

impl<T> Uncounted for Rule<'_, T> {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checks_and_exemptions_are_counted_by_rule() -> Result<(), String> {
        checked("a/x");
        crate::require!(exempts("b/x", true), "b/x", [], "not exempt");
        crate::require!(!exempts("b/x", false), "b/x", [], "exempt");
        let counts: Vec<_> = take().into_values().map(|count| (count.checked, count.exempted)).collect();
        assert_eq!(counts, [(1, 0), (1, 1)]);
        assert!(take().is_empty());
        Ok(())
    }
}
