//! Unit tests that drive a single agent directly, without the simulator.

mod activation;
mod check_states;
mod clock_steps;
mod draining;
pub(super) mod driver;
mod enrollment;
mod forced_members;
mod handshakes;
mod machines;
mod offloading;
mod small_disks;
mod snapshots;
mod turnover;
mod txn_and_queries;
mod watching;

use bytes::Bytes;

use super::Agent;
use crate::api::catalog::{self, Node, Registration};
use crate::api::{self, Call, Consistency, Error, ReadOptions, Reply, Response, kv, status};
use crate::config::{Config, Local};
use crate::disk::wal;
use crate::id::{CallId, Index, PeerId, Round};
use crate::io::Input;
use crate::peers::rpc::{Body, Forward, ForwardOutcome};
use crate::protocol::Protocol;
use crate::raft::MessageKind;
use crate::recovery::Recovered;
use crate::time::{Duration, Instant};
use driver::{Driver, config};

/// Returns the earliest timeout among raft, the open calls, storage and leadership. Gossip and the agent's services are
/// ignored.
fn next_timeout_without_gossip(agent: &Agent) -> Option<Instant> {
    let leadership = agent.leadership.poll_timeout(&super::RaftView::new(&agent.raft));
    let due = [agent.raft.poll_timeout(), agent.calls.poll_timeout(), agent.storage.poll_timeout(), leadership];
    due.into_iter().flatten().min()
}

impl Driver {
    fn put(&mut self, key: &'static str, value: &'static str) -> Option<Reply> {
        let id = self.call(put(key, value));
        self.reply(id)
    }

    /// Advances the clock to the election timeout, and adds the timeout to the current batch, which stays open.
    fn reach_election_timeout(&mut self) {
        self.now = self.agent.raft.poll_timeout().unwrap();
        self.handle(Input::Timeout);
    }

    /// Runs the agent until it is idle, and takes its messages. Returns the clients' key requests that it has
    /// forwarded, each with the receiver.
    fn take_forwarded(&mut self) -> Vec<(PeerId, Forward)> {
        self.settle();
        let forwarded = self.sent.drain(..).filter_map(|envelope| match envelope.body {
            Body::Forward(forward) if matches!(forward.call.request, api::Request::Kv(_)) => {
                Some((envelope.to, forward))
            }
            _ => None,
        });
        forwarded.collect()
    }

    /// Returns only the receivers from [`take_forwarded`](Self::take_forwarded).
    fn take_receivers(&mut self) -> Vec<PeerId> {
        self.take_forwarded().into_iter().map(|(to, _)| to).collect()
    }
}

fn put(key: &'static str, value: &'static str) -> kv::Request {
    kv::Request::Put { key: key.into(), value: value.into(), flags: 0, mode: kv::PutMode::Set }
}

fn get(key: &'static str, index: Index, consistency: Consistency) -> kv::Request {
    kv::Request::Get { key: key.into(), read: ReadOptions { consistency, index, wait: None } }
}

fn value(reply: Option<Reply>) -> (Option<Bytes>, Index) {
    match reply {
        Some(Ok(Response::KvEntries(read))) => (read.value.first().map(|e| e.value.clone()), read.meta.index),
        other => panic!("no entries: {other:?}"),
    }
}

#[test]
fn server_that_lost_its_log_does_not_bootstrap() {
    let recovered = Recovered { must_rejoin: true, ..Recovered::default() };
    let mut lone = Driver::start(config(1), recovered);
    lone.input(Input::Timeout);
    lone.wait_until(Instant::from_millis(60_000));
    assert!(!lone.agent.raft().is_leader(), "a server that lost its log must not bootstrap");
}

#[test]
fn log_mark_follows_each_write_and_stops_when_idle() {
    let mut lone = Driver::lone();
    for n in 0..5 {
        lone.put("a", "1");
        let last = lone.agent.raft().persisted_seq();
        let marked = |lone: &Driver| lone.agent.has_marked(last);
        assert!(n == 0 || !marked(&lone), "renewals have pauses between them");
        lone.wait_until(lone.now + Duration::from_millis(60));
        assert!(marked(&lone), "the log mark covers the last write without further input");
    }
    assert!(lone.agent.raft().has_unsaved_commit());
    lone.wait_until(lone.now + Duration::from_secs(2));
    assert!(!lone.agent.raft().has_unsaved_commit(), "the commit index is saved without a further entry");
    assert_eq!(lone.agent.storage.poll_timeout(), None, "an idle agent writes nothing");
}

