//! The types of settings: how their values are parsed from files and options, and the errors for invalid values.

use std::collections::BTreeMap;
use std::ops::{Bound, Deref, RangeBounds};
use std::time::Duration;

use clap::{Arg, ArgAction};
use lictor_core::duration;
use serde_json::Value;

use super::shapes;
use crate::support::{go, json_type};
use crate::watch;

/// The bounds of a duration that must be positive.
pub(super) const ABOVE_ZERO: (Bound<Duration>, Bound<Duration>) = (Bound::Excluded(Duration::ZERO), Bound::Unbounded);

/// A setting type that can be parsed from a configuration file.
pub(crate) trait Kind: Sized {
    /// The name of the type on the configuration reference page.
    const NAME: &'static str;

    /// Parses a value and appends any warnings to `remarks`. An error names the key and the allowed values.
    fn read(key: &str, value: &Value, remarks: &mut Vec<String>) -> Result<Self, String>;

    /// Merges two values, with `over` taking precedence.
    fn overlaid(self, over: Self) -> Self {
        over
    }

    /// Returns the strings that may contain address templates.
    fn templates(&mut self) -> Vec<&mut String> {
        Vec::new()
    }
}

/// An IP address, a host name, or a template such as `{{ GetPrivateIP }}` that expands to an address of this machine.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd)]
pub(crate) struct AddressTemplate(String);

impl Deref for AddressTemplate {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0
    }
}

impl From<&str> for AddressTemplate {
    fn from(text: &str) -> Self {
        Self(text.to_owned())
    }
}

/// A setting type that can also be parsed from a command-line option.
pub(super) trait Argument: Kind + Clone + Send + Sync + 'static {
    fn parse(text: &str) -> Result<Self, String>;

    /// Configures how clap parses the value of the command-line option.
    fn define(argument: Arg) -> Arg {
        argument.value_parser(Self::parse)
    }
}

/// A setting type that holds a single value, and can therefore have a default and bounds.
pub(super) trait Scalar: Argument + PartialOrd {
    fn written(&self) -> String;

    /// Returns whether a value counts as absent.
    fn is_empty(&self) -> bool {
        false
    }
}

/// Parses the value of `key` and merges it into `setting`. As in Consul, `null` counts as absent.
pub(super) fn read<T: Kind>(
    setting: &mut Option<T>,
    key: &str,
    value: &Value,
    remarks: &mut Vec<String>,
) -> Result<(), String> {
    if !value.is_null() {
        overlay(setting, Some(T::read(key, value, remarks)?));
    }
    Ok(())
}

/// Merges `over` into `setting`, with `over` taking precedence.
pub(super) fn overlay<T: Kind>(setting: &mut Option<T>, over: Option<T>) {
    *setting = match (setting.take(), over) {
        (Some(below), Some(over)) => Some(below.overlaid(over)),
        (below, over) => over.or(below),
    };
}

/// Returns the given value, or the default if the value is absent or empty. Fails if the result is outside `bounds`.
pub(super) fn effective_value<T: Scalar>(
    key: &str,
    given: Option<&T>,
    default: impl FnOnce() -> T,
    bounds: impl RangeBounds<T>,
) -> Result<T, String> {
    let value = given.filter(|given| !given.is_empty()).cloned().unwrap_or_else(default);
    match bounds.contains(&value) {
        true => Ok(value),
        false => Err(format!("{key} must be {}, not {}", described(&bounds), value.written())),
    }
}

/// Describes `bounds` in words, such as "from 1 to 10".
pub(super) fn described<T: Scalar>(bounds: &impl RangeBounds<T>) -> String {
    match (bounds.start_bound(), bounds.end_bound()) {
        (Bound::Included(least), Bound::Included(most)) => format!("from {} to {}", least.written(), most.written()),
        (Bound::Included(least), _) => format!("at least {}", least.written()),
        (Bound::Excluded(limit), _) => format!("greater than {}", limit.written()),
        (_, Bound::Included(most)) => format!("at most {}", most.written()),
        _ => String::new(),
    }
}

/// Builds the error for a value of the wrong type. For a top-level key, the error uses Consul's wording, which omits
/// the value.
fn mistyped(key: &str, expected: &str, kind: &str, value: &Value) -> String {
    let other = match value {
        Value::Null => "",
        Value::Bool(_) => "bool",
        Value::Number(_) => "float64",
        Value::String(_) => "string",
        Value::Array(_) => "[]interface {}",
        Value::Object(_) => "map[string]interface {}",
    };
    match key.contains('.') {
        true => wrong_scalar(key, expected, value),
        false => format!("1 error(s) decoding:\n\n* '{key}' expected type '{kind}', got unconvertible type '{other}'"),
    }
}

