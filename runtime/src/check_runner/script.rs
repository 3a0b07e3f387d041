//! Runs script checks. The result consists of the exit code and the tail of the output. If the check times out or is
//! cancelled, its whole process group is stopped. See [`crate::process`] for which processes belong to a command.

use std::io;

use lictor_core::check_run::Command;
use lictor_core::io::CheckResult;
use tokio::io::AsyncReadExt;

use super::tail::Tail;
use crate::error::describe;
use crate::process::{Tracked, shell};
use crate::task_tracker::TaskTracker;

/// Size of the read buffer.
const READ_BYTES: usize = 16 << 10;

/// Runs a command and waits for it to exit. Dropping the future stops the command, and leaves its output in `tail`.
pub(super) async fn run(tasks: &TaskTracker, command: &Command, tail: &mut Tail) -> CheckResult {
    let shell = shell();
    let outcome = match words_of(command, &shell) {
        Some(program) => match Tracked::start(tasks, &program, &[], None).await {
            Ok(process) => follow(process, tail).await,
            Err(error) => Err(io::Error::new(error.kind(), format!("{}: {}", program[0], describe(&error)))),
        },
        None => Err(io::Error::new(io::ErrorKind::InvalidInput, "there is no command to run")),
    };
    outcome.unwrap_or_else(|error| CheckResult::Failed { reason: describe(&error) })
}

/// Returns the program and its arguments, or `None` if the command is an empty argument list.
fn words_of<'a>(command: &'a Command, shell: &'a str) -> Option<Vec<&'a str>> {
    match command {
        Command::Shell(line) => Some(vec![shell, "-c", line]),
        Command::Program(words) if words.is_empty() => None,
        Command::Program(words) => Some(words.iter().map(String::as_str).collect()),
    }
}

async fn follow(mut process: Tracked, tail: &mut Tail) -> io::Result<CheckResult> {
    let mut buffer = vec![0; READ_BYTES];
    loop {
        match process.output().read(&mut buffer).await? {
            0 => break,
            count => tail.push(&buffer[..count]),
        }
    }
    let status = process.child().ended().await?;
    Ok(std::mem::take(tail).exited(status.code()))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::process::testing::{TIMEOUT, gone, hanging, numbers, tasks};

    async fn run(tasks: &TaskTracker, command: &Command) -> CheckResult {
        super::run(tasks, command, &mut Tail::default()).await
    }

    async fn run_line(line: &str) -> CheckResult {
        let (tasks, _end, _inbox) = tasks();
        tokio::time::timeout(TIMEOUT, run(&tasks, &Command::Shell(line.to_owned()))).await.unwrap()
    }

    fn exited(code: Option<i32>, output: &str) -> CheckResult {
        CheckResult::Exited { code, output: output.to_owned().into(), total: output.len() as u64 }
    }

    #[tokio::test]
    async fn command_reports_exit_code_and_output() {
        assert_eq!(run_line("echo fine").await, exited(Some(0), "fine\n"));
        let both = "for n in 1 2 3; do echo out $n; echo err $n >&2; done; exit 2";
        assert_eq!(run_line(both).await, exited(Some(2), "out 1\nerr 1\nout 2\nerr 2\nout 3\nerr 3\n"));
        assert_eq!(run_line("kill -9 $$").await, exited(None, ""));
        assert_eq!(run_line("cat; echo no input").await, exited(Some(0), "no input\n"));
        // The runner waits for the exit code even after the command has closed its output.
        assert_eq!(run_line("exec >/dev/null 2>&1; sleep 0.1; exit 5").await, exited(Some(5), ""));
    }

    #[tokio::test]
    async fn program_runs_without_shell() {
        let (tasks, _end, _inbox) = tasks();
        let program = |words: &[&str]| Command::Program(words.iter().map(|word| (*word).to_owned()).collect());
        assert_eq!(run(&tasks, &program(&["echo", "$HOME; x"])).await, exited(Some(0), "$HOME; x\n"));
        let missing = run(&tasks, &program(&["/no/such/program"])).await;
        assert_eq!(missing, CheckResult::Failed { reason: "/no/such/program: no such file or directory".to_owned() });
        assert!(matches!(run(&tasks, &program(&[])).await, CheckResult::Failed { .. }));
    }

    #[tokio::test]
    async fn long_output_is_truncated_to_its_tail() {
        let CheckResult::Exited { code, output, total } = run_line("head -c 1048576 /dev/zero; echo end").await else {
            panic!("it did not end")
        };
        assert_eq!((code, total, output.len()), (Some(0), (1 << 20) + 4, 4096));
        assert!(output.ends_with(b"\0end\n"));
    }

    #[tokio::test]
    async fn dropped_command_is_killed_with_its_children() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("numbers");
        let (tasks, end, _inbox) = tasks();
        let command = Command::Shell(hanging(&file));
        let running = run(&tasks, &command);
        let found = tokio::select! {
            finding = running => panic!("it ended: {finding:?}"),
            found = numbers(&file, 3) => found,
        };
        drop(tasks);
        end.end().await;
        for number in found {
            gone(number).await;
        }
    }

    #[tokio::test]
    async fn stopped_agent_kills_its_commands() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("numbers");
        let (tasks, end, inbox) = tasks();
        let (own, command) = (tasks.clone(), Command::Shell(hanging(&file)));
        tasks.spawn(async move {
            let finding = run(&own, &command).await;
            own.send(lictor_core::io::Input::CheckDone { id: lictor_core::id::CheckRunId(1), finding });
        });
        let found = numbers(&file, 3).await;
        drop(tasks);
        end.end().await;
        for number in found {
            gone(number).await;
        }
        assert!(inbox.try_recv().is_err());
    }

    #[tokio::test]
    async fn background_process_with_output_keeps_command_running() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("numbers");
        let (tasks, end, _inbox) = tasks();
        let command = Command::Shell(format!("sleep 1000 & echo $! >{}; exit 0", file.display()));
        let started = async {
            let left = numbers(&file, 1).await[0];
            tokio::time::sleep(Duration::from_millis(300)).await;
            left
        };
        let left = tokio::select! {
            finding = run(&tasks, &command) => panic!("it ended: {finding:?}"),
            left = started => left,
        };
        drop(tasks);
        end.end().await;
        gone(left).await;
    }
}