#[test]
fn single_server_elects_itself_immediately_and_serves() {
    let mut lone = Driver::lone();
    assert_eq!(lone.agent.store().protocol(), Protocol::NEWEST);
    assert_eq!(lone.put("a", "1"), Some(Ok(Response::Done(true))));
    for consistency in [Consistency::Default, Consistency::Consistent, Consistency::Stale] {
        let id = lone.call(get("a", Index(0), consistency));
        assert_eq!(value(lone.reply(id)).0, Some("1".into()));
        let from_view = lone.agent.view().answer(lone.now, &Call::new(get("a", Index(0), consistency)));
        assert_eq!(value(from_view).0, Some("1".into()));
    }
    let id = lone.call(status::Request::Leader);
    assert_eq!(lone.reply(id), Some(Ok(Response::Leader(Some("127.0.0.1:8300".parse().unwrap())))));
}

/// Checks that anti-entropy starts its catalog writes as soon as its catalog reads finish. The agent must not wait for
/// another input, even if it has no other work in that batch.
#[test]
fn internal_calls_advance_without_another_input() {
    let mut lone = Driver::new(Config { local: Local::default(), ..config(1) });
    let service = api::agent::ServiceDefinition { name: "web".into(), ..Default::default() };
    lone.call(api::agent::Request::RegisterService(Box::new(service)));
    for _ in 0..10 {
        lone.wait_until(lone.now + Duration::from_secs(30));
    }
    assert!(lone.agent.store().services_of("n1").any(|service| service.name == "web"));
}

#[test]
fn blocked_query_wakes_only_for_its_key() {
    let mut lone = Driver::lone();
    lone.put("a", "1");
    let first = lone.call(get("a", Index(0), Consistency::Default));
    let (_, index) = value(lone.reply(first));
    let id = lone.call(get("a", index, Consistency::Default));
    lone.put("b", "1");
    assert_eq!(lone.reply(id), None);
    assert_eq!(lone.agent.open_calls(), (1, 0));
    lone.put("a", "2");
    assert_eq!(value(lone.reply(id)).0, Some("2".into()));
    assert_eq!(lone.agent.open_calls(), (0, 0));
}

#[test]
fn blocked_query_returns_the_current_result_at_its_timeout() {
    let mut lone = Driver::lone();
    lone.put("a", "1");
    let first = lone.call(get("a", Index(0), Consistency::Default));
    let (_, index) = value(lone.reply(first));
    let wait = Some(Duration::from_secs(16));
    let id = lone.call(kv::Request::Get {
        key: "a".into(),
        read: ReadOptions { consistency: Consistency::Default, index, wait },
    });
    lone.wait_until(lone.now + Duration::from_secs(16) - Duration::from_nanos(1));
    assert_eq!(lone.reply(id), None);
    // As in Consul, jitter adds up to a sixteenth of the wait time.
    lone.wait_until(lone.now + Duration::from_secs(1) + Duration::from_nanos(1));
    assert_eq!(value(lone.reply(id)), (Some("1".into()), index));
}

#[test]
fn hangup_removes_the_blocked_query() {
    let mut lone = Driver::lone();
    let id = lone.call(get("a", Index(1), Consistency::Default));
    assert_eq!(lone.agent.open_calls(), (1, 0));
    lone.input(Input::Hangup { id });
    assert_eq!(lone.agent.open_calls(), (0, 0));
    lone.put("a", "1");
    assert_eq!(lone.reply(id), None);
    // Wait until the log mark has been written.
    lone.wait_until(lone.now + Duration::from_secs(1));
    assert_eq!(
        next_timeout_without_gossip(&lone.agent),
        Some(Instant::from_millis(60_000)),
        "only the member reconciliation timer remains"
    );
}

