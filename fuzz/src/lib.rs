//! Fuzz targets for all external input. No input may make an agent panic, hang or use unbounded memory.
//!
//! Each [target](TARGETS) is a function that takes bytes. `fuzz/run TARGET SECONDS` runs a target under a
//! coverage-guided fuzzer. `cargo test` replays the saved [corpus](Target::kept) and briefly runs random mutations of
//! the [seeds](Target::seeds).
//!
//! If a format is protected by a checksum, the harness adds a valid checksum to the input. A hostile peer could do the
//! same, and a fuzzer would never get past the checksum otherwise.
//!
//! | file | contents |
//! |---|---|
//! | `peers.rs` | targets for input from other agents |
//! | `files.rs` | targets for input from the disk and from archives |
//! | `clients.rs` | targets for input from HTTP and DNS clients |
//! | `texts.rs` | targets for configurations, rules and durations |
//! | `owner.rs` | a driver for an agent whose disk and clock are in memory |

use std::path::Path;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD as STANDARD;

mod clients;
mod files;
mod owner;
mod peers;
mod texts;

/// A fuzz target.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    /// The target's name, which is also the name of its file in `fuzz/corpus`.
    pub name: &'static str,
    /// The function under test. It accepts any bytes, and panics if it finds a bug.
    pub run: fn(&[u8]),
    /// A function that returns valid inputs for the fuzzer to start from.
    pub seeds: fn() -> Vec<Vec<u8>>,
}

impl Target {
    /// Returns the target's saved corpus, which is stored in a file in `fuzz/corpus`. Each line of the file holds one
    /// input in base64.
    ///
    /// # Panics
    /// Panics if a line is not valid base64.
    #[must_use]
    pub fn kept(&self) -> Vec<Vec<u8>> {
        let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus").join(self.name);
        let lines = std::fs::read_to_string(file).unwrap_or_default();
        lines.lines().map(|line| STANDARD.decode(line).expect("a line of base64")).collect()
    }
}

/// All targets.
pub const TARGETS: [Target; 10] = [
    Target { name: "gossip", run: peers::gossip, seeds: peers::gossip_seeds },
    Target { name: "messages", run: peers::messages, seeds: peers::message_seeds },
    Target { name: "log", run: files::log, seeds: files::log_seeds },
    Target { name: "commands", run: files::commands, seeds: files::command_seeds },
    Target { name: "snapshot", run: files::snapshot, seeds: files::snapshot_seeds },
    Target { name: "archive", run: files::archive, seeds: files::archive_seeds },
    Target { name: "http", run: clients::http, seeds: clients::http_seeds },
    Target { name: "dns", run: clients::dns, seeds: clients::dns_seeds },
    Target { name: "rules", run: texts::rules, seeds: texts::rules_seeds },
    Target { name: "definitions", run: texts::definitions, seeds: texts::definition_seeds },
];

/// Splits an input into parts, each prefixed by a two-byte length. The last part is truncated if the input ends early.
fn parts(mut input: &[u8]) -> Vec<&[u8]> {
    let mut parts = Vec::new();
    while let Some((length, rest)) = input.split_first_chunk() {
        let (part, rest) = rest.split_at(usize::from(u16::from_le_bytes(*length)).min(rest.len()));
        parts.push(part);
        input = rest;
    }
    parts
}

/// Joins parts into one input. This is the inverse of [`parts`].
fn joined(parts: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Vec<u8> {
    let mut input = Vec::new();
    for part in parts {
        let part = part.as_ref();
        let length = u16::try_from(part.len()).expect("parts of seeds are short");
        input.extend(length.to_le_bytes());
        input.extend(part);
    }
    input
}
