//! Unit tests that drive a single agent directly, without the simulator.

mod draining;
mod machines;
mod offloading;
mod snapshots;
mod txn_and_queries;
mod watching;

use bytes::Bytes;

use super::Agent;
use crate::api::catalog::{self, Node, Registration};
use crate::api::{self, Call, Consistency, Error, ReadOptions, Reply, Response, kv, status};
use crate::config::{self, Config, Limits};
use crate::disk::wal;
use crate::id::{CallId, Index, PeerId, Round, Term};
use crate::io::{BackgroundTask, FileOp, Input, JobOutcome, Output};
use crate::peers::rpc::{Body, Envelope, Forward, ForwardOutcome};
use crate::raft::{Configuration, Message, MessageKind};
use crate::recovery::Recovered;
use crate::time::{Duration, Instant};

/// Returns the earliest timeout among raft, the open calls, storage and leadership. Gossip and the agent's services are
/// ignored.
fn next_timeout_without_gossip(agent: &Agent) -> Option<Instant> {
    let leadership = agent.leadership.poll_timeout(&super::RaftView::new(&agent.raft));
    let due = [agent.raft.poll_timeout(), agent.calls.poll_timeout(), agent.storage.poll_timeout(), leadership];
    due.into_iter().flatten().min()
}

/// A single-server cluster with a disk that completes every write immediately.
struct Lone {
    agent: Agent,
    now: Instant,
    calls: u64,
    replies: Vec<(CallId, Reply)>,
    /// Whether the disk has space for reservations.
    has_space: bool,
    written: usize,
    /// The background tasks that the test has not run yet.
    tasks: Vec<BackgroundTask>,
}

impl Lone {
    fn new() -> Self {
        // Disable anti-entropy, so that the server only sends and writes what the test requests.
        Self::with(config::Local { sync_interval: Duration::ZERO, ..config::Local::default() })
    }

    fn with(local: config::Local) -> Self {
        Self::recovered(local, Recovered::default())
    }

    fn recovered(local: config::Local, recovered: Recovered) -> Self {
        let (id, address) = (PeerId::numbered(1), "127.0.0.1:8300".parse().unwrap());
        let config = Config {
            bootstrap: Some(Configuration::new([(id, address)])),
            limits: Limits { max_wait: Duration::from_secs(60), ..Limits::default() },
            local,
            ..Config::new(id, "n1", address)
        };
        let agent = Agent::new(config, 7, recovered, Instant::ZERO);
        let mut lone = Self {
            agent,
            now: Instant::ZERO,
            calls: 0,
            replies: Vec::new(),
            has_space: true,
            written: 0,
            tasks: Vec::new(),
        };
        lone.input(Input::Timeout);
        lone
    }

    fn input(&mut self, input: Input) {
        let mut inputs = vec![input];
        while let Some(input) = inputs.pop() {
            self.agent.handle_input(self.now, input);
            while let Some(output) = self.agent.poll_output() {
                match output {
                    Output::Reply { id, reply } => self.replies.push((id, reply)),
                    Output::Background(task) => self.tasks.push(task),
                    Output::Persist(write) => {
                        self.written += write.ops.iter().filter(|op| matches!(op, FileOp::Write { .. })).count();
                        inputs.push(Input::Persisted(write.seq));
                    }
                    Output::Reserve { file, size } => {
                        inputs.push(Input::Reserved { file, size, granted: self.has_space });
                    }
                    Output::Job(job) => inputs.push(Input::JobDone { id: job.id, outcome: JobOutcome::Done }),
                    Output::Message { envelope, .. } => {
                        assert!(
                            matches!(envelope.body, Body::ForwardReply { .. }),
                            "a lone server has nobody to talk to"
                        );
                    }
                    _ => {}
                }
            }
            assert!(!self.agent.open_batch, "the agent left a batch open");
        }
    }

