//! Help texts in Consul's format, where options have one dash.
//!
//! `-h` is also for programs, which expect Consul's commands and options and no others: what Consul does not have is listed apart.
//! `lictor help` is for people, and has one list.

use std::fmt::Write as _;
use std::process::ExitCode;

use clap::{Arg, Command};

use crate::error::CommandError;
use crate::{flags, out};

mod classic;

/// Titles for commands and options that Consul 0.7 does not have.
const MORE_COMMANDS: &str = "Additional commands";
const MORE_OPTIONS: &str = "Additional options (one or two dashes are accepted)";

/// Whom a help text is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reader {
    Person,
    Program,
}

/// Prints the help of the command at `path`. Like Consul, it exits with status 1 and prints the list of all commands on
/// standard error.
pub(crate) fn show(definition: &Command, path: &[String]) -> ExitCode {
    let text = help(definition, path, Reader::Program);
    if path.is_empty() {
        out::print_error(format_args!("{text}"));
    } else {
        show!("{text}");
    }
    ExitCode::FAILURE
}

/// Prints the help of a command for `lictor help`: who asks for it has made no mistake.
pub(crate) fn on_request(definition: &Command, path: &[String]) -> ExitCode {
    show!("{}", help(definition, path, Reader::Person));
    ExitCode::SUCCESS
}

fn help(definition: &Command, path: &[String], reader: Reader) -> String {
    let command = path.iter().fold(definition, |command, name| command.find_subcommand(name).unwrap_or(command));
    text(&program(), command, path, reader)
}

/// Makes the error for invalid arguments: the message and the help of the command at `path`, as Consul prints them.
pub(crate) fn after(message: &str, path: &[&str]) -> CommandError {
    let path: Vec<_> = path.iter().map(|name| (*name).to_owned()).collect();
    CommandError(format!("{message}\n\n{}", help(&crate::definition(), &path, Reader::Program).trim_end()))
}

/// Returns the name under which the program was called. Some users call it `consul`.
fn program() -> String {
    std::env::args_os().next().map_or_else(|| "lictor".to_owned(), |name| name.to_string_lossy().into_owned())
}

fn text(program: &str, command: &Command, path: &[String], reader: Reader) -> String {
    let name: String = std::iter::once(program).chain(path.iter().map(String::as_str)).collect::<Vec<_>>().join(" ");
    let mut text = format!("Usage: {name}");
    if command.has_subcommands() {
        text.push_str(" <command> [options] [arguments]");
    } else {
        text.push_str(" [options]");
        for positional in command.get_positionals().filter(|arg| !arg.is_hide_set()) {
            let _ = write!(text, " [{}]", positional.get_id().as_str().to_uppercase());
        }
    }
    text.push('\n');
    if let Some(about) = command.get_long_about().or(command.get_about()) {
        let _ = write!(text, "\n{about}\n");
    }
    if command.has_subcommands() {
        write_commands(&mut text, command, path, reader);
    }
    write_options(&mut text, command, path, reader);
    if let Some(more) = command.get_after_help() {
        let _ = write!(text, "\n{more}");
    }
    text
}

/// Writes the commands. Programs parse the list that is indented by four spaces and expect Consul's commands there, so
/// all others have a list of their own.
fn write_commands(text: &mut String, command: &Command, path: &[String], reader: Reader) {
    let mut names: Vec<_> = command.get_subcommands().map(|sub| (sub.get_name(), sub.get_about())).collect();
    names.sort_unstable_by_key(|(name, _)| *name);
    let known = |name: &str| reader == Reader::Person || !path.is_empty() || classic::COMMANDS.contains(&name);
    let (classic, more): (Vec<_>, Vec<_>) = names.into_iter().partition(|(name, _)| known(name));
    for (title, indent, names) in [("Commands", "    ", classic), (MORE_COMMANDS, "  ", more)] {
        if names.is_empty() {
            continue;
        }
        let _ = write!(text, "\n{title}:\n\n");
        let width = names.iter().map(|(name, _)| name.len()).fold(12, usize::max);
        for (name, about) in names {
            let _ = writeln!(text, "{indent}{name:<width$}  {}", about.map(ToString::to_string).unwrap_or_default());
        }
    }
}

