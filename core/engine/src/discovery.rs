//! Discovery of join addresses by running a command. An `exec=COMMAND` entry in `retry_join` expands to the addresses
//! that the command prints.
//!
//! The agent asks its driver to run the command with [`Output::Discover`](crate::io::Output::Discover). A command can
//! come only from the configuration, never from a join request or from the output of another command.
//!
//! A `provider=` entry becomes a command that runs go-discover, so every driver supports such entries. A driver that
//! implements the provider itself recognizes the command with [`CloudEntry::from_command`].

mod cloud_entry;

pub use cloud_entry::CloudEntry;

use crate::log_text::truncate;
use crate::text_file;
use crate::time::Duration;

/// The timeout of a command. A command that runs longer is killed.
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// The maximum size of a command's output, in bytes. The limit applies separately to standard output and standard
/// error.
pub const MAX_OUTPUT_BYTES: usize = 256 << 10;

/// The number of discovered addresses that are tried together. Further ones are tried only if none of these responds.
pub const MAX_ADDRESSES: usize = 256;

/// Returns the command of an `exec=` entry, or `None` for any other entry.
#[must_use]
pub fn command_of(entry: &str) -> Option<&str> {
    entry.trim_start().strip_prefix("exec=").map(str::trim)
}

/// Returns whether an entry is meant as a [`CloudEntry`]. The entry may be invalid.
#[must_use]
pub fn is_cloud_entry(entry: &str) -> bool {
    // No address contains `=`. The check is loose, because errors about an address quote all of it.
    let mut keys = entry.split('=').rev().skip(1).map(|before| before.trim_end_matches([' ', '"']));
    keys.any(|key| key.ends_with("provider") || key.ends_with("secret_access_key")) && command_of(entry).is_none()
}

/// Returns the command that finds the addresses of a `retry_join` entry, or `None` if the entry is an address.
pub(crate) fn lookup_command(entry: &str) -> Option<String> {
    if is_cloud_entry(entry) { Some(cloud_entry::command(entry)) } else { command_of(entry).map(str::to_owned) }
}

/// Returns the error message for a failed command. The message names only the program, because arguments and variables
/// may contain credentials.
#[must_use]
pub fn failure(command: &str, cause: &str) -> String {
    if let Some(entry) = CloudEntry::from_command(command) {
        return format!("the discovery for provider={} {cause}", entry.provider());
    }
    match program(command) {
        Some(program) => format!("the discovery command {:?} {cause}", truncate(&program, 128)),
        None => format!("the discovery command {cause}"),
    }
}

/// Extracts the program name from a shell command. Skips leading variable assignments, and removes quotes.
///
/// Returns `None` if any other shell syntax, such as a substitution, appears before the end of the name. With such
/// syntax, this simple parser could mistake part of a credential for the name.
fn program(command: &str) -> Option<String> {
    let is_name = |name: &str| name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    let is_assignment = |word: &str| word.split_once('=').is_some_and(|(name, _)| is_name(name));
    let (mut word, mut quote) = (String::new(), None);
    for c in command.chars().chain([' ']) {
        match (quote, c) {
            (None, '\'' | '"') => quote = Some(c),
            (Some(open), _) if c == open => quote = None,
            (None | Some('"'), '\\' | '`' | '(' | '{') | (None, ';' | '&' | '|' | '<' | '>' | '#') => return None,
            (None, ' ' | '\t' | '\n') if word.is_empty() || is_assignment(&word) => word.clear(),
            (None, ' ' | '\t' | '\n') => return Some(word).filter(|word| !word.contains('=')),
            _ => word.push(c),
        }
    }
    None
}

/// Splits a command's output into addresses, which are separated by whitespace or commas. On error, returns a
/// description of the cause, to be passed to [`failure`].
pub(crate) fn addresses(output: &[u8]) -> Result<Vec<String>, String> {
    let text = text_file::decode(output).map_err(|_| "printed output that is not text".to_owned())?;
    let words = text.split(|c: char| c.is_whitespace() || c == ',').filter(|word| !word.is_empty());
    // Valid addresses are shorter than this, so the truncation only limits the length of error messages.
    let found: Vec<String> = words.map(|word| truncate(word, 300).into_owned()).collect();
    if found.is_empty() { Err("printed no addresses".to_owned()) } else { Ok(found) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_is_split_into_addresses() {
        let found = addresses(b"\xef\xbb\xbf10.0.0.1\t[::1]:9\r\na.example, b\n").unwrap();
        assert_eq!(found, ["10.0.0.1", "[::1]:9", "a.example", "b"]);
        assert_eq!(addresses(b" \n").unwrap_err(), "printed no addresses");
        assert!(addresses(b"\xff\x00").unwrap_err().contains("not text"));
    }

    #[test]
    fn failure_omits_arguments_and_values() {
        assert_eq!(failure("discover key=secret", "failed"), "the discovery command \"discover\" failed");
        for command in ["KEY=secret find", "A='a (secret'  B=\"it's secret\" C=$D 'find' secret"] {
            assert_eq!(failure(command, "failed"), "the discovery command \"find\" failed");
        }
        for command in ["A=$(echo secret) find", "A=a\\ secret find", "A=a;find secret", "A='a secret", "/a=b secret"] {
            assert_eq!(failure(command, "failed"), "the discovery command failed");
        }
    }
}
