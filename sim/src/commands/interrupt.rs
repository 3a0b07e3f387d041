//! Handles Ctrl-C and similar signals, so that a command can stop its programs or print its totals before it exits.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::signal::unix::{SignalKind, signal};

static INTERRUPTED: AtomicBool = AtomicBool::new(false);

/// Installs the handlers for SIGINT and SIGTERM.
pub(crate) fn listen() -> io::Result<()> {
    on_signal(|| INTERRUPTED.store(true, Ordering::Relaxed))
}

/// Runs `action` on a new thread when the first SIGINT or SIGTERM arrives.
pub(crate) fn on_signal(action: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let (mut interrupt, mut terminate) = {
        let _context = runtime.enter();
        (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?)
    };
    std::thread::Builder::new().spawn(move || {
        runtime.block_on(async {
            tokio::select! { _ = interrupt.recv() => {}, _ = terminate.recv() => {} }
        });
        action();
    })?;
    Ok(())
}

/// Returns whether a signal has arrived.
pub(crate) fn is_interrupted() -> bool {
    INTERRUPTED.load(Ordering::Relaxed)
}
