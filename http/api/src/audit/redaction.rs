//! Removes secrets from the names that a client supplies, and leaves the rest of each name intact.

use std::ops::Range;

use lictor_core::log_text::{credentials, truncate};
use uuid::Uuid;

/// The placeholder that replaces a secret.
const MASK: &str = "***";

/// The length of a UUID in text form. Of a UUID that may be a secret, only the first `UUID_PREFIX` bytes are recorded.
const UUID_BYTES: usize = 36;
pub(super) const UUID_PREFIX: usize = 8;

/// The rules for the names in one record.
#[derive(Clone, Copy)]
pub(super) struct Redaction<'r> {
    /// The secret of the request's token, or an empty string.
    pub(super) secret: &'r str,
    /// The UUIDs that are known not to be secrets.
    pub(super) public: &'r [Uuid],
    /// The maximum length of a name in bytes.
    pub(super) name_bytes: usize,
}

impl Redaction<'_> {
    /// Returns `name` as it appears in the record.
    pub(super) fn apply(&self, name: &str) -> String {
        let mut secrets: Vec<_> =
            words(name, self.secret).chain(token_parameters(name)).chain(credentials(name)).collect();
        secrets.sort_by_key(|range| range.start);
        let mut masked = String::new();
        let mut done = 0;
        for range in secrets {
            if range.start >= done {
                masked.extend([&name[done..range.start], MASK]);
            }
            done = done.max(range.end);
        }
        truncate(&shorten_uuids(&(masked + &name[done..]), self.public), self.name_bytes).into_owned()
    }
}

/// Returns the ranges in which `word` occurs as a whole word.
fn words(text: &str, word: &str) -> impl Iterator<Item = Range<usize>> {
    let found = text.match_indices(word).map(|(at, word)| at..at + word.len());
    found.take_while(|range| !range.is_empty()).filter(|range| {
        !text[..range.start].ends_with(char::is_alphanumeric) && !text[range.end..].starts_with(char::is_alphanumeric)
    })
}

/// Returns the values of `token` parameters. A mistyped URL such as `/v1/kv/a&token=x` makes them part of a name.
fn token_parameters(text: &str) -> impl Iterator<Item = Range<usize>> {
    text.match_indices("token=").filter(|(at, _)| text[..*at].ends_with(['?', '&'])).map(|(at, name)| {
        let start = at + name.len();
        start..text[start..].find(['?', '&']).map_or(text.len(), |length| start + length)
    })
}

/// Truncates every UUID that is not in `public` to its first digits, because a UUID may be a secret. For example, the
/// keys of semaphores and `exec` jobs contain session IDs. A client may also send a token secret in place of an ID.
fn shorten_uuids(text: &str, public: &[Uuid]) -> String {
    let is_uuid = |bytes: &[u8]| Uuid::try_parse_ascii(bytes).is_ok_and(|id| !public.contains(&id));
    let (mut shortened, mut rest) = (String::new(), text);
    while let Some(start) = rest.as_bytes().windows(UUID_BYTES).position(is_uuid) {
        shortened.extend([&rest[..start + UUID_PREFIX], "-***"]);
        rest = &rest[start + UUID_BYTES..];
    }
    shortened + rest
}

#[cfg(test)]
mod tests {
    use base64::Engine as _;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD;

    use super::*;

    const RULES: Redaction<'_> = Redaction { secret: "hunter2", public: &[Uuid::max()], name_bytes: 100 };

    #[test]
    fn names_that_resemble_urls_or_jwts_stay_intact() {
        let public = Uuid::max().to_string();
        for name in
            ["kafka/acls/payments", "v1/acl/token/a", "a/token=b", "surveyJobsOfTheLastTwelveMonths.v2.json", &public]
        {
            assert_eq!(RULES.apply(name), name);
        }
    }

    #[test]
    fn names_are_bounded_and_have_no_secrets() {
        let jwt = |header: &str| format!("{}.eyJzdWIiOiJhIn0.c2ln-_", URL_SAFE_NO_PAD.encode(header));
        let compact = jwt(r#"{"alg":"none"}"#);
        for (name, expected) in [
            ("é/adf4238a-882b-9ddc-4a9d-5b6758e4159e/job", "é/adf4238a-***/job"),
            ("a/hunter2/b", "a/***/b"),
            ("db/postgres://app:s3cret@host", "db/postgres://app:***@host"),
            ("a&token=other&raw", "a&token=***&raw"),
            (&format!("é{compact}/a.key-{compact}"), "é***/a.key-***"),
            (&compact.to_lowercase(), "***"),
            (&jwt("{\n \"alg\": \"RS256\"\n}\n"), "***"),
        ] {
            assert_eq!(RULES.apply(name), expected);
        }
        assert!(RULES.apply(&"x".repeat(5000)).ends_with("x... (5000 bytes)"));
    }
}