/// Writes the sorted options. Options that Consul does not have for this command have a list of their own.
fn write_options(text: &mut String, command: &Command, path: &[String], reader: Reader) {
    let command_name = path.join(" ");
    let is_visible = |arg: &&Arg| arg.get_long().is_some() && !arg.is_hide_set();
    let mut options: Vec<_> = command.get_arguments().filter(is_visible).collect();
    options.sort_unstable_by_key(|arg| arg.get_long());
    let is_classic = |arg: &&Arg| flags::names(arg).any(|name| classic::has(&command_name, name));
    let known = |arg: &&Arg| reader == Reader::Person || is_classic(arg);
    let (classic, more): (Vec<_>, Vec<_>) = options.into_iter().partition(known);
    for (title, options) in [("Options", classic), (MORE_OPTIONS, more)] {
        if options.is_empty() {
            continue;
        }
        let _ = write!(text, "\n{title}:\n\n");
        for option in options {
            write_option(text, option, &command_name, reader);
        }
    }
}

fn write_option(text: &mut String, option: &Arg, command_name: &str, reader: Reader) {
    let value = match flags::takes_value(option) {
        true => format!("=<{}>", option.get_value_names().map_or("value", |names| &names[0]).to_lowercase()),
        false => String::new(),
    };
    let long = option.get_long().into_iter();
    for name in long.chain(option.get_visible_aliases().unwrap_or_default()) {
        let name = if reader == Reader::Person { format!("-{name}") } else { dashed(command_name, name) };
        let _ = writeln!(text, "  {name}{value}");
    }
    for line in option.get_long_help().or(option.get_help()).map(ToString::to_string).unwrap_or_default().lines() {
        let _ = writeln!(text, "      {line}");
    }
}

/// Returns an option's name for a list. It has two dashes if Consul has the command without this option, so that nobody
/// takes it for one of Consul's. Command lines accept either form.
pub(crate) fn dashed(command_name: &str, name: &str) -> String {
    if classic::has(command_name, name) { format!("-{name}") } else { format!("--{name}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_shown_with_one_dash() {
        let definition = crate::definition();
        let path = ["kv".to_owned(), "get".to_owned()];
        let get = definition.find_subcommand("kv").unwrap().find_subcommand("get").unwrap();
        let text = text("lictor", get, &path, Reader::Program);
        assert!(text.starts_with("Usage: lictor kv get [options] [KEY]\n"), "{text}");
        assert!(text.contains("\n  -http-addr=<address>\n      "), "{text}");
        assert!(text.contains("\n  -recurse\n      "), "{text}");
    }

    #[test]
    fn additional_options_have_a_list_of_their_own() {
        let definition = crate::definition();
        let help = |reader| text("lictor", definition.find_subcommand("exec").unwrap(), &["exec".to_owned()], reader);
        let exec = help(Reader::Program);
        let (classic, more) = exec.split_once("\nAdditional options").unwrap();
        assert!(classic.contains("\n  -wait-repl=<time>\n") && !classic.contains("canary=<"), "{exec}");
        assert!(more.contains("\n  --canary=<number>\n"), "{exec}");
        let for_people = help(Reader::Person);
        assert_eq!(for_people.matches("ptions:\n").count(), 1, "{for_people}");
        let (canary, wait) = (for_people.find("\n  -canary=<number>\n"), for_people.find("\n  -wait=<time>\n"));
        assert!(canary.is_some() && canary < wait && !for_people.contains("\n  --"), "{for_people}");
        let all = text("lictor", &definition, &[], Reader::Program);
        let (classic, more) = all.split_once("\nAdditional commands").unwrap();
        assert!(classic.contains("\n    exec    ") && more.contains("\n  catalog  "), "{all}");
    }

    #[test]
    fn all_commands_of_consul_exist() {
        let definition = crate::definition();
        for name in classic::COMMANDS {
            assert!(definition.find_subcommand(name).is_some(), "{name}");
        }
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
    fn commands_are_listed_in_order() {
        let text = text("lictor", &crate::definition(), &[], Reader::Program);
        let at =
            |name: &str| text.find(&format!("\n    {name}  ")).unwrap_or_else(|| panic!("{name} is not in {text}"));
        assert!(at("agent      ") < at("kv         ") && at("kv         ") < at("version    "));
    }
}