    fn call(&mut self, request: impl Into<crate::api::Request>) -> CallId {
        self.calls += 1;
        let id = CallId(self.calls);
        self.input(Input::Call { id, call: Call::new(request) });
        id
    }

    /// Delivers a call that the agent `from` has forwarded.
    fn hear_call(&mut self, from: u64, request: impl Into<api::Request>) {
        self.calls += 1;
        let (id, term) = (CallId(self.calls), self.agent.raft_status().term);
        self.input(Input::Message(Envelope {
            from: PeerId::numbered(from),
            to: PeerId::numbered(1),
            address: "127.0.0.1:8300".parse().unwrap(),
            cluster: crate::peers::wire::cluster_tag("dc1"),
            body: Body::Forward(Forward { id, origin: from, term, run: 0, call: Call::new(request) }),
            knows: crate::protocol::Protocol::default(),
            reads: crate::protocol::Protocol::default(),
        }));
    }

    fn wait_until(&mut self, now: Instant) {
        while let Some(due) = self.agent.poll_timeout().filter(|due| *due <= now) {
            self.now = self.now.max(due);
            self.input(Input::Timeout);
        }
        self.now = now;
    }

    fn reply(&mut self, id: CallId) -> Option<Reply> {
        let at = self.replies.iter().position(|(other, _)| *other == id)?;
        Some(self.replies.remove(at).1)
    }

