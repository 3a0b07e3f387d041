//! Keeps mistyped join entries out of the log.
//!
//! An entry such as `provider: aws, secret_access_key: ...` counts as a host name, and each failed join would print it.
//! Earlier releases started with such entries, so they are no error.

use lictor_core::discovery::{command_of, is_cloud_entry};

use crate::settings::PartialConfig;

const PLACEHOLDER_START: &str = "<entry ";

/// Replaces each mistyped join entry with a placeholder, and returns a warning for each. Templates must not have been
/// expanded yet.
///
/// Dropping the entry could empty its list. The agent would then start despite `start_join`, and ignore `retry_max`.
pub(super) fn redact(config: &mut PartialConfig) -> Vec<String> {
    let settings = [
        ("retry_join", &mut config.retry_join),
        ("retry_join_wan", &mut config.retry_join_wan),
        ("start_join", &mut config.start_join),
        ("start_join_wan", &mut config.start_join_wan),
    ];
    let mut warnings = Vec::new();
    for (setting, entries) in settings {
        for (position, entry) in (1_usize..).zip(entries.iter_mut().flatten()) {
            if !is_mistyped(entry) {
                continue;
            }
            // The placeholder is no valid host name, so a join fails on it without a DNS query.
            *entry = format!("{PLACEHOLDER_START}{position} of {setting}>").as_str().into();
            warnings.push(format!(
                "entry {position} of {setting} cannot be joined, because it contains white space: write one address \
                 per entry, or check the syntax of provider= and exec="
            ));
        }
    }
    warnings
}

/// Returns whether [`redact`] has written an entry.
pub(super) fn is_placeholder(entry: &str) -> bool {
    entry.starts_with(PLACEHOLDER_START)
}

/// Returns whether an entry has several words, but is neither a template, a cloud entry nor a command.
fn is_mistyped(entry: &str) -> bool {
    let may_have_words = entry.contains("{{") || is_cloud_entry(entry) || command_of(entry).is_some();
    entry.trim().contains(char::is_whitespace) && !may_have_words
}
