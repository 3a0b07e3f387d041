//! Help texts, generated from the definition of the commands. Options are shown with one dash, as in Consul.
//!
//! An option with a `help_heading` is listed under that heading. The connection options are listed by name only, and
//! `lictor help connection` describes them.

use std::fmt::Write as _;
use std::io::{self, IsTerminal as _};
use std::process::ExitCode;

use clap::{Arg, Command};
use textwrap::{Options, WordSplitter};

use crate::client::CONNECTION_OPTIONS;
use crate::error::CommandError;
use crate::{flags, missing, out};

mod groups;

/// The help topic that describes the connection options, as in `lictor help connection`.
pub(crate) const CONNECTION_TOPIC: &str = "connection";

/// The column at which descriptions are wrapped.
const WIDTH: usize = 100;

/// Prints the help for an incomplete command line, and returns status 1. `path` names the command. As in Consul, the
/// list of all commands goes to standard error.
pub(crate) fn show(definition: &Command, path: &[String]) -> ExitCode {
    let text = help(definition, path);
    if path.is_empty() {
        out::print_error(format_args!("{text}"));
    } else {
        show!("{text}");
    }
    ExitCode::FAILURE
}

/// Prints the help of the command at `path` to standard output, and returns status 0. Used when the user requests help.
pub(crate) fn on_request(definition: &Command, path: &[String]) -> ExitCode {
    show!("{}", help(definition, path));
    ExitCode::SUCCESS
}

/// Prints the help for the connection options, collected from all commands.
pub(crate) fn connection(definition: &Command) -> ExitCode {
    let mut options: Vec<_> = flags::all_options(definition).into_iter().filter(|arg| is_for_connection(arg)).collect();
    options.sort_by_key(|option| option.get_long());
    options.dedup_by_key(|option| option.get_long());
    let mut text = format!(
        "{CONNECTION_OPTIONS} select an agent and authenticate to it. Each command lists those it accepts.\n\n"
    );
    for option in options {
        write_option(&mut text, option);
    }
    show!("{text}");
    ExitCode::SUCCESS
}

/// Creates the error for invalid arguments. As in Consul, the error consists of `message` followed by the command's
/// help text. `path` names the command.
pub(crate) fn after(message: &str, path: &[&str]) -> CommandError {
    let path: Vec<_> = path.iter().map(|name| (*name).to_owned()).collect();
    CommandError(format!("{message}\n\n{}", help(&crate::definition(), &path).trim_end()))
}

fn help(definition: &Command, path: &[String]) -> String {
    let command = path.iter().fold(definition, |command, name| command.find_subcommand(name).unwrap_or(command));
    text(&program(), command, path, io::stdout().is_terminal())
}

/// Returns the name under which the program was invoked. Some users install it as `consul`.
fn program() -> String {
    std::env::args_os().next().map_or_else(|| "lictor".to_owned(), |name| name.to_string_lossy().into_owned())
}

fn text(program: &str, command: &Command, path: &[String], is_for_terminal: bool) -> String {
    let name: String = std::iter::once(program).chain(path.iter().map(String::as_str)).collect::<Vec<_>>().join(" ");
    let arguments: Vec<_> = command.get_positionals().filter(|arg| !arg.is_hide_set()).collect();
    let mut text = format!("Usage: {name}");
    text.push_str(if command.has_subcommands() { " <command> [options] [arguments]" } else { " [options]" });
    for argument in &arguments {
        for name in argument_names(argument) {
            let _ = if argument.is_required_set() { write!(text, " {name}") } else { write!(text, " [{name}]") };
        }
    }
    text.push('\n');
    if let Some(about) = command.get_long_about().or(command.get_about()) {
        let _ = write!(text, "\n{about}\n");
    }
    write_commands(&mut text, command, path);
    if !arguments.is_empty() {
        text.push_str("\nArguments:\n\n");
        for argument in arguments {
            let _ = writeln!(text, "  {}", argument_names(argument).join(" "));
            write_description(&mut text, argument);
        }
    }
    write_options(&mut text, command, is_for_terminal);
    write_missing_options(&mut text, &path.join(" "), command);
    if let Some(more) = command.get_after_help() {
        let _ = write!(text, "\n{more}");
    }
    if path.is_empty() {
        text.push_str("\nRun \"lictor <command> -h\" for the options of a command.\n");
    }
    text
}

