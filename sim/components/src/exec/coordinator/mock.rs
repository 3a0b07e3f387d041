//! The mock cluster: nodes that respond to the job in random ways, and an agent whose replies may fail.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::discriminant;
use std::net::Ipv4Addr;
use std::sync::Arc;

use bytes::Bytes;
use lictor_core::api::agent::{AgentInfo, Member, MemberStatus, Settings};
use lictor_core::api::exec::Piece;
use lictor_core::api::{Read, ReadMeta, Request, Response, catalog, event, exec, health, kv};
use lictor_core::exec::coordinator::{Answer, NodeStatus, RequestError};
use lictor_core::id::Index;
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};
use serde_json::json;

use super::case::{AGENT, Case, HOME, Node, SERVICE};
use super::protocol::{BLOCK, ERROR, EVENT_ID, Exit, INBOX, Key, Purpose, Reply, SERVER};
use crate::harness::RngExt as _;

/// The maximum size of the `Reason` field in a command's exit report. `MAX_DETAILS_BYTES` limits the whole JSON report,
/// which follows the exit code.
const MAX_REASON_BYTES: usize = 2 << 10;
const MAX_DETAILS_BYTES: usize = 16 << 10;

/// An injected fault that affects some requests of one kind.
#[derive(Debug)]
struct Trouble {
    purpose: Purpose,
    /// The number of requests that will succeed before the injected problem starts.
    after: u64,
    /// How many more requests this injected fault will affect.
    times: u64,
    delay: Duration,
    reply: Option<Reply>,
}

impl Trouble {
    fn draw(rng: &mut Rng) -> Self {
        let once = [
            Purpose::AgentInfo,
            Purpose::Members,
            Purpose::Selection,
            Purpose::Services(String::new()),
            Purpose::FindServer,
            Purpose::CreateSession,
            Purpose::Lock,
            Purpose::OpenInbox,
            Purpose::WriteJob,
            Purpose::Fire(Vec::new()),
            Purpose::Renew,
            Purpose::CloseInbox,
            Purpose::Destroy,
            Purpose::DeleteKeys,
        ];
        let often = [Purpose::List, Purpose::Read, Purpose::Collect, Purpose::Health];
        let (purpose, after) =
            if rng.one_in(2) { (rng.pick(&once).clone(), 0) } else { (rng.pick(&often).clone(), rng.below(4)) };
        let reply = match rng.below(9) {
            0..3 => Some(Reply::Error { is_transient: true }),
            3 | 4 => Some(Reply::Error { is_transient: false }),
            5 => Some(Reply::Nothing),
            6 => Some(Reply::Unexpected),
            _ => None,
        };
        let delay = Duration::from_millis(if reply.is_some() { 0 } else { *rng.pick(&[3_000, 6_000, 16_000]) });
        Self { purpose, after, times: *rng.pick(&[1, 1, 2, 5, 40]), delay, reply }
    }
}

/// An action of a node.
#[derive(Debug)]
enum Act {
    Write(Key, Reply),
    Stream(Piece),
}

/// A request that the cluster has not answered yet.
#[derive(Debug)]
pub(super) struct Pending {
    pub(super) purpose: Purpose,
    request: Request,
    earliest: Instant,
    /// The reply from an injected fault, which replaces the normal reply.
    forced: Option<Reply>,
}

/// The state of the mock cluster.
#[derive(Debug)]
pub(super) struct Mock<'a> {
    case: &'a Case,
    latency: Duration,
    troubles: Vec<Trouble>,
    keys: BTreeMap<Bytes, Reply>,
    index: Index,
    /// The future actions of the nodes, keyed by time and then by the order in which they were planned.
    acts: BTreeMap<(Instant, usize), Act>,
    planned: usize,
    started: BTreeSet<String>,
    pieces: Vec<Piece>,
    is_collecting: bool,
}

