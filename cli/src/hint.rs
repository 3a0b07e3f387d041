//! Hints: lines on standard error that tell a person the cause of a result and the next step.

use std::fmt::Display;
use std::io::{self, IsTerminal as _};

use crate::line::one_line;

/// The hint for an empty list that access control may have filtered.
pub(crate) const HIDDEN_BY_ACLS: &str = "If ACLs are enabled, the list contains only what your token may read.";

/// Returns whether [`hint`] prints anything. Use it to skip a request that only a hint needs.
pub(crate) fn is_shown() -> bool {
    io::stderr().is_terminal()
}

/// Prints a hint if standard error is a terminal. Scripts see the same output as with Consul.
pub(crate) fn hint(text: impl Display) {
    if is_shown() {
        always(text);
    }
}

/// Prints a hint even if standard error is redirected. Use it where no script depends on an empty standard error.
pub(crate) fn always(text: impl Display) {
    complain!("Hint: {}", one_line(&text.to_string()));
}