fn argument_names(argument: &Arg) -> Vec<String> {
    match argument.get_value_names() {
        Some(names) => names.iter().map(|name| name.to_uppercase()).collect(),
        None => vec![argument.get_id().as_str().to_uppercase()],
    }
}

/// Writes the list of subcommands. Top-level commands are grouped by task.
fn write_commands(text: &mut String, command: &Command, path: &[String]) {
    let mut rows: Vec<_> = command
        .get_subcommands()
        .filter(|sub| !sub.is_hide_set())
        .map(|sub| (sub.get_name(), sub.get_about().map_or_default(ToString::to_string)))
        .collect();
    rows.sort_unstable();
    let width = rows.iter().map(|(name, _)| name.len()).fold(12, usize::max);
    let mut write_group = |title: &str, rows: &[(&str, String)]| {
        if !rows.is_empty() {
            let _ = write!(text, "\n{title}:\n");
        }
        for (name, about) in rows {
            let _ = writeln!(text, "    {name:<width$}  {about}");
        }
    };
    if !path.is_empty() {
        return write_group("Commands", &rows);
    }
    for (title, names) in groups::GROUPS {
        let take = |name: &&str| rows.iter().position(|row| row.0 == *name).map(|at| rows.remove(at));
        write_group(title, &names.iter().filter_map(take).collect::<Vec<_>>());
    }
    write_group(groups::OTHERS, &rows);
    let absent: Vec<_> = missing::COMMANDS.iter().map(|(name, why)| (*name, (*why).to_owned())).collect();
    write_group("Consul commands that are not supported", &absent);
}

fn is_for_connection(option: &Arg) -> bool {
    option.get_help_heading() == Some(CONNECTION_OPTIONS)
}

/// Writes the options, sorted by name within each heading.
fn write_options(text: &mut String, command: &Command, is_for_terminal: bool) {
    let visible = command.get_arguments().filter(|arg| arg.get_long().is_some() && !arg.is_hide_set());
    let (connection, mut options): (Vec<_>, Vec<_>) = visible.partition(|arg| is_for_connection(arg));
    let mut headings = vec![None];
    for heading in options.iter().map(|option| option.get_help_heading()) {
        if !headings.contains(&heading) {
            headings.push(heading);
        }
    }
    options.sort_unstable_by_key(|option| option.get_long());
    for heading in headings {
        for (at, option) in options.iter().filter(|option| option.get_help_heading() == heading).enumerate() {
            if at == 0 {
                let _ = write!(text, "\n{}:\n\n", heading.unwrap_or("Options"));
            }
            write_option(text, option);
        }
    }
    if connection.is_empty() {
        return;
    }
    let _ = write!(text, "\n{CONNECTION_OPTIONS} (see \"lictor help {CONNECTION_TOPIC}\"):\n\n");
    let names: Vec<_> = connection.iter().filter_map(|option| option.get_long()).map(|it| format!("-{it}")).collect();
    // Scripts that read the help text, such as completion scripts, expect one option per line.
    if is_for_terminal {
        write_wrapped(text, "  ", &names.join(" "));
    } else {
        let _ = writeln!(text, "  {}", names.join("\n  "));
    }
}

fn write_option(text: &mut String, option: &Arg) {
    let value = match flags::takes_value(option) {
        true => format!("=<{}>", option.get_value_names().map_or("value", |names| &names[0]).to_lowercase()),
        false => String::new(),
    };
    for name in option.get_long().into_iter().chain(option.get_visible_aliases().unwrap_or_default()) {
        let _ = writeln!(text, "  -{name}{value}");
    }
    write_description(text, option);
}

