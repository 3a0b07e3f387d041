//! The context that the agent passes to each of its state machines: the time, the configuration, and the queues for
//! actions and outputs.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::action::Action;
use super::essential_files::EssentialFiles;
use super::file_tasks::{FileTasks, Purpose, WhenDurable};
use crate::api::audit::Attribution;
use crate::api::caveat::Caveat;
use crate::api::history::Answer;
use crate::api::kv::Key;
use crate::api::{Completion, Error, Reply};
use crate::config::Config;
use crate::disk::file::{FileName, FileOp, Job};
use crate::disk::state_file::{FOLDER, UNFINISHED, open, seal};
use crate::id::{CallId, Index, JobId, PeerId};
use crate::identity;
use crate::io::{Notice, Output, PoolEvent};
use crate::peers::packet::{Header, Packet};
use crate::peers::rpc::{Body, Envelope};
use crate::peers::wire;
use crate::protocol::Protocol;
use crate::raft::Annotation;
use crate::rare::{Choice, Odds};
use crate::recovery::LOG_MARK;
use crate::rng::Rng;
use crate::services::registrations::StateFileChange;
use crate::time::{Duration, Instant};

/// The divisor for the jitter of blocking queries. As in Consul, a query blocks up to a sixteenth longer than
/// requested. Without jitter, queries that started together would all return at once.
const JITTER_FRACTION: u32 = 16;

/// The size of the largest write that neither a disk nor a killed process can leave incomplete.
const SECTOR_BYTES: usize = 512;

/// The origin of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// An agent in this datacenter.
    Here,
    /// A server in another datacenter.
    Remote,
}

/// The shared context of the agent's state machines.
#[derive(Debug)]
pub(super) struct Context {
    pub(super) now: Instant,
    pub(super) config: Arc<Config>,
    pub(super) rare_odds: Odds,
    /// How far this server's wall clock may be ahead of the other servers' clocks. It is zero unless the clock is far off.
    pub(super) clock_excess: Duration,
    /// The file tasks that the driver has not completed yet.
    pub(super) file_tasks: FileTasks,
    pub(super) essential: EssentialFiles,
    /// Whether file tasks fail without reaching the driver, because the server has lost its data directory.
    pub(super) refuses_file_tasks: bool,
    /// The refused tasks whose failure has not been delivered.
    refused_file_tasks: Vec<JobId>,
    /// The checksum of the datacenter's name. Every message carries this checksum.
    cluster: u32,
    /// The identity of this agent's cluster, as its packets carry it. `Membership` maintains this field.
    pub(super) header: Header,
    outputs: VecDeque<Output>,
    actions: VecDeque<Action>,
    /// The newest protocol version that each live member can read. The map covers both the LAN and the WAN pool.
    pub(super) protocols: Arc<BTreeMap<PeerId, Protocol>>,
    /// The version in the last message from a leader.
    leader_protocol: Option<StatedProtocol>,
}

/// The newest protocol version of a server, as one of its messages stated it.
#[derive(Clone, Copy, Debug)]
struct StatedProtocol {
    server: PeerId,
    version: Protocol,
    at: Instant,
}

impl Context {
    pub(super) fn new(config: Arc<Config>, now: Instant) -> Self {
        let cluster = wire::cluster_tag(&config.datacenter);
        Self {
            now,
            rare_odds: Odds::new(config.rare_choices),
            config,
            clock_excess: Duration::ZERO,
            file_tasks: FileTasks::default(),
            essential: EssentialFiles::default(),
            refuses_file_tasks: false,
            refused_file_tasks: Vec::new(),
            cluster,
            header: Header::default(),
            outputs: VecDeque::new(),
            actions: VecDeque::new(),
            protocols: Arc::default(),
            leader_protocol: None,
        }
    }

    /// Decides whether to take a code path that is legal but rare. Only simulations ever get `true`.
    pub(super) fn chooses_rarely(&self, rng: &mut Rng, choice: Choice) -> bool {
        self.rare_odds.chooses(choice, rng)
    }

