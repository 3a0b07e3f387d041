//! The command lines and exit statuses of commands that run under a lock or as the handler of a watch.

use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;

pub use lictor_runtime::child::Child;
use rustix::process::Signal;

use super::signals::go_name;

/// Returns the program and arguments that run `line` in a shell.
pub fn shell_command(line: &str) -> Vec<String> {
    vec![lictor_runtime::shell(), "-c".to_owned(), line.to_owned()]
}

/// Describes an exit status in Go's wording.
pub fn describe_status(status: ExitStatus) -> String {
    if let Some(code) = status.code() {
        return format!("exit status {code}");
    }
    let Some(name) = status.signal().and_then(Signal::from_named_raw).and_then(go_name) else {
        return format!("signal: signal {}", status.signal().unwrap_or_default());
    };
    let dump = if status.core_dumped() { " (core dumped)" } else { "" };
    format!("signal: {name}{dump}")
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn ended(line: &str) -> String {
        let program = ["/bin/sh", "-c", line].map(str::to_owned);
        let mut child = Child::start(&program, None, None, &[("MARK", "true".to_owned())], None).await.unwrap();
        describe_status(child.ended().await.unwrap())
    }

    #[tokio::test]
    async fn exit_statuses_use_go_wording() {
        assert_eq!(ended("exit 3").await, "exit status 3");
        assert_eq!(ended("kill -TERM $$").await, "signal: terminated");
        assert_eq!(ended("test \"$MARK\" = true").await, "exit status 0");
    }

    #[tokio::test]
    async fn signals_reach_the_whole_process_group() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let path = file.path().display();
        // The inner shell records the signal, and the outer shell waits for the inner shell. Standard error is closed
        // because a shell prints a message when a signal kills its child.
        let line = format!(
            "exec 2>/dev/null; sh -c 'trap \"echo inner >> {path}; exit\" TERM; echo up >> {path}; while :; do sleep 0.01; done' & wait; wait"
        );
        let program = ["/bin/sh".to_owned(), "-c".to_owned(), format!("trap : TERM; {line}")];
        let mut child = Child::start(&program, None, None, &[], None).await.unwrap();
        let read = || std::fs::read_to_string(file.path()).unwrap();
        while !read().contains("up") {
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        }
        child.terminate();
        child.ended().await.unwrap();
        assert!(read().contains("inner"));
    }
}
