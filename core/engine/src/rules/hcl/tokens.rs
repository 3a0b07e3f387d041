//! The lexer for HCL version 1.

use std::fmt;
use std::iter::Peekable;
use std::str::CharIndices;

use unicode_ident::{is_xid_continue, is_xid_start};

use super::{Language, Malformed};

/// A lexical token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Token<'a> {
    /// An unquoted word, such as a name or a number.
    Word(&'a str),
    /// A string, including its quotes.
    Text(&'a str),
    /// The lines of a heredoc, and the indentation to strip from each line.
    Lines(&'a str, &'a str),
    /// One of `{}[]=:,`.
    Punctuation(char),
}

impl Token<'_> {
    /// Returns the contents of a string or heredoc. Fails for other tokens and for invalid escapes.
    pub(super) fn string(self, language: Language) -> Result<String, String> {
        match self {
            Token::Text(quoted) => unescaped(&quoted[1..quoted.len() - 1], language),
            Token::Lines(lines, indent) => {
                let lines = lines.split_inclusive('\n').map(|line| line.strip_prefix(indent).unwrap_or(line));
                Ok(lines.collect::<String>().replace('\r', ""))
            }
            other => Err(format!("{other} must be quoted")),
        }
    }
}

impl fmt::Display for Token<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Token::Word(text) | Token::Text(text) => f.write_str(text),
            Token::Lines(..) => f.write_str("<<"),
            Token::Punctuation(c) => write!(f, "{c}"),
        }
    }
}

/// A lexer that yields the tokens of a text and skips comments.
pub(super) struct Tokens<'a> {
    text: &'a str,
    chars: Peekable<CharIndices<'a>>,
    /// Whether strings may contain `${}` interpolations. If so, a quote between the braces does not end the string.
    pub(super) has_interpolation: bool,
    /// The offset of the first carriage return that has more text after it in the same line comment.
    pub(super) hidden_line: Option<usize>,
}

impl<'a> Tokens<'a> {
    pub(super) fn new(text: &'a str) -> Self {
        Self { text, chars: text.char_indices().peekable(), has_interpolation: false, hidden_line: None }
    }

    /// Returns the next token and its offset, or `None` at the end of the text.
    pub(super) fn next(&mut self) -> Result<Option<(usize, Token<'a>)>, Malformed> {
        while let Some((at, c)) = self.chars.next() {
            return Ok(Some((
                at,
                match c {
                    c if c.is_whitespace() => continue,
                    '#' => {
                        self.skip_line();
                        continue;
                    }
                    '/' => {
                        self.skip_comment(at)?;
                        continue;
                    }
                    '"' => Token::Text(self.string(at)?),
                    '<' => self.here_document(at)?,
                    '{' | '}' | '[' | ']' | '=' | ':' | ',' => Token::Punctuation(c),
                    c if is_word_char(c) => Token::Word(self.word(at)),
                    c => return Err(Malformed::at(self.text, at, &format!("illegal character {c:?}"))),
                },
            )));
        }
        Ok(None)
    }

    fn end(&mut self) -> usize {
        self.chars.peek().map_or(self.text.len(), |(at, _)| *at)
    }

    fn skip_line(&mut self) {
        let start = self.end();
        while self.chars.next_if(|(_, c)| *c != '\n').is_some() {}
        let comment = self.text[start..self.end()].trim_end();
        self.hidden_line = self.hidden_line.or_else(|| Some(start + comment.find('\r')?));
    }

    fn skip_comment(&mut self, at: usize) -> Result<(), Malformed> {
        match self.chars.next() {
            Some((_, '/')) => self.skip_line(),
            Some((from, '*')) => {
                let length = self.text[from + 1..].find("*/");
                let end = from + 3 + length.ok_or_else(|| Malformed::at(self.text, at, "unterminated comment"))?;
                while self.chars.next_if(|(at, _)| *at < end).is_some() {}
            }
            _ => return Err(Malformed::at(self.text, at, "illegal character '/'")),
        }
        Ok(())
    }

