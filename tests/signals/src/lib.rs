//! Ensures that the child processes of a test start with default signal handling and an empty signal mask.
//!
//! Ignored and blocked signals stay that way across `exec`. For example, `nohup` ignores SIGHUP, and a script's
//! background job ignores SIGINT and SIGQUIT. Without a reset, a child process would miss the signals that its test
//! sends.
//!
//! A test binary that starts processes links this crate with `use lictor_test_signals as _;`, or through `lictor-tests`.
//! The reset runs before `main`, so it also covers children that the code under test starts.

#![expect(unsafe_code, reason = "signal dispositions and code that runs before `main` have no safe interface")]

use std::{mem, ptr};

use libc::{SIG_DFL, SIG_IGN, SIGHUP, SIGINT, SIGQUIT, c_int, sighandler_t};

// SAFETY: The loader calls each entry of this section as a C function. `reset` does not need Rust's runtime.
#[used]
#[unsafe(link_section = ".init_array")]
static RESET: extern "C" fn() = reset;

/// Restores the default handling of ignored signals, and clears the signal mask. Runs while the process has only one
/// thread, so all later threads inherit the new mask.
extern "C" fn reset() {
    for signal in (1..=libc::SIGRTMAX()).filter(|signal| is_ignored(*signal)) {
        // Install a handler that does nothing, so that the test binary still survives a hangup under `nohup`. Child
        // processes get the default behavior, because `exec` resets handlers.
        let is_from_terminal = [SIGHUP, SIGINT, SIGQUIT].contains(&signal);
        let handler = if is_from_terminal { discard as extern "C" fn(c_int) as sighandler_t } else { SIG_DFL };
        // SAFETY: The handler is the default, or a function that does nothing.
        unsafe { libc::signal(signal, handler) };
    }
    // SAFETY: Zeroes are a valid `sigset_t`, and the pointers are valid or null where that is allowed.
    unsafe {
        let mut empty = mem::zeroed();
        libc::sigemptyset(&raw mut empty);
        libc::sigprocmask(libc::SIG_SETMASK, &raw const empty, ptr::null_mut());
    }
}

fn is_ignored(signal: c_int) -> bool {
    // SAFETY: Zeroes are a valid `sigaction`. Without a new action, the call only reads the current one.
    unsafe {
        let mut action: libc::sigaction = mem::zeroed();
        libc::sigaction(signal, ptr::null(), &raw mut action) == 0 && action.sa_sigaction == SIG_IGN
    }
}

extern "C" fn discard(_: c_int) {}
