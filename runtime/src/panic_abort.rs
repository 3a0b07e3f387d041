//! Terminates the process after a fatal error. The process must not continue if a disk operation fails or the agent's
//! state violates an invariant. The other servers take over.

use std::sync::OnceLock;

/// The hook that runs before the process exits.
static HOOK: OnceLock<Box<dyn Fn() + Send + Sync>> = OnceLock::new();

/// Registers the hook that runs before the process exits, unless a hook is already registered.
pub(crate) fn set_hook(hook: Box<dyn Fn() + Send + Sync>) {
    let _ = HOOK.set(hook);
}

/// Logs the reason, and exits with status 1.
pub(crate) fn stop(why: &str) -> ! {
    exit(why, 1)
}

/// Logs the reason, runs the hook, and exits with `status`.
fn exit(why: &str, status: i32) -> ! {
    log(why);
    if let Some(hook) = HOOK.get() {
        hook();
    }
    std::process::exit(status)
}

/// A guard for a thread that the agent depends on. If the thread panics, the process exits with status 101, which is
/// Rust's usual status for a panic.
pub(crate) struct AbortOnPanic(pub(crate) &'static str);

impl Drop for AbortOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            // The panic hook has already printed the panic message.
            exit(&format!("{} panicked, which is a bug: stopping the agent", self.0), 101);
        }
    }
}

fn log(why: &str) {
    if tracing::dispatcher::has_been_set() {
        tracing::error!("{why}");
    } else {
        eprintln!("{why}");
    }
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Output};

    use crate::runtime::Runtime;

    /// Runs one test of this binary again in a child process, and returns its output. Returns `None` inside the child
    /// process.
    fn in_a_process(test: &str) -> Option<Output> {
        const MARK: &str = "LICTOR_TEST_DIES";
        if std::env::var_os(MARK).is_some() {
            return None;
        }
        let program = std::env::current_exe().unwrap();
        Some(Command::new(program).args(["--exact", test, "--nocapture"]).env(MARK, "1").output().unwrap())
    }

    #[test]
    fn thread_panic_ends_the_process() {
        let Some(output) = in_a_process("panic_abort::tests::thread_panic_ends_the_process") else {
            Runtime::before_fatal_exit(|| eprintln!("written out"));
            let thread = std::thread::spawn(|| {
                let _guard = super::AbortOnPanic("the thread of this test");
                panic!("on purpose");
            });
            let _ = thread.join();
            return;
        };
        let output_text = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(101), "{output_text}");
        assert!(
            output_text.contains("on purpose") && output_text.contains("the thread of this test panicked"),
            "{output_text}"
        );
        assert!(output_text.ends_with("written out\n"), "{output_text}");
    }

    #[test]
    fn disk_failure_ends_the_process_with_reason() {
        let Some(output) = in_a_process("panic_abort::tests::disk_failure_ends_the_process_with_reason") else {
            Runtime::before_fatal_exit(|| eprintln!("written out"));
            super::stop("cannot sync raft/wal-1: Input/output error")
        };
        let output_text = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(1), "{output_text}");
        assert!(output_text.contains("cannot sync raft/wal-1"), "{output_text}");
        assert!(output_text.ends_with("written out\n"), "{output_text}");
    }
}
