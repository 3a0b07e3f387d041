//! Discovery by command: an entry `exec=COMMAND` in `retry_join` stands for the addresses that the command prints.
//!
//! The agent asks its owner to run the command with [`Output::Discover`](crate::io::Output::Discover). Only the
//! configuration can name a command. Neither a join request nor the output of another command can.

use crate::log_text::truncate;
use crate::text_file;
use crate::time::Duration;

/// The time after which a command is killed.
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// The most bytes that a command may write to its standard output, and also to its standard error.
pub const MAX_OUTPUT_BYTES: usize = 256 << 10;

/// Returns the command of a `retry_join` entry, or `None` if the entry is an address.
#[must_use]
pub fn command_of(entry: &str) -> Option<&str> {
    entry.trim_start().strip_prefix("exec=").map(str::trim)
}

/// Describes the failure of a command. The text names only the program, because arguments and variables may contain
/// credentials.
#[must_use]
pub fn failure(command: &str, cause: &str) -> String {
    match program(command) {
        Some(program) => format!("the discovery command {:?} {cause}", truncate(&program, 128)),
        None => format!("the discovery command {cause}"),
    }
}

/// Returns the first word of a command that is not a variable assignment, without its quotes. Returns `None` at any other
/// shell syntax, such as a substitution, because the next word could then be part of a credential.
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

/// Splits the output of a command at white space and commas. The error completes the sentence of [`failure`].
pub(crate) fn addresses(output: &[u8]) -> Result<Vec<String>, String> {
    let text = text_file::decode(output).map_err(|_| "printed output that is not text".to_owned())?;
    let words = text.split(|c: char| c.is_whitespace() || c == ',').filter(|word| !word.is_empty());
    // A valid address is shorter, so truncation only bounds the error message.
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
