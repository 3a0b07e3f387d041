//! The `-format` option of commands that list or show something.

use std::time::Duration;

use serde::Serialize;

use crate::line::{printable, printable_json};

/// The warning for the result of a stale read while the server knows no leader.
pub(crate) const NO_LEADER: &str = "Warning: the server knows no leader, so this state may be outdated.";

/// Output format of a command. Add it to the command's arguments with `#[command(flatten)]`.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct Format {
    /// Output format: pretty or json.
    #[arg(long, value_name = "format", default_value = "pretty", value_parser = ["pretty", "json"])]
    format: String,
}

impl Format {
    /// Returns whether the user asked for JSON.
    pub(crate) fn is_json(&self) -> bool {
        self.format == "json"
    }

    /// Prints `value` as JSON if requested, and otherwise prints the text that `pretty` returns. That text must include
    /// its final newline.
    pub(crate) fn print<T: Serialize + ?Sized>(&self, value: &T, pretty: impl FnOnce(&T) -> String) {
        if self.is_json() { print_json(value) } else { show!("{}", pretty(value)) }
    }
}

/// Prints `value` as one indented JSON document on standard output.
pub(crate) fn print_json<T: Serialize + ?Sized>(value: &T) {
    let json = serde_json::to_string_pretty(value).expect("the output types of commands serialize to JSON");
    say!("{}", printable_json(&json));
}

/// Escapes control characters and invalid UTF-8, so that `bytes` is safe to print on a terminal. Keeps line endings.
pub(crate) fn printable_bytes(bytes: &[u8]) -> Vec<u8> {
    let mut escaped = Vec::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        escaped.extend(printable(chunk.valid()).bytes().chain(chunk.invalid().escape_ascii()));
    }
    escaped
}

/// Formats an age in its two largest units, rounded down, such as `3h5m`.
pub(crate) fn age(age: Duration) -> String {
    let seconds = age.as_secs();
    let units = [(seconds / 86_400, 'd'), (seconds / 3600 % 24, 'h'), (seconds / 60 % 60, 'm'), (seconds % 60, 's')];
    let largest = units.into_iter().skip_while(|(count, _)| *count == 0).take(2);
    let parts: Vec<_> = largest.filter(|(count, _)| *count > 0).map(|(count, unit)| format!("{count}{unit}")).collect();
    if parts.is_empty() { "0s".to_owned() } else { parts.concat() }
}

/// Returns the first 16 digits of a CA's fingerprint, which also name the CA's files on a server.
pub(crate) fn short_fingerprint(fingerprint: &str) -> &str {
    &fingerprint[..fingerprint.floor_char_boundary(16)]
}

/// The `-format` option for commands that always print JSON. The option exists so that scripts can pass `-format` to
/// every command.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct JsonOnly {
    /// Output format. This command supports only json.
    #[arg(long = "format", value_name = "format", value_parser = ["json"])]
    _format: Option<String>,
}
