//! Prints the events and results of a `lictor exec` job in the selected output format.
//!
//! By default, the nodes' output and the job's steps go to standard output. They use Consul's format, because scripts
//! parse it. The progress bar, the summary and hints go to standard error.
//!
//! If standard error is redirected and the job uses no Lictor-specific options, standard error lists only the
//! nodes that did not respond or have left, and the commands that could not start. With `-verbose`, these notes are
//! formatted as log lines.

use std::collections::BTreeSet;
use std::io::{self, IsTerminal as _, Write as _};
use std::time::{Duration, SystemTime};

use indicatif::{ProgressBar, ProgressStyle};
use lictor_core::exec::coordinator::{CoordinatorEvent, Lines, NodeStatus, Outcome, SkipReason, Summary};
use lictor_http::exec::{EventWriter, outcome_json};

use super::args::Args;
use super::record::{Record, describe};
use super::{results, summary};
use crate::format::printable_bytes;
use crate::line::{one_line, printable_json};
use crate::{explain, hint};

/// The refresh interval of the progress bar.
const TICK: Duration = Duration::from_millis(120);
/// The maximum number of node names in the progress bar.
const NAMES: usize = 8;

/// The prefix of the error message that the coordinator returns if a job has no target nodes.
const NO_TARGET: &str = "no live node";

/// The output format.
enum OutputFormat {
    /// Consul's format, printed while the job runs.
    Text { lines: Lines, ended_lines: BTreeSet<String>, colours: bool },
    /// The format of `-json`, which prints one JSON object for each event.
    Events(EventWriter),
    /// The format of `-format=json`, which prints one JSON document when the job ends.
    Document,
    /// The format of `-group`, which prints each distinct result when the job ends.
    Groups,
    /// The format of `-dry-run`, which prints the names of the target nodes.
    Targets,
}

/// Prints a job's events and results.
pub(super) struct Printer {
    form: OutputFormat,
    /// Whether control characters in the nodes' output are escaped, because standard output is a terminal.
    escapes: bool,
    verbose: bool,
    /// Whether to print the summary and hints.
    summarizes: bool,
    /// Whether standard output must match the output of `consul exec` exactly.
    mimics_consul: bool,
    /// The value of `-service`.
    service: String,
    progress: Option<Progress>,
    record: Record,
    /// Notes about the nodes that did not respond. These notes are used if the job has no summary.
    unresponsive: Vec<String>,
}

/// The progress bar that is shown on a terminal.
struct Progress {
    bar: ProgressBar,
    expected: usize,
    running: BTreeSet<String>,
    ended: usize,
}

impl Printer {
    pub(super) fn new(args: &Args) -> Self {
        let plain = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        let (stdout_is_terminal, is_terminal) = (io::stdout().is_terminal(), io::stderr().is_terminal());
        let form = if args.json {
            OutputFormat::Events(EventWriter::default())
        } else if args.format.is_json() {
            OutputFormat::Document
        } else if args.dry_run {
            OutputFormat::Targets
        } else if args.group {
            OutputFormat::Groups
        } else {
            OutputFormat::Text {
                lines: Lines::default(),
                ended_lines: BTreeSet::new(),
                colours: stdout_is_terminal && !plain,
            }
        };
        Self {
            form,
            escapes: stdout_is_terminal,
            verbose: args.verbose,
            summarizes: is_terminal || args.dry_run || args.wants_summary(),
            mimics_consul: !args.wants_summary(),
            service: args.service.clone(),
            progress: (stdout_is_terminal && is_terminal && !args.json && !args.dry_run).then(Progress::new),
            record: Record::default(),
            unresponsive: Vec::new(),
        }
    }

