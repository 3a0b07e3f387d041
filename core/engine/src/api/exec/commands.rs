//! Named commands and their parameters. A named command is a program that an agent's configuration makes available for
//! remote execution.

use std::collections::BTreeMap;

use crate::rules::pattern;
use crate::time::Duration;

/// The maximum number of named commands per agent.
const MAX_COMMANDS: usize = 256;
/// The maximum number of parameters of one command.
const MAX_PARAMS: usize = 16;
/// The maximum length of a command name or parameter name, in bytes.
const MAX_NAME_BYTES: usize = 64;
/// The maximum length of a parameter value, in bytes.
const MAX_VALUE_BYTES: usize = 1024;

/// Programs that interpret an argument as shell code.
const SHELLS: [&str; 17] = [
    "ash", "bash", "csh", "dash", "fish", "ksh", "mksh", "nu", "pwsh", "rbash", "runuser", "sh", "ssh", "su", "tcsh",
    "yash", "zsh",
];

/// The named commands of an agent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Commands {
    /// The commands by name.
    pub defined: BTreeMap<String, NamedCommand>,
    /// Whether the agent runs only named commands and rejects all other jobs.
    pub only_named: bool,
}

/// A program that callers run by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct NamedCommand {
    /// The program and its arguments. `{{name}}` in an argument is replaced with the value of that parameter.
    pub args: Vec<String>,
    /// The parameters by name.
    pub params: BTreeMap<String, Parameter>,
    /// The maximum run time of the command. A job can lower this limit but not raise it.
    pub timeout: Option<Duration>,
}

/// A parameter of a named command. The caller supplies its value. Exactly one of `pattern` and `values` is set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Parameter {
    /// A regular expression that must match the whole value.
    pub pattern: String,
    /// The allowed values.
    pub values: Vec<String>,
    /// The value to use if the caller supplies none. Without a default, the parameter is required.
    pub default: Option<String>,
}

/// A named command with the values of its parameters filled in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Invocation {
    pub(crate) args: Vec<String>,
    /// The values of all parameters, including defaults.
    pub(crate) params: BTreeMap<String, String>,
    pub(crate) timeout: Option<Duration>,
}

/// A part of an argument.
#[derive(Clone, Copy, Debug)]
enum Part<'a> {
    Text(&'a str),
    Placeholder(&'a str),
}

impl Commands {
    /// Validates the definitions.
    ///
    /// # Errors
    /// Returns a message that names the first invalid command and the problem.
    pub fn check(&self) -> Result<(), String> {
        if self.defined.len() > MAX_COMMANDS {
            return Err(format!("there are {} named commands, but the limit is {MAX_COMMANDS}", self.defined.len()));
        }
        self.defined.iter().try_for_each(|(name, command)| {
            check_call(name, &BTreeMap::new())?;
            command.check().map_err(|why| format!("named command {name:?}: {why}"))
        })
    }

    /// Resolves the command `name` with the caller's parameters. The error message is intended for the caller.
    pub(crate) fn resolve(&self, name: &str, given: &BTreeMap<String, String>) -> Result<Invocation, String> {
        check_call(name, given)?;
        let command = self
            .defined
            .get(name)
            .ok_or_else(|| format!("the agent's configuration does not define the named command {name:?}"))?;
        // A program that embeds the agent may not have called `check`.
        command.check().and_then(|()| command.resolve(given)).map_err(|why| format!("named command {name:?}: {why}"))
    }
}

/// Validates the command name and parameters of a call. Performs only the checks that do not need the command's
/// definition.
pub(crate) fn check_call(name: &str, params: &BTreeMap<String, String>) -> Result<(), String> {
    let is_valid = name.len() <= MAX_NAME_BYTES
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte));
    if !is_valid {
        return Err(format!(
            "invalid command name {name:?}: use up to {MAX_NAME_BYTES} letters, digits, '_', '-' and '.', and begin \
             with a letter or digit"
        ));
    }
    check_param_names(params)?;
    params.iter().try_for_each(|(name, value)| check_text(value).map_err(|why| format!("parameter {name:?}: {why}")))
}

fn check_param_names<T>(params: &BTreeMap<String, T>) -> Result<(), String> {
    if params.len() > MAX_PARAMS {
        return Err(format!("there are {} parameters, but the limit is {MAX_PARAMS}", params.len()));
    }
    params.keys().find(|name| !is_param_name(name)).map_or(Ok(()), |name| {
        Err(format!("invalid parameter name {name:?}: use up to {MAX_NAME_BYTES} lowercase letters, digits and '_'"))
    })
}

fn is_param_name(name: &str) -> bool {
    (1..=MAX_NAME_BYTES).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_')
}

fn check_text(value: &str) -> Result<(), String> {
    if value.len() > MAX_VALUE_BYTES {
        return Err(format!("the value exceeds the limit of {MAX_VALUE_BYTES} bytes"));
    }
    if value.contains(char::is_control) {
        return Err("the value must not contain control characters".to_owned());
    }
    Ok(())
}

