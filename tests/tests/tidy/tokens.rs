//! A minimal Rust lexer: enough to find paths and module declarations without being misled by comments and literals.

/// A token and the line on which it starts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Token<'a> {
    /// An identifier, a literal with its quotes, `::`, or a single punctuation character.
    pub(crate) text: &'a str,
    pub(crate) line: usize,
}

impl Token<'_> {
    pub(crate) fn is_word(&self) -> bool {
        self.text.chars().all(is_word_character)
    }
}

fn is_word_character(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}

/// Splits `source` into tokens, dropping whitespace and comments.
pub(crate) fn tokenize(source: &str) -> Vec<Token<'_>> {
    let mut tokens = Vec::new();
    let (mut rest, mut line) = (source, 1);
    while let Some(first) = rest.chars().next() {
        let comment = comment_length(rest);
        let (text, after) = rest.split_at(comment.unwrap_or_else(|| token_length(rest, first)));
        if comment.is_none() && !first.is_whitespace() {
            tokens.push(Token { text, line });
        }
        line += text.matches('\n').count();
        rest = after.trim_start_matches(' ');
    }
    tokens
}

/// Returns the length of the comment at the start of `text`, if there is one.
fn comment_length(text: &str) -> Option<usize> {
    if text.starts_with("//") {
        return Some(text.find('\n').unwrap_or(text.len()));
    }
    let (mut depth, mut at) = (0, 0);
    loop {
        match text.as_bytes().get(at..at + 2)? {
            b"/*" => (depth, at) = (depth + 1, at + 2),
            _ if depth == 0 => return None,
            b"*/" if depth == 1 => return Some(at + 2),
            b"*/" => (depth, at) = (depth - 1, at + 2),
            _ => at += 1,
        }
    }
}

fn token_length(text: &str, first: char) -> usize {
    match first {
        '"' => quoted_length(text, b'"'),
        // Match only character literals: a lifetime or label has no closing quote.
        '\'' if text[1..].starts_with('\\') || text.chars().nth(2) == Some('\'') => quoted_length(text, b'\''),
        ':' if text.starts_with("::") => 2,
        _ if is_word_character(first) => {
            let (word, rest) = text.split_at(text.find(|c| !is_word_character(c)).unwrap_or(text.len()));
            let hashes = rest.len() - rest.trim_start_matches('#').len();
            if !matches!(word, "r" | "br" | "cr") || !rest[hashes..].starts_with('"') {
                return word.len();
            }
            let (start, end) = (word.len() + hashes + 1, format!("\"{}", &rest[..hashes]));
            start + text[start..].find(&end).expect("a raw string is closed") + end.len()
        }
        _ => first.len_utf8(),
    }
}

fn quoted_length(text: &str, quote: u8) -> usize {
    let (bytes, mut at) = (text.as_bytes(), 1);
    while bytes[at] != quote {
        at += if bytes[at] == b'\\' { 2 } else { 1 };
    }
    at + 1
}
