//! The driver of all unit tests that need a whole agent. It has a virtual clock and a disk in memory, and the test
//! plays the other agents.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;

use crate::agent::Agent;
use crate::api::{Call, Reply, Request};
use crate::config::{self, Config, Limits};
use crate::id::{CallId, PeerId, Term};
use crate::io::{BackgroundTask, FileOp, Input, Job, JobOutcome, Output};
use crate::peers::packet::Packet;
use crate::peers::rpc::{Body, Envelope, Forward};
use crate::peers::wire;
use crate::raft::{Configuration, Message, MessageKind};
use crate::recovery::Recovered;
use crate::time::{Duration, Instant};

/// Returns the address of the agent `number`. The agent under test has the number 1.
pub(in crate::agent) fn address(number: u64) -> SocketAddr {
    format!("127.0.0.{number}:8300").parse().unwrap()
}

/// Returns the configuration of the first of `servers` servers. If `servers` is 0, the server has no cluster yet.
///
/// Anti-entropy is disabled, so that the server only sends and writes what the test requests.
pub(in crate::agent) fn config(servers: u64) -> Config {
    let members = (1..=servers).map(|number| (PeerId::numbered(number), address(number)));
    Config {
        bootstrap: (servers > 0).then(|| Configuration::new(members)),
        limits: Limits { max_wait: Duration::from_secs(60), ..Limits::default() },
        local: config::Local { sync_interval: Duration::ZERO, ..config::Local::default() },
        ..Config::new(PeerId::numbered(1), "n1", address(1))
    }
}

/// An agent and its surroundings.
pub(in crate::agent) struct Driver {
    pub(in crate::agent) agent: Agent,
    pub(in crate::agent) now: Instant,
    /// Whether the disk has space for reservations.
    pub(in crate::agent) has_space: bool,
    /// Selects the file tasks that wait in `jobs`. All other file tasks complete at once.
    pub(in crate::agent) holds_job: fn(&Job) -> bool,
    pub(in crate::agent) jobs: VecDeque<Job>,
    /// The files that log writes and completed file tasks have written.
    pub(in crate::agent) files: BTreeMap<String, Vec<u8>>,
    /// The background tasks that the test has not run yet.
    pub(in crate::agent) tasks: Vec<BackgroundTask>,
    pub(in crate::agent) sent: Vec<Envelope>,
    pub(in crate::agent) replies: Vec<(CallId, Reply)>,
    /// The results of disk operations that the agent has not received yet, oldest first.
    pub(in crate::agent) completions: VecDeque<Input>,
    last_call: u64,
}

impl Driver {
    /// Starts an agent, and leaves its first batch open.
    pub(in crate::agent) fn start(config: Config, recovered: Recovered) -> Self {
        Self {
            agent: Agent::start(config, 7, recovered, Instant::ZERO),
            now: Instant::ZERO,
            has_space: true,
            holds_job: |_| false,
            jobs: VecDeque::new(),
            files: BTreeMap::new(),
            tasks: Vec::new(),
            sent: Vec::new(),
            replies: Vec::new(),
            completions: VecDeque::new(),
            last_call: 0,
        }
    }

    /// Starts an agent with an empty disk, and runs it until it is idle.
    pub(in crate::agent) fn new(config: Config) -> Self {
        let mut driver = Self::start(config, Recovered::default());
        driver.input(Input::Timeout);
        driver
    }

    /// Starts the only server of a cluster.
    pub(in crate::agent) fn lone() -> Self {
        Self::new(config(1))
    }

    /// Adds an input to the current batch, which stays open.
    pub(in crate::agent) fn handle(&mut self, input: Input) {
        self.agent.handle(self.now, input);
    }

    /// Handles an input, and runs the agent until it is idle.
    pub(in crate::agent) fn input(&mut self, input: Input) {
        self.handle(input);
        self.settle();
    }

    /// Closes the current batch, and then delivers each result of the disk in a batch of its own.
    pub(in crate::agent) fn settle(&mut self) {
        self.drain();
        while let Some(completion) = self.completions.pop_front() {
            self.handle(completion);
            self.drain();
        }
    }

    /// Closes the current batch and carries out its outputs. The results of the disk wait in `completions`.
    pub(in crate::agent) fn drain(&mut self) {
        while let Some(output) = self.agent.poll() {
            self.carry_out(output);
        }
        assert!(!self.agent.open_batch, "the agent left a batch open");
        self.agent.assert_invariants();
    }

