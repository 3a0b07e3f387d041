//! The libFuzzer entry point, which runs the target that `FUZZ_TARGET` names. See `fuzz/run`.

#![no_main]
#![allow(unsafe_code, missing_docs, reason = "libFuzzer calls functions of C that the macro defines")]

use std::path::Path;
use std::sync::LazyLock;

use libfuzzer_sys::fuzz_target;
use lictor_fuzz::{TARGETS, Target};

static TARGET: LazyLock<Target> = LazyLock::new(|| {
    let name = std::env::var("FUZZ_TARGET").expect("FUZZ_TARGET names the target");
    TARGETS.into_iter().find(|target| target.name == name).expect("fuzz/src/lib.rs has the targets")
});

/// Writes the seeds and the saved corpus to the directory that the fuzzer is about to read.
fn write_seeds() {
    let directory = std::env::var_os("FUZZ_SEEDS").expect("FUZZ_SEEDS names a directory");
    for (number, seed) in (TARGET.seeds)().into_iter().chain(TARGET.kept()).enumerate() {
        std::fs::write(Path::new(&directory).join(format!("seed-{number}")), seed).expect("seeds can be written");
    }
}

fuzz_target!(init: write_seeds(), |bytes: &[u8]| (TARGET.run)(bytes));
