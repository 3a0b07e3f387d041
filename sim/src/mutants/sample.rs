//! The `sample` command: measures how many mechanical mutants of the core the seeds find.
//!
//! Hand-written bugs share the blind spots of the checkers that were written with them. A random sample of the mutants
//! that `cargo mutants --list` proposes does not.

use std::path::Path;
use std::process::Command;
use std::sync::Mutex;
use std::thread;

use lictor_core::rng::Rng;
use serde::Deserialize;

use super::build::Builds;
use super::merge::Files;
use super::probe::{self, Verdict};
use super::tree::Tree;
use crate::line_coverage::{self, Lines};
use crate::outline::{begins_formatting, begins_function, blocks};
use crate::workspace;

const PACKAGES: [&str; 4] = ["lictor-base", "lictor-raft", "lictor-gossip", "lictor-core"];

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Seed that chooses the sample. Use a new seed after closing the gaps that a sample showed
    #[arg(long)]
    seed: u64,
    /// Number of mutants
    #[arg(long, default_value_t = 150)]
    count: usize,
    /// Processor time for each mutant, in seconds
    #[arg(long, default_value_t = 120)]
    seconds: u64,
}

/// An entry of `cargo mutants --list --json`.
#[derive(Debug, Deserialize)]
struct Mutation {
    file: String,
    span: Span,
    replacement: String,
}

/// The replaced text. The end is exclusive.
#[derive(Debug, Deserialize)]
struct Span {
    start: Position,
    end: Position,
}

/// A line and a column in characters, both from 1.
#[derive(Clone, Copy, Debug, Deserialize)]
struct Position {
    line: usize,
    column: usize,
}

impl Position {
    fn offset(self, source: &str) -> usize {
        let line: usize = source.split_inclusive('\n').take(self.line - 1).map(str::len).sum();
        line + source[line..].chars().take(self.column - 1).map(char::len_utf8).sum::<usize>()
    }
}

impl Mutation {
    /// Returns the source with the mutation.
    fn apply(&self, source: &str) -> String {
        let (start, end) = (self.span.start.offset(source), self.span.end.offset(source));
        format!("{}{}{}", &source[..start], self.replacement, &source[end..])
    }

    /// Returns a row's cells for the place and the change.
    fn describe(&self, source: &str) -> String {
        let Position { line, column } = self.span.start;
        let old = &source[self.span.start.offset(source)..self.span.end.offset(source)];
        let functions = blocks(source, begins_function);
        let function =
            functions.iter().find(|function| function.lines.contains(&line)).map_or("", |block| block.name());
        let old = if old.len() > 40 || old.contains('\n') { "code".to_owned() } else { format!("`{old}`") };
        let change = match self.replacement.as_str() {
            "" => format!("delete {old}"),
            new => format!("replace {old} with `{new}`"),
        };
        format!("{}:{line}:{column} `{function}` | {}", self.file, change.replace('|', "\\|"))
    }

