//! Helpers that format host names, durations and long values for human readers.

use std::borrow::Cow;
use std::fmt::{self, Write as _};
use std::ops::Range;

use lictor_core::time::Instant;
pub use lictor_figures::span;
use textwrap::{Options, WordSplitter};

use super::HostName;

/// Maximum number of bytes shown for a value.
pub(super) const VALUE_BYTES: usize = 16;

/// The display name of a host or server in all simulator output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Name(usize);

/// Returns the display name of a host or server. Numbers start at 0, but names start at `n1`, like the agents' node
/// names.
#[must_use]
pub const fn name(number: usize) -> Name {
    Name(number)
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{}", self.0 + 1)
    }
}

/// Returns the hosts' names, separated by spaces.
pub(crate) fn list(hosts: &[usize]) -> String {
    hosts.iter().map(|host| name(*host).to_string()).collect::<Vec<_>>().join(" ")
}

/// Finds the host names in a text. Returns the byte range and the host number of each.
fn names(text: &str) -> impl Iterator<Item = (Range<usize>, usize)> {
    let is_word = |c: char| c.is_alphanumeric() || c == '_' || c == '\\';
    text.match_indices('n').filter(move |(at, _)| !text[..*at].ends_with(is_word)).filter_map(move |(at, _)| {
        let digits = text[at + 1..].split(|c| !is_word(c)).next()?;
        Some((at..at + 1 + digits.len(), digits.parse::<usize>().ok()?.checked_sub(1)?))
    })
}

/// Returns the distinct hosts that a text mentions, in order of first appearance.
pub(crate) fn hosts_in(text: &str) -> Vec<usize> {
    let mut hosts = Vec::new();
    for (_, host) in names(text) {
        if !hosts.contains(&host) {
            hosts.push(host);
        }
    }
    hosts
}

/// Replaces each server name in `text` with the name of that server's host. `host_of` maps server numbers to host
/// numbers.
///
/// The numbers can differ, because a host gets a new server number whenever its disk is replaced. Each replacement adds
/// a prime: the second server on host `n4` is shown as `n4'`.
pub(crate) fn rename_servers(text: &str, host_of: &[usize]) -> String {
    let (mut renamed, mut done) = (String::with_capacity(text.len()), 0);
    for (place, server) in names(text) {
        let Some(host) = host_of.get(server).filter(|host| **host != server) else { continue };
        let before = host_of[..server].iter().filter(|other| *other == host).count();
        let _ = write!(renamed, "{}{}{}", &text[done..place.start], name(*host), "'".repeat(before));
        done = place.end;
    }
    renamed + &text[done..]
}

/// Replaces server UUIDs in a text with server names. The engine prints UUIDs for the servers outside the first
/// datacenter.
pub(crate) fn name_peers(text: &str, own_datacenter: Option<usize>) -> String {
    const ZEROS: &str = "00000000-0000-0000-0000-";

    let mut parts = text.split(ZEROS);
    let mut named = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let id = part.get(..12).and_then(|digits| u64::from_str_radix(digits, 16).ok()).unwrap_or(0);
        let _ = match ((id >> 32) as usize, (id as u32 as usize).checked_sub(1)) {
            (datacenter @ 1.., Some(host)) if own_datacenter.is_some() => {
                let datacenter = (own_datacenter != Some(datacenter)).then_some(datacenter);
                write!(named, "{}{}", HostName { host, datacenter }, &part[12..])
            }
            _ => write!(named, "{ZEROS}{part}"),
        };
    }
    named
}

/// Truncates the long byte strings in a text, which `Debug` prints as `b"…"`. Keys are not truncated.
pub(crate) fn cut_values(text: &str) -> String {
    let (mut cut, mut rest) = (String::new(), text);
    while let Some(at) = rest.find("b\"") {
        let (before, literal) = rest.split_at(at + 2);
        cut += before;
        rest = literal;
        // The match may be the closing quote of a string that ends in `b`.
        if !cut[..cut.len() - 2].ends_with([' ', '(', '[']) {
            continue;
        }
        let is_key = ["key: b\"", "prefix: b\""].iter().any(|field| before.ends_with(field));
        let Some((bytes, shown, end)) = measure(literal) else { break };
        if is_key || bytes <= VALUE_BYTES {
            cut += &literal[..=end];
        } else {
            let _ = write!(cut, "{}…\" ({})", &literal[..shown], size(bytes));
        }
        rest = &literal[end + 1..];
    }
    cut + rest
}

