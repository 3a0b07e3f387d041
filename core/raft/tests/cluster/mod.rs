//! A test cluster of raft servers. A script decides when each message is delivered and when each write completes.

mod disk;
mod show;
mod snapshots;
mod walk;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;

use lictor_base::id::{Index, PeerId, Term, WriteSeq};
use lictor_base::rng::Rng;
use lictor_base::time::{Duration, Instant};
use lictor_raft::{Change, Configuration, InitialState, Message, Options, Payload, Position, Raft};

use disk::{Disk, Write};
use snapshots::Transfers;

#[derive(Default)]
struct Node {
    /// The raft state machine, or `None` while the node is down.
    raft: Option<Raft>,
    disk: Disk,
    transfers: Transfers,
    is_initial_member: bool,
    seq: WriteSeq,
    applied: Vec<Position>,
}

#[derive(Default)]
pub(crate) struct Cluster {
    nodes: BTreeMap<PeerId, Node>,
    inboxes: BTreeMap<PeerId, VecDeque<(PeerId, Message)>>,
    cut_off: BTreeSet<PeerId>,
    now: Instant,
    slow_disk: bool,
    one_by_one: bool,
    out: String,
    /// The first entry that any node applied at each index. All other nodes must apply the same entry.
    history: BTreeMap<Index, Position>,
    leaders: BTreeMap<Term, PeerId>,
}

impl Cluster {
    pub(crate) fn new(nodes: u64, slow_disk: bool, one_by_one: bool) -> Self {
        let mut cluster = Self { slow_disk, one_by_one, ..Self::default() };
        for id in (1..=nodes).map(PeerId::numbered) {
            cluster.inboxes.insert(id, VecDeque::new());
            cluster.nodes.insert(id, Node { is_initial_member: true, ..Node::default() });
        }
        let ids: Vec<PeerId> = cluster.nodes.keys().copied().collect();
        for id in ids {
            cluster.start(id, None);
            // Scripts start with a bootstrapped cluster.
            cluster.close_batch(id);
            cluster.persist(id, usize::MAX);
        }
        cluster.out.clear();
        cluster
    }

    fn start(&mut self, id: PeerId, forced: Option<Configuration>) {
        let initial_members =
            self.nodes.iter().filter(|(_, node)| node.is_initial_member).map(|(id, _)| (*id, address(*id)));
        let members = Configuration::new(initial_members);
        let node = self.nodes.get_mut(&id).unwrap();
        let entries = node.disk.recover();
        let start = InitialState {
            hard_state: node.disk.hard_state,
            entries,
            last_seq: node.disk.last_seq,
            bootstrap: node.is_initial_member.then_some(members),
            snapshot: node.disk.snapshot.as_ref().map(|snapshot| snapshot.meta.clone()),
            forced,
        };
        let rng = Rng::seeded(u64::try_from(id.0.as_u128()).unwrap());
        node.seq = node.disk.last_seq;
        node.applied = node.disk.snapshot.as_ref().map_or_else(Vec::new, |snapshot| snapshot.applied.clone());
        node.transfers = Transfers::default();
        let mut config = Options::default();
        if self.one_by_one {
            config.append_bytes = 0;
        }
        node.raft = Some(Raft::new(id, config, rng, start, self.now));
    }

    fn print(&mut self, line: &str) {
        self.out.push_str(line);
        self.out.push('\n');
    }

    fn raft(&mut self, id: PeerId) -> Option<&mut Raft> {
        self.nodes.get_mut(&id).unwrap().raft.as_mut()
    }

    pub(crate) fn take_output(&mut self) -> String {
        std::mem::take(&mut self.out)
    }

    pub(crate) fn elapse(&mut self, millis: u64) {
        self.now = self.now + Duration::from_millis(millis);
    }

    pub(crate) fn handle_timeout(&mut self, id: PeerId) {
        let now = self.now;
        if let Some(raft) = self.raft(id) {
            raft.handle_timeout(now);
            self.close_batch(id);
        }
    }

    pub(crate) fn campaign(&mut self, id: PeerId) {
        let due = self.raft(id).and_then(|raft| raft.poll_timeout());
        self.now = self.now.max(due.unwrap_or_default());
        self.handle_timeout(id);
    }

    pub(crate) fn propose(&mut self, id: PeerId, value: &str) {
        let position = self.raft(id).and_then(|raft| raft.propose(value.to_owned().into()));
        match position {
            Some(position) => self.print(&format!("{id} proposes {position} {value}")),
            None => self.print(&format!("{id} does not lead")),
        }
    }

