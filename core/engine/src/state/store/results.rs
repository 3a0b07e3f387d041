//! The record of results, which lets an agent find out whether its forwarded write was applied.
//!
//! A *writer* is one run of a forwarding agent. Each write names the writer's lowest open write, and thereby removes
//! the earlier results. The record therefore holds little more than the writes in flight.
//!
//! The record never answers wrongly. When it drops data, it remembers that the affected writes are undecidable. It never
//! affects how a command is applied either: the leader consults it before it proposes a write.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use imbl::OrdMap;

use super::size::Count;
use crate::api::{Reply, Response};
use crate::id::Index;
use crate::peers::link::WriteId;
use crate::peers::{layout, reply_size};

/// The maximum number of writers. Beyond it, the less recent half is dropped.
const MAX_WRITERS: usize = 1 << 16;

/// The maximum number of results of one writer. It equals the default limit of an agent's open calls.
const MAX_RESULTS: usize = 1 << 14;

/// The maximum size of one result.
const MAX_RESULT_BYTES: usize = 1 << 20;

/// The maximum size of all results. Beyond it, the writers with the most data lose their results.
const MAX_BYTES: usize = 32 << 20;

/// The size that each result is charged in addition to its content.
const ROW_BYTES: usize = 48;

/// The estimated memory of a writer without its results.
const WRITER_BYTES: usize = 320;

/// What a log entry does to the record, in addition to applying its command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Annotation {
    /// Records the command's result.
    Write(WriteId),
    /// Records that the write is cancelled, unless it has a result.
    Settle(WriteId),
    /// Drops the contents of the results of all writers that have been idle since this log index.
    Expire(Index),
}

/// The recorded outcome of a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The write was applied, and returned plain success.
    Done,
    /// The write was applied, with this encoded reply.
    Replied {
        reply: Bytes,
        has_discarded_history: bool,
    },
    Cancelled,
    Unknown,
}

impl Outcome {
    pub(crate) fn new(reply: &Reply, has_discarded_history: bool) -> Self {
        match reply {
            Ok(Response::Done(true)) if !has_discarded_history => Self::Done,
            _ if reply_size::estimate(reply) > MAX_RESULT_BYTES => Self::Unknown,
            _ => Self::Replied { reply: layout::encode_reply(reply), has_discarded_history },
        }
    }

    const fn content_bytes(&self) -> usize {
        if let Self::Replied { reply, .. } = self { reply.len() } else { 0 }
    }
}

/// The results of one writer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Writer {
    /// The log index of the writer's last entry.
    pub(super) last: Index,
    /// The lowest write number that the record can decide.
    pub(super) floor: u64,
    /// The outcomes by ascending write number.
    pub(super) results: VecDeque<(u64, Outcome)>,
}

impl Writer {
    fn find(&self, number: u64) -> Result<usize, usize> {
        // Nearly all writes arrive in order.
        if self.results.back().is_none_or(|(last, _)| *last < number) {
            return Err(self.results.len());
        }
        self.results.binary_search_by_key(&number, |(number, _)| *number)
    }

    fn content_bytes(&self) -> usize {
        self.results.iter().map(|(_, outcome)| outcome.content_bytes()).sum()
    }
}

/// The record of results. Cloning is O(1).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct WriteResults {
    pub(super) writers: OrdMap<u64, Arc<Writer>>,
    /// Whether a writer was ever dropped. If so, an unknown writer may have written before.
    pub(super) has_dropped_writers: bool,
    rows: usize,
    content_bytes: usize,
}

impl WriteResults {
    /// Returns the outcome of a write, or `None` if the write may still be applied.
    pub(crate) fn outcome(&self, id: WriteId) -> Option<&Outcome> {
        let writer = self.writers.get(&id.writer)?;
        match writer.find(id.number) {
            Ok(at) => Some(&writer.results[at].1),
            Err(_) => (id.number < writer.floor).then_some(&Outcome::Unknown),
        }
    }

    /// Carries out the annotation of the entry at `index`, whose command was applied with this reply.
    pub(crate) fn apply(&mut self, index: Index, annotation: Annotation, reply: &Reply, has_discarded_history: bool) {
        match annotation {
            Annotation::Write(id) => self.record(index, id, Outcome::new(reply, has_discarded_history)),
            Annotation::Settle(id) => self.settle(index, id),
            Annotation::Expire(up_to) => self.expire(up_to),
        }
    }

