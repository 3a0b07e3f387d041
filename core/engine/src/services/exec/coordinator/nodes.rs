//! The coordinator's state for each node. It tracks whether each of the node's keys has been listed, read and reported.
//!
//! A listing shows which keys exist. The coordinator reads the new keys, a limited number at a time. It reports each
//! node's keys in order: the acknowledgement, the output without gaps, and the exit code. Listings repeat earlier keys,
//! but nothing is reported twice. Chunks may also arrive over the direct stream. If a chunk arrives by both routes, it
//! is reported once.
//!
//! Invariants: All of a node's chunks below `reported` have been reported. Every other listed chunk is in `unread`,
//! `reading` or `buffered`. `buffered` also holds chunks from the direct stream. At most [`WINDOW`] keys are being
//! read.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::event::CoordinatorEvent;
use super::results::NodeResult;
use crate::api::exec::{Piece, Progress};
use crate::services::exec::layout::{JobKey, JobPath, decode_exit};
use crate::services::exec::report::{NodeStatus, Report};
use crate::time::Instant;

/// The maximum number of keys that are read concurrently.
const WINDOW: usize = 16;
/// The maximum number of tracked nodes, far above any real cluster size. Further nodes are ignored.
const MAX_NODES: usize = 65_536;

/// A key to read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum KeyToRead {
    /// A chunk of output.
    Output { node: String, number: u32 },
    /// An exit code.
    Exit { node: String },
}

/// The state of all nodes that have responded to the job.
#[derive(Debug, Default)]
pub(super) struct Nodes {
    all: BTreeMap<String, Node>,
    /// The number of keys that are being read.
    reading: usize,
    /// The number of output chunks reported so far. Only nodes that stream their output directly contribute to this
    /// count.
    acknowledged_chunks: u64,
    pub(super) acknowledged: usize,
    pub(super) completed: usize,
    /// The number of nodes on which the command failed.
    pub(super) failed: usize,
}

/// The state of a node that has responded to the job.
#[derive(Debug)]
struct Node {
    acknowledged: bool,
    /// The chunks that have been listed but not yet read.
    unread: BTreeSet<u32>,
    /// The chunks that are being read.
    reading: BTreeSet<u32>,
    /// The chunks that cannot be reported until earlier ones arrive.
    buffered: BTreeMap<u32, Bytes>,
    /// The sequence number of the next chunk to report.
    reported: u32,
    /// The sequence number that the next chunk on the direct stream should have. `None` if no chunk has arrived on that
    /// stream.
    collected: Option<u32>,
    exit: Exit,
    /// The details that follow the exit code, if the agent wrote any.
    report: Option<Report>,
    /// The time at which the coordinator first saw the node. `exit_seen` records when the node's exit key was first
    /// listed.
    first_seen: Instant,
    exit_seen: Instant,
    /// The time of the node's most recent activity.
    last_seen: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Exit {
    Unknown,
    Listed,
    Reading,
    Read(i32),
    Reported(i32),
}

impl Node {
    fn new(now: Instant) -> Self {
        Self {
            acknowledged: false,
            unread: BTreeSet::new(),
            reading: BTreeSet::new(),
            buffered: BTreeMap::new(),
            reported: 0,
            collected: None,
            exit: Exit::Unknown,
            report: None,
            first_seen: now,
            exit_seen: now,
            last_seen: now,
        }
    }

    fn result(&self, name: &str) -> NodeResult {
        let Exit::Reported(code) = self.exit else { return NodeResult::new(name, NodeStatus::Unfinished) };
        let (status, reason, took) = match &self.report {
            Some(report) => (report.status, report.reason.clone(), report.took()),
            None => (NodeStatus::of_code(code), String::new(), Some(self.exit_seen.since(self.first_seen))),
        };
        NodeResult { node: name.to_owned(), status, code: Some(code), reason, took }
    }

    fn has(&self, number: u32) -> bool {
        number < self.reported
            || self.unread.contains(&number)
            || self.reading.contains(&number)
            || self.buffered.contains_key(&number)
    }

