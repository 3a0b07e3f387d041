//! Retries socket reads that a signal has interrupted.

use std::io;

/// Repeats `read` while it fails with `EINTR`, and returns its first other result.
///
/// Linux does not restart a read on a socket that has a timeout. Even the ignored SIGCHLD interrupts the read, if it
/// arrives while another test's thread blocks signals to spawn a process. Wrap each `read`, `recv`, `recv_from` and
/// `peek` on such a socket. `read_exact`, `read_to_end`, `read_line` and `lines` already retry.
///
/// # Errors
/// Returns any other error of `read`.
pub fn uninterrupted<T>(mut read: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    loop {
        match read() {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            result => return result,
        }
    }
}
