//! State of every node: which of its keys are listed, read and reported.
//!
//! A listing shows which keys exist. The coordinator reads new ones, a limited number at a time, and reports them in
//! order: the acknowledgement, the output without gaps, the exit code. Listings repeat earlier keys, but nothing is
//! reported twice. Pieces may also arrive on the direct stream; one that arrives both ways is the same piece.
//!
//! Invariants: all pieces of a node below `reported` have been reported. Each other piece that was listed is in
//! `unread`, in `reading` or in `buffered`, which also holds pieces from the direct stream. No more than [`WINDOW`]
//! keys are being read.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::event::CoordinatorEvent;
use super::results::NodeResult;
use crate::api::exec::{Piece, Progress};
use crate::services::exec::layout::{JobKey, JobPath, decode_exit};
use crate::services::exec::report::{NodeStatus, Report};
use crate::time::Instant;

/// Limit of keys that are read at a time.
const WINDOW: usize = 16;
/// Limit of nodes. Others are ignored: no cluster is that large.
const MAX_NODES: usize = 65_536;

/// A key to read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum KeyToRead {
    /// A piece of output.
    Output { node: String, number: u32 },
    /// An exit code.
    Exit { node: String },
}

/// State of all nodes.
#[derive(Debug, Default)]
pub(super) struct Nodes {
    all: BTreeMap<String, Node>,
    /// Number of keys that are being read.
    reading: usize,
    /// Number of reported pieces of nodes that use the direct stream.
    acknowledged_pieces: u64,
    pub(super) acknowledged: usize,
    pub(super) completed: usize,
    /// Number of nodes on which the command failed.
    pub(super) failed: usize,
}

/// State of a node that has written something.
#[derive(Debug)]
struct Node {
    acknowledged: bool,
    /// Listed pieces that are still to be read.
    unread: BTreeSet<u32>,
    /// Pieces that are being read.
    reading: BTreeSet<u32>,
    /// Pieces that wait for earlier ones.
    buffered: BTreeMap<u32, Bytes>,
    /// Number of the next piece to report.
    reported: u32,
    /// Number of the next piece on the direct stream, if any has arrived there.
    collected: Option<u32>,
    exit: Exit,
    /// The details beside the exit code, if the agent wrote any.
    report: Option<Report>,
    /// Times of the first sign of life, and of the listing that showed the exit code.
    first_seen: Instant,
    exit_seen: Instant,
    /// Time of the latest sign of life.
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

    /// Keeps a piece until it can be reported, unless that has happened.
    fn buffer(&mut self, number: u32, output: Bytes) {
        self.unread.remove(&number);
        if number >= self.reported && !matches!(self.exit, Exit::Reported(_)) {
            self.buffered.entry(number).or_insert(output);
        }
    }
}

impl Nodes {
    /// Takes a listing of the job's keys. Returns whether the job itself is among them, and new events.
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

