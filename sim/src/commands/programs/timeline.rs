//! Records the events of a run for the text and HTML reports. The timeline's size is bounded, regardless of what the
//! program does.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;

use super::text::printable;

/// The maximum number of entries in a timeline. When the timeline is full, the oldest entries are discarded, except for
/// important ones (see `Topic::is_major`).
const MAX_ENTRIES: usize = 20_000;
const MAX_SPANS: usize = 4_000;

/// The maximum number of timeline entries per second, counted separately for each topic and each copy of the program.
/// Major topics (`Topic::is_major`) are exempt.
const ENTRIES_PER_SECOND: usize = 20;

/// The maximum length of an entry's text, in characters.
const MAX_CHARACTERS: usize = 300;

/// The number of recent output lines that are kept for each copy, regardless of the rate limit.
const TAIL_LINES: usize = 12;

/// The category of a timeline entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Topic {
    /// A fault begins or ends.
    Fault,
    /// A copy starts or exits.
    Process,
    /// A copy of the tested program acquires, releases or loses a lock or session.
    Lock,
    /// A line of output that matches `--acts`.
    Acts,
    /// A success of `--acts-if`.
    Probe,
    /// Any other line of output.
    Output,
    /// The test changes a service or a key, or a copy's service changes in the catalog.
    Data,
    /// The view of a copy changes.
    View,
    /// A committed change to a key.
    Write,
    /// A request that failed, or whose response was changed by a fault.
    Trouble,
    /// Any other request.
    Request,
}

impl Topic {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Fault => "fault",
            Self::Process => "process",
            Self::Lock => "lock",
            Self::Acts | Self::Probe => "acts",
            Self::Output => "output",
            Self::Data => "data",
            Self::View => "view",
            Self::Write => "write",
            Self::Trouble => "trouble",
            Self::Request => "request",
        }
    }

    /// Returns whether entries of this topic are exempt from the timeline's rate limit and size limit.
    pub(super) const fn is_major(self) -> bool {
        matches!(self, Self::Fault | Self::Process)
    }
}

/// An event in a run's timeline.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub(super) at: Duration,
    /// The affected copy of the program, or `None` if the event affects the cluster or all copies.
    pub(super) copy: Option<usize>,
    pub(super) topic: Topic,
    pub(super) key: Option<Bytes>,
    pub(super) text: String,
    /// The number of similar events that were left out after this one. An event is similar if it has the same program
    /// copy and topic, and occurs within the same second.
    pub(super) omitted: usize,
}

/// An interval on the timeline, during which a copy of the program held a lock or was affected by a fault.
#[derive(Clone, Debug)]
pub(super) struct Span {
    pub(super) copy: Option<usize>,
    /// The kind of span, either [`Topic::Lock`] or [`Topic::Fault`].
    pub(super) topic: Topic,
    pub(super) label: String,
    pub(super) from: Duration,
    /// The end time, or `None` if the span lasted until the end of the run.
    pub(super) to: Option<Duration>,
}

#[derive(Debug, Default)]
pub(super) struct Timeline {
    pub(super) entries: Vec<Entry>,
    pub(super) spans: VecDeque<Span>,
    /// For each copy of the program, the last lines printed by its most recent process.
    pub(super) tails: BTreeMap<usize, VecDeque<String>>,
    /// The counters that rate-limit timeline entries, keyed by program copy and topic. Each value holds the second
    /// being counted and the number of entries in that second.
    rates: BTreeMap<(Option<usize>, Topic), (u64, usize)>,
}

impl Timeline {
    pub(super) fn add(&mut self, at: Duration, copy: Option<usize>, topic: Topic, key: Option<&Bytes>, text: &str) {
        if let Some(copy) = copy.filter(|_| matches!(topic, Topic::Acts | Topic::Output)) {
            let tail = self.tails.entry(copy).or_default();
            tail.push_back(printable(text, MAX_CHARACTERS));
            tail.drain(..tail.len().saturating_sub(TAIL_LINES));
        }
        let rate = self.rates.entry((copy, topic)).or_default();
        *rate = (at.as_secs(), if rate.0 == at.as_secs() { rate.1 + 1 } else { 1 });
        if rate.1 > ENTRIES_PER_SECOND && !topic.is_major() {
            return self.omit(copy, topic, 1);
        }
        if self.entries.len() >= MAX_ENTRIES {
            let cutoff = self.entries[MAX_ENTRIES / 4].at;
            self.entries.retain(|entry| entry.at > cutoff || entry.topic.is_major());
        }
        // Copy the key, so that the entry does not keep the request's whole buffer alive.
        let key = key.map(|key| Bytes::copy_from_slice(key));
        self.entries.push(Entry { at, copy, topic, key, text: printable(text, MAX_CHARACTERS), omitted: 0 });
    }

    /// Counts `count` dropped events. The count is added to the last entry with the same copy and topic.
    pub(super) fn omit(&mut self, copy: Option<usize>, topic: Topic, count: usize) {
        if let Some(last) = self.entries.iter_mut().rfind(|entry| (entry.copy, entry.topic) == (copy, topic)) {
            last.omitted += count;
        }
    }

    pub(super) fn begin_span(&mut self, from: Duration, copy: Option<usize>, topic: Topic, label: String) {
        if self.spans.len() >= MAX_SPANS {
            let oldest = self.spans.iter().position(|span| span.topic == Topic::Lock && span.to.is_some());
            self.spans.remove(oldest.unwrap_or_default());
        }
        self.spans.push_back(Span { copy, topic, label, from, to: None });
    }

    pub(super) fn end_span(&mut self, to: Duration, copy: Option<usize>, label: &str) {
        let is_match = |span: &&mut Span| span.to.is_none() && span.copy == copy && span.label == label;
        if let Some(span) = self.spans.iter_mut().rfind(is_match) {
            span.to = Some(to);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn excess_output_is_counted_but_not_kept() {
        let mut timeline = Timeline::default();
        timeline.add(Duration::ZERO, None, Topic::Fault, None, "a fault");
        for line in 0..100_000 {
            timeline.add(Duration::from_millis(line * 20), Some(0), Topic::Output, None, &line.to_string());
        }
        assert!(timeline.entries.len() <= MAX_ENTRIES);
        assert_eq!(timeline.entries[0].text, "a fault");
        assert_eq!(timeline.entries.last().unwrap().omitted, 50 - ENTRIES_PER_SECOND);
        assert_eq!(timeline.tails[&0].back().unwrap(), "99999");
    }
}
