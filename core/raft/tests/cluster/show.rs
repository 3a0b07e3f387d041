//! Formats the output of the golden scripts, and checks the invariants after every command.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use lictor_base::id::{Index, PeerId};
use lictor_base::time::Instant;
use lictor_raft::{Entry, Event, Payload, Position, Raft, Role};

use super::Cluster;

impl Cluster {
    pub(crate) fn show_status(&mut self) {
        let lines: Vec<String> = self
            .nodes
            .iter()
            .map(|(id, node)| match &node.raft {
                Some(raft) => format!("{id} {}", raft.status()),
                None => format!("{id} down"),
            })
            .collect();
        lines.iter().for_each(|line| self.print(line));
    }

    pub(crate) fn show_log(&mut self, id: PeerId) {
        let mut line = format!("{id}");
        let Some(raft) = self.raft(id) else { return };
        if raft.log().base() != Position::START {
            let _ = write!(line, " {}:snapshot", raft.log().base());
        }
        for entry in raft.log().from(Index(1)) {
            let text = match &entry.payload {
                Payload::Noop => "noop".into(),
                Payload::Configuration(_) => "members".into(),
                Payload::Command(value) => String::from_utf8_lossy(value),
            };
            let _ = write!(line, " {}:{text}", entry.position());
        }
        self.print(&line);
    }

    pub(crate) fn show_members(&mut self, id: PeerId) {
        let Some(raft) = self.raft(id) else { return };
        let (at, forced) = (raft.membership().latest_index(), raft.forced_members().is_some());
        let named = if forced { "forced".to_owned() } else { format!("index={at}") };
        let line = format!("{id} {named} {}", raft.members());
        self.print(&line);
    }

    pub(crate) fn show_address(&mut self, id: PeerId, of: PeerId) {
        let address = self.raft(id).and_then(|raft| raft.address(of));
        self.print(&format!("{id} finds {of} at {}", address.map_or("no address".to_owned(), |at| at.to_string())));
    }

    pub(crate) fn show_progress(&mut self, id: PeerId) {
        let Some(Role::Leader(leader)) = self.raft(id).map(|raft| raft.role().clone()) else {
            return self.print(&format!("{id} does not lead"));
        };
        for (peer, progress) in &leader.progress {
            self.print(&format!("{id} sees {peer} {progress}"));
        }
    }

    pub(crate) fn show_lease(&mut self, id: PeerId) {
        let now = self.now;
        let Some(raft) = self.raft(id) else { return };
        let (until, round) = (raft.lease_until(), raft.confirmed_round());
        let lease = match until {
            Instant::NEVER => "for ever".to_owned(),
            until if until <= now => "none".to_owned(),
            until => format!("{:?} more", until.since(now)),
        };
        let round = round.map_or("unknown".to_owned(), |round| round.to_string());
        self.print(&format!("{id} lease: {lease}, confirmed round: {round}"));
    }

    pub(super) fn show_event(&mut self, id: PeerId, event: Event) -> Option<String> {
        match event {
            Event::BecameLeader { term } => {
                let first = *self.leaders.entry(term).or_insert(id);
                assert_eq!(first, id, "two leaders in term {term}");
                Some(format!("{id} leads term {term}"))
            }
            Event::SteppedDown { term, reason } => Some(format!("{id} steps down from term {term}: {reason:?}")),
            Event::Campaigning { term } => Some(format!("{id} campaigns for term {term}")),
            Event::LeaderChanged { .. } => None,
        }
    }

    /// Checks the invariants that must hold after every command. `close_batch` asserts further invariants.
    pub(crate) fn check(&self) {
        let up: Vec<(&PeerId, &Raft)> =
            self.nodes.iter().filter_map(|(id, node)| Some((id, node.raft.as_ref()?))).collect();
        self.check_logs(&up);
        for (id, raft) in &up {
            let (status, disk) = (raft.status(), &self.nodes[id].disk);
            assert!(status.durable <= status.last.index, "{id} {status}");
            for entry in raft.log().from(Index(1)).take_while(|entry| entry.index <= status.durable) {
                assert!(
                    disk.holds(entry.position()),
                    "{id} reports {} as durable, but the entry is not on disk",
                    entry.position()
                );
            }
            if raft.lease_until() > self.now {
                let rival = up.iter().find(|(_, other)| other.is_leader() && other.status().term > status.term);
                assert!(rival.is_none(), "{id} holds a lease, and {rival:?} leads");
            }
        }
    }

    /// Checks log matching (thesis 3.5).
    fn check_logs(&self, up: &[(&PeerId, &Raft)]) {
        let positions = |raft: &Raft| -> BTreeMap<Index, Position> {
            let base = raft.log().base();
            let entries = raft.log().from(Index(1)).map(Entry::position);
            std::iter::once(base).chain(entries).map(|position| (position.index, position)).collect()
        };
        let logs: Vec<_> = up.iter().map(|(id, raft)| (id, positions(raft))).collect();
        for (a, ours) in &logs {
            for (b, theirs) in &logs {
                let both = ours.iter().filter_map(|(index, position)| Some((position, theirs.get(index)?)));
                let agree: Vec<bool> = both.map(|(x, y)| x == y).collect();
                let shared = agree.iter().rposition(|agree| *agree).map_or(0, |n| n + 1);
                assert!(agree[..shared].iter().all(|agree| *agree), "{a} and {b} share an entry but differ before it");
            }
        }
    }
}
