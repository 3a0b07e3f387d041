//! Tests `lictor lock` under an interactive shell on a pseudo-terminal.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Write as _};
use std::thread;

use rustix::io::{FdFlags, fcntl_setfd};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

use crate::fixture::{Fixture, LICTOR, Process, state};
use crate::support::until;

const CTRL_C: &str = "\x03";
const CTRL_Z: &str = "\x1a";

/// A worker that asks for a password.
const PROMPTS: &str = "echo $$ >pid; exec </dev/tty; stty -echo; echo >asking; read a; stty echo; echo $a >answer";

/// A worker that reports whether it has the terminal.
const REPORTS_FOREGROUND: &str = "read _ _ _ _ own _ _ front _ </proc/self/stat; echo $((own == front)) >result";

struct Session {
    shell: Process,
    keyboard: File,
    fixture: Fixture,
}

impl Session {
    fn start(worker: &str) -> Self {
        Self::led_by(&["bash", "--norc", "--noediting", "-i"], worker)
    }

    fn led_by(leader: &[&str], worker: &str) -> Self {
        let fixture = Fixture::start(&json!({}), worker);
        let pair = nix::pty::openpty(None, None).unwrap();
        for end in [&pair.master, &pair.slave] {
            fcntl_setfd(end, FdFlags::CLOEXEC).unwrap();
        }

        let device = || pair.slave.try_clone().unwrap();
        let mut command = fixture.command("setsid");
        command.arg("--ctty").args(leader).env("LICTOR", LICTOR).env("HISTFILE", "");
        let shell = Process(command.stdin(device()).stdout(device()).stderr(device()).spawn().unwrap());

        // A failed test shows the screen.
        let keyboard = File::from(pair.master);
        let screen = BufReader::new(keyboard.try_clone().unwrap());
        thread::spawn(|| screen.lines().map_while(Result::ok).for_each(|line| println!("{line}")));
        Self { shell, keyboard, fixture }
    }

    fn press(&self, keys: &str) {
        (&self.keyboard).write_all(keys.as_bytes()).unwrap();
    }

    fn answer_prompt(&self) {
        self.fixture.line("asking");
        self.press("secret\n");
        assert_eq!(self.fixture.line("answer"), "secret");
    }

    fn wait_until_stopped(&self, file: &str) {
        let process = self.fixture.line(file);
        until("the process is stopped", || (state(&process) == Some('T')).then_some(()));
    }

    fn wait_for_release(&self) {
        until("the lock is released", || self.fixture.get("kv/job/.lock").is_empty().then_some(()));
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        // On a hangup, the shell ends its jobs.
        let _ = kill_process(Pid::from_child(&self.shell.0), Signal::HUP);
        let _ = self.shell.0.wait();
    }
}

#[test]
fn command_borrows_the_terminal_from_a_calling_script() {
    // `timeout` ignores SIGTTOU, so only its child stops.
    for arguments in [
        "job sh worker",
        "-pass-stdin job sh worker",
        "outer \"$LICTOR\" lock job sh worker",
        "-shell=false job timeout 60 sh worker",
    ] {
        let session = Session::start(PROMPTS);
        session.press(&format!("sh -c '\"$LICTOR\" lock {arguments}; read b; echo $b >later'\n"));
        session.answer_prompt();
        session.press("returned\n");
        assert_eq!(session.fixture.line("later"), "returned");
    }
}

#[test]
fn command_starts_in_the_foreground_only_with_pass_stdin() {
    for (option, expected) in [("-pass-stdin", "1"), ("", "0")] {
        let session = Session::start(REPORTS_FOREGROUND);
        session.press(&format!("\"$LICTOR\" lock {option} -shell=false job sh worker\n"));
        assert_eq!(session.fixture.line("result"), expected);
        session.wait_for_release();
    }
}

