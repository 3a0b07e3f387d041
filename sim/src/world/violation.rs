//! Typed violations: the rule that was broken, the objects involved, and a description.
//!
//! Shrinking compares [rules](Violation::rule), and the failure summary selects events by [subject](Subject). Neither
//! reads the description, so you can reword a message without changing their behavior.
//!
//! Checkers and workloads return `Result<(), String>`. A [`Violation`] converts to a `String` and back without loss.
//! The string holds the description, followed by a line of JSON with the other fields. Callers may add text around that
//! string. If a string has no JSON line, the checker's name is used as the violation's rule.
//!
//! ```
//! use lictor_sim::violation::{Subject, Violation};
//! use lictor_sim::{CheckOutcome, require};
//!
//! fn check_counter(before: u64, after: u64) -> CheckOutcome {
//!     require!(after >= before, "counter/monotonic", [Subject::key("counter")], "{before} became {after}");
//!     Ok(())
//! }
//!
//! let violation = Violation::decode(&check_counter(7, 5).unwrap_err(), "MyChecker");
//! assert_eq!((violation.rule.as_str(), violation.text.as_str()), ("counter/monotonic", "7 became 5"));
//! assert_eq!(Violation::decode("it broke", "MyChecker").rule, "MyChecker");
//! ```

use std::fmt;

use lictor_core::id::{CallId, Index, Term};
use lictor_core::time::Instant;
use serde::{Deserialize, Serialize};

/// The prefix of the JSON line in a violation's string encoding. That line holds the typed fields.
const MARKER: &str = "\n#violation ";

/// A broken guarantee.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Violation {
    /// Stable name of the rule, such as `raft/one-vote-per-term`.
    pub rule: String,
    /// The objects involved, most important first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub subjects: Vec<Subject>,
    /// Extra timestamped lines to show among the events in the failure summary.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lines: Vec<(Instant, String)>,
    /// Human-readable description. The first line is the headline.
    #[serde(skip)]
    pub text: String,
}

/// An object involved in a violation. Subjects determine which events the failure summary shows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Subject {
    /// A datacenter, numbered from 0. The summary omits events from other datacenters.
    Datacenter(usize),
    /// A host, numbered from 0. The failure summary focuses on the first two hosts that a violation lists. It searches
    /// their events for the violation's other subjects, such as keys or log entries.
    Host(usize),
    /// A raft server. A server's number differs from its host's number if the host has been replaced. Reports convert
    /// this subject to `Host`.
    Server(usize),
    /// A raft term. The summary shows the term's candidates, votes and leader.
    Term(Term),
    /// A log entry. The summary shows which hosts committed, stored and truncated the entry.
    Entry(Index),
    /// A log entry applied by the first host that the violation lists. The failure summary shows when that host
    /// committed the entry.
    Applied(Index),
    /// A log entry that should not exist. The summary shows when the entry was first appended and committed.
    Duplicate(Index),
    /// A host's disk. This refers to the first host in the violation's list of subjects. The failure summary shows the
    /// most recent writes to that disk.
    Disk,
    /// Marks the violation as involving snapshots. For the first two hosts that the violation names, the summary shows
    /// the latest snapshots that they took, sent or installed.
    Snapshot,
    /// A session ID. The summary shows the session's creation, last renewal and end.
    Session(String),
    /// A token's secret or accessor ID. The summary shows the first and last calls that mention the token.
    Token(String),
    /// A key. The summary shows the first and last calls that mention the key.
    Key(String),
    /// The name or ID of any other object, such as a node or a service. The summary shows the first and last calls that
    /// mention the object.
    Name(String),
    /// A client call. The failure summary shows the call's response. For an unanswered call, the summary shows the
    /// request instead.
    Call(CallId),
    /// A value that a key-value client wrote, identified by its operation number. The failure summary shows the write's
    /// call and all messages that carry the value.
    Write(u64),
    /// A source location. Panics at different locations count as different failures.
    Code(String),
}

impl Subject {
    /// Creates a `Subject::Key` from the key's bytes, using a lossy UTF-8 conversion.
    pub fn key(key: impl AsRef<[u8]>) -> Self {
        Self::Key(String::from_utf8_lossy(key.as_ref()).into_owned())
    }

    /// Returns the subject for a session.
    pub fn session(id: impl fmt::Display) -> Self {
        Self::Session(id.to_string())
    }

    /// Returns the subject for a token.
    pub fn token(id: impl fmt::Display) -> Self {
        Self::Token(id.to_string())
    }

    /// Creates a `Subject::Name`, for an object that has no variant of its own, such as a node or a service.
    pub fn name(name: impl fmt::Display) -> Self {
        Self::Name(name.to_string())
    }
}

impl Violation {
    /// Creates a violation of `rule` without subjects.
    pub fn new(rule: impl Into<String>, text: impl Into<String>) -> Self {
        Self { rule: rule.into(), subjects: Vec::new(), lines: Vec::new(), text: text.into() }
    }

    /// Adds subjects, skipping duplicates.
    #[must_use]
    pub fn about(mut self, subjects: impl IntoIterator<Item = Subject>) -> Self {
        for subject in subjects {
            if !self.subjects.contains(&subject) {
                self.subjects.push(subject);
            }
        }
        self
    }