    pub(crate) fn read(&mut self, id: PeerId) {
        let Some(round) = self.raft(id).and_then(Raft::request_read_index) else {
            return self.print(&format!("{id} does not lead"));
        };
        self.print(&format!("{id} waits for round {round}"));
        self.raft(id).unwrap().begin_requested_round();
        self.close_batch(id);
    }

    /// Ends a node's batch and processes its outputs.
    pub(crate) fn close_batch(&mut self, id: PeerId) {
        let node = self.nodes.get_mut(&id).unwrap();
        let Some(raft) = &mut node.raft else { return };
        let mut lines = Vec::new();
        while let Some(entry) = raft.poll_committed() {
            node.applied.push(entry.position());
            let first = *self.history.entry(entry.index).or_insert(entry.position());
            assert_eq!(first, entry.position(), "{id} applied a different entry than its peers");
            if let Payload::Command(value) = &entry.payload {
                lines.push(format!("{id} applies {} {}", entry.position(), String::from_utf8_lossy(value)));
            }
        }
        let (lines_received, installed) = node.transfers.receive(raft, &mut node.disk);
        lines.extend(lines_received.into_iter().map(|line| format!("{id} {line}")));
        if let Some(snapshot) = installed {
            node.applied = snapshot.applied;
            assert!(
                node.applied.iter().all(|at| self.history.get(&at.index) == Some(at)),
                "{id} installed a snapshot with a conflicting history"
            );
        }
        node.transfers.send(raft, &node.applied);
        let seq = node.seq.next();
        let ready = raft.poll_ready(seq);
        if let Some(unwritten) = ready.write {
            let entries = raft.log().from(unwritten.first).cloned().collect();
            node.disk.in_progress.push_back(Write {
                seq,
                hard_state: unwritten.hard_state,
                base: unwritten.base,
                entries,
            });
            node.seq = seq;
        }
        let messages: Vec<_> = std::iter::from_fn(|| raft.poll_message()).collect();
        for event in ready.events {
            lines.extend(self.show_event(id, event));
        }
        for (to, message) in messages {
            if self.cut_off.contains(&id) == self.cut_off.contains(&to) {
                self.inboxes.entry(to).or_default().push_back((id, message));
            }
        }
        lines.iter().for_each(|line| self.print(line));
        if !self.slow_disk {
            self.persist(id, usize::MAX);
        }
    }

    pub(crate) fn persist(&mut self, id: PeerId, writes: usize) {
        let now = self.now;
        let node = self.nodes.get_mut(&id).unwrap();
        let Some(raft) = &mut node.raft else { return };
        let writes = writes.min(node.disk.in_progress.len());
        for write in node.disk.in_progress.drain(..writes).collect::<Vec<_>>() {
            node.disk.complete(write);
        }
        if writes > 0 {
            raft.handle_persisted(now, node.disk.last_seq);
            self.close_batch(id);
        }
    }

    pub(crate) fn deliver(&mut self, chosen: &MessageFilter) {
        for (id, sender, message) in self.pick(chosen) {
            self.print(&format!("{sender} → {id} {message}"));
            let now = self.now;
            if let Some(raft) = self.raft(id) {
                raft.handle_message(now, sender, message);
                self.close_batch(id);
            }
        }
    }

    /// Removes the messages that match `chosen` from the inboxes and returns them.
    fn pick(&mut self, chosen: &MessageFilter) -> Vec<(PeerId, PeerId, Message)> {
        let mut picked = Vec::new();
        for (id, inbox) in &mut self.inboxes {
            let (now, later): (VecDeque<_>, VecDeque<_>) =
                inbox.drain(..).partition(|(sender, message)| chosen.has(*id, *sender, message));
            *inbox = later;
            picked.extend(now.into_iter().map(|(sender, message)| (*id, sender, message)));
        }
        picked
    }

    pub(crate) fn settle(&mut self) {
        for _ in 0..1000 {
            let busy = self.inboxes.values().any(|inbox| !inbox.is_empty());
            let writing = self.nodes.values().any(|node| node.raft.is_some() && !node.disk.in_progress.is_empty());
            if !busy && !writing {
                return;
            }
            let ids: Vec<PeerId> = self.nodes.keys().copied().collect();
            ids.into_iter().for_each(|id| self.persist(id, usize::MAX));
            self.deliver(&MessageFilter::default());
        }
        panic!("the cluster does not come to rest:\n{}", self.out);
    }

    pub(crate) fn duplicate(&mut self, id: PeerId) {
        let inbox = self.inboxes.get_mut(&id).unwrap();
        *inbox = inbox.drain(..).flat_map(|message| [message.clone(), message]).collect();
        self.deliver(&MessageFilter { to: vec![id], ..MessageFilter::default() });
    }

