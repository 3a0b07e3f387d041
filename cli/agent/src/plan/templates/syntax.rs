//! The parser for templates, which use the syntax of Go's text/template.

use std::iter::Peekable;
use std::vec::IntoIter;

use lictor_core::hcl::Level;

/// A node of a template's syntax tree.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Node {
    Text(String),
    /// An action of the form `{{ pipeline }}`.
    Output(Pipeline),
    /// `{{ if pipeline }}`, `{{ with pipeline }}` or `{{ range pipeline }}`, with its body and its `{{ else }}` branch.
    Block {
        kind: BlockKind,
        pipeline: Pipeline,
        then: Vec<Self>,
        otherwise: Vec<Self>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BlockKind {
    If,
    With,
    Range,
}

/// A chain of commands, plus the variables that receive its result. Each command gets the previous command's result as
/// its last argument.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Pipeline {
    pub(super) variables: Vec<String>,
    pub(super) commands: Vec<Vec<Operand>>,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Operand {
    /// A function name, or one of the words `true`, `false` and `nil`.
    Name(String),
    /// A variable, written as `$name` or as a bare `$`. The bare `$` holds the initial value of dot (`.`).
    Variable(String),
    /// The current value, written as `.` in a template. The innermost enclosing block determines this value.
    Dot,
    /// A field of the current value (`.`), such as `.Name`.
    Field(String),
    Text(String),
    Number(i64),
    Nested(Pipeline),
}

/// A token inside an action (`{{ ... }}`).
#[derive(Clone, Debug, PartialEq)]
enum Token {
    Operand(Operand),
    /// A punctuation character: `|`, `(`, `)`, `,`, or the `=` of an assignment.
    Sign(char),
}

/// Literal text, or an action in braces.
enum Segment {
    Text(String),
    Action(Vec<Token>),
}

/// Parses a string that may contain template actions.
pub(super) fn parse(text: &str) -> Result<Vec<Node>, String> {
    let mut segments = segments(text)?.into_iter();
    let (nodes, end) = nodes(&mut segments, Level::TOP)?;
    if end.is_empty() { Ok(nodes) } else { Err("unexpected {{end}} or {{else}}".to_owned()) }
}

/// Splits `text` into actions and literal text. `{{-` and `-}}` trim the adjacent whitespace.
fn segments(text: &str) -> Result<Vec<Segment>, String> {
    let (mut segments, mut rest, mut is_trimmed) = (Vec::new(), text, false);
    loop {
        let (before, after) = rest.split_once("{{").map_or((rest, None), |(before, after)| (before, Some(after)));
        let before = if is_trimmed { before.trim_start() } else { before };
        let trimmed =
            after.and_then(|after| after.strip_prefix('-')).filter(|after| after.starts_with(char::is_whitespace));
        let before = if trimmed.is_some() { before.trim_end() } else { before };
        if !before.is_empty() {
            segments.push(Segment::Text(before.to_owned()));
        }
        let Some(after) = trimmed.or(after) else { return Ok(segments) };
        let (tokens, remaining, trims) = action(after).map_err(|why| format!("{why} in \"{text}\""))?;
        if !tokens.is_empty() {
            segments.push(Segment::Action(tokens));
        }
        (rest, is_trimmed) = (remaining, trims);
    }
}

/// Tokenizes an action up to its closing braces. Returns the tokens, the remaining text and a trim flag. The flag says
/// whether to trim leading whitespace from the remaining text.
fn action(text: &str) -> Result<(Vec<Token>, &str, bool), String> {
    let (mut tokens, mut rest) = (Vec::new(), text);
    if let Some(comment) = text.trim_start().strip_prefix("/*") {
        rest = comment.split_once("*/").ok_or("unterminated comment")?.1;
    }
    loop {
        let trimmed = rest.trim_start();
        if let Some(remaining) = trimmed.strip_prefix("}}") {
            return Ok((tokens, remaining, false));
        }
        if let Some(remaining) = trimmed.strip_prefix("-}}") {
            return Ok((tokens, remaining, true));
        }
        let first = trimmed.chars().next().ok_or("missing closing braces")?;
        let (token, remaining) = match first {
            '|' | '(' | ')' | ',' | '=' => (Token::Sign(first), &trimmed[1..]),
            ':' if trimmed.starts_with(":=") => (Token::Sign('='), &trimmed[2..]),
            '"' | '`' => {
                let (text, remaining) = quoted(trimmed, first)?;
                (Token::Operand(Operand::Text(text)), remaining)
            }
            _ => {
                let is_end = |c: char| c.is_whitespace() || "|(),=:\"`}".contains(c);
                let (word, remaining) = trimmed.split_at(trimmed.find(is_end).unwrap_or(trimmed.len()));
                (Token::Operand(operand(word, first)?), remaining)
            }
        };
        tokens.push(token);
        rest = remaining;
    }
}

/// Reads a quoted string. A string in backquotes has no escapes.
fn quoted(text: &str, quote: char) -> Result<(String, &str), String> {
    let (mut content, mut chars) = (String::new(), text[1..].char_indices());
    while let Some((at, c)) = chars.next() {
        match c {
            _ if c == quote => return Ok((content, &text[at + 2..])),
            '\\' if quote == '"' => content.push(match chars.next() {
                Some((_, c @ ('"' | '\\' | '\''))) => c,
                Some((_, 'n')) => '\n',
                Some((_, 't')) => '\t',
                other => {
                    return Err(format!("invalid escape sequence \\{}", other.map_or_default(|(_, c)| c)));
                }
            }),
            _ => content.push(c),
        }
    }
    Err("unterminated string".to_owned())
}

fn operand(word: &str, first: char) -> Result<Operand, String> {
    let is_name = |name: &str| name.chars().all(|c| c.is_alphanumeric() || c == '_');
    let read = match first {
        '.' if word == "." => Some(Operand::Dot),
        '.' => is_name(&word[1..]).then(|| Operand::Field(word[1..].to_owned())),
        '$' => is_name(&word[1..]).then(|| Operand::Variable(word[1..].to_owned())),
        '-' | '+' | '0'..='9' => word.parse().ok().map(Operand::Number),
        _ => (!word.is_empty() && is_name(word)).then(|| Operand::Name(word.to_owned())),
    };
    read.ok_or_else(|| format!("unexpected \"{}\"", if word.is_empty() { first.to_string() } else { word.to_owned() }))
}

/// Parses nodes up to the end of a block. Returns the nodes, and the tokens of the `end` or `else` action that closes
/// the block. The token list is empty if the text ends first.
fn nodes(segments: &mut IntoIter<Segment>, level: Level) -> Result<(Vec<Node>, Vec<Token>), String> {
    let mut nodes = Vec::new();
    while let Some(segment) = segments.next() {
        let mut tokens = match segment {
            Segment::Text(text) => {
                nodes.push(Node::Text(text));
                continue;
            }
            Segment::Action(tokens) => tokens,
        };
        match keyword(&tokens) {
            Some("end" | "else") => return Ok((nodes, tokens)),
            Some(word) if let Some(kind) = block_kind(word) => {
                tokens.remove(0);
                nodes.push(block(kind, tokens, segments, level)?);
            }
            _ => nodes.push(Node::Output(whole_pipeline(tokens, level)?)),
        }
    }
    Ok((nodes, Vec::new()))
}

/// Parses the rest of a block. `head` holds the tokens of the block's opening action.
fn block(kind: BlockKind, head: Vec<Token>, segments: &mut IntoIter<Segment>, level: Level) -> Result<Node, String> {
    let level = level.below().map_err(|error| error.to_string())?;
    let pipeline = whole_pipeline(head, level)?;
    let (then, mut end) = nodes(segments, level)?;
    let mut otherwise = Vec::new();
    if keyword(&end) == Some("else") {
        end.remove(0);
        if let Some(next) = keyword(&end).and_then(block_kind) {
            // `{{ else if }}` shares the `{{ end }}` of the enclosing block.
            end.remove(0);
            otherwise.push(block(next, end, segments, level)?);
            return Ok(Node::Block { kind, pipeline, then, otherwise });
        }
        (otherwise, end) = nodes(segments, level)?;
    }
    match keyword(&end) {
        Some("end") if end.len() == 1 => Ok(Node::Block { kind, pipeline, then, otherwise }),
        _ => Err("an {{end}} is missing".to_owned()),
    }
}

fn keyword(tokens: &[Token]) -> Option<&str> {
    match tokens.first() {
        Some(Token::Operand(Operand::Name(name))) => Some(name),
        _ => None,
    }
}

fn block_kind(word: &str) -> Option<BlockKind> {
    match word {
        "if" => Some(BlockKind::If),
        "with" => Some(BlockKind::With),
        "range" => Some(BlockKind::Range),
        _ => None,
    }
}

fn whole_pipeline(tokens: Vec<Token>, level: Level) -> Result<Pipeline, String> {
    let mut tokens = tokens.into_iter().peekable();
    let pipeline = pipeline(&mut tokens, level)?;
    if tokens.next().is_some() { Err("unmatched closing parenthesis".to_owned()) } else { Ok(pipeline) }
}

/// Parses a pipeline up to the end of the action or up to a closing parenthesis. Does not consume the parenthesis.
fn pipeline(tokens: &mut Peekable<IntoIter<Token>>, level: Level) -> Result<Pipeline, String> {
    let (mut pipeline, mut command) = (Pipeline::default(), Vec::new());
    while let Some(token) = tokens.next_if(|token| *token != Token::Sign(')')) {
        match token {
            Token::Operand(operand) => command.push(operand),
            Token::Sign('|') => pipeline.commands.push(std::mem::take(&mut command)),
            Token::Sign('(') => {
                let inner = self::pipeline(tokens, level.below().map_err(|error| error.to_string())?)?;
                tokens.next().ok_or("missing closing parenthesis")?;
                command.push(Operand::Nested(inner));
            }
            // A comma or an assignment must follow a variable.
            Token::Sign(_) => match (&command[..], pipeline.commands.is_empty()) {
                ([Operand::Variable(name)], true) if !name.is_empty() => {
                    pipeline.variables.push(name.clone());
                    command.clear();
                }
                _ => return Err("expected a variable such as $x before the comma or assignment".to_owned()),
            },
        }
    }
    pipeline.commands.push(command);
    if pipeline.commands.iter().any(Vec::is_empty) {
        Err("a function or value is missing in the pipeline".to_owned())
    } else {
        Ok(pipeline)
    }
}