#[test]
fn script_that_leads_its_session_lends_the_terminal_only_in_the_foreground() {
    for shell in ["sh", "bash"] {
        let script = "\"$LICTOR\" lock -pass-stdin -shell=false job sh worker; true";
        let session = Session::led_by(&[shell, "-c", script], REPORTS_FOREGROUND);
        assert_eq!(session.fixture.line("result"), "1", "{shell}");
        session.wait_for_release();

        // The pipes order the steps: the script reads while the command runs.
        let script = "mkfifo started gate; \"$LICTOR\" lock -pass-stdin job sh worker </dev/tty &
                      read _ <started; read b; echo $b >later; echo >gate; wait";
        let session = Session::led_by(&[shell, "-c", script], "echo >started; read _ <gate");
        session.press("kept\n");
        assert_eq!(session.fixture.line("later"), "kept", "{shell}");
        session.wait_for_release();
    }
}

#[test]
fn background_command_of_a_script_can_still_prompt() {
    let script = "\"$LICTOR\" lock -pass-stdin job sh worker </dev/tty & wait; read b; echo $b >later";
    let session = Session::led_by(&["sh", "-c", script], PROMPTS);
    session.answer_prompt();
    session.press("returned\n");
    assert_eq!(session.fixture.line("later"), "returned");
}

#[test]
fn command_prompts_in_a_command_substitution() {
    let session = Session::start(PROMPTS);
    session.press("output=$(\"$LICTOR\" lock job sh worker)\n");
    session.answer_prompt();
    session.wait_for_release();
}

#[test]
fn ctrl_c_reaches_the_calling_script_and_stops_the_command() {
    for prompt in ["", "stty echo </dev/tty"] {
        for trap in ["", "trap '' INT", "trap 'exit 1' INT"] {
            let session = Session::start(&format!("{trap}\n{prompt}\nsleep 60 & echo $! >pid; wait"));
            session.press("sh -c 'trap \"echo >interrupted\" INT; \"$LICTOR\" lock job exec sh worker'\n");
            let worker = session.fixture.line("pid");

            session.press(CTRL_C);
            session.fixture.line("interrupted");
            assert_eq!(state(&worker), None);
            session.wait_for_release();
        }
    }
}

#[test]
fn interrupted_prompt_leaves_the_settings_unchanged() {
    let session = Session::start(PROMPTS);
    session.press("stty -g >before; \"$LICTOR\" lock job sh worker; stty -g >after\n");
    session.fixture.line("asking");
    session.press(CTRL_C);
    assert_eq!(session.fixture.line("after"), session.fixture.line("before"));
}

#[test]
fn ctrl_z_suspends_the_command_and_the_lock() {
    for prompt in ["", "stty echo </dev/tty"] {
        let waits = "mkfifo gate; echo $$ >pid; read a <gate";
        let session = Session::start(&format!("trap '' TSTP\n{prompt}\n{waits}; {PROMPTS}"));
        session.press("sh -c 'echo $$ >lock; exec \"$LICTOR\" lock job sh worker'\n");
        session.fixture.line("pid");

        session.press(CTRL_Z);
        session.wait_until_stopped("pid");
        session.wait_until_stopped("lock");
        session.press("echo >gate & fg %1\n");
        session.answer_prompt();
        session.wait_for_release();
    }
}

#[test]
fn background_job_waits_for_the_foreground_before_it_prompts() {
    let session = Session::start(PROMPTS);
    session.press("\"$LICTOR\" lock job sh worker & echo $! >lock\n");
    session.wait_until_stopped("lock");
    assert!(!session.fixture.has("asking"));

    // The shell learns of the stop only after the last thread has stopped. An earlier `fg` would not continue the job.
    session.press("until [ -n \"$(jobs -s)\" ]; do sleep 0.05; done; fg\n");
    session.answer_prompt();
    session.wait_for_release();
}

#[test]
fn pager_reads_keys_while_the_command_runs() {
    for prompt in ["", "stty echo </dev/tty"] {
        let session = Session::start(&format!("{prompt}\nseq 100000"));
        // Like `less`, this pager leaves the pipe full until it has read a key.
        session.fixture.write("pager", &format!("read first; ({PROMPTS}); tail -n 1 >last"));
        session.press("\"$LICTOR\" lock job sh worker | sh pager\n");
        session.answer_prompt();
        assert_eq!(session.fixture.line("last"), "100000");
        session.wait_for_release();
    }
}
