//! Runs several cases in one test, so that they share a fixture that is expensive to start, such as a browser.

use std::env;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// A case's name and function. `F` is the type of the fixture.
pub type Case<F> = (&'static str, fn(&F));

/// Calls each of the listed functions with a reference to the fixture. See [`run`](crate::cases::run).
#[macro_export]
macro_rules! run_cases {
    ($fixture:expr, [$($case:ident),+ $(,)?]) => {
        $crate::cases::run($fixture, &[$((stringify!($case), $case)),+])
    };
}

/// Runs the cases in order, also after a failure. A case must not depend on what another case has done. If the variable
/// `LICTOR_CASE` is set, only the cases whose names contain its value run.
///
/// # Panics
/// Panics with the names of the cases that failed, or if `LICTOR_CASE` selects no case.
pub fn run<F>(fixture: &F, cases: &[Case<F>]) {
    let wanted = env::var("LICTOR_CASE").unwrap_or_default();
    let selected: Vec<_> = cases.iter().filter(|(name, _)| name.contains(&wanted)).collect();
    assert!(!selected.is_empty(), "no case matches LICTOR_CASE={wanted}");

    let mut failed = Vec::new();
    for (name, case) in selected {
        println!("case {name}");
        if catch_unwind(AssertUnwindSafe(|| case(fixture))).is_err() {
            failed.push(*name);
        }
    }
    assert!(failed.is_empty(), "these cases failed: {failed:#?}");
}
