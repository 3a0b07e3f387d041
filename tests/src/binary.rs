//! Locates the `lictor` binary under test, and builds it if it is missing or out of date.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::time::SystemTime;
use std::{env, fs, io};

/// Returns the path of the `lictor` binary.
///
/// Cargo tells a test only about the binaries of the test's own package. This function therefore looks for the binary
/// in the profile directory of the test executable. The variable `LICTOR_UNDER_TEST` selects another binary, for example
/// to confirm that a new test fails on a release.
///
/// # Panics
/// Panics if the binary cannot be built.
pub fn lictor() -> &'static Path {
    static BINARY: OnceLock<PathBuf> = OnceLock::new();
    BINARY.get_or_init(|| {
        if let Some(other) = env::var_os("LICTOR_UNDER_TEST") {
            return other.into();
        }
        // target/<profile>/build/<package>/<hash>/out/<test>
        let test = env::current_exe().expect("a test knows its own path");
        let profile = test.ancestors().nth(5).expect("tests lie five levels below their profile");
        let binary = profile.join(format!("lictor{}", env::consts::EXE_SUFFIX));
        if is_outdated(&binary) {
            build(profile);
        }
        binary
    })
}

/// Returns whether the binary is missing or older than any source file.
fn is_outdated(binary: &Path) -> bool {
    let Ok(built) = fs::metadata(binary).and_then(|data| data.modified()) else { return true };
    let workspace = workspace();
    let sources = ["Cargo.toml", "Cargo.lock", "core", "runtime", "http", "cli"];
    let last_modified = sources.iter().filter_map(|source| last_modified(&workspace.join(source)).ok()).max();
    last_modified.is_none_or(|last_modified| last_modified > built)
}

/// Returns the latest modification time of the files under `path`, excluding `tests` directories.
fn last_modified(path: &Path) -> io::Result<SystemTime> {
    let data = fs::metadata(path)?;
    if !data.is_dir() {
        return data.modified();
    }
    let mut last_modified = SystemTime::UNIX_EPOCH;
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        if entry.file_name() != "tests" {
            last_modified = last_modified.max(self::last_modified(&entry.path())?);
        }
    }
    Ok(last_modified)
}

fn build(profile: &Path) {
    let name = profile.file_name().and_then(|name| name.to_str()).expect("a profile's directory has its name");
    let name = if name == "debug" { "dev" } else { name };
    let target = profile.parent().expect("a profile's directory lies in the target directory");
    let cargo = env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut build = Command::new(cargo);
    // `--package` would select other features than the tests have, and compile the dependencies again.
    build.args(["build", "--quiet", "--bin", "lictor", "--profile", name]).arg("--target-dir").arg(target);
    // Cargo describes the test's package in these variables. Build scripts such as ring's read them too, so the
    // inherited values would make Cargo compile the engine again, here and in the next `cargo test`.
    let describes_package = |name: &str| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_");
    for (name, _) in env::vars_os().filter(|(name, _)| name.to_str().is_some_and(describes_package)) {
        build.env_remove(name);
    }
    let built = build.current_dir(workspace()).status().expect("cargo can be run");
    assert!(built.success(), "the binary under test could not be built");
}

fn workspace() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}
