//! Parses query strings and the parameters that many endpoints share, and reports invalid values.

use std::borrow::Cow;
use std::time::Duration;

use http::StatusCode;
use lictor_core::api::{Call, Consistency, ReadOptions, Request};
use lictor_core::id::Index;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};

use crate::path::hex;
use crate::response::{Layout, Refusal};
use lictor_core::duration;

/// The parameters that are either on or off. A flag is on if it is present, unless its value is false.
pub(crate) const FLAGS: [&str; 19] = [
    "all-tags",
    "cached",
    "consistent",
    "delete",
    "dry-run",
    "expanded",
    "force",
    "global",
    "keys",
    "logjson",
    "passing",
    "pretty",
    "prune",
    "purge",
    "raw",
    "recurse",
    "replace-existing-checks",
    "stale",
    "wan",
];

/// The maximum length of a name or value in an error message.
const SHOWN_BYTES: usize = 64;

/// A parameter's name and value.
type Pair<'q> = (Cow<'q, [u8]>, Cow<'q, [u8]>);

/// The decoded parameters of a query string, in order. If a parameter occurs twice, the first value is used. A pair
/// with a malformed escape is skipped, and `check_encoding` reports it.
#[derive(Debug, Default)]
pub struct Params<'q> {
    pairs: Vec<Pair<'q>>,
    /// The undecoded name of the first pair with a malformed escape.
    malformed: Option<&'q str>,
}

impl<'q> Params<'q> {
    /// Parses a query string.
    pub fn parse(query: &'q str) -> Self {
        if query.is_empty() {
            return Self::default();
        }
        let mut malformed = None;
        let pairs = query.split('&').filter(|pair| !pair.is_empty()).filter_map(|pair| {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let decoded = decode(name).zip(decode(value));
            if decoded.is_none() {
                malformed.get_or_insert(name);
            }
            decoded
        });
        let pairs = pairs.collect();
        Self { pairs, malformed }
    }

    /// Fails if a parameter has a malformed escape. Skipping it could drop a condition, a datacenter or a token.
    #[inline]
    pub(crate) fn check_encoding(&self) -> Result<(), Refusal> {
        let Some(name) = self.malformed else { return Ok(()) };
        let name = shown(name.as_bytes());
        Err(Refusal::bad_request(format!("the parameter {name:?} has invalid percent-encoding: write % as %25")))
    }

    /// Returns whether the parameter is present. A flag with a false value, such as `?pretty=false`, counts as absent.
    pub fn has(&self, name: &str) -> bool {
        self.first(name).is_some_and(|value| flag_value(value) != Some(false) || !FLAGS.contains(&name))
    }

    /// Returns whether the parameter is present, and its value is not false.
    pub(crate) fn is_enabled(&self, name: &str) -> bool {
        self.first(name).is_some_and(|value| flag_value(value) != Some(false))
    }

