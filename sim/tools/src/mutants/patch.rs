//! Reads the planted bugs. Each bug is a patch file. A short header precedes the diff, and `git apply` ignores this
//! header:
//!
//! ```text
//! Bug: A vote leaves before it is on the disk.
//! Scenario: kv
//! ```
//!
//! By design, the simulator cannot find some bugs. The header of such a bug names no scenario. Instead, a
//! `Test: cargo test …` line names a test that finds the bug.

use std::path::{Path, PathBuf};

use lictor_sim::scenario::ScenarioName;

/// A planted bug.
#[derive(Debug)]
pub(super) struct Mutant {
    /// The patch's file name without the extension.
    pub(super) name: String,
    /// A one-sentence description of the bug.
    pub(super) bug: String,
    pub(super) finder: Finder,
    pub(super) path: PathBuf,
    pub(super) text: String,
}

/// The scenario or test that must detect a bug.
#[derive(Debug)]
pub(super) enum Finder {
    Scenario(ScenarioName),
    /// The arguments to pass to `cargo test`.
    Test(Vec<String>),
}

/// Reads all patches in a folder, sorted by name.
pub(super) fn read_all(folder: &Path) -> Result<Vec<Mutant>, String> {
    let failed = |why| format!("cannot list {}: {why}", folder.display());
    let files = std::fs::read_dir(folder).map_err(failed)?.collect::<Result<Vec<_>, _>>().map_err(failed)?;
    let mut paths: Vec<PathBuf> = files.into_iter().map(|file| file.path()).collect();
    paths.retain(|path| path.extension().is_some_and(|ending| ending == "patch"));
    paths.sort();
    paths.into_iter().map(read).collect()
}

fn read(path: PathBuf) -> Result<Mutant, String> {
    let text = String::from_utf8_lossy(&super::read(&path)?).into_owned();
    let name = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
    let (bug, finder) = parse(&text).map_err(|why| format!("{}: {why}", path.display()))?;
    Ok(Mutant { name, bug, finder, path, text })
}

/// Parses the header of a patch. Returns the bug's description, and the scenario or test that must detect the bug.
fn parse(text: &str) -> Result<(String, Finder), String> {
    let head = || text.lines().take_while(|line| !line.starts_with("diff "));
    let field = |key: &str| head().find_map(|line| line.strip_prefix(key)).map(str::trim);
    let bug = field("Bug:").ok_or("there is no `Bug: …` line before the diff")?;
    let finder = match (field("Scenario:"), field("Test:")) {
        (Some(scenario), None) => Finder::Scenario(scenario.parse()?),
        (None, Some(test)) => {
            let arguments =
                test.strip_prefix("cargo test ").ok_or("the command after `Test:` must begin with `cargo test`")?;
            Finder::Test(arguments.split_whitespace().map(str::to_owned).collect())
        }
        _ => return Err("expected a `Scenario: …` line or a `Test: …` line before the diff, but not both".to_owned()),
    };
    Ok((bug.to_owned(), finder))
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn header_names_the_bug_and_its_finder() {
        let (bug, finder) = parse("Bug: It is wrong.\nScenario: locks\n\ndiff --git a/x b/x\n").unwrap();
        assert_eq!(bug, "It is wrong.");
        assert!(matches!(finder, Finder::Scenario(scenario) if scenario.to_string() == "locks"));
        let (_, finder) = parse("Bug: b\nTest: cargo test -p lictor-raft --lib x\ndiff\n").unwrap();
        assert!(matches!(finder, Finder::Test(arguments) if arguments == ["-p", "lictor-raft", "--lib", "x"]));
        for wrong in [
            "Scenario: kv\n",
            "Bug: b\n",
            "Bug: b\nScenario: nowhere\n",
            "Bug: b\nScenario: kv\nTest: cargo test x\n",
            "Bug: b\nTest: x\n",
            "Bug: b\ndiff --git a/x b/x\nScenario: kv\n",
        ] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }

    fn root() -> &'static Path {
        Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap()
    }

    #[test]
    fn every_patch_has_a_header() {
        let all = read_all(&root().join("sim/mutants")).unwrap();
        assert!(all.len() >= 40, "{} bugs", all.len());
    }

    #[test]
    fn every_patch_applies() {
        if !lictor_tests::require_program("git") {
            return;
        }
        let mut git = Command::new("git");
        git.current_dir(root()).args(["apply", "--check"]);
        git.args(read_all(&root().join("sim/mutants")).unwrap().iter().map(|mutant| &mutant.path));
        let output = git.output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
}