    /// Buffers a chunk until it can be reported. Ignores a chunk that has already been reported.
    fn buffer(&mut self, number: u32, output: Bytes) {
        self.unread.remove(&number);
        if number >= self.reported && !matches!(self.exit, Exit::Reported(_)) {
            self.buffered.entry(number).or_insert(output);
        }
    }
}

impl Nodes {
    /// Handles a listing of the job's keys. Returns any new events, and whether the listing contains the `job` key.
    pub(super) fn handle_listing(
        &mut self,
        now: Instant,
        path: &JobPath,
        keys: &[Bytes],
    ) -> (bool, Vec<CoordinatorEvent>) {
        let (mut has_job, mut events) = (false, Vec::new());
        for key in keys {
            let Some(job_key) = path.read(key) else { continue };
            let Some(name) = job_key.node() else {
                has_job = true;
                continue;
            };
            if !self.all.contains_key(name) && self.all.len() >= MAX_NODES {
                continue;
            }
            let node = self.all.entry(name.to_owned()).or_insert_with(|| Node::new(now));
            match job_key {
                JobKey::Job => {}
                JobKey::Ack { .. } if !node.acknowledged => {
                    node.acknowledged = true;
                    node.last_seen = now;
                    self.acknowledged += 1;
                    events.push(CoordinatorEvent::Acknowledged(name.to_owned()));
                }
                JobKey::Output { number, .. } if !node.has(number) && !matches!(node.exit, Exit::Reported(_)) => {
                    node.unread.insert(number);
                    node.last_seen = now;
                }
                JobKey::Exit { .. } if node.exit == Exit::Unknown => {
                    node.exit = Exit::Listed;
                    node.exit_seen = now;
                    node.last_seen = now;
                }
                JobKey::Ack { .. } | JobKey::Output { .. } | JobKey::Exit { .. } => {}
            }
        }
        (has_job, events)
    }

    /// Returns the next key to read, or `None` if there is none or too many reads are pending.
    pub(super) fn next_key_to_read(&mut self) -> Option<KeyToRead> {
        if self.reading >= WINDOW {
            return None;
        }
        // Pick the node with the fewest pending reads, so that a node with a lot of output does not starve the others.
        let name =
            self.all.iter().filter(|(_, node)| !node.unread.is_empty()).min_by_key(|(_, node)| node.reading.len());
        if let Some((name, _)) = name {
            let name = name.clone();
            let node = self.all.get_mut(&name)?;
            let number = node.unread.pop_first()?;
            node.reading.insert(number);
            self.reading += 1;
            return Some(KeyToRead::Output { node: name, number });
        }
        let (name, node) = self.all.iter_mut().find(|(_, node)| node.exit == Exit::Listed)?;
        node.exit = Exit::Reading;
        self.reading += 1;
        Some(KeyToRead::Exit { node: name.clone() })
    }

    /// Returns whether no key is being read.
    pub(super) fn is_idle(&self) -> bool {
        self.reading == 0
    }

    /// Handles the value read from a key and returns any new events.
    pub(super) fn handle_value(&mut self, now: Instant, key: &KeyToRead, value: &Bytes) -> Vec<CoordinatorEvent> {
        self.reading = self.reading.saturating_sub(1);
        let (KeyToRead::Output { node: name, .. } | KeyToRead::Exit { node: name }) = key;
        let Some(node) = self.all.get_mut(name) else { return Vec::new() };
        node.last_seen = now;
        match key {
            KeyToRead::Output { number, .. } => {
                node.reading.remove(number);
                node.buffer(*number, value.clone());
            }
            KeyToRead::Exit { .. } => {
                // An unparsable exit code counts as a failure.
                node.exit = Exit::Read(decode_exit(value).unwrap_or(crate::services::exec::layout::NOT_RUN));
                node.report = Report::decode(value);
            }
        }
        self.take_events(name)
    }

    /// Handles a chunk of command output that a node streamed directly, bypassing the KV store. Returns the resulting
    /// events.
    pub(super) fn handle_piece(&mut self, now: Instant, chunk: Piece) -> Vec<CoordinatorEvent> {
        let Piece { node: name, number, output } = chunk;
        if !self.all.contains_key(&name) && self.all.len() >= MAX_NODES {
            return Vec::new();
        }
        let node = self.all.entry(name.clone()).or_insert_with(|| Node::new(now));
        node.last_seen = now;
        node.collected = node.collected.max(Some(number.saturating_add(1)));
        node.buffer(number, output);
        self.take_events(&name)
    }