    fn string(&mut self, at: usize) -> Result<&'a str, Malformed> {
        let mut open_braces = 0_usize;
        while let Some((_, c)) = self.chars.next() {
            match c {
                '"' if open_braces == 0 => return Ok(&self.text[at..self.end()]),
                '$' if self.has_interpolation && self.chars.next_if(|(_, c)| *c == '{').is_some() => open_braces += 1,
                '{' if open_braces > 0 => open_braces += 1,
                '}' if open_braces > 0 => open_braces -= 1,
                '\\' => drop(self.chars.next_if(|(_, c)| *c != '\n')),
                '\n' => break,
                _ => {}
            }
        }
        Err(Malformed::at(self.text, at, "unterminated string: the closing quote must be on the same line"))
    }

    /// Reads a heredoc from `<<EOF` to the closing `EOF`. With `<<-`, the closing marker's indentation is stripped from
    /// each line.
    fn here_document(&mut self, at: usize) -> Result<Token<'a>, Malformed> {
        let illegal = || Malformed::at(self.text, at, "illegal character '<'");
        let (head, body) = self.text[at..].split_once('\n').ok_or_else(illegal)?;
        let anchor = head.strip_prefix("<<").ok_or_else(illegal)?.trim_end();
        let (anchor, is_indented) = anchor.strip_prefix('-').map_or((anchor, false), |anchor| (anchor, true));
        if anchor.is_empty() || !anchor.chars().all(is_word_char) {
            return Err(illegal());
        }
        let begin = at + head.len() + 1;
        let mut end = 0;
        for line in body.split_inclusive('\n') {
            if line.trim() == anchor {
                let indent = &line[..line.len() - line.trim_start().len()];
                let after = begin + end + line.trim_end().len();
                while self.chars.next_if(|(at, _)| *at < after).is_some() {}
                return Ok(Token::Lines(&body[..end], if is_indented { indent } else { "" }));
            }
            end += line.len();
        }
        Err(Malformed::at(self.text, at, &format!("unterminated heredoc: the closing {anchor} is missing")))
    }

    fn word(&mut self, at: usize) -> &'a str {
        while self.chars.next_if(|(_, c)| is_word_char(*c)).is_some() {}
        &self.text[at..self.end()]
    }
}

fn is_word_char(c: char) -> bool {
    c.is_alphanumeric() || matches!(c, '_' | '-' | '.' | '+')
}

/// Returns whether `word` is a valid name.
pub(super) fn is_identifier(word: &str) -> bool {
    let mut chars = word.chars();
    chars.next().is_some_and(|first| first == '_' || is_xid_start(first))
        && chars.all(|c| c == '-' || is_xid_continue(c))
}

/// Returns whether `word` is a valid name when dots are allowed.
pub(super) fn is_dotted(word: &str) -> bool {
    !word.starts_with('.') && is_identifier(&word.replace('.', "_"))
}

/// Resolves the escape sequences in a string. `${` has no special meaning in HCL version 1.
fn unescaped(text: &str, language: Language) -> Result<String, String> {
    let (mut unescaped, mut rest) = (Vec::with_capacity(text.len()), text);
    while let Some((plain, escape)) = rest.split_once('\\') {
        unescaped.extend_from_slice(plain.as_bytes());
        let kind = escape.chars().next();
        let number = |begin, length, radix| {
            let digits =
                escape.get(begin..begin + length).filter(|digits| digits.chars().all(|c| c.is_digit(radix)))?;
            u32::from_str_radix(digits, radix).ok()
        };
        let character =
            |length| Some((number(1, length, 16).and_then(char::from_u32)?.to_string().into_bytes(), 1 + length));
        // A byte escape may encode only part of a UTF-8 character.
        let byte =
            |begin, length, radix| Some((vec![u8::try_from(number(begin, length, radix)?).ok()?], begin + length));
        let plain = |byte| Some((vec![byte], 1));
        let (replacement, length) = match kind {
            Some('n') => plain(b'\n'),
            Some('r') => plain(b'\r'),
            Some('t') => plain(b'\t'),
            Some('"') => plain(b'"'),
            Some('\\') => plain(b'\\'),
            Some('u') => character(4),
            Some('U') => character(8),
            Some(c) if language == Language::Whole => match c {
                'a' => plain(7),
                'b' => plain(8),
                'v' => plain(11),
                'f' => plain(12),
                // This escape comes from JSON.
                '/' => plain(b'/'),
                'x' => byte(1, 2, 16),
                '0'..='7' => byte(0, 3, 8),
                _ => None,
            },
            _ => None,
        }
        .ok_or_else(|| format!("invalid escape sequence \\{}", kind.unwrap_or_default()))?;
        unescaped.extend(replacement);
        rest = &escape[length..];
    }
    unescaped.extend_from_slice(rest.as_bytes());
    String::from_utf8(unescaped).map_err(|_| "the escape sequences in the string are not valid UTF-8".to_owned())
}
