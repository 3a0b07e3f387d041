//! Tests `Children` with real processes. Each test plays the role of the engine.

use std::path::Path;
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use rustix::process::Signal as System;

use super::*;
use crate::event::Event as AgentEvent;
use crate::process::testing::{TIMEOUT, gone, hanging, numbers, tasks};
use crate::task_tracker::TaskTrackerEnd;

const ID: RunId = RunId(1);
const PLENTY: usize = 1 << 20;

struct Fixture {
    children: Children,
    end: TaskTrackerEnd,
    inbox: Receiver<AgentEvent>,
}

impl Fixture {
    fn new() -> Self {
        let (tasks, end, inbox) = tasks();
        Self { children: Children::new(tasks), end, inbox }
    }

    fn start(&mut self, order: CommandSpec, credit: usize) {
        let env = vec![("LICTOR_PARAM_V".to_owned(), "$(echo injected); `id`".to_owned())];
        self.children.carry_out(Action::Start { id: ID, order, credit, env });
    }

    fn signal(&mut self, signal: Signal) {
        self.children.carry_out(Action::Signal { id: ID, signal });
    }

    fn next_event(&self, timeout: Duration) -> Option<Event> {
        match self.inbox.recv_timeout(timeout) {
            Ok(AgentEvent::Input(Input::Child { id: ID, event })) => Some(event),
            Ok(other) => panic!("unexpected: {other:?}"),
            Err(_) => None,
        }
    }

    /// Waits for the command to exit, and returns its complete output and its exit status.
    fn follow_through(&mut self) -> (Vec<u8>, Ended) {
        let mut written = Vec::new();
        loop {
            match self.next_event(TIMEOUT).expect("the next process event arrives in time") {
                Event::Wrote(bytes) => {
                    assert!(!bytes.is_empty());
                    self.children.carry_out(Action::Read { id: ID, bytes: bytes.len() });
                    written.extend_from_slice(&bytes);
                }
                Event::Ended(ended) => {
                    self.children.remove(ID);
                    assert!(self.children.running.is_empty());
                    return (written, ended);
                }
            }
        }
    }

    /// Simulates stopping the agent, and asserts that no command exit is reported afterwards.
    async fn close(self) {
        drop(self.children);
        self.end.end().await;
        while let Ok(event) = self.inbox.try_recv() {
            assert!(!matches!(
                event,
                AgentEvent::Input(Input::Child { event: Event::Ended(Ended::Exited { .. }), .. })
            ));
        }
    }
}

fn line(text: &str) -> CommandSpec {
    CommandSpec::Command(text.to_owned())
}

fn exited(code: i32) -> Ended {
    Ended::Exited { code: Some(code) }
}