/// Builds the error for a value of the wrong type. The error gives only the value's type, because the value may be or
/// contain a token, a key or a password.
pub(crate) fn wrong(key: &str, expected: &str, value: &Value) -> String {
    format!("'{key}' must be {expected}, not {}", json_type::describe(value))
}

/// Builds the error for a number, a duration or a boolean. Such a setting is never secret, so the error quotes a single
/// value. A list or an object may have been meant for another key, and is not quoted.
pub(super) fn wrong_scalar(key: &str, expected: &str, value: &Value) -> String {
    // A cloud entry may contain credentials.
    let may_be_secret =
        value.is_array() || value.is_object() || value.as_str().is_some_and(lictor_core::discovery::is_cloud_entry);
    if may_be_secret { wrong(key, expected, value) } else { format!("'{key}' must be {expected}, not {value}") }
}

impl Kind for bool {
    const NAME: &'static str = "true or false";

    fn read(key: &str, value: &Value, _: &mut Vec<String>) -> Result<Self, String> {
        value.as_bool().ok_or_else(|| mistyped(key, Self::NAME, "bool", value))
    }
}

impl Argument for bool {
    fn parse(text: &str) -> Result<Self, String> {
        text.parse().map_err(|_| format!("expected {}", Self::NAME))
    }

    fn define(argument: Arg) -> Arg {
        argument.value_parser(Self::parse).num_args(0..=1).require_equals(true).default_missing_value("true")
    }
}

impl Scalar for bool {
    fn written(&self) -> String {
        self.to_string()
    }
}

impl Kind for String {
    const NAME: &'static str = "string";

    fn read(key: &str, value: &Value, _: &mut Vec<String>) -> Result<Self, String> {
        // Omit the value from the error, because it may be a secret.
        let other =
            || if key.contains('.') { format!("'{key}' must be a string") } else { mistyped(key, "", "string", value) };
        value.as_str().map(str::to_owned).ok_or_else(other)
    }
}

impl Argument for String {
    fn parse(text: &str) -> Result<Self, String> {
        Ok(text.to_owned())
    }
}

impl Scalar for String {
    fn written(&self) -> String {
        self.clone()
    }

    fn is_empty(&self) -> bool {
        self.as_str().is_empty()
    }
}

macro_rules! numbers {
    ($($number:ty)+) => { $(
        impl Kind for $number {
            const NAME: &'static str = "number";

            fn read(key: &str, value: &Value, _: &mut Vec<String>) -> Result<Self, String> {
                let expected = "a whole number in the allowed range";
                if !value.is_number() {
                    return Err(mistyped(key, expected, "int", value));
                }
                // Truncate decimals, like Go's decoder, which reads every JSON number as a float.
                let whole = value.as_i64().or_else(|| value.as_f64().map(|number| number as i64));
                whole.and_then(|whole| whole.try_into().ok()).ok_or_else(|| wrong_scalar(key, expected, value))
            }
        }

        impl Argument for $number {
            fn parse(text: &str) -> Result<Self, String> {
                go::number(text)
            }
        }

        impl Scalar for $number {
            fn written(&self) -> String {
                self.to_string()
            }
        }
    )+ };
}
numbers!(i32 i64 u16 u32 usize);

impl Kind for Duration {
    const NAME: &'static str = "duration";

    fn read(key: &str, value: &Value, _: &mut Vec<String>) -> Result<Self, String> {
        let read = value.as_str().and_then(duration::parse_positive).map(Option::unwrap_or_default);
        read.ok_or_else(|| wrong_scalar(key, "a duration such as \"10s\"", value))
    }
}

impl Argument for Duration {
    fn parse(text: &str) -> Result<Self, String> {
        let read = duration::parse_positive(text).map(Option::unwrap_or_default);
        read.ok_or_else(|| "expected a duration such as 30s or 1m30s".to_owned())
    }
}

impl Scalar for Duration {
    fn written(&self) -> String {
        // Shorten Go's format, which writes one hour as `1h0m0s`.
        let text = duration::format(*self);
        let text = text.strip_suffix("m0s").map_or(text.clone(), |minutes| format!("{minutes}m"));
        text.strip_suffix("h0m").map_or(text.clone(), |hours| format!("{hours}h"))
    }
}

