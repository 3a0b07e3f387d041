//! The rules `unfenced-write` and `never-decreases`. They check the committed changes to user-specified keys.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

use super::facts::Facts;
use super::rule::{Event, Rule, RuleName, Verdict, Writer};
use crate::programs::text::{copy_name, quote};

/// The last write to a key.
#[derive(Debug)]
struct Write {
    /// The program copy that made the write, and when it acquired its lock. `None` if the writer held no lock.
    holder: Option<(usize, Duration)>,
    /// The written value as an integer. Set only if `--never-decreases` covers the key and the value is an integer.
    number: Option<i128>,
}

#[derive(Debug)]
pub(super) struct Writes {
    fenced: Vec<String>,
    never_decreases: Vec<String>,
    last: BTreeMap<Bytes, Write>,
    /// The time at which each copy last released or lost a lock.
    released: Vec<Option<Duration>>,
}

impl Writes {
    pub(super) fn new(copies: usize, fenced: &[String], never_decreases: &[String]) -> Self {
        let (fenced, never_decreases) = (fenced.to_vec(), never_decreases.to_vec());
        Self { fenced, never_decreases, last: BTreeMap::new(), released: vec![None; copies] }
    }

    /// Returns whether writes to `key` are checked. This is the case if the key has a prefix in `fenced`, or is listed
    /// in `never_decreases`.
    pub(super) fn is_watched(fenced: &[String], never_decreases: &[String], key: &[u8]) -> bool {
        has_prefix(fenced, key) || is_listed(never_decreases, key)
    }

    /// Detects a former lock holder (`writer`) that overwrites its successor's write (`previous`). Returns the
    /// successor's copy number in that case, and `None` otherwise.
    ///
    /// A successor is another copy of the program that acquired a lock after `writer` stopped holding one.
    fn displaced(&self, facts: &Facts, writer: Writer, previous: &Write) -> Option<usize> {
        let released = self.released[writer.copy].filter(|_| !facts.is_holder(writer.copy))?;
        previous.holder.filter(|(holder, since)| *holder != writer.copy && *since >= released).map(|(holder, _)| holder)
    }

    fn handle_change(
        &mut self,
        facts: &Facts,
        (key, value): (&Bytes, Option<&Bytes>),
        writer: Option<Writer>,
        notes: &mut BTreeSet<String>,
    ) -> Result<(), Verdict> {
        let counter = value.filter(|_| is_listed(&self.never_decreases, key));
        let number = counter.and_then(|value| std::str::from_utf8(value).ok()?.trim().parse().ok());
        if counter.is_some() && number.is_none() {
            notes.insert(format!("--never-decreases ignored values of {} that are not decimal integers.", quote(key)));
        }
        let holder = writer.and_then(|writer| Some((writer.copy, facts.lock_of(writer.copy)?.1.since)));
        let Some(previous) = self.last.insert(key.clone(), Write { holder, number }) else { return Ok(()) };
        let displaced = writer.and_then(|writer| self.displaced(facts, writer, &previous)).map(copy_name);
        let (copy, shown) = (writer.map(|writer| writer.copy), quote(key));
        let name = copy.map_or_else(|| "a copy".to_owned(), copy_name);
        let is_unfenced = has_prefix(&self.fenced, key) && writer.is_some_and(|writer| !writer.is_conditional);
        let (rule, text) = match (number.zip(previous.number).filter(|(new, old)| new < old), displaced) {
            (Some((new, old)), Some(holder)) => (
                RuleName::UnfencedWrite,
                format!(
                    "{name} had lost its lock, but wrote {new} to {shown} after the new holder, {holder}, had written {old}"
                ),
            ),
            (Some((new, old)), None) => {
                (RuleName::NeverDecreases, format!("{name} decreased {shown} from {old} to {new}"))
            }
            (None, Some(holder)) if is_unfenced => (
                RuleName::UnfencedWrite,
                format!("{name} had lost its lock, but overwrote {shown}, which the new holder, {holder}, had written"),
            ),
            (None, _) => return Ok(()),
        };
        Err(rule.violated(copy, Some(key), text))
    }
}

fn has_prefix(prefixes: &[String], key: &[u8]) -> bool {
    prefixes.iter().any(|prefix| key.starts_with(prefix.as_bytes()))
}

fn is_listed(keys: &[String], key: &[u8]) -> bool {
    keys.iter().any(|listed| listed.as_bytes() == key)
}

impl Rule for Writes {
    fn observe(&mut self, facts: &Facts, event: Event<'_>, notes: &mut BTreeSet<String>) -> Result<(), Verdict> {
        match event {
            Event::Started(copy) => self.released[copy] = None,
            Event::Released { copy, .. } => self.released[copy] = Some(facts.now),
            Event::Changed { key, value, writer } if Self::is_watched(&self.fenced, &self.never_decreases, key) => {
                return self.handle_change(facts, (key, value), writer, notes);
            }
            _ => {}
        }
        Ok(())
    }
}
