//! Merges many bugs into one source tree. If a bug changes a function, that function chooses at runtime between its
//! original body and the buggy body.
//!
//! Merging saves time, because a build takes longer than finding most bugs. No parser is needed: in code formatted by
//! `cargo fmt`, indentation shows where each function begins and ends. A bug that changes anything outside a function
//! body is built separately.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::rust_source::begins_function;

/// The environment variable that selects the bug to enable. Its value is the bug's number.
pub(super) const VARIABLE: &str = "LICTOR_PLANTED_BUG";

/// The contents of source files, keyed by file name.
pub(super) type Files = BTreeMap<String, String>;

/// The source code of the function `is_planted`. It is appended to the root of each crate that contains bugs.
const IS_PLANTED: &str = r#"
/// Returns whether the bug with this number is turned on.
pub(crate) fn is_planted(bug: usize) -> bool {
    static BUG: std::sync::OnceLock<Option<usize>> = std::sync::OnceLock::new();
    *BUG.get_or_init(|| std::env::var("LICTOR_PLANTED_BUG").ok()?.parse().ok()) == Some(bug)
}
"#;

/// A fragment of a source file.
#[derive(Debug, PartialEq, Eq)]
enum Part<'a> {
    /// Text outside of function bodies.
    Rest(&'a str),
    Body(&'a str),
}

/// A source tree with many injected bugs, each of which can be enabled at runtime.
#[derive(Debug, Default)]
pub(super) struct Merged {
    /// The files that differ from the original sources.
    pub(super) files: Files,
    /// The location of each bug: the file, the 1-based range of lines, and the bug's number.
    planted: Vec<(String, Range<usize>, usize)>,
}

impl Merged {
    /// Combines planted bugs into one copy of the source code, in which each bug can be switched on separately. `bugs`
    /// lists each bug's number and its changed files. Bugs that cannot be merged are skipped.
    pub(super) fn new(baseline: impl Fn(&str) -> String, bugs: &[(usize, &Files)]) -> Self {
        let mut merged = Self::default();
        let mut by_file: BTreeMap<&str, Vec<(usize, Vec<Part<'_>>)>> = BTreeMap::new();
        for (bug, files) in bugs {
            let is_mergeable =
                |(name, text): (&String, &String)| differ_only_in_bodies(&split(&baseline(name)), &split(text));
            if files.iter().all(is_mergeable) {
                for (name, text) in *files {
                    by_file.entry(name).or_default().push((*bug, split(text)));
                }
            }
        }
        for (name, changed) in by_file {
            let text = merged.merge(name, &split(&baseline(name)), &changed);
            merged.files.insert(name.to_owned(), text);
        }
        merged.add_switches(baseline);
        merged
    }

    /// Returns the number that identifies each planted bug in the merged source.
    pub(super) fn bugs(&self) -> impl Iterator<Item = usize> {
        self.planted.iter().map(|(_, _, bug)| *bug)
    }

    /// Returns the bugs whose functions failed to compile. `output` is the compiler's output.
    pub(super) fn bugs_with_errors(&self, output: &str) -> Vec<usize> {
        let places = output.lines().filter_map(|line| {
            let (place, _) = line.split_once(": error")?;
            let mut place = place.split(':');
            Some((place.next()?, place.next()?.parse::<usize>().ok()?))
        });
        let bugs = places.flat_map(|(file, line)| {
            self.planted.iter().filter(move |(name, lines, _)| name == file && lines.contains(&line))
        });
        bugs.map(|(_, _, bug)| *bug).collect()
    }

    fn merge(&mut self, name: &str, baseline: &[Part<'_>], changed: &[(usize, Vec<Part<'_>>)]) -> String {
        let mut text = String::new();
        for (at, part) in baseline.iter().enumerate() {
            let body = match part {
                Part::Rest(rest) => {
                    text.push_str(rest);
                    continue;
                }
                Part::Body(body) => body,
            };
            let begin = text.lines().count() + 1;
            let mut here = Vec::new();
            for (bug, parts) in changed {
                if let Part::Body(wrong) = parts[at]
                    && wrong != *body
                {
                    text.push_str(&format!("if crate::is_planted({bug}) {{\n{wrong}}} else "));
                    here.push(*bug);
                }
            }
            match here.is_empty() {
                true => text.push_str(body),
                false => text.push_str(&format!("{{\n{body}}}\n")),
            }
            // All bodies must have the same type, so the compiler may report an error in any of them.
            let lines = begin..text.lines().count() + 1;
            self.planted.extend(here.into_iter().map(|bug| (name.to_owned(), lines.clone(), bug)));
        }
        text
    }

    /// Appends an `is_planted` function to the `lib.rs` of each mutated crate. The mutated code calls `is_planted` at
    /// runtime to learn which bug is enabled.
    fn add_switches(&mut self, baseline: impl Fn(&str) -> String) {
        let crates = self.files.keys().filter_map(|name| Some(name.split_once("/src/")?.0.to_owned()));
        for folder in crates.collect::<std::collections::BTreeSet<_>>() {
            let root = format!("{folder}/src/lib.rs");
            self.files.entry(root).or_insert_with_key(|root| baseline(root)).push_str(IS_PLANTED);
        }
    }
}

/// Returns whether two versions of a source file differ only in function bodies. If a changed function returns
/// `impl Trait`, the result is `false`, because the two bodies may return different types.
fn differ_only_in_bodies(one: &[Part<'_>], other: &[Part<'_>]) -> bool {
    let is_same = |(one, other): (&Part<'_>, &Part<'_>)| match (one, other) {
        (Part::Body(_), Part::Body(_)) => true,
        (one, other) => one == other,
    };
    let changes_opaque_type = |(one, other): (&[Part<'_>], &[Part<'_>])| {
        let signature = if let Part::Rest(rest) = one[0] { rest.rsplit("fn ").next() } else { None };
        one[1] != other[1] && signature.is_some_and(|signature| signature.contains("-> impl "))
    };
    one.len() == other.len()
        && one.iter().zip(other).all(is_same)
        && !one.windows(2).zip(other.windows(2)).any(changes_opaque_type)
}

/// Splits formatted source code into function bodies and the text between them. Nested functions stay part of the
/// enclosing body.
fn split(source: &str) -> Vec<Part<'_>> {
    let mut parts = Vec::new();
    let (mut from, mut at) = (0, 0);
    let mut lines = source.split_inclusive('\n');
    while let Some(line) = lines.next() {
        at += line.len();
        if !begins_function(line) {
            continue;
        }
        let mut last = line.trim_end();
        while !last.ends_with(['{', '}', ';']) {
            let Some(line) = lines.next() else { break };
            at += line.len();
            last = line.trim_end();
        }
        if !last.ends_with('{') {
            continue;
        }
        let indentation = &line[..line.len() - line.trim_start().len()];
        let begin = at;
        for line in lines.by_ref() {
            if line.trim_end().strip_prefix(indentation) == Some("}") {
                parts.extend([Part::Rest(&source[from..begin]), Part::Body(&source[begin..at])]);
                from = at;
                at += line.len();
                break;
            }
            at += line.len();
        }
    }
    parts.push(Part::Rest(&source[from..]));
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOUND: &str = "\
//! A crate.

/// Adds.
pub(crate) fn add(a: u32, b: u32) -> u32 {
    let sum = a + b;
    if sum > 9 {
        return 9;
    }
    sum
}

impl Sum for X {
    fn nothing(&self) {}

    fn declared(&self);

    fn long<A>(
        &self,
        a: A,
    ) -> u32
    where
        A: Into<u32>,
    {
        a.into()
    }
}
";

    fn merge(bugs: &[(usize, &str, &str)]) -> Merged {
        let files: Vec<_> = bugs
            .iter()
            .map(|(bug, from, to)| {
                assert!(SOUND.contains(from));
                (*bug, Files::from([("x/src/sum.rs".to_owned(), SOUND.replace(from, to))]))
            })
            .collect();
        let bugs: Vec<_> = files.iter().map(|(bug, files)| (*bug, files)).collect();
        Merged::new(|name| if name == "x/src/sum.rs" { SOUND.to_owned() } else { "mod sum;\n".to_owned() }, &bugs)
    }

    #[test]
    fn merged_functions_select_their_body_at_runtime() {
        let merged = merge(&[(3, "a + b", "a - b"), (5, "> 9", "> 8"), (7, "a.into()", "a.into() + 1")]);
        assert_eq!(merged.bugs().collect::<Vec<_>>(), [3, 5, 7]);
        let text = &merged.files["x/src/sum.rs"];
        assert!(text.contains("-> u32 {\nif crate::is_planted(3) {\n    let sum = a - b;\n"), "{text}");
        assert!(text.contains("} else if crate::is_planted(5) {\n    let sum = a + b;\n    if sum > 8 {"), "{text}");
        assert!(text.contains("} else {\n        a.into()\n}\n    }\n"), "{text}");
        assert!(merged.files["x/src/lib.rs"].starts_with("mod sum;\n\n/// Returns whether the bug"));
        assert!(IS_PLANTED.contains(VARIABLE));
    }

    #[test]
    fn bugs_outside_function_bodies_are_not_merged() {
        let merged = merge(&[(1, "a: u32", "a: u64"), (2, "fn nothing(&self) {}\n", ""), (4, "> 9", "> 8")]);
        assert_eq!(merged.bugs().collect::<Vec<_>>(), [4]);
    }

    #[test]
    fn function_returning_impl_trait_is_not_merged() {
        let source = |body| format!("fn all() -> impl Iterator<Item = u8> {{\n    {body}\n}}\n");
        let (baseline, wrong) = (source("0..9"), source("(0..9).rev()"));
        assert!(differ_only_in_bodies(&split(&baseline), &split(&baseline)));
        assert!(!differ_only_in_bodies(&split(&baseline), &split(&wrong)));
    }

    #[test]
    fn compile_errors_are_attributed_to_bugs_in_the_same_function() {
        let merged = merge(&[(1, "a + b", "a - b"), (2, "> 9", "> 8"), (3, "a.into()", "a")]);
        let line = merged.files["x/src/sum.rs"].lines().position(|line| line == "        a").unwrap() + 1;
        let output = format!("warning: x\nx/src/sum.rs:{line}:9: error[E0308]: mismatched types\nerror: it failed\n");
        assert_eq!(merged.bugs_with_errors(&output), [3]);
        assert_eq!(merged.bugs_with_errors("x/src/sum.rs:5:9: error: a\n"), [1, 2]);
        assert!(merged.bugs_with_errors("x/src/sum.rs:1:1: error: a\n").is_empty());
    }
}
