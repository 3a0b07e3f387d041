//! Formats the coverage report. The report lists the functions that never ran, and the share of executed lines in each
//! part of Lictor.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use super::Lines;
use crate::rust_source::{begins_formatting, begins_function, blocks};

/// The folders of the production crates that the simulator links.
const CRATES: [&str; 7] =
    ["core/base", "core/raft", "core/gossip", "core/engine", "http/types", "http/api", "http/client"];

/// The number of executed lines and the total number of instrumented lines.
#[derive(Clone, Copy, Debug, Default)]
struct Share {
    executed: usize,
    all: usize,
}

/// Returns the name of the table row that a file belongs to. Each crate has one row. The engine is the exception, with
/// one row for each top-level module folder.
fn part(file: &str) -> Option<String> {
    let (folder, inside) = file.split_once("/src/").filter(|(folder, _)| CRATES.contains(folder))?;
    Some(match inside.split_once('/') {
        Some((module, _)) if folder == "core/engine" => format!("{folder}/src/{module}"),
        _ => folder.to_owned(),
    })
}

/// Formats the coverage report, using `read` to load source files. Implementations of `Display` and `Debug` are not
/// counted.
pub(super) fn report(
    lines: &Lines,
    read: impl Fn(&str) -> Result<String, String>,
    with_lines: Option<&str>,
) -> Result<String, String> {
    let (mut functions, mut listing) = (String::new(), String::new());
    let mut shares: BTreeMap<String, Share> = BTreeMap::new();
    for (file, counts) in &lines.0 {
        let Some(part) = part(file) else { continue };
        let source = read(file)?;
        let formatting = blocks(&source, begins_formatting);
        let mut counts = counts.clone();
        counts.retain(|line, _| formatting.iter().all(|block| !block.lines.contains(line)));
        for row in [part].into_iter().chain(file.starts_with("core/").then(|| "total of core".to_owned())) {
            let share = shares.entry(row).or_default();
            share.executed += counts.values().filter(|count| **count > 0).count();
            share.all += counts.len();
        }
        for function in blocks(&source, begins_function) {
            if counts.range(function.lines.clone()).map(|(_, count)| *count).max() == Some(0) {
                let _ = writeln!(functions, "  {file}:{} {}", function.lines.start(), function.name());
            }
        }
        if with_lines.is_some_and(|prefix| file.starts_with(prefix)) {
            for (number, text) in (1..).zip(source.lines()).filter(|(number, _)| counts.get(number) == Some(&0)) {
                let _ = writeln!(listing, "  {file}:{number}: {}", text.trim());
            }
        }
    }
    let mut text = format!("Functions that never ran:\n{functions}\n");
    if with_lines.is_some() {
        let _ = writeln!(text, "Lines that never ran:\n{listing}");
    }
    text.push_str("| part | lines | executed | share |\n|---|---:|---:|---:|\n");
    for (part, Share { executed, all }) in shares {
        let _ =
            writeln!(text, "| {part} | {all} | {executed} | {:.1} % |", 100.0 * executed as f64 / all.max(1) as f64);
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    const SOURCE: &str = "\
fn used(flag: bool) {
    if flag {
        rare();
    }
}
fn unused() {}
impl Debug for Secret {
    fn fmt(&self) {}
}
";

    #[test]
    fn report_lists_unused_functions_and_ignores_formatting_and_the_simulator() {
        let counts = "DA:1,2\nDA:2,2\nDA:3,0\nDA:5,2\nDA:6,0\nDA:8,0\n";
        let tracefile = format!("SF:/w/core/engine/src/state/kv.rs\n{counts}SF:/w/sim/src/runs/run.rs\n{counts}");
        let text = report(&Lines::parse(&tracefile, Path::new("/w")), |_| Ok(SOURCE.to_owned()), Some("core")).unwrap();
        assert!(text.starts_with("Functions that never ran:\n  core/engine/src/state/kv.rs:6 unused\n\n"), "{text}");
        assert!(text.contains("kv.rs:3: rare();\n"), "{text}");
        let table = "| core/engine/src/state | 5 | 3 | 60.0 % |\n| total of core | 5 | 3 | 60.0 % |\n";
        assert!(text.ends_with(table), "{text}");
    }
}
