//! Finds functions and `impl` blocks in formatted Rust source.
//!
//! No parser is needed. In code formatted by `cargo fmt`, an item ends at the first closing brace that has the same
//! indentation as the item.

use std::ops::RangeInclusive;

/// A function or an `impl` block.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Block<'a> {
    /// The first line, without its indentation.
    pub(crate) head: &'a str,
    /// The block's line numbers, starting at 1.
    pub(crate) lines: RangeInclusive<usize>,
}

impl Block<'_> {
    /// Returns the function's name.
    pub(crate) fn name(&self) -> &str {
        let after = self.head.split_once("fn ").map_or(self.head, |(_, after)| after);
        after.split(['(', '<']).next().unwrap_or(after)
    }
}

/// Returns the outermost blocks whose first line satisfies `begins`. Declarations without a body are skipped.
pub(crate) fn blocks(source: &str, begins: fn(&str) -> bool) -> Vec<Block<'_>> {
    let mut blocks = Vec::new();
    let mut lines = (1..).zip(source.lines());
    while let Some((first, line)) = lines.next() {
        if !begins(line) {
            continue;
        }
        let head = line.trim_start();
        let indentation = &line[..line.len() - head.len()];
        let mut rest = std::iter::once((first, line)).chain(lines.by_ref());
        let last = match rest.find(|(_, line)| line.ends_with(['{', '}', ';'])) {
            Some((_, line)) if line.ends_with('{') => {
                rest.find(|(_, line)| line.strip_prefix(indentation) == Some("}"))
            }
            other => other.filter(|(_, line)| line.ends_with('}')),
        };
        blocks.extend(last.map(|(last, _)| Block { head, lines: first..=last }));
    }
    blocks
}

/// Returns whether `line` starts a function.
pub(crate) fn begins_function(line: &str) -> bool {
    const QUALIFIERS: [&str; 3] = ["const", "async", "unsafe"];
    let line = line.trim_start();
    let restricted = line.strip_prefix("pub(").and_then(|rest| Some(rest.split_once(") ")?.1));
    let line = restricted.or_else(|| line.strip_prefix("pub ")).unwrap_or(line);
    line.split_once("fn ").is_some_and(|(before, _)| before.split_whitespace().all(|word| QUALIFIERS.contains(&word)))
}

/// Returns whether `line` starts an implementation of `Display` or `Debug`.
pub(crate) fn begins_formatting(line: &str) -> bool {
    line.trim_start().starts_with("impl") && (line.contains("Display for ") || line.contains("Debug for "))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOURCE: &str = "\
/// Calls fn inner.
pub(in crate::agent) fn outer<T>(
    value: T,
) {
    fn inner() {}
}

trait Shape {
    fn declared(&self);
    fn empty(&self) {}
}

impl fmt::Display for Circle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(\"circle\")
    }
}
";

    #[test]
    fn outermost_functions_are_found_with_any_visibility() {
        let found = blocks(SOURCE, begins_function);
        let found: Vec<_> = found.iter().map(|block| (block.name(), block.lines.clone())).collect();
        assert_eq!(found, [("outer", 2..=6), ("empty", 10..=10), ("fmt", 14..=16)]);
    }

    #[test]
    fn formatting_implementations_are_found() {
        assert_eq!(
            blocks(SOURCE, begins_formatting),
            [Block { head: "impl fmt::Display for Circle {", lines: 13..=17 }]
        );
    }
}
