//! Decodes request bodies with Consul's rules. Field names are case-insensitive and may contain underscores, and `null`
//! counts as absent. Every value must have the right type. All type errors are collected and reported together, in
//! Consul's wording.
//!
//! A field is known once a parser has asked for it, usually through [`crate::schema`]. Any other field is an error,
//! unless it is empty.

mod unknown;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt;

use serde_json::{Map, Value};

use lictor_core::duration;

/// The maximum number of type errors that one error message lists.
const LISTED_ERRORS: usize = 64;

/// The maximum length of a key in the path of a value. The path is repeated for each value below the key.
const PATH_KEY_BYTES: usize = 256;

/// The initial capacity for the names that a parser asks for. It suffices for an operation of a transaction.
const ASKED_BYTES: usize = 128;

/// Decodes an object with `read`, treating `null` as an empty object. The error lists every value that has the wrong
/// type.
pub(crate) fn object<T>(value: &Value, read: impl FnOnce(&Fields<'_>) -> T) -> Result<T, String> {
    object_with_paths(value, read).map_err(|fault| fault.text)
}

/// Decodes an object like [`object`]. If a duration is invalid, the error also gives the field's path, which Consul's
/// error does not.
pub(crate) fn object_with_paths<T>(value: &Value, read: impl FnOnce(&Fields<'_>) -> T) -> Result<T, DecodeError> {
    let empty = Map::new();
    let map = match value {
        Value::Null => &empty,
        Value::Object(map) => map,
        other => return Err(DecodeError::from(format!("'' expected a map, got '{}'", kind(other)))),
    };
    let errors = DecodeErrors::default();
    let read = Fields::new(map, String::new(), String::new(), &errors).read(read);
    errors.into_result()?;
    Ok(read)
}

/// Decodes a list of objects with `read`, like [`object`]. A `null` element is treated as an empty object.
pub(crate) fn objects<T>(value: &Value, read: impl Fn(&Fields<'_>) -> T) -> Result<Vec<T>, String> {
    let Value::Array(values) = value else {
        return Err(format!("'': source data must be an array or slice, got {}", kind(value)));
    };
    let (errors, empty) = (DecodeErrors::default(), Map::new());
    let mut all = Vec::with_capacity(values.len());
    for (at, value) in values.iter().enumerate() {
        let path = format!("[{at}]");
        match value {
            Value::Object(map) => all.push(Fields::new(map, path.clone(), path, &errors).read(&read)),
            Value::Null => all.push(Fields::new(&empty, path.clone(), path, &errors).read(&read)),
            other => errors.add(format!("'{path}' expected a map, got '{}'", kind(other))),
        }
    }
    errors.into_result().map_err(|fault| fault.text)?;
    Ok(all)
}

/// An error from decoding an object.
#[derive(Debug)]
pub(crate) struct DecodeError {
    /// The path of the invalid value, with the keys spelled as in the input. Empty if `text` already names the keys.
    place: String,
    /// The error in Consul's wording.
    text: String,
}

impl DecodeError {
    /// Returns whether this error combines type errors into a list, in Consul's format. The message of such an error
    /// already names the affected fields, so `place` is empty.
    pub(crate) fn is_list(&self) -> bool {
        self.place.is_empty()
    }
}

impl From<String> for DecodeError {
    fn from(text: String) -> Self {
        Self { place: String::new(), text }
    }
}

impl fmt::Display for DecodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let colon = if self.place.is_empty() { "" } else { ": " };
        write!(f, "{}{colon}{}", self.place, self.text)
    }
}

/// The errors collected while decoding.
#[derive(Debug, Default)]
struct DecodeErrors {
    /// The first error about an invalid duration. This error suppresses all others. That matches
    /// Consul, which checks durations first and stops at the first invalid one.
    first: RefCell<Option<DecodeError>>,
    others: RefCell<Vec<String>>,
    /// The number of other errors, including those that are not listed.
    count: Cell<usize>,
    /// The first error about an unknown field. All other errors suppress it, because they may stop a parser early.
    unknown: RefCell<Option<String>>,
}

impl DecodeErrors {
    fn add(&self, fault: String) {
        self.count.set(self.count.get() + 1);
        if self.count.get() <= LISTED_ERRORS {
            self.others.borrow_mut().push(fault);
        }
    }

    fn into_result(self) -> Result<(), DecodeError> {
        if let Some(fault) = self.first.into_inner() {
            return Err(fault);
        }
        let mut errors = self.others.into_inner();
        if errors.is_empty() {
            return self.unknown.into_inner().map_or(Ok(()), |text| Err(text.into()));
        }
        errors.sort();
        Err(format!("{} error(s) decoding:\n\n* {}", self.count.get(), errors.join("\n* ")).into())
    }
}

/// Typed access to the fields of a JSON object. Type errors are recorded and reported when decoding ends.
pub(crate) struct Fields<'v> {
    map: &'v Map<String, Value>,
    /// The path of this object within the root object. Empty for the root.
    path: String,
    /// The path of this object, with the keys spelled as in the input.
    written: String,
    errors: &'v DecodeErrors,
    /// The names that the parser has asked for, each followed by a space.
    asked: RefCell<String>,
    /// Whether this object and the objects in it may have unknown fields.
    is_lenient: Cell<bool>,
}

