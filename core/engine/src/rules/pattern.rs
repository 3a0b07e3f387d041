//! Translates regular expressions from Go's syntax, which Consul's users write, to the syntax of the `regex` crate.
//!
//! Both engines match the same languages in linear time, but they accept different syntax and interpret a few
//! characters differently. In Go:
//!
//! - `\d`, `\s` and `\b` are ASCII-only.
//! - A brace is a literal unless it starts a repetition.
//! - `\Q…\E` quotes text.
//! - `a**` is an error.
//!
//! Users also expect Go's error messages. This module therefore parses an expression as Go does, reports errors with
//! Go's messages, and rewrites the expression with every literal escaped.

use std::fmt::Write as _;

use regex::bytes::{Regex, RegexBuilder};

/// The maximum size of a compiled regular expression, in bytes. The filters of user events are short, so they can
/// approach this limit only through nested repetitions.
const MAX_COMPILED_BYTES: usize = 1 << 20;
/// The maximum number of Unicode classes. The parser expands each class to kilobytes before the size limit applies.
const MAX_CLASSES: usize = 1024;
/// The maximum number of capture groups. A search needs memory for each group in each state.
const MAX_GROUPS: usize = 64;
/// The maximum count of a repetition.
const MAX_REPEATS: u32 = 1000;

/// The error for an invalid expression, with Go's message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("error parsing regexp: {what}: `{part}`")]
pub struct Invalid {
    what: &'static str,
    part: String,
}

impl Invalid {
    fn new(what: &'static str, part: &str) -> Self {
        Self { what, part: part.to_owned() }
    }
}

const CHAR_RANGE: &str = "invalid character class range";
const ESCAPE: &str = "invalid escape sequence";
const NAMED_CAPTURE: &str = "invalid named capture";
const PERL_OP: &str = "invalid or unsupported Perl syntax";
const REPEAT_OP: &str = "invalid nested repetition operator";
const REPEAT_SIZE: &str = "invalid repeat count";
const MISSING_BRACKET: &str = "missing closing ]";
const MISSING_PAREN: &str = "missing closing )";
const MISSING_ARGUMENT: &str = "missing argument to repetition operator";
const TRAILING_BACKSLASH: &str = "trailing backslash at end of expression";
const UNEXPECTED_PAREN: &str = "unexpected )";
const TOO_LARGE: &str = "expression too large";

/// Compiles an expression.
///
/// # Errors
/// Fails if the expression is invalid in Go's syntax, or too large.
pub fn compile(expression: &str) -> Result<Regex, Invalid> {
    let written = translate(expression, "(?:")?;
    build(expression, &written).ok_or_else(|| Invalid::new(TOO_LARGE, expression))
}

/// Compiles an expression with capture groups. As in Go, named groups are numbered too.
///
/// # Errors
/// Fails in the same cases as [`compile`].
pub fn compile_with_groups(expression: &str) -> Result<Regex, Invalid> {
    let written = translate(expression, "(")?;
    build(expression, &written)
        .filter(|regex| regex.captures_len() <= 1 + MAX_GROUPS)
        .ok_or_else(|| Invalid::new(TOO_LARGE, expression))
}

fn build(expression: &str, written: &str) -> Option<Regex> {
    RegexBuilder::new(written).size_limit(MAX_COMPILED_BYTES).dfa_size_limit(automaton_size(expression)).build().ok()
}

/// Returns the estimated memory of a compiled expression: the automata for both directions, and the cache of a search.
pub(crate) fn memory_size(expression: &str) -> usize {
    3 * automaton_size(expression)
}

/// Estimates the size of one automaton from the expression's text. Every counted repetition is assumed to repeat the
/// whole expression.
fn automaton_size(expression: &str) -> usize {
    // These can match characters of any length in UTF-8.
    let wide = expression.matches(['.', '[', '\\']).count();
    let once = 32 * expression.len() + 512 * wide + (64 << 10) * classes(expression);
    let counts = expression
        .split('{')
        .skip(1)
        .filter_map(|rest| rest.split('}').next()?.split(',').filter_map(|count| count.parse::<usize>().ok()).max());
    counts.fold(once, |size, count| size.saturating_mul(count.max(1))).clamp(8 << 10, MAX_COMPILED_BYTES)
}

