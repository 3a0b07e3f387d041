//! Checks the decoding of text files and the redaction of log lines. Each input is assembled from known parts, so the
//! expected output is known too.

use lictor_core::api::acl::Token;
use lictor_core::id::Index;
use lictor_core::rng::Rng;
use lictor_core::{log_text, text_file};

use crate::harness::{CheckOutcome, RngExt as _};

fn word(rng: &mut Rng, letters: &[char]) -> String {
    (0..rng.between(1, 8)).map(|_| *rng.pick(letters)).collect()
}

/// Returns `text` in four encodings: UTF-8, UTF-8 with a byte-order mark, UTF-16LE and UTF-16BE. Both UTF-16 forms have
/// a byte-order mark.
fn encodings(text: &str) -> [Vec<u8>; 4] {
    let marked = format!("\u{feff}{text}");
    let utf16 = |bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(bytes).collect();
    [text.into(), marked.clone().into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)]
}

pub(super) fn files(rng: &mut Rng) -> CheckOutcome {
    const LETTERS: [char; 4] = ['a', '-', '\u{e4}', '\u{1f600}'];
    const PADDING: [char; 7] = [' ', '\t', '\r', '\n', '\u{feff}', '\u{200b}', '\u{1a}'];
    for _ in 0..10 {
        let lines: Vec<String> = (0..rng.between(1, 4)).map(|_| word(rng, &LETTERS)).collect();
        let (text, last) = (lines.join("\n"), &lines[lines.len() - 1]);
        for (number, mut saved) in encodings(&text).into_iter().enumerate() {
            same!("text-file/decode", text_file::decode(&saved), Ok(text.clone()), "the text of {saved:?}");
            saved.push(0xFC);
            let (line, column) = (lines.len(), last.chars().count() + 1);
            let error = match number {
                0 | 1 => {
                    format!("invalid UTF-8 at line {line} column {column}: save the file as UTF-8")
                }
                _ => "the file contains invalid UTF-16: save it as UTF-8".to_owned(),
            };
            same!("text-file/decode", text_file::decode(&saved), Err(error), "the text of {saved:?}");
        }
        let (inside, problem) = *rng.pick(&[("", ""), (" ", ""), ("\0", "NUL"), ("\n", "several"), ("\r", "several")]);
        let token = format!("{last}{inside}{last}");
        for saved in encodings(&format!("{}{token}{}", word(rng, &PADDING), word(rng, &PADDING))) {
            let found = text_file::token(&saved).map_err(|error| error.contains(problem));
            let expected = if problem.is_empty() { Ok(token.clone()) } else { Err(true) };
            same!("text-file/token", found, expected, "the token in {saved:?}");
        }
    }
    Ok(())
}

/// Templates for parts of a log line. `$` marks a place where text must be redacted, and `%` marks a place where text
/// must stay intact. The test inserts the same text for both placeholders.
const PARTS: [&str; 30] = [
    "http://app:$@db/path",
    "https://app:$@[::1]:80/a@b",
    "http://app:x/$@db",
    "http://app:$@$@db",
    "http://db:8500/%@x",
    "http://[::1]/%@x",
    "http://%@db:80/",
    "http://app:@db/%",
    "http://db/%?x=a:b@c",
    "/v1/kv/a?token=$&x=%",
    "?TOKEN=$,%",
    "?token=&x=%",
    "?token=$&token=$",
    "\"X-Consul-Token: $\"%",
    "Authorization: Bearer $",
    "/v1/acl/info/$: %",
    "/v1/acl/destroy/$",
    "/v1/acl/clone/$",
    "/v1/acl/token/$",
    "/v1/acl/rules/translate/$",
    "/v1/acl/token/self",
    "/v1/acl/token/self?x=%",
    "/v1/acl/token/self:",
    "/v1/agent/token/default,%",
    "/v1/agent/token/agent_recovery/%",
    "/ui/acls/tokens/$",
    "/ui/acls/policies/%",
    "/ui/acls/$",
    "http://app:$@db/?token=$",
    "%",
];

pub(super) fn log_lines(rng: &mut Rng) -> CheckOutcome {
    for _ in 0..60 {
        // A secret that starts with a word of a route is still a secret.
        let secret = format!("{}{}", rng.pick(&["s", "self", "dns"]), word(rng, &['a', 'B', '7', '\u{e4}']));
        let (mut line, mut expected) = (Vec::new(), Vec::new());
        for _ in 0..rng.between(1, 3) {
            let (part, masked) = match rng.below(8) {
                0 => *rng.pick(&[("(known)", "(***)"), ("unknown", "unknown"), ("known7", "known7"), ("known", "***")]),
                1 => *rng.pick(&[
                    ("?token=known", "?token=***"),
                    ("?token=a-known-b", "?token=***"),
                    ("token=self", "token=***"),
                ]),
                _ => match *rng.pick(&PARTS) {
                    part @ ("http://app:x/$@db" | "http://app:$@$@db") => (part, "http://app:***@db"),
                    part => (part, part),
                },
            };
            line.push(part.replace(['$', '%'], &secret));
            expected.push(masked.replace('$', "***").replace('%', &secret));
        }
        let line = line.join(" ");
        same!("log/redact", log_text::redact(&line, &["", "known"]), expected.join(" "), "the line {line:?}");

        let limit = (secret.len() + 1).saturating_sub(rng.below(5) as usize);
        let kept =
            secret.char_indices().filter(|(at, letter)| at + letter.len_utf8() <= limit).map(|(_, letter)| letter);
        let kept: String = kept.collect();
        let expected = if kept == secret { kept } else { format!("{kept}... ({} bytes)", secret.len()) };
        same!("log/truncate", log_text::truncate(&secret, limit), expected, "{secret:?} cut at {limit} bytes");
    }
    Ok(())
}

/// Checks that a token's label consists of its description and the start of its accessor. The description must be
/// escaped and limited to 64 characters.
pub(super) fn token_labels(rng: &mut Rng) -> CheckOutcome {
    const LETTERS: [(&str, &str); 4] = [("a", "a"), ("\u{e4}", "\u{e4}"), ("\n", "\\n"), ("\"", "\\\"")];
    for length in [0, rng.between(1, 63), 64, rng.between(65, 200)] {
        let letters: Vec<(&str, &str)> = (0..length).map(|_| *rng.pick(&LETTERS)).collect();
        let name: String = letters.iter().map(|(raw, _)| *raw).collect();
        let shown: String = letters.iter().take(64).map(|(_, escaped)| *escaped).collect();
        let token = Token { id: rng.uuid().to_string(), name, create_index: Index(rng.u64()), ..Token::default() };
        let accessor = token.accessor().to_string();
        let start = &accessor[..8];
        let expected = if length == 0 { format!("{start} (no description)") } else { format!("\"{shown}\" ({start})") };
        same!("log/token-label", token.label(), expected, "the label of a token named {:?}", token.name);
    }
    Ok(())
}
