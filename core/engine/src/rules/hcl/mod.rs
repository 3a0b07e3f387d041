//! HCL as Consul reads it: for its configuration and for rules.
//!
//! Such texts are written in HCL's first version, which ignores the ends of lines. Allowed are:
//!
//! - several blocks on a line, several attributes in a block of one line, commas between them;
//! - names in quotes, as in `"key" "foo/" { … }`;
//! - blocks within objects, as in `key = { "foo/" { … } }`;
//! - `${` in strings, which stands for itself.
//!
//! Configurations may have all forms of it. Rules may not: each server of a cluster reads those of stored tokens, whatever its build, and
//! all have to find the same. So what rules may have stays as it is: no attribute that is given twice in one block, no name in quotes within a
//! block that could not go without, no dots in names, and no escapes beyond `\n \r \t \" \\ \u \U`.
//!
//! Nothing is allowed that only the second version has, such as function calls.
//!
//! | file | subject |
//! |---|---|
//! | `tree.rs` | what is read, and how deep it may be; JSON, too |
//! | `tokens.rs` | words, strings and punctuation |
//! | `parser.rs` | blocks, attributes and values |

mod parser;
mod tokens;
mod tree;

use parser::Parser;
pub use tree::{Level, MAX_LEVELS, TooDeep, Tree};

/// The reason why a text is no HCL, with the position.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("At {line}:{column}: {what}")]
pub struct Malformed {
    /// The line, from 1.
    pub line: usize,
    /// The character in the line, from 1.
    pub column: usize,
    /// A sentence.
    pub what: String,
}

impl Malformed {
    /// Returns an error at a byte offset of the text.
    fn at(text: &str, offset: usize, what: &str) -> Self {
        let before = &text[..offset];
        let line = before.matches('\n').count() + 1;
        let column = before.chars().rev().take_while(|c| *c != '\n').count() + 1;
        Self { line, column, what: what.to_owned() }
    }
}

/// The forms of HCL that a text may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Language {
    /// Those that rules may have on every server.
    Rules,
    /// All.
    Whole,
}

/// Parses HCL as rules may have it. What this accepts and what it means never changes, as tokens are stored with their rules.
///
/// # Errors
/// Fails if the text is malformed, or nested deeper than [`MAX_LEVELS`].
pub fn read(text: &str) -> Result<Tree, Malformed> {
    Parser::new(text, Language::Rules).parse()
}

/// Parses HCL as configurations may have it. An attribute that is given twice is there twice.
///
/// # Errors
/// As [`read`].
pub fn read_config(text: &str) -> Result<Tree, Malformed> {
    // HCL allows quotes within `${}`. A text that is valid without that rule keeps its meaning.
    read_policy(text)
        .or_else(|error| Parser::new(text, Language::Whole).with_interpolation().parse().map_err(|_| error))
}

/// Parses HCL as policies may have it. Like [`read`], this never changes.
pub(crate) fn read_policy(text: &str) -> Result<Tree, Malformed> {
    Parser::new(text, Language::Whole).parse()
}

/// Returns the position of each name in rules that [`read`] or the parser of JSON accepts, as `line:column`. They are in the order in which
/// the tree has the names, each before those within its value. Returns none if they cannot be told.
pub(crate) fn positions(text: &str) -> Vec<String> {
    let names = Parser::new(text, Language::Whole).names().unwrap_or_default();
    let (mut line, mut begin, mut from) = (1, 0, 0);
    let position = |offset: usize| {
        // Names come in their order, so each part of the text is read once.
        for (at, _) in text[from..offset].match_indices('\n') {
            (line, begin) = (line + 1, from + at + 1);
        }
        from = offset;
        format!("{line}:{}", text[begin..offset].chars().count() + 1)
    };
    names.into_iter().map(position).collect()
}

/// Writes a string as [`read`] reads it.
#[must_use]
pub fn quote(text: &str) -> String {
    let mut quoted = String::from("\"");
    for c in text.chars() {
        match c {
            '"' | '\\' => quoted.extend(['\\', c]),
            // JSON has shorter forms of some, which HCL does not know.
            c if c.is_control() => quoted.push_str(&format!("\\u{:04x}", u32::from(c))),
            c => quoted.push(c),
        }
    }
    quoted + "\""
}

#[cfg(test)]
mod tests;
