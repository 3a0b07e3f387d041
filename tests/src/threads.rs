//! Raises the default number of test threads in the binaries that link this crate.
//!
//! Tests of real processes mostly wait for elections and timeouts, so one thread per core would leave the machine idle.
//! `RUST_TEST_THREADS` and `--test-threads` still override the number.

#![expect(unsafe_code, reason = "the test harness has no safe hook that runs before it starts its threads")]

use std::{env, thread};

const THREADS_PER_CORE: usize = 3;

// SAFETY: The loader calls each entry of this section as a C function. `set_default` does not need Rust's runtime.
#[used]
#[unsafe(link_section = ".init_array")]
static SET_DEFAULT: extern "C" fn() = set_default;

extern "C" fn set_default() {
    const VARIABLE: &str = "RUST_TEST_THREADS";
    if env::var_os(VARIABLE).is_none() {
        let cores = thread::available_parallelism().map_or(1, usize::from);
        // SAFETY: The process has only one thread before `main`.
        unsafe { env::set_var(VARIABLE, (cores * THREADS_PER_CORE).to_string()) };
    }
}
