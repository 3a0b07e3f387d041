//! Regular expressions in Go's syntax: a generator, and a backtracking matcher for the generated trees.
//!
//! The generator omits three constructs on which correct engines may disagree:
//!
//! - a repetition of something that can be empty;
//! - an alternation whose branches all begin with the same repetition;
//! - a `\B` without a character after it.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use lictor_core::rng::Rng;

use crate::world::kernel::rng::RngExt as _;

/// The characters used in patterns and in subjects (the strings to match). The list has no slashes. It also has no
/// quotes, because filters cannot escape them.
const ALPHABET: [char; 32] = [
    'a', 'a', 'a', 'b', 'b', 'A', 'B', 'f', 'z', '0', '7', '9', '_', '-', ' ', '\t', '\n', '\r', '\x07', '\x0b',
    '\x0c', '.', '*', '{', ']', '^', '\\', 'é', 'É', 'λ', '٣', '😀',
];

/// The maximum nesting depth of groups.
const MAX_DEPTH: usize = 2;

/// The name of a character class, and its membership test.
type Named = (&'static str, fn(char) -> bool);

const PERL: [Named; 3] =
    [("d", |c| c.is_ascii_digit()), ("s", |c| matches!(c, '\t' | '\n' | '\x0c' | '\r' | ' ')), ("w", is_word)];

const POSIX: [Named; 14] = [
    ("alnum", |c| c.is_ascii_alphanumeric()),
    ("alpha", |c| c.is_ascii_alphabetic()),
    ("ascii", |c| c.is_ascii()),
    ("blank", |c| matches!(c, ' ' | '\t')),
    ("cntrl", |c| c.is_ascii_control()),
    ("digit", |c| c.is_ascii_digit()),
    ("graph", |c| c.is_ascii_graphic()),
    ("lower", |c| c.is_ascii_lowercase()),
    ("print", |c| matches!(c, ' '..='~')),
    ("punct", |c| c.is_ascii_punctuation()),
    ("space", |c| matches!(c, '\t'..='\r' | ' ')),
    ("upper", |c| c.is_ascii_uppercase()),
    ("word", is_word),
    ("xdigit", |c| c.is_ascii_hexdigit()),
];

/// Unicode character classes, each with a predicate. The predicates are approximations, but are exact for the
/// characters that this workload generates.
const UNICODE: [Named; 4] = [
    ("L", char::is_alphabetic),
    ("N", char::is_numeric),
    ("Lu", char::is_uppercase),
    ("Greek", |c| matches!(c, 'λ' | 'Λ')),
];

const fn is_word(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

/// A part of a character class.
#[derive(Clone, Debug)]
enum Member {
    Range(u32, u32),
    Named { contains: fn(char) -> bool, negated: bool },
}

/// A set of characters.
#[derive(Clone, Debug)]
struct Class {
    members: Vec<Member>,
    negated: bool,
    ignores_case: bool,
}

impl Class {
    fn contains(&self, c: char) -> bool {
        let mut forms = vec![c];
        if self.ignores_case {
            forms.extend(c.to_lowercase().chain(c.to_uppercase()));
            // The long s and the Kelvin sign also case-fold to ASCII letters.
            forms.extend(
                [('s', 'ſ'), ('k', '\u{212a}')].iter().filter(|it| c.eq_ignore_ascii_case(&it.0)).map(|it| it.1),
            );
        }
        let has = |member: &Member| match *member {
            Member::Range(low, high) => forms.iter().any(|c| (low..=high).contains(&u32::from(*c))),
            Member::Named { contains, negated } => forms.iter().copied().any(contains) != negated,
        };
        self.members.iter().any(has) != self.negated
    }
}

#[derive(Clone, Debug)]
enum Node {
    Char(Class),
    /// A condition on the characters before and after a position.
    Assert(fn(Option<char>, Option<char>) -> bool),
    Sequence(Vec<Node>),
    Either(Vec<Node>),
    Capture(usize, Box<Node>),
    Repeat {
        body: Box<Node>,
        min_count: u64,
        max_count: u64,
        is_lazy: bool,
    },
}

/// The matcher's state: its position in the input text, and the range that each capture group has matched so far.
type State = (usize, Vec<Option<(usize, usize)>>);

impl Node {
    /// Matches this node against `subject`, starting in the state `from`. Returns all possible end states, in order of
    /// preference.
    fn ends(&self, subject: &[char], from: &State) -> Vec<State> {
        let at = from.0;
        let mut ends = match self {
            Self::Char(class) if subject.get(at).is_some_and(|c| class.contains(*c)) => vec![(at + 1, from.1.clone())],
            Self::Assert(holds) if holds(subject[..at].last().copied(), subject.get(at).copied()) => vec![from.clone()],
            Self::Char(_) | Self::Assert(_) => Vec::new(),
            Self::Sequence(items) => items.iter().fold(vec![from.clone()], |states, item| {
                states.iter().flat_map(|state| item.ends(subject, state)).collect()
            }),
            Self::Either(branches) => branches.iter().flat_map(|branch| branch.ends(subject, from)).collect(),
            Self::Capture(group, body) => {
                let mut ends = body.ends(subject, from);
                ends.iter_mut().for_each(|(end, groups)| groups[*group] = Some((at, *end)));
                ends
            }
            Self::Repeat { body, min_count, max_count, is_lazy } => {
                let mut ends = Vec::new();
                if *max_count > 0 {
                    let rest = Self::Repeat {
                        body: body.clone(),
                        min_count: min_count.saturating_sub(1),
                        max_count: max_count - 1,
                        is_lazy: *is_lazy,
                    };
                    ends.extend(body.ends(subject, from).iter().flat_map(|state| rest.ends(subject, state)));
                }
                if *min_count == 0 {
                    ends.insert(if *is_lazy { 0 } else { ends.len() }, from.clone());
                }
                ends
            }
        };
        // The rest of the match depends only on the position, so keep only the preferred state for each position.
        let mut seen = BTreeSet::new();
        ends.retain(|(end, _)| seen.insert(*end));
        ends
    }

    fn can_be_empty(&self) -> bool {
        match self {
            Self::Char(_) => false,
            Self::Assert(_) => true,
            Self::Sequence(items) => items.iter().all(Self::can_be_empty),
            Self::Either(branches) => branches.iter().any(Self::can_be_empty),
            Self::Capture(_, body) => body.can_be_empty(),
            Self::Repeat { min_count, .. } => *min_count == 0,
        }
    }

    /// Appends random characters to `text`. They are chosen to match, or nearly match, this part of the regular
    /// expression.
    fn sample(&self, rng: &mut Rng, text: &mut Vec<char>) {
        match self {
            Self::Char(class) => {
                let relaxed = Class { ignores_case: class.ignores_case || rng.one_in(6), ..class.clone() };
                let fitting: Vec<char> = ALPHABET.into_iter().filter(|c| relaxed.contains(*c)).collect();
                text.push(if fitting.is_empty() { *rng.pick(&ALPHABET) } else { *rng.pick(&fitting) });
            }
            Self::Assert(_) => text.extend(rng.one_in(4).then_some('\n')),
            Self::Sequence(items) => items.iter().for_each(|item| item.sample(rng, text)),
            Self::Either(branches) => rng.pick(branches).sample(rng, text),
            Self::Capture(_, body) => body.sample(rng, text),
            Self::Repeat { body, min_count, max_count, .. } => {
                let count = rng.between(min_count.saturating_sub(1), (*max_count).min(min_count + 1) + 1);
                (0..count).for_each(|_| body.sample(rng, text));
            }
        }
    }
}

/// A regular expression as text and as a tree.
#[derive(Clone, Debug)]
pub(super) struct Pattern {
    pub(super) text: String,
    tree: Node,
    /// The number of capture groups.
    pub(super) groups: usize,
}

impl Pattern {
    pub(super) fn draw(rng: &mut Rng) -> Self {
        let mut writer = Writer { rng, text: String::new(), groups: 0, has_unicode: false };
        let tree = writer.either(Flags::default(), 0);
        Self { text: writer.text, tree, groups: writer.groups }
    }

    /// Returns an anchored pattern: the subject must start with `prefix`, followed by a match of this pattern. If
    /// `is_whole` is true, the match must also reach the end of the subject. `prefix` must not contain special
    /// characters.
    pub(super) fn anchored(self, prefix: &str, is_whole: bool) -> Self {
        let mut items = vec![Node::Assert(|before, _| before.is_none())];
        items.extend(prefix.chars().map(|c| literal(c, Flags::default())));
        items.push(self.tree);
        items.extend(is_whole.then_some(Node::Assert(|_, after| after.is_none())));
        let text = format!("^{prefix}(?:{}){}", self.text, if is_whole { "$" } else { "" });
        Self { text, tree: Node::Sequence(items), groups: self.groups }
    }

    /// Generates an input string that this pattern is likely to match.
    pub(super) fn subject(&self, rng: &mut Rng) -> String {
        let mut text = Vec::new();
        self.tree.sample(rng, &mut text);
        for _ in 0..*rng.pick(&[0, 0, 1, 1, 2]) {
            let at = rng.below(text.len() as u64 + 1) as usize;
            text.insert(at, *rng.pick(&ALPHABET));
            if at + 1 < text.len() && rng.one_in(2) {
                text.remove(at + 1);
            }
        }
        text.into_iter().take(9).collect()
    }

    /// Returns the leftmost match and its groups, or `None` if there is no match. A group that did not participate is
    /// empty.
    pub(super) fn find(&self, subject: &str) -> Option<Vec<String>> {
        let subject: Vec<char> = subject.chars().collect();
        (0..=subject.len()).find_map(|start| {
            let (end, mut groups) =
                self.tree.ends(&subject, &(start, vec![None; self.groups + 1])).into_iter().next()?;
            groups[0] = Some((start, end));
            Some(
                groups
                    .into_iter()
                    .map(Option::unwrap_or_default)
                    .map(|(from, to)| subject[from..to].iter().collect())
                    .collect(),
            )
        })
    }
}

/// The flags `i`, `m`, `s` and `U`.
type Flags = [bool; 4];
const FLAG_NAMES: [char; 4] = ['i', 'm', 's', 'U'];
const IGNORE_CASE: usize = 0;
const MULTI_LINE: usize = 1;
const DOT_ALL: usize = 2;
const LAZY: usize = 3;

fn class_of(members: Vec<Member>, negated: bool, flags: Flags) -> Node {
    Node::Char(Class { members, negated, ignores_case: flags[IGNORE_CASE] })
}

fn literal(c: char, flags: Flags) -> Node {
    class_of(vec![Member::Range(c.into(), c.into())], false, flags)
}

/// A generator that builds the text and the tree of a pattern together.
struct Writer<'r> {
    rng: &'r mut Rng,
    text: String,
    groups: usize,
    /// Whether the pattern already has a Unicode class. A second such class could make the pattern exceed the size
    /// limit.
    has_unicode: bool,
}

impl Writer<'_> {
    fn either(&mut self, mut flags: Flags, depth: usize) -> Node {
        let count = *self.rng.pick(&[1, 1, 2, 3]);
        let plain = self.rng.below(count);
        let mut branches = Vec::new();
        for branch in 0..count {
            self.text += if branch > 0 { "|" } else { "" };
            let items = (0..self.rng.between(1, 3)).map(|_| self.item(&mut flags, depth, count > 1 && branch == plain));
            branches.push(Node::Sequence(items.collect()));
        }
        Node::Either(branches)
    }

    /// Appends one random element to the regular expression, and returns its syntax node. If `is_plain` is true,
    /// generates no groups and no repetition operators.
    fn item(&mut self, flags: &mut Flags, depth: usize, is_plain: bool) -> Node {
        let body = match self.rng.below(16) {
            0 => {
                // These flags apply until the end of the group, including later branches.
                self.change_flags(flags, ')');
                self.atom(*flags, depth)
            }
            1 | 2 => return self.assertion(*flags, depth),
            3 => {
                let quoted = *self.rng.pick(&["a.", "*{", "a{7}", "", "\\a"]);
                let braces = *self.rng.pick(&["a{,7}", "a{07}", "{a}", "a{7,a}", "a{7a"]);
                let (text, written) =
                    if self.rng.one_in(2) { (quoted, format!("\\Q{quoted}\\E")) } else { (braces, braces.into()) };
                self.text += &written;
                return Node::Sequence(text.chars().map(|c| literal(c, *flags)).collect());
            }
            4..8 if !is_plain && depth < MAX_DEPTH => self.group(*flags, depth + 1),
            _ => self.atom(*flags, depth),
        };
        if is_plain || body.can_be_empty() || self.rng.one_in(2) { body } else { self.repeat(body, *flags) }
    }

    fn change_flags(&mut self, flags: &mut Flags, end: char) {
        let (mut on, mut off) = (String::new(), String::new());
        for (flag, name) in flags.iter_mut().zip(FLAG_NAMES) {
            match self.rng.below(6) {
                0 | 1 => (*flag, on) = (true, format!("{on}{name}")),
                2 => (*flag, off) = (false, format!("{off}{name}")),
                _ => {}
            }
        }
        let _ = write!(self.text, "(?{on}{}{off}{end}", if off.is_empty() { "" } else { "-" });
    }

    fn assertion(&mut self, flags: Flags, depth: usize) -> Node {
        let written = *self.rng.pick(&["^", "$", "^", "$", "\\A", "\\z", "\\b", "\\B"]);
        self.text += written;
        match (written, flags[MULTI_LINE]) {
            ("^", true) => Node::Assert(|before, _| before.is_none_or(|c| c == '\n')),
            ("$", true) => Node::Assert(|_, after| after.is_none_or(|c| c == '\n')),
            ("^" | "\\A", _) => Node::Assert(|before, _| before.is_none()),
            ("$" | "\\z", _) => Node::Assert(|_, after| after.is_none()),
            ("\\b", _) => Node::Assert(|before, after| before.is_some_and(is_word) != after.is_some_and(is_word)),
            _ => Node::Sequence(vec![
                Node::Assert(|before, after| before.is_some_and(is_word) == after.is_some_and(is_word)),
                self.atom(flags, depth),
            ]),
        }
    }

    fn group(&mut self, mut flags: Flags, depth: usize) -> Node {
        let captures = !self.rng.one_in(3);
        self.groups += usize::from(captures);
        let number = self.groups;
        match self.rng.below(4) {
            _ if !captures => self.change_flags(&mut flags, ':'),
            0 => self.text += &format!("(?P<g_{number}>"),
            1 => self.text += &format!("(?<{number}>"),
            _ => self.text.push('('),
        }
        let body = self.either(flags, depth);
        self.text.push(')');
        if captures { Node::Capture(number, Box::new(body)) } else { body }
    }

    fn repeat(&mut self, body: Node, flags: Flags) -> Node {
        if self.rng.one_in(8) {
            // These empty items must be skipped: a repetition operator applies to the last item that consumes text.
            self.text += *self.rng.pick(&["(?)", "\\Q\\E", if flags[DOT_ALL] { "(?s)" } else { "(?-s)" }]);
        }
        let (low, high) = (self.rng.below(3), self.rng.between(2, 3));
        let (written, min_count, max_count) = match self.rng.below(6) {
            0 => ("*".to_owned(), 0, u64::MAX),
            1 => ("+".to_owned(), 1, u64::MAX),
            2 => ("?".to_owned(), 0, 1),
            3 => (format!("{{{low}}}"), low, low),
            4 => (format!("{{{low},}}"), low, u64::MAX),
            _ => (format!("{{{low},{high}}}"), low, high),
        };
        let is_marked = self.rng.one_in(3);
        self.text += &written;
        self.text.extend(is_marked.then_some('?'));
        Node::Repeat { body: Box::new(body), min_count, max_count, is_lazy: is_marked != flags[LAZY] }
    }

    /// Writes an item that matches a single character.
    fn atom(&mut self, flags: Flags, depth: usize) -> Node {
        match self.rng.below(20) {
            0 | 1 => {
                self.text.push('.');
                class_of(if flags[DOT_ALL] { Vec::new() } else { vec![Member::Range(10, 10)] }, true, flags)
            }
            2..5 => class_of(vec![self.named(depth)], false, flags),
            5..9 => self.bracketed(flags, depth),
            9 if self.rng.one_in(4) => {
                // A valid string never contains a surrogate.
                let (written, negated) =
                    *self.rng.pick(&[("\\x{D800}", false), ("[\\x{D800}-\\x{DFFF}]", false), ("[^\\x{DC00}]", true)]);
                self.text += written;
                class_of(Vec::new(), negated, flags)
            }
            _ => {
                let c = *self.rng.pick(&ALPHABET);
                if self.rng.one_in(12) {
                    let _ = write!(self.text, "\\Q{c}\\E");
                } else {
                    self.char(c.into());
                }
                literal(c, flags)
            }
        }
    }

    /// Writes a Perl class or a Unicode class.
    fn named(&mut self, depth: usize) -> Member {
        let negated = self.rng.one_in(3);
        if self.has_unicode || depth == MAX_DEPTH || !self.rng.one_in(5) {
            let (name, contains) = *self.rng.pick(&PERL);
            let _ = write!(self.text, "\\{}", if negated { name.to_uppercase() } else { name.to_owned() });
            return Member::Named { contains, negated };
        }
        self.has_unicode = true;
        let ((name, contains), has_caret) = (*self.rng.pick(&UNICODE), self.rng.one_in(3));
        self.text += if negated == has_caret { "\\p" } else { "\\P" };
        let _ = match has_caret {
            true => write!(self.text, "{{^{name}}}"),
            false if name.len() == 1 && self.rng.one_in(2) => write!(self.text, "{name}"),
            false => write!(self.text, "{{{name}}}"),
        };
        Member::Named { contains, negated }
    }

    fn bracketed(&mut self, flags: Flags, depth: usize) -> Node {
        let (negated, mut members) = (self.rng.one_in(3), Vec::new());
        self.text += if negated { "[^" } else { "[" };
        // A bracket at the start and a hyphen at the end need no escape.
        if self.rng.one_in(8) {
            self.text.push(']');
            members.push(Member::Range(']'.into(), ']'.into()));
        }
        for _ in 0..self.rng.between(1, 3) {
            let (one, other) = (u32::from(*self.rng.pick(&ALPHABET)), u32::from(*self.rng.pick(&ALPHABET)));
            let other = if self.rng.one_in(12) { 0xD900 } else { other };
            members.push(match self.rng.below(5) {
                0 => self.named(depth),
                1 => {
                    let ((name, contains), negated) = (*self.rng.pick(&POSIX), self.rng.one_in(4));
                    let _ = write!(self.text, "[:{}{name}:]", if negated { "^" } else { "" });
                    Member::Named { contains, negated }
                }
                2 => {
                    self.char(one);
                    Member::Range(one, one)
                }
                _ => {
                    self.char(one.min(other));
                    self.text.push('-');
                    self.char(one.max(other));
                    Member::Range(one.min(other), one.max(other))
                }
            });
        }
        if self.rng.one_in(8) {
            self.text.push('-');
            members.push(Member::Range('-'.into(), '-'.into()));
        }
        self.text.push(']');
        class_of(members, negated, flags)
    }

    /// Writes a code point in a form that is valid inside and outside brackets.
    fn char(&mut self, code: u32) {
        let control =
            [(7, 'a'), (9, 't'), (10, 'n'), (11, 'v'), (12, 'f'), (13, 'r')].into_iter().find(|it| it.0 == code);
        let _ = match (self.rng.below(8), char::from_u32(code), control) {
            (0, ..) | (_, None, _) => write!(self.text, "\\x{{{code:X}}}"),
            (1, ..) if code < 0x100 => write!(self.text, "\\x{code:02x}"),
            (2, ..) if code < 0x200 => write!(self.text, "\\{code:03o}"),
            (3..7, _, Some((_, letter))) => write!(self.text, "\\{letter}"),
            (_, Some(c), _) if c.is_ascii_punctuation() => write!(self.text, "\\{c}"),
            (_, Some(c), _) => write!(self.text, "{c}"),
        };
    }
}