impl<'a> Mock<'a> {
    pub(super) fn draw(rng: &mut Rng, case: &'a Case) -> Self {
        Self {
            case,
            latency: Duration::from_millis(*rng.pick(&[0, 0, 10, 150])),
            troubles: (0..rng.below(3)).map(|_| Trouble::draw(rng)).collect(),
            keys: BTreeMap::new(),
            index: Index(10),
            acts: BTreeMap::new(),
            planned: 0,
            started: BTreeSet::new(),
            pieces: Vec::new(),
            is_collecting: false,
        }
    }

    /// Receives a request from the coordinator. Applies any matching injected faults, which can delay the reply or
    /// replace it.
    pub(super) fn accept(&mut self, rng: &mut Rng, now: Instant, purpose: Purpose, request: Request) -> Pending {
        let mut pending =
            Pending { earliest: now + self.latency * rng.below(3) as u32, forced: None, purpose, request };
        for trouble in self.troubles.iter_mut().filter(|it| discriminant(&it.purpose) == discriminant(&pending.purpose))
        {
            if trouble.after > 0 {
                trouble.after -= 1;
            } else if trouble.times > 0 {
                trouble.times -= 1;
                (pending.earliest, pending.forced) = (pending.earliest + trouble.delay, trouble.reply.clone());
            }
        }
        pending
    }

    /// Returns the time at which the cluster answers a pending request. `is_latest` is false if a newer request for
    /// output has replaced this request.
    pub(super) fn ready_at(&self, pending: &Pending, is_latest: bool) -> Instant {
        let blocks = match &pending.request {
            Request::Kv(kv::Request::Keys { read, .. }) => read.index == self.index,
            Request::Health(health::Request::Service { read, .. }) => read.index > Index(0),
            Request::Exec(exec::Request::Collect { wait, .. }) => {
                is_latest && *wait == Some(BLOCK) && self.pieces.is_empty()
            }
            _ => false,
        };
        if blocks && pending.forced.is_none() { pending.earliest + BLOCK } else { pending.earliest }
    }

    /// Returns the `exit` key that a node has written.
    pub(super) fn exit_of(&self, node: &str) -> Option<&Exit> {
        match self.keys.get(self.case.key(&format!("{node}/exit")).as_bytes()) {
            Some(Reply::Exit(exit)) => Some(exit),
            _ => None,
        }
    }

    pub(super) fn next_act(&self) -> Instant {
        self.acts.first_key_value().map_or(Instant::NEVER, |((at, _), _)| *at)
    }

    /// Performs every scripted node action that is due at `now`.
    pub(super) fn act(&mut self, now: Instant) {
        while let Some(entry) = self.acts.first_entry().filter(|entry| entry.key().0 <= now) {
            match entry.remove() {
                Act::Stream(piece) if self.is_collecting => self.pieces.push(piece),
                Act::Stream(piece) => self.write(Key::Chunk(piece.node, piece.number), Reply::Chunk(piece.output)),
                Act::Write(key, value) => self.write(key, value),
            }
        }
    }

    fn write(&mut self, key: Key, value: Reply) {
        let foreign = ["/ack", "a0/out/1", "a0/out/0000A", "a0/00001", "a0/acks", "note", "a0/job"];
        let rest = match key {
            Key::Job => "job".to_owned(),
            Key::Ack(node) => format!("{node}/ack"),
            Key::Chunk(node, number) => format!("{node}/out/{number:05x}"),
            Key::Exit(node) => format!("{node}/exit"),
            Key::Foreign => foreign[self.planned % foreign.len()].to_owned(),
        };
        self.keys.insert(self.case.key(&rest).into(), value);
        self.index = self.index.next();
    }

    fn plan(&mut self, at: Instant, act: Act) {
        self.planned += 1;
        self.acts.insert((at, self.planned), act);
    }