    /// Prints an event.
    ///
    /// # Errors
    /// Fails if standard output cannot be written, for example because the pipe is closed.
    pub(super) fn print(&mut self, event: &CoordinatorEvent) -> io::Result<()> {
        let mut out = Vec::new();
        self.record.handle_event(event);
        match &mut self.form {
            OutputFormat::Events(writer) => {
                for value in writer.write(event) {
                    let _ = writeln!(out, "{}", printable_json(&value.to_string()));
                }
            }
            OutputFormat::Text { lines, ended_lines, colours } => {
                let mut page = TextFormatter {
                    out: &mut out,
                    lines,
                    ended_lines,
                    colours: *colours,
                    escapes: self.escapes,
                    verbose: self.verbose,
                };
                page.print(event);
                if !self.mimics_consul {
                    // Omit the empty line that Consul prints after the output.
                    ended_lines.clear();
                }
            }
            OutputFormat::Document | OutputFormat::Groups | OutputFormat::Targets => {
                if let CoordinatorEvent::Wrote { node, output } = event {
                    self.record.keep_output(node, output);
                }
            }
        }
        if let CoordinatorEvent::Finished(summary) = event {
            self.unresponsive = unresponsive_nodes(summary, self.verbose);
        }
        let notes = self.notes(event);
        match &mut self.progress {
            Some(progress) => {
                progress.update(event);
                progress.bar.suspend(|| write_out(&out, &notes))
            }
            None => write_out(&out, &notes),
        }
    }

    /// Prints the job's results and its summary.
    ///
    /// # Errors
    /// Fails if standard output cannot be written.
    pub(super) fn finish(&mut self, outcome: Outcome) -> io::Result<()> {
        if let Some(progress) = self.progress.take() {
            progress.bar.finish_and_clear();
        }
        if let Some(error) = &self.record.error {
            explain::failure(error);
        }
        let out = match self.form {
            OutputFormat::Events(_) => return write_out(format!("{}\n", outcome_json(outcome)).as_bytes(), &[]),
            OutputFormat::Document => {
                let document = format!("{:#}\n", results::document(&self.record, outcome));
                return write_out(printable_json(&document).as_bytes(), &[]);
            }
            OutputFormat::Groups if self.escapes => printable_bytes(&results::groups(&self.record)),
            OutputFormat::Groups => results::groups(&self.record),
            OutputFormat::Targets => results::targets(&self.record),
            OutputFormat::Text { .. } => Vec::new(),
        };
        if !self.summarizes {
            let is_reported = self.verbose || outcome == Outcome::Unsuccessful;
            let notes = if is_reported { std::mem::take(&mut self.unresponsive) } else { Vec::new() };
            return write_out(&out, &self.format_notes(notes));
        }
        let has_finished = matches!(outcome, Outcome::Success | Outcome::Unsuccessful);
        let lines = match self.form {
            _ if !has_finished && self.record.results.is_empty() => summary::skipped_nodes(&self.record),
            OutputFormat::Targets => summary::of_dry_run(&self.record),
            _ => summary::of_job(&self.record),
        };
        write_out(&out, &lines)?;
        if has_finished || self.record.error.as_ref().is_some_and(|error| error.starts_with(NO_TARGET)) {
            summary::hints(&self.record, &self.service).into_iter().for_each(hint::always);
        }
        Ok(())
    }

    /// Returns the lines to print on standard error for `event`.
    fn notes(&self, event: &CoordinatorEvent) -> Vec<String> {
        match event {
            _ if matches!(self.form, OutputFormat::Events(_)) => Vec::new(),
            CoordinatorEvent::Failed(why) => vec![why.clone()],
            CoordinatorEvent::LeftBehind(why) => vec![format!(
                "Failed to remove the job's data (it will be deleted when the job's session expires): {why}"
            )],
            CoordinatorEvent::Expected { nodes, certain } if self.verbose => {
                self.format_notes(vec![expected_nodes(nodes, *certain)])
            }
            CoordinatorEvent::Stopped { node } if self.verbose || self.summarizes => {
                let cause = match self.record.results.get(node).map(|result| (result.status, result.code)) {
                    Some((NodeStatus::Unhealthy, Some(0))) => "the service did not stay healthy",
                    Some((NodeStatus::Unhealthy, _)) => "the service did not become healthy",
                    Some((NodeStatus::Unfinished, _)) | None => "the agent did not respond",
                    Some(_) => "the command failed",
                };
                self.format_notes(vec![format!(
                    "not starting the command on any more nodes, because {cause} on node {node}"
                )])
            }
            CoordinatorEvent::Reported(result) if !self.summarizes && result.status == NodeStatus::CouldNotStart => {
                let note = format!("{}: {}", result.node, describe(result));
                // Only a rejected job has no run time. A program can also fail to start under Consul, so that reason is a
                // log line, and the other lines still match Consul's.
                if result.took.is_none() { self.format_notes(vec![note]) } else { vec![log_line("ERR", &note)] }
            }
            CoordinatorEvent::Finished(summary) if !self.summarizes => {
                let left = summary.skipped.iter().filter(|skipped| skipped.reason == SkipReason::Left);
                self.format_notes(left.map(|it| format!("skipped {}: {}", it.node, it.reason)).collect())
            }
            _ => Vec::new(),
        }
    }

