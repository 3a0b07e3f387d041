//! The parser of filter expressions.
//!
//! ```text
//! expression = all { "or" all }        all = one { "and" one }
//! one        = "not" one | "(" expression ")" | condition
//! condition  = field ( "==" | "!=" ) value            | field [ "not" ] ( "contains" | "matches" ) value
//!            | field "is" [ "not" ] "empty"           | value [ "not" ] "in" field
//! field      = name { "." name | "[" string "]" }     value = string | number | field
//! ```
//!
//! Strings are enclosed in double quotes or backticks. Keywords must be surrounded by whitespace; `==` and `!=` need none.

use super::{Expression, Test};

/// The maximum nesting depth of parentheses and negations.
const MAX_NESTING: usize = 64;

/// The operator of a condition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operator {
    Equal,
    Contains,
    Matches,
    Empty,
}

impl std::fmt::Display for Operator {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Equal => "`==`",
            Self::Contains => "`in` or `contains`",
            Self::Matches => "`matches`",
            Self::Empty => "`is empty`",
        })
    }
}

/// A parsed condition, before type checking.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Condition {
    pub(super) selector: Vec<String>,
    pub(super) operator: Operator,
    pub(super) negated: bool,
    /// The value to compare with. Empty for `is empty`, which has no operand.
    pub(super) value: String,
}

/// A callback that type-checks a condition against the fields of a record.
pub(super) type Fit<'f> = &'f mut dyn FnMut(Condition) -> Result<Test, String>;

/// Parses an expression.
///
/// # Errors
/// Returns a description of the syntax error with its byte position, or the error from `fit`.
pub(super) fn parse(text: &str, fit: Fit<'_>) -> Result<Expression, String> {
    let mut parser = Parser { text, at: 0, nested: 0, fit };
    parser.skip_whitespace();
    let expression = parser.any()?;
    parser.skip_whitespace();
    if parser.rest().is_empty() {
        Ok(expression)
    } else {
        Err(parser.expected("`and`, `or` or the end of the expression"))
    }
}

struct Parser<'t, 'f> {
    text: &'t str,
    /// The offset of the next byte to parse.
    at: usize,
    nested: usize,
    fit: Fit<'f>,
}

/// Either side of a condition.
enum Side {
    Field(Vec<String>),
    Value(String),
}