    /// Returns all names and values, in order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.pairs.iter().map(|(name, value)| (&**name, &**value))
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.pairs.is_empty()
    }

    /// Returns the first value of a parameter.
    pub fn first(&self, name: &str) -> Option<&[u8]> {
        self.pairs.iter().find(|(n, _)| **n == *name.as_bytes()).map(|(_, value)| &**value)
    }

    /// Returns all values of a parameter.
    pub fn all(&self, name: &str) -> impl Iterator<Item = &[u8]> {
        self.pairs.iter().filter(move |(n, _)| **n == *name.as_bytes()).map(|(_, value)| &**value)
    }

    /// Returns the value of a parameter as text, or `None` if it is absent or empty.
    pub fn text(&self, name: &str) -> Option<Cow<'_, str>> {
        self.first(name).filter(|value| !value.is_empty()).map(String::from_utf8_lossy)
    }

    /// Returns a parameter as a number, or `None` if it is absent. Fails if the number is malformed.
    pub fn number(&self, name: &str) -> Result<Option<u64>, Refusal> {
        self.first(name).map(parse_number).transpose()
    }

    /// Fails if more than one of the parameters in `names` is present.
    pub fn exclusive(&self, names: &[&str]) -> Result<(), Refusal> {
        if names.iter().filter(|name| self.has(name)).count() < 2 {
            return Ok(());
        }
        Err(Refusal::new(StatusCode::BAD_REQUEST, format!("Conflicting flags: {}", self.encode())))
    }

    /// Returns the formatting options for a successful response.
    pub fn layout(&self) -> Layout {
        Layout { pretty: self.has("pretty") }
    }

    /// Parses the consistency mode, `wait` and `index`, which every read accepts. They are validated in the same order
    /// as in Consul.
    pub fn read_options(&self) -> Result<ReadOptions, Refusal> {
        if self.pairs.is_empty() {
            return Ok(ReadOptions::default());
        }
        Ok(ReadOptions { consistency: self.consistency()?, wait: self.wait()?, index: self.index()? })
    }

    /// Parses the options of a read that never blocks. `wait` and `index` are validated but ignored.
    pub fn read_at_once(&self) -> Result<ReadOptions, Refusal> {
        self.read_options().map(|read| ReadOptions { consistency: read.consistency, ..ReadOptions::default() })
    }

    /// Parses only `wait` and `index`, for blocking requests without a consistency mode.
    pub fn waiting(&self) -> Result<(Option<Duration>, Index), Refusal> {
        Ok((self.wait()?, self.index()?))
    }

    /// Returns the target datacenter in lowercase, or `None` for the agent's datacenter. Datacenter names are always
    /// lowercase. `?dc` takes precedence over its alias `?datacenter`.
    pub fn datacenter(&self) -> Option<String> {
        if self.pairs.is_empty() {
            return None;
        }
        self.text("dc").or_else(|| self.text("datacenter")).map(|name| name.to_ascii_lowercase())
    }

    /// Returns the ACL token. A token in the query takes precedence over a token in the header.
    pub fn token<'t>(&'t self, header: Option<&'t str>) -> Option<Cow<'t, str>> {
        self.text("token").or(header.filter(|token| !token.is_empty()).map(Cow::Borrowed))
    }

    /// Builds the agent call for `request`. The datacenter comes from `?dc`. The token comes from `?token`, with
    /// `header_token` as the fallback.
    pub fn call(&self, request: impl Into<Request>, header_token: Option<&str>) -> Call {
        Call {
            datacenter: self.datacenter(),
            token: self.token(header_token).map(Cow::into_owned),
            request: request.into(),
        }
    }

    fn consistency(&self) -> Result<Consistency, Refusal> {
        match (self.has("stale"), self.has("consistent")) {
            (false, false) => Ok(Consistency::Default),
            (true, false) => Ok(Consistency::Stale),
            (false, true) => Ok(Consistency::Consistent),
            (true, true) => Err(Refusal::bad_request("Cannot specify ?stale with ?consistent, conflicting semantics.")),
        }
    }

    fn wait(&self) -> Result<Option<Duration>, Refusal> {
        let Some(text) = self.text("wait") else { return Ok(None) };
        duration::parse_positive(&text).ok_or_else(|| Refusal::bad_request("Invalid wait time"))
    }

    fn index(&self) -> Result<Index, Refusal> {
        let Some(text) = self.first("index").filter(|text| !text.is_empty()) else { return Ok(Index(0)) };
        digits(text).ok().map(Index).ok_or_else(|| Refusal::bad_request("Invalid index"))
    }

    /// Encodes the parameters as a query string, sorted by name.
    fn encode(&self) -> String {
        let mut sorted: Vec<_> = self.pairs.iter().collect();
        sorted.sort_by(|a, b| a.0.cmp(&b.0));
        let encoded = sorted.iter().map(|(name, value)| format!("{}={}", escape(name), escape(value)));
        encoded.collect::<Vec<_>>().join("&")
    }
}

/// Parses the value of a flag, which is true if it is empty. Returns `None` if the value is neither true nor false.
pub(crate) fn flag_value(value: &[u8]) -> Option<bool> {
    let is_any = |words: &[&str]| words.iter().any(|word| value.eq_ignore_ascii_case(word.as_bytes()));
    if is_any(&["", "1", "t", "true", "y", "yes", "on"]) {
        Some(true)
    } else {
        is_any(&["0", "f", "false", "n", "no", "off"]).then_some(false)
    }
}

/// Returns the part of a name or value that an error message shows.
pub(crate) fn shown(text: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(&text[..text.len().min(SHOWN_BYTES)])
}

/// The reason why a string is not a valid unsigned 64-bit number.
enum NotANumber {
    Syntax,
    Range,
}

/// Parses decimal digits, without a sign or spaces.
fn digits(text: &[u8]) -> Result<u64, NotANumber> {
    if text.is_empty() || !text.iter().all(u8::is_ascii_digit) {
        return Err(NotANumber::Syntax);
    }
    text.iter()
        .try_fold(0u64, |sum, digit| sum.checked_mul(10)?.checked_add(u64::from(digit - b'0')))
        .ok_or(NotANumber::Range)
}

/// Parses a number. Fails with the message of Go's parser, as Consul does.
fn parse_number(text: &[u8]) -> Result<u64, Refusal> {
    digits(text).map_err(|why| {
        let why = match why {
            NotANumber::Syntax => "invalid syntax",
            NotANumber::Range => "value out of range",
        };
        let text = String::from_utf8_lossy(text);
        Refusal::bad_request(format!("strconv.ParseUint: parsing {text:?}: {why}"))
    })
}

/// Decodes form encoding, in which `+` stands for a space. Returns `None` if an escape is malformed.
fn decode(text: &str) -> Option<Cow<'_, [u8]>> {
    let bytes = text.as_bytes();
    if !bytes.iter().any(|b| matches!(b, b'%' | b'+')) {
        return Some(Cow::Borrowed(bytes));
    }
    let mut decoded = Vec::with_capacity(bytes.len());
    let mut rest = bytes;
    loop {
        rest = match rest {
            [] => return Some(Cow::Owned(decoded)),
            [b'%', high, low, tail @ ..] => {
                decoded.push(hex(*high)? << 4 | hex(*low)?);
                tail
            }
            [b'%', ..] => return None,
            [byte, tail @ ..] => {
                decoded.push(if *byte == b'+' { b' ' } else { *byte });
                tail
            }
        };
    }
}