    /// Returns the per-node acknowledgements to include in the next request for output. Each `taken` field covers the
    /// chunks that have been reported to the user. Omits nodes that send their output only through the KV store.
    pub(super) fn progress(&self) -> BTreeMap<String, Progress> {
        let collected = self.all.iter().filter_map(|(name, node)| {
            let have = node.collected?;
            Some((name.clone(), Progress { taken: node.reported, have: have.max(node.reported) }))
        });
        collected.collect()
    }

    /// Returns the total number of chunks that [`progress`](Self::progress) acknowledges. The count never decreases.
    pub(super) const fn acknowledged_chunks(&self) -> u64 {
        self.acknowledged_chunks
    }

    /// Removes and returns the node's events that are ready to be reported, in order.
    fn take_events(&mut self, name: &str) -> Vec<CoordinatorEvent> {
        let Some(node) = self.all.get_mut(name) else { return Vec::new() };
        let mut events = Vec::new();
        let ended = matches!(node.exit, Exit::Read(_)) && node.unread.is_empty() && node.reading.is_empty();
        while let Some((number, output)) = node.buffered.pop_first() {
            // After a node's command has exited, the gaps in its output will never be filled and can be skipped.
            if number != node.reported && !ended {
                node.buffered.insert(number, output);
                break;
            }
            node.reported = number.saturating_add(1);
            self.acknowledged_chunks += u64::from(node.collected.is_some());
            if !node.acknowledged {
                // Output on the direct stream may arrive before the acknowledgement is listed.
                node.acknowledged = true;
                self.acknowledged += 1;
                events.push(CoordinatorEvent::Acknowledged(name.to_owned()));
            }
            events.push(match output.is_empty() {
                true => CoordinatorEvent::Heartbeat(name.to_owned()),
                false => CoordinatorEvent::Wrote { node: name.to_owned(), output },
            });
        }
        if let (Exit::Read(code), true) = (node.exit, ended) {
            node.exit = Exit::Reported(code);
            self.completed += 1;
            self.failed += usize::from(code != 0);
            if !node.acknowledged {
                // The exit code alone also proves that the node ran the job.
                node.acknowledged = true;
                self.acknowledged += 1;
                events.push(CoordinatorEvent::Acknowledged(name.to_owned()));
            }
            if node.report.is_some() {
                events.push(CoordinatorEvent::Reported(node.result(name)));
            }
            events.push(CoordinatorEvent::Ended { node: name.to_owned(), code });
        }
        events
    }

    /// Returns the results of the nodes that acknowledged the job.
    pub(super) fn results(&self) -> impl Iterator<Item = NodeResult> {
        self.all.iter().filter(|(_, node)| node.acknowledged).map(|(name, node)| node.result(name))
    }

    /// Returns a node's exit code, if it has been reported.
    pub(super) fn exit_code(&self, name: &str) -> Option<i32> {
        self.all.get(name).and_then(|node| if let Exit::Reported(code) = node.exit { Some(code) } else { None })
    }

    /// Returns whether a node has acknowledged the job.
    pub(super) fn has_acknowledged(&self, name: &str) -> bool {
        self.all.get(name).is_some_and(|node| node.acknowledged)
    }

    /// Returns the time of a node's most recent activity.
    pub(super) fn last_seen(&self, name: &str) -> Option<Instant> {
        self.all.get(name).map(|node| node.last_seen)
    }