    fn put(&mut self, key: &'static str, value: &'static str) -> Option<Reply> {
        let id = self.call(put(key, value));
        self.reply(id)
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
    let mut lone = Lone::recovered(config::Local::default(), recovered);
    lone.wait_until(Instant::from_millis(60_000));
    assert!(!lone.agent.raft().is_leader(), "a server that lost its log must not bootstrap");
}

#[test]
fn log_mark_follows_each_write_and_stops_when_idle() {
    let mut lone = Lone::new();
    for n in 0..5 {
        lone.put("a", "1");
        let last = lone.agent.raft().persisted_seq();
        let marked = |lone: &Lone| lone.agent.has_marked(last);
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
    let mut lone = Lone::new();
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
    let mut lone = Lone::with(config::Local::default());
    let service = api::agent::ServiceDefinition { name: "web".into(), ..Default::default() };
    lone.call(api::agent::Request::RegisterService(Box::new(service)));
    for _ in 0..10 {
        lone.wait_until(lone.now + Duration::from_secs(30));
    }
    assert!(lone.agent.store().services_of("n1").any(|service| service.name == "web"));
}

#[test]
fn blocked_query_wakes_only_for_its_key() {
    let mut lone = Lone::new();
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
    let mut lone = Lone::new();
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
    let mut lone = Lone::new();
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
    let mut lone = Lone::new();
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
    lone.input(Input::Call { id: CallId(99), call: elsewhere });
    assert_eq!(lone.reply(CallId(99)), Some(Err(Error::NoPathToDatacenter)));
}

#[test]
fn full_disk_rejects_writes_but_serves_reads() {
    let mut lone = Lone::new();
    lone.put("a", "1");
    lone.has_space = false;
    let before = lone.written;
    let refused = (0..100).any(|_| {
        let id = lone.call(kv::Request::Put {
            key: "fill".into(),
            value: vec![1; 500 << 10].into(),
            flags: 0,
            mode: kv::PutMode::Set,
        });
        lone.reply(id) == Some(Err(Error::DiskFull))
    });
    assert!(refused, "{} writes were accepted on a full disk", lone.written - before);
    let id = lone.call(get("a", Index(0), Consistency::Default));
    assert_eq!(value(lone.reply(id)).0, Some("1".into()));
    lone.has_space = true;
    lone.wait_until(lone.now + Duration::from_secs(5));
    assert_eq!(lone.put("a", "2"), Some(Ok(Response::Done(true))));
}

#[test]
fn tombstones_are_reaped_after_their_ttl() {
    let mut lone = Lone::new();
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
        let mut lone = Lone::new();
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
    let mut lone = Lone::new();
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

/// One server of a three-server cluster. The test supplies the messages of the other two.
struct OneOfThree {
    agent: Agent,
    now: Instant,
}

impl OneOfThree {
    fn new() -> Self {
        let lone = Lone::new();
        let members = (1..=3).map(|n| (PeerId::numbered(n), "127.0.0.1:8300".parse().unwrap()));
        let config = Config { bootstrap: Some(Configuration::new(members)), ..(*lone.agent.cx.config).clone() };
        let mut server = Self { agent: Agent::new(config, 7, Recovered::default(), Instant::ZERO), now: Instant::ZERO };
        server.drain();
        server
    }

    /// Delivers a raft message to the agent, but does not poll the agent's outputs. The current batch of inputs
    /// therefore stays open.
    fn hear(&mut self, from: u64, term: u64, kind: MessageKind) {
        self.hear_body(from, Body::Raft(Message { term: Term(term), kind }));
    }

    fn hear_body(&mut self, from: u64, body: Body) {
        let (from, to) = (PeerId::numbered(from), PeerId::numbered(1));
        let cluster = crate::peers::wire::cluster_tag("dc1");
        self.agent.handle_input(
            self.now,
            Input::Message(Envelope {
                from,
                to,
                address: "127.0.0.1:8300".parse().unwrap(),
                cluster,
                body,
                knows: crate::protocol::Protocol::default(),
                reads: crate::protocol::Protocol::default(),
            }),
        );
    }

    fn read(&mut self) {
        let call = Call::new(get("a", Index(0), Consistency::Consistent));
        self.agent.handle_input(self.now, Input::Call { id: CallId(1), call });
    }

    fn elapse_to_next(&mut self) {
        self.now = next_timeout_without_gossip(&self.agent).unwrap();
        self.agent.handle_input(self.now, Input::Timeout);
    }

    /// Drains the agent's outputs, and reports each log write as durable at once. Returns the destination server of
    /// each KV read that the agent forwarded.
    fn drain(&mut self) -> Vec<PeerId> {
        let mut forwarded = Vec::new();
        while let Some(output) = self.agent.poll_output() {
            match output {
                Output::Persist(write) => self.agent.handle_input(self.now, Input::Persisted(write.seq)),
                Output::Message { envelope, .. } if is_forwarded_read(&envelope.body) => forwarded.push(envelope.to),
                _ => {}
            }
        }
        forwarded
    }
}

/// Returns whether a message forwards a client's key read, as opposed to one of the agent's internal calls.
fn is_forwarded_read(body: &Body) -> bool {
    matches!(body, Body::Forward(forward) if matches!(forward.call.request, api::Request::Kv(_)))
}

fn heartbeat() -> MessageKind {
    MessageKind::Heartbeat { commit: Index(0), round: Round(1) }
}

#[test]
fn call_survives_leadership_won_and_lost_in_one_batch() {
    let mut server = OneOfThree::new();
    server.elapse_to_next();
    server.drain();
    server.hear(2, 2, MessageKind::PreVoteReply { granted: true });
    server.drain();
    server.hear(2, 2, MessageKind::VoteReply { granted: true });
    assert!(server.agent.raft().is_leader());
    server.read();
    server.hear(3, 3, heartbeat());
    assert_eq!(server.drain(), [PeerId::numbered(3)]);
}

#[test]
fn held_call_is_forwarded_once_the_leader_is_heard_again() {
    let mut server = OneOfThree::new();
    server.hear(2, 2, heartbeat());
    server.drain();
    server.elapse_to_next();
    assert_eq!(server.agent.raft().leader(), None);
    server.read();
    server.hear(2, 2, heartbeat());
    assert_eq!(server.drain(), []);
    server.elapse_to_next();
    assert_eq!(server.drain(), [PeerId::numbered(2)]);
}

#[test]
fn unanswered_query_is_resent_indefinitely_with_capped_backoff() {
    let mut server = OneOfThree::new();
    server.hear(2, 2, heartbeat());
    let call = Call::new(get("a", Index(9), Consistency::Default));
    server.agent.handle_input(server.now, Input::Call { id: CallId(1), call });
    let mut asked = Vec::new();
    while server.now < Instant::ZERO + Duration::from_secs(30) {
        if !server.drain().is_empty() {
            asked.push(server.now);
        }
        server.now = server.now + Duration::from_millis(50);
        server.hear(2, 2, heartbeat());
        server.agent.handle_input(server.now, Input::Timeout);
    }
    let pauses: Vec<u64> = asked.windows(2).map(|two| two[1].since(two[0]).as_millis() as u64).collect();
    assert_eq!(pauses, [500, 1000, 2000, 4000, 4000, 4000, 4000, 4000, 4000]);
}

#[test]
fn long_blocked_query_gets_the_full_wait_for_the_next_leader() {
    let mut server = OneOfThree::new();
    server.hear(2, 2, heartbeat());
    let call = Call::new(get("a", Index(9), Consistency::Default));
    server.agent.handle_input(server.now, Input::Call { id: CallId(1), call });
    let mut asked = None;
    while let Some(output) = server.agent.poll_output() {
        match output {
            Output::Persist(write) => server.agent.handle_input(server.now, Input::Persisted(write.seq)),
            Output::Message { envelope: Envelope { body: Body::Forward(forward), .. }, .. }
                if matches!(forward.call.request, api::Request::Kv(_)) =>
            {
                asked = Some(forward);
            }
            _ => {}
        }
    }
    let Forward { id, origin, term, .. } = asked.expect("the leader is asked");
    let leader_wait = server.agent.cx.config.limits.leader_wait;
    server.now = server.now + leader_wait * 3;
    let outcome = ForwardOutcome::NotLeader { term, leader: None };
    server.hear_body(2, Body::ForwardReply { id, origin, outcome });
    server.now = server.now + leader_wait / 2;
    server.agent.handle_input(server.now, Input::Timeout);
    server.hear(3, 3, heartbeat());
    server.agent.handle_input(server.now, Input::Timeout);
    assert_eq!(server.drain(), [PeerId::numbered(3)], "the request is not abandoned early");
}

/// Checks that a read sees all writes that were acknowledged before a restart. This test covers an edge case found by
/// the simulator: one batch contains both the read and the confirmation that the new term's first entry is durable.
#[test]
fn read_in_first_batch_of_a_term_sees_earlier_commits() {
    let mut lone = Lone::new();
    assert_eq!(lone.put("a", "1"), Some(Ok(Response::Done(true))));
    let entries: Vec<_> = lone.agent.raft().log().from(Index(1)).cloned().collect();
    let hard_state = crate::raft::HardState { term: lone.agent.raft_status().term, ..Default::default() };
    let log = wal::Recovered { hard_state, entries, ..wal::Recovered::default() };
    let recovered = Recovered { log, ..Recovered::default() };
    let config = Config::clone(&lone.agent.cx.config);
    lone.agent = Agent::new(config, 8, recovered, lone.now);

    // Confirm the write of the vote immediately. Delay the confirmation of the term's first entry, so that it arrives
    // in the same batch as a call.
    let mut due = vec![Input::Timeout];
    while !lone.agent.raft().is_leader() {
        for input in std::mem::take(&mut due) {
            lone.agent.handle_input(lone.now, input);
        }
        while let Some(output) = lone.agent.poll_output() {
            due.extend(if let Output::Persist(write) = output { Some(Input::Persisted(write.seq)) } else { None });
        }
    }
    for input in due {
        lone.agent.handle_input(lone.now, input);
    }
    let id = lone.call(get("a", Index(0), Consistency::Default));
    assert_eq!(value(lone.reply(id)).0, Some("1".into()));
}