impl<'v> Fields<'v> {
    fn new(map: &'v Map<String, Value>, path: String, written: String, errors: &'v DecodeErrors) -> Self {
        let asked = RefCell::new(String::with_capacity(ASKED_BYTES));
        Self { map, path, written, errors, asked, is_lenient: Cell::new(false) }
    }

    /// Runs a parser on this object, and records an error if the parser would drop a field.
    fn read<T>(self, read: impl FnOnce(&Fields<'_>) -> T) -> T {
        let result = read(&self);
        if !self.is_lenient.get() && self.errors.unknown.borrow().is_none() {
            self.errors.unknown.replace(unknown::find(self.map, &self.asked.borrow(), &self.path));
        }
        result
    }
}

impl Fields<'_> {
    /// Records an error, which makes decoding of the whole body fail.
    pub(crate) fn refuse(&self, reason: String) {
        self.errors.add(reason);
    }

    /// Accepts fields that have no effect. List only fields that clients send, and that cannot narrow the write.
    pub(crate) fn ignore(&self, names: &[&str]) {
        self.asked.borrow_mut().extend(names.iter().flat_map(|name| [*name, " "]));
    }

    /// Accepts unknown fields in this object, and in the nested objects that are read afterwards.
    pub(crate) fn ignore_unknown(&self) {
        self.is_lenient.set(true);
    }