    /// Schedules the actions of a node that has received the job's event. The pauses between the actions are close to
    /// the job's timeouts.
    fn start(&mut self, rng: &mut Rng, now: Instant, node: &str) {
        if !self.started.insert(node.to_owned()) || rng.one_in(10) {
            return;
        }
        let (wait, mut at, node) = (self.case.options.wait, now, node.to_owned());
        let mut pause = |rng: &mut Rng| {
            at = at + wait * if rng.one_in(8) { rng.between(9, 25) } else { rng.below(5) } as u32 / 10;
            at
        };
        let acknowledged = pause(rng);
        if !rng.one_in(16) {
            self.plan(acknowledged, Act::Write(Key::Ack(node.clone()), Reply::Done));
        }
        let (is_burst, direct_from) = (rng.one_in(24), rng.below(4) as u32);
        for number in 0..if is_burst { 20 } else { rng.below(4) as u32 } {
            let at = if is_burst { acknowledged } else { pause(rng) };
            let output = if rng.one_in(4) { Bytes::new() } else { Bytes::from(number.to_string()) };
            let is_direct = !is_burst && number >= direct_from;
            if is_direct && !rng.one_in(12) {
                self.plan(at, Act::Stream(Piece { node: node.clone(), number, output: output.clone() }));
            }
            // A node that falls back to the store repeats chunks, and a forger may delete or delay some.
            if is_direct == rng.one_in(12) {
                let at = if rng.one_in(8) { at + wait / 2 } else { at };
                self.plan(at, Act::Write(Key::Chunk(node.clone(), number), Reply::Chunk(output)));
            }
        }
        if rng.one_in(12) {
            self.plan(acknowledged, Act::Write(Key::Foreign, Reply::Done));
        }
        if !rng.one_in(12) {
            let (at, exit) = (pause(rng), draw_exit(rng));
            self.plan(at, Act::Write(Key::Exit(node), Reply::Exit(exit)));
        }
    }

    /// Performs a request.
    pub(super) fn perform(&mut self, rng: &mut Rng, now: Instant, pending: &Pending) -> Reply {
        let case = self.case;
        match (&pending.forced, &pending.purpose) {
            (Some(Reply::Nothing), Purpose::List) => return Reply::Listing(self.index.prev(), Vec::new()),
            (Some(Reply::Nothing), Purpose::FindServer | Purpose::Lock | Purpose::WriteJob | Purpose::Read) => {
                return Reply::Nothing;
            }
            (Some(Reply::Nothing) | None, _) => {}
            (Some(forced), _) => return forced.clone(),
        }
        match &pending.purpose {
            Purpose::OpenInbox => self.is_collecting = true,
            Purpose::CloseInbox => self.is_collecting = false,
            Purpose::WriteJob => self.write(Key::Job, Reply::Done),
            Purpose::Fire(named) => {
                for (name, node) in &case.nodes {
                    let (matches, is_skipped) = (case.matches(name, node), case.skip_reason(node).is_some());
                    // A skipped node may respond after all, for example because it was wrongly declared down.
                    let responds = if is_skipped { matches && rng.one_in(6) } else { named.is_empty() && matches };
                    if responds || named.contains(name) {
                        self.start(rng, now, name);
                    }
                }
            }
            Purpose::List => {
                // A proxy may remove the index, and a restore may lower it.
                let index = if rng.one_in(30) { Index(rng.below(2) * 5) } else { self.index };
                return Reply::Listing(index, self.keys.keys().cloned().collect());
            }
            Purpose::Read => {
                let Request::Kv(kv::Request::Get { key, .. }) = &pending.request else { return Reply::Nothing };
                return self.keys.get(key).map_or(Reply::Nothing, Reply::clone);
            }
            Purpose::Collect => {
                let fetches =
                    matches!(pending.request, Request::Exec(exec::Request::Collect { wait: Some(BLOCK), .. }));
                return Reply::Pieces(if fetches { std::mem::take(&mut self.pieces) } else { Vec::new() });
            }
            _ => {}
        }
        Reply::Done
    }
}

