//! A parser for the HCL that Consul accepts in configuration files and ACL rules.
//!
//! These texts use HCL version 1, in which line breaks are not significant. The parser accepts:
//!
//! - several blocks on one line, and several attributes in a one-line block, optionally separated by commas;
//! - quoted names, as in `"key" "foo/" { … }`;
//! - blocks inside objects, as in `key = { "foo/" { … } }`;
//! - `${` in strings, which is treated as literal text.
//!
//! Configuration files may use all of HCL version 1. Token rules are limited to a fixed subset, because every server
//! parses the stored rules, and all builds must reach the same result. The subset excludes:
//!
//! - an attribute that appears twice in one block;
//! - a quoted attribute name in a block, unless it would also be valid without quotes;
//! - dots in names;
//! - escapes other than `\n \r \t \" \\ \u \U`.
//!
//! Features that exist only in HCL version 2, such as function calls, are not supported.
//!
//! | file | subject |
//! |---|---|
//! | `tree.rs` | the syntax tree for HCL and JSON, and its depth limit |
//! | `tokens.rs` | the lexer: words, strings and punctuation |
//! | `parser.rs` | the parser: blocks, attributes and values |

mod parser;
mod tokens;
mod tree;

use parser::Parser;
pub use tree::{Level, MAX_LEVELS, TooDeep, Tree};

/// An HCL syntax error and its position.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("At {line}:{column}: {what}")]
pub struct Malformed {
    /// The line number, starting at 1.
    pub line: usize,
    /// The column in characters, starting at 1.
    pub column: usize,
    /// A description of the error.
    pub what: String,
}

impl Malformed {
    /// Creates an error at the byte `offset` in `text`.
    fn at(text: &str, offset: usize, what: &str) -> Self {
        let before = &text[..offset];
        let line = before.matches('\n').count() + 1;
        let column = before.chars().rev().take_while(|c| *c != '\n').count() + 1;
        Self { line, column, what: what.to_owned() }
    }
}

/// The subset of HCL that the parser accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Language {
    /// The subset of HCL for the ACL rules of tokens. This subset never changes, so every server can parse it.
    Rules,
    /// All of HCL version 1.
    Whole,
}

/// Parses the subset of HCL that is allowed in token rules. The accepted syntax and its meaning must never change,
/// because tokens are stored with the text of their rules.
///
/// # Errors
/// Fails if the text is malformed, or nested deeper than [`MAX_LEVELS`].
pub fn read(text: &str) -> Result<Tree, Malformed> {
    Parser::new(text, Language::Rules).parse()
}

/// Parses the HCL of a configuration file. An attribute that appears twice is kept twice in the tree.
///
/// # Errors
/// Fails in the same cases as [`read`].
pub fn read_config(text: &str) -> Result<Tree, Malformed> {
    // HCL allows quotes inside `${}`. Enable that feature only as a fallback, so that it cannot change the meaning of
    // an otherwise valid text.
    read_policy(text)
        .or_else(|error| Parser::new(text, Language::Whole).with_interpolation().parse().map_err(|_| error))
}

/// Checks that no comment hides the lines after it. Only a line feed ends a comment, and that rule cannot change for
/// stored texts.
///
/// # Errors
/// Fails if a line comment continues after a carriage return.
pub fn check_line_ends(text: &str) -> Result<(), Malformed> {
    let mut tokens = tokens::Tokens::new(text);
    while let Ok(Some(_)) = tokens.next() {}
    let what = "a carriage return does not end a comment, so the next line would be ignored: use LF or CRLF line ends";
    tokens.hidden_line.map_or(Ok(()), |at| Err(Malformed::at(text, at, what)))
}

/// Parses the HCL of a policy. As with [`read`], the accepted syntax must never change.
pub(crate) fn read_policy(text: &str) -> Result<Tree, Malformed> {
    Parser::new(text, Language::Whole).parse()
}

/// Returns the position of each name in a rule text, formatted as `line:column`. The order is the same as in the tree:
/// a name comes before the names nested in its value. The text must be valid for [`read`] or for the JSON parser.
/// Returns an empty list if the positions cannot be determined.
pub(crate) fn positions(text: &str) -> Vec<String> {
    let names = Parser::new(text, Language::Whole).names().unwrap_or_default();
    let (mut line, mut begin, mut from) = (1, 0, 0);
    let position = |offset: usize| {
        // The offsets are increasing, so each part of the text is scanned only once.
        for (at, _) in text[from..offset].match_indices('\n') {
            (line, begin) = (line + 1, from + at + 1);
        }
        from = offset;
        format!("{line}:{}", text[begin..offset].chars().count() + 1)
    };
    names.into_iter().map(position).collect()
}

/// Formats `text` as a quoted string that [`read`] accepts.
#[must_use]
pub fn quote(text: &str) -> String {
    let mut quoted = String::from("\"");
    for c in text.chars() {
        match c {
            '"' | '\\' => quoted.extend(['\\', c]),
            // Always use `\u`, because HCL does not support all of JSON's short escapes.
            c if c.is_control() => quoted.push_str(&format!("\\u{:04x}", u32::from(c))),
            c => quoted.push(c),
        }
    }
    quoted + "\""
}

#[cfg(test)]
mod tests;
