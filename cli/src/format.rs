//! The `-format` option of commands that list or show something.

use serde::Serialize;

use crate::line::{printable, printable_json};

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