    /// Returns the scenarios that execute the mutated line, the most frequent first.
    fn scenarios(&self, profiles: &[(&'static str, Lines)]) -> Vec<&'static str> {
        // The first line of a replaced body or match arm may have no counter, or that of the enclosing code.
        let count = |lines: &Lines| (1..=self.span.start.line).rev().find_map(|line| lines.count(&self.file, line));
        let mut counts: Vec<_> = profiles.iter().map(|(name, lines)| (count(lines).unwrap_or(0), *name)).collect();
        counts.sort_by_key(|(count, _)| std::cmp::Reverse(*count));
        counts.into_iter().filter(|(count, _)| *count > 0).map(|(_, name)| name).collect()
    }
}

/// Draws the sample, searches for each mutant, and prints a table.
pub(crate) fn run(args: &Args) -> Result<(), String> {
    let root = workspace::root()?;
    let profiles = line_coverage::by_scenario(&root)?;
    let folder = root.join("target/mutants");
    let tree = Tree::copy(&root, &folder.join("tree"))?;
    // Some of the candidates will not compile.
    let candidates = draw(&tree, args.seed, args.count.saturating_mul(2))?;
    let changed =
        |mutation: &Mutation| Files::from([(mutation.file.clone(), mutation.apply(&tree.text(&mutation.file)))]);
    let simulator = folder.join("lictor-sim");
    complain!("building a simulator with {} mutants", candidates.len());
    let changes: Vec<Files> = candidates.iter().map(changed).collect();
    let mut built = Builds::new(&tree, folder.join("build")).merged(&changes, &simulator)?;
    built.sort_unstable();
    built.dedup();
    built.truncate(args.count);
    let skipped = built.last().map_or(0, |last| last + 1 - built.len());
    let search = |mutant: usize| {
        let verdict = probe::search(&simulator, mutant, &candidates[mutant].scenarios(&profiles), args.seconds)?;
        let place = candidates[mutant].describe(&tree.text(&candidates[mutant].file));
        say!("| {place} | {verdict} |");
        Ok(verdict)
    };
    say!("| place | change | result |\n|---|---|---|");
    let verdicts = in_parallel(&built, search)?;
    let count = |wanted: fn(&Verdict) -> bool| verdicts.iter().filter(|verdict| wanted(verdict)).count();
    say!(
        "\n{} of {} mutants found, {} survived, {} on lines that no scenario executes",
        count(|verdict| matches!(verdict, Verdict::Found { .. })),
        verdicts.len(),
        count(|verdict| matches!(verdict, Verdict::Survived { .. })),
        count(|verdict| matches!(verdict, Verdict::NotExecuted)),
    );
    say!("{skipped} more were skipped: they do not compile, or change a constant or a `const fn`");
    Ok(())
}

/// Returns up to `count` mutations in random order. Implementations of `Display` and `Debug` are left out.
fn draw(tree: &Tree, seed: u64, count: usize) -> Result<Vec<Mutation>, String> {
    let listing = workspace::output(&mut list_command(tree.path()))
        .map_err(|why| format!("{why}\nThis command needs cargo-mutants: cargo install --locked cargo-mutants"))?;
    let mut all: Vec<Mutation> = serde_json::from_str(&listing)
        .map_err(|why| format!("cannot parse the list of mutants that cargo-mutants printed: {why}"))?;
    let mut rng = Rng::seeded(seed);
    let pick = || (!all.is_empty()).then(|| all.swap_remove(rng.below(all.len() as u64) as usize));
    let is_measured = |mutation: &Mutation| {
        let source = tree.text(&mutation.file);
        blocks(&source, begins_formatting).iter().all(|block| !block.lines.contains(&mutation.span.start.line))
    };
    Ok(std::iter::from_fn(pick).filter(is_measured).take(count).collect())
}

fn list_command(tree: &Path) -> Command {
    let mut cargo = workspace::cargo(tree, &tree.with_file_name("build"));
    cargo.args(["mutants", "--list", "--json"]).args(PACKAGES.iter().flat_map(|package| ["--package", package]));
    cargo
}

/// Searches for one mutant at a time on each processor.
fn in_parallel(
    mutants: &[usize],
    search: impl Fn(usize) -> Result<Verdict, String> + Sync,
) -> Result<Vec<Verdict>, String> {
    let queue = Mutex::new(mutants.iter().copied());
    let next = || queue.lock().expect("no thread panics while it holds the queue").next();
    let work = || std::iter::from_fn(next).map(&search).collect::<Vec<_>>();
    thread::scope(|scope| {
        let workers: Vec<_> = (0..workspace::processors()).map(|_| scope.spawn(work)).collect();
        workers.into_iter().flat_map(|worker| worker.join().expect("a worker does not panic")).collect()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mutation_replaces_its_span_counted_in_characters() {
        let source = "fn either(a: bool) -> bool {\n    is(\"é\") || a\n}\n";
        let json = r#"{"file": "core/x/src/a.rs", "genre": "BinaryOperator", "replacement": "&&",
            "span": {"start": {"line": 2, "column": 13}, "end": {"line": 2, "column": 15}}}"#;
        let mutation: Mutation = serde_json::from_str(json).unwrap();
        assert_eq!(mutation.apply(source), source.replace("||", "&&"));
        assert_eq!(mutation.describe(source), r"core/x/src/a.rs:2:13 `either` | replace `\|\|` with `&&`");
    }
}
