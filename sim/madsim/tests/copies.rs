//! Checks that the copies of the driver match their originals, and that the planted bugs still apply.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use lictor_test_require::require_program;
use lictor_test_signals as _;

/// The copied packages, with the folders of their originals.
const COPIES: [(&str, &str); 6] = [
    ("lictor-agent", "cli/agent"),
    ("lictor-archive", "runtime/archive"),
    ("lictor-client", "http/client"),
    ("lictor-http", "http/server"),
    ("lictor-runtime", "runtime"),
    ("lictor-tls", "runtime/tls"),
];

fn folder() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn root() -> PathBuf {
    folder().join("../..").canonicalize().unwrap()
}

/// Returns the manifest of a copy. It has the original's features and dependencies, with stand-ins and copies renamed.
fn manifest_of_copy(name: &str, original: &str) -> String {
    let mut sections = String::new();
    let mut section = "";
    let text = fs::read_to_string(root().join(original).join("Cargo.toml")).unwrap();
    for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        section = if line.starts_with('[') { line } else { section };
        if section != "[features]" && section != "[dependencies]" && !section.ends_with(".dependencies]") {
            continue;
        }
        sections += &match line {
            "[dependencies]" => format!("\n{line}\n{}\n", renamed("std")),
            _ if line == section => format!("\n{line}\n"),
            _ if section == "[features]" => format!("{line}\n"),
            _ => format!("{}\n", renamed(line)),
        };
    }
    format!(
        r#"# Generated from {original}/Cargo.toml by `LICTOR_WRITE=1 .ci/quick copies`. Do not edit.
[package]
name = "{name}-copy"
version.workspace = true
edition.workspace = true
rust-version.workspace = true
license.workspace = true
description = "The source of {name}, compiled against the stand-ins"
publish = false

[lib]
path = "../../../../{original}/src/lib.rs"
test = false
doctest = false
bench = false
doc = false
{sections}
# The original is linted.
[lints]
rust = {{ unfulfilled_lint_expectations = "allow", unused = "allow" }}
clippy = {{ all = "allow" }}
"#
    )
}

/// Points a dependency to its stand-in or its copy, if it has one.
fn renamed(dependency: &str) -> String {
    let name = dependency.split(['.', ' ']).next().unwrap();
    let optional = if dependency.contains("optional = true") { ", optional = true" } else { "" };
    if folder().join("stand-ins").join(name).exists() {
        format!(r#"{name} = {{ package = "lictor-stand-in-{name}", path = "../../stand-ins/{name}"{optional} }}"#)
    } else if COPIES.iter().any(|(copy, _)| *copy == name) {
        let features = dependency.find(", features").map_or("", |at| &dependency[at..=dependency.rfind(']').unwrap()]);
        format!(r#"{name} = {{ package = "{name}-copy", path = "../{name}"{features}{optional} }}"#)
    } else {
        dependency.to_owned()
    }
}

#[test]
fn copied_manifests_match_their_originals() {
    for (name, original) in COPIES {
        let path = folder().join("copies").join(name).join("Cargo.toml");
        let expected = manifest_of_copy(name, original);
        if std::env::var_os("LICTOR_WRITE").is_some() {
            fs::write(&path, &expected).unwrap();
        }
        let found = fs::read_to_string(&path).unwrap();
        assert_eq!(
            found, expected,
            "run `LICTOR_WRITE=1 .ci/quick copies`, and give any crate that does I/O a stand-in"
        );
    }
}

fn files_below(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    entries.flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] }).collect()
}

#[test]
fn product_has_no_code_for_the_simulation() {
    let files: Vec<PathBuf> =
        ["core", "runtime", "http", "cli"].iter().flat_map(|top| files_below(&root().join(top))).collect();
    let sources: Vec<&PathBuf> = files.iter().filter(|file| file.extension().is_some_and(|it| it == "rs")).collect();
    assert!(sources.len() > 500, "the check sees only {} files", sources.len());
    for file in sources {
        let text = fs::read_to_string(file).unwrap();
        let is_conditional =
            |line: &str| line.contains("cfg") && line.contains("madsim") && !line.trim().starts_with("//");
        assert!(!text.lines().any(is_conditional), "{} depends on `--cfg madsim`", file.display());
    }
}

#[test]
fn planted_bugs_apply() {
    if !require_program("git") {
        return;
    }
    let patches = files_below(&folder().join("bugs"));
    assert!(!patches.is_empty());
    for patch in patches {
        let output = Command::new("git").args(["apply", "--check"]).arg(&patch).current_dir(root()).output().unwrap();
        assert!(output.status.success(), "{}: {}", patch.display(), String::from_utf8_lossy(&output.stderr));
    }
}