#[test]
fn oversized_or_unroutable_calls_are_rejected() {
    let mut lone = Driver::lone();
    let limit = 512 << 10;
    let write = |size: usize| kv::Request::Put {
        key: "big".into(),
        value: vec![0; size].into(),
        flags: 0,
        mode: kv::PutMode::Set,
    };
    let id = lone.call(write(limit + 1));
    assert_eq!(lone.reply(id), Some(Err(Error::ValueTooLarge { limit })));
    let id = lone.call(write(limit));
    assert_eq!(lone.reply(id), Some(Ok(Response::Done(true))));
    let elsewhere = Call { datacenter: Some("dc2".into()), ..Call::new(put("a", "1")) };
    lone.input(Input::Call { id: CallId(99), call: elsewhere, is_audited: false });
    assert_eq!(lone.reply(CallId(99)), Some(Err(Error::NoPathToDatacenter)));
}

#[test]
fn full_disk_rejects_writes_but_serves_reads() {
    let mut lone = Driver::lone();
    lone.put("a", "1");
    lone.has_space = false;
    let refused = (0..100).any(|_| {
        let id = lone.call(kv::Request::Put {
            key: "fill".into(),
            value: vec![1; 500 << 10].into(),
            flags: 0,
            mode: kv::PutMode::Set,
        });
        lone.reply(id) == Some(Err(Error::DiskFull))
    });
    assert!(refused, "all writes were accepted on a full disk");
    let id = lone.call(get("a", Index(0), Consistency::Default));
    assert_eq!(value(lone.reply(id)).0, Some("1".into()));
    lone.has_space = true;
    lone.wait_until(lone.now + Duration::from_secs(5));
    assert_eq!(lone.put("a", "2"), Some(Ok(Response::Done(true))));
}

#[test]
fn tombstones_are_reaped_after_their_ttl() {
    let mut lone = Driver::lone();
    lone.put("a", "1");
    let id = lone.call(kv::Request::Delete { key: "a".into(), cas: None });
    assert_eq!(lone.reply(id), Some(Ok(Response::Done(true))));
    let gone = lone.call(get("a", Index(0), Consistency::Default));
    let (_, deleted_at) = value(lone.reply(gone));
    lone.wait_until(lone.now + Duration::from_secs(899));
    assert_eq!(lone.agent.store().tombstone_len(), 1);
    lone.wait_until(lone.now + Duration::from_secs(60));
    assert_eq!(lone.agent.store().tombstone_len(), 0);
    // Reaping the tombstone does not make the index go backwards.
    let gone = lone.call(get("a", Index(0), Consistency::Default));
    assert!(value(lone.reply(gone)).1 >= deleted_at);
    assert_eq!(
        next_timeout_without_gossip(&lone.agent),
        Some(Instant::from_millis(960_000)),
        "only the member reconciliation timer remains"
    );
}

/// Checks that a server adds no jitter to the wait time of a forwarded query. The forwarding agent has already added
/// jitter, and gives up soon after the wait time ends.
#[test]
fn forwarded_query_blocks_only_for_its_remaining_wait() {
    for (wait, least, most) in [(Duration::from_secs(40), 40_000, 40_000), (Duration::ZERO, 0, 0)] {
        let mut lone = Driver::lone();
        lone.put("a", "1");
        let index = lone.agent.store().index();
        let read = ReadOptions { consistency: Consistency::Default, index, wait: Some(wait) };
        lone.hear_call(2, kv::Request::Get { key: "a".into(), read });
        lone.wait_until(Instant::from_millis(least) - Duration::from_nanos(1));
        assert_eq!(lone.agent.open_calls().0, usize::from(most > 0), "{wait:?}");
        lone.wait_until(Instant::from_millis(most));
        assert_eq!(lone.agent.open_calls(), (0, 0), "{wait:?}");
    }
}

/// Checks that an agent's first registration adds the `serfHealth` check to its node. This matters if the agent dies
/// before gossip has announced it: without `serfHealth`, its node would never be removed from the catalog.
#[test]
fn first_registration_of_an_agent_includes_the_serf_check() {
    let mut lone = Driver::lone();
    for (name, id) in [("agent", 2), ("outside", 3)] {
        let node = Node { name: name.into(), id: PeerId::numbered(id).0.to_string(), ..Node::default() };
        let node = Node { address: "10.0.0.2".into(), ..node };
        let registration = Registration { node, service: None, checks: Vec::new() };
        lone.hear_call(2, catalog::Request::Register(Box::new(registration)));
    }
    let store = lone.agent.store();
    let checks = |node| store.checks_of(node).map(|check| [&*check.id, &*check.status]).collect::<Vec<_>>();
    assert_eq!(store.nodes().count(), 3);
    assert_eq!(checks("agent"), [["serfHealth", "passing"]]);
    assert_eq!(checks("outside"), [[""; 2]; 0]);
}

