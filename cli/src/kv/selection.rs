//! The key or prefix argument of the `kv` subcommands that work with history. This module also has the errors and hints
//! that these subcommands share.

use std::fmt;

use lictor_client::endpoints::history;

use super::{CommandError, normalized, only_argument, only_key};
use crate::client::{Client, Error};
use crate::hint;
use crate::line::one_line;

/// One key, or all keys with a prefix.
#[derive(Debug)]
pub(super) struct Selection {
    pub(super) name: String,
    pub(super) is_prefix: bool,
}

impl Selection {
    /// Parses the argument of a read-only command. If `is_prefix` is set, a missing argument selects all keys.
    pub(super) fn to_read(args: Vec<String>, is_prefix: bool) -> Result<Self, CommandError> {
        let name = only_key(args)?;
        if name.is_empty() && !is_prefix {
            return Err(CommandError::error("Missing KEY argument"));
        }
        Ok(Self { name, is_prefix })
    }

    /// Parses the argument of a command that changes data. Rejects a prefix that is empty or not normalized, such as
    /// `a//b`. Such a prefix may come from an empty shell variable, and would select more keys than intended.
    pub(super) fn to_change(args: Vec<String>, is_prefix: bool) -> Result<Self, CommandError> {
        if is_prefix && args.iter().all(String::is_empty) {
            return Err(CommandError::error("Missing PREFIX argument. To select all keys, use /"));
        }
        let given = only_argument(args.clone())?;
        if is_prefix && normalized(&given) != given {
            return Err(CommandError::error(format!(
                "The prefix {given:?} contains an empty, \".\" or \"..\" path segment. If you meant {:?}, \
                 specify that prefix instead",
                normalized(&given)
            )));
        }
        Self::to_read(args, is_prefix)
    }

    /// Returns the history endpoints for these keys.
    pub(super) fn history<'a>(&'a self, api: &'a lictor_client::Client) -> history::Selection<'a> {
        if self.is_prefix { api.history().tree(&self.name) } else { api.history().key(&self.name) }
    }

    /// Returns a function that formats the error of a failed request. `what` is the start of the message, such as "Did
    /// not roll back".
    pub(super) fn failure<'a>(&'a self, what: &'a str) -> impl Fn(Error) -> CommandError + 'a {
        move |error| {
            let next_step = match &error {
                Error::Status { status, .. } if status.as_u16() == 409 => {
                    "\nTo enable history, run \"lictor kv history -enable PREFIX\". Only later changes are recorded.\n\
                     To list the prefixes with history, run \"lictor kv history -list\"."
                }
                Error::Status { status, .. } if status.as_u16() == 410 => {
                    "\nTo list the retained versions, run \"lictor kv history\" for the same keys."
                }
                _ => "",
            };
            CommandError::error(format!("{what} {self}: {error}{next_step}"))
        }
    }

    /// Returns `true` if the selected keys have no recorded versions. The result is used only to print a hint. If hints
    /// are disabled, returns `false` without querying the agent.
    pub(super) fn lacks_versions(&self, client: &Client) -> bool {
        hint::is_shown()
            && client.call(|api| self.history(api).versions(Some(1))).is_ok_and(|history| history.versions.is_empty())
    }

    /// Checks whether there is anything to purge. If there is not, returns a message that tells the user why. This
    /// keeps the command from falsely reporting that it has removed a value.
    pub(super) fn why_nothing_to_purge(&self, client: &Client) -> Result<Option<&'static str>, Error> {
        Ok(match client.call(|api| self.history(api).versions(Some(1))) {
            Ok(history) if !history.versions.is_empty() => None,
            Ok(_) if self.is_prefix => Some("The history contains no changes to keys with this prefix."),
            Ok(_) => Some("The key has no versions. To select the keys with this prefix, use -recurse."),
            // History is not enabled for this selection. If the selection is a prefix, a longer prefix under it may
            // still have history.
            Err(Error::Status { status, .. }) if status.as_u16() == 409 => {
                (!self.is_prefix).then_some("History is not enabled for the key.")
            }
            Err(error) => return Err(error),
        })
    }

    /// Prints a hint that the selection has no versions.
    pub(super) fn hint_no_versions(&self) {
        if self.is_prefix {
            hint::hint(format_args!("The history of {self} contains no changes to keys that your token can read."));
        } else {
            hint::hint(format_args!("The {self} has no versions. To select the keys with this prefix, use -recurse."));
        }
    }
}

/// Formats the selection for messages, such as `prefix "app/"`.
impl fmt::Display for Selection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.is_prefix { "prefix" } else { "key" };
        write!(f, "{kind} \"{}\"", one_line(&self.name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_variable_does_not_widen_a_change() {
        let prefix = |args: &[&str]| Selection::to_change(args.iter().map(ToString::to_string).collect(), true);
        assert_eq!(prefix(&["/"]).unwrap().name, "");
        assert_eq!(prefix(&["/app/"]).unwrap().name, "app/");
        for args in [&[][..], &[""], &["app//"], &["app/../"]] {
            assert!(prefix(args).is_err(), "{args:?}");
        }
    }
}