    fn carry_out(&mut self, output: Output) {
        match output {
            Output::Reply { id, completion } => self.replies.push((id, completion.reply)),
            Output::Packet { packet, .. } => self.send(packet.envelope),
            Output::Background(task) => self.tasks.push(task),
            Output::Persist(write) => {
                write.ops.iter().for_each(|op| self.change_file(op));
                self.completions.push_back(Input::Persisted(write.seq));
            }
            Output::Reserve { file, size } => {
                if self.has_space {
                    let content = self.files.entry(file.clone()).or_default();
                    content.resize(content.len().max(usize::try_from(size).unwrap()), 0);
                }
                self.completions.push_back(Input::Reserved { file, size, granted: self.has_space });
            }
            Output::Job(job) if (self.holds_job)(&job) => self.jobs.push_back(job),
            Output::Job(job) => self.complete(&job, JobOutcome::Done),
            _ => {}
        }
    }

    fn send(&mut self, envelope: Envelope) {
        let is_lone = self.agent.raft().members().servers.len() == 1;
        let is_reply = matches!(envelope.body, Body::ForwardReply { .. });
        assert!(is_reply || !is_lone, "a lone server has nobody to talk to, but sent {envelope:?}");
        self.sent.push(envelope);
    }

    /// Ends a file task with `outcome`. Only a successful task changes the files.
    pub(in crate::agent) fn complete(&mut self, job: &Job, outcome: JobOutcome) {
        if outcome == JobOutcome::Done {
            job.ops.iter().for_each(|op| self.change_file(op));
        }
        self.completions.push_back(Input::JobDone { id: job.id, outcome });
    }

    pub(in crate::agent) fn change_file(&mut self, op: &FileOp) {
        match op {
            FileOp::Write { file, offset, bytes } => {
                let content = self.files.entry(file.clone()).or_default();
                let start = usize::try_from(*offset).unwrap();
                let end = start + bytes.len();
                content.resize(content.len().max(end), 0);
                content[start..end].copy_from_slice(bytes);
            }
            FileOp::Truncate { file, size } => {
                self.files.get_mut(file).expect("the file exists").truncate(usize::try_from(*size).unwrap());
            }
            FileOp::Rename { file, to } => {
                let content = self.files.remove(file).expect("the file exists");
                self.files.insert(to.clone(), content);
            }
            FileOp::Remove { file } => drop(self.files.remove(file)),
        }
    }

    /// Completes the held file tasks, including those that follow from them.
    pub(in crate::agent) fn complete_jobs(&mut self) {
        while let Some(job) = self.jobs.pop_front() {
            self.complete(&job, JobOutcome::Done);
            self.settle();
        }
    }

    /// Advances the clock to `now`, and handles each timeout on the way.
    pub(in crate::agent) fn wait_until(&mut self, now: Instant) {
        while let Some(due) = self.agent.poll_timeout().filter(|due| *due <= now) {
            self.now = self.now.max(due);
            self.input(Input::Timeout);
        }
        self.now = now;
    }

    fn next_call(&mut self) -> CallId {
        self.last_call += 1;
        CallId(self.last_call)
    }

    /// Adds a client's call to the current batch, which stays open.
    pub(in crate::agent) fn submit(&mut self, request: impl Into<Request>) -> CallId {
        let id = self.next_call();
        self.handle(Input::Call { id, call: Call::new(request), is_audited: false });
        id
    }

    /// Makes a client's call, and runs the agent until it is idle.
    pub(in crate::agent) fn call(&mut self, request: impl Into<Request>) -> CallId {
        let id = self.submit(request);
        self.settle();
        id
    }

    /// Takes the reply to a call, or returns `None` if the call has not been answered.
    pub(in crate::agent) fn reply(&mut self, id: CallId) -> Option<Reply> {
        let at = self.replies.iter().position(|(other, _)| *other == id)?;
        Some(self.replies.remove(at).1)
    }

    /// Adds a message from the agent `from` to the current batch, which stays open. The sender claims the same cluster
    /// and log as the agent, once the log has an ID.
    pub(in crate::agent) fn hear(&mut self, from: u64, body: Body) {
        let cx = &self.agent.cx;
        let has_header = cx.header.log.is_some();
        let header = has_header.then(|| Box::new(cx.header.clone()));
        let envelope = Envelope {
            from: PeerId::numbered(from),
            to: cx.config.id,
            address: address(from),
            cluster: wire::cluster_tag(&cx.config.datacenter),
            body,
            knows: cx.config.protocol,
            reads: cx.config.protocol,
        };
        self.handle(Input::Packet(Packet { envelope, header, source: None }));
    }

    /// Adds a raft message to the current batch, which stays open.
    pub(in crate::agent) fn hear_raft(&mut self, from: u64, term: u64, kind: MessageKind) {
        self.hear(from, Body::Raft(Message { term: Term(term), kind }));
    }

    /// Delivers a call that the agent `from` has forwarded, and runs the agent until it is idle.
    pub(in crate::agent) fn hear_call(&mut self, from: u64, request: impl Into<Request>) {
        let id = self.next_call();
        let term = self.agent.raft_status().term;
        self.hear(from, Body::Forward(Forward { id, origin: from, term, run: 0, call: Call::new(request) }));
        self.settle();
    }
}
