//! Records the git commit of a release build for `src/commands/revision.rs`, and lists the checkers' rules for
//! `src/plans/coverage.rs`. `lictor-madsim` links to this file.
//!
//! The script does not depend on git's files, because each of its runs rebuilds the library.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs, io};

/// The sources of both simulators, relative to the root of the repository.
const SOURCES: [&str; 12] = [
    "Cargo.lock",
    "core/base/src",
    "core/raft/src",
    "core/gossip/src",
    "core/engine/src",
    "http/types/src",
    "http/api/src",
    "http/client/src",
    "sim/figures/src",
    "sim/model/src",
    "sim/components/src",
    "sim/src",
];

/// The further sources of `lictor-madsim`.
const DRIVER_SOURCES: [&str; 4] = ["runtime", "http/server/src", "cli/agent/src", "sim/madsim"];

/// What is known about the sources of a build.
#[derive(Default)]
struct Origin {
    revision: String,
    /// The path of git's reflog, which Git extends on every commit and checkout.
    reflog: Option<String>,
}

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed=build.rs");
    // Debug builds skip the commit, so that a commit does not rebuild the tests.
    let is_release = env::var("PROFILE").as_deref() == Ok("release");
    let origin = is_release.then(|| packaged().or_else(checked_out)).flatten().unwrap_or_default();
    println!("cargo::rustc-env=LICTOR_SOURCE_REVISION={}", origin.revision);

    let reflog = match origin.reflog {
        Some(path) if Path::new(&path).is_absolute() => format!("include_bytes!({path:?})"),
        Some(path) => format!(r#"include_bytes!(concat!(env!("CARGO_MANIFEST_DIR"), "/", {path:?}))"#),
        None => "&[]".to_owned(),
    };
    let folder = PathBuf::from(env::var("OUT_DIR").map_err(io::Error::other)?);
    if env::var("CARGO_PKG_NAME").as_deref() == Ok("lictor-sim") {
        println!("cargo::rerun-if-changed=src/check");
        fs::write(folder.join("rules.txt"), rules_in(Path::new("src/check"))?)?;
    }
    fs::write(folder.join("reflog.rs"), reflog)
}

/// Returns the rules that the uses of `require!` in a file or folder name with a literal, one per line.
fn rules_in(path: &Path) -> io::Result<String> {
    if path.is_dir() {
        return fs::read_dir(path)?.map(|entry| rules_in(&entry?.path())).collect();
    }
    let code: String = String::from_utf8_lossy(&fs::read(path)?).split_whitespace().collect();
    // The rule is the argument before the list of subjects.
    let heads = code.split("require!(").skip(1).filter_map(|arguments| Some(arguments.split_once(",[")?.0));
    let rules = heads.filter_map(|head| head.strip_suffix('"')?.rsplit('"').next());
    Ok(rules.flat_map(|rule| [rule, "\n"]).collect())
}

/// Returns the commit that `cargo package` recorded, or `None` if this is not a packaged crate.
fn packaged() -> Option<Origin> {
    let info = fs::read_to_string(".cargo_vcs_info.json").ok()?;
    let commit = info.split_once(r#""sha1": ""#)?.1.get(..7)?;
    Some(Origin { revision: revision(commit, info.contains(r#""dirty": true"#)), reflog: None })
}

/// Asks git for the commit, and tells Cargo to watch the sources.
fn checked_out() -> Option<Origin> {
    // Ignore git if the sources are vendored in another project's repository.
    let (root, further) = match git(&["rev-parse", "--show-prefix"])?.as_str() {
        "sim/" => ("..", &[][..]),
        "sim/madsim/" => ("../..", &DRIVER_SOURCES[..]),
        _ => return None,
    };
    let mut status = ["status", "--porcelain", "--"].map(str::to_owned).to_vec();
    for source in SOURCES.iter().chain(further) {
        println!("cargo::rerun-if-changed={root}/{source}");
        status.push(format!("{root}/{source}"));
    }
    let commit = git(&["rev-parse", "HEAD"])?;
    let is_dirty = git(&status).is_none_or(|files| !files.is_empty());

    let is_current = |path: &String| {
        let log = fs::read(path).unwrap_or_default();
        String::from_utf8_lossy(&log).lines().last().and_then(|line| line.split(' ').nth(1)) == Some(&commit)
    };
    let reflog = git(&["rev-parse", "--git-path", "logs/HEAD"]).filter(is_current);
    Some(Origin { revision: revision(commit.get(..7)?, is_dirty), reflog })
}

fn revision(commit: &str, is_dirty: bool) -> String {
    format!("{commit}{}", if is_dirty { "-dirty" } else { "" })
}

/// Returns the output of git, or `None` if git fails or is not installed.
fn git(args: &[impl AsRef<std::ffi::OsStr>]) -> Option<String> {
    let output = Command::new("git").args(args).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