    /// Cancels a write, unless it has an outcome or may have had one.
    pub(crate) fn settle(&mut self, index: Index, id: WriteId) {
        if !self.may_have_forgotten(id) {
            self.record(index, id, Outcome::Cancelled);
        }
    }

    fn may_have_forgotten(&self, id: WriteId) -> bool {
        self.has_dropped_writers && !self.writers.contains_key(&id.writer)
    }

    /// Records the outcome of a write, unless it has one.
    pub(crate) fn record(&mut self, index: Index, id: WriteId, outcome: Outcome) {
        let floor = if self.may_have_forgotten(id) { id.number } else { id.oldest };
        let writer = Arc::make_mut(self.writers.entry(id.writer).or_default());
        writer.last = index;
        writer.floor = writer.floor.max(floor);
        if let Err(at) = writer.find(id.number) {
            self.rows += 1;
            self.content_bytes += outcome.content_bytes();
            writer.results.insert(at, (id.number, outcome));
        }
        if writer.results.len() > MAX_RESULTS {
            writer.floor = writer.floor.max(writer.results[1].0);
        }
        while let Some((number, dropped)) = writer.results.front()
            && *number < writer.floor
        {
            self.rows -= 1;
            self.content_bytes -= dropped.content_bytes();
            writer.results.pop_front();
        }
        if self.bytes() > MAX_BYTES {
            self.empty_largest_writers();
        }
        if self.writers.len() > MAX_WRITERS {
            self.drop_oldest_writers();
        }
    }

    const fn bytes(&self) -> usize {
        self.rows * ROW_BYTES + self.content_bytes
    }

    pub(super) fn size(&self, count: Count) -> u64 {
        let of_writer = |writer: &Arc<Writer>| WRITER_BYTES + writer.results.len() * ROW_BYTES + writer.content_bytes();
        let counter = self.writers.len() * WRITER_BYTES + self.bytes();
        count.choose(counter as u64, || self.writers.values().map(|writer| of_writer(writer) as u64))
    }

    fn sorted_by<K: Ord>(&self, key: impl Fn(&Writer) -> K) -> Vec<u64> {
        let mut ids: Vec<u64> = self.writers.keys().copied().collect();
        ids.sort_by_cached_key(|id| key(&self.writers[id]));
        ids
    }

    fn empty_largest_writers(&mut self) {
        let mut ids = self.sorted_by(|writer| writer.results.len() * ROW_BYTES + writer.content_bytes());
        while let Some(id) = ids.pop().filter(|_| self.bytes() > MAX_BYTES / 2) {
            let writer = self.remove(id);
            let floor = writer.results.back().map_or(writer.floor, |(number, _)| number.saturating_add(1));
            self.add(id, Writer { last: writer.last, floor, results: VecDeque::new() });
        }
    }

    fn drop_oldest_writers(&mut self) {
        self.has_dropped_writers = true;
        for id in self.sorted_by(|writer| writer.last).into_iter().take(MAX_WRITERS / 2) {
            self.remove(id);
        }
    }

    fn remove(&mut self, id: u64) -> Arc<Writer> {
        let writer = self.writers.remove(&id).unwrap_or_default();
        self.rows -= writer.results.len();
        self.content_bytes -= writer.content_bytes();
        writer
    }

    fn add(&mut self, id: u64, writer: Writer) {
        self.rows += writer.results.len();
        self.content_bytes += writer.content_bytes();
        self.writers.insert(id, Arc::new(writer));
    }

    /// Returns whether any result has contents, which can include secrets.
    pub(crate) const fn has_contents(&self) -> bool {
        self.content_bytes > 0
    }

    /// Returns the writers whose results [`expire`](Self::expire) would change.
    pub(crate) fn expiring(&self, up_to: Index) -> impl Iterator<Item = u64> {
        let writers = self.writers.iter();
        writers.filter(move |(_, writer)| writer.last <= up_to && writer.content_bytes() > 0).map(|(id, _)| *id)
    }

    /// Drops the contents of the results of all writers that have been idle since the log index `up_to`.
    pub(crate) fn expire(&mut self, up_to: Index) {
        for id in self.expiring(up_to).collect::<Vec<_>>() {
            let mut writer = Arc::unwrap_or_clone(self.remove(id));
            for (_, outcome) in writer.results.iter_mut().filter(|(_, outcome)| outcome.content_bytes() > 0) {
                *outcome = Outcome::Unknown;
            }
            self.add(id, writer);
        }
    }

