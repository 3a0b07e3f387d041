//! JSON values that carry their path in the plan file, so that every error can name its location.

use std::fmt::{self, Display};

use lictor_core::time::Duration;
use lictor_core::{duration, spelling};
use serde::de::{self, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value};

use crate::world::event_log::text::shorten;

/// Words that users often write by mistake. Each word is paired with the correct keyword.
const SYNONYMS: [(&str, &str); 28] = [
    ("outage", "max_outage"),
    ("max_outage_ms", "max_outage"),
    ("max_downtime", "max_outage"),
    ("nodes", "servers"),
    ("agents", "client_agents"),
    ("workload", "scenario"),
    ("time", "at"),
    ("when", "at"),
    ("start", "at"),
    ("after", "at"),
    ("duration", "for"),
    ("length", "duration"),
    ("for", "duration"),
    ("kill", "crash"),
    ("stop", "crash"),
    ("restart", "crash"),
    ("freeze", "pause"),
    ("cut", "isolate"),
    ("disconnect", "isolate"),
    ("split", "partition"),
    ("loss", "weather"),
    ("lossy", "weather"),
    ("delay", "slow_link"),
    ("latency", "slow_link"),
    ("clock_drift", "drift"),
    ("disk_full", "full_disk"),
    ("bit_rot", "rot"),
    ("decommission", "dismissal"),
];

/// A JSON value and its path in the file.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Node<'a> {
    /// The value.
    pub value: &'a Value,
    /// The path, such as `faults[1].at`. The root's path is empty.
    pub(super) path: String,
}

impl<'a> Node<'a> {
    /// Returns the node of a whole document.
    pub const fn root(value: &'a Value) -> Self {
        Self { value, path: String::new() }
    }

    /// Returns an error message that is prefixed with this value's path.
    pub fn error(&self, why: impl Display) -> String {
        if self.path.is_empty() { why.to_string() } else { format!("{}: {why}", self.path) }
    }

    /// Returns the error for a value of the wrong type or form.
    pub fn expected(&self, what: &str) -> String {
        self.error(format!("expected {what}, but found {}", short(&self.value.to_string())))
    }

    /// Returns the error for an unknown key in this object. `known` lists the valid keys.
    pub fn unknown_key(&self, key: &str, known: &[&str]) -> String {
        self.error(format!("unknown key `{}`: {}", short(key), suggest(key, known)))
    }

    /// Returns a field of an object.
    pub fn get(&self, key: &str) -> Option<Self> {
        self.value.get(key).map(|value| self.child(key, value))
    }

    fn child(&self, key: &str, value: &'a Value) -> Self {
        let dot = if self.path.is_empty() { "" } else { "." };
        Self { value, path: format!("{}{dot}{}", self.path, short(key)) }
    }

    pub(super) fn object(&self) -> Result<&'a Map<String, Value>, String> {
        self.value.as_object().ok_or_else(|| self.expected("an object"))
    }

    /// Returns the fields of an object.
    pub fn fields(&self) -> Result<Vec<(&'a str, Self)>, String> {
        Ok(self.object()?.iter().map(|(key, value)| (key.as_str(), self.child(key, value))).collect())
    }

    /// Returns the items of a list. If the value is not a list, the error says that `what` was expected.
    pub fn items(&self, what: &str) -> Result<Vec<Self>, String> {
        let items = self.value.as_array().ok_or_else(|| self.expected(what))?.iter().enumerate();
        Ok(items.map(|(number, value)| Self { value, path: format!("{}[{number}]", self.path) }).collect())
    }

    /// Returns the value as a string. If it is not a string, the error says that `what` was expected.
    pub fn string(&self, what: &str) -> Result<&'a str, String> {
        self.value.as_str().ok_or_else(|| self.expected(what))
    }

    /// Returns the value as an integer in `low..=high`.
    pub fn integer(&self, low: i128, high: i128) -> Result<i128, String> {
        let number = self.value.as_number().and_then(serde_json::Number::as_i128);
        number
            .filter(|number| (low..=high).contains(number))
            .ok_or_else(|| self.expected(&format!("an integer from {low} to {high}")))
    }

    /// Parses a duration such as `"1.5s"`, and returns it in nanoseconds.
    pub fn nanos(&self) -> Result<i128, String> {
        const WHAT: &str = "a duration with a unit, such as \"2s\" or \"150ms\"";

        if let Some(nanos) = self.value.as_str().and_then(duration::parse_nanos) {
            return Ok(nanos.into());
        }
        let text = self.value.as_str().map_or_else(|| self.value.to_string(), str::to_lowercase).replace(' ', "");
        let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
        let number = number.replace(',', ".");
        let is_bare = unit.is_empty();
        let unit = match unit {
            "" | "sec" | "secs" | "second" | "seconds" => "s",
            "msec" | "millis" | "millisecond" | "milliseconds" => "ms",
            "min" | "mins" | "minute" | "minutes" => "m",
            unit => unit,
        };

        let guess = format!("{number}{unit}");
        let hint = match duration::parse_nanos(&guess) {
            Some(_) if is_bare => format!("did you mean \"{number}ms\" or \"{guess}\"?"),
            Some(_) => format!("did you mean \"{guess}\"?"),
            None => "the units are us, ms, s, m and h".to_owned(),
        };
        Err(format!("{}: {hint}", self.expected(WHAT)))
    }
}