    /// Returns the names of the nodes that acknowledged the job but have not finished.
    pub(super) fn unfinished(&self) -> Vec<String> {
        let open = |node: &Node| node.acknowledged && !matches!(node.exit, Exit::Reported(_));
        self.all.iter().filter(|(_, node)| open(node)).map(|(name, _)| name.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use uuid::Uuid;

    use super::*;
    use crate::id::SessionId;

    fn path() -> JobPath {
        JobPath::new("_rexec", SessionId(Uuid::from_u128(5)))
    }

    fn list(nodes: &mut Nodes, keys: &[Bytes]) -> Vec<CoordinatorEvent> {
        nodes.handle_listing(Instant::ZERO, &path(), keys).1
    }

    fn read_all(nodes: &mut Nodes, value: impl Fn(&KeyToRead) -> Bytes) -> Vec<CoordinatorEvent> {
        let mut events = Vec::new();
        while let Some(key) = nodes.next_key_to_read() {
            events.extend(nodes.handle_value(Instant::ZERO, &key, &value(&key)));
        }
        events
    }

    fn value(key: &KeyToRead) -> Bytes {
        match key {
            KeyToRead::Output { number, .. } => format!("{number}.").into(),
            KeyToRead::Exit { .. } => "3".into(),
        }
    }

    #[test]
    fn exit_code_is_reported_after_all_output() {
        let (mut nodes, at) = (Nodes::default(), path());
        let keys = [at.ack("a"), at.exit("a"), at.output("a", 0), at.output("a", 1)];
        assert_eq!(list(&mut nodes, &keys), [CoordinatorEvent::Acknowledged("a".into())]);
        let wrote = |output: &'static str| CoordinatorEvent::Wrote { node: "a".into(), output: output.into() };
        let event = read_all(&mut nodes, value);
        assert_eq!(event, [wrote("0."), wrote("1."), CoordinatorEvent::Ended { node: "a".into(), code: 3 }]);
        assert_eq!(list(&mut nodes, &keys), []);
        assert_eq!(nodes.next_key_to_read(), None, "nothing is told twice");
        assert_eq!((nodes.acknowledged, nodes.completed, nodes.failed), (1, 1, 1));
        assert_eq!(nodes.exit_code("a"), Some(3));
    }

    #[test]
    fn empty_chunk_is_a_heartbeat() {
        let (mut nodes, at) = (Nodes::default(), path());
        list(&mut nodes, &[at.ack("a"), at.output("a", 0)]);
        assert_eq!(read_all(&mut nodes, |_| Bytes::new()), [CoordinatorEvent::Heartbeat("a".into())]);
        assert_eq!(nodes.unfinished(), ["a"]);
    }

    #[test]
    fn gap_delays_later_chunks_until_exit() {
        let (mut nodes, at) = (Nodes::default(), path());
        list(&mut nodes, &[at.ack("a"), at.output("a", 1)]);
        assert_eq!(read_all(&mut nodes, value), []);
        list(&mut nodes, &[at.output("a", 0), at.output("a", 1)]);
        assert_eq!(read_all(&mut nodes, value).len(), 2);
        list(&mut nodes, &[at.output("a", 4), at.exit("a")]);
        let reported_chunks = read_all(&mut nodes, value);
        assert_eq!(reported_chunks.len(), 2, "{reported_chunks:?}");
    }

    #[test]
    fn huge_chunk_number_is_handled_cheaply() {
        let (mut nodes, at) = (Nodes::default(), path());
        list(&mut nodes, &[at.output("a", u32::MAX), at.exit("a")]);
        assert_eq!(read_all(&mut nodes, value).len(), 3, "acknowledged, written, ended");
        list(&mut nodes, &[at.output("a", 7)]);
        assert_eq!(nodes.next_key_to_read(), None);
    }

    #[test]
    fn invalid_exit_code_is_a_failure() {
        let (mut nodes, at) = (Nodes::default(), path());
        list(&mut nodes, &[at.ack("a"), at.exit("a")]);
        read_all(&mut nodes, |_| "zero".into());
        assert_eq!(nodes.exit_code("a"), Some(255));
    }

    #[test]
    fn chunk_may_arrive_on_the_stream_during_its_read() {
        let (mut nodes, at) = (Nodes::default(), path());
        list(&mut nodes, &[at.ack("a"), at.output("a", 0), at.output("a", 1)]);
        let (first, second) = (nodes.next_key_to_read().unwrap(), nodes.next_key_to_read().unwrap());
        let chunk = |number: u32| Piece { node: "a".into(), number, output: format!("{number}.").into() };
        let wrote = |output: &'static str| CoordinatorEvent::Wrote { node: "a".into(), output: output.into() };
        assert_eq!(nodes.handle_piece(Instant::ZERO, chunk(0)), [wrote("0.")]);
        assert_eq!(nodes.handle_piece(Instant::ZERO, chunk(0)), []);
        assert_eq!(nodes.handle_value(Instant::ZERO, &second, &"1.".into()), [wrote("1.")]);
        assert_eq!(nodes.handle_value(Instant::ZERO, &first, &"0.".into()), []);
        list(&mut nodes, &[at.output("a", 0), at.exit("a")]);
        assert_eq!(read_all(&mut nodes, value), [CoordinatorEvent::Ended { node: "a".into(), code: 3 }]);
        assert_eq!(nodes.progress()["a"], Progress { taken: 2, have: 2 });
    }

    proptest! {
        /// Checks that output chunks are reported exactly once and in order. Each chunk may arrive through the KV
        /// store, over the direct stream, or both ways. The direct stream delivers its chunks in order.
        #[test]
        fn chunks_from_both_routes_are_reported_once_and_in_order(routes in prop::collection::vec(0..3u8, 1..40), picks in prop::collection::vec(0..4u8, 300)) {
            let (mut nodes, at) = (Nodes::default(), path());
            let (mut reported_chunks, mut open): (Vec<String>, Vec<KeyToRead>) = (Vec::new(), Vec::new());
            let (mut listed, mut collected) = (0, 0);
            let mut note = |events: Vec<CoordinatorEvent>| for event in events {
                if let CoordinatorEvent::Wrote { output, .. } = event {
                    reported_chunks.push(String::from_utf8_lossy(&output).into_owned());
                }
            };
            for pick in picks.into_iter().chain((0..200).map(|n| n % 4)) {
                match pick {
                    0 if listed < routes.len() => {
                        listed += 1;
                        let stored = (0..listed).filter(|n| routes[*n] != 1);
                        let keys: Vec<Bytes> = stored.map(|n| at.output("a", n as u32)).collect();
                        list(&mut nodes, &keys);
                    }
                    1 if collected < routes.len() => {
                        if routes[collected] != 0 {
                            let output = format!("{collected}.").into();
                            note(nodes.handle_piece(Instant::ZERO, Piece { node: "a".into(), number: collected as u32, output }));
                        }
                        collected += 1;
                    }
                    2 => open.extend(nodes.next_key_to_read()),
                    _ if !open.is_empty() => {
                        let key = open.swap_remove(open.len() / 2);
                        note(nodes.handle_value(Instant::ZERO, &key, &value(&key)));
                    }
                    _ => {}
                }
            }
            let expected: Vec<String> = (0..routes.len()).map(|n| format!("{n}.")).collect();
            prop_assert_eq!(reported_chunks, expected);
            prop_assert!(nodes.all["a"].buffered.is_empty() && nodes.is_idle());
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(lictor_test_require::sweep(8, 256)))]

        /// Each node's output is reported in order and without gaps, even with partial listings and out-of-order
        /// responses.
        #[test]
        fn output_is_reported_in_order(counts in prop::collection::vec(0u32..30, 1..4), picks in prop::collection::vec(any::<usize>(), 400)) {
            let (mut nodes, at) = (Nodes::default(), path());
            let names = ["a", "b", "c"];
            let mut shown = vec![0; counts.len()];
            let mut open: Vec<KeyToRead> = Vec::new();
            let mut reported_chunks: BTreeMap<String, Vec<String>> = BTreeMap::new();
            let mut note = |events: Vec<CoordinatorEvent>| for event in events {
                match event {
                    CoordinatorEvent::Wrote { node, output } => reported_chunks.entry(node).or_default().push(String::from_utf8_lossy(&output).into_owned()),
                    CoordinatorEvent::Ended { node, .. } => reported_chunks.entry(node).or_default().push("end".into()),
                    _ => {}
                }
            };
            let mut picks = picks.into_iter().chain(std::iter::repeat(1));
            for _ in 0..400 {
                let pick = picks.next().unwrap_or(0);
                let which = pick % counts.len();
                shown[which] = (shown[which] + (pick / 7 % 3) as u32).min(counts[which] + 1);
                let keys: Vec<Bytes> = shown.iter().zip(names).flat_map(|(shown, name)| {
                    (0..*shown).map(move |n| (n, name))
                }).map(|(n, name)| {
                    let count = counts[names.iter().position(|other| *other == name).unwrap_or(0)];
                    if n < count { at.output(name, n) } else { at.exit(name) }
                }).collect();
                note(list(&mut nodes, &keys));
                while let Some(key) = nodes.next_key_to_read() {
                    open.push(key);
                }
                prop_assert!(open.len() <= WINDOW);
                if !open.is_empty() {
                    let key = open.swap_remove(pick % open.len());
                    note(nodes.handle_value(Instant::ZERO, &key, &value(&key)));
                }
            }
            for (which, name) in names.iter().enumerate().take(counts.len()) {
                let reported_chunks = reported_chunks.get(*name).cloned().unwrap_or_default();
                let expected: Vec<String> = (0..counts[which]).map(|n| format!("{n}.")).chain(["end".to_owned()]).collect();
                prop_assert!(expected.starts_with(&reported_chunks), "{reported_chunks:?}");
            }
        }
    }
}