    /// Returns the next key to read, if there is any and the window allows it.
    pub(super) fn next_key_to_read(&mut self) -> Option<KeyToRead> {
        if self.reading >= WINDOW {
            return None;
        }
        // Nodes take turns, so that one with much output does not hold up the others.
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

    /// Takes the value of a key. Returns new events.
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
                // Any other value is no success.
                node.exit = Exit::Read(decode_exit(value).unwrap_or(crate::services::exec::layout::NOT_RUN));
                node.report = Report::decode(value);
            }
        }
        self.take_events(name)
    }

    /// Takes a piece from the direct stream. Returns new events.
    pub(super) fn handle_piece(&mut self, now: Instant, piece: Piece) -> Vec<CoordinatorEvent> {
        let Piece { node: name, number, output } = piece;
        if !self.all.contains_key(&name) && self.all.len() >= MAX_NODES {
            return Vec::new();
        }
        let node = self.all.entry(name.clone()).or_insert_with(|| Node::new(now));
        node.last_seen = now;
        node.collected = node.collected.max(Some(number.saturating_add(1)));
        node.buffer(number, output);
        self.take_events(&name)
    }

    /// Returns the progress of all nodes that use the direct stream. Pieces that were reported count as taken.
    pub(super) fn progress(&self) -> BTreeMap<String, Progress> {
        let collected = self.all.iter().filter_map(|(name, node)| {
            let have = node.collected?;
            Some((name.clone(), Progress { taken: node.reported, have: have.max(node.reported) }))
        });
        collected.collect()
    }

    /// Returns how many pieces [`progress`](Self::progress) acknowledges. The number only grows.
    pub(super) const fn acknowledged_pieces(&self) -> u64 {
        self.acknowledged_pieces
    }

    /// Returns the events of a node that can be reported now, in order.
    fn take_events(&mut self, name: &str) -> Vec<CoordinatorEvent> {
        let Some(node) = self.all.get_mut(name) else { return Vec::new() };
        let mut events = Vec::new();
        let ended = matches!(node.exit, Exit::Read(_)) && node.unread.is_empty() && node.reading.is_empty();
        while let Some((number, output)) = node.buffered.pop_first() {
            // After its end, a node writes no more: a gap stays one.
            if number != node.reported && !ended {
                node.buffered.insert(number, output);
                break;
            }
            node.reported = number.saturating_add(1);
            self.acknowledged_pieces += u64::from(node.collected.is_some());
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

    /// Returns the time of a node's latest sign of life.
    pub(super) fn last_seen(&self, name: &str) -> Option<Instant> {
        self.all.get(name).map(|node| node.last_seen)
    }

    /// Returns the names of the nodes that acknowledged the job and have not ended.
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
    fn empty_piece_is_a_heartbeat() {
        let (mut nodes, at) = (Nodes::default(), path());
        list(&mut nodes, &[at.ack("a"), at.output("a", 0)]);
        assert_eq!(read_all(&mut nodes, |_| Bytes::new()), [CoordinatorEvent::Heartbeat("a".into())]);
        assert_eq!(nodes.unfinished(), ["a"]);
    }

    #[test]
    fn gap_holds_up_later_pieces_until_the_end() {
        let (mut nodes, at) = (Nodes::default(), path());
        list(&mut nodes, &[at.ack("a"), at.output("a", 1)]);
        assert_eq!(read_all(&mut nodes, value), []);
        list(&mut nodes, &[at.output("a", 0), at.output("a", 1)]);
        assert_eq!(read_all(&mut nodes, value).len(), 2);
        list(&mut nodes, &[at.output("a", 4), at.exit("a")]);
        let told = read_all(&mut nodes, value);
        assert_eq!(told.len(), 2, "{told:?}");
    }

    #[test]
    fn huge_piece_number_costs_nothing() {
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
    fn piece_may_arrive_on_the_stream_while_it_is_read() {
        let (mut nodes, at) = (Nodes::default(), path());
        list(&mut nodes, &[at.ack("a"), at.output("a", 0), at.output("a", 1)]);
        let (first, second) = (nodes.next_key_to_read().unwrap(), nodes.next_key_to_read().unwrap());
        let piece = |number: u32| Piece { node: "a".into(), number, output: format!("{number}.").into() };
        let wrote = |output: &'static str| CoordinatorEvent::Wrote { node: "a".into(), output: output.into() };
        assert_eq!(nodes.handle_piece(Instant::ZERO, piece(0)), [wrote("0.")]);
        assert_eq!(nodes.handle_piece(Instant::ZERO, piece(0)), []);
        assert_eq!(nodes.handle_value(Instant::ZERO, &second, &"1.".into()), [wrote("1.")]);
        assert_eq!(nodes.handle_value(Instant::ZERO, &first, &"0.".into()), []);
        list(&mut nodes, &[at.output("a", 0), at.exit("a")]);
        assert_eq!(read_all(&mut nodes, value), [CoordinatorEvent::Ended { node: "a".into(), code: 3 }]);
        assert_eq!(nodes.progress()["a"], Progress { taken: 2, have: 2 });
    }

    proptest! {
        /// Each piece comes by way of the store, past it, or both ways; those past the store in their order.
        #[test]
        fn pieces_from_both_routes_are_reported_once_and_in_order(ways in prop::collection::vec(0..3u8, 1..40), picks in prop::collection::vec(0..4u8, 300)) {
            let (mut nodes, at) = (Nodes::default(), path());
            let (mut told, mut open): (Vec<String>, Vec<KeyToRead>) = (Vec::new(), Vec::new());
            let (mut listed, mut collected) = (0, 0);
            let mut note = |events: Vec<CoordinatorEvent>| for event in events {
                if let CoordinatorEvent::Wrote { output, .. } = event {
                    told.push(String::from_utf8_lossy(&output).into_owned());
                }
            };
            for pick in picks.into_iter().chain((0..200).map(|n| n % 4)) {
                match pick {
                    0 if listed < ways.len() => {
                        listed += 1;
                        let stored = (0..listed).filter(|n| ways[*n] != 1);
                        let keys: Vec<Bytes> = stored.map(|n| at.output("a", n as u32)).collect();
                        list(&mut nodes, &keys);
                    }
                    1 if collected < ways.len() => {
                        if ways[collected] != 0 {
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
            let expected: Vec<String> = (0..ways.len()).map(|n| format!("{n}.")).collect();
            prop_assert_eq!(told, expected);
            prop_assert!(nodes.all["a"].buffered.is_empty() && nodes.is_idle());
        }
    }

    proptest! {
        /// Listings show any part of what is there, answers come in any order: each node's output is told whole and in order.
        #[test]
        fn output_is_reported_in_order(counts in prop::collection::vec(0u32..30, 1..4), picks in prop::collection::vec(any::<usize>(), 400)) {
            let (mut nodes, at) = (Nodes::default(), path());
            let names = ["a", "b", "c"];
            let mut shown = vec![0; counts.len()];
            let mut open: Vec<KeyToRead> = Vec::new();
            let mut told: BTreeMap<String, Vec<String>> = BTreeMap::new();
            let mut note = |events: Vec<CoordinatorEvent>| for event in events {
                match event {
                    CoordinatorEvent::Wrote { node, output } => told.entry(node).or_default().push(String::from_utf8_lossy(&output).into_owned()),
                    CoordinatorEvent::Ended { node, .. } => told.entry(node).or_default().push("end".into()),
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
                let told = told.get(*name).cloned().unwrap_or_default();
                let expected: Vec<String> = (0..counts[which]).map(|n| format!("{n}.")).chain(["end".to_owned()]).collect();
                prop_assert!(expected.starts_with(&told), "{told:?}");
            }
        }
    }
}
