//! Prints a syntax tree as HCL or JSON, choosing at random among all equivalent notations.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use lictor_core::hcl::{self, Tree};
use lictor_core::rng::Rng;
use serde_json::Number;

use crate::check::CheckOutcome;
use crate::require;
use crate::world::kernel::rng::RngExt as _;

/// The character that marks the position of an error. If a name starts with the mark, the mark is printed before the
/// opening quote.
pub(super) const MARK: char = '§';

/// Strings that together cover every kind of escape sequence.
pub(super) const STRINGS: [&str; 9] =
    ["z", "z/a", "z\"\\", "z\té\r", "z😀", "z\x07\x08\x0b\x0c", "z${a}#/*", "z\n", "z\n  EOFa\n"];

/// The language of a text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Language {
    /// The subset of HCL for a token's inline rules.
    Restricted,
    /// The HCL of policies and configuration files.
    Full,
    Json,
}

/// Prints `fields` as a complete document.
///
/// In the restricted language, a name may be repeated only at the top level, and only if its value is a single block.
pub(super) fn print(rng: &mut Rng, language: Language, fields: &[(String, Tree)]) -> String {
    let mut printer = Printer { rng, language, text: String::new() };
    printer.gap();
    if language == Language::Json {
        printer.value(&Tree::Fields(fields.to_vec()));
    } else {
        printer.fields(fields, false);
    }
    printer.text
}

fn is_identifier(name: &str) -> bool {
    let name = name.trim_start_matches(MARK);
    name.starts_with(|c: char| c.is_ascii_alphabetic())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "_-".contains(c))
}

struct Printer<'r> {
    rng: &'r mut Rng,
    language: Language,
    text: String,
}

impl Printer<'_> {
    /// Writes whitespace or a comment.
    fn gap(&mut self) {
        let gaps = [" ", " ", " ", "\n", "\t", "\r\n", " # \"é {\n", "// /* }\n", "/* * # \n\" */", "/**/"];
        self.text += *self.rng.pick(&gaps[..if self.language == Language::Json { 6 } else { 10 }]);
    }

    fn punctuation(&mut self, sign: char) {
        self.text.push(sign);
        if self.rng.one_in(2) {
            self.gap();
        }
    }

    fn fields(&mut self, fields: &[(String, Tree)], is_object: bool) {
        let mut names = BTreeSet::new();
        for (at, (name, value)) in fields.iter().enumerate() {
            if at > 0 && (self.language == Language::Json || self.rng.one_in(3)) {
                self.punctuation(',');
            }
            let is_repeated = !names.insert(name) && self.language == Language::Restricted;
            self.name(name, is_object);
            if !self.block(value, is_object, is_repeated) {
                let has_colon = self.language == Language::Json || is_object && self.rng.one_in(3);
                self.punctuation(if has_colon { ':' } else { '=' });
                self.value(value);
            }
            self.gap();
        }
    }

    fn name(&mut self, name: &str, is_object: bool) {
        self.text.extend(name.starts_with(MARK).then_some(MARK));
        let name = name.trim_start_matches(MARK);
        let may_be_bare = match self.language {
            Language::Restricted => is_identifier(name),
            Language::Full => is_identifier(&name.replace('.', "_")),
            Language::Json => false,
        };
        if may_be_bare && !self.rng.one_in(4) {
            self.text += name;
        } else if self.language == Language::Restricted && !is_object {
            let _ = write!(self.text, "\"{name}\"");
        } else {
            self.string(name);
        }
        self.gap();
    }

    /// Writes a value as a block, possibly with a label. Returns `false` and writes nothing if the caller should write
    /// an attribute instead.
    fn block(&mut self, value: &Tree, is_object: bool, is_required: bool) -> bool {
        let Tree::Fields(fields) = value else { return false };
        if self.language == Language::Json || !is_required && self.rng.one_in(3) {
            return false;
        }
        let is_restricted = self.language == Language::Restricted;
        let (label, fields) = match &fields[..] {
            [(label, Tree::Fields(inner))] if is_required || !(is_restricted && is_object || self.rng.one_in(4)) => {
                (Some(label), inner)
            }
            _ => (None, fields),
        };
        if is_restricted && !is_object && !fields.iter().all(|(name, _)| is_identifier(name)) {
            return false;
        }
        match label {
            Some(label) if is_identifier(label) && self.rng.one_in(2) => self.name(label, is_object),
            Some(label) => self.string_or_lines(label),
            None => {}
        }
        self.punctuation('{');
        self.fields(fields, is_object);
        self.punctuation('}');
        true
    }

    fn value(&mut self, value: &Tree) {
        match value {
            Tree::Null => self.text += "null",
            Tree::Bool(flag) => self.text += &flag.to_string(),
            Tree::Number(number) => {
                let _ = match (self.rng.below(5), number.as_i64().filter(|number| number.abs() < 1 << 53)) {
                    (0, Some(whole)) => write!(self.text, "{whole}.0"),
                    (1, Some(whole)) => write!(self.text, "{whole}e0"),
                    (2, Some(whole @ 0..)) if self.language == Language::Full => write!(self.text, "0x{whole:X}"),
                    _ => write!(self.text, "{number}"),
                };
            }
            Tree::Text(text) => self.string_or_lines(text),
            Tree::List(items) => {
                self.punctuation('[');
                for (at, item) in items.iter().enumerate() {
                    self.value(item);
                    if at + 1 < items.len() || self.language != Language::Json && self.rng.one_in(2) {
                        self.punctuation(',');
                    }
                }
                self.punctuation(']');
            }
            Tree::Fields(fields) => {
                self.punctuation('{');
                self.fields(fields, true);
                self.punctuation('}');
            }
        }
    }

    /// Writes a string literal. If the string ends with a newline, usually writes a heredoc instead.
    fn string_or_lines(&mut self, text: &str) {
        if self.language == Language::Json || !text.ends_with('\n') || self.rng.one_in(4) {
            return self.string(text);
        }
        // Without the hyphen, the indentation of the closing marker has no effect.
        let (hyphen, indent, end_indent) =
            *self.rng.pick(&[("", "", ""), ("", "", "  "), ("-", "  ", "  "), ("-", "\t", "\t")]);
        let newline = *self.rng.pick(&["\n", "\r\n"]);
        let _ = write!(self.text, "<<{hyphen}EOF{newline}");
        for line in text.lines() {
            let _ = write!(self.text, "{indent}{line}{newline}");
        }
        let _ = write!(self.text, "{end_indent}EOF{newline}");
    }

    fn string(&mut self, text: &str) {
        self.text.push('"');
        for c in text.chars() {
            let (is_full, code) = (self.language == Language::Full, u32::from(c));
            let letter = match c {
                '"' | '\\' => Some(c),
                '\n' => Some('n'),
                '\r' => Some('r'),
                '\t' => Some('t'),
                '/' if self.language != Language::Restricted => Some('/'),
                '\x07' if is_full => Some('a'),
                '\x08' if is_full => Some('b'),
                '\x0b' if is_full => Some('v'),
                '\x0c' if is_full => Some('f'),
                _ => None,
            };
            let bytes = c.to_string().into_bytes();
            let _ = match (self.rng.below(20), letter) {
                _ if "${}".contains(c) => write!(self.text, "{c}"),
                (0, _) if is_full => bytes.iter().try_for_each(|byte| write!(self.text, "\\x{byte:02x}")),
                (1, _) if is_full => bytes.iter().try_for_each(|byte| write!(self.text, "\\{byte:03o}")),
                (2, _) if self.language != Language::Json => write!(self.text, "\\U{code:08X}"),
                (4.., Some(letter)) => write!(self.text, "\\{letter}"),
                (draw, _) if code < 0x10000 && (draw < 4 || c.is_control()) => write!(self.text, "\\u{code:04x}"),
                _ => write!(self.text, "{c}"),
            };
        }
        self.text.push('"');
    }
}

