//! What every machine of the agent is given: the time, the configuration, and the queues for its actions and outputs.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::action::Action;
use super::file_tasks::{FileTasks, Purpose, WhenDurable};
use crate::config::Config;
use crate::disk::file::{FileName, FileOp, Job};
use crate::disk::state_file::{FOLDER, UNFINISHED, open, seal};
use crate::id::PeerId;
use crate::io::{Notice, Output, PoolEvent};
use crate::peers::rpc::{Body, Envelope};
use crate::peers::wire;
use crate::protocol::Protocol;
use crate::recovery::LOG_MARK;
use crate::rng::Rng;
use crate::services::registrations::StateFileChange;
use crate::time::{Duration, Instant};

/// As in Consul, a query blocks up to a sixteenth longer, so that those that began together do not all return together.
const JITTER_FRACTION: u32 = 16;

/// The sender of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// An agent of this datacenter.
    Here,
    /// A server of another datacenter.
    Remote,
}

/// The surroundings of a machine.
#[derive(Debug)]
pub(super) struct Context {
    pub(super) now: Instant,
    pub(super) config: Arc<Config>,
    /// The file tasks that the owner has not completed.
    pub(super) file_tasks: FileTasks,
    /// The checksum of the datacenter's name, which every message carries.
    cluster: u32,
    outputs: VecDeque<Output>,
    actions: VecDeque<Action>,
    /// The newest version of the protocol that each live member reads, in the pools of this datacenter and of all
    /// servers.
    pub(super) protocols: Arc<BTreeMap<PeerId, Protocol>>,
}

impl Context {
    pub(super) fn new(config: Arc<Config>, now: Instant) -> Self {
        let cluster = wire::cluster_tag(&config.datacenter);
        Self {
            now,
            config,
            file_tasks: FileTasks::default(),
            cluster,
            outputs: VecDeque::new(),
            actions: VecDeque::new(),
            protocols: Arc::default(),
        }
    }

    /// Returns true once in `n` times if `rare_choices` is on, so that simulations take legal but rare paths.
    pub(super) fn chooses_rarely(&self, rng: &mut Rng, n: u64) -> bool {
        self.config.rare_choices && rng.one_in(n)
    }

    /// Sets the time of day. A small difference is what the input has waited, and changes nothing.
    pub(super) fn set_time_of_day(&mut self, time: Duration) {
        if self.config.time_of_day(self.now).is_none_or(|known| known.abs_diff(time) >= Duration::from_secs(1)) {
            let local = &mut Arc::make_mut(&mut self.config).local;
            (local.time_of_day, local.time_of_day_at) = (Some(time), self.now);
        }
    }

    /// Returns until when a query blocks: for the wait that it asks for, within the limit, plus jitter.
    pub(super) fn draw_block_deadline(&self, rng: &mut Rng, wait: Option<Duration>) -> Instant {
        let limit = self.config.limits.max_wait;
        let wait = wait.filter(|wait| !wait.is_zero()).map_or(limit, |wait| wait.min(limit));
        self.now + wait + rng.duration(Duration::ZERO, wait / JITTER_FRACTION)
    }

    /// Returns the longest time for which a query blocks, jitter included.
    pub(super) fn longest_block(&self) -> Duration {
        self.config.limits.max_wait + self.config.limits.max_wait / JITTER_FRACTION
    }

    /// Returns the newest version of the protocol that an agent reads, as far as we know.
    pub(super) fn reads(&self, peer: PeerId) -> Protocol {
        self.protocols.get(&peer).copied().unwrap_or_default().min(self.config.protocol)
    }

    /// Queues an action for the agent.
    pub(super) fn act(&mut self, action: Action) {
        self.actions.push_back(action);
    }

    /// Returns the next action for the agent.
    pub(super) fn poll_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    /// Queues an output for the owner.
    pub(super) fn output(&mut self, output: Output) {
        self.outputs.push_back(output);
    }

    /// Queues a notice for the owner.
    pub(super) fn notify(&mut self, notice: Notice) {
        self.output(Output::Notice(notice));
    }

    /// Returns the next output for the owner.
    pub(super) fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    pub(super) fn has_outputs(&self) -> bool {
        !self.outputs.is_empty()
    }

    /// Sends a message to an agent, which need not be a member of raft.
    pub(super) fn send_to(&mut self, to: PeerId, address: SocketAddr, body: Body) {
        self.reply_to(to, address, self.reads(to), body);
    }

