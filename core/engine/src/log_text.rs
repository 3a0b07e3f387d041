//! Redacts secrets from log lines and check output, and limits their length.

use std::borrow::Cow;
use std::ops::Range;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

/// The `tracing` target for rate-limited log lines. Use it for any line that an unauthorized client can trigger. The
/// logger limits each call site separately.
pub const RATE_LIMITED: &str = "lictor::rate_limited";

/// The placeholder that replaces a secret.
const MASK: &str = "***";

/// The strings that precede an ACL token in a query string, header or path, in lowercase. Redaction uses them to find
/// tokens.
///
/// The list includes paths that expect an accessor ID. Secrets and accessor IDs have the same format, so a client may
/// put a secret in such a path by mistake.
const BEFORE_TOKEN: [&str; 11] = [
    "token=",
    "x-consul-token: ",
    "authorization: bearer ",
    "v1/acl/info/",
    "v1/acl/destroy/",
    "v1/acl/clone/",
    "v1/acl/token/",
    "v1/acl/rules/translate/",
    "v1/agent/token/",
    "/acls/tokens/",
    "/acls/",
];

/// Fixed route segments that must not be redacted, such as `self` in `v1/acl/token/self`. They can follow a path in
/// `BEFORE_TOKEN`, but are not tokens.
const ROUTE_WORDS: [&str; 10] = [
    "self",
    "tokens",
    "policies",
    "roles",
    "default",
    "agent",
    "agent_recovery",
    "replication",
    "dns",
    "config_file_service_registration",
];

/// The length of the shortest JWT header, `{"alg":"none"}`, in Base64.
const HEADER_BYTES: usize = 19;

/// The number of positions in a word at which a JWT header is tried. The limit keeps the search linear.
const HEADER_ATTEMPTS: usize = 8;

/// Replaces the secrets in a text with `***`. This covers passwords in URLs, tokens in query strings, headers and
/// paths, JWTs, and whole-word occurrences of the `known` secrets.
///
/// ```
/// use lictor_core::log_text::redact;
///
/// assert_eq!(redact("GET http://app:hunter2@db/?token=abc", &[]), "GET http://app:***@db/?token=***");
/// ```
#[must_use]
pub fn redact<'t>(text: &'t str, known: &[&str]) -> Cow<'t, str> {
    let mut secrets: Vec<Range<usize>> = credentials(text).chain(tokens(text)).chain(cloud_entries(text)).collect();
    for secret in known.iter().filter(|secret| !secret.is_empty()) {
        let is_word = |range: &Range<usize>| {
            !text[..range.start].ends_with(char::is_alphanumeric)
                && !text[range.end..].starts_with(char::is_alphanumeric)
        };
        secrets.extend(text.match_indices(secret).map(|(at, _)| at..at + secret.len()).filter(is_word));
    }
    secrets.retain(|range| !range.is_empty());
    if secrets.is_empty() {
        return text.into();
    }
    secrets.sort_by_key(|range| range.start);
    let (mut redacted, mut done) = (String::new(), 0);
    for range in secrets {
        if range.start >= done {
            redacted.extend([&text[done..range.start], MASK]);
        }
        done = done.max(range.end);
    }
    (redacted + &text[done..]).into()
}

/// Truncates a text to `limit` bytes and appends its original length. Call [`redact`] before truncating, because
/// `redact` cannot recognize a truncated URL.
#[must_use]
pub fn truncate(text: &str, limit: usize) -> Cow<'_, str> {
    if text.len() <= limit {
        return text.into();
    }
    format!("{}... ({} bytes)", &text[..text.floor_char_boundary(limit)], text.len()).into()
}

/// Returns the byte ranges of the secrets that are recognizable wherever they occur: JWTs, and passwords in URLs.
pub fn credentials(text: &str) -> impl Iterator<Item = Range<usize>> {
    passwords(text).chain(jwts(text))
}

/// Returns the byte ranges of the URL passwords in `text`. Also finds passwords that contain unescaped special
/// characters.
fn passwords(text: &str) -> impl Iterator<Item = Range<usize>> {
    text.match_indices("://").filter_map(|(at, mark)| {
        let start = at + mark.len();
        let url = text[start..].split("://").next()?.split(char::is_whitespace).next()?;
        let authority = url.split(['/', '?', '#']).next()?;
        let colon = authority.find(':')?;
        let end = authority.rfind('@').or_else(|| {
            let after = &authority[colon + 1..];
            let is_host = authority.starts_with('[') || after.bytes().all(|byte| byte.is_ascii_digit());
            url.rfind('@').filter(|_| !is_host)
        })?;
        (colon < end).then_some(start + colon + 1..start + end)
    })
}

