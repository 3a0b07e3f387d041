//! Rewrites command lines from Consul's syntax to clap's. In Consul's syntax, a long option has one or two dashes, a
//! switch can take a value (`-stale=false`), and options end at the first positional argument.

use std::ffi::OsString;

use clap::builder::ArgAction;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, Command};
pub(crate) use lictor_agent::support::go::number;
pub(crate) use lictor_core::spelling::nearest;

use crate::client::go_boolean;
use crate::missing::{self, MissingOption};

/// The commands that take another command line as their arguments. That command line can have its own options.
const RUN_OTHER_COMMANDS: [&str; 3] = ["exec", "lock", "watch"];

/// The commands whose options may also follow their arguments. Consul has none of them, so no script can rely on such
/// an option being an argument.
const TAKE_LATE_OPTIONS: [&str; 3] = ["health", "locks", "acl check"];

/// Groups of synonymous subcommand names, as used by other tools. Error messages use these groups to suggest the right
/// subcommand.
const SYNONYMS: [&[&str]; 6] = [
    &["put", "set", "write", "update"],
    &["get", "read", "show", "cat"],
    &["delete", "deregister", "del", "rm", "remove"],
    &["create", "register", "add", "new"],
    &["list", "list-peers", "ls"],
    &["save", "backup"],
];

/// A command line that has been rewritten to clap's syntax.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct CommandLine {
    /// Names of the subcommands, outermost first.
    pub(crate) path: Vec<String>,
    /// Arguments for clap, beginning with the program's name.
    pub(crate) args: Vec<OsString>,
    /// Whether the help text is requested.
    pub(crate) help: bool,
    /// Whether `path` names a command that can run without a further subcommand.
    pub(crate) complete: bool,
    /// The first positional argument that looks like one of the command's options. Such an argument is probably a
    /// mistake.
    pub(crate) misplaced: Option<String>,
}

/// Rewrites a command line to clap's syntax. The error is a message for the user.
pub(crate) fn read(definition: &Command, line: Vec<OsString>) -> Result<CommandLine, String> {
    let mut command = definition;
    let mut parsed =
        CommandLine { path: Vec::new(), args: vec!["lictor".into()], help: false, complete: false, misplaced: None };
    let mut line = line.into_iter();
    while let Some(word) = line.next() {
        let Some(text) = word.to_str().filter(|text| *text != "-") else {
            return Ok(all_arguments(parsed, command, word, line));
        };
        if text == "--" {
            parsed.args.push(word);
            parsed.args.extend(line);
            break;
        }
        if let Some(option) = text.strip_prefix('-') {
            let option = option.strip_prefix('-').unwrap_or(option);
            if matches!(option, "h" | "help") {
                parsed.help = true;
                break;
            }
            read_option(command, option, &mut line, &mut parsed)?;
        } else if command.has_subcommands() {
            command = command.find_subcommand(text).ok_or_else(|| unknown_command(command, &parsed.path, text))?;
            parsed.path.push(text.to_owned());
            parsed.args.push(word);
        } else if TAKE_LATE_OPTIONS.contains(&parsed.path.join(" ").as_str()) {
            parsed.args.push(word);
        } else {
            return Ok(all_arguments(parsed, command, word, line));
        }
    }
    parsed.complete = is_runnable(command);
    Ok(parsed)
}

/// Appends `first` and `rest` as positional arguments, even if they start with a dash, as in `kv put temperature -5`.
fn all_arguments(
    mut parsed: CommandLine,
    command: &Command,
    first: OsString,
    rest: impl Iterator<Item = OsString>,
) -> CommandLine {
    parsed.args.push("--".into());
    parsed.args.push(first);
    let rest: Vec<_> = rest.collect();
    if !parsed.path.first().is_some_and(|name| RUN_OTHER_COMMANDS.contains(&name.as_str())) {
        let options = rest.iter().filter_map(|word| word.to_str()?.strip_prefix('-'));
        let mut names = options.filter_map(|option| option.trim_start_matches('-').split('=').next());
        let is_option = |name: &&str| matches!(*name, "h" | "help") || find(command, name).is_some();
        parsed.misplaced = names.find(is_option).map(|name| format!("-{name}"));
    }
    parsed.args.extend(rest);
    parsed.complete = is_runnable(command);
    parsed
}