fn write_description(text: &mut String, arg: &Arg) {
    for line in arg.get_long_help().or(arg.get_help()).map_or_default(ToString::to_string).lines() {
        write_wrapped(text, "      ", line);
    }
}

fn write_missing_options(text: &mut String, name: &str, command: &Command) {
    for (at, option) in missing::options(name, command).enumerate() {
        if at == 0 {
            text.push_str("\nConsul options that are not supported:\n\n");
        }
        let _ = writeln!(text, "  -{}", option.name);
        write_wrapped(text, "      ", option.why);
    }
}

/// Writes an indented line, wrapped between words to at most [`WIDTH`] columns.
fn write_wrapped(text: &mut String, indent: &str, line: &str) {
    let options = Options::new(WIDTH).initial_indent(indent).subsequent_indent(indent);
    let options = options.break_words(false).word_splitter(WordSplitter::NoHyphenation);
    let _ = writeln!(text, "{}", textwrap::fill(line, options).trim_end());
}

#[cfg(test)]
mod tests {
    use super::*;

    fn help_of(path: &[&str], is_for_terminal: bool) -> String {
        let definition = crate::definition();
        let command = path.iter().fold(&definition, |command, name| command.find_subcommand(name).unwrap());
        let path: Vec<_> = path.iter().map(|name| (*name).to_owned()).collect();
        text("lictor", command, &path, is_for_terminal)
    }

    #[test]
    fn arguments_and_options_are_described() {
        let text = help_of(&["kv", "put"], false);
        assert!(text.starts_with("Usage: lictor kv put [options] [KEY] [DATA]\n"), "{text}");
        assert!(text.contains("\n  -flags=<number>\n      ") && text.contains("\n  -cas\n      "), "{text}");
        assert!(text.contains("not supported:\n\n  -namespace\n      "), "{text}");
        assert!(text.lines().all(|line| line.len() <= WIDTH), "{text}");
    }

    #[test]
    fn connection_options_are_listed_by_name_only() {
        let (terminal, piped) = (help_of(&["members"], true), help_of(&["members"], false));
        assert!(terminal.contains("\n  -http-addr -token -token-file "), "{terminal}");
        assert!(piped.contains("\n  -http-addr\n  -token\n  -token-file\n"), "{piped}");
        assert!(!help_of(&["agent"], false).contains("help connection"));
    }

    #[test]
    fn options_with_a_heading_have_their_own_section() {
        let option = |name: &'static str| Arg::new(name).long(name);
        let command = Command::new("c").args([option("b").help_heading("Rollout"), option("z"), option("a")]);
        let text = text("lictor", &command, &["c".to_owned()], false);
        assert!(text.ends_with("\nOptions:\n\n  -a\n  -z\n\nRollout:\n\n  -b\n"), "{text}");
    }

    #[test]
    fn help_follows_the_error() {
        let CommandError(text) = after("One or two", &["operator", "raft"]);
        let (message, help) = text.split_once("\n\n").unwrap();
        assert_eq!(message, "One or two");
        assert!(help.starts_with(&format!("Usage: {} operator raft ", program())), "{help}");
        assert!(help.contains("-list-peers") && !help.ends_with('\n'), "{help}");
    }

    #[test]
    fn every_command_is_listed_once_under_its_task() {
        let text = help_of(&[], false);
        for command in crate::definition().get_subcommands().filter(|command| !command.is_hide_set()) {
            assert_eq!(text.matches(&format!("\n    {} ", command.get_name())).count(), 1, "{text}");
        }
        assert!(text.contains("\nInspect a cluster:\n    status "), "{text}");
        assert!(text.contains("\nOther commands:\n    completion "), "{text}");
    }
}
