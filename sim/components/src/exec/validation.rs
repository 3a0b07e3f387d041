//! Checks the validation of a job's options and of the named commands in a configuration. Each case is valid, or has
//! one known defect. Valid cases often lie exactly at a limit.

use std::collections::BTreeMap;

use lictor_core::api::exec::{Commands, NamedCommand, Parameter};
use lictor_core::exec::coordinator::{Coordinator, Options};
use lictor_core::exec::layout::CommandSpec;
use lictor_core::rng::Rng;
use lictor_core::time::Duration;

use crate::harness::{CheckOutcome, RngExt as _};

const DAY: Duration = Duration::from_secs(24 * 3_600);

/// A substring of the expected error message, or `None` if the test case is valid.
type Defect = Option<&'static str>;

fn is_expected(error: Option<&String>, defect: Defect) -> bool {
    error.map_or(defect.is_none(), |error| defect.is_some_and(|part| error.contains(part)))
}

fn draw_command_name(rng: &mut Rng) -> (String, Defect) {
    let invalid = Some("invalid command name");
    match rng.below(4) {
        0 => ("c".repeat(64), None),
        1 => ("c".repeat(65), invalid),
        2 => ((*rng.pick(&["7", "Re.start_web-1"])).to_owned(), None),
        _ => ((*rng.pick(&["-x", ".x", "_x", "a/b", "a b", "aé"])).to_owned(), invalid),
    }
}

fn draw_parameter_names(rng: &mut Rng) -> (Vec<String>, Defect) {
    let (invalid, numbered) = (Some("invalid parameter name"), |count| (0..count).map(|n| format!("p{n}")).collect());
    match rng.below(6) {
        0 => (numbered(16), None),
        1 => (numbered(17), Some("17 parameters, but the limit is 16")),
        2 => (vec!["p".repeat(64), "_".to_owned(), "7".to_owned()], None),
        3 => (vec!["p".repeat(65)], invalid),
        _ => (vec![(*rng.pick(&["", "Up", "a-b", "a.b"])).to_owned()], invalid),
    }
}

fn draw_value(rng: &mut Rng) -> (String, Defect) {
    match rng.below(4) {
        0 => ("v".repeat(1_024), None),
        1 => ("v".repeat(1_025), Some("exceeds the limit of 1024 bytes")),
        2 => ("é $x".to_owned(), None),
        _ => ((*rng.pick(&["a\n", "\0", "\u{7f}"])).to_owned(), Some("control characters")),
    }
}

/// Checks that a coordinator accepts valid options and rejects invalid ones.
pub(super) fn check_options(rng: &mut Rng) -> CheckOutcome {
    let (mut command, mut options) = (CommandSpec::Command("uptime".to_owned()), Options::default());
    let (is_invalid, web) = (rng.one_in(2), || "web".to_owned());
    let limit = DAY + Duration::from_nanos(u64::from(is_invalid));
    let shortest = Duration::from_nanos(u64::from(!is_invalid));
    let named = |name: &str, params: BTreeMap<String, String>| CommandSpec::Named { name: name.to_owned(), params };
    let mut other = None;
    let defect = match rng.below(17) {
        0 => {
            options.wait = limit;
            "wait must not exceed 24h"
        }
        1 => {
            options.wait_repl = limit;
            "wait-repl must not exceed 24h"
        }
        2 => {
            options.timeout = Some(limit);
            "timeout must not exceed 24h"
        }
        3 => {
            options.timeout = Some(shortest);
            "timeout must be positive"
        }
        4 => {
            options.service_name = web();
            options.wait_healthy = Some(*rng.pick(&[limit, shortest]));
            "the wait for a healthy service must"
        }
        5 => {
            options.prefix = if is_invalid { "_rexec//named" } else { "_rexec/names" }.to_owned();
            "is reserved for named commands"
        }
        6 => {
            (options.service_name, options.tag) = (web(), if is_invalid { "(" } else { "b" }.to_owned());
            "Failed to compile tag filter"
        }
        7 => {
            options.service_name = web();
            options.filter = if is_invalid { "Meta.rack == 7" } else { "Node.Meta.rack == 7" }.to_owned();
            "selectors begin with Node, Service or Checks"
        }
        8 | 12 => {
            let word = if is_invalid { "" } else { "a" };
            let commands = [
                named(word, BTreeMap::new()),
                CommandSpec::Command(word.to_owned()),
                CommandSpec::Script(word.into()),
                CommandSpec::Program(word.split_terminator(' ').map(str::to_owned).collect()),
                CommandSpec::Program(vec![word.to_owned(), "argument".to_owned()]),
            ];
            command = rng.pick(&commands).clone();
            "Must specify a command"
        }
        9 => {
            let (name, defect) = draw_command_name(rng);
            (command, other) = (named(&name, BTreeMap::new()), Some(defect));
            ""
        }
        10 | 11 => {
            let (names, defect) = draw_parameter_names(rng);
            (command, other) = (named("a", names.into_iter().map(|name| (name, web())).collect()), Some(defect));
            ""
        }
        13 => {
            options.service = if is_invalid { String::new() } else { web() };
            "blue".clone_into(&mut options.tag);
            "Cannot provide tag filter without service filter"
        }
        14 => {
            let filter = if rng.one_in(2) { &mut options.node } else { &mut options.service };
            *filter = if is_invalid { "(" } else { "()" }.to_owned();
            "filter regexp: error parsing regexp"
        }
        15 => {
            options.max_parallel = Some(usize::from(!is_invalid));
            "max-parallel must be at least 1"
        }
        _ => {
            let (value, defect) = draw_value(rng);
            (command, other) = (named("a", [(web(), value)].into()), Some(defect));
            ""
        }
    };
    let defect = other.unwrap_or(is_invalid.then_some(defect));
    let error = Coordinator::new(command.clone(), options.clone()).err().map(|error| error.to_string());
    require!(
        is_expected(error.as_ref(), defect),
        "exec/invalid-job-rejected",
        "the job {command:?} with {options:?} has the error {error:?}, expected {defect:?}"
    );
    Ok(())
}

