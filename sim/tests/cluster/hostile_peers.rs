//! Tests that an agent keeps running when its peers send invalid or unexpected messages.

use bytes::Bytes;
use lictor_core::agent::Agent;
use lictor_core::api::{Call, ReadOptions, Request, agent, kv};
use lictor_core::id::{CallId, Index, PeerId, Term};
use lictor_core::io::{Input, JobOutcome, Notice, Output};
use lictor_core::protocol::Protocol;
use lictor_core::raft::{Entry, Message, MessageKind, Payload, Position};
use lictor_core::recovery::Recovered;
use lictor_core::rng::Rng;
use lictor_core::rpc::{Body, Envelope, Forward};
use lictor_core::time::Instant;
use lictor_core::wire::{Malformed, decode, encode};
use lictor_samples::value_of_each_variant;
use lictor_sim::Cluster;
use lictor_sim::cluster::{address, initial_servers, peer_id};

use crate::support::{ClusterExt as _, DONE, SECOND};

/// The server under test. It receives the recorded messages of a real cluster, mixed with invalid messages. Its
/// outgoing messages are discarded.
struct Victim {
    agent: Agent,
    dropped: Vec<Malformed>,
}

impl Victim {
    fn new(seed: u64) -> Self {
        let config = initial_servers(3).remove(1);
        Self { agent: Agent::start(config, seed, Recovered::default(), Instant::ZERO), dropped: Vec::new() }
    }

    fn feed(&mut self, now: Instant, input: Input) {
        self.agent.handle(now, input);
        while let Some(output) = self.agent.poll() {
            let answer = match output {
                Output::Persist(write) => Input::Persisted(write.seq),
                Output::Job(job) => Input::JobDone { id: job.id, outcome: JobOutcome::Done },
                Output::Reserve { file, size } => Input::Reserved { file, size, granted: true },
                Output::Notice(Notice::Dropped { reason, .. }) => {
                    self.dropped.push(reason);
                    continue;
                }
                Output::Notice(notice) => {
                    assert!(!notice.is_fatal(), "{notice:?}");
                    continue;
                }
                _ => continue,
            };
            self.agent.handle(now, answer);
        }
    }
}

/// Runs a cluster of three servers, and returns the recorded messages that were sent to server 2.
fn recorded() -> Vec<(Instant, Envelope)> {
    let mut cluster = Cluster::new(5);
    cluster.record_messages();
    for config in initial_servers(3) {
        cluster.start(config);
    }
    cluster.wait_for("there is a leader", SECOND * 10, |cluster| cluster.leader().is_some());
    for n in 0..60 {
        assert_eq!(cluster.put_at(1 + n % 3, "k", "v"), DONE);
    }
    let recorded = cluster.take_messages();
    recorded.into_iter().filter(|(_, envelope)| envelope.to == peer_id(2)).collect()
}

/// Changes some bytes of a message. Returns `None` if the result cannot be decoded.
fn damaged(envelope: &Envelope, rng: &mut Rng) -> Option<Envelope> {
    let mut bytes = encode(&envelope.body);
    for _ in 0..=rng.below(3) {
        let at = rng.below(bytes.len() as u64) as usize;
        // The bytes 251 to 255 start or fill large integers in the encoding.
        bytes[at] = if rng.below(2) == 0 { 250 + rng.below(6) as u8 } else { rng.below(256) as u8 };
    }
    Some(Envelope { body: decode(&bytes).ok()?, ..envelope.clone() })
}

#[test]
#[ignore = "slow"]
fn corrupted_messages_do_not_cause_a_panic() {
    let recorded = recorded();
    let mut read = 0;
    for seed in 0..30 {
        let (mut victim, mut rng) = (Victim::new(seed), Rng::seeded(seed));
        for (now, envelope) in &recorded {
            victim.feed(*now, Input::Packet(envelope.clone().into()));
            for _ in 0..rng.below(3) {
                if let Some(damaged) = damaged(envelope, &mut rng) {
                    victim.feed(*now, Input::Packet(damaged.into()));
                    read += 1;
                }
            }
        }
    }
    assert!(read > 1_000, "only {read} damaged messages could be read");
}

