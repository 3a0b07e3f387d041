//! A recursive descent parser for HCL version 1.

use std::collections::BTreeSet;
use std::ops::Range;

use serde_json::Number;

use super::tokens::{Token, Tokens, is_dotted, is_identifier};
use super::tree::{Level, Tree};
use super::{Language, Malformed};

/// The construct that encloses a list of fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Within {
    /// The top level of the text, which has no closing brace.
    Text,
    /// A block.
    Block,
    /// An object value. Any string may be used as a name in an object, and nested blocks take no labels.
    Object,
}

/// A recursive descent parser, which recurses once per nesting [`Level`].
pub(super) struct Parser<'a> {
    text: &'a str,
    language: Language,
    tokens: Tokens<'a>,
    /// The offset of the last token.
    last: usize,
    /// The offsets of all names parsed so far.
    names: Vec<usize>,
}

impl<'a> Parser<'a> {
    pub(super) fn new(text: &'a str, language: Language) -> Self {
        Self { text, language, tokens: Tokens::new(text), last: 0, names: Vec::new() }
    }

    /// Allows quotes inside `${}` in strings.
    pub(super) const fn with_interpolation(mut self) -> Self {
        self.tokens.has_interpolation = true;
        self
    }

    /// Parses the text.
    pub(super) fn parse(&mut self) -> Result<Tree, Malformed> {
        self.fields(Level::TOP, Within::Text).map_err(|error| {
            // Prefer a lexical error anywhere in the text, because it is usually more informative than an earlier parse
            // error.
            let mut tokens = Tokens::new(self.text);
            std::iter::from_fn(|| tokens.next().transpose()).find_map(Result::err).unwrap_or(error)
        })
    }

    /// Returns the offsets of all names in a text. The order is the same as in the tree: a name comes before the names
    /// nested in its value. The text is either a single value, as in JSON, or a list of fields.
    pub(super) fn names(mut self) -> Result<Vec<usize>, Malformed> {
        if self.text.trim_start().starts_with('{') {
            self.value(Level::TOP)?;
        } else {
            self.fields(Level::TOP, Within::Text)?;
        }
        Ok(self.names)
    }

    /// Parses fields up to the end of the enclosing construct. Commas between fields are ignored.
    fn fields(&mut self, level: Level, within: Within) -> Result<Tree, Malformed> {
        let (mut fields, mut attributes) = (Vec::new(), BTreeSet::new());
        loop {
            let (at, token) = match self.next()? {
                None if within == Within::Text => return Ok(Tree::Fields(fields)),
                None => return Err(self.unfinished("a closing }")),
                Some((_, Token::Punctuation('}'))) if within != Within::Text => return Ok(Tree::Fields(fields)),
                Some((_, Token::Punctuation(','))) => continue,
                Some(token) => token,
            };
            let name = self.name(at, token, within)?;
            self.names.push(at);
            let (value, is_attribute) = self.value_or_block(level, within)?;
            // In an object, a quoted and an unquoted name count as different names.
            let is_string = within == Within::Object && matches!(token, Token::Text(_));
            let is_unique = is_attribute && self.language == Language::Rules;
            if is_unique && !attributes.insert((is_string, name.clone())) {
                return Err(self.malformed(at, &format!("{name} is set twice")));
            }
            fields.push((name, value));
        }
    }

    fn name(&self, at: usize, token: Token<'_>, within: Within) -> Result<String, Malformed> {
        let is_object = within == Within::Object;
        match token {
            Token::Text(_) if self.language == Language::Whole => self.string(at, token),
            Token::Word(word) if self.language == Language::Whole && is_dotted(word) => Ok(word.to_owned()),
            Token::Text(_) if is_object => self.string(at, token),
            // In an object, these words are values and cannot be names.
            Token::Word(word @ ("true" | "false" | "null")) if is_object => {
                Err(self.malformed(at, &format!("{word} must be quoted to be used as a name")))
            }
            Token::Word(word) if is_identifier(word) => Ok(word.to_owned()),
            Token::Text(text) if text.is_ascii() && is_identifier(text.trim_matches('"')) => {
                Ok(text.trim_matches('"').to_owned())
            }
            token => Err(self.malformed(at, &format!("unexpected {token}: expected a name"))),
        }
    }

    /// Parses the part of a field after its name: either an attribute's value, or optional labels and a block. Also
    /// returns whether the field is an attribute, because attribute names must be unique.
    fn value_or_block(&mut self, level: Level, within: Within) -> Result<(Tree, bool), Malformed> {
        let is_object = within == Within::Object;
        let (mut inner, mut names) = (level, Vec::new());
        loop {
            let (at, token) = self.next()?.ok_or_else(|| self.unfinished("a value"))?;
            match token {
                Token::Punctuation('=') if names.is_empty() => return Ok((self.value(level)?, true)),
                Token::Punctuation(':') if is_object => return Ok((self.value(level)?, true)),
                Token::Punctuation('{') => {
                    inner = self.below(at, inner)?;
                    let block = self.fields(inner, if is_object { within } else { Within::Block })?;
                    let named = |block, name| Tree::Fields(vec![(name, block)]);
                    return Ok((names.into_iter().rev().fold(block, named), is_object));
                }
                Token::Punctuation(_) => return Err(self.malformed(at, &format!("unexpected {token}"))),
                token if is_object && self.language == Language::Rules => {
                    return Err(self.malformed(at, &format!("missing = before {token}")));
                }
                token => {
                    inner = self.below(at, inner)?;
                    names.push(match token {
                        Token::Word(_) => self.name(at, token, within)?,
                        _ => self.string(at, token)?,
                    });
                    self.names.push(at);
                }
            }
        }
    }