    /// Sets the wall-clock time. Ignores a difference of less than one second, which only reflects the delay between
    /// reading the clock and calling this method.
    pub(super) fn set_time_of_day(&mut self, time: Duration) {
        if self.config.time_of_day(self.now).is_none_or(|known| known.abs_diff(time) >= Duration::from_secs(1)) {
            let local = &mut Arc::make_mut(&mut self.config).local;
            (local.time_of_day, local.time_of_day_at) = (Some(time), self.now);
        }
    }

    /// Returns the deadline of a blocking query: the requested wait, capped at the limit, plus random jitter.
    pub(super) fn draw_block_deadline(&self, rng: &mut Rng, wait: Option<Duration>) -> Instant {
        let limit = self.config.limits.max_wait;
        let wait = wait.filter(|wait| !wait.is_zero()).map_or(limit, |wait| wait.min(limit));
        self.now + wait + rng.duration(Duration::ZERO, wait / JITTER_FRACTION)
    }

    /// Returns the maximum time for which a query can block, including jitter.
    pub(super) fn longest_block(&self) -> Duration {
        self.config.limits.max_wait + self.config.limits.max_wait / JITTER_FRACTION
    }

    /// Returns the newest protocol version that both this agent and `peer` support. An unknown peer is taken to support
    /// the floor, because this agent would refuse its answer otherwise.
    pub(super) fn reads(&self, peer: PeerId) -> Protocol {
        self.protocol_of(peer).unwrap_or(Protocol::FLOOR).min(self.config.protocol)
    }

    /// Returns the newest protocol version that `peer` supports, if that is known.
    ///
    /// After a restart of either agent, a leader's messages can arrive before its gossip. They outrank an older tag only
    /// while they keep arriving, because the leader may restart with an older release.
    pub(super) fn protocol_of(&self, peer: PeerId) -> Option<Protocol> {
        let tagged = self.protocols.get(&peer).copied();
        let Some(stated) = self.leader_protocol.filter(|stated| stated.server == peer) else { return tagged };
        let is_newer = Some(stated.version) > tagged;
        if is_newer && (tagged.is_none() || self.now.since(stated.at) < self.config.raft.election_timeout) {
            Some(stated.version)
        } else {
            tagged
        }
    }

    /// Records the protocol version in a message from the leader.
    pub(super) const fn note_leader_protocol(&mut self, server: PeerId, version: Protocol) {
        self.leader_protocol = Some(StatedProtocol { server, version, at: self.now });
    }

    /// Queues an action for the agent.
    pub(super) fn act(&mut self, action: Action) {
        self.actions.push_back(action);
    }

    /// Returns the next action for the agent.
    pub(super) fn poll_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    /// Queues an output for the driver.
    pub(super) fn output(&mut self, output: Output) {
        self.outputs.push_back(output);
    }

    /// Queues a warning for the operator.
    pub(super) fn warn(&mut self, event: identity::Event) {
        self.output(Output::Identity(event));
    }

    /// Queues the warning that the write at `index` has discarded the history of `prefix`.
    pub(super) fn warn_of_discarded_history(&mut self, prefix: Key, index: Index) {
        self.output(Output::HistoryDiscarded { prefix, index });
    }

    /// Queues the reply to a client's call.
    #[inline]
    pub(super) fn reply_to_client(&mut self, id: CallId, reply: Reply, attribution: Option<Attribution>) {
        // Between agents, this warning is a reply of its own.
        let mut completion = match Answer::write_response(&reply) {
            Some(ordinary) => Completion { has_discarded_history: true, ..Ok(ordinary).into() },
            None => Caveat::resolve(reply),
        };
        completion.attribution = attribution;

        if !self.config.acl.refuses_openly {
            // Clients of Consul 0.7 compare the whole error message, so omit the missing rule.
            completion.reply = completion.reply.map_err(Error::without_cause);
        }
        self.output(Output::Reply { id, completion });
    }

    /// Returns the position of the next output, for [`amend`](Self::amend).
    pub(super) fn output_position(&self) -> usize {
        self.outputs.len()
    }

