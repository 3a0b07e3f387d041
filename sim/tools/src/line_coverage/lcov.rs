//! Execution counts of source lines, as `llvm-cov export -format=lcov` writes them.

use std::collections::BTreeMap;
use std::path::Path;

/// The execution count of each instrumented line, keyed by file name and line number. File names are relative to the
/// workspace.
#[derive(Debug, Default)]
pub(crate) struct Lines(pub(super) BTreeMap<String, BTreeMap<usize, u64>>);

impl Lines {
    /// Parses a tracefile. Files outside `root` are ignored.
    pub(super) fn parse(text: &str, root: &Path) -> Self {
        let mut lines = Self::default();
        for record in text.split("SF:").skip(1) {
            let path = Path::new(record.lines().next().unwrap_or_default());
            let Ok(name) = path.strip_prefix(root) else { continue };
            let counts = record.lines().filter_map(|line| {
                let (number, count) = line.strip_prefix("DA:")?.split_once(',')?;
                Some((number.parse().ok()?, count.parse().ok()?))
            });
            lines.0.insert(name.to_string_lossy().into_owned(), counts.collect());
        }
        lines
    }

    /// Adds the counts of another run.
    pub(super) fn add(&mut self, other: &Self) {
        for (name, counts) in &other.0 {
            let sums = self.0.entry(name.clone()).or_default();
            for (line, count) in counts {
                let sum = sums.entry(*line).or_default();
                *sum = sum.saturating_add(*count);
            }
        }
    }

    /// Returns how often a line ran, or `None` if the line is not instrumented.
    pub(crate) fn count(&self, file: &str, line: usize) -> Option<u64> {
        self.0.get(file)?.get(&line).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_of_workspace_files_are_summed() {
        let text = "SF:/w/core/a.rs\nFNDA:4,f\nDA:3,4\nDA:4,0\nend_of_record\nSF:/other/b.rs\nDA:1,1\nend_of_record\n";
        let mut lines = Lines::parse(text, Path::new("/w"));
        lines.add(&Lines::parse("SF:/w/core/a.rs\nDA:3,1\n", Path::new("/w")));
        assert_eq!([3, 4, 5].map(|line| lines.count("core/a.rs", line)), [Some(5), Some(0), None]);
        assert_eq!(lines.0.len(), 1);
    }
}
