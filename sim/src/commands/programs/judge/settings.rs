//! The checks that the user has requested.

use std::time::Duration;

use regex::Regex;

use super::rule::RuleName;

#[derive(Clone, Debug, Default)]
pub(in crate::programs) struct Settings {
    pub(in crate::programs) acts: Option<Regex>,
    /// Whether `--acts` or `--acts-if` is given.
    pub(in crate::programs) has_acts: bool,
    pub(in crate::programs) view_line: Option<Regex>,
    /// Whether `--view` or `--view-line` is given.
    pub(in crate::programs) has_view: bool,
    pub(in crate::programs) is_view_healthy: bool,
    pub(in crate::programs) has_ready: bool,
    pub(in crate::programs) is_job: bool,
    /// The prefix of the keys that count as locks.
    pub(in crate::programs) lock: String,
    pub(in crate::programs) fenced: Vec<String>,
    pub(in crate::programs) never_decreases: Vec<String>,
    pub(in crate::programs) patience: Duration,
    pub(in crate::programs) skipped: Vec<RuleName>,
    /// The accepted violations, each with the name of a fault.
    pub(in crate::programs) allowed: Vec<(RuleName, String)>,
}

impl Settings {
    /// Says that no copy has acted, in terms of the option that the user gave.
    pub(super) const fn never_acted(&self) -> &'static str {
        if self.acts.is_some() { "no line of output matched --acts" } else { "the --acts-if command did not succeed" }
    }
}
