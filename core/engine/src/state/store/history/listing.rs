//! Lists the versions of many keys, newest first, by merging the timelines of their subtrees.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::key_log::KeyLog;
use super::log_tree::{Node, Timeline};
use crate::api::history::{Cursor, Version};
use crate::id::Index;
use crate::state::store::kv::Table;

/// The sort key of a version in a listing.
type Position<'a> = (Reverse<Index>, &'a [u8]);

/// A set of versions that have not been listed yet.
enum Source<'a> {
    /// A subtree that has not been opened. Its position is a lower bound.
    Subtree(&'a Node),
    /// The rest of a timeline.
    Timeline(&'a Timeline),
    /// The version of a key with this number, and the key's older versions.
    Log(&'a KeyLog, usize),
}

/// An iterator over the versions that follow a cursor.
pub(super) struct Listing<'a> {
    table: &'a Table,
    after: Position<'a>,
    /// The sources by the position of their next version. Positions are unique, because sources share no key.
    sources: BTreeMap<Position<'a>, Source<'a>>,
}

impl<'a> Listing<'a> {
    /// Creates a listing without versions.
    pub(super) fn new(table: &'a Table, after: Option<&'a Cursor>) -> Self {
        let (index, key) = after.map_or((Index(u64::MAX), &[][..]), |cursor| (cursor.index, &cursor.key));
        Self { table, after: (Reverse(index), key), sources: BTreeMap::new() }
    }

    /// Adds the versions in a subtree.
    pub(super) fn add_subtree(&mut self, node: &'a Node) {
        let summary = node.summary(self.table);
        if (Reverse(summary.oldest), node.last()) > self.after {
            self.sources.insert((Reverse(summary.newest), &node.first), Source::Subtree(node));
        }
    }

    /// Adds the versions of one key.
    pub(super) fn add_log(&mut self, log: &'a KeyLog) {
        let (Reverse(index), _) = self.after;
        self.add_versions(log, log.number_at(index) + 1);
    }

    /// Adds those of a key's oldest `count` versions that follow the cursor.
    fn add_versions(&mut self, log: &'a KeyLog, count: usize) {
        let next = (0..count).rev().find_map(|number| {
            let position = (Reverse(log.index_of(self.table, number)?), &log.key[..]);
            (position > self.after).then_some((position, Source::Log(log, number)))
        });
        self.sources.extend(next);
    }

    fn add_timeline(&mut self, timeline: &'a Timeline) {
        if let Some((index, log)) = timeline.first() {
            self.sources.insert((Reverse(*index), &log.key), Source::Timeline(timeline));
        }
    }

    fn open(&mut self, node: &'a Node) {
        if let Some(log) = node.log() {
            self.add_log(log);
        } else if let Some(timeline) = node.timeline(self.table) {
            let listed = timeline.partition_point(|(index, log)| (Reverse(*index), &log.key[..]) <= self.after);
            self.add_timeline(&timeline[listed..]);
        } else {
            node.children().iter().for_each(|child| self.add_subtree(child));
        }
    }
}

impl Iterator for Listing<'_> {
    type Item = Version;

    fn next(&mut self) -> Option<Version> {
        loop {
            let ((Reverse(index), _), source) = self.sources.pop_first()?;
            match source {
                Source::Subtree(node) => self.open(node),
                Source::Timeline(timeline) => {
                    self.add_timeline(&timeline[1..]);
                    let (_, log) = &timeline[0];
                    return Some(log.version(self.table, log.number_at(index), index));
                }
                Source::Log(log, number) => {
                    self.add_versions(log, number);
                    return Some(log.version(self.table, number, index));
                }
            }
        }
    }
}
