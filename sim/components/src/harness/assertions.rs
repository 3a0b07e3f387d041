//! Assertions that return an error, so that callers can add context. The macros are in scope in the whole crate.

use std::fmt::Debug;

/// The result of a test or an assertion.
pub(crate) type CheckOutcome = Result<(), String>;

/// Builds an error from a rule's name and a format string.
macro_rules! violation {
    ($rule:expr, $($text:tt)+) => {
        format!("{}: {}", $rule, format_args!($($text)+))
    };
}

/// Returns a `violation!` from the enclosing function unless the condition holds.
macro_rules! require {
    ($holds:expr, $($violation:tt)+) => {
        if std::ops::Not::not($holds) {
            return Err(violation!($($violation)+));
        }
    };
}

/// Returns a `violation!` from the enclosing function unless two values are equal. The format string names the value.
macro_rules! same {
    ($rule:expr, $actual:expr, $expected:expr, $($what:tt)+) => {
        match (&$actual, &$expected) {
            (actual, expected) if actual == expected => {}
            (actual, expected) => return Err($crate::harness::mismatch($rule, &format!($($what)+), actual, expected)),
        }
    };
}

/// Marks a case that some seed must generate. `lictor-sim swarm --all-exercised` reports the missing cases.
macro_rules! exercised {
    ($case:literal) => {
        lictor_base::reached!(concat!("component test ", $case))
    };
}

/// Builds the error for two values that differ.
pub(crate) fn mismatch(rule: &str, what: &str, actual: &dyn Debug, expected: &dyn Debug) -> String {
    violation!(rule, "{what}: got {}, expected {}", brief(actual), brief(expected))
}

/// Formats the beginning of a value that may be very large.
pub(crate) fn brief(value: &dyn Debug) -> String {
    format!("{value:?}").chars().take(2_000).collect()
}
