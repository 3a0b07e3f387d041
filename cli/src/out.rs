//! Macros and functions that print command output.
//!
//! A closed pipe is not an error, because it means that the reader needs no more output. Any other failure to write to
//! standard output is reported on standard error and in the exit status.

use std::fmt;
use std::io::{self, Write as _};
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};

/// Whether a write to standard output has failed.
static LOST: AtomicBool = AtomicBool::new(false);

/// Prints a line on standard output.
macro_rules! say {
    ($($words:tt)*) => { $crate::out::print(format_args!("{}\n", format_args!($($words)*))) };
}

/// Prints text on standard output, without an additional newline.
macro_rules! show {
    ($($words:tt)*) => { $crate::out::print(format_args!($($words)*)) };
}

/// Prints a line on standard error.
macro_rules! complain {
    ($($words:tt)*) => { $crate::out::print_error(format_args!("{}\n", format_args!($($words)*))) };
}

pub(crate) fn print(text: fmt::Arguments<'_>) {
    let mut out = io::stdout().lock();
    if let Err(error) = out.write_fmt(text).and_then(|()| out.flush())
        && error.kind() != io::ErrorKind::BrokenPipe
    {
        LOST.store(true, Ordering::Relaxed);
        print_error(format_args!("cannot write to standard output: {error}\n"));
    }
}

pub(crate) fn print_error(text: fmt::Arguments<'_>) {
    // There is no other place to report a failure.
    let _ = io::stderr().lock().write_fmt(text);
}

/// Returns `code`, or a failure status if any output was lost.
pub(crate) fn status(code: ExitCode) -> ExitCode {
    if LOST.load(Ordering::Relaxed) { ExitCode::FAILURE } else { code }
}