    /// Adds a line to the failure summary at time `at`. The line is shown verbatim, so it can contain real keys and
    /// values.
    #[must_use]
    pub fn with_line(mut self, at: Instant, line: impl Into<String>) -> Self {
        self.lines.push((at, line.into()));
        self
    }

    /// Decodes a violation from a checker's error string. A plain string gets `default_rule` and no subjects.
    ///
    /// If `error` contains several nested violations, the innermost violation supplies the rule. The subjects and lines
    /// of all violations are merged. To add subjects to another error, wrap that error in a violation with an empty
    /// rule.
    #[must_use]
    pub fn decode(error: &str, default_rule: &str) -> Self {
        let (mut text, mut rest, mut found) = (String::new(), error, None::<Self>);
        while let Some((before, after)) = rest.split_once(MARKER) {
            text += before;
            let mut values = serde_json::Deserializer::from_str(after).into_iter::<Self>();
            let Some(Ok(next)) = values.next() else {
                text += MARKER;
                rest = after;
                continue;
            };
            rest = &after[values.byte_offset()..];
            found = Some(match found {
                None => next,
                Some(mut first) => {
                    first.lines.extend(next.lines);
                    first.about(next.subjects)
                }
            });
        }
        let mut violation = found.unwrap_or_else(|| Self::new("", ""));
        if violation.rule.is_empty() {
            default_rule.clone_into(&mut violation.rule);
        }
        Self { text: text + rest, ..violation }
    }

    /// Returns the hosts among the subjects, in order.
    pub fn hosts(&self) -> impl Iterator<Item = usize> {
        self.subjects.iter().filter_map(|subject| if let Subject::Host(host) = subject { Some(*host) } else { None })
    }

    /// Returns the first datacenter among the subjects.
    #[must_use]
    pub fn datacenter(&self) -> Option<usize> {
        self.subjects.iter().find_map(|subject| if let Subject::Datacenter(n) = subject { Some(*n) } else { None })
    }

    /// Returns whether two violations count as the same failure. They must break the same rule. If they are panics,
    /// they must also come from the same source location.
    #[must_use]
    pub fn is_alike(&self, other: &Self) -> bool {
        let is_code = |subject: &&Subject| matches!(subject, Subject::Code(_));
        self.rule == other.rule && self.subjects.iter().find(is_code) == other.subjects.iter().find(is_code)
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl std::error::Error for Violation {}

/// Encodes a violation as a checker's error string. [`Violation::decode`] is the inverse.
impl From<Violation> for String {
    fn from(violation: Violation) -> Self {
        let fields = serde_json::to_string(&violation).expect("a violation should serialize to JSON");
        format!("{}{MARKER}{fields}", violation.text)
    }
}

/// Builds a checker's error string from a rule name, a list of [subjects](crate::violation::Subject) and a format
/// string.
///
/// The variants of `Subject` are in scope inside the list.
#[macro_export]
macro_rules! violation {
    ($rule:expr, [$($subject:expr),* $(,)?], $($text:tt)+) => {
        ::std::string::String::from($crate::violation::Violation::new($rule, ::std::format!($($text)+)).about({
            #[allow(unused_imports)]
            use $crate::violation::Subject::{self, *};
            [$($subject),*]
        }))
    };
}

/// Returns a [`violation!`](macro@crate::violation) from the enclosing function unless the condition holds.
///
/// If the rule is a literal or a named `&str`, the check is counted in [`Stats::rules`](crate::stats::Stats::rules).
#[macro_export]
macro_rules! require {
    ($holds:expr, $rule:tt, $($violation:tt)+) => {{
        #[allow(unused_imports)]
        use $crate::tally::Uncounted as _;
        let exemptions = $crate::tally::exemptions();
        let is_broken = !$holds;
        // A condition that holds because of an exemption does not count as a check.
        if $crate::tally::exemptions() == exemptions {
            $crate::tally::Rule(&$rule).count();
        }
        if is_broken {
            return Err($crate::violation!($rule, $($violation)+));
        }
    }};
    ($holds:expr, $($violation:tt)+) => {
        if !$holds {
            return Err($crate::violation!($($violation)+));
        }
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn string_form_keeps_every_field() {
        let violation = Violation::new("lock/fenced", "two holders\n  of one lock")
            .about([Subject::Host(2), Subject::key(format!("a{MARKER}\"b")), Subject::Term(Term(4)), Subject::Disk])
            .with_line(Instant::from_millis(7), "worker 1 writes \"5\"");
        assert_eq!(Violation::decode(&String::from(violation.clone()), "other"), violation);
    }

    #[test]
    fn callers_may_add_text_and_subjects() {
        let inner = violation!("inner", [Host(1)], "n2 is behind");
        let outer = violation!("outer", [Host(1), Datacenter(2)], "dc3: {inner}, after 5 s");
        let expected = Violation::new("inner", "dc3: n2 is behind, after 5 s");
        assert_eq!(Violation::decode(&outer, ""), expected.about([Subject::Host(1), Subject::Datacenter(2)]));
    }

    #[test]
    fn plain_string_gets_the_default_rule() {
        for text in ["lost".to_owned(), format!("lost{MARKER}not JSON")] {
            assert_eq!(Violation::decode(&text, "Mine"), Violation::new("Mine", text));
        }
        let wrapped = violation!("", [Host(0)], "lost");
        assert_eq!(Violation::decode(&wrapped, "Mine"), Violation::new("Mine", "lost").about([Subject::Host(0)]));
    }
}
