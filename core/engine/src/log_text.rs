//! Redacts secrets from log lines and check output, and limits their length.

use std::borrow::Cow;
use std::ops::Range;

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
    let mut secrets: Vec<Range<usize>> = passwords(text).chain(tokens(text)).chain(jwts(text)).collect();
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

/// Returns the byte ranges of the JWTs in `text`. A JWT has three base64url parts, the first of which is a JSON object.
fn jwts(text: &str) -> impl Iterator<Item = Range<usize>> {
    /// The encodings of `{` followed by a quote or by whitespace.
    const STARTS: [&[u8]; 5] = [b"eyJ", b"eyA", b"ewo", b"ew0", b"ewk"];
    /// The encoded length of `{"alg":"none"}`.
    const SHORTEST_HEADER: usize = 19;

    let mut next = 0;
    text.as_bytes().split(|byte| !byte.is_ascii_alphanumeric() && !b"-_.=".contains(byte)).filter_map(move |word| {
        let end = next + word.len();
        let mut at = std::mem::replace(&mut next, end + 1);
        let headers = word.rsplitn(3, |byte| *byte == b'.').nth(2)?;
        for part in headers.split(|byte| *byte == b'.') {
            if let Some(start) = part.windows(SHORTEST_HEADER).position(|header| STARTS.contains(&&header[..3]))
                // Host names such as `framework-scheduler-canary.service.consul` have no uppercase letters.
                && part[start..].iter().any(u8::is_ascii_uppercase)
            {
                return Some(at + start..end);
            }
            at += part.len() + 1;
        }
        None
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
