//! Adapts tests to the machine. [`require`] skips a test visibly if the machine lacks a program, a privilege or a file
//! that the test needs. [`sweep`] shortens the tests that would be slow in an unoptimized build.
//!
//! Every prerequisite has a one-word name. For a program, this is the name of the executable. A script that installs
//! prerequisites should list their names in the environment variable `LICTOR_TEST_PROVIDED`, separated by spaces. If a
//! listed prerequisite is missing, the test fails instead of being skipped.
//!
//! ```
//! use lictor_test_require::{require, require_program};
//!
//! if !require_program("sh") {
//!     return;
//! }
//! let Some(full_disk) = require("/dev/full", std::fs::File::open("/dev/full")) else { return };
//! ```

mod sweep;

use std::fmt::Display;
use std::io::{self, Write as _};
use std::path::PathBuf;
use std::{env, thread};

pub use sweep::sweep;

/// Unwraps `attempt`, which is the result of trying to obtain the prerequisite `name`. If the attempt failed, prints a
/// `SKIPPED` line with the test's name and the error, and returns `None`.
///
/// # Panics
/// Panics if the attempt failed although `LICTOR_TEST_PROVIDED` lists `name`.
#[must_use]
#[track_caller]
pub fn require<T>(name: &str, attempt: Result<T, impl Display>) -> Option<T> {
    let error = match attempt {
        Ok(value) => return Some(value),
        Err(error) => error,
    };
    let provided = env::var("LICTOR_TEST_PROVIDED").unwrap_or_default();
    assert!(
        !provided.split_whitespace().any(|provided| provided == name),
        "{name} is listed in LICTOR_TEST_PROVIDED, but is not available: {error}"
    );
    // The test harness names each thread after its test.
    let test = thread::current();
    let reason = error.to_string().trim().replace('\n', " ");
    let line = format!("SKIPPED {}: needs {name}: {reason}\n", test.name().unwrap_or("a test"));
    // The harness captures `eprintln!` and discards the output of a passing test, but does not capture direct writes.
    let _ = io::stderr().write_all(line.as_bytes());
    None
}

/// Returns whether `program` is on the `PATH`. Reports a missing program in the same way as [`require`].
#[must_use]
#[track_caller]
pub fn require_program(program: &str) -> bool {
    require(program, find_program(program)).is_some()
}

/// Returns whether the long forms of the tests are selected, which is the prerequisite `long-sweeps`. Only a test whose
/// size is its point may require it, and `size` completes the sentence "the test …", as in `"fills a log of 64 MiB"`.
/// Other expensive tests get a short form with [`sweep`].
#[must_use]
#[track_caller]
pub fn require_full_size(size: &str) -> bool {
    let refusal = format!("the test {size}, so it runs only with LICTOR_TEST_SWEEPS=long");
    require("long-sweeps", sweep(Err(refusal), Ok(()))).is_some()
}

/// Looks `program` up on the `PATH`.
///
/// # Errors
/// Fails if no directory of the `PATH` contains the program.
pub fn find_program(program: &str) -> Result<PathBuf, &'static str> {
    let path = env::var_os("PATH").unwrap_or_default();
    let mut files = env::split_paths(&path).map(|directory| directory.join(program));
    files.find(|file| file.is_file()).ok_or("the program is not on the PATH")
}