/// Form-encodes one name or value.
fn escape(text: &[u8]) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~').remove(b' ');
    percent_encode(text, ESCAPED).to_string().replace(' ', "+")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn refusal<T: std::fmt::Debug>(result: Result<T, Refusal>) -> (u16, String) {
        let refusal = result.unwrap_err();
        (refusal.status.as_u16(), refusal.text.into_owned())
    }

    #[test]
    fn names_and_values_are_form_decoded() {
        let params = Params::parse("a=1+2%2B3&pretty&x%3Dy=%26&a=later&bad=%zz&=nameless&");
        assert_eq!(params.first("a"), Some(&b"1 2+3"[..]));
        assert_eq!(params.first("x=y"), Some(&b"&"[..]));
        assert_eq!(params.first("pretty"), Some(&b""[..]));
        assert_eq!(params.first(""), Some(&b"nameless"[..]));
        assert!(!params.has("bad") && !params.has("b"));
    }

    #[test]
    fn consistency_flags_select_one_mode() {
        let mode = |query: &str| Params::parse(query).read_options().unwrap().consistency;
        assert_eq!(mode(""), Consistency::Default);
        assert_eq!(mode("stale&consistent=false"), Consistency::Stale);
        assert_eq!(mode("consistent"), Consistency::Consistent);
        let both = refusal(Params::parse("stale&consistent").read_options());
        assert_eq!(both, (400, "Cannot specify ?stale with ?consistent, conflicting semantics.".into()));
    }

    #[test]
    fn index_is_an_unsigned_64_bit_number() {
        let read = |query: &str| Params::parse(query).read_options();
        assert_eq!(read("index=18446744073709551615").unwrap().index, Index(u64::MAX));
        assert_eq!(read("index=").unwrap().index, Index(0));
        for wrong in ["abc", "-1", "1.5", "18446744073709551616", "%2B1", "1_0", "\u{661}"] {
            assert_eq!(refusal(read(&format!("index={wrong}"))), (400, "Invalid index".into()), "{wrong}");
        }
    }

    #[test]
    fn wait_is_a_duration() {
        let read = |query: &str| Params::parse(query).read_options();
        assert_eq!(read("wait=1m30s").unwrap().wait, Some(Duration::from_secs(90)));
        assert_eq!(read("wait=").unwrap().wait, None);
        assert_eq!(read("wait=-5s").unwrap().wait, None);
        for wrong in ["abc", "10", "10+s", "%FFs"] {
            assert_eq!(refusal(read(&format!("wait={wrong}"))), (400, "Invalid wait time".into()), "{wrong}");
        }
    }

    #[test]
    fn invalid_numbers_have_gos_wording() {
        let number = |query: &str| Params::parse(query).number("flags");
        assert_eq!(number("flags=42").unwrap(), Some(42));
        assert_eq!(number("").unwrap(), None);
        let cases = [
            ("", "parsing \"\": invalid syntax"),
            ("-1", "parsing \"-1\": invalid syntax"),
            ("0x10", "parsing \"0x10\": invalid syntax"),
            ("18446744073709551616", "parsing \"18446744073709551616\": value out of range"),
        ];
        for (text, why) in cases {
            let query = format!("flags={text}");
            assert_eq!(refusal(number(&query)), (400, format!("strconv.ParseUint: {why}")), "{text}");
        }
    }

    #[test]
    fn conflicting_parameters_are_reported_in_sorted_order() {
        let params = Params::parse("release=b&cas=0&pretty&acquire=a%20b");
        assert_eq!(params.exclusive(&["cas", "recurse"]), Ok(()));
        let (status, text) = refusal(params.exclusive(&["cas", "acquire", "release"]));
        assert_eq!((status, &*text), (400, "Conflicting flags: acquire=a+b&cas=0&pretty=&release=b"));
    }

    #[test]
    fn dc_takes_precedence_over_datacenter() {
        let datacenter = |query: &str| Params::parse(query).datacenter();
        assert_eq!(datacenter("datacenter=B&dc=a").as_deref(), Some("a"));
        assert_eq!(datacenter("datacenter=B&dc=").as_deref(), Some("b"));
        assert_eq!(datacenter("datacenter="), None);
    }

    #[test]
    fn token_in_the_query_takes_precedence() {
        let token = |query: &str, header: &str| {
            Params::parse(query).call(lictor_core::api::status::Request::Leader, Some(header)).token
        };
        assert_eq!(token("token=q", "h").as_deref(), Some("q"));
        assert_eq!(token("token=", "h").as_deref(), Some("h"));
        assert_eq!(token("", "").as_deref(), None);
    }

    proptest! {
        #[test]
        fn arbitrary_query_never_causes_a_panic(query in ".{0,40}") {
            let params = Params::parse(&query);
            let _ = params.read_options();
            let _ = params.exclusive(&["a", "b"]);
        }

        #[test]
        fn every_64_bit_number_is_parsed(number: u64) {
            let query = format!("n={number}");
            prop_assert_eq!(Params::parse(&query).number("n"), Ok(Some(number)));
        }
    }
}
