//! The committed history of a key, and invariants over it.

use std::fmt;

use bytes::Bytes;
use lictor_core::time::{Duration, Instant};

/// The length, in bytes, to which values are truncated in messages.
const SHOWN_BYTES: usize = 60;

/// A committed write of a key, even one that repeats the current value. The data comes from the simulator's record of
/// the log, not from an agent's response.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Change {
    /// Index of the log entry.
    pub index: u64,
    /// Time of the commit, since the start of the run.
    pub at: Duration,
    /// The new value, or `None` if the key was deleted.
    pub value: Option<Bytes>,
    /// The session that holds the key after the change.
    pub session: Option<String>,
    /// The guest whose request made the change, or `None` if the end of a session caused the change. If several guests
    /// have identical writes in flight, the last sender counts as the writer.
    pub writer: Option<String>,
    /// The keys whose locks the writer held just before the change. If several guests have identical writes in flight,
    /// the list includes the locks of all those guests.
    pub writer_locks: Vec<String>,
}

impl Change {
    /// Returns the value as text, or `None` if the key was deleted or the value is not UTF-8.
    #[must_use]
    pub fn text(&self) -> Option<&str> {
        std::str::from_utf8(self.value.as_ref()?).ok()
    }

    /// Returns the value as a decimal integer, if it is one.
    #[must_use]
    pub fn number(&self) -> Option<i128> {
        self.text()?.trim().parse().ok()
    }

    /// Returns the name of the writer, for messages.
    pub(crate) fn author(&self) -> &str {
        self.writer.as_deref().unwrap_or("the cluster")
    }
}

/// Quotes a key or value, and truncates it if it is long.
pub(crate) fn quote(bytes: &[u8]) -> String {
    let shown = &bytes[..bytes.len().min(SHOWN_BYTES)];
    let quoted = match std::str::from_utf8(bytes) {
        Ok(text) => format!("{:?}", &text[..text.floor_char_boundary(shown.len())]),
        Err(_) => format!("\"{}\"", shown.escape_ascii()),
    };
    if shown.len() < bytes.len() { format!("{quoted}… ({} bytes)", bytes.len()) } else { quoted }
}

/// When an invariant is checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum When {
    EveryChange,
    End,
}

/// A function that checks a key's changes, which are ordered oldest first. The second argument is the end of the fault
/// phase.
type Check = dyn FnMut(&[Change], Instant) -> Result<(), String> + Send;

/// A rule about the history of one key.
pub(crate) struct Invariant {
    pub(super) rule: String,
    pub(super) key: Bytes,
    pub(super) when: When,
    pub(super) check: Box<Check>,
}

impl Invariant {
    /// Creates an invariant on the history of `key`. Violations are reported under the rule name `guest/{name}/{key}`.
    /// Including the key ensures that a shrunk plan still fails on the same key.
    pub(crate) fn new(
        name: &str,
        key: &str,
        when: When,
        check: impl FnMut(&[Change], Instant) -> Result<(), String> + Send + 'static,
    ) -> Self {
        Self { rule: format!("guest/{name}/{key}"), key: key.to_owned().into(), when, check: Box::new(check) }
    }

    /// Returns an invariant that requires the number in `key` to never decrease. If `is_strict` is set, each number
    /// must be greater than the previous one.
    pub(crate) fn monotonic(key: &str, is_strict: bool) -> Self {
        let (name, shown) = (if is_strict { "always-increases" } else { "never-decreases" }, quote(key.as_bytes()));
        Self::new(name, key, When::EveryChange, move |changes, _| {
            let Some((last, earlier)) = changes.split_last() else { return Ok(()) };
            // Skip changes that write no number: deletions, and the end of a session that held the key.
            let (Some(value), Some(writer)) = (&last.value, &last.writer) else { return Ok(()) };
            let Some(new) = last.number() else {
                return Err(format!(
                    "{writer} wrote {} to {shown}, but the test requires that key to hold a decimal integer",
                    quote(value)
                ));
            };
            match earlier.iter().rev().find_map(Change::number) {
                Some(old) if new < old || is_strict && new == old => {
                    Err(format!("{writer} wrote {new} over {old} in {shown}"))
                }
                _ => Ok(()),
            }
        })
    }

    /// Returns an invariant that requires a guest to hold `lock` whenever the guest writes `key`.
    pub(crate) fn needs_lock(key: &str, lock: &str) -> Self {
        let (shown, lock) = (quote(key.as_bytes()), lock.to_owned());
        Self::new("needs-lock", key, When::EveryChange, move |changes, _| match changes.last() {
            Some(last) if last.writer.is_some() && !last.writer_locks.contains(&lock) => {
                Err(format!("{} changed {shown} without holding {lock:?}", last.author()))
            }
            _ => Ok(()),
        })
    }

    /// Returns an invariant that requires some guest to change `key` after the fault phase has ended.
    pub(crate) fn keeps_changing(key: &str) -> Self {
        let shown = quote(key.as_bytes());
        Self::new("keeps-changing", key, When::End, move |changes, healed| {
            let is_recent = |change: &Change| change.writer.is_some() && Instant::ZERO + change.at >= healed;
            match changes.iter().any(is_recent) {
                true => Ok(()),
                false => Err(format!("no guest program changed {shown} after the faults ended at {healed}")),
            }
        })
    }
}

impl fmt::Debug for Invariant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.rule)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(mut invariant: Invariant, values: &[Option<&'static str>]) -> Result<(), String> {
        let change = |(index, value): (usize, &Option<&'static str>)| Change {
            index: index as u64,
            at: Duration::from_secs(index as u64),
            value: value.map(Bytes::from),
            session: None,
            writer: Some("w-1".to_owned()),
            writer_locks: vec!["held".to_owned()],
        };
        let changes: Vec<Change> = values.iter().enumerate().map(change).collect();
        (invariant.check)(&changes, Instant::from_millis(1_000))
    }

    #[test]
    fn numbers_are_compared_across_deletions() {
        let weak = |values| check(Invariant::monotonic("k", false), values);
        assert_eq!(weak(&[Some("9"), Some("10")]), Ok(()));
        assert_eq!(weak(&[Some("9"), Some("9")]), Ok(()));
        assert_eq!(weak(&[Some("9"), None]), Ok(()));
        assert_eq!(weak(&[Some("9"), None, Some("3")]), Err("w-1 wrote 3 over 9 in \"k\"".to_owned()));
        assert!(weak(&[Some("nine")]).unwrap_err().contains("to hold a decimal integer"));
        assert!(check(Invariant::monotonic("k", true), &[Some("9"), Some("9")]).is_err());
    }

    #[test]
    fn writer_needs_the_named_lock() {
        assert_eq!(check(Invariant::needs_lock("k", "held"), &[Some("1")]), Ok(()));
        assert!(check(Invariant::needs_lock("k", "other"), &[None]).unwrap_err().contains("without holding"));
    }

    #[test]
    fn progress_counts_only_after_the_faults() {
        assert!(check(Invariant::keeps_changing("k"), &[Some("1")]).is_err());
        assert_eq!(check(Invariant::keeps_changing("k"), &[Some("1"), Some("2")]), Ok(()));
    }

    #[test]
    fn long_and_binary_values_are_readable() {
        assert_eq!(quote(b"\xff\x01"), r#""\xff\x01""#);
        assert_eq!(quote(format!("a{}", "é".repeat(40)).as_bytes()), format!("\"a{}\"… (81 bytes)", "é".repeat(29)));
    }
}