#[test]
#[ignore = "slow"]
fn unexpected_messages_do_not_cause_a_panic() {
    let recorded = recorded();
    let template = &recorded[0].1;
    let mut victim = Victim::new(1);
    for (number, (now, envelope)) in recorded.iter().enumerate() {
        victim.feed(*now, Input::Packet(envelope.clone().into()));
        if number % 40 == 0 {
            for unexpected in value_of_each_variant::<Envelope>() {
                victim.feed(*now, Input::Packet(Envelope { body: unexpected.body, ..template.clone() }.into()));
            }
        }
    }
}

fn say(victim: &mut Victim, from: PeerId, body: Body) {
    let cluster = lictor_core::wire::cluster_tag("dc1");
    let envelope = Envelope {
        from,
        to: peer_id(2),
        address: address(1),
        cluster,
        body,
        knows: Protocol::NEWEST,
        reads: Protocol::NEWEST,
    };
    victim.feed(Instant::ZERO, Input::Packet(envelope.into()));
}

#[test]
fn forwarded_agent_requests_are_dropped() {
    let mut victim = Victim::new(1);
    let forward = |request: Request| {
        Body::Forward(Forward { id: CallId(1), origin: 1, term: Term(0), run: 0, call: Call::new(request) })
    };
    say(&mut victim, peer_id(1), forward(agent::Request::Leave.into()));
    say(&mut victim, peer_id(1), forward(agent::Request::RegisterCheck(Box::default()).into()));
    assert_eq!(victim.dropped, [Malformed::Request; 2]);
    let get = kv::Request::Get { key: "k".into(), read: ReadOptions::default() };
    say(&mut victim, peer_id(1), forward(get.into()));
    assert_eq!(victim.dropped.len(), 2);
}

#[test]
fn invalid_terms_and_entries_are_dropped() {
    let mut victim = Victim::new(1);
    let raft = |term, kind| Body::Raft(Message { term: Term(term), kind });
    let last = Position { index: Index(9), term: Term(9) };
    say(&mut victim, peer_id(1), raft(u64::MAX, MessageKind::Vote { last, transfer: true }));
    let prev = victim.agent.raft().log().last();
    let nonsense = Payload::Command(Bytes::from_static(b"\xff\xff"));
    let append = |payload, term| {
        let entries = vec![Entry { index: prev.index.next(), term: Term(term), payload }];
        raft(term, MessageKind::Append { prev, entries, commit: Index(9) })
    };
    say(&mut victim, peer_id(1), append(nonsense, 5));
    assert_eq!(victim.dropped, [Malformed::Term(Term(u64::MAX)), Malformed::Body]);
    assert_eq!(victim.agent.raft().log().last(), prev);
    say(&mut victim, peer_id(1), append(Payload::Noop, 5));
    assert_eq!(victim.agent.raft().status().term, Term(5));
    assert_eq!(victim.agent.raft().log().last().index, prev.index.next());
}

#[test]
fn server_stays_reachable_after_a_message_from_its_former_address() {
    let mut cluster = Cluster::servers(3);
    let (leader, candidate) = (cluster.run_until_leader(), cluster.follower());
    let voter = 6 - leader - candidate;
    cluster.cut(voter, candidate);
    cluster.kill(leader);
    cluster.run(SECOND * 3);
    let (from, to, knows) = (peer_id(voter), peer_id(candidate), Protocol::NEWEST);
    let tag = lictor_core::wire::cluster_tag("dc1");
    let former = ([10, 1, 0, u8::try_from(voter).unwrap()], 8300).into();
    let delayed = Envelope { from, to, address: former, cluster: tag, body: Body::LeaderQuery, knows, reads: knows };
    cluster.input(candidate, Input::Packet(delayed.into()));
    cluster.run(SECOND);
    cluster.record_messages();
    cluster.run(SECOND * 10);
    let is_vote = |body: &Body| matches!(body, Body::Raft(Message { kind: MessageKind::PreVoteReply { .. }, .. }));
    assert!(cluster.take_messages().iter().any(|(_, sent)| sent.from == from && is_vote(&sent.body)));
}