/// Splits an argument into literal text and placeholders. Braces that do not enclose a parameter name, as in
/// `{{.Names}}`, are literal text.
fn parts(argument: &str) -> Vec<Part<'_>> {
    let (mut parts, mut text_from) = (Vec::new(), 0);
    for (close, _) in argument.match_indices("}}") {
        let Some((text, name)) = argument[text_from..close].rsplit_once("{{") else { continue };
        if is_param_name(name) {
            parts.extend([Part::Text(text), Part::Placeholder(name)]);
            text_from = close + 2;
        }
    }
    parts.push(Part::Text(&argument[text_from..]));
    parts
}

fn placeholders(argument: &str) -> impl Iterator<Item = &str> {
    parts(argument).into_iter().filter_map(|part| if let Part::Placeholder(name) = part { Some(name) } else { None })
}

impl NamedCommand {
    fn check(&self) -> Result<(), String> {
        let Some(program) = self.args.first().filter(|program| !program.is_empty()) else {
            return Err("args must begin with the program to run".to_owned());
        };
        if placeholders(program).next().is_some() {
            return Err(
                "the program name must not contain a placeholder: use placeholders only in its arguments".to_owned()
            );
        }
        if self.args.iter().any(|argument| argument.contains('\0')) {
            return Err("args must not contain NUL characters".to_owned());
        }
        if self.timeout == Some(Duration::ZERO) {
            return Err("timeout must be positive".to_owned());
        }
        check_param_names(&self.params)?;
        let shell = self.args.iter().find(|argument| SHELLS.contains(&argument.rsplit('/').next().unwrap_or_default()));
        for name in self.args.iter().flat_map(|argument| placeholders(argument)) {
            if !self.params.contains_key(name) {
                return Err(format!("the placeholder {{{{{name}}}}} has no parameter definition: add one to params"));
            }
            if let Some(shell) = shell {
                return Err(format!(
                    "args is unsafe, because {shell} could run the value of {{{{{name}}}}} as code: remove the \
                     placeholder, and make the command read the environment variable \"$LICTOR_PARAM_{}\" instead",
                    name.to_ascii_uppercase()
                ));
            }
        }
        self.params
            .iter()
            .try_for_each(|(name, param)| param.check().map_err(|why| format!("parameter {name:?}: {why}")))
    }

    fn resolve(&self, given: &BTreeMap<String, String>) -> Result<Invocation, String> {
        if let Some(unknown) = given.keys().find(|name| !self.params.contains_key(*name)) {
            let known: Vec<&String> = self.params.keys().collect();
            return Err(format!("there is no parameter {unknown:?}; the command accepts only {known:?}"));
        }
        let mut params = BTreeMap::new();
        for (name, param) in &self.params {
            let value = given.get(name).or(param.default.as_ref());
            let value = value.ok_or_else(|| format!("parameter {name:?} is required"))?;
            param.accept(value).map_err(|why| format!("parameter {name:?}: {why}"))?;
            params.insert(name.clone(), value.clone());
        }
        let args = self.args.iter().map(|argument| self.fill(argument, &params)).collect::<Result<_, _>>()?;
        Ok(Invocation { args, params, timeout: self.timeout })
    }

    /// Replaces the placeholders in one argument. Values are inserted verbatim and are not expanded again.
    fn fill(&self, argument: &str, values: &BTreeMap<String, String>) -> Result<String, String> {
        let mut filled = String::new();
        for part in parts(argument) {
            match part {
                Part::Text(text) => filled.push_str(text),
                Part::Placeholder(name) => {
                    let value = &values[name];
                    // The entries of `values` come from the operator, so they are allowed to look like options.
                    if filled.is_empty() && value.starts_with('-') && self.params[name].values.is_empty() {
                        return Err(format!(
                            "parameter {name:?}: the value must not begin with '-', because the program would read \
                             it as an option"
                        ));
                    }
                    filled.push_str(value);
                }
            }
        }
        Ok(filled)
    }
}

impl Parameter {
    fn check(&self) -> Result<(), String> {
        if self.pattern.is_empty() == self.values.is_empty() {
            return Err("exactly one of the fields 'pattern' and 'values' must be set".to_owned());
        }
        // Compile the pattern by itself first. Otherwise a `)` in the pattern could close the group that is added to
        // anchor the pattern.
        pattern::compile(&self.pattern).map_err(|why| format!("invalid pattern: {why}"))?;
        self.matches("")?;
        self.values.iter().chain(&self.default).try_for_each(|value| check_text(value))?;
        self.default.iter().try_for_each(|value| self.accept(value).map_err(|why| format!("invalid default: {why}")))
    }

    fn matches(&self, value: &str) -> Result<bool, String> {
        let whole = pattern::compile(&format!("^(?:{})$", self.pattern));
        Ok(whole.map_err(|why| format!("invalid pattern: {why}"))?.is_match(value.as_bytes()))
    }