impl<'t> Parser<'t, '_> {
    fn any(&mut self) -> Result<Expression, String> {
        let mut all = vec![self.all()?];
        while self.word("or") {
            all.push(self.all()?);
        }
        Ok(if all.len() == 1 { all.remove(0) } else { Expression::Any(all) })
    }

    fn all(&mut self) -> Result<Expression, String> {
        let mut all = vec![self.one()?];
        while self.word("and") {
            all.push(self.one()?);
        }
        Ok(if all.len() == 1 { all.remove(0) } else { Expression::All(all) })
    }

    fn one(&mut self) -> Result<Expression, String> {
        let (is_negation, is_group) = (self.at_keyword("not"), self.rest().starts_with('('));
        if !is_negation && !is_group {
            return self.condition().and_then(|condition| (self.fit)(condition)).map(Expression::Test);
        }
        self.nested += 1;
        if self.nested > MAX_NESTING {
            return Err(format!("parentheses and negations are nested more than {MAX_NESTING} levels deep"));
        }
        let expression = if is_negation {
            self.at += "not".len();
            self.skip_whitespace();
            Expression::Not(Box::new(self.one()?))
        } else {
            self.at += 1;
            self.skip_whitespace();
            let inner = self.any()?;
            self.skip_whitespace();
            self.token(")")?;
            inner
        };
        self.nested -= 1;
        Ok(expression)
    }

    fn condition(&mut self) -> Result<Condition, String> {
        let left = self.side()?;
        let after = self.at;
        self.skip_whitespace();
        if let Side::Field(selector) = &left {
            for (token, negated) in [("==", false), ("!=", true)] {
                if self.rest().starts_with(token) {
                    self.at += token.len();
                    self.skip_whitespace();
                    let (selector, value) = (selector.clone(), self.value()?);
                    return Ok(Condition { selector, operator: Operator::Equal, negated, value });
                }
            }
        }
        self.at = after;
        if let Side::Field(selector) = &left
            && self.word("is")
        {
            let negated = self.at_keyword("not");
            if negated {
                self.at += "not".len();
                self.skip_whitespace();
            }
            self.token("empty")?;
            let (selector, value) = (selector.clone(), String::new());
            return Ok(Condition { selector, operator: Operator::Empty, negated, value });
        }
        let negated = self.word("not");
        if negated {
            // `word` consumed the whitespace after `not`. Step back, because the next keyword needs leading whitespace.
            self.at -= 1;
        }
        if self.word("in") {
            let value = match left {
                Side::Value(value) => value,
                Side::Field(path) => path.join("."),
            };
            return match self.side()? {
                Side::Field(selector) => Ok(Condition { selector, operator: Operator::Contains, negated, value }),
                Side::Value(_) => Err(self.expected("a field name after `in`, but found a value that ends")),
            };
        }
        let Side::Field(selector) = left else { return Err(self.expected("`in` or `not in`")) };
        for (word, operator) in [("contains", Operator::Contains), ("matches", Operator::Matches)] {
            if self.word(word) {
                return Ok(Condition { selector, operator, negated, value: self.value()? });
            }
        }
        Err(self.expected("`==`, `!=`, `is`, `in`, `contains`, `matches` or `not`"))
    }

    fn value(&mut self) -> Result<String, String> {
        Ok(match self.side()? {
            Side::Value(value) => value,
            Side::Field(path) => path.join("."),
        })
    }

    fn side(&mut self) -> Result<Side, String> {
        match self.rest().bytes().next() {
            Some(b'"' | b'`') => self.string().map(Side::Value),
            Some(b'-' | b'0'..=b'9') => self.number().map(Side::Value),
            Some(byte) if byte.is_ascii_alphabetic() => self.field().map(Side::Field),
            _ => Err(self.expected("a field, a string or a number")),
        }
    }

    fn field(&mut self) -> Result<Vec<String>, String> {
        let mut path = vec![self.name()?];
        loop {
            if self.rest().starts_with('.') {
                self.at += 1;
                path.push(self.name()?);
            } else if self.rest().starts_with('[') {
                self.at += 1;
                self.skip_whitespace();
                path.push(self.string()?);
                self.skip_whitespace();
                self.token("]")?;
            } else {
                return Ok(path);
            }
        }
    }

    fn name(&mut self) -> Result<String, String> {
        let rest = self.rest();
        let length = rest.bytes().take_while(|byte| byte.is_ascii_alphanumeric() || *byte == b'_').count();
        if !rest.starts_with(|first: char| first.is_ascii_alphabetic()) {
            return Err(self.expected("a name"));
        }
        self.at += length;
        Ok(rest[..length].to_owned())
    }

    fn number(&mut self) -> Result<String, String> {
        let rest = self.rest();
        let length = rest.find(|next: char| next.is_ascii_whitespace() || next == ')').unwrap_or(rest.len());
        let number = &rest[..length];
        if number.parse::<f64>().is_err() || !number.bytes().all(|byte| matches!(byte, b'-' | b'.' | b'0'..=b'9')) {
            return Err(self.expected("a number"));
        }
        self.at += length;
        Ok(number.to_owned())
    }

    fn string(&mut self) -> Result<String, String> {
        let Some(quote) = self.rest().chars().next().filter(|quote| matches!(quote, '"' | '`')) else {
            return Err(self.expected("a string"));
        };
        let rest = &self.rest()[1..];
        let Some(length) = rest.find(quote) else {
            return Err(self.expected("a closing quote for the string that starts"));
        };
        let string = &rest[..length];
        let string = if quote == '`' { Some(string.to_owned()) } else { unescaped(string) };
        let string = string.ok_or_else(|| self.expected("a string with valid escapes (write a backslash as \\\\)"))?;
        self.at += length + 2;
        Ok(string)
    }

    fn rest(&self) -> &'t str {
        &self.text[self.at..]
    }

    fn skip_whitespace(&mut self) {
        let rest = self.rest();
        self.at += rest.len() - rest.trim_ascii_start().len();
    }

    /// Returns whether the remaining input starts with `word` followed by whitespace.
    fn at_keyword(&self, word: &str) -> bool {
        self.rest().strip_prefix(word).is_some_and(|rest| rest.starts_with(|next: char| next.is_ascii_whitespace()))
    }

    /// Consumes `word` together with the required whitespace around it. Returns `false` and consumes nothing if the
    /// input does not match.
    fn word(&mut self, word: &str) -> bool {
        let before = self.at;
        self.skip_whitespace();
        if self.at == before || !self.at_keyword(word) {
            self.at = before;
            return false;
        }
        self.at += word.len();
        self.skip_whitespace();
        true
    }

    fn token(&mut self, token: &str) -> Result<(), String> {
        if !self.rest().starts_with(token) {
            return Err(self.expected(&format!("`{token}`")));
        }
        self.at += token.len();
        Ok(())
    }

    fn expected(&self, what: &str) -> String {
        format!("expected {what} at byte {}", self.at + 1)
    }
}