fn classes(expression: &str) -> usize {
    expression.matches(r"\p").count() + expression.matches(r"\P").count()
}

/// Translates an expression from Go's syntax to that of the `regex` crate. `group` is `(` to keep capture groups, or
/// `(?:` to make them non-capturing.
///
/// # Errors
/// Fails if the expression is invalid in Go's syntax.
fn translate(expression: &str, group: &'static str) -> Result<String, Invalid> {
    if classes(expression) > MAX_CLASSES {
        return Err(Invalid::new(TOO_LARGE, expression));
    }
    let mut reader = Reader { whole: expression, rest: expression, out: String::new(), last: 0, open: 0, group };
    // `repeatable` is true if a repetition operator at this position would have an operand. If the previous token was a
    // repetition operator, `repetition` holds the input starting at that token.
    let (mut repeatable, mut repetition): (bool, Option<&str>) = (false, None);
    while let Some(c) = reader.peek() {
        let before = reader.rest;
        if let Some(operator) = reader.repetition(c)? {
            if let Some(first) = repetition {
                return Err(Invalid::new(REPEAT_OP, consumed(first, reader.rest)));
            }
            if !repeatable {
                return Err(Invalid::new(MISSING_ARGUMENT, consumed(before, reader.rest)));
            }
            // Insert the operator after the last repeatable item. Flags may follow that item, and flags cannot be repeated.
            reader.out.insert_str(reader.last, &operator);
            reader.last += operator.len();
            repetition = Some(before);
            continue;
        }
        repetition = None;
        match reader.item(c)? {
            Item::Repeatable => (repeatable, reader.last) = (true, reader.out.len()),
            Item::Opening => repeatable = false,
            Item::Nothing => {}
        }
    }
    if reader.open > 0 {
        return Err(Invalid::new(MISSING_PAREN, expression));
    }
    Ok(reader.out)
}

/// Returns the text that a parsing step consumed. `before` and `after` are the remaining input before and after that
/// step.
fn consumed<'a>(before: &'a str, after: &str) -> &'a str {
    &before[..before.len() - after.len()]
}

/// The kind of an item that was parsed.
enum Item {
    /// An item that can be repeated.
    Repeatable,
    /// The start of a group or an alternative.
    Opening,
    /// An item that consumes no text and cannot be repeated, such as flags.
    Nothing,
}

struct Reader<'a> {
    whole: &'a str,
    rest: &'a str,
    out: String,
    /// The offset in `out` at which the last repeatable item ends.
    last: usize,
    /// The number of open groups.
    open: usize,
    /// The text to write to `out` at the start of each capture group. It determines whether the group still captures in
    /// the translated expression.
    group: &'static str,
}

impl<'a> Reader<'a> {
    fn peek(&self) -> Option<char> {
        self.rest.chars().next()
    }

    fn take(&mut self) -> Option<char> {
        let c = self.peek()?;
        self.rest = &self.rest[c.len_utf8()..];
        Some(c)
    }

    fn take_if(&mut self, c: char) -> bool {
        let found = self.peek() == Some(c);
        if found {
            self.take();
        }
        found
    }

    /// Parses a repetition operator and the optional `?` that makes it lazy. Returns `None` for other input, including a literal brace.
    fn repetition(&mut self, c: char) -> Result<Option<String>, Invalid> {
        let before = self.rest;
        let mut operator = match c {
            '*' | '+' | '?' => {
                self.take();
                c.to_string()
            }
            '{' => {
                let Some((least, most, after)) = braces(self.rest) else { return Ok(None) };
                self.rest = after;
                let too_many = |count: Option<u32>| count.is_none_or(|count| count > MAX_REPEATS);
                match most {
                    _ if too_many(least) => return Err(Invalid::new(REPEAT_SIZE, consumed(before, after))),
                    Some(most) if too_many(most) || most < least => {
                        return Err(Invalid::new(REPEAT_SIZE, consumed(before, after)));
                    }
                    Some(most) => format!("{{{},{}}}", least.unwrap_or(0), most.unwrap_or(0)),
                    None => format!("{{{},}}", least.unwrap_or(0)),
                }
            }
            _ => return Ok(None),
        };
        if self.take_if('?') {
            operator.push('?');
        }
        Ok(Some(operator))
    }

