//! Runs the commands of `docs/start.md` in one shell, and checks that they print what the page shows.

use std::fs::{self, File};
use std::io::Write as _;
use std::net::TcpListener;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use lictor_tests::agent::Signal;
use lictor_tests::{Agent, binary, require_program, until};
use rustix::process::{Pid, kill_process_group};

const PAGE: &str = include_str!("../../../docs/start.md");

/// The external programs that the commands in `docs/start.md` need. They might be missing on the test machine.
const TOOLS: [&str; 4] = ["curl", "dig", "jq", "python3"];

/// The marker that the shell prints after each command, followed by the exit status.
const END: char = '\x1e';

/// A shell that keeps its variables and background jobs between commands. Dropping it kills the shell and all of its
/// jobs.
pub(super) struct Shell {
    bash: Child,
    output: PathBuf,
}

impl Shell {
    pub(super) fn start(directory: &Path) -> Self {
        let output = directory.join("output");
        let path =
            format!("{}:{}", binary::lictor().parent().unwrap().display(), std::env::var("PATH").unwrap_or_default());
        let mut command = Command::new("bash");
        command.current_dir(directory).env("PATH", path);
        command.stdin(Stdio::piped()).stdout(File::create(&output).unwrap()).process_group(0);
        Self { bash: command.spawn().unwrap(), output }
    }

    /// Returns the output after byte offset `from`, with the end markers removed. Also returns the number of end
    /// markers, which is the number of finished commands.
    pub(super) fn printed(&self, from: usize) -> (String, usize) {
        let output = fs::read(&self.output).unwrap();
        let output = String::from_utf8_lossy(&output[from..]);
        let mut pieces = output.split(END);
        let first = pieces.next().unwrap().to_owned();
        let ended = pieces.clone().filter(|piece| piece.contains('\n')).count();
        (pieces.filter_map(|piece| piece.split_once('\n')).fold(first, |text, (_, more)| text + "\n" + more), ended)
    }

    /// Runs a command, and waits until the command has finished or is running in the background. Returns the offset at
    /// which the command's output starts.
    pub(super) fn run(&mut self, command: &str) -> usize {
        let from = fs::metadata(&self.output).unwrap().len().try_into().unwrap();
        let stdin = self.bash.stdin.as_mut().unwrap();
        writeln!(stdin, "{command}\nprintf '\\036%s\\n' $?").unwrap();
        until(command, || (self.printed(from).1 == 1).then_some(()));
        from
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        // The kill fails if the shell has already exited.
        let _ = kill_process_group(Pid::from_child(&self.bash), Signal::KILL);
        let _ = self.bash.wait();
        if std::thread::panicking() {
            eprintln!("-- what the commands printed:\n{}", self.printed(0).0);
        }
    }
}

/// Returns the commands of a section, each with its expected output.
fn steps(section: &str) -> Vec<(String, String)> {
    let blocks = section.split("\n```console\n").skip(1).map(|rest| rest.split_once("\n```").unwrap().0);
    let steps = blocks.flat_map(|block| block.strip_prefix("$ ").unwrap().split("\n$ "));
    steps
        .map(|step| {
            // A command continues on the next line while a quote is open.
            let lines: Vec<&str> = step.lines().collect();
            let ends =
                (1..=lines.len()).find(|end| lines[..*end].join("\n").matches('\'').count().is_multiple_of(2)).unwrap();
            (lines[..ends].join("\n"), lines[ends..].join("\n"))
        })
        .collect()
}

/// Returns the non-empty lines in sorted order, so that the result does not depend on which of two programs printed
/// first.
fn sorted(text: &str) -> Vec<&str> {
    let mut lines: Vec<&str> = text.lines().filter(|line| !line.is_empty()).collect();
    lines.sort_unstable();
    lines
}

/// Returns a free port below the ephemeral range, so that the kernel cannot assign the port to another test's socket.
/// The search starts at an offset that depends on the process ID, which keeps concurrent test runs apart.
fn unused_port() -> u16 {
    let first = 20_000 + u16::try_from(std::process::id() % 10_000).unwrap();
    (first..32_768).find(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok()).unwrap()
}

#[test]
fn start_page_commands_print_the_documented_output() {
    let directory = tempfile::tempdir().unwrap();
    let (_, start) = PAGE.split_once("\n```sh\nlictor agent ").unwrap();
    let options = start.split_once("\n```").unwrap().0.split(' ').chain(["-dns-port=0"]);
    let agent = Agent::start(&options.collect::<Vec<_>>());
    agent.wait_for_catalog("");
    let output = agent.output();
    let dns = output.split_once("DNS: ").unwrap().1.split(')').next().unwrap();
    let web = unused_port().to_string();
    // Replace the web server's port first, because the agent's ports may contain the same digits.
    let page = PAGE
        .replace("8080", &web)
        .replace("localhost:8500", &agent.address().to_string())
        .replace("-p 8600", &format!("-p {dns}"));

    let mut shell = Shell::start(directory.path());
    shell.run(&format!("export CONSUL_HTTP_ADDR={}", agent.address()));
    let missing: Vec<&str> = TOOLS.into_iter().filter(|tool| !require_program(tool)).collect();
    for section in page.split("\n## ").skip(1) {
        for (command, promise) in steps(section) {
            let is_question = command.starts_with("dig ") || command.starts_with("curl -s ") && !command.contains("-X");
            if missing.iter().any(|tool| command.contains(tool)) {
                if is_question {
                    continue;
                }
                // The rest of the section depends on this command.
                break;
            }
            let mut from = shell.run(&command);
            until(&format!("{command}\nprints\n{promise}"), || {
                if sorted(&shell.printed(from).0) == sorted(&promise) {
                    return Some(());
                }
                // If the command is a query, repeat it, because its answer may change. For other commands, just wait,
                // because a background job may print later.
                if is_question {
                    from = shell.run(&command);
                }
                None
            });
        }
    }
}