/// Formats a number of milliseconds in the duration syntax of plans.
pub(super) fn duration(ms: u64) -> String {
    duration::format(Duration::from_millis(ms))
}

/// Truncates and sanitizes text from the file for use in an error message.
pub(super) fn short(text: &str) -> String {
    shorten(text, 60).replace(char::is_control, "\u{fffd}")
}

/// Returns a "did you mean" hint if a word in `known` is similar to `word`.
pub(super) fn nearest(word: &str, known: &[&str]) -> Option<String> {
    let word = word.to_lowercase();
    let synonym = SYNONYMS.iter().find(|(tried, used)| *tried == word && known.contains(used));
    let near = synonym.map(|(_, used)| *used).or_else(|| spelling::nearest(&word, known.iter().copied()));
    near.map(|near| format!("did you mean `{near}`?"))
}

/// Suggests the word in `known` that is most similar to `word`, or lists them all if none is similar.
pub(super) fn suggest(word: &str, known: &[&str]) -> String {
    nearest(word, known).unwrap_or_else(|| format!("expected one of {}", known.join(", ")))
}

/// Rewrites serde's error about an unknown variant as a suggestion. Returns other errors unchanged.
pub(super) fn with_suggestion(error: &str) -> String {
    let Some((before, (word, rest))) = error
        .split_once("unknown variant `")
        .and_then(|(before, rest)| Some((before, rest.split_once("`, expected")?)))
    else {
        return error.to_owned();
    };
    let known: Vec<&str> = rest.split('`').skip(1).step_by(2).collect();
    format!("{before}unknown value `{}`: {}", short(word), suggest(word, &known))
}

/// A JSON value that rejects duplicate keys when it is parsed. A plain [`Value`] would silently keep the last one.
pub(super) struct Document(pub(super) Value);

impl<'de> Deserialize<'de> for Document {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(DocumentVisitor).map(Self)
    }
}

struct DocumentVisitor;

macro_rules! visit_scalars {
    ($($method:ident($type:ty)),+) => {$(
        fn $method<E: de::Error>(self, value: $type) -> Result<Value, E> {
            Ok(value.into())
        }
    )+};
}

impl<'de> Visitor<'de> for DocumentVisitor {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    visit_scalars!(visit_bool(bool), visit_i64(i64), visit_u64(u64), visit_f64(f64), visit_str(&str));

    fn visit_unit<E: de::Error>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<Value, A::Error> {
        let mut items = Vec::new();
        while let Some(Document(item)) = access.next_element()? {
            items.push(item);
        }
        Ok(Value::Array(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Value, A::Error> {
        let mut fields = Map::new();
        while let Some(key) = access.next_key::<String>()? {
            if fields.contains_key(&key) {
                return Err(de::Error::custom(format!("duplicate key `{}`", short(&key))));
            }
            fields.insert(key, access.next_value::<Document>()?.0);
        }
        Ok(Value::Object(fields))
    }
}