fn draw_exit(rng: &mut Rng) -> Exit {
    let plain = |text: &str, code| Exit { text: Bytes::copy_from_slice(text.as_bytes()), code, details: None };
    match rng.below(16) {
        0 => return plain(rng.pick::<&str>(&["", "zero", "0 ", "00000000000000000"]), 255),
        1 => return plain(rng.pick::<&str>(&["3", "3\n{\"Status\":\"Succeeded\"}", "3\nnonsense"]), 3),
        2 => return plain(rng.pick::<&str>(&["0000000000000000", "0\n{\"Status\":\"Failed\"}"]), 0),
        3..8 => {}
        _ => return plain("0", 0),
    }
    let (code, name, status) = *rng.pick(&[
        (0, "Succeeded", NodeStatus::Succeeded),
        (0, "Succeeded", NodeStatus::Succeeded),
        (0, "Succeeded", NodeStatus::Succeeded),
        (-1, "Failed", NodeStatus::Failed),
        (255, "CouldNotStart", NodeStatus::CouldNotStart),
        (124, "TimedOut", NodeStatus::TimedOut),
        (125, "Unhealthy", NodeStatus::Unhealthy),
    ]);
    let (sent, reason) = match rng.below(12) {
        0 => ("r".repeat(MAX_REASON_BYTES + 1), "r".repeat(MAX_REASON_BYTES)),
        1..6 => ("a\u{1b}b\n".to_owned(), "a b ".to_owned()),
        _ => (String::new(), String::new()),
    };
    let millis = rng.one_in(2).then(|| rng.below(100_000));
    let mut details = json!({ "Status": name, "Reason": sent, "Millis": millis }).to_string();
    if rng.one_in(16) {
        details += &" ".repeat(MAX_DETAILS_BYTES + rng.below(2) as usize - details.len());
    }
    let meaning = (details.len() <= MAX_DETAILS_BYTES).then(|| (status, reason, millis.map(Duration::from_millis)));
    Exit { text: format!("{code}\n{details}").into(), code, details: meaning }
}

/// Converts `reply` to the concrete answer that the coordinator receives.
pub(super) fn render(case: &Case, purpose: &Purpose, reply: &Reply) -> Answer {
    let entry = |value: &Bytes| {
        let (key, value, index) = (Bytes::new(), value.clone(), Index(1));
        let (create_index, modify_index, session) = (index, index, Some(case.session));
        let entry = kv::Entry { key, value, flags: 0, create_index, modify_index, lock_index: 1, session };
        Response::KvEntries(Read::new(vec![Arc::new(entry)]))
    };
    Ok(match (reply, purpose) {
        (&Reply::Error { is_transient }, _) => return Err(RequestError { text: ERROR.to_owned(), is_transient }),
        (Reply::Unexpected, Purpose::Read) | (Reply::Nothing, Purpose::Lock | Purpose::WriteJob) => {
            Response::Done(false)
        }
        (Reply::Nothing, Purpose::FindServer) => Response::HealthOf(Read::new(Vec::new())),
        (Reply::Nothing | Reply::Unexpected, _) => Response::KvEntries(Read::new(Vec::new())),
        (Reply::Listing(index, keys), _) => {
            let meta = ReadMeta { index: *index, ..ReadMeta::default() };
            Response::KvKeys(Read { meta, value: keys.clone() })
        }
        (Reply::Chunk(value) | Reply::Exit(Exit { text: value, .. }), _) => entry(value),
        (Reply::Pieces(pieces), _) => Response::Collected(pieces.clone()),
        (Reply::Done, purpose) => result(case, purpose),
    })
}