/// Returns whether a command runs without a subcommand.
fn is_runnable(command: &Command) -> bool {
    !command.has_subcommands() || !command.is_subcommand_required_set()
}

/// Appends an option in clap's syntax. Consumes the next word if the option needs a value and has no `=`.
fn read_option(
    command: &Command,
    option: &str,
    line: &mut impl Iterator<Item = OsString>,
    parsed: &mut CommandLine,
) -> Result<(), String> {
    let (name, value) = option.split_once('=').map_or((option, None), |(name, value)| (name, Some(value)));
    let Some(known) = find(command, name) else {
        let absent = missing::options(&parsed.path.join(" "), command).find(|option| option.name == name);
        let absent = absent.ok_or_else(|| unknown_option(command, &parsed.path, name))?;
        return skip_missing(absent, value, line).map_err(|why| format!("{}: {why}", full_name(&parsed.path)));
    };
    let mut word = OsString::from(format!("--{name}"));
    if takes_value(known) {
        word.push("=");
        match value {
            Some(value) => word.push(value),
            None => word.push(line.next().ok_or_else(|| format!("option -{name} requires a value: -{name}=<value>"))?),
        }
    } else {
        let on = match value {
            None => true,
            Some(value) => {
                go_boolean(value).ok_or_else(|| format!("option -{name} must be true or false, not \"{value}\""))?
            }
        };
        if !matches!(known.get_action(), ArgAction::SetTrue) {
            word.push(format!("={on}"));
        } else if !on {
            // Clap cannot turn a switch off, so remove the earlier occurrences of the switch instead.
            parsed.args.retain(|given| *given != word);
            return Ok(());
        }
    }
    parsed.args.push(word);
    Ok(())
}

/// Consumes a Consul option that Lictor does not support. If the option's value matches Lictor's fixed behavior, the
/// option is ignored. Any other value is an error.
fn skip_missing(
    option: &MissingOption,
    value: Option<&str>,
    line: &mut impl Iterator<Item = OsString>,
) -> Result<(), String> {
    let value = match value {
        _ if option.is_switch => Some(value.and_then(go_boolean).unwrap_or(true).to_string()),
        Some(value) => Some(value.to_owned()),
        None => line.next().and_then(|word| word.into_string().ok()),
    };
    match value.is_some_and(|value| option.accepted.contains(&value.as_str())) {
        true => Ok(()),
        false => Err(format!("the option -{} is not supported. {}", option.name, option.why)),
    }
}

/// Returns the options and arguments of a command and of all its subcommands.
pub(crate) fn all_options(command: &Command) -> Vec<&Arg> {
    command.get_arguments().chain(command.get_subcommands().flat_map(all_options)).collect()
}

fn find<'c>(command: &'c Command, name: &str) -> Option<&'c Arg> {
    command.get_arguments().find(|arg| names(arg).any(|n| n == name))
}

/// Returns the long names of an option.
pub(crate) fn names(arg: &Arg) -> impl Iterator<Item = &str> {
    arg.get_long().into_iter().chain(arg.get_all_aliases().unwrap_or_default())
}

/// Returns whether an option takes a value.
pub(crate) fn takes_value(arg: &Arg) -> bool {
    arg.get_num_args().is_some_and(|number| number.min_values() > 0)
}

fn unknown_option(command: &Command, path: &[String], name: &str) -> String {
    let known = command.get_arguments().filter(|arg| !arg.is_hide_set()).flat_map(names);
    let hint = match all_options(command).into_iter().flat_map(names).any(|other| other == name) {
        true => " Options go after the name of the command.".to_owned(),
        false => nearest(name, known).map_or_else(String::new, |near| format!(" Did you mean -{near}?")),
    };
    let command = full_name(path);
    format!("{command}: unknown option -{name}.{hint}\nSee: {command} -h")
}