    pub(crate) fn reverse(&mut self, id: PeerId) {
        let inbox = self.inboxes.get_mut(&id).unwrap();
        *inbox = inbox.drain(..).rev().collect();
        self.deliver(&MessageFilter { to: vec![id], ..MessageFilter::default() });
    }

    pub(crate) fn lose(&mut self, chosen: &MessageFilter) {
        for (id, sender, message) in self.pick(chosen) {
            self.print(&format!("{sender} ⇥ {id} {message}"));
        }
    }

    pub(crate) fn crash(&mut self, id: PeerId, survive: usize) {
        let node = self.nodes.get_mut(&id).unwrap();
        node.raft = None;
        for _ in 0..survive {
            if let Some(write) = node.disk.in_progress.pop_front() {
                node.disk.complete(write);
            }
        }
        let lost = node.disk.in_progress.len();
        node.disk.in_progress.clear();
        self.inboxes.get_mut(&id).unwrap().clear();
        self.print(&format!("{id} crashes, {lost} writes are lost"));
    }

    pub(crate) fn restart(&mut self, id: PeerId, voters: &[PeerId]) {
        let forced = Configuration::new(voters.iter().map(|id| (*id, address(*id))));
        self.start(id, (!voters.is_empty()).then_some(forced));
        self.close_batch(id);
        let status = self.raft(id).unwrap().status();
        self.print(&format!("{id} restarts {status}"));
    }

    /// Starts a new server that belongs to no cluster.
    pub(crate) fn join(&mut self, id: PeerId) {
        self.inboxes.insert(id, VecDeque::new());
        self.nodes.insert(id, Node::default());
        self.start(id, None);
        self.close_batch(id);
    }

    pub(crate) fn change(&mut self, leader: PeerId, change: Change) {
        match self.raft(leader).map(|raft| raft.change_members(change)) {
            Some(Ok(position)) => self.print(&format!("{leader} proposes {position} members")),
            Some(Err(refused)) => self.print(&format!("{leader} refuses: {refused:?}")),
            None => {}
        }
        self.close_batch(leader);
    }

    pub(crate) fn transfer(&mut self, leader: PeerId, to: Option<PeerId>) {
        match self.raft(leader).and_then(|raft| raft.transfer_leadership(to)) {
            Some(to) => self.print(&format!("{leader} transfers leadership to {to}")),
            None => self.print(&format!("{leader} transfers leadership to nobody")),
        }
        self.close_batch(leader);
    }

    /// Takes a snapshot, which is immediately durable, and compacts the log.
    pub(crate) fn snapshot(&mut self, id: PeerId, trailing: u64, kept_bytes: usize) {
        let node = self.nodes.get_mut(&id).unwrap();
        let Some(raft) = &mut node.raft else { return };
        let snapshot = snapshots::take_snapshot(raft, &node.applied);
        let at = snapshot.meta.position;
        let members = snapshot.meta.configuration.clone();
        node.disk.snapshot = Some(snapshot);
        raft.compact(at.index, trailing, kept_bytes);
        let base = raft.log().base();
        self.print(&format!("{id} has a snapshot at {at} {members}, its log begins behind {base}"));
        self.close_batch(id);
    }

    pub(crate) fn partition(&mut self, ids: &[PeerId]) {
        self.cut_off = ids.iter().copied().collect();
        let cut_off = &self.cut_off;
        for (id, inbox) in &mut self.inboxes {
            inbox.retain(|(sender, _)| cut_off.contains(sender) == cut_off.contains(id));
        }
    }

    pub(crate) fn heal(&mut self) {
        self.cut_off.clear();
    }
}

/// A filter that selects messages.
#[derive(Default)]
pub(crate) struct MessageFilter {
    /// The recipients to match. An empty list matches all recipients.
    pub(crate) to: Vec<PeerId>,
    /// The sender to match. `None` matches all senders.
    pub(crate) from: Option<PeerId>,
    /// The message kind to match. `None` matches all kinds.
    pub(crate) only: Option<String>,
    /// A message kind to exclude.
    pub(crate) except: Option<String>,
}

impl MessageFilter {
    fn has(&self, to: PeerId, from: PeerId, message: &Message) -> bool {
        let text = message.to_string();
        let is = |kind: &str| text.split(' ').next() == Some(kind);
        (self.to.is_empty() || self.to.contains(&to))
            && self.from.is_none_or(|only| only == from)
            && self.only.as_deref().is_none_or(is)
            && !self.except.as_deref().is_some_and(is)
    }
}

/// Returns the address of a node.
pub(crate) fn address(id: PeerId) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 8300 + u16::try_from(id.0.as_u128()).unwrap()))
}