    /// Parses any item other than a repetition operator.
    fn item(&mut self, c: char) -> Result<Item, Invalid> {
        match c {
            '(' if self.rest.starts_with("(?") => return self.perl_group(),
            '(' => {
                self.take();
                self.out.push_str(self.group);
                self.open += 1;
                return Ok(Item::Opening);
            }
            ')' if self.open == 0 => return Err(Invalid::new(UNEXPECTED_PAREN, self.whole)),
            ')' => {
                self.take();
                self.out.push(')');
                self.open -= 1;
            }
            '|' => {
                self.take();
                self.out.push('|');
                return Ok(Item::Opening);
            }
            '^' | '$' | '.' => {
                self.take();
                self.out.push(c);
            }
            '[' => self.class()?,
            '\\' => return self.escape(),
            _ => {
                self.take();
                self.literal(u32::from(c));
            }
        }
        Ok(Item::Repeatable)
    }

    fn literal(&mut self, code: u32) {
        match char::from_u32(code) {
            Some(_) => write!(self.out, "\\x{{{code:X}}}").expect("writing to a String cannot fail"),
            // A surrogate code point never occurs in valid UTF-8.
            None => self.out.push_str(NOTHING),
        }
    }

    /// Parses `(?…`: flags, a non-capturing group, or a named group.
    fn perl_group(&mut self) -> Result<Item, Invalid> {
        let before = self.rest;
        for opening in ["(?P<", "(?<"] {
            let Some(named) = before.strip_prefix(opening) else { continue };
            let Some(end) = named.find('>') else { return Err(Invalid::new(NAMED_CAPTURE, before)) };
            let (name, after) = (&named[..end], &named[end + 1..]);
            if name.is_empty() || !name.chars().all(|c| c == '_' || c.is_ascii_alphanumeric()) {
                return Err(Invalid::new(NAMED_CAPTURE, consumed(before, after)));
            }
            self.rest = after;
            self.out.push_str(self.group);
            self.open += 1;
            return Ok(Item::Opening);
        }
        self.rest = &before[2..];
        let mut flags = [('i', None), ('m', None), ('s', None), ('U', None)];
        let (mut on, mut seen) = (true, false);
        while let Some(c) = self.take() {
            match c {
                '-' if on => (on, seen) = (false, false),
                ':' | ')' if on || seen => {
                    self.flags(&flags, c);
                    return Ok(if c == ':' { Item::Opening } else { Item::Nothing });
                }
                _ => match flags.iter_mut().find(|(flag, _)| *flag == c) {
                    Some((_, value)) => (*value, seen) = (Some(on), true),
                    None => break,
                },
            }
        }
        Err(Invalid::new(PERL_OP, consumed(before, self.rest)))
    }

    fn flags(&mut self, flags: &[(char, Option<bool>)], end: char) {
        let with = |wanted: bool| -> String {
            flags.iter().filter(|(_, value)| *value == Some(wanted)).map(|(flag, _)| *flag).collect()
        };
        let (on, off) = (with(true), with(false));
        let minus = if off.is_empty() { "" } else { "-" };
        if end == ':' {
            self.open += 1;
        } else if on.is_empty() && off.is_empty() {
            return;
        }
        write!(self.out, "(?{on}{minus}{off}{end}").expect("writing to a String cannot fail");
    }

    /// Parses an escape sequence outside a character class.
    fn escape(&mut self) -> Result<Item, Invalid> {
        let before = self.rest;
        let second = before[1..].chars().next();
        let written = match second {
            Some('A') => Some("\\A"),
            Some('z') => Some("\\z"),
            Some('b') => Some("(?-u:\\b)"),
            Some('B') => Some("(?-u:\\B)"),
            _ => None,
        };
        if let Some(written) = written {
            self.rest = &before[2..];
            self.out.push_str(written);
            return Ok(Item::Repeatable);
        }
        match second {
            Some('C') => return Err(Invalid::new(ESCAPE, &before[..2])),
            Some('Q') => {
                let quoted = &before[2..];
                let (text, after) = quoted.split_once("\\E").unwrap_or((quoted, ""));
                self.rest = after;
                text.chars().for_each(|c| self.literal(u32::from(c)));
                return Ok(if text.is_empty() { Item::Nothing } else { Item::Repeatable });
            }
            _ => {}
        }
        if let Some(class) = self.named_class()? {
            write!(self.out, "[{class}]").expect("writing to a String cannot fail");
        } else {
            let code = self.escaped_char()?;
            self.literal(code);
        }
        Ok(Item::Repeatable)
    }

