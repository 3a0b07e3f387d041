//! Assertion helpers that compare actual values with a model's values. A mismatch is reported as a violation.

use std::fmt::{Debug, Display};

use crate::check::CheckOutcome;
use crate::violation::Violation;

/// Checks that `actual` equals `expected`. `subject` names the compared value in the report.
pub(super) fn same<T: PartialEq + Debug>(rule: &str, subject: impl Display, actual: &T, expected: &T) -> CheckOutcome {
    holds(rule, actual == expected, format_args!("{subject}: found {actual:?}, but expected {expected:?}"))
}

/// Checks a condition, and reports `problem` if the condition is false.
pub(super) fn holds(rule: &str, condition: bool, problem: impl Display) -> CheckOutcome {
    if condition { Ok(()) } else { Err(Violation::new(rule, problem.to_string()).into()) }
}