/// Scans a byte string literal up to its closing quote. Returns three values: the number of bytes that the literal
/// represents, the offset at which to truncate the literal, and the offset of the closing quote.
fn measure(literal: &str) -> Option<(usize, usize, usize)> {
    let (mut bytes, mut shown, mut at) = (0, 0, 0);
    loop {
        at += match literal.as_bytes().get(at..)? {
            [b'"', ..] => return literal.is_char_boundary(shown).then_some((bytes, shown, at)),
            [b'\\', b'x', ..] => 4,
            [b'\\', ..] => 2,
            _ => 1,
        };
        bytes += 1;
        if bytes <= VALUE_BYTES {
            shown = at;
        }
    }
}

pub(super) fn size(bytes: usize) -> String {
    if bytes < 1024 { format!("{bytes} B") } else { format!("{:.1} KiB", bytes as f64 / 1024.0) }
}

/// Truncates a text to at most `width` characters.
pub(crate) fn shorten(text: &str, width: usize) -> Cow<'_, str> {
    if text.len() <= width || text.chars().nth(width).is_none() {
        return Cow::Borrowed(text);
    }
    Cow::Owned(text.chars().take(width.saturating_sub(1)).chain(['…']).collect())
}

/// Wraps a text at word boundaries into lines of about `width` characters.
pub(crate) fn wrap(text: &str, width: usize) -> Vec<Cow<'_, str>> {
    textwrap::wrap(text, Options::new(width).break_words(false).word_splitter(WordSplitter::NoHyphenation))
}

/// Formats a time in seconds, with millisecond precision.
pub(crate) fn seconds(at: Instant) -> String {
    let ms = at.as_nanos() / 1_000_000;
    format!("{}.{:03}", ms / 1_000, ms % 1_000)
}

/// Formats parts per million as a percentage.
pub(crate) fn percent(ppm: impl Into<f64>) -> String {
    format!("{} %", ppm.into() / 1e4)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::Bytes;

    use super::*;

    #[test]
    fn names_are_whole_words() {
        assert_eq!(hosts_in("n4 -> n12: voters=(n1 n4), \"n2\" in3 n0 n5x \\n7 n"), [3, 11, 0, 1]);
    }

    #[test]
    fn later_servers_are_named_after_their_hosts() {
        assert_eq!(rename_servers("n2 n4 n5, n6 n9", &[0, 1, 2, 1, 0, 1]), "n2 n2' n1', n2'' n9");
    }

    #[test]
    fn servers_of_all_datacenters_have_names() {
        let id = |end| format!("00000000-0000-0000-0000-{end}");
        let text = format!("({} {}) {}", id("000100000002"), id("000200000001"), id("0"));
        assert_eq!(name_peers(&text, Some(1)), format!("(n2 n1.dc3) {}", id("0")));
    }

    #[test]
    fn long_values_are_truncated_but_keys_are_not() {
        let (key, value) = (Bytes::from("k".repeat(20)), Bytes::from(b"\x10\"".repeat(512)));
        let text = format!("\"job\" Put {{ key: {key:?}, value: {value:?}, other: b\"short\" }}");
        let shown = r#"\x10\""#.repeat(8);
        let expected = format!("\"job\" Put {{ key: {key:?}, value: b\"{shown}…\" (1.0 KiB), other: b\"short\" }}");
        assert_eq!(cut_values(&text), expected);
        for odd in ["a b\"never closed", "a b\"\\", "a b\"xéééééééééééééééé\""] {
            assert_eq!(cut_values(odd), odd);
        }
    }

    #[test]
    fn durations_have_three_digits() {
        let spans = [40, 4_123, 250_400, 1_500_000, 120_000_000].map(|us| span(Duration::from_micros(us)));
        assert_eq!(spans, ["40 µs", "4.12 ms", "250 ms", "1.5 s", "120 s"]);
    }
}
