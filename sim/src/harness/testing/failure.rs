//! The report of a failed test.

use std::fmt;

use crate::traffic::guest::GuestFault;
use crate::world::kernel::plan::Plan;
use crate::world::violation::Violation;

/// The report of a failed [`Test`](super::Test), with the seed, the shrunk plan and the events that led to the failure.
#[derive(Clone)]
#[non_exhaustive]
pub struct TestFailure {
    /// The lowest seed that failed.
    pub seed: u64,
    /// The smallest known plan that fails in the same way. The seed of this plan may differ from the `seed` field.
    pub plan: Plan,
    /// The violation in the run of [`plan`](Self::plan).
    pub violation: Violation,
    /// The events that led to the violation.
    pub story: String,
}

impl TestFailure {
    /// Returns the plan as JSON, for [`Test::replay`](super::Test::replay).
    #[must_use]
    pub fn plan_json(&self) -> String {
        self.plan.to_json()
    }
}

impl fmt::Display for TestFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "seed {} failed: {}\n", self.seed, self.violation)?;
        writeln!(f, "plan: {}", self.plan.size())?;
        let of_cluster = self.plan.faults.iter().map(|fault| (fault.at_ms, fault.to_string()));
        let of_guests = GuestFault::of(&self.plan).unwrap_or_default();
        let mut faults: Vec<_> =
            of_cluster.chain(of_guests.iter().map(|fault| (fault.at_ms, fault.to_string()))).collect();
        faults.sort();
        for (at_ms, fault) in faults {
            writeln!(f, "{:>5}.{:03}  {fault}", at_ms / 1_000, at_ms % 1_000)?;
        }
        write!(f, "\n{}", self.story)
    }
}

/// Formats like `Display`, so that `unwrap` prints a readable report.
impl fmt::Debug for TestFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for TestFailure {}