    /// Adds a writer from a snapshot. Fails unless writers and their results are sorted.
    pub(super) fn load(&mut self, id: u64, writer: Writer) -> Result<(), &'static str> {
        let numbers = || writer.results.iter().map(|(number, _)| *number);
        let is_sorted = numbers().is_sorted_by(|a, b| a < b) && numbers().all(|number| number >= writer.floor);
        if !is_sorted || self.writers.get_max().is_some_and(|(last, _)| *last >= id) {
            return Err("the results of forwarded writes are duplicated or not sorted");
        }
        self.add(id, writer);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::Protocol;
    use crate::state::store::Store;
    use crate::state::store::image::{Decoder, Encoder};

    const fn id(writer: u64, number: u64, oldest: u64) -> WriteId {
        WriteId { writer, number, oldest }
    }

    fn replied(bytes: usize) -> Outcome {
        Outcome::Replied { reply: vec![7; bytes].into(), has_discarded_history: true }
    }

    fn settled(record: &mut WriteResults, id: WriteId) -> Outcome {
        record.settle(Index(u64::MAX), id);
        record.outcome(id).cloned().unwrap_or(Outcome::Unknown)
    }

    #[test]
    fn settling_keeps_a_result_and_cancels_a_missing_write() {
        let mut record = WriteResults::default();
        record.record(Index(1), id(1, 2, 1), replied(3));
        assert_eq!(record.outcome(id(1, 1, 1)), None);
        assert_eq!(settled(&mut record, id(1, 1, 1)), Outcome::Cancelled);
        assert_eq!(settled(&mut record, id(1, 2, 1)), replied(3));
        assert_eq!(settled(&mut record, id(2, 2, 1)), Outcome::Cancelled);
        record.record(Index(9), id(1, 3, 3), Outcome::Done);
        assert_eq!(settled(&mut record, id(1, 2, 1)), Outcome::Unknown);
        assert_eq!(record.bytes(), 2 * ROW_BYTES);
    }

    #[test]
    fn dropped_results_are_unknown_and_never_cancelled() {
        let many_writers = (MAX_WRITERS + 1, 1, Outcome::Done);
        for (writers, each, outcome) in [many_writers, (1, MAX_RESULTS + 1, Outcome::Done), (1, 33, replied(1 << 20))] {
            let mut record = WriteResults::default();
            for writer in 0..writers as u64 {
                (0..each as u64)
                    .for_each(|number| record.record(Index(writer), id(writer, number, 0), outcome.clone()));
            }
            assert!(record.bytes() <= MAX_BYTES && record.writers.len() <= MAX_WRITERS);
            assert_eq!(settled(&mut record, id(0, 0, 0)), Outcome::Unknown);
            record.record(Index(1 << 20), id(0, 1 << 20, 0), Outcome::Done);
            assert_eq!(settled(&mut record, id(0, 0, 0)), Outcome::Unknown);
            assert_eq!(settled(&mut record, id(0, 1 << 21, 0)), Outcome::Cancelled);
        }
    }

    #[test]
    fn expiry_drops_the_contents_of_idle_writers() {
        let mut record = WriteResults::default();
        record.record(Index(1), id(1, 1, 1), replied(3));
        record.record(Index(2), id(2, 1, 1), replied(5));
        record.expire(Index(1));
        assert_eq!(settled(&mut record, id(1, 1, 1)), Outcome::Unknown);
        assert_eq!(settled(&mut record, id(2, 1, 1)), replied(5));
        assert_eq!(record.content_bytes, 5);
    }

    #[test]
    fn snapshot_contains_the_record() {
        let mut store = Store { applied: Index(9), protocol: Protocol::V11, ..Store::default() };
        for (number, outcome) in (1..).zip([Outcome::Done, replied(3), Outcome::Cancelled, Outcome::Unknown]) {
            store.results.record(Index(number), id(number % 2, number, 1), outcome);
        }
        store.results.has_dropped_writers = true;
        let mut decoder = Decoder::new();
        Encoder::new(Bytes::new(), store.clone(), 1).try_for_each(|chunk| decoder.feed(&chunk)).unwrap();
        assert_eq!(decoder.finish().unwrap().1.results, store.results);
    }
}