    /// Prefixes each note with `!`. With `-verbose`, formats each note as a log line instead.
    fn format_notes(&self, notes: Vec<String>) -> Vec<String> {
        match self.verbose {
            true => notes.into_iter().map(|note| log_line("INFO", &note)).collect(),
            false => notes.into_iter().map(|note| format!("! {note}")).collect(),
        }
    }
}

/// Formats events as lines of standard output, in Consul's format.
struct TextFormatter<'p> {
    out: &'p mut Vec<u8>,
    lines: &'p mut Lines,
    /// The nodes whose output so far ends with a newline.
    ended_lines: &'p mut BTreeSet<String>,
    colours: bool,
    escapes: bool,
    verbose: bool,
}

impl TextFormatter<'_> {
    fn print(&mut self, event: &CoordinatorEvent) {
        match event {
            CoordinatorEvent::Bound { node, datacenter } if self.verbose => {
                self.say(&format!("Binding session to remote node {node}@{datacenter}"));
            }
            CoordinatorEvent::Session(id) if self.verbose => {
                self.say(&format!("Created remote execution session: {id}"));
            }
            CoordinatorEvent::JobWritten if self.verbose => self.say("Uploaded remote execution spec"),
            CoordinatorEvent::Fired { event, .. } if self.verbose => {
                self.say(&format!("Fired remote execution event: {event}"));
            }
            CoordinatorEvent::Acknowledged(node) if self.verbose => self.say_for(node, "acknowledged", Colour::None),
            CoordinatorEvent::Heartbeat(node) => {
                // Flush the partial line, because the rest may not arrive soon.
                self.finish_line(node);
                if self.verbose {
                    self.say_for(node, "heartbeat received", Colour::None);
                }
            }
            CoordinatorEvent::Wrote { node, output } => {
                let line_prefix = self.line_prefix(node);
                self.lines.push(node, output, |text| line(self.out, &line_prefix, text, self.escapes));
                match output.ends_with(b"\n") {
                    true => self.ended_lines.insert(node.clone()),
                    false => self.ended_lines.remove(node),
                };
            }
            CoordinatorEvent::Ended { node, code } => {
                self.finish_line(node);
                if self.ended_lines.remove(node) {
                    // Consul's command prints an empty line for the newline at the end of the output.
                    line(self.out, &self.line_prefix(node), b"", self.escapes);
                }
                let colour = if *code == 0 { Colour::Green } else { Colour::Red };
                self.say_for(node, &format!("finished with exit code {code}"), colour);
            }
            CoordinatorEvent::Finished(summary) => {
                for node in &summary.unfinished {
                    self.finish_line(node);
                }
                let Summary { completed, acknowledged, .. } = summary;
                self.say(&format!("{completed} / {acknowledged} node(s) completed / acknowledged"));
                if self.verbose {
                    self.say(&format!("Completed in {:.2} seconds", summary.took.as_secs_f64()));
                }
            }
            _ => {}
        }
    }

    fn finish_line(&mut self, node: &str) {
        if let Some(text) = self.lines.finish(node) {
            line(self.out, &self.line_prefix(node), &text, self.escapes);
        }
    }

    /// Returns the prefix for a node's output lines.
    fn line_prefix(&self, node: &str) -> String {
        format!("    {}: ", coloured(&one_line(node), Colour::Cyan, self.colours))
    }

    fn say(&mut self, text: &str) {
        let _ = writeln!(self.out, "{}", one_line(text));
    }

    fn say_for(&mut self, node: &str, text: &str, colour: Colour) {
        let _ = writeln!(self.out, "==> {}", coloured(&one_line(&format!("{node}: {text}")), colour, self.colours));
    }
}