/// Resolves the escape sequences of a double-quoted string. Returns `None` for an unsupported escape sequence.
fn unescaped(text: &str) -> Option<String> {
    let mut unescaped = String::with_capacity(text.len());
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        unescaped.push(match character {
            '\\' => match characters.next()? {
                '\\' => '\\',
                'n' => '\n',
                'r' => '\r',
                't' => '\t',
                _ => return None,
            },
            character => character,
        });
    }
    Some(unescaped)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Parses an expression and returns its first condition.
    fn condition(text: &str) -> Result<Condition, String> {
        let mut written = None;
        let fitted = parse(text, &mut |condition| {
            written = Some(condition);
            Err(String::new())
        });
        written.ok_or_else(|| fitted.expect_err("nothing fits"))
    }

    #[test]
    fn all_condition_forms_are_parsed() {
        for (text, selector, operator, negated, value) in [
            ("  A  ==  \"x y\"  ", &["A"][..], Operator::Equal, false, "x y"),
            ("A!=b.c", &["A"], Operator::Equal, true, "b.c"),
            ("A.b[ \"c-d\" ] == -1.5", &["A", "b", "c-d"], Operator::Equal, false, "-1.5"),
            ("A is empty", &["A"], Operator::Empty, false, ""),
            ("A is not empty", &["A"], Operator::Empty, true, ""),
            ("x in A", &["A"], Operator::Contains, false, "x"),
            ("`x\\` not in A.b", &["A", "b"], Operator::Contains, true, "x\\"),
            ("A contains 1", &["A"], Operator::Contains, false, "1"),
            ("A not matches \"\\\\d\"", &["A"], Operator::Matches, true, "\\d"),
            ("nothing == 1", &["nothing"], Operator::Equal, false, "1"),
        ] {
            let selector = selector.iter().map(|part| (*part).to_owned()).collect();
            assert_eq!(condition(text), Ok(Condition { selector, operator, negated, value: value.into() }), "{text}");
        }
    }

    #[test]
    fn syntax_errors_report_their_position() {
        for (text, why) in [
            ("", "expected a field, a string or a number at byte 1"),
            ("A ==", "expected a field, a string or a number at byte 5"),
            ("A = 1", "expected `==`, `!=`, `is`, `in`, `contains`, `matches` or `not` at byte 2"),
            ("A is full", "expected `empty` at byte 6"),
            ("A == \"x", "expected a closing quote for the string that starts at byte 6"),
            ("1 == A", "expected `in` or `not in` at byte 2"),
            ("!A", "expected a field, a string or a number at byte 1"),
            ("A == 1x", "expected a number at byte 6"),
        ] {
            assert_eq!(condition(text), Err(why.to_owned()), "{text}");
        }
        let nested = format!("{}A == 1", "(".repeat(10_000));
        assert!(condition(&nested).unwrap_err().contains("nested more than 64 levels"));
    }

    proptest! {
        #[test]
        fn arbitrary_input_never_panics(text in "[-A-c0-2\"`\\\\.\\[\\]()=! é]{0,40}") {
            let _ = condition(&text);
        }
    }
}