    /// Changes the headers of the messages that were queued since `position`.
    pub(super) fn amend(&mut self, position: usize, change: impl Fn(&mut Header)) {
        for output in self.outputs.range_mut(position..) {
            if let Output::Packet { packet, .. } | Output::RemotePacket { packet, .. } = output {
                change(packet.header.get_or_insert_default());
            }
        }
    }

    /// Queues a notice for the driver.
    pub(super) fn notify(&mut self, notice: Notice) {
        self.output(Output::Notice(notice));
    }

    /// Returns the next output for the driver.
    pub(super) fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    pub(super) fn has_outputs(&self) -> bool {
        !self.outputs.is_empty()
    }

    /// Sends a message to an agent, which need not be a raft member.
    pub(super) fn send_to(&mut self, to: PeerId, address: SocketAddr, body: Body) {
        self.reply_to(to, address, self.reads(to), body);
    }

    /// Sends a reply to an agent that can read protocol version `reads`.
    pub(super) fn reply_to(&mut self, to: PeerId, address: SocketAddr, reads: Protocol, body: Body) {
        self.transmit(to, address, reads, body, None);
    }

    /// Sends a message, with a header if the receiver checks the sender's identity.
    /// Replies need no check, because they name the request.
    pub(super) fn transmit(
        &mut self,
        to: PeerId,
        address: SocketAddr,
        reads: Protocol,
        body: Body,
        annotation: Option<Annotation>,
    ) {
        let is_checked = match body {
            Body::Forward(_) | Body::LeaderQuery => self.header.cluster.log.is_some(),
            _ => self.header.log.is_some() && body.concerns_log(),
        };
        let Config { id: from, address: own, protocol: knows, .. } = *self.config;
        let envelope = Envelope { from, to, address: own, cluster: self.cluster, body, knows, reads };
        let header = is_checked.then(|| Box::new(Header { annotation, ..self.header.clone() }));
        self.output(Output::Packet { to: address, packet: Packet { envelope, header, source: None } });
    }

