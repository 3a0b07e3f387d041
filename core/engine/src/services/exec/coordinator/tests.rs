//! Tests that run the coordinator through whole jobs. The cluster is simulated by a key-value map and a schedule of
//! node actions.

use std::collections::BTreeMap;

use bytes::Bytes;
use uuid::Uuid;

use super::*;
use crate::api::agent::{AgentInfo, Member, MemberStatus, Settings};
use crate::api::exec::{Inbox, Piece, Progress, Request as Exec};
use crate::api::kv::{Entry, Request as Kv};
use crate::api::session::{Request as Session, Session as Row};
use crate::api::{Call, Read, ReadMeta, agent, catalog, event, health};
use crate::config::EXEC_TAG;
use crate::services::event::{Audience, Target};
use crate::services::exec::layout::encode_exit;

mod departures;
mod direct;
mod expected;

/// An action that a node performs after the job is announced. Tests pair each action with a delay in milliseconds.
#[derive(Clone)]
enum Action {
    Acknowledge,
    Write(u32, &'static str),
    /// Sends a chunk over the direct stream.
    Send(u32, &'static str),
    Exit(i32),
}

struct World {
    now: Instant,
    coordinator: Coordinator,
    members: Vec<&'static str>,
    /// Whether remote execution is enabled on each member, according to its gossip tag. Members without that tag have
    /// no entry.
    exec_tags: BTreeMap<&'static str, bool>,
    /// The members whose status has changed.
    statuses: BTreeMap<&'static str, MemberStatus>,
    /// The member count that the agent reports.
    counted: usize,
    /// The ACL datacenter, or an empty string if access control is disabled.
    acl_datacenter: &'static str,
    /// The members whose services the token may not read.
    hidden: Vec<&'static str>,
    keys: BTreeMap<Bytes, Bytes>,
    index: u64,
    sessions: usize,
    parked: Vec<(RequestId, u64)>,
    agents: BTreeMap<&'static str, Vec<(u64, Action)>>,
    scheduled: Vec<(Instant, &'static str, Action)>,
    fired: Vec<(Instant, String)>,
    events: Vec<CoordinatorEvent>,
    renewed: usize,
    /// An injected failure. A request fails if its debug output contains this text. If the flag is set, the error is
    /// transient.
    failing: Option<(&'static str, bool)>,
    ended: Option<Instant>,
    /// Whether the coordinator's agent can collect output.
    collects: bool,
    /// The collected chunks of each node.
    collected: BTreeMap<&'static str, Vec<(u32, Bytes)>>,
    pending_collect: Option<(RequestId, BTreeMap<String, Progress>)>,
    /// The progress that the coordinator reported in each `Collect` request.
    progress: Vec<(Instant, BTreeMap<String, Progress>)>,
    /// Whether the user has stopped reading.
    slow: bool,
    undelivered: usize,
    /// Whether listing responses omit the index.
    no_index: bool,
    listings: usize,
    /// Whether the test withholds its reply to the next request that fires an event. That request is stored in `held`
    /// instead.
    holds_event: bool,
    held: Option<(RequestId, Call)>,
}

const SESSION: SessionId = SessionId(Uuid::from_u128(77));
const INBOX: Inbox = Inbox {
    id: Uuid::from_u128(5),
    peer: crate::id::PeerId::numbered(1),
    address: std::net::SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 8300),
};

impl World {
    fn new(command: &str, options: Options) -> Self {
        let coordinator = Coordinator::new(CommandSpec::Command(command.to_owned()), options).unwrap();
        Self {
            now: Instant::ZERO,
            coordinator,
            members: vec!["a", "b"],
            exec_tags: BTreeMap::new(),
            statuses: BTreeMap::new(),
            counted: 2,
            acl_datacenter: "",
            hidden: Vec::new(),
            keys: BTreeMap::new(),
            index: 10,
            sessions: 0,
            parked: Vec::new(),
            agents: BTreeMap::new(),
            scheduled: Vec::new(),
            fired: Vec::new(),
            events: Vec::new(),
            renewed: 0,
            failing: None,
            ended: None,
            collects: false,
            collected: BTreeMap::new(),
            pending_collect: None,
            progress: Vec::new(),
            slow: false,
            undelivered: 0,
            no_index: false,
            listings: 0,
            holds_event: false,
            held: None,
        }
    }

    /// Adds a node that performs these actions after the job is announced.
    fn node(mut self, name: &'static str, action: &[(u64, Action)]) -> Self {
        self.agents.insert(name, action.to_vec());
        self
    }

    /// Adds a node that acknowledges the job promptly. After `after` milliseconds, the node writes a line and exits
    /// with `code`.
    fn plain(self, name: &'static str, after: u64, code: i32) -> Self {
        self.node(name, &[(10, Action::Acknowledge), (after, Action::Write(0, "out\n")), (after, Action::Exit(code))])
    }

    /// Runs until the job ends or the clock reaches `until`.
    fn run_until(&mut self, until: Instant) {
        loop {
            while let Some(output) = self.coordinator.poll_output() {
                match output {
                    Output::Request { id, call } => self.answer(id, &call),
                    Output::Cancel(id) => self.parked.retain(|(parked, _)| *parked != id),
                    Output::Event(event) => {
                        self.events.push(event);
                        match self.slow {
                            true => self.undelivered += 1,
                            false => self.coordinator.told(self.now),
                        }
                    }
                }
            }
            if self.coordinator.outcome().is_some() {
                self.ended.get_or_insert(self.now);
                return;
            }
            let scheduled = self.scheduled.iter().map(|(at, ..)| *at).min().unwrap_or(Instant::NEVER);
            let next = scheduled.min(self.coordinator.poll_timeout());
            if next > until {
                self.now = until;
                return;
            }
            assert!(self.now <= until, "time stands still");
            if next <= self.now && scheduled > self.now {
                // The coordinator's timeout is already due. Advance the clock so that the loop cannot spin at one
                // instant.
                self.now = self.now + Duration::from_nanos(1);
            }
            self.now = self.now.max(next);
            let now = self.now;
            let due: Vec<_> = self.scheduled.extract_if(.., |(at, ..)| *at <= now).collect();
            for (_, name, action) in due {
                self.perform(name, &action);
            }
            self.coordinator.handle_timeout(self.now);
        }
    }

    fn run(mut self) -> Self {
        self.run_until(Instant::from_millis(600_000));
        assert!(self.ended.is_some(), "the job did not end: {:?}", self.events);
        assert!(self.keys.is_empty(), "left behind: {:?}", self.keys);
        assert_eq!(self.sessions, 0);
        self
    }

    fn perform(&mut self, name: &'static str, action: &Action) {
        if self.sessions == 0 {
            return;
        }
        let path = JobPath::new("_rexec", SESSION);
        let (key, value) = match action {
            Action::Send(number, text) => {
                let pieces = self.collected.entry(name).or_default();
                pieces.push((*number, Bytes::from_static(text.as_bytes())));
                return self.answer_collecting();
            }
            Action::Acknowledge => (path.ack(name), Bytes::new()),
            Action::Write(number, text) => (path.output(name, *number), Bytes::from_static(text.as_bytes())),
            Action::Exit(code) => (path.exit(name), encode_exit(*code)),
        };
        self.write(key, value);
    }

    fn write(&mut self, key: Bytes, value: Bytes) {
        self.keys.insert(key, value);
        self.wake();
    }

    fn wake(&mut self) {
        self.index += 1;
        for (id, _) in std::mem::take(&mut self.parked) {
            let listing = self.listing();
            self.coordinator.handle_answer(self.now, id, Ok(listing));
        }
    }

    fn listing(&self) -> Response {
        let mut read = self.read(self.keys.keys().cloned().collect());
        if self.no_index {
            read.meta.index = Index(0);
        }
        Response::KvKeys(read)
    }

    fn read<T>(&self, value: T) -> Read<T> {
        Read { meta: ReadMeta { index: Index(self.index), known_leader: true, ..ReadMeta::default() }, value }
    }

    fn answer(&mut self, id: RequestId, call: &Call) {
        let text = format!("{:?}", call.request);
        if let Some((failing, is_transient)) = self.failing
            && text.contains(failing)
        {
            let error = RequestError { text: "it is broken".to_owned(), is_transient };
            return self.coordinator.handle_answer(self.now, id, Err(error));
        }
        let response = match &call.request {
            Request::Agent(agent::Request::AgentInfo) => self.agent_info(),
            Request::Agent(agent::Request::Members { .. }) => {
                let members = self.members.iter().map(|name| {
                    let member = member(name, self.exec_tags.get(name));
                    Member { status: self.statuses.get(name).copied().unwrap_or(member.status), ..member }
                });
                Response::Members(members.collect())
            }
            Request::Catalog(catalog::Request::Node { name, .. }) => {
                let node = catalog::Node { name: name.clone(), ..Default::default() };
                let service = catalog::Service { id: format!("web-{name}"), ..Default::default() };
                let is_hidden = self.hidden.contains(&name.as_str());
                let services = if is_hidden { Vec::new() } else { vec![std::sync::Arc::new(service)] };
                Response::NodeServices(self.read(Some(catalog::NodeServices { node: node.into(), services })))
            }
            Request::Session(Session::Create(wanted)) => {
                assert_eq!((&*wanted.behavior, &*wanted.ttl.text), ("delete", "15s"));
                self.sessions += 1;
                Response::SessionCreated(SESSION)
            }
            Request::Session(Session::Renew { .. }) => {
                self.renewed += 1;
                Response::Renewed(Row { id: SESSION, ..Row::plain() }.into())
            }
            Request::Session(Session::Destroy { id }) => {
                assert_eq!(*id, SESSION.to_string());
                self.sessions = 0;
                self.keys.clear();
                self.wake();
                Response::Done(true)
            }
            Request::Kv(Kv::Put { key, value, mode, .. }) => {
                assert_eq!(*mode, PutMode::Acquire(SESSION.to_string()));
                self.write(key.clone(), value.clone());
                Response::Done(true)
            }
            Request::Kv(Kv::Keys { read, .. }) if read.index.0 == self.index && !self.no_index => {
                return self.parked.push((id, read.index.0));
            }
            Request::Kv(Kv::Keys { .. }) => {
                self.listings += 1;
                self.listing()
            }
            Request::Kv(Kv::Get { key, .. }) => {
                let entry = |value: &Bytes| Entry {
                    key: key.clone(),
                    value: value.clone(),
                    flags: 0,
                    create_index: Index(1),
                    modify_index: Index(1),
                    lock_index: 1,
                    session: Some(SESSION),
                };
                Response::KvEntries(
                    self.read(self.keys.get(key).map(|value| entry(value).into()).into_iter().collect()),
                )
            }
            Request::Kv(Kv::DeleteTree { prefix }) => {
                assert!(prefix.starts_with(format!("_rexec/{SESSION}/").as_bytes()));
                Response::Done(true)
            }
            Request::Event(_) if self.holds_event => {
                (self.holds_event, self.held) = (false, Some((id, call.clone())));
                return;
            }
            Request::Event(event::Request::Fire(event)) => self.fire(event),
            Request::Exec(Exec::Open { .. }) => Response::Inbox(INBOX),
            Request::Exec(Exec::Close { .. }) => {
                self.collects = false;
                Response::Done(true)
            }
            Request::Exec(Exec::Collect { progress, wait, .. }) => {
                self.progress.push((self.now, progress.clone()));
                if wait.is_some_and(|wait| wait < Duration::from_secs(1)) {
                    return self.coordinator.handle_answer(self.now, id, Ok(Response::Collected(Vec::new())));
                }
                if let Some((before, _)) = self.pending_collect.replace((id, progress.clone())) {
                    self.coordinator.handle_answer(self.now, before, Ok(Response::Collected(Vec::new())));
                }
                return self.answer_collecting();
            }
            Request::Health(health::Request::Service { name, passing: true, .. }) if name == "consul" => {
                let node = catalog::Node { name: "far".to_owned(), ..Default::default() }.into();
                let instance = health::Instance { node, service: Default::default(), checks: Vec::new() };
                Response::HealthOf(self.read(vec![instance]))
            }
            Request::Health(health::Request::State { .. }) => {
                let check =
                    |node: &str, id: &str| catalog::Check { node: node.into(), id: id.into(), ..Default::default() };
                let checks = [check("a", "serfHealth"), check("a", "other"), check("x", "other")];
                Response::Checks(self.read(checks.into_iter().map(Into::into).collect()))
            }
            other => panic!("unexpected request: {other:?}"),
        };
        self.coordinator.handle_answer(self.now, id, Ok(response));
    }

    fn answer_collecting(&mut self) {
        let Some((id, progress)) = self.pending_collect.take() else { return };
        let all = self.collected.iter().flat_map(|(node, pieces)| pieces.iter().map(move |piece| (node, piece)));
        let new = all.filter(|(node, (number, _))| progress.get(**node).is_none_or(|known| *number >= known.have));
        let pieces: Vec<Piece> = new
            .map(|(node, (number, output))| Piece { node: (*node).to_owned(), number: *number, output: output.clone() })
            .collect();
        if pieces.is_empty() {
            self.pending_collect = Some((id, progress));
        } else {
            self.coordinator.handle_answer(self.now, id, Ok(Response::Collected(pieces)));
        }
    }

    fn agent_info(&self) -> Response {
        let members = [("members".to_owned(), self.counted.to_string())].into();
        let exec = [("collects".to_owned(), self.collects.to_string())].into();
        Response::AgentInfo(Box::new(AgentInfo {
            config: Settings {
                node_name: "a".into(),
                datacenter: "dc1".into(),
                acl_datacenter: self.acl_datacenter.into(),
                ..Settings::default()
            },
            member: member("a", None),
            coordinate: Default::default(),
            stats: [("serf_lan".to_owned(), members), ("exec".to_owned(), exec)].into(),
        }))
    }

    fn fire(&mut self, event: &event::Event) -> Response {
        assert_eq!(JobPath::parse_event(&event.payload), Ok(JobPath::new("_rexec", SESSION)));
        assert!(self.keys.contains_key(&JobPath::new("_rexec", SESSION).job()), "the job comes first");
        self.fired.push((self.now, event.node_filter.clone()));
        let audience = Audience::of(event).unwrap();
        for (name, action) in &self.agents {
            let services = [("web", &[] as &[String])];
            if audience.has(&Target { node: name, services: &services }) {
                self.scheduled.extend(
                    action
                        .iter()
                        .map(|(after, action)| (self.now + Duration::from_millis(*after), *name, action.clone())),
                );
            }
        }
        Response::Fired(event::Event { id: Uuid::from_u128(9), ..event.clone() })
    }

    fn summary(&self) -> Summary {
        let found = self
            .events
            .iter()
            .find_map(|event| if let CoordinatorEvent::Finished(summary) = event { Some(summary) } else { None });
        found.unwrap_or_else(|| panic!("not finished: {:?}", self.events)).clone()
    }

    fn failure(&self) -> &str {
        let found = self
            .events
            .iter()
            .find_map(|event| if let CoordinatorEvent::Failed(why) = event { Some(why) } else { None });
        found.unwrap_or_else(|| panic!("not failed: {:?}", self.events))
    }

    fn has_reported(&self, event: &CoordinatorEvent) -> bool {
        self.events.contains(event)
    }
}

fn member(name: &str, takes_part: Option<&bool>) -> Member {
    let status = if name == "dead" { MemberStatus::Failed } else { MemberStatus::Alive };
    let tags = takes_part.map(|takes_part| (EXEC_TAG.to_owned(), u8::from(*takes_part).to_string()));
    let tags = tags.into_iter().collect();
    Member { name: name.to_owned(), address: [127, 0, 0, 1].into(), port: 1, tags, status }
}

fn ms(time: Option<Instant>) -> u64 {
    time.unwrap().as_nanos() / 1_000_000
}

#[test]
fn job_ends_with_the_last_expected_node() {
    let mut world = World::new("uptime", Options::default()).plain("a", 50, 0).plain("b", 300, 0);
    world.members.push("dead");
    world.counted = 3;
    let world = world.run();
    let expected = CoordinatorEvent::Expected { nodes: vec!["a".into(), "b".into()], certain: true };
    assert!(world.has_reported(&expected), "{:?}", world.events);
    assert_eq!(ms(world.ended), 200 + 300 + 100, "replication delay + slower node + grace period");
    assert_eq!(world.coordinator.outcome(), Some(Outcome::Success));
    let Summary { completed, acknowledged, failed, unfinished, silent, .. } = world.summary();
    assert_eq!((completed, acknowledged, failed, unfinished.len() + silent.len()), (2, 2, 0, 0));
    assert!(world.has_reported(&CoordinatorEvent::Wrote { node: "b".into(), output: "out\n".into() }));
    let command: Vec<_> =
        world.events.iter().map(|event| format!("{event:?}").split([' ', '(']).next().unwrap().to_owned()).collect();
    assert_eq!(world.summary().skipped, [Skipped::new("dead", SkipReason::Down)]);
    assert_eq!(command[..5], ["Skipped", "Expected", "Session", "JobWritten", "Fired"]);
    assert_eq!(command.last().unwrap(), "Finished");
}

#[test]
fn job_ends_after_idle_timeout_if_more_nodes_may_respond() {
    let mut world = World::new("uptime", Options::default()).plain("a", 50, 3);
    world.counted = 7;
    let world = world.run();
    assert_eq!(ms(world.ended), 250 + 2000);
    assert_eq!(world.coordinator.outcome(), Some(Outcome::Unsuccessful), "the command failed on one node");
    assert_eq!(world.summary().failed, 1);
}

#[test]
fn idle_timeout_doubles_while_a_node_is_running() {
    let world = World::new("uptime", Options::default())
        .node("a", &[(10, Action::Acknowledge), (3500, Action::Write(0, "")), (4000, Action::Write(1, "x"))])
        .run();
    assert_eq!(ms(world.ended), 200 + 4000 + 4000);
    assert!(world.has_reported(&CoordinatorEvent::Heartbeat("a".into())));
    let summary = world.summary();
    assert_eq!((&summary.unfinished[..], &summary.silent[..]), (&["a".to_owned()][..], &["b".to_owned()][..]));
    assert_eq!(world.coordinator.outcome(), Some(Outcome::Unsuccessful));
}

/// If a node advertises remote execution, it must respond. If a node has remote execution disabled, the coordinator
/// does not wait for it. Consul agents advertise neither state.
#[test]
fn unresponsive_node_with_exec_enabled_is_a_failure() {
    let run = |b| {
        let mut world = World::new("uptime", Options::default()).plain("a", 50, 0);
        world.exec_tags = [("a", true)].into_iter().chain(b).collect();
        world.run()
    };
    for (b, outcome, ended) in [(Some(("b", true)), Outcome::Unsuccessful, 2_250), (None, Outcome::Success, 2_250)] {
        let world = run(b);
        assert_eq!((world.summary().silent, world.summary().disabled), (vec!["b".to_owned()], Vec::new()));
        assert_eq!((world.coordinator.outcome(), ms(world.ended)), (Some(outcome), ended));
    }
    let world = run(Some(("b", false)));
    assert_eq!((world.summary().silent, world.summary().disabled), (Vec::new(), vec!["b".to_owned()]));
    assert_eq!(
        (world.coordinator.outcome(), ms(world.ended)),
        (Some(Outcome::Success), 350),
        "the job does not wait for a disabled node"
    );
}

#[test]
fn unexpected_node_is_tracked_until_it_finishes() {
    let mut world = World::new("uptime", Options::default()).plain("a", 50, 0).plain("late", 900, 0);
    world.members = vec!["a"];
    world.counted = 1;
    let world = world.run();
    assert_eq!(ms(world.ended), 200 + 900 + 100);
    assert_eq!(world.summary().completed, 2);
}

#[test]
fn job_without_matching_nodes_ends_after_idle_timeout() {
    let world = World::new("uptime", Options { node: "nosuch".into(), ..Options::default() }).run();
    assert_eq!(ms(world.ended), 2200);
    assert_eq!((world.summary().acknowledged, world.coordinator.outcome()), (0, Some(Outcome::Success)));
}

#[test]
fn session_is_renewed_while_a_node_is_running() {
    let world = World::new("sleep 20", Options { wait: Duration::from_secs(30), ..Options::default() })
        .plain("a", 20_000, 0)
        .plain("b", 10, 0)
        .run();
    assert_eq!(world.renewed, 2);
}

#[test]
fn interruption_cleans_up() {
    let mut world = World::new("sleep 9", Options::default()).plain("a", 9000, 0);
    world.run_until(Instant::from_millis(1000));
    assert!(world.sessions == 1 && !world.keys.is_empty());
    world.coordinator.interrupt(world.now);
    world.coordinator.interrupt(world.now);
    let world = world.run();
    assert_eq!(world.coordinator.outcome(), Some(Outcome::Interrupted));
    assert_eq!(ms(world.ended), 1000);
}

#[test]
fn interruption_destroys_a_session_that_is_being_created() {
    let mut world = World::new("uptime", Options::default());
    // Answer the agent info and member requests immediately, but hold back the request that creates the session.
    let id = loop {
        match world.coordinator.poll_output().unwrap() {
            Output::Request { id, call } if matches!(call.request, Request::Session(Session::Create(_))) => break id,
            Output::Request { id, call } => world.answer(id, &call),
            _ => {}
        }
    };
    world.coordinator.interrupt(world.now);
    assert_eq!(world.coordinator.outcome(), None);
    world.sessions = 1;
    world.coordinator.handle_answer(world.now, id, Ok(Response::SessionCreated(SESSION)));
    let world = world.run();
    assert_eq!(world.coordinator.outcome(), Some(Outcome::Interrupted));
}

#[test]
fn errors_match_consul_and_trigger_cleanup() {
    for (what, text) in [
        ("AgentInfo", "Error querying Consul agent: it is broken"),
        ("Create", "Failed to create session: it is broken"),
        ("Put", "Failed to create job file: it is broken"),
        ("Fire", "Failed to fire event: it is broken"),
        ("Keys", "Failed to list results: it is broken"),
    ] {
        let mut world = World::new("uptime", Options::default());
        world.failing = Some((what, false));
        let world = world.run();
        assert_eq!(world.failure(), text);
        assert_eq!(world.coordinator.outcome(), Some(Outcome::Failed));
    }
}

#[test]
fn denied_job_write_needs_no_deletion() {
    let mut world = World::new("uptime", Options::default());
    world.failing = Some(("Kv(", false));
    let world = world.run();
    assert_eq!(world.failure(), "Failed to create job file: it is broken");
    assert!(!world.events.iter().any(|event| matches!(event, CoordinatorEvent::LeftBehind(_))), "{:?}", world.events);
}

#[test]
fn failed_lookup_stops_only_rollouts() {
    let mut world = World::new("uptime", Options::default()).plain("a", 50, 0);
    world.failing = Some(("Members", false));
    let world = world.run();
    assert!(!world.events.iter().any(|event| matches!(event, CoordinatorEvent::Expected { .. })));
    assert_eq!((ms(world.ended), world.summary().completed), (2250, 1));
    let mut world = World::new("uptime", Options { max_parallel: Some(1), ..Options::default() });
    world.failing = Some(("Members", false));
    assert!(world.run().failure().starts_with("cannot list the target nodes"));
}

#[test]
fn transient_error_is_retried() {
    let mut world = World::new("uptime", Options::default()).plain("a", 50, 0).plain("b", 50, 0);
    world.run_until(Instant::from_millis(205));
    world.failing = Some(("Kv(", true));
    world.run_until(Instant::from_millis(9000));
    assert!(world.ended.is_none(), "the job must not end while KV requests fail: {:?}", world.events);
    world.failing = None;
    let world = world.run();
    assert_eq!((world.summary().completed, world.coordinator.outcome()), (2, Some(Outcome::Success)));
}

#[test]
fn persistent_error_fails_the_job() {
    let mut world = World::new("uptime", Options::default()).plain("a", 9000, 0);
    world.run_until(Instant::from_millis(300));
    world.failing = Some(("Keys", true));
    world.wake();
    let world = world.run();
    assert_eq!(world.failure(), "Failed to list results: it is broken");
}

#[test]
fn lost_session_fails_the_job() {
    let mut world = World::new("uptime", Options::default()).plain("a", 9000, 0);
    world.run_until(Instant::from_millis(300));
    world.keys.clear();
    world.wake();
    let world = world.run();
    assert!(world.failure().contains("session ended"), "{}", world.failure());
}

#[test]
fn cleanup_times_out_and_reports_it() {
    let mut world = World::new("uptime", Options::default()).plain("a", 10, 0).plain("b", 10, 0);
    world.failing = Some(("Destroy", true));
    world.run_until(Instant::from_millis(60_000));
    assert!(world.has_reported(&CoordinatorEvent::LeftBehind("it is broken".into())), "{:?}", world.events);
    assert_eq!(ms(world.ended), 310 + 5000);
    assert_eq!(world.coordinator.outcome(), Some(Outcome::Success));
}

#[test]
fn session_in_another_datacenter_belongs_to_a_server() {
    let options = Options { datacenter: Some("dc2".into()), ..Options::default() };
    let world = World::new("uptime", options).plain("a", 10, 0).run();
    assert!(world.has_reported(&CoordinatorEvent::Bound { node: "far".into(), datacenter: "dc2".into() }));
    assert!(world.has_reported(&CoordinatorEvent::Expected { nodes: vec!["a".into()], certain: false }));
    assert_eq!(ms(world.ended), 210 + 2000);
}

#[test]
fn rollout_starts_nodes_one_after_another() {
    let options = Options { max_parallel: Some(1), ..Options::default() };
    let world = World::new("uptime", options).plain("a", 500, 0).plain("b", 300, 0).run();
    assert_eq!(
        world.fired,
        [(Instant::from_millis(200), "^a$".to_owned()), (Instant::from_millis(700), "^b$".to_owned())]
    );
    assert_eq!(ms(world.ended), 200 + 500 + 300 + 100);
    assert_eq!(world.coordinator.outcome(), Some(Outcome::Success));
}

#[test]
fn failed_canary_stops_the_rollout() {
    for silent in [false, true] {
        let options = Options { canary: Some(Canary::Nodes(1)), ..Options::default() };
        let world = World::new("uptime", options).plain("b", 300, 0);
        let world = if silent { world.node("a", &[(10, Action::Acknowledge)]) } else { world.plain("a", 50, 2) };
        let world = world.run();
        assert_eq!(world.fired.len(), 1);
        assert!(world.has_reported(&CoordinatorEvent::Stopped { node: "a".into() }));
        assert_eq!(world.summary().not_started, ["b"]);
        assert_eq!(world.coordinator.outcome(), Some(Outcome::Unsuccessful));
        assert_eq!(ms(world.ended), if silent { 210 + 4000 + 100 } else { 250 + 100 });
    }
}

/// Checks that a rollout fails if its last node never responds, but succeeds if that node is only late.
#[test]
fn silent_node_fails_a_rollout() {
    let options = || Options { max_parallel: Some(2), ..Options::default() };
    let world = World::new("uptime", options()).plain("a", 50, 0).run();
    assert_eq!((world.summary().silent, world.summary().not_started), (vec!["b".to_owned()], Vec::new()));
    assert_eq!(world.coordinator.outcome(), Some(Outcome::Unsuccessful));
    assert_eq!(ms(world.ended), 200 + 2000 + 100);

    let late = [(2500, Action::Acknowledge), (2600, Action::Exit(0))];
    let world = World::new("uptime", options()).plain("a", 3000, 0).node("b", &late).run();
    assert_eq!((world.summary().completed, world.summary().silent), (2, Vec::<String>::new()));
    assert_eq!(world.coordinator.outcome(), Some(Outcome::Success));
}

#[test]
fn rollout_waits_for_a_node_that_acknowledges_after_timing_out() {
    let options = Options { max_parallel: Some(2), ..Options::default() };
    let late = [(2500, Action::Acknowledge), (5000, Action::Exit(0))];
    let world = World::new("uptime", options).plain("a", 3000, 0).node("b", &late).run();
    assert_eq!((world.summary().completed, world.summary().unfinished), (2, Vec::<String>::new()));
}

#[test]
fn slow_event_request_does_not_stop_a_rollout() {
    let options = Options { max_parallel: Some(1), ..Options::default() };
    let mut world = World::new("uptime", options).plain("a", 500, 0).plain("b", 300, 0);
    world.holds_event = true;
    world.run_until(Instant::from_millis(3_000));
    let (id, call) = world.held.take().unwrap();
    world.answer(id, &call);
    let world = world.run();
    assert_eq!(world.summary().completed, 2);
    assert_eq!(world.coordinator.outcome(), Some(Outcome::Success));
}

#[test]
fn listing_without_an_index_is_retried_after_a_delay() {
    let mut world = World::new("uptime", Options::default()).plain("a", 3_000, 0);
    world.no_index = true;
    world.run_until(Instant::from_millis(2_900));
    assert!((5..8).contains(&world.listings), "{} listings in 2.7 s", world.listings);
}
