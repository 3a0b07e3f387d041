//! Tests of servers that lose their state.

use super::*;

type Sent = (PeerId, PeerId, Message, Annotation);

/// Three servers with a lossless network. The first is the leader.
struct Group {
    servers: Vec<Raft>,
    /// The server that receives no messages.
    down: Option<PeerId>,
    history: Vec<Sent>,
}

impl Group {
    fn new() -> Self {
        let servers = (1..=3).map(|n| Raft { id: peer(n), ..server(&[1, 2, 3]) }).collect();
        let mut group = Self { servers, down: None, history: Vec::new() };
        group.run(2);
        assert!(group.servers[0].is_leader());
        group
    }

    /// Fires the first server's timer `ticks` times, and delivers all resulting messages.
    fn run(&mut self, ticks: usize) {
        for _ in 0..ticks {
            let now = self.servers[0].poll_timeout().unwrap();
            self.servers[0].handle_timeout(now);
            for n in (0..3).cycle().take(30) {
                let raft = &mut self.servers[n];
                while raft.poll_committed().is_some() {}
                let annotated = settle(raft)
                    .into_iter()
                    .map(|(to, message)| (raft.id, to, message.clone(), raft.annotate(to, &message)));
                for sent in annotated.collect::<Vec<_>>() {
                    self.deliver(sent);
                }
            }
        }
    }

    fn deliver(&mut self, sent: Sent) {
        self.history.push(sent.clone());
        let (from, to, message, annotation) = sent;
        let now = self.servers[0].now();
        if let Some(raft) = self.servers.iter_mut().find(|raft| raft.id == to && self.down != Some(to)) {
            raft.handle_annotated(now, from, message, Some(annotation));
        }
    }

    /// Makes the third server forget an entry that it has acknowledged.
    fn roll_back(&mut self) {
        let copy = self.servers[2].clone();
        self.servers[0].propose("x".into()).unwrap();
        self.run(1);
        self.servers[2] = copy;
        self.run(3);
    }
}

#[test]
fn rolled_back_voter_is_readmitted_only_after_its_demotion() {
    let mut group = Group::new();
    group.roll_back();
    assert_eq!(group.servers[0].voter_on_probation(), Some(peer(3)));
    assert_eq!(group.servers[2].log().last(), group.servers[0].log().last());
    assert!(!group.servers[2].is_readmitted() && !group.servers[2].has_state());

    group.servers[0].demote(peer(3)).unwrap();
    group.run(2);
    assert!(group.servers[2].is_readmitted());
    group.servers[2].end_probation();
    group.run(1);
    group.servers[0].change_members(Change::Promote(peer(3))).unwrap();

    // Delayed copies of all messages, including the rejections and tickets, prove no further loss.
    for sent in group.history.clone() {
        group.deliver(sent);
        assert_eq!(group.servers[0].voter_on_probation(), None);
        assert!(group.servers[2].has_state());
    }
}

#[test]
fn voter_on_probation_completes_no_quorum() {
    let mut group = Group::new();
    group.roll_back();
    group.down = Some(peer(2));
    let lease = group.servers[0].lease_until();
    let position = group.servers[0].propose("y".into()).unwrap();
    group.run(3);
    assert!(group.servers[2].log().has(position) && group.servers[0].log().commit() < position.index);
    assert_eq!(group.servers[0].lease_until(), lease);
    group.run(20);
    assert_eq!((group.servers[0].status().role, group.servers[0].status().term), ("pre-candidate", Term(6)));
}
