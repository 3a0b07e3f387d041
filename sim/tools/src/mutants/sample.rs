//! The `sample` command. It generates mutants of the core crates, and measures how many of them the simulator detects.
//!
//! Hand-written bugs have the same blind spots as the checkers, because both were written together. A random sample of
//! the mutants from `cargo mutants --list` avoids this bias.

use std::path::Path;
use std::process::Command;

use lictor_core::rng::Rng;
use lictor_sim::swarm::processors;
use serde::Deserialize;

use super::build::Builds;
use super::merge::Files;
use super::probe::{self, Verdict};
use super::tree::Tree;
use crate::line_coverage::{self, Lines};
use crate::parallel::run_parallel;
use crate::rust_source::{begins_formatting, begins_function, blocks};
use crate::workspace;

const PACKAGES: [&str; 4] = ["lictor-base", "lictor-raft", "lictor-gossip", "lictor-core"];

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Seed that selects the sample. Use a new seed once you have fixed the test gaps that a sample revealed
    #[arg(long)]
    seed: u64,
    /// Number of mutants
    #[arg(long, default_value_t = 150)]
    count: usize,
    /// CPU time limit for each mutant
    #[arg(long, value_name = "TIME", default_value = "120", value_parser = crate::time::parse_seconds)]
    seconds: u64,
    /// Search only for the mutants with these numbers, for example to give earlier survivors more time
    #[arg(long, value_name = "NUMBER", value_delimiter = ',')]
    only: Vec<usize>,
}

/// An entry of `cargo mutants --list --json`.
#[derive(Debug, Deserialize)]
struct Mutation {
    file: String,
    span: Span,
    replacement: String,
}

/// The range of source text that a mutation replaces. The end is exclusive.
#[derive(Debug, Deserialize)]
struct Span {
    start: Position,
    end: Position,
}

/// A 1-based line and column. The column is counted in characters.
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
    /// Returns the source with the mutation applied.
    fn apply(&self, source: &str) -> String {
        let (start, end) = (self.span.start.offset(source), self.span.end.offset(source));
        format!("{}{}{}", &source[..start], self.replacement, &source[end..])
    }

    /// Formats the mutation's location and change as two cells of a Markdown table.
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

    /// Returns the scenarios that execute the mutated line, sorted by descending execution count.
    fn scenarios(&self, profiles: &[(&'static str, Lines)]) -> Vec<&'static str> {
        // The first line of a replaced body or match arm may have no coverage counter, so use the nearest counter above
        // it.
        let count = |lines: &Lines| (1..=self.span.start.line).rev().find_map(|line| lines.count(&self.file, line));
        let mut counts: Vec<_> = profiles.iter().map(|(name, lines)| (count(lines).unwrap_or(0), *name)).collect();
        counts.sort_by_key(|(count, _)| std::cmp::Reverse(*count));
        counts.into_iter().filter(|(count, _)| *count > 0).map(|(_, name)| name).collect()
    }
}

/// Picks a random sample of mutants, tests whether the simulator detects each one, and prints a table of results.
pub(crate) fn run(args: &Args) -> Result<(), String> {
    let root = workspace::root()?;
    let profiles = line_coverage::by_scenario(&root)?;
    let folder = root.join("target/mutants");
    let tree = Tree::copy(&root, &folder.join("tree"))?;
    // Pick extra candidates, because some of them will not compile.
    let candidates = draw(&tree, args.seed, args.count.saturating_mul(2))?;
    let simulator = folder.join(format!("sample-{}-{}-{:08x}", args.seed, args.count, tree.hash()));
    let mut built = build(&tree, &candidates, &simulator)?;
    built.truncate(args.count);
    let skipped = built.last().map_or(0, |last| last + 1 - built.len());
    if let Some(unknown) = args.only.iter().find(|mutant| !built.contains(mutant)) {
        return Err(format!("this sample has no mutant {unknown}: use the numbers in the first column of its table"));
    }
    built.retain(|mutant| args.only.is_empty() || args.only.contains(mutant));
    let search = |mutant: usize| {
        let verdict = probe::search(&simulator, mutant, &candidates[mutant].scenarios(&profiles), args.seconds)?;
        let place = candidates[mutant].describe(&tree.text(&candidates[mutant].file));
        say!("| {mutant} | {place} | {verdict} |");
        Ok(verdict)
    };
    say!("| number | place | change | result |\n|---:|---|---|---|");
    let verdicts = run_parallel(built.len() as u64, processors(), |n| search(built[n as usize]));
    let verdicts = verdicts.into_iter().collect::<Result<Vec<_>, String>>()?;
    let count = |wanted: fn(&Verdict) -> bool| verdicts.iter().filter(|verdict| wanted(verdict)).count();
    say!(
        "\n{} of {} mutants were detected, {} survived, and {} are on lines that no scenario executes",
        count(|verdict| matches!(verdict, Verdict::Found { .. })),
        verdicts.len(),
        count(|verdict| matches!(verdict, Verdict::Survived { .. })),
        count(|verdict| matches!(verdict, Verdict::NotExecuted)),
    );
    say!("{skipped} more mutants were skipped because they do not compile, or are in a constant or a `const fn`");
    Ok(())
}

/// Builds this program at the path `simulator`, including every candidate mutation that compiles. Returns the sorted
/// indexes of those candidates. Reuses an earlier build if there is one.
fn build(tree: &Tree, candidates: &[Mutation], simulator: &Path) -> Result<Vec<usize>, String> {
    let list = simulator.with_extension("json");
    let earlier = std::fs::read(&list).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
    if let Some(built) = earlier.filter(|_| simulator.exists()) {
        return Ok(built);
    }
    complain!("building a simulator with {} mutants", candidates.len());
    let changed =
        |mutation: &Mutation| Files::from([(mutation.file.clone(), mutation.apply(&tree.text(&mutation.file)))]);
    let changes: Vec<Files> = candidates.iter().map(changed).collect();
    let mut built =
        Builds::new(tree, simulator.with_file_name("build"), env!("CARGO_PKG_NAME")).merged(&changes, simulator)?;
    built.sort_unstable();
    built.dedup();
    std::fs::write(&list, format!("{built:?}")).map_err(|why| format!("cannot write {}: {why}", list.display()))?;
    Ok(built)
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
