//! Runs the examples of a page of the manual in one shell.

use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use lictor_tests::agent::Signal;
use lictor_tests::wait::{TIMEOUT, until_within};
use lictor_tests::{binary, until};
use rustix::process::{Pid, kill_process_group};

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
        // One example may wait for several events.
        until_within(3 * TIMEOUT, command, || (self.printed(from).1 == 1).then_some(()));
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

/// An `sh` block of a page, or one command of a `console` block.
pub(super) struct Example<'p> {
    pub(super) commands: &'p str,
    /// The output that the page shows, or an empty string. An ellipsis stands for any text.
    pub(super) output: &'p str,
}

/// Returns the examples of a page in their order.
pub(super) fn examples(page: &str) -> Vec<Example<'_>> {
    let mut examples = Vec::new();
    for block in page.split("\n```").skip(1).step_by(2) {
        match block.split_once('\n').unwrap() {
            ("sh", commands) => examples.push(Example { commands, output: "" }),
            (_, output) => examples.last_mut().unwrap().output = output,
        }
    }
    examples
}

/// The commands of a `console` block that follow one `# On …` comment.
pub(super) struct Step {
    /// The comment's text after `On`, which says where the commands run.
    pub(super) machines: String,
    /// Each command with its output.
    pub(super) commands: Vec<(String, String)>,
}

/// Returns the steps of each `console` block between the line `heading` and the next heading.
pub(super) fn procedure(page: &str, heading: &str) -> Vec<Vec<Step>> {
    let mut lines = page.lines().skip_while(|line| *line != heading).skip(1).map(str::trim);
    let mut blocks = Vec::new();
    while let Some(line) = lines.next().filter(|line| !line.starts_with("##")) {
        if line == "```console" {
            blocks.push(steps(lines.by_ref().take_while(|line| *line != "```")));
        }
    }
    blocks
}

fn steps<'p>(block: impl Iterator<Item = &'p str>) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    for line in block {
        if let Some(machines) = line.strip_prefix("# On ") {
            steps.push(Step { machines: machines.to_owned(), commands: Vec::new() });
            continue;
        }
        let commands = &mut steps.last_mut().expect("a block begins with `# On`").commands;
        if let Some(command) = line.strip_prefix("$ ") {
            commands.push((command.to_owned(), String::new()));
            continue;
        }
        let (command, output) = commands.last_mut().expect("output follows a command");
        let continued = if command.ends_with('\\') { command } else { output };
        continued.push('\n');
        continued.push_str(line);
    }
    steps
}

/// A shell that compares the standard output and standard error of each example with the page.
pub(super) struct Runner {
    shell: Shell,
    /// The function that removes what may differ between runs.
    normalize: fn(&str) -> String,
}

impl Runner {
    pub(super) fn start(directory: &Path, normalize: fn(&str) -> String) -> Self {
        let mut shell = Shell::start(directory);
        shell.run("exec 2>&1; export TMPDIR=$PWD no_proxy='*' LC_ALL=C");
        Self { shell, normalize }
    }

    /// Runs commands, and returns their trimmed output.
    pub(super) fn output(&mut self, commands: &str) -> String {
        let from = self.shell.run(commands);
        self.shell.printed(from).0.trim().to_owned()
    }

    /// Runs an example once, and waits for the documented output, which a background job may print later. Returns the
    /// actual output.
    pub(super) fn run(&mut self, example: &Example<'_>) -> String {
        let from = self.shell.run(example.commands);
        until(&format!("{}\nprints\n{}", example.commands, example.output), || {
            let (printed, _) = self.shell.printed(from);
            self.matches(example, &printed).then_some(printed)
        })
    }

    /// Repeats an example until it prints the documented output.
    pub(super) fn poll(&mut self, example: &Example<'_>) {
        until_within(3 * TIMEOUT, &format!("{}\nprints\n{}", example.commands, example.output), || {
            let printed = self.output(example.commands);
            self.matches(example, &printed).then_some(())
        });
    }

    fn matches(&self, example: &Example<'_>, printed: &str) -> bool {
        is_abridged(&(self.normalize)(printed), &(self.normalize)(example.output))
    }
}

/// Returns whether `shown` equals `text`, if each ellipsis in `shown` stands for any text.
fn is_abridged(text: &str, shown: &str) -> bool {
    let Some((start, more)) = shown.split_once('…') else { return text == shown };
    let Some(rest) = text.strip_prefix(start) else { return false };
    (0..=rest.len()).filter_map(|skipped| rest.get(skipped..)).any(|end| is_abridged(end, more))
}
