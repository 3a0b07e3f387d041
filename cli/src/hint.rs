//! Prints hints on standard error. A hint explains a result to the user and suggests a next step.

use std::fmt::Display;
use std::io::{self, IsTerminal as _};

use crate::line::one_line;

/// The hint for an empty list. It explains that access control may have hidden the entries.
pub(crate) const HIDDEN_BY_ACLS: &str = "If ACLs are enabled, the list contains only what your token may read.";

/// Returns whether [`hint`] prints anything. If not, callers can skip any request that is needed only for a hint.
pub(crate) fn is_shown() -> bool {
    io::stderr().is_terminal()
}

/// Prints a hint only if standard error is a terminal, so that scripts see the same output as with Consul.
pub(crate) fn hint(text: impl Display) {
    if is_shown() {
        always(text);
    }
}

/// Prints a hint even if standard error is redirected. Do not use this function where a script may expect standard
/// error to be empty.
pub(crate) fn always(text: impl Display) {
    complain!("Hint: {}", one_line(&text.to_string()));
}