fn unknown_command(command: &Command, path: &[String], name: &str) -> String {
    if path == ["operator"] {
        return format!("Operator \"{name}\" subcommand failed: unknown subcommand \"{name}\"");
    }
    if let Some(why) = missing::command(name).filter(|_| path.is_empty()) {
        return format!("lictor: the command \"{name}\" is not supported. {why}.");
    }
    let hint = suggestion(command, path, name).map_or_else(String::new, |near| format!(" Did you mean \"{near}\"?"));
    let command = full_name(path);
    format!("{command}: unknown command \"{name}\".{hint}\nSee: {command} -h")
}

/// Returns the subcommand that the user probably meant by `name`: a synonym, or else a similar spelling.
fn suggestion<'c>(command: &'c Command, path: &[String], name: &str) -> Option<&'c str> {
    let known = || command.get_subcommands().map(Command::get_name);
    match (&*path.join(" "), name) {
        ("kv", "list" | "ls") => Some("get -keys"),
        ("services", "list" | "ls") => Some("lictor catalog services"),
        _ => {
            let synonyms = SYNONYMS.into_iter().find(|words| words.contains(&name)).unwrap_or_default();
            known().find(|other| synonyms.contains(other)).or_else(|| nearest(name, known()))
        }
    }
}

/// Returns the full name of a command, such as `lictor kv get`.
fn full_name(path: &[String]) -> String {
    ["lictor"].into_iter().chain(path.iter().map(String::as_str)).collect::<Vec<_>>().join(" ")
}

/// Shortens an unexpected argument in a clap error to the part before `=`. The rest may be a secret, as in an unquoted
/// `-retry-join provider=aws secret_access_key=...`.
pub(crate) fn without_stray_value(mut error: clap::Error) -> clap::Error {
    if error.kind() == ErrorKind::UnknownArgument
        && let Some(ContextValue::String(argument)) = error.get(ContextKind::InvalidArg)
        && let Some((name, _)) = argument.split_once('=')
    {
        let name = ContextValue::String(name.to_owned());
        error.insert(ContextKind::InvalidArg, name);
    }
    error
}