/// Generates a value that is nested up to `depth` levels deep.
pub(super) fn draw_value(rng: &mut Rng, depth: usize) -> Tree {
    match rng.below(if depth == 0 { 7 } else { 10 }) {
        0 => Tree::Null,
        1 => Tree::Bool(rng.one_in(2)),
        2 | 3 => Tree::Number((*rng.pick(&[0, 8080, -3, 1 << 40, i64::MIN + 1])).into()),
        4 => Number::from_f64(*rng.pick(&[1.5, -0.25, 1e30])).map_or(Tree::Null, Tree::Number),
        5 | 6 => Tree::Text((*rng.pick(&STRINGS)).to_owned()),
        7 => Tree::List((0..rng.below(3)).map(|_| draw_value(rng, depth - 1)).collect()),
        _ => Tree::Fields(draw_fields(rng, depth - 1)),
    }
}

fn draw_fields(rng: &mut Rng, depth: usize) -> Vec<(String, Tree)> {
    let field = |name: &str| rng.one_in(2).then(|| (name.to_owned(), draw_value(rng, depth)));
    ["a", "b-c", "d.e", "f g"].into_iter().filter_map(field).collect()
}

/// Prints a tree, parses the text as a configuration file, and checks that the result equals the tree. The production
/// agent parses its files with the same function.
pub(super) fn check_configuration(rng: &mut Rng) -> CheckOutcome {
    check_repeated_names()?;
    for _ in 0..4 {
        let mut fields = draw_fields(rng, 3);
        let mut text = print(rng, Language::Full, &fields);
        if rng.one_in(3) {
            let template = "${f({}, \"a\")}";
            let _ = write!(text, "last = \"{template}\"");
            fields.push(("last".to_owned(), Tree::Text(template.to_owned())));
        }
        let (actual, expected) = (hcl::read_config(&text), Ok(Tree::Fields(fields)));
        require!(
            actual == expected,
            "text/configuration-read",
            [],
            "{text:?} was read as {actual:?}, expected {expected:?}"
        );
    }
    Ok(())
}

/// Checks that a token's rules reject a repeated attribute, and that configuration files accept it. Quotes make a name
/// distinct only inside an object.
fn check_repeated_names() -> CheckOutcome {
    const NAMES: [&str; 4] = ["a", "\"a\"", "b", "\"b\""];
    for (open, close, is_object) in [("", "", false), ("x {", "}", false), ("x = {", "}", true)] {
        for (first, second) in NAMES.into_iter().flat_map(|first| NAMES.map(|second| (first, second))) {
            let text = format!("{open}\n{first} = 1\n{second} = 2\n{close}");
            let is_repeated =
                if is_object { first == second } else { first.trim_matches('"') == second.trim_matches('"') };
            let (rules, config) = (hcl::read(&text), hcl::read_config(&text));
            require!(
                rules.is_err() == is_repeated && config.is_ok(),
                "text/repeated-attribute",
                [],
                "{text:?} was parsed to {rules:?} as rules, and to {config:?} as configuration"
            );
        }
    }
    Ok(())
}