/// Reads a string in a list or a map. As in Consul, `null` is the empty string.
fn element(value: &Value) -> Option<String> {
    if value.is_null() { Some(String::new()) } else { value.as_str().map(str::to_owned) }
}

impl Kind for Vec<String> {
    const NAME: &'static str = "list of strings";

    /// Parses a list. A single string is treated as a list of one.
    fn read(key: &str, value: &Value, _: &mut Vec<String>) -> Result<Self, String> {
        let read = match value {
            Value::String(text) => Some(vec![text.clone()]),
            _ => value.as_array().and_then(|all| all.iter().map(element).collect()),
        };
        read.ok_or_else(|| wrong(key, "a list of strings", value))
    }

    fn overlaid(self, over: Self) -> Self {
        [self, over].concat()
    }
}

impl Argument for Vec<String> {
    fn parse(text: &str) -> Result<Self, String> {
        Ok(vec![text.to_owned()])
    }

    fn define(argument: Arg) -> Arg {
        argument.value_parser(Self::parse).action(ArgAction::Append)
    }
}

impl Kind for BTreeMap<String, String> {
    const NAME: &'static str = "map of strings";

    fn read(key: &str, value: &Value, _: &mut Vec<String>) -> Result<Self, String> {
        let pair = |(name, text): (&String, &Value)| Some((name.clone(), element(text)?));
        let read = value.as_object().and_then(|object| object.iter().map(pair).collect());
        read.ok_or_else(|| wrong(key, "an object with string values", value))
    }

    fn overlaid(mut self, over: Self) -> Self {
        self.extend(over);
        self
    }
}

impl Argument for BTreeMap<String, String> {
    fn parse(text: &str) -> Result<Self, String> {
        let (key, value) = text.split_once(':').unwrap_or((text, ""));
        match key.is_empty() {
            true => Err("expected key:value".to_owned()),
            false => Ok([(key.to_owned(), value.to_owned())].into()),
        }
    }

    fn define(argument: Arg) -> Arg {
        argument.value_parser(Self::parse).action(ArgAction::Append)
    }
}

impl Kind for Vec<watch::Definition> {
    const NAME: &'static str = "list of objects";

    fn read(_: &str, value: &Value, _: &mut Vec<String>) -> Result<Self, String> {
        let definitions = watch::definitions(value)?;
        for (index, watch) in value.as_array().into_iter().flatten().enumerate() {
            let path = format!("watches[{index}].http_handler_config");
            shapes::HTTP_HANDLER.check(&path, &watch["http_handler_config"])?;
        }
        Ok(definitions)
    }

    fn overlaid(self, over: Self) -> Self {
        [self, over].concat()
    }
}

impl Kind for AddressTemplate {
    const NAME: &'static str = "address";

    fn read(key: &str, value: &Value, remarks: &mut Vec<String>) -> Result<Self, String> {
        String::read(key, value, remarks).map(Self)
    }

    fn templates(&mut self) -> Vec<&mut String> {
        vec![&mut self.0]
    }
}

impl Argument for AddressTemplate {
    fn parse(text: &str) -> Result<Self, String> {
        Ok(text.into())
    }
}

impl Scalar for AddressTemplate {
    fn written(&self) -> String {
        self.0.clone()
    }
}

impl Kind for Vec<AddressTemplate> {
    const NAME: &'static str = "list of addresses";

    fn read(key: &str, value: &Value, remarks: &mut Vec<String>) -> Result<Self, String> {
        Ok(Vec::<String>::read(key, value, remarks)?.into_iter().map(AddressTemplate).collect())
    }

    fn overlaid(self, over: Self) -> Self {
        [self, over].concat()
    }

    fn templates(&mut self) -> Vec<&mut String> {
        // Skip `exec=` commands, which may contain templates meant for another program. Skip cloud entries too,
        // because an error about a template would quote their credentials.
        self.iter_mut()
            .map(|address| &mut address.0)
            .filter(|text| lictor_core::discovery::command_of(text).is_none())
            .filter(|text| !lictor_core::discovery::is_cloud_entry(text))
            .collect()
    }
}

impl Argument for Vec<AddressTemplate> {
    fn parse(text: &str) -> Result<Self, String> {
        Ok(vec![text.into()])
    }

    fn define(argument: Arg) -> Arg {
        argument.value_parser(Self::parse).action(ArgAction::Append)
    }
}