    /// Parses a Perl class such as `\d` or a Unicode class such as `\p{Greek}`, inside or outside brackets. Returns the content
    /// of an equivalent bracketed class.
    fn named_class(&mut self) -> Result<Option<String>, Invalid> {
        let before = self.rest;
        let Some(letter) = before.strip_prefix('\\').and_then(|rest| rest.chars().next()) else { return Ok(None) };
        let perl = match letter.to_ascii_lowercase() {
            'd' => Some("0-9"),
            's' => Some("\\t\\n\\x0C\\r\\x20"),
            'w' => Some("0-9A-Za-z_"),
            _ => None,
        };
        if let Some(class) = perl {
            self.rest = &before[2..];
            let not = if letter.is_ascii_uppercase() { "^" } else { "" };
            return Ok(Some(format!("[{not}{class}]")));
        }
        if !matches!(letter, 'p' | 'P') {
            return Ok(None);
        }
        self.rest = &before[2..];
        let name = match self.take() {
            Some('{') => {
                let Some(end) = self.rest.find('}') else { return Err(Invalid::new(CHAR_RANGE, before)) };
                let name = &self.rest[..end];
                self.rest = &self.rest[end + 1..];
                name
            }
            _ => consumed(&before[2..], self.rest),
        };
        let (name, negated) = name.strip_prefix('^').map_or((name, false), |name| (name, true));
        let letter = if negated == (letter == 'p') { 'P' } else { 'p' };
        let class = format!("\\{letter}{{{name}}}");
        let is_name = !name.is_empty() && name.chars().all(|c| c == '_' || c.is_ascii_alphanumeric());
        if !is_name || build(&class, &class).is_none() {
            return Err(Invalid::new(CHAR_RANGE, consumed(before, self.rest)));
        }
        Ok(Some(class))
    }

    /// Parses an escape sequence for a single character, and returns the code point.
    fn escaped_char(&mut self) -> Result<u32, Invalid> {
        let before = self.rest;
        self.take();
        let Some(c) = self.take() else { return Err(Invalid::new(TRAILING_BACKSLASH, "")) };
        let code = match c {
            '0' => Some(self.octal(0)),
            '1'..='7' if self.peek().is_some_and(|next| next.is_digit(8)) => Some(self.octal(u32::from(c) - 48)),
            'x' => self.hexadecimal(),
            'a' => Some(7),
            'f' => Some(12),
            'n' => Some(10),
            'r' => Some(13),
            't' => Some(9),
            'v' => Some(11),
            _ if c.is_ascii() && !c.is_ascii_alphanumeric() => Some(u32::from(c)),
            _ => None,
        };
        code.ok_or_else(|| Invalid::new(ESCAPE, consumed(before, self.rest)))
    }

    fn octal(&mut self, first: u32) -> u32 {
        let mut code = first;
        for _ in 0..2 {
            let Some(digit) = self.peek().and_then(|c| c.to_digit(8)) else { break };
            self.take();
            code = code * 8 + digit;
        }
        code
    }

    fn hexadecimal(&mut self) -> Option<u32> {
        let first = self.take()?;
        if first != '{' {
            let second = self.take();
            return Some(first.to_digit(16)? * 16 + second?.to_digit(16)?);
        }
        let (mut code, mut digits) = (0, 0);
        loop {
            match self.take()? {
                '}' => return (digits > 0).then_some(code),
                c => code = code * 16 + c.to_digit(16)?,
            }
            digits += 1;
            if code > u32::from(char::MAX) {
                return None;
            }
        }
    }