fn line(out: &mut Vec<u8>, line_prefix: &str, text: &[u8], escapes: bool) {
    out.extend_from_slice(line_prefix.as_bytes());
    if escapes {
        out.extend(printable_bytes(&[text, b"\n"].concat()));
    } else {
        out.extend_from_slice(text);
        out.push(b'\n');
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Colour {
    None,
    Green,
    Red,
    Cyan,
}

fn coloured(text: &str, colour: Colour, colours: bool) -> String {
    let number = match colour {
        Colour::Green => 32,
        Colour::Red => 31,
        Colour::Cyan => 36,
        Colour::None => return text.to_owned(),
    };
    if colours { format!("\x1b[{number}m{text}\x1b[0m") } else { text.to_owned() }
}

impl Progress {
    fn new() -> Self {
        let bar = ProgressBar::new_spinner();
        if let Ok(style) = ProgressStyle::with_template("{spinner} {elapsed} {msg}") {
            bar.set_style(style);
        }
        bar.enable_steady_tick(TICK);
        Self { bar, expected: 0, running: BTreeSet::new(), ended: 0 }
    }

    fn update(&mut self, event: &CoordinatorEvent) {
        match event {
            CoordinatorEvent::Expected { nodes, .. } => self.expected = nodes.len(),
            CoordinatorEvent::Acknowledged(node) => {
                self.running.insert(node.clone());
            }
            CoordinatorEvent::Ended { node, .. } => {
                self.running.remove(node);
                self.ended += 1;
            }
            CoordinatorEvent::Finished(_) | CoordinatorEvent::Failed(_) => {
                return self.bar.set_message("cleaning up");
            }
            _ => return,
        }
        let all = self.expected.max(self.ended + self.running.len());
        let names: Vec<&str> = self.running.iter().map(String::as_str).collect();
        let running =
            if names.is_empty() { String::new() } else { format!(", running: {}", one_line(&shortened(&names))) };
        self.bar.set_message(format!("{} of {all} finished{running}", self.ended));
    }
}

fn expected_nodes(nodes: &[String], certain: bool) -> String {
    if nodes.is_empty() {
        return "none of the live nodes that match the filters has remote execution enabled".to_owned();
    }
    let sure = if certain { "" } else { " (there may be others)" };
    format!("{} live node(s) match{sure}: {}", nodes.len(), nodes.join(", "))
}

/// Returns notes about the nodes that did not respond or did not start the command. With `verbose`, the notes also list
/// the nodes where remote execution is disabled.
fn unresponsive_nodes(summary: &Summary, verbose: bool) -> Vec<String> {
    let mut notes = Vec::new();
    let disabled = if verbose { &summary.disabled[..] } else { &[] };
    if summary.results.is_empty() {
        let missed = summary.skipped.iter().filter(|it| matches!(it.reason, SkipReason::Down | SkipReason::Leaving));
        notes.extend(missed.map(|it| format!("skipped {}: {}", it.node, it.reason)));
    }
    for (nodes, what) in [
        (&summary.unfinished[..], "acknowledged but did not finish"),
        (&summary.silent[..], "never acknowledged"),
        (disabled, "remote exec disabled"),
        (&summary.not_started[..], "not started"),
    ] {
        if !nodes.is_empty() {
            notes.push(format!("{what}: {}", nodes.join(", ")));
        }
    }
    notes
}

/// Joins the first `NAMES` names, followed by the number of omitted names.
fn shortened(names: &[&str]) -> String {
    let more = names.len().saturating_sub(NAMES);
    let listed = names[..names.len() - more].join(", ");
    if more == 0 { listed } else { format!("{listed} and {more} more") }
}

/// Formats a note like a line of the agent's log.
fn log_line(level: &str, note: &str) -> String {
    let now = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
    let now = now.trim_end_matches('Z').replace('T', " ").replace('-', "/");
    format!("{now} [{level}] exec: {note}")
}

/// Writes `out` to standard output and `notes` to standard error. Errors on standard error are ignored.
fn write_out(out: &[u8], notes: &[String]) -> io::Result<()> {
    let mut stdout = io::stdout().lock();
    let written = if out.is_empty() { Ok(()) } else { stdout.write_all(out).and_then(|()| stdout.flush()) };
    drop(stdout);
    let mut stderr = io::stderr().lock();
    for note in notes {
        let _ = writeln!(stderr, "{}", one_line(note));
    }
    written
}

#[cfg(test)]
mod tests {
    use lictor_core::id::SessionId;

    use super::*;

    fn page(verbose: bool, colours: bool, event: &[CoordinatorEvent]) -> String {
        let (mut out, mut lines, mut ended_lines) = (Vec::new(), Lines::default(), BTreeSet::new());
        for event in event {
            TextFormatter {
                out: &mut out,
                lines: &mut lines,
                ended_lines: &mut ended_lines,
                colours,
                escapes: colours,
                verbose,
            }
            .print(event);
        }
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn output_is_escaped_only_for_a_terminal() {
        let event = [CoordinatorEvent::Wrote { node: "n".to_owned(), output: "\x1b[2J\u{9b}\ra\r\n".into() }];
        assert!(page(false, true, &event).ends_with(": \\x1b[2J\\u{9b}\\ra\r\n"));
        assert_eq!(page(false, false, &event), "    n: \x1b[2J\u{9b}\ra\r\n");
    }

    fn ended_lines(output: &'static str) -> CoordinatorEvent {
        CoordinatorEvent::Wrote { node: "n".into(), output: output.into() }
    }

    #[test]
    fn output_matches_consul_exec() {
        let session = SessionId::parse("adf4238a-882b-9ddc-4a9d-5b6758e4159e").unwrap();
        let took = Duration::from_millis(1234);
        let event = [
            CoordinatorEvent::Session(session),
            CoordinatorEvent::JobWritten,
            CoordinatorEvent::Acknowledged("n".into()),
            ended_lines("hello\n"),
            CoordinatorEvent::Ended { node: "n".into(), code: 4 },
            CoordinatorEvent::Finished(Summary { completed: 1, acknowledged: 1, took, ..Summary::default() }),
        ];
        let plain = "    n: hello\n    n: \n==> n: finished with exit code 4\n1 / 1 node(s) completed / acknowledged\n";
        assert_eq!(page(false, false, &event), plain);
        let verbose = page(true, false, &event);
        assert!(
            verbose.starts_with(&format!("Created remote execution session: {session}\nUploaded remote")),
            "{verbose}"
        );
        assert!(verbose.ends_with("acknowledged\nCompleted in 1.23 seconds\n"), "{verbose}");
    }

    #[test]
    fn partial_lines_are_joined() {
        let event = [
            ended_lines("on"),
            ended_lines("e\ntw"),
            CoordinatorEvent::Heartbeat("n".into()),
            ended_lines("o"),
            CoordinatorEvent::Ended { node: "n".into(), code: 0 },
        ];
        assert_eq!(page(false, false, &event), {
            "    n: one\n    n: tw\n    n: o\n==> n: finished with exit code 0\n"
        });
    }

    #[test]
    fn colours_are_printed_when_enabled() {
        let event = [CoordinatorEvent::Ended { node: "n".into(), code: 1 }];
        assert_eq!(page(false, true, &event), "==> \x1b[31mn: finished with exit code 1\x1b[0m\n");
    }

    #[test]
    fn silent_nodes_are_listed() {
        let summary = Summary {
            unfinished: vec!["a".into(), "b".into()],
            silent: vec!["c".into()],
            disabled: vec!["d".into()],
            ..Summary::default()
        };
        let notes = unresponsive_nodes(&summary, true);
        assert_eq!(
            notes,
            ["acknowledged but did not finish: a, b", "never acknowledged: c", "remote exec disabled: d"]
        );
        let line = log_line("INFO", &notes[0]);
        assert!(
            line.ends_with(" [INFO] exec: acknowledged but did not finish: a, b") && line.starts_with("20"),
            "{line}"
        );
        assert_eq!(shortened(&["a"; 10]), "a, a, a, a, a, a, a, a and 2 more");
    }
}