/// Returns the response to a request that has succeeded.
fn result(case: &Case, purpose: &Purpose) -> Response {
    let row = |name: &str| Arc::new(catalog::Node { name: name.to_owned(), ..catalog::Node::default() });
    let service = |id: &str, tag: &str| {
        Arc::new(catalog::Service { id: id.to_owned(), tags: Some(vec![tag.to_owned()]), ..Default::default() })
    };
    let instance =
        |name: &str, tag| health::Instance { node: row(name), service: service(SERVICE, tag), checks: Vec::new() };
    let selected = || case.nodes.iter().filter(|(_, node)| case.is_selected(node));
    match purpose {
        Purpose::AgentInfo => Response::AgentInfo(Box::new(agent_info(case))),
        Purpose::Members if case.is_remote() => {
            let check = |node: &str, id: &str, is_down| {
                let status = if is_down { "critical" } else { "passing" }.into();
                Arc::new(catalog::Check { node: node.to_owned(), id: id.to_owned(), status, ..Default::default() })
            };
            let checks = case.nodes.iter().flat_map(|(name, node)| {
                let is_down = node.status == Some(MemberStatus::Failed);
                node.is_member()
                    .then(|| check(name, "serfHealth", is_down))
                    .into_iter()
                    .chain([check(name, "disk", true)])
            });
            Response::Checks(Read::new(checks.collect()))
        }
        Purpose::Members => {
            Response::Members(case.nodes.iter().filter_map(|(name, node)| member(name, node)).collect())
        }
        Purpose::Selection if case.options.service_name.is_empty() => {
            Response::Nodes(Read::new(selected().map(|(name, _)| row(name)).collect()))
        }
        Purpose::Selection => Response::HealthOf(Read::new(
            selected().filter_map(|(name, node)| Some(instance(name, node.tag?))).collect(),
        )),
        Purpose::Health => Response::HealthOf(Read {
            meta: ReadMeta { index: Index(1), ..ReadMeta::default() },
            value: case.nodes.iter().filter_map(|(name, node)| Some(instance(name, node.tag?))).collect(),
        }),
        Purpose::Services(name) => {
            let own = case.nodes[name].tag.map(|tag| service(SERVICE, tag));
            let services = own.into_iter().chain([service("cache", "blue")]).collect();
            Response::NodeServices(Read::new(Some(catalog::NodeServices { node: row(name), services })))
        }
        Purpose::FindServer => Response::HealthOf(Read::new(vec![instance(SERVER, "")])),
        Purpose::CreateSession => Response::SessionCreated(case.session),
        Purpose::OpenInbox => Response::Inbox(INBOX),
        Purpose::Fire(_) => Response::Fired(event::Event { id: EVENT_ID, ..event::Event::default() }),
        _ => Response::Done(true),
    }
}

fn member(name: &str, node: &Node) -> Option<Member> {
    let tags = [
        ("role", Some(if node.is_server { "consul" } else { "node" }.to_owned())),
        ("exec", node.exec.map(|is_enabled| u8::from(is_enabled).to_string())),
        ("lictor_protocol", node.protocol.map(|protocol| protocol.to_string())),
    ];
    let tags = tags.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?))).collect();
    Some(Member { name: name.to_owned(), address: INBOX.address.ip(), port: 8301, tags, status: node.status? })
}

fn agent_info(case: &Case) -> AgentInfo {
    let members = case.nodes.values().filter(|node| node.status.is_some()).count() + usize::from(case.hides_members);
    let stat = |group: &str, key: &str, value| (group.to_owned(), BTreeMap::from([(key.to_owned(), value)]));
    let collects = case.collects.map(|collects| stat("exec", "collects", collects.to_string()));
    let (name, address) = (AGENT.to_owned(), Ipv4Addr::UNSPECIFIED.into());
    AgentInfo {
        config: Settings {
            node_name: name.clone(),
            datacenter: HOME.to_owned(),
            acl_datacenter: if case.has_access_control { HOME } else { "" }.to_owned(),
            ..Settings::default()
        },
        member: Member { name, address, port: 8301, tags: BTreeMap::new(), status: MemberStatus::Alive },
        coordinate: lictor_core::coordinate::Coordinate::default(),
        stats: collects.into_iter().chain([stat("serf_lan", "members", members.to_string())]).collect(),
    }
}
