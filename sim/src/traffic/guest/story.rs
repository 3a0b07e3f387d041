//! Records the guests' actions and faults, and selects the lines that explain a violation.

use std::collections::BTreeSet;

use bytes::Bytes;
use lictor_core::time::Instant;

use crate::world::kernel::World;
use crate::world::violation::Violation;

/// Maximum number of lines shown in the report of a panic.
const LINES_BEFORE_PANIC: usize = 10;

/// The kind of a line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Topic {
    /// A guest acquired or released a key.
    Lock,
    /// A guest lost a key because its session ended.
    Loss,
    /// A guest received the value of this key.
    Read(Bytes),
    /// A guest changed this key.
    Write(Bytes),
    /// An event in a guest's process: a resume, a reconnect, a restart, an exit or a log line.
    Process,
}

#[derive(Debug)]
struct Line {
    at: Instant,
    guest: usize,
    topic: Topic,
    text: String,
}

/// All lines of a run, oldest first.
#[derive(Debug, Default)]
pub(super) struct Story {
    lines: Vec<Line>,
}

impl Story {
    /// Adds a line about an event at time `at`, and copies it to the event log.
    pub(super) fn add(&mut self, world: &mut World, at: Instant, guest: usize, topic: Topic, text: String) {
        world.log_line(&text);
        self.lines.push(Line { at, guest, topic, text });
    }

    /// Returns the last lines about `guest`, oldest first. If `guest` is `None`, returns the last lines about all
    /// guests.
    pub(super) fn last_lines(&self, guest: Option<usize>) -> Vec<(Instant, String)> {
        let lines = self.lines.iter().rev().filter(|line| guest.is_none_or(|guest| line.guest == guest));
        let mut last: Vec<_> = lines.take(LINES_BEFORE_PANIC).map(|line| (line.at, line.text.clone())).collect();
        last.reverse();
        last
    }

    /// Adds explanatory lines to `violation`. The lines show what the guest `suspect` did to `key`. Pass `None` for
    /// `suspect` or `key` if it is unknown.
    pub(super) fn explain(&self, violation: Violation, suspect: Option<usize>, key: Option<&Bytes>) -> Violation {
        let places = |is_wanted: &dyn Fn(&Line) -> bool| -> Vec<usize> {
            (0..self.lines.len()).filter(|place| is_wanted(&self.lines[*place])).collect()
        };
        let last = |count: usize, places: Vec<usize>| places.into_iter().rev().take(count);
        let is_suspect = |line: &Line| suspect.is_none_or(|suspect| line.guest == suspect);
        let is_key = |other: &Bytes| key.is_none_or(|key| key == other);
        let writes = places(&|line| matches!(&line.topic, Topic::Write(other) if is_key(other)));
        let locks = places(&|line| line.topic == Topic::Lock);
        let mut chosen = BTreeSet::new();
        chosen.extend(last(2, places(&|line| is_suspect(line) && line.topic == Topic::Process)));
        chosen.extend(last(1, places(&|line| is_suspect(line) && line.topic == Topic::Lock)));
        let read = places(&|line| is_suspect(line) && matches!(&line.topic, Topic::Read(other) if is_key(other))).pop();
        let loss = places(&|line| is_suspect(line) && line.topic == Topic::Loss).pop();
        // The first reactions of other guests show how they took over.
        for start in [read, loss].into_iter().flatten() {
            chosen.insert(start);
            let is_reaction = |place: &&usize| **place > start && Some(self.lines[**place].guest) != suspect;
            chosen.extend([&writes, &locks].into_iter().filter_map(|places| places.iter().find(is_reaction)));
        }
        chosen.extend(last(2, writes).chain(last(1, locks)));
        let lines = chosen.into_iter().map(|place| &self.lines[place]);
        lines.fold(violation, |violation, line| violation.with_line(line.at, &line.text))
    }
}