    /// Sends a reply to an agent that reads this version of the protocol.
    pub(super) fn reply_to(&mut self, to: PeerId, address: SocketAddr, reads: Protocol, body: Body) {
        let Config { id: from, address: own, protocol: knows, .. } = *self.config;
        let envelope = Envelope { from, to, address: own, cluster: self.cluster, body, knows, reads };
        self.output(Output::Message { to: address, envelope });
    }

    /// Sends a message to a server of another datacenter, which answers to where it finds us.
    pub(super) fn send_remote(&mut self, to: PeerId, address: SocketAddr, datacenter: String, body: Body) {
        let Config { id: from, address: own, .. } = *self.config;
        let own = self.config.wan.as_ref().map_or(own, |wan| SocketAddr::new(wan.address.ip(), own.port()));
        let envelope = Envelope {
            from,
            to,
            address: own,
            cluster: self.cluster,
            body,
            knows: self.config.protocol,
            reads: self.reads(to),
        };
        self.output(Output::MessageAbroad { to: address, datacenter, envelope });
    }

    /// Returns the origin of a message; `None` if it is misdirected, or may not cross datacenters.
    pub(super) fn origin_of(&self, envelope: &Envelope) -> Option<Origin> {
        if envelope.to != self.config.id || envelope.from == self.config.id {
            None
        } else if envelope.cluster == self.cluster {
            Some(Origin::Here)
        } else {
            (self.config.wan.is_some() && envelope.body.crosses_datacenters()).then_some(Origin::Remote)
        }
    }

    /// Begins a file task. The owner completes them in order.
    pub(super) fn change_files(&mut self, purpose: Purpose, ops: Vec<FileOp>) {
        if !ops.is_empty() {
            let id = self.file_tasks.begin(purpose);
            self.output(Output::Job(Job { id, ops }));
        }
    }

    /// Returns what a state file of the previous run holds. One that is unreadable is reported.
    pub(super) fn read_state<T: DeserializeOwned>(
        &mut self,
        files: &BTreeMap<FileName, Bytes>,
        name: &str,
    ) -> Option<T> {
        let file = format!("{FOLDER}{name}");
        open(files.get(&file)?)
            .map_err(|reason| self.notify(Notice::Pool(PoolEvent::Unreadable { file, reason: reason.to_string() })))
            .ok()
    }

    /// Replaces a state file. `name` is below [`FOLDER`], of letters, digits and `/`.
    pub(super) fn write_state<T: Serialize>(&mut self, name: &str, value: &T, then: WhenDurable) {
        self.change_files(Purpose::State(then), replace(&format!("{FOLDER}{name}"), seal(value).into()).to_vec());
    }

    /// Writes the mark of the log. If it `fits` into the place of the former one, it overwrites that: both lie in one
    /// sector, so that a crash leaves one of them.
    pub(super) fn write_log_mark(&mut self, bytes: Bytes, fits: bool) {
        let file = format!("{FOLDER}{LOG_MARK}");
        let ops = if fits { vec![FileOp::Write { file, offset: 0, bytes }] } else { replace(&file, bytes).to_vec() };
        self.change_files(Purpose::State(WhenDurable::LogMark), ops);
    }

    /// Replaces several files with the same content. They become durable together.
    pub(super) fn replace_files(&mut self, files: &[&str], bytes: &Bytes, then: WhenDurable) {
        let ops = files.iter().flat_map(|file| replace(file, bytes.clone())).collect();
        self.change_files(Purpose::State(then), ops);
    }

    /// Deletes a state file.
    pub(super) fn delete_state(&mut self, name: &str) {
        let file = format!("{FOLDER}{name}");
        self.change_files(Purpose::State(WhenDurable::Nothing), vec![FileOp::Remove { file }]);
    }

    /// Makes several changes of state files, which become durable together. Returns false if there is none to make.
    pub(super) fn change_states(&mut self, changes: Vec<StateFileChange>, then: WhenDurable) -> bool {
        let mut ops = Vec::new();
        for StateFileChange { name, content } in changes {
            match content {
                None => ops.push(FileOp::Remove { file: format!("{FOLDER}{name}") }),
                Some(bytes) => ops.extend(replace(&format!("{FOLDER}{name}"), bytes.into())),
            }
        }
        let any = !ops.is_empty();
        self.change_files(Purpose::State(then), ops);
        any
    }
}

/// Replaces a file as a whole: a crash leaves either the old content or the new one.
fn replace(file: &str, bytes: Bytes) -> [FileOp; 3] {
    let draft = format!("{file}{UNFINISHED}");
    [
        FileOp::Remove { file: draft.clone() },
        FileOp::Write { file: draft.clone(), offset: 0, bytes },
        FileOp::Rename { file: draft, to: file.to_owned() },
    ]
}