    /// Sends a message to a server in another datacenter. The envelope carries this server's WAN address for the reply.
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
        self.output(Output::RemotePacket { to: address, datacenter, packet: envelope.into() });
    }

    /// Returns the origin of a message, or `None` if the message is misdirected or is not allowed to cross datacenters.
    pub(super) fn origin_of(&self, envelope: &Envelope) -> Option<Origin> {
        if envelope.to != self.config.id || envelope.from == self.config.id {
            None
        } else if envelope.cluster == self.cluster {
            Some(Origin::Here)
        } else {
            (self.config.wan.is_some() && envelope.body.crosses_datacenters()).then_some(Origin::Remote)
        }
    }

    /// Starts a file task. The driver completes file tasks in order.
    pub(super) fn change_files(&mut self, purpose: Purpose, ops: Vec<FileOp>) {
        if !ops.is_empty() {
            let id = self.file_tasks.begin(purpose);
            self.submit(Job { id, ops, is_synced: true });
        }
    }

    fn submit(&mut self, job: Job) {
        self.essential.begin(job.id, &job.ops);
        if self.refuses_file_tasks {
            self.refused_file_tasks.push(job.id);
        } else {
            self.output(Output::Job(job));
        }
    }

    /// Takes the file tasks that were refused.
    pub(super) fn take_refused_file_tasks(&mut self) -> Vec<JobId> {
        std::mem::take(&mut self.refused_file_tasks)
    }

    /// Decodes a state file that was read at startup. Returns `None` if the file is missing or unreadable. An
    /// unreadable file is also reported to the operator.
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

    /// Replaces a state file. `name` is relative to [`FOLDER`] and consists of letters, digits and `/`.
    pub(super) fn write_state<T: Serialize>(&mut self, name: &str, value: &T, then: WhenDurable) {
        let file = format!("{FOLDER}{name}");
        let ops = replace(&file, seal(value).into()).to_vec();
        self.change_state(file, ops, then);
    }

    fn change_state(&mut self, file: FileName, ops: Vec<FileOp>, then: WhenDurable) {
        let retry = then.is_retried().then(|| ops.clone());
        self.change_files(Purpose::State(then), ops);
        self.file_tasks.note_change(file, retry);
    }

    /// Repeats the changes to state files that have found the disk full.
    pub(super) fn retry_states(&mut self) {
        for (file, ops) in self.file_tasks.take_failed() {
            self.change_state(file, ops, WhenDurable::Nothing);
        }
    }

    /// Writes the log mark, a small file that records where the raft log ends. Recovery uses it to detect lost log
    /// writes.
    ///
    /// `fits` means that the new mark has the same size as the old one, and can overwrite it in place. The mark lies
    /// within one disk sector, so a crash leaves either the old or the new mark intact.
    pub(super) fn write_log_mark(&mut self, bytes: Bytes, fits: bool) {
        let file = format!("{FOLDER}{LOG_MARK}");
        let ops = if fits { vec![FileOp::Write { file, offset: 0, bytes }] } else { replace(&file, bytes).to_vec() };
        self.change_files(Purpose::State(WhenDurable::LogMark), ops);
    }

    /// Replaces several files with the same content, in a single file task.
    pub(super) fn replace_files(&mut self, files: &[&str], bytes: &Bytes, then: WhenDurable) {
        let ops = files.iter().flat_map(|file| replace(file, bytes.clone())).collect();
        self.change_files(Purpose::State(then), ops);
    }

    /// Deletes a state file.
    pub(super) fn delete_state(&mut self, name: &str) {
        let file = format!("{FOLDER}{name}");
        self.change_state(file.clone(), vec![FileOp::Remove { file }], WhenDurable::Nothing);
    }

    /// Applies several state file changes in a single file task. Returns `false` if there are no changes.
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

    /// Writes state files in a single file task that needs no sync. The death of the process leaves each file whole, but
    /// a power loss may not. `same_size` names the files that exist with the size of their new content.
    pub(super) fn write_unsynced(
        &mut self,
        changes: Vec<StateFileChange>,
        same_size: &BTreeSet<String>,
        then: WhenDurable,
    ) {
        let mut ops = Vec::new();
        for StateFileChange { name, content } in changes {
            let file = format!("{FOLDER}{name}");
            let bytes = Bytes::from(content.expect("a deletion is always synced"));
            // An overwrite allocates nothing, so it adds no work to the next sync of another file.
            if same_size.contains(&name) && bytes.len() <= SECTOR_BYTES {
                ops.push(FileOp::Write { file, offset: 0, bytes });
            } else {
                ops.extend(replace(&file, bytes));
            }
        }

        let id = self.file_tasks.begin(Purpose::State(then));
        self.submit(Job { id, ops, is_synced: false });
    }
}

/// Returns the operations that replace a file atomically, so that a crash leaves either the old or the new content.
pub(super) fn replace(file: &str, bytes: Bytes) -> [FileOp; 3] {
    let draft = format!("{file}{UNFINISHED}");
    [
        FileOp::Remove { file: draft.clone() },
        FileOp::Write { file: draft.clone(), offset: 0, bytes },
        FileOp::Rename { file: draft, to: file.to_owned() },
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leaders_message_outranks_an_older_tag_only_while_it_is_recent() {
        let config = Config::new(PeerId::numbered(1), "n1", "10.0.0.1:8300".parse().unwrap());
        let mut cx = Context::new(Arc::new(config), Instant::ZERO);
        let leader = PeerId::numbered(2);
        let tagged = |version| Arc::new(BTreeMap::from([(leader, version)]));
        cx.note_leader_protocol(leader, Protocol::V15);
        assert_eq!(cx.protocol_of(PeerId::numbered(3)), None);
        cx.protocols = tagged(Protocol(16));
        assert_eq!(cx.protocol_of(leader), Some(Protocol(16)));
        cx.protocols = tagged(Protocol::V14);
        assert_eq!(cx.protocol_of(leader), Some(Protocol::V15));

        cx.now = Instant::ZERO + cx.config.raft.election_timeout;
        assert_eq!(cx.protocol_of(leader), Some(Protocol::V14));
        cx.protocols = Arc::default();
        assert_eq!(cx.protocol_of(leader), Some(Protocol::V15));
    }
}