    /// Returns whether a field is present and not `null`.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.value(name).is_some()
    }

    /// Returns whether a field is a string.
    pub(crate) fn is_text(&self, name: &str) -> bool {
        self.value(name).is_some_and(Value::is_string)
    }

    /// Reads a string, or returns an empty string if the field is absent.
    pub(crate) fn text(&self, name: &str) -> String {
        self.text_of("string", name)
    }

    /// Reads a string. `wanted` is the type name to use in errors, as in Consul.
    pub(crate) fn text_of(&self, wanted: &str, name: &str) -> String {
        match self.value(name) {
            None => String::new(),
            // Only an error needs the path.
            Some(Value::String(text)) => text.clone(),
            Some(value) => self.as_text(value, wanted, &self.path_of(name)),
        }
    }

    /// Reads an integer, truncating any fraction. Returns 0 if the field is absent.
    pub(crate) fn number(&self, name: &str) -> i64 {
        match self.value(name) {
            None => 0,
            Some(value) => to_integer(value).unwrap_or_else(|| {
                self.wrong_type(value, "int", &self.path_of(name));
                0
            }),
        }
    }

    /// Reads an unsigned integer, truncating any fraction. Returns 0 if the field is absent.
    pub(crate) fn unsigned(&self, name: &str) -> u64 {
        let Some(value) = self.value(name) else { return 0 };
        match (value.as_u64(), value.as_f64()) {
            (Some(number), _) => number,
            (None, Some(float)) if float < 0.0 => {
                self.errors.add(format!("cannot parse '{}', {float:.6} overflows uint", self.path_of(name)));
                0
            }
            (None, Some(float)) => float as u64,
            (None, None) => {
                self.wrong_type(value, "uint64", &self.path_of(name));
                0
            }
        }
    }

    /// Deserializes a field with serde, or returns the default if the field is absent.
    pub(crate) fn any<T: serde::de::DeserializeOwned + Default>(&self, name: &str) -> T {
        let read = self.value(name).map(T::deserialize).transpose();
        read.map_err(|why| self.refuse(format!("'{}': {why}", self.path_of(name)))).ok().flatten().unwrap_or_default()
    }

    /// Reads a boolean, or returns false if the field is absent.
    pub(crate) fn flag(&self, name: &str) -> bool {
        match self.value(name) {
            None => false,
            Some(Value::Bool(flag)) => *flag,
            Some(value) => {
                self.wrong_type(value, "bool", &self.path_of(name));
                false
            }
        }
    }

    /// Reads a duration in nanoseconds, which may be negative. Returns 0 if the field is absent.
    pub(crate) fn nanos(&self, name: &str) -> i64 {
        let nanos = match self.value(name) {
            None => Some(0),
            Some(Value::String(text)) => duration::parse_nanos(text).or_else(|| {
                let fault = || DecodeError { place: self.written_path_of(name), text: duration::why_not(text) };
                self.errors.first.borrow_mut().get_or_insert_with(fault);
                None
            }),
            Some(value) => to_integer(value).or_else(|| {
                self.wrong_type(value, "time.Duration", &self.path_of(name));
                None
            }),
        };
        nanos.unwrap_or(0)
    }

    /// Reads a list of strings. `wanted` is the type name to use in errors.
    pub(crate) fn texts(&self, wanted: &str, name: &str) -> Vec<String> {
        self.value(name).map_or_default(|value| self.as_texts(value, wanted, &self.path_of(name)))
    }

    /// Reads a map of strings.
    pub(crate) fn pairs(&self, name: &str) -> BTreeMap<String, String> {
        self.entries(name, |value, path| self.as_text(value, "string", path))
    }

    /// Reads a map of lists of strings.
    pub(crate) fn lists(&self, name: &str) -> BTreeMap<String, Vec<String>> {
        self.entries(name, |value, path| self.as_texts(value, "string", path))
    }

    fn entries<T>(&self, name: &str, read: impl Fn(&Value, &str) -> T) -> BTreeMap<String, T> {
        let Some(value) = self.value(name) else { return BTreeMap::new() };
        let path = self.path_of(name);
        let Value::Object(map) = value else {
            self.not_a_map(value, &path);
            return BTreeMap::new();
        };
        map.iter().map(|(key, value)| (key.clone(), read(value, &format!("{path}[{}]", in_path(key))))).collect()
    }

    /// Reads an object, or returns `None` if the field is absent.
    pub(crate) fn object<T>(&self, name: &str, read: impl FnOnce(&Fields<'_>) -> T) -> Option<T> {
        let value = self.value(name)?;
        self.as_object(value, (self.path_of(name), self.written_path_of(name)), read)
    }

    /// Reads a map of objects, skipping `null` values.
    pub(crate) fn objects_by_name<T>(&self, name: &str, read: impl Fn(&Fields<'_>) -> T) -> BTreeMap<String, T> {
        let read = |value: &Value, path: &str| match value {
            Value::Null => None,
            value => self.as_object(value, (path.to_owned(), path.to_owned()), &read),
        };
        let entries = self.entries(name, read);
        entries.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
    }

    /// Reads a list of objects, skipping `null` elements.
    pub(crate) fn objects<T>(&self, name: &str, read: impl Fn(&Fields<'_>) -> T) -> Vec<T> {
        let Some(value) = self.value(name) else { return Vec::new() };
        let path = self.path_of(name);
        let written = self.written_path_of(name);
        let elements = self.elements(value, &path).iter().enumerate().filter(|(_, value)| !value.is_null());
        let paths = |at: usize| (format!("{path}[{at}]"), format!("{written}[{at}]"));
        elements.filter_map(|(at, value)| self.as_object(value, paths(at), &read)).collect()
    }

    /// Returns a field's value, or `None` if the field is absent or `null`.
    pub(crate) fn value(&self, name: &str) -> Option<&Value> {
        self.ignore(&[name]);
        entry(self.map, name).map(|(_, value)| value).filter(|value| !value.is_null())
    }

    fn written_path_of(&self, name: &str) -> String {
        let key = entry(self.map, name).map_or(name, |(key, _)| in_path(key));
        if self.written.is_empty() { key.to_owned() } else { [self.written.as_str(), ": ", key].concat() }
    }

    fn path_of(&self, name: &str) -> String {
        if self.path.is_empty() { name.to_owned() } else { [self.path.as_str(), ".", name].concat() }
    }

    fn as_object<T>(
        &self,
        value: &Value,
        (path, written): (String, String),
        read: impl FnOnce(&Fields<'_>) -> T,
    ) -> Option<T> {
        let Value::Object(map) = value else {
            self.not_a_map(value, &path);
            return None;
        };
        let is_lenient = self.is_lenient.clone();
        Some(Fields { is_lenient, ..Fields::new(map, path, written, self.errors) }.read(read))
    }

    fn as_text(&self, value: &Value, wanted: &str, path: &str) -> String {
        match value {
            Value::String(text) => text.clone(),
            Value::Null => String::new(),
            other => {
                self.wrong_type(other, wanted, path);
                String::new()
            }
        }
    }

    fn as_texts(&self, value: &Value, wanted: &str, path: &str) -> Vec<String> {
        let elements = self.elements(value, path).iter().enumerate();
        elements.map(|(at, value)| self.as_text(value, wanted, &format!("{path}[{at}]"))).collect()
    }

    fn elements<'v>(&self, value: &'v Value, path: &str) -> &'v [Value] {
        match value {
            Value::Array(elements) => elements,
            other => {
                let kind = kind(other);
                self.errors.add(format!("'{path}': source data must be an array or slice, got {kind}"));
                &[]
            }
        }
    }

    fn wrong_type(&self, value: &Value, wanted: &str, path: &str) {
        let found = go_type(value);
        self.errors.add(format!("'{path}' expected type '{wanted}', got unconvertible type '{found}'"));
    }

    fn not_a_map(&self, value: &Value, path: &str) {
        self.errors.add(format!("'{path}' expected a map, got '{}'", kind(value)));
    }
}

/// Returns a field's key and value. Prefers an exact match of the name, then a case-insensitive match, and then a match
/// that also ignores underscores.
pub(crate) fn entry<'m>(map: &'m Map<String, Value>, name: &str) -> Option<(&'m String, &'m Value)> {
    let in_any_case = || map.iter().find(|(key, _)| key.eq_ignore_ascii_case(name));
    let underscored = || map.iter().find(|(key, _)| is_spelling_of(key, name));
    map.get_key_value(name).or_else(in_any_case).or_else(underscored)
}

