//! Chooses between the short and the long form of an expensive test. `.ci/run` runs the short forms, and
//! `.ci/full` the long ones.

use std::fs::OpenOptions;
use std::io::{self, Write as _};
use std::path::Path;
use std::{env, thread};

/// Returns `long` if the environment variable `LICTOR_TEST_SWEEPS` is `long`, and `short` if it is `short` or unset.
/// The value is a number of seeds or cases, the size of a test's world, or a timer.
///
/// Both values must reach all of the test's assertions.
///
/// If `LICTOR_TEST_SWEEP_LOG` names a file, each call appends a line with the executable, a tab and the thread's name.
/// `.ci/full` repeats only these tests at full size, so do not share the result between tests, as in a `static`.
///
/// # Panics
/// Panics if `LICTOR_TEST_SWEEPS` has another value, or if the file cannot be written.
#[must_use]
#[track_caller]
pub fn sweep<T>(short: T, long: T) -> T {
    if let Some(log) = env::var_os("LICTOR_TEST_SWEEP_LOG") {
        record_caller(Path::new(&log)).expect("the file in LICTOR_TEST_SWEEP_LOG should be writable");
    }
    match env::var_os("LICTOR_TEST_SWEEPS") {
        None => short,
        Some(value) if value == "short" => short,
        Some(value) if value == "long" => long,
        Some(value) => panic!("LICTOR_TEST_SWEEPS is {}: expected `short` or `long`", value.display()),
    }
}

fn record_caller(log: &Path) -> io::Result<()> {
    let line = format!("{}\t{}\n", env::current_exe()?.display(), thread::current().name().unwrap_or_default());
    // A single write keeps the lines of parallel tests apart.
    OpenOptions::new().create(true).append(true).open(log)?.write_all(line.as_bytes())
}