fn heartbeat() -> MessageKind {
    MessageKind::Heartbeat { commit: Index(0), round: Round(1) }
}

#[test]
fn call_survives_leadership_won_and_lost_in_one_batch() {
    let mut server = Driver::new(config(3));
    server.reach_election_timeout();
    server.settle();
    server.hear_raft(2, 2, MessageKind::PreVoteReply { granted: true });
    server.settle();
    server.hear_raft(2, 2, MessageKind::VoteReply { granted: true });
    assert!(server.agent.raft().is_leader());
    server.submit(get("a", Index(0), Consistency::Consistent));
    server.hear_raft(3, 3, heartbeat());
    assert_eq!(server.take_receivers(), [PeerId::numbered(3)]);
}

#[test]
fn held_call_is_forwarded_once_the_leader_is_heard_again() {
    let mut server = Driver::new(config(3));
    server.hear_raft(2, 2, heartbeat());
    server.settle();
    server.reach_election_timeout();
    assert_eq!(server.agent.raft().leader(), None);
    server.submit(get("a", Index(0), Consistency::Consistent));
    server.hear_raft(2, 2, heartbeat());
    assert_eq!(server.take_receivers(), []);
    server.wait_until(server.now + server.agent.cx.config.raft.election_timeout);
    assert_eq!(server.take_receivers(), [PeerId::numbered(2)]);
}

#[test]
fn long_blocked_query_gets_the_full_wait_for_the_next_leader() {
    let mut server = Driver::new(config(3));
    server.hear_raft(2, 2, heartbeat());
    server.submit(get("a", Index(9), Consistency::Default));
    let (_, Forward { id, origin, term, .. }) = server.take_forwarded().pop().expect("the leader is asked");
    let leader_wait = server.agent.cx.config.limits.leader_wait;
    server.now = server.now + leader_wait * 3;
    let outcome = ForwardOutcome::NotLeader { term, leader: None };
    server.hear(2, Body::ForwardReply { id, origin, outcome });
    server.now = server.now + leader_wait / 2;
    server.handle(Input::Timeout);
    server.hear_raft(3, 3, heartbeat());
    server.handle(Input::Timeout);
    assert_eq!(server.take_receivers(), [PeerId::numbered(3)], "the request is not abandoned early");
}

/// Checks that a read sees all writes that were acknowledged before a restart. This test covers an edge case found by
/// the simulator: one batch contains both the read and the confirmation that the new term's first entry is durable.
#[test]
fn read_in_first_batch_of_a_term_sees_earlier_commits() {
    let mut lone = Driver::lone();
    assert_eq!(lone.put("a", "1"), Some(Ok(Response::Done(true))));
    let entries: Vec<_> = lone.agent.raft().log().from(Index(1)).cloned().collect();
    let hard_state = crate::raft::HardState { term: lone.agent.raft_status().term, ..Default::default() };
    let log = wal::Recovered { hard_state, entries, ..wal::Recovered::default() };
    let mut lone = Driver::start(config(1), Recovered { log, ..Recovered::default() });

    // Confirm the write of the vote immediately. Delay the confirmation of the term's first entry, so that it arrives
    // in the same batch as a call.
    lone.completions.push_back(Input::Timeout);
    loop {
        while let Some(completion) = lone.completions.pop_front() {
            lone.handle(completion);
        }
        lone.drain();
        assert!(!lone.completions.is_empty(), "the server writes its vote and its first entry");
        if lone.agent.raft().is_leader() {
            break;
        }
    }
    while let Some(completion) = lone.completions.pop_front() {
        lone.handle(completion);
    }
    let id = lone.call(get("a", Index(0), Consistency::Default));
    assert_eq!(value(lone.reply(id)).0, Some("1".into()));
}