    fn value(&mut self, level: Level) -> Result<Tree, Malformed> {
        let (at, token) = self.next()?.ok_or_else(|| self.unfinished("a value"))?;
        self.value_of(at, token, level)
    }

    /// Parses a value that starts with `token`.
    fn value_of(&mut self, at: usize, token: Token<'_>, level: Level) -> Result<Tree, Malformed> {
        match token {
            Token::Punctuation('{') => self.fields(self.below(at, level)?, Within::Object),
            Token::Punctuation('[') => self.items(self.below(at, level)?),
            Token::Punctuation(_) => Err(self.malformed(at, &format!("unexpected {token}"))),
            Token::Word("null") => Ok(Tree::Null),
            Token::Word("true") => Ok(Tree::Bool(true)),
            Token::Word("false") => Ok(Tree::Bool(false)),
            Token::Word(word) => number(word)
                .or_else(|| if self.language == Language::Whole { hexadecimal(word) } else { None })
                .map(Tree::Number)
                .ok_or_else(|| self.malformed(at, &format!("{word} is not a valid value: strings must be quoted"))),
            Token::Text(_) | Token::Lines(..) => self.string(at, token).map(Tree::Text),
        }
    }

    /// Parses the items of a list.
    fn items(&mut self, level: Level) -> Result<Tree, Malformed> {
        let (mut items, mut is_separated) = (Vec::new(), true);
        loop {
            match self.next()?.ok_or_else(|| self.unfinished("a closing ]"))? {
                (_, Token::Punctuation(']')) => return Ok(Tree::List(items)),
                (_, Token::Punctuation(',')) if !is_separated || self.language == Language::Whole => {
                    is_separated = true;
                }
                (at, _) if !is_separated => return Err(self.malformed(at, "missing comma before this element")),
                (at, token) => {
                    items.push(self.value_of(at, token, level)?);
                    is_separated = false;
                }
            }
        }
    }

    fn next(&mut self) -> Result<Option<(usize, Token<'a>)>, Malformed> {
        let next = self.tokens.next()?;
        self.last = next.map_or(self.last, |(at, _)| at);
        Ok(next)
    }

    fn string(&self, at: usize, token: Token<'_>) -> Result<String, Malformed> {
        token.string(self.language).map_err(|what| self.malformed(at, &what))
    }

    fn below(&self, at: usize, level: Level) -> Result<Level, Malformed> {
        level.below().map_err(|error| self.malformed(at, &error.to_string()))
    }

    fn unfinished(&self, missing: &str) -> Malformed {
        self.malformed(self.last, &format!("expected {missing}, but the input ends here"))
    }

    fn malformed(&self, at: usize, what: &str) -> Malformed {
        Malformed::at(self.text, at, what)
    }
}

/// The range of values that fit in an `i64` or a `u64`.
const INTEGER_RANGE: Range<f64> = -9_223_372_036_854_775_808.0..18_446_744_073_709_551_616.0;

/// Parses a number. Returns `None` if `word` is not a number or is too large.
fn number(word: &str) -> Option<Number> {
    let digits = word.strip_prefix('-').unwrap_or(word);
    // Rust's parser accepts more forms than HCL, such as `.5`.
    let is_number = digits.starts_with(|c: char| c.is_ascii_digit())
        && digits.ends_with(|c: char| c.is_ascii_digit())
        && !digits.contains(".e")
        && !digits.contains(".E");
    if !is_number {
        return None;
    }
    let whole = word.parse::<u64>().map(Number::from).or_else(|_| word.parse::<i64>().map(Number::from));
    whole.ok().or_else(|| match word.parse::<f64>().ok()? {
        // Numbers such as `3.0` and `1e3` are integers too.
        number if number.fract() == 0.0 && (INTEGER_RANGE.start..0.0).contains(&number) => {
            Some(Number::from(number as i64))
        }
        number if number.fract() == 0.0 && (0.0..INTEGER_RANGE.end).contains(&number) => {
            Some(Number::from(number as u64))
        }
        number => Number::from_f64(number),
    })
}

/// Parses a hexadecimal integer such as `0x1F90`.
fn hexadecimal(word: &str) -> Option<Number> {
    let digits = word.strip_prefix("0x").or_else(|| word.strip_prefix("0X"))?;
    let is_number = digits.bytes().all(|digit| digit.is_ascii_hexdigit());
    u64::from_str_radix(digits, 16).ok().filter(|_| is_number).map(Number::from)
}
