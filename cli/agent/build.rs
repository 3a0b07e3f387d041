//! Embeds the git commit in release builds. `lictor version` prints the commit, and agents announce it to each other.
//! To build without git, set `LICTOR_REVISION`.

use std::env;
use std::path::Path;
use std::process::Command;

/// The paths that hold the binary's source code. They are relative to this package, and are used only when building
/// from a repository checkout.
const SOURCES: [&str; 7] =
    ["../../Cargo.toml", "../../Cargo.lock", "../../core", "../../http", "../../runtime", "../src", "src"];

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-env-changed=LICTOR_REVISION");
    // Debug builds skip the revision, so that a commit does not rebuild the tests.
    if env::var_os("LICTOR_REVISION").is_some() || env::var("PROFILE").as_deref() != Ok("release") {
        return;
    }
    if let Some(revision) = packaged_revision() {
        println!("cargo::rustc-env=LICTOR_REVISION={revision}");
        return;
    }
    // Ignore git if the sources are vendored in another project's repository.
    if git(&["rev-parse", "--show-prefix"]).as_deref() != Some("cli/agent/") {
        return;
    }
    let Some(commit) = git(&["rev-parse", "--short=7", "HEAD"]) else { return };
    let changed = git(&[&["status", "--porcelain", "--"], &SOURCES[..]].concat()).is_none_or(|files| !files.is_empty());
    println!("cargo::rustc-env=LICTOR_REVISION={commit}{}", if changed { "-dirty" } else { "" });
    // Git appends to this reflog on every commit and checkout. Cargo then sees the changed file and rebuilds the
    // package.
    let log = git(&["rev-parse", "--git-path", "logs/HEAD"]).filter(|log| Path::new(log).exists());
    for path in SOURCES.into_iter().chain(log.as_deref()) {
        println!("cargo::rerun-if-changed={path}");
    }
}

/// Returns the commit that `cargo package` recorded, or `None` if this is not a packaged crate.
fn packaged_revision() -> Option<String> {
    let info = std::fs::read_to_string(".cargo_vcs_info.json").ok()?;
    let commit = info.split_once(r#""sha1": ""#)?.1.get(..7)?;
    Some(format!("{commit}{}", if info.contains(r#""dirty": true"#) { "-dirty" } else { "" }))
}

/// Returns the output of git, or `None` if git fails or is not installed.
fn git(args: &[&str]) -> Option<String> {
    let output = Command::new("git").args(args).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