    /// Parses a bracketed character class.
    fn class(&mut self) -> Result<(), Invalid> {
        let before = self.rest;
        self.take();
        let not = if self.take_if('^') { "^" } else { "" };
        let (mut content, mut first) = (String::new(), true);
        while first || self.peek() != Some(']') {
            first = false;
            if let Some(named) = self.posix_class()? {
                content.push_str(named);
            } else if let Some(named) = self.named_class()? {
                content.push_str(&named);
            } else {
                let (low, high) = self.range(before)?;
                // Surrogate code points never occur in valid UTF-8, so move the bounds out of the surrogate range.
                let low = if char::from_u32(low).is_none() { 0xE000 } else { low };
                let high = if char::from_u32(high).is_none() { 0xD7FF } else { high };
                if low <= high {
                    write!(content, "\\x{{{low:X}}}-\\x{{{high:X}}}").expect("writing to a String cannot fail");
                }
            }
        }
        self.take();
        match (content.is_empty(), not.is_empty()) {
            (false, _) => write!(self.out, "[{not}{content}]").expect("writing to a String cannot fail"),
            (true, true) => self.out.push_str(NOTHING),
            (true, false) => self.out.push_str("[\\x{0}-\\x{10FFFF}]"),
        }
        Ok(())
    }

    /// Parses a POSIX class such as `[:alpha:]` inside a bracketed class.
    fn posix_class(&mut self) -> Result<Option<&'a str>, Invalid> {
        let Some(inner) = self.rest.strip_prefix("[:") else { return Ok(None) };
        let Some(end) = inner.find(":]") else { return Ok(None) };
        let (class, after) = self.rest.split_at(end + 4);
        let name = inner[..end].trim_start_matches('^');
        if inner[..end].len() - name.len() > 1 || !POSIX.contains(&name) {
            return Err(Invalid::new(CHAR_RANGE, class));
        }
        self.rest = after;
        Ok(Some(class))
    }

    fn range(&mut self, class: &str) -> Result<(u32, u32), Invalid> {
        let before = self.rest;
        let low = self.class_char(class)?;
        let mut high = low;
        if self.rest.len() >= 2 && self.rest.starts_with('-') && !self.rest.starts_with("-]") {
            self.take();
            high = self.class_char(class)?;
            if high < low {
                return Err(Invalid::new(CHAR_RANGE, consumed(before, self.rest)));
            }
        }
        Ok((low, high))
    }

    fn class_char(&mut self, class: &str) -> Result<u32, Invalid> {
        if self.peek() == Some('\\') {
            return self.escaped_char();
        }
        self.take().map(u32::from).ok_or_else(|| Invalid::new(MISSING_BRACKET, class))
    }
}

/// An expression that never matches.
const NOTHING: &str = "[^\\x{0}-\\x{10FFFF}]";

const POSIX: [&str; 14] = [
    "alnum", "alpha", "ascii", "blank", "cntrl", "digit", "graph", "lower", "print", "punct", "space", "upper", "word",
    "xdigit",
];

/// The count of a repetition, or `None` if the number overflows.
type Count = Option<u32>;

/// Parses `{3}`, `{3,}` or `{3,5}`. Returns the minimum, the maximum if there is one, and the rest of the text. Returns `None` if
/// the brace is a literal.
fn braces(text: &str) -> Option<(Count, Option<Count>, &str)> {
    let (least, rest) = number(text.strip_prefix('{')?)?;
    if let Some(after) = rest.strip_prefix('}') {
        return Some((least, Some(least), after));
    }
    let rest = rest.strip_prefix(',')?;
    if let Some(after) = rest.strip_prefix('}') {
        return Some((least, None, after));
    }
    let (most, rest) = number(rest)?;
    Some((least, Some(most), rest.strip_prefix('}')?))
}

fn number(text: &str) -> Option<(Count, &str)> {
    let end = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let (digits, rest) = text.split_at(end);
    let is_number = !digits.is_empty() && (digits == "0" || !digits.starts_with('0'));
    is_number.then(|| (digits.parse().ok(), rest))
}

#[cfg(test)]
#[path = "pattern_tests.rs"]
mod tests;