pub(super) fn parameter(pattern: &str, values: &[&str], default: Option<&str>) -> Parameter {
    let mut parameter = Parameter::default();
    pattern.clone_into(&mut parameter.pattern);
    parameter.values = values.iter().map(|value| (*value).to_owned()).collect();
    parameter.default = default.map(str::to_owned);
    parameter
}

/// Checks that a configuration is accepted exactly if its named commands are valid.
pub(super) fn check_commands(rng: &mut Rng) -> CheckOutcome {
    let arguments: [(&[&str], Defect); 13] = [
        (&["deploy", "--to={{to}}", "{{to}}{{to}}"], None),
        (&["docker", "{{.Names}}", "{{}}", "{{to", "other}}", "{{Other}}"], None),
        (&["sh", "-c", "deploy \"$LICTOR_PARAM_TO\""], None),
        (&["/sh/deploy", "shell", "{{to}}"], None),
        (&["{{To}}"], None),
        (&[], Some("args must begin with the program")),
        (&["", "x"], Some("args must begin with the program")),
        (&["/opt/{{to}}"], Some("the program name must not contain a placeholder")),
        (&["deploy", "a\0"], Some("NUL")),
        (&["deploy", "{{to}}{{other}}"], Some("the placeholder {{other}} has no parameter")),
        (&["deploy", "}}{{{{other}}}}"], Some("the placeholder {{other}} has no parameter")),
        (&["/bin/bash", "{{to}}"], Some("\"$LICTOR_PARAM_TO\"")),
        (&["sudo", "ssh", "host", "{{to}}"], Some("ssh could run the value of {{to}}")),
    ];
    let parameters: [(&str, &[&str], Option<&str>, Defect); 9] = [
        ("a|b+", &[], Some("bb"), None),
        ("", &["a", "b"], Some("b"), None),
        ("", &[], None, Some("exactly one of the fields 'pattern' and 'values'")),
        ("a", &["a"], None, Some("exactly one of the fields 'pattern' and 'values'")),
        ("(", &[], None, Some("invalid pattern")),
        ("a)|(b", &[], None, Some("invalid pattern")),
        ("a|b+", &[], Some("ab"), Some("invalid default: \"ab\" does not match")),
        ("", &["a", "b"], Some("c"), Some("invalid default: \"c\" is not one of")),
        ("(?s).*", &[], Some("\n"), Some("control characters")),
    ];
    let (mut name, mut command, mut copies) = ("deploy".to_owned(), NamedCommand::default(), 0);
    command.args = vec!["deploy".to_owned()];
    let listed = || parameter("", &["a"], None);
    let defect = match rng.below(40) {
        0 => {
            copies = rng.between(255, 256);
            (copies == 256).then_some("257 named commands, but the limit is 256")
        }
        1..4 => {
            command.timeout = Some(Duration::from_nanos(rng.below(2)));
            (command.timeout == Some(Duration::ZERO)).then_some("timeout must be positive")
        }
        4..8 => {
            let (drawn, defect) = draw_command_name(rng);
            name = drawn;
            defect
        }
        8..12 => {
            let (names, defect) = draw_parameter_names(rng);
            command.params = names.into_iter().map(|name| (name, listed())).collect();
            defect
        }
        12..16 => {
            let (value, defect) = draw_value(rng);
            command.params.insert("to".to_owned(), parameter("", &["a", &value], None));
            defect
        }
        16..26 => {
            let (pattern, values, default, defect) = *rng.pick(&parameters);
            command.params.insert("to".to_owned(), parameter(pattern, values, default));
            defect
        }
        _ => {
            let (args, defect) = *rng.pick(&arguments);
            command.args = args.iter().map(|argument| (*argument).to_owned()).collect();
            command.params.insert("to".to_owned(), listed());
            defect
        }
    };
    let mut commands = Commands::default();
    let names = (0..copies).map(|copy| format!("c{copy}")).chain([name.clone()]);
    commands.defined = names.map(|name| (name, command.clone())).collect();
    let error = commands.check().err();
    require!(
        is_expected(error.as_ref(), defect),
        "exec/invalid-command-rejected",
        "the named command {name:?}, {command:?}, has the error {error:?}, expected {defect:?}"
    );
    Ok(())
}
