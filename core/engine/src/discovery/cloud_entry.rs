//! Parses the `provider=NAME KEY=VALUE ...` entries of `retry_join`, in the syntax of HashiCorp's go-discover.
//!
//! An entry may contain credentials, and a misplaced quote can turn any part of them into a key. Errors therefore quote
//! neither keys nor values.

use std::collections::BTreeMap;
use std::fmt;
use std::str::Chars;

/// The text before an entry in its command.
const COMMAND_START: &str = "discover -q addrs '";
/// The text after an entry in its command. The comment distinguishes the command from an `exec=discover` entry, which
/// must always run the program.
const COMMAND_END: &str = "' # cloud auto-join";
/// A single quote within a single-quoted shell word.
const ESCAPED_QUOTE: &str = r"'\''";

/// An entry of `retry_join` that asks a cloud provider for addresses.
#[derive(Clone)]
pub struct CloudEntry {
    values: BTreeMap<String, String>,
}

impl CloudEntry {
    /// Parses an entry.
    ///
    /// # Errors
    ///
    /// Fails if the syntax is invalid, a key is repeated, or the entry names no provider.
    pub fn parse(entry: &str) -> Result<Self, String> {
        let mut values = BTreeMap::new();
        let mut rest = entry.trim();
        while !rest.is_empty() {
            let number = values.len() + 1;
            let (key, value) = take_pair(&mut rest).map_err(|problem| format!("pair {number} {problem}"))?;
            if values.insert(key, value).is_some() {
                return Err(format!("pair {number} repeats a key: remove the pair"));
            }
        }

        let entry = Self { values };
        if !is_name(entry.provider()) {
            return Err("the provider's name is missing or invalid: write, for example, provider=aws".to_owned());
        }
        Ok(entry)
    }

    /// Returns the entry for which the agent has issued a discovery command, or `None` for an `exec=` command.
    #[must_use]
    pub fn from_command(command: &str) -> Option<Self> {
        let quoted = command.strip_prefix(COMMAND_START)?.strip_suffix(COMMAND_END)?;
        Self::parse(&quoted.replace(ESCAPED_QUOTE, "'")).ok()
    }

    /// Returns the provider's name, which is safe to log.
    #[must_use]
    pub fn provider(&self) -> &str {
        self.get("provider").unwrap_or_default()
    }

    /// Returns the value of a key. An empty value counts as absent, as in go-discover.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<&str> {
        self.values.get(key).map(String::as_str).filter(|value| !value.is_empty())
    }

    /// Returns all keys, including those with an empty value.
    pub fn keys(&self) -> impl Iterator<Item = &str> {
        self.values.keys().map(String::as_str)
    }

    /// Returns whether the entry asks for EC2 instances, which the production driver finds without another program.
    #[must_use]
    pub fn is_ec2(&self) -> bool {
        self.provider() == "aws" && self.get("service") != Some("ecs")
    }
}

impl fmt::Debug for CloudEntry {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("CloudEntry").field("provider", &self.provider()).finish_non_exhaustive()
    }
}

/// Returns the shell command that looks up an entry with go-discover.
pub(super) fn command(entry: &str) -> String {
    format!("{COMMAND_START}{}{COMMAND_END}", entry.trim().replace('\'', ESCAPED_QUOTE))
}

fn is_name(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_'))
}

/// Removes `KEY=VALUE` from the start of `rest`. White space may surround the equals sign.
fn take_pair(rest: &mut &str) -> Result<(String, String), &'static str> {
    let key = take_word(rest)?.ok_or("has no key: write KEY=VALUE")?;
    *rest = rest.strip_prefix('=').ok_or("has no \"=\": put a value with spaces in double quotes")?.trim_start();
    let value = take_word(rest)?.ok_or("has no value: write KEY=VALUE")?;
    if rest.starts_with('=') {
        return Err("has an empty value, or a value with \"=\": put the value in double quotes");
    }
    Ok((key, value))
}

/// Removes a bare or quoted word, and the white space after it, from the start of `rest`.
fn take_word(rest: &mut &str) -> Result<Option<String>, &'static str> {
    let Some(quoted) = rest.strip_prefix('"') else {
        let (word, after) = rest.split_at(rest.find(|c: char| c == '=' || c.is_whitespace()).unwrap_or(rest.len()));
        *rest = after.trim_start();
        return Ok((!word.is_empty()).then(|| word.to_owned()));
    };

    // Escape sequences can spell a character byte by byte.
    let mut bytes = Vec::new();
    let mut characters = quoted.chars();
    loop {
        match characters.next().ok_or("has no closing quote")? {
            '"' => break,
            '\\' => bytes.extend(take_escape(&mut characters).ok_or("has an invalid escape sequence")?),
            other => bytes.extend(other.encode_utf8(&mut [0; 4]).bytes()),
        }
    }
    *rest = characters.as_str().trim_start();
    String::from_utf8(bytes).map(Some).map_err(|_| "is not valid UTF-8")
}

/// Decodes what follows a backslash in a Go string literal.
fn take_escape(characters: &mut Chars<'_>) -> Option<Vec<u8>> {
    let first = characters.next()?;
    let mut number = |digits: u32, radix: u32| {
        (0..digits).try_fold(0, |sum: u32, _| Some(sum * radix + characters.next()?.to_digit(radix)?))
    };
    let byte = match first {
        'u' => return Some(char::from_u32(number(4, 16)?)?.to_string().into_bytes()),
        'U' => return Some(char::from_u32(number(8, 16)?)?.to_string().into_bytes()),
        'x' => u8::try_from(number(2, 16)?).ok()?,
        '0'..='7' => u8::try_from(first.to_digit(8)? * 64 + number(2, 8)?).ok()?,
        'a' => 0x07,
        'b' => 0x08,
        'f' => 0x0c,
        'n' => b'\n',
        'r' => b'\r',
        't' => b'\t',
        'v' => 0x0b,
        '\\' => b'\\',
        '"' => b'"',
        _ => return None,
    };
    Some(vec![byte])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_survive_both_kinds_of_quoting() {
        for (pair, value) in [
            ("k=a/b+c", "a/b+c"),
            (r#""k" = "a b=c""#, "a b=c"),
            (r#"k="\"\\\t\u00e9\xc3\xa9\101""#, "\"\\\tééA"),
            (r"k=it's'\''$(x)", r"it's'\''$(x)"),
        ] {
            let entry = CloudEntry::from_command(&command(&format!(" {pair}  provider=gce\n"))).unwrap();
            assert_eq!((entry.provider(), entry.get("k")), ("gce", Some(value)));
        }
    }

    #[test]
    fn errors_quote_nothing() {
        for (pairs, problem) in [
            ("k=a hunter2", "pair 3 has no \"=\""),
            ("k=hunter2==", "double quotes"),
            ("k= l=hunter2", "pair 2 has an empty value"),
            ("hunter2=", "no value"),
            ("k=\"hunter2", "no closing quote"),
            (r#"k="hunter2\q""#, "escape sequence"),
            ("hunter2=a hunter2=b", "repeats a key"),
        ] {
            let error = CloudEntry::parse(&format!("provider=gce {pairs}")).unwrap_err();
            assert!(error.contains(problem) && !error.contains("hunter2"), "{pairs}: {error}");
        }
        assert!(CloudEntry::parse("provider=\"gce k=hunter2\"").is_err());
    }

    #[test]
    fn commands_of_the_operator_are_not_entries() {
        for command in ["provider=gce ./list", "discover -q addrs 'provider=gce'"] {
            assert!(CloudEntry::from_command(command).is_none());
        }
    }
}