/// Returns the first line of a clap error, with options written with a single dash.
pub(crate) fn sentence(error: &clap::Error) -> String {
    let text = error.render().to_string();
    let sentence = text.lines().next().unwrap_or_default();
    sentence.strip_prefix("error: ").unwrap_or(sentence).replace("--", "-")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rewritten(line: &str) -> Result<String, String> {
        let parsed = read(&crate::definition(), line.split(' ').map(OsString::from).collect())?;
        let args: Vec<_> = parsed.args[1..].iter().map(|arg| arg.to_str().unwrap()).collect();
        Ok(args.join(" "))
    }

    #[test]
    fn options_accept_one_or_two_dashes_and_equals_or_space() {
        for line in [
            "kv get -http-addr=h:1 a",
            "kv get --http-addr=h:1 a",
            "kv get -http-addr h:1 a",
            "kv get --http-addr h:1 a",
        ] {
            assert_eq!(rewritten(line).unwrap(), "kv get --http-addr=h:1 -- a", "{line}");
        }
        assert_eq!(rewritten("agent -data-dir /d -dev").unwrap(), "agent --data-dir=/d --dev=true");
    }

    #[test]
    fn switches_take_a_value_only_after_equals() {
        assert_eq!(rewritten("kv get -stale a").unwrap(), "kv get --stale -- a");
        assert_eq!(rewritten("kv get -stale=false -keys=T a").unwrap(), "kv get --keys -- a");
        assert_eq!(rewritten("kv get -stale -keys -stale=0 a").unwrap(), "kv get --keys -- a");
        assert_eq!(rewritten("agent -server=false").unwrap(), "agent --server=false");
        assert!(rewritten("kv get -stale=maybe a").unwrap_err().contains("-stale must be true or false"));
    }

    #[test]
    fn last_occurrence_of_an_option_counts() {
        let parsed = read(&crate::definition(), ["agent", "-node=a", "-node", "b"].map(OsString::from).into()).unwrap();
        let matches = crate::definition().try_get_matches_from(parsed.args).unwrap();
        let agent = matches.subcommand_matches("agent").unwrap();
        assert_eq!(agent.get_one::<String>("node").map(String::as_str), Some("b"));
    }

    #[test]
    fn options_end_at_the_first_positional_argument() {
        assert_eq!(rewritten("kv put temperature -5").unwrap(), "kv put -- temperature -5");
        assert_eq!(rewritten("kv put a -").unwrap(), "kv put -- a -");
        assert_eq!(rewritten("kv put a -h").unwrap(), "kv put -- a -h");
        assert_eq!(rewritten("kv put - b").unwrap(), "kv put -- - b");
        assert_eq!(rewritten("kv put -cas -modify-index -5 a -b").unwrap(), "kv put --cas --modify-index=-5 -- a -b");
        assert_eq!(rewritten("kv put -- -a -b").unwrap(), "kv put -- -a -b");
    }

    #[test]
    fn unknown_names_have_suggestions() {
        assert!(
            rewritten("kv get -recures a").unwrap_err().contains("unknown option -recures. Did you mean -recurse?")
        );
        assert!(rewritten("agetn -dev").unwrap_err().contains("Did you mean \"agent\"?"));
        assert!(rewritten("nosuch").unwrap_err().ends_with("See: lictor -h"));
        let before_the_command = rewritten("-http-addr=x members").unwrap_err();
        assert!(before_the_command.contains("-http-addr. Options go after the name of the command."));
        assert!(rewritten("kv set a b").unwrap_err().contains("Did you mean \"put\"?"));
        assert!(rewritten("kv rm a").unwrap_err().contains("Did you mean \"delete\"?"));
        assert!(rewritten("kv get -nosuch a").unwrap_err().ends_with("-nosuch.\nSee: lictor kv get -h"));
        assert!(rewritten("kv get -http-addr").unwrap_err().contains("-http-addr requires a value"));
    }

    #[test]
    fn unsupported_options_are_rejected_unless_they_have_no_effect() {
        assert_eq!(rewritten("kv get -namespace default a").unwrap(), "kv get -- a");
        assert_eq!(rewritten("keyring -list-primary=0 -list").unwrap(), "keyring --list");
        for line in ["kv get -namespace=team a", "kv get -namespace", "keyring -list-primary", "connect proxy"] {
            assert!(rewritten(line).unwrap_err().contains(" is not supported. Lictor "), "{line}");
        }
        assert!(rewritten("members -namespace=a").unwrap_err().contains("unknown option"));
    }

    #[test]
    fn misplaced_options_are_detected() {
        let misplaced =
            |line: &str| read(&crate::definition(), line.split(' ').map(OsString::from).collect()).unwrap().misplaced;
        assert_eq!(misplaced("kv get a/ --token=secret").as_deref(), Some("-token"));
        for line in ["kv put a -5", "kv put -- a -cas", "lock job head -n 1"] {
            assert_eq!(misplaced(line), None, "{line}");
        }
    }

    #[test]
    fn help_applies_to_the_named_command() {
        let parsed = |line: &str| read(&crate::definition(), line.split(' ').map(OsString::from).collect()).unwrap();
        let get = parsed("kv get -h");
        assert!(get.help && get.path == ["kv", "get"]);
        let kv = parsed("kv");
        assert!(!kv.complete && kv.path == ["kv"]);
        assert!(parsed("--help").path.is_empty());
    }

    #[test]
    fn numbers_are_parsed_like_go() {
        for (text, expected) in
            [("42", 42), ("0", 0), ("0x2A", 42), ("052", 42), ("0o52", 42), ("0b101010", 42), ("+42", 42)]
        {
            assert_eq!(number::<u64>(text), Ok(expected), "{text}");
        }
        assert_eq!((number::<u64>("18446744073709551615"), number::<i64>("-0x10")), (Ok(u64::MAX), Ok(-16)));
        for text in ["", "-", "--5", "0x", "0x-5", "08", "5a", "-1", "18446744073709551616"] {
            assert!(number::<u64>(text).is_err(), "{text}");
        }
        let line = ["kv", "put", "-flags=0xff", "a"].map(OsString::from).into();
        let matches = crate::definition().try_get_matches_from(read(&crate::definition(), line).unwrap().args).unwrap();
        let put = matches.subcommand_matches("kv").and_then(|kv| kv.subcommand_matches("put")).unwrap();
        assert_eq!(put.get_one::<u64>("flags"), Some(&255));
    }
}