    fn accept(&self, value: &str) -> Result<(), String> {
        if self.values.is_empty() {
            if !self.matches(value)? {
                return Err(format!("{value:?} does not match the pattern {:?}", self.pattern));
            }
        } else if !self.values.iter().any(|allowed| allowed == value) {
            return Err(format!("{value:?} is not one of {:?}", self.values));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn matching(pattern: &str) -> Parameter {
        Parameter { pattern: pattern.to_owned(), ..Parameter::default() }
    }

    /// Returns a set with a single command `c`, which has a single parameter `v`.
    fn commands(args: &[&str], param: Parameter) -> Commands {
        let args = args.iter().map(|argument| (*argument).to_owned()).collect();
        let command = NamedCommand { args, params: [("v".to_owned(), param)].into(), timeout: None };
        Commands { defined: [("c".to_owned(), command)].into(), only_named: false }
    }

    fn args(commands: &Commands, value: &str) -> Result<Vec<String>, String> {
        commands.resolve("c", &[("v".to_owned(), value.to_owned())].into()).map(|invocation| invocation.args)
    }

    #[test]
    fn hostile_values_stay_inside_their_argument() {
        let commands = commands(&["echo", "--v={{v}}", "{{v}}", "{{.Names}} {{{v}}}"], matching(".*"));
        for value in ["; reboot", "$(reboot)", "`reboot`", "a b", "' \"", "{{v}}", "*", ""] {
            let expected =
                ["echo".to_owned(), format!("--v={value}"), value.to_owned(), format!("{{{{.Names}}}} {{{value}}}")];
            assert_eq!(args(&commands, value).unwrap(), expected);
        }
        for value in ["-rf", "a\nb", "a\0b", &"x".repeat(MAX_VALUE_BYTES + 1)] {
            assert!(args(&commands, value).is_err(), "{value:?}");
        }
    }

    #[test]
    fn pattern_must_match_the_whole_value() {
        let commands = commands(&["echo", "{{v}}"], matching("[0-9]+|latest"));
        assert!(args(&commands, "12").is_ok() && args(&commands, "latest").is_ok());
        for value in ["12;x", "x;latest", ""] {
            assert!(args(&commands, value).unwrap_err().contains("does not match"), "{value}");
        }
    }

    #[test]
    fn parameters_are_required_unless_they_have_a_default() {
        let choice = Parameter { values: vec!["-a".to_owned(), "b".to_owned()], ..Parameter::default() };
        let required = commands(&["ls", "{{v}}"], choice.clone());
        assert!(required.resolve("c", &BTreeMap::new()).unwrap_err().contains("is required"));
        assert!(args(&required, "c").unwrap_err().contains("is not one of"));
        let optional = commands(&["ls", "{{v}}"], Parameter { default: Some("-a".to_owned()), ..choice });
        assert_eq!(optional.resolve("c", &BTreeMap::new()).unwrap().args, ["ls", "-a"]);
        let other = [("w".to_owned(), String::new())].into();
        assert!(optional.resolve("c", &other).unwrap_err().contains("no parameter \"w\""));
        assert!(optional.resolve("d", &BTreeMap::new()).unwrap_err().contains("does not define"));
    }

    #[test]
    fn unsafe_definitions_are_refused() {
        for (commands, why) in [
            (commands(&[], matching("a")), "must begin with the program"),
            (commands(&["/bin/{{v}}"], matching("a")), "must not contain a placeholder"),
            (commands(&["sudo", "/bin/sh", "-c", "echo {{v}}"], matching("a")), "$LICTOR_PARAM_V"),
            (commands(&["echo", "{{w}}"], matching("a")), "{{w}} has no parameter"),
            (commands(&["echo"], Parameter::default()), "exactly one of the fields 'pattern' and 'values'"),
            (commands(&["echo"], matching("a)|(.*")), "invalid pattern"),
            (commands(&["echo"], Parameter { default: Some("b".to_owned()), ..matching("a") }), "invalid default"),
        ] {
            assert!(commands.check().is_err_and(|error| error.contains(why)), "{why}: {:?}", commands.check());
            assert!(args(&commands, "a").is_err());
        }
        assert_eq!(commands(&["sh", "-c", "echo \"$LICTOR_PARAM_V\""], matching("a")).check(), Ok(()));
        for name in ["", "..", "a/b", "a b", &"a".repeat(MAX_NAME_BYTES + 1)] {
            assert!(check_call(name, &BTreeMap::new()).is_err(), "{name}");
        }
    }

    proptest! {
        #[test]
        fn parts_concatenate_to_the_argument(argument in "[{}aé]{0,16}") {
            let text = |part| match part {
                Part::Text(text) => text.to_owned(),
                Part::Placeholder(name) => format!("{{{{{name}}}}}"),
            };
            prop_assert_eq!(parts(&argument).into_iter().map(text).collect::<String>(), argument.as_str());
        }
    }
}