/// Returns the byte ranges of `provider=` entries in the URLs of join requests. Such a request is refused and logged.
fn cloud_entries(text: &str) -> impl Iterator<Item = Range<usize>> {
    const ROUTE: &str = "v1/agent/join/";
    let words = text.contains(ROUTE).then(|| split(text, char::is_whitespace));
    words.into_iter().flatten().filter_map(|(at, word)| {
        let (before, target) = word.split_once(ROUTE)?;
        let has_pair = target.split('?').next()?.contains(['=', '%']);
        (has_pair && target.contains("provider")).then_some(at + before.len() + ROUTE.len()..at + word.len())
    })
}

/// Returns the ranges of the JSON Web Tokens in `text`.
fn jwts(text: &str) -> impl Iterator<Item = Range<usize>> {
    let is_foreign = |letter: char| !letter.is_ascii_alphanumeric() && !matches!(letter, '-' | '_' | '.' | '=');
    split(text, is_foreign).filter_map(|(at, run)| {
        let mut pairs = split(run, |letter| letter == '.').zip(run.split('.').skip(1));
        let start = pairs.find_map(|((offset, word), next)| Some(offset + header_start(word, next)?))?;
        Some(at + start..at + run.len())
    })
}

/// Returns the position of the JWT header with which `word` ends, if any. `next` is the word after the dot.
fn header_start(word: &str, next: &str) -> Option<usize> {
    // Datacenter and service names may have been converted to lowercase, and then no longer decode.
    let looks_like_json = |text: &str| text.get(..3).is_some_and(|start| start.eq_ignore_ascii_case("eyj"));
    let is_json = |text: &str| {
        let decoded = URL_SAFE_NO_PAD.decode(text.trim_end_matches('='));
        decoded.is_ok_and(|json| matches!(json.trim_ascii(), [b'{', .., b'}']))
    };
    let starts = (0..(word.len() + 1).saturating_sub(HEADER_BYTES))
        .filter(|at| matches!(word.as_bytes()[*at..], [b'e', b'y' | b'w', ..]));
    starts
        .take(HEADER_ATTEMPTS)
        .find(|at| is_json(&word[*at..]) || looks_like_json(&word[*at..]) && looks_like_json(next))
}

/// Splits `text` at separators, and returns each part with its position.
fn split(text: &str, is_separator: fn(char) -> bool) -> impl Iterator<Item = (usize, &str)> {
    text.split_inclusive(is_separator).scan(0, move |end, part| {
        *end += part.len();
        Some((*end - part.len(), part.trim_end_matches(is_separator)))
    })
}

/// Returns the byte ranges of the ACL tokens in `text`. A token is recognized by the text before it, which must be one
/// of the prefixes in [`BEFORE_TOKEN`].
fn tokens(text: &str) -> Vec<Range<usize>> {
    let lowercase = text.to_ascii_lowercase();
    let mut found = Vec::new();
    for before in BEFORE_TOKEN {
        let ends = |letter: char| letter.is_whitespace() || matches!(letter, '"' | ',' | '&');
        let mut from = 0;
        while let Some(at) = lowercase[from..].find(before) {
            let start = from + at + before.len();
            let is_route = |word: &&str| {
                let rest = text[start..].strip_prefix(*word);
                rest.is_some_and(|rest| {
                    rest.chars().next().is_none_or(|next| ends(next) || matches!(next, '/' | '?' | ':'))
                })
            };
            if before.ends_with('/') && ROUTE_WORDS.iter().any(is_route) {
                from = start;
                continue;
            }
            from = text[start..].find(ends).map_or(text.len(), |length| start + length);
            // A colon separates a URL from the error that follows it.
            found.push(start..start + text[start..from].trim_end_matches(':').len());
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn password_with_an_at_sign_is_masked_completely() {
        assert_eq!(redact("GET http://app:p@ss@db/a@b", &[]), "GET http://app:***@db/a@b");
    }
}