/// Returns whether `key` differs from a field's name only in case and underscores.
fn is_spelling_of(key: &str, name: &str) -> bool {
    let letters = key.bytes().filter(|byte| *byte != b'_');
    key.len() >= name.len()
        && letters.map(|byte| byte.to_ascii_lowercase()).eq(name.bytes().map(|byte| byte.to_ascii_lowercase()))
}

/// Returns the part of a key that a path shows.
fn in_path(key: &str) -> &str {
    &key[..key.floor_char_boundary(PATH_KEY_BYTES)]
}

/// Converts a number to an integer, truncating any fraction.
fn to_integer(value: &Value) -> Option<i64> {
    value.as_i64().or_else(|| value.as_f64().map(|float| float as i64))
}

/// Returns Go's name for the type of a value.
pub(crate) fn go_type(value: &Value) -> &'static str {
    match value {
        Value::Array(_) => "[]interface {}",
        Value::Object(_) => "map[string]interface {}",
        other => kind(other),
    }
}

/// Returns Go's name for the kind of a value.
fn kind(value: &Value) -> &'static str {
    match value {
        Value::Null => "invalid",
        Value::Bool(_) => "bool",
        Value::Number(_) => "float64",
        Value::String(_) => "string",
        Value::Array(_) => "slice",
        Value::Object(_) => "map",
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn fault<T: std::fmt::Debug>(value: &Value, read: impl FnOnce(&Fields<'_>) -> T) -> String {
        object(value, read).unwrap_err()
    }

    #[test]
    fn field_names_match_in_any_spelling() {
        let found = |value: Value| object(&value, |fields| fields.text("ServiceID")).unwrap();
        assert_eq!(found(json!({"serviceid": "", "ServiceID": "b"})), "b");
        assert_eq!(found(json!({"service_id": "a", "SERVICEID": "a"})), "a");
        assert_eq!(found(json!({"service_id": "c"})), "c");
        assert_eq!(found(json!({"ServiceID": null})), "");
        assert_eq!(found(Value::Null), "");
    }

    #[test]
    fn values_are_decoded_by_type() {
        let value = json!({"N": 80.9, "B": true, "T": ["x", null], "P": {"a": "b", "c": null}, "S": "1m", "I": 1500, "M": "-5s",
            "L": {"h": ["v"]}, "O": {"N": -3}, "A": [{"N": 1}, null, {}]});
        object(&value, |fields| {
            assert_eq!((fields.number("N"), fields.number("Z")), (80, 0));
            assert!(fields.flag("B") && !fields.flag("Z"));
            assert_eq!(fields.texts("string", "T"), ["x", ""]);
            assert!(fields.texts("string", "Z").is_empty());
            assert_eq!(fields.pairs("P")["c"], "");
            assert_eq!(fields.lists("L")["h"], ["v"]);
            assert_eq!((fields.nanos("S"), fields.nanos("I")), (60_000_000_000, 1500));
            assert_eq!((fields.nanos("M"), fields.nanos("Z")), (-5_000_000_000, 0));
            assert_eq!(fields.object("O", |inner| inner.number("N")), Some(-3));
            assert_eq!(fields.objects("A", |inner| inner.number("N")), [1, 0]);
            assert!(fields.has("B") && !fields.has("Z"));
        })
        .unwrap();
    }

    #[test]
    fn wrong_types_are_reported_in_consuls_wording() {
        assert_eq!(fault(&json!([]), |_| ()), "'' expected a map, got 'slice'");
        assert_eq!(fault(&json!("x"), |_| ()), "'' expected a map, got 'string'");
        type Read = fn(&Fields<'_>);
        let cases: [(Value, Read, &str); 10] = [
            (json!(5), |f| _ = f.text("F"), "'F' expected type 'string', got unconvertible type 'float64'"),
            (json!([]), |f| _ = f.number("F"), "'F' expected type 'int', got unconvertible type '[]interface {}'"),
            (
                json!({}),
                |f| _ = f.flag("F"),
                "'F' expected type 'bool', got unconvertible type 'map[string]interface {}'",
            ),
            (json!(true), |f| _ = f.nanos("F"), "'F' expected type 'time.Duration', got unconvertible type 'bool'"),
            (
                json!(1),
                |f| _ = f.text_of("types.CheckID", "F"),
                "'F' expected type 'types.CheckID', got unconvertible type 'float64'",
            ),
            (json!("x"), |f| _ = f.texts("string", "F"), "'F': source data must be an array or slice, got string"),
            (
                json!([1]),
                |f| _ = f.texts("string", "F"),
                "'F[0]' expected type 'string', got unconvertible type 'float64'",
            ),
            (json!("x"), |f| _ = f.pairs("F"), "'F' expected a map, got 'string'"),
            (json!({"k": 1}), |f| _ = f.pairs("F"), "'F[k]' expected type 'string', got unconvertible type 'float64'"),
            (json!(["x"]), |f| _ = f.objects("F", |_| ()), "'F[0]' expected a map, got 'string'"),
        ];
        for (value, read, why) in cases {
            assert_eq!(fault(&json!({ "f": value }), read), format!("1 error(s) decoding:\n\n* {why}"));
        }
    }

    #[test]
    fn invalid_duration_is_reported_alone() {
        let value = json!({"B": 1, "O": {"A": 2}, "D": "abc"});
        let both = |fields: &Fields<'_>| (fields.object("O", |inner| inner.text("A")), fields.text("B"));
        assert_eq!(
            fault(&value, both),
            "2 error(s) decoding:\n\n* 'B' expected type 'string', got unconvertible type 'float64'\n\
             * 'O.A' expected type 'string', got unconvertible type 'float64'"
        );
        assert_eq!(fault(&value, |fields| (both(fields), fields.nanos("D"))), "time: invalid duration \"abc\"");
    }
}