async fn run(order: CommandSpec) -> (String, Ended) {
    let mut fixture = Fixture::new();
    fixture.start(order, PLENTY);
    let (written, ended) = fixture.follow_through();
    fixture.close().await;
    (String::from_utf8(written).unwrap(), ended)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn shell_commands_programs_and_scripts_run() {
    let both = "echo out; echo err >&2; cat; exit 3";
    assert_eq!(run(line(both)).await, ("out\nerr\n".to_owned(), exited(3)), "and there is nothing to read");
    let program = CommandSpec::Program(["echo", "$HOME", "a b"].map(str::to_owned).to_vec());
    assert_eq!(run(program).await, ("$HOME a b\n".to_owned(), exited(0)));
    let script = CommandSpec::Script(Bytes::from_static(b"echo from a script\nexit 5\n"));
    assert_eq!(run(script).await, ("from a script\n".to_owned(), exited(5)));
    let shebang = CommandSpec::Script(Bytes::from_static(b"#!/bin/cat\nline\n"));
    assert_eq!(run(shebang).await, ("#!/bin/cat\nline\n".to_owned(), exited(0)));
    assert_eq!(run(line("kill -9 $$")).await, (String::new(), Ended::Exited { code: None }));
    assert_eq!(run(line("exec >&- 2>&-; sleep 0.1; exit 6")).await, (String::new(), exited(6)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn environment_values_are_not_interpreted_by_the_shell() {
    assert_eq!(run(line("echo \"$LICTOR_PARAM_V\"")).await, ("$(echo injected); `id`\n".to_owned(), exited(0)));
}

/// Checks that terminating a command also kills its background process, even though that process ignores SIGTERM. The
/// background process does not hold the output pipe open, so the command can end while the process is still running.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn terminating_a_command_kills_the_rest_of_its_group() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("pid");
    let text = format!("sh -c 'trap \"\" TERM; echo $$ >{}; exec sleep 1000' >/dev/null 2>&1 & wait", file.display());
    let mut fixture = Fixture::new();
    fixture.start(line(&text), PLENTY);
    let background = numbers(&file, 1).await[0];
    fixture.signal(Signal::Terminate);
    assert_eq!(fixture.follow_through().1, Ended::Exited { code: None });
    gone(background).await;
    fixture.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn script_file_is_private_and_removed() {
    let script = CommandSpec::Script(Bytes::from_static(b"ls -ln \"$0\" | cut -c1-10; echo $0\n"));
    let (written, ended) = run(script).await;
    let (mode, path) = written.trim().split_once('\n').unwrap();
    assert_eq!((mode, ended), ("-rwx------", exited(0)));
    assert!(!Path::new(path).exists(), "{path} is left");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn start_failure_is_reported() {
    let of_shell = format!("{}: nul byte found in provided data", crate::shell());
    for (order, reason) in [
        (CommandSpec::Program(vec!["/no/such/program".to_owned()]), "/no/such/program: no such file or directory"),
        (CommandSpec::Program(Vec::new()), ": there is no command to run"),
        (CommandSpec::Script(Bytes::from_static(b"#!/no/such/interpreter\n")), "no such file or directory"),
        (line("nul \0 byte"), &*of_shell),
    ] {
        let (written, ended) = run(order).await;
        let Ended::Failed { reason: found } = ended else { panic!("{ended:?}") };
        assert!(written.is_empty() && found.ends_with(reason), "{found}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn output_is_read_up_to_the_credit() {
    let mut fixture = Fixture::new();
    fixture.start(line("yes"), 10_000);
    let mut count = 0;
    while count < 10_000 {
        let Some(Event::Wrote(bytes)) = fixture.next_event(TIMEOUT) else { panic!("expected output from the process") };
        count += bytes.len();
    }
    assert_eq!((count, fixture.next_event(Duration::from_millis(200))), (10_000, None), "it waits");
    fixture.children.carry_out(Action::Read { id: ID, bytes: 3 });
    assert_eq!(
        fixture.next_event(TIMEOUT).map(|event| matches!(event, Event::Wrote(bytes) if bytes.len() == 3)),
        Some(true)
    );
    fixture.signal(Signal::Terminate);
    // The output allowance is used up, so the task does not read the pipe and cannot notice that the command has
    // exited. A kill signal makes the task stop waiting.
    fixture.signal(Signal::Kill);
    assert_eq!(fixture.next_event(TIMEOUT), Some(Event::Ended(Ended::Exited { code: None })));
    fixture.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn discarded_output_does_not_block_command() {
    let mut fixture = Fixture::new();
    fixture.start(line("head -c 10000000 /dev/zero; exit 4"), 1000);
    let Some(Event::Wrote(bytes)) = fixture.next_event(TIMEOUT) else { panic!("expected output from the process") };
    assert!(bytes.len() <= 1000);
    fixture.children.carry_out(Action::Discard { id: ID });
    let (written, ended) = fixture.follow_through();
    assert_eq!((written.len() + bytes.len() <= 1000, ended), (true, exited(4)));
    fixture.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn terminate_reaches_the_whole_group() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("numbers");
    let mut fixture = Fixture::new();
    let name = file.display();
    // A forked shell loses any signal that arrives before the shell has reset the trap. The child therefore writes its
    // process ID only after its `exec`.
    let command = format!("trap 'echo bye; exit 7' TERM; sh -c 'echo $$ >{name}; exec sleep 1000' & wait");
    fixture.start(line(&command), PLENTY);
    let sleeper = numbers(&file, 1).await[0];
    fixture.signal(Signal::Terminate);
    assert_eq!(fixture.follow_through(), (b"bye\n".to_vec(), exited(7)));
    gone(sleeper).await;
    fixture.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn kill_ends_group_that_ignores_terminate() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("numbers");
    let mut fixture = Fixture::new();
    fixture.start(line(&hanging(&file)), PLENTY);
    let found = numbers(&file, 3).await;
    fixture.signal(Signal::Terminate);
    assert_eq!(fixture.next_event(Duration::from_millis(200)), None);
    fixture.signal(Signal::Kill);
    assert_eq!(fixture.follow_through().1, Ended::Exited { code: None });
    for number in found {
        gone(number).await;
    }
    fixture.close().await;
}

/// Checks that a killed command is reported as finished, even if a child has escaped from the process group and still
/// holds the output pipe open.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn kill_ends_command_despite_escaped_process() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("numbers");
    let mut fixture = Fixture::new();
    fixture.start(line(&format!("setsid sh -c 'echo $$ >{}; exec sleep 1000' & exit 0", file.display())), PLENTY);
    let runaway = numbers(&file, 1).await[0];
    let begun = Instant::now();
    fixture.signal(Signal::Kill);
    fixture.follow_through();
    assert!(begun.elapsed() < TIMEOUT);
    rustix::process::kill_process(rustix::process::Pid::from_raw(runaway).unwrap(), System::KILL).unwrap();
    gone(runaway).await;
    fixture.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn stopped_agent_kills_commands_and_removes_scripts() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("numbers");
    let mut fixture = Fixture::new();
    let own = directory.path().join("script");
    let text = format!("echo $0 >{}\n{}\n", own.display(), hanging(&file));
    fixture.start(CommandSpec::Script(text.into()), PLENTY);
    let found = numbers(&file, 3).await;
    let script = std::fs::read_to_string(&own).unwrap();
    assert!(Path::new(script.trim()).exists());
    fixture.close().await;
    for number in found {
        gone(number).await;
    }
    assert!(!Path::new(script.trim()).exists(), "{script} is left");
}
