//! Connects raft to the disk and the network: proposals and their disk space, snapshots, and messages to other servers.

use std::net::SocketAddr;

use bytes::Bytes;

use super::Agent;
use super::raft_view::RaftView;
use crate::api::Error;
use crate::api::operator::Health;
use crate::error::CommitFailure;
use crate::gossip::Status;
use crate::id::PeerId;
use crate::identity;
use crate::io::{Notice, ServerEvent};
use crate::peers::rpc::{Body, LeaderInfo};
use crate::peers::server_info::ServerInfo;
use crate::peers::wire::Malformed;
use crate::protocol::Protocol;
use crate::raft::{
    Change, ChangeError, Entry, Message, MessageKind, Position, Progress, SnapshotRequest, UnstableEntries,
};
use crate::rare::Choice;
use crate::recovery::needed;
use crate::state::store::{Command, epochs, with_epoch};

/// The approximate size of a membership change in the log.
const CHANGE_BYTES: usize = 1024;

impl Agent {
    /// Reserves disk space for a log entry of `size` bytes.
    ///
    /// # Errors
    /// Fails if the disk is full or the leader cannot commit. An entry that was appended anyway would not commit, and
    /// would block later entries.
    pub(super) fn claim_space(&mut self, size: usize) -> Result<(), Error> {
        match self.leadership.commit_failure() {
            Some(CommitFailure::NoSpace(_)) if self.raft.members().voter_count() == 1 => Err(Error::DiskFull),
            Some(cause) => Err(Error::CannotCommit { cause: cause.clone(), is_in_log: false }),
            None => self.storage.take_space(size).then_some(()).ok_or(Error::DiskFull),
        }
    }

    /// Proposes a command that has no waiting call. Returns `None` if the log has no space or this server is not the
    /// leader.
    pub(super) fn propose_command(&mut self, command: &Command) -> Option<Position> {
        let stamped = self.leadership.is_stamping().then(|| self.stamp(command.clone(), None));
        let (bytes, _) = stamped.as_ref().unwrap_or(command).encode();
        self.claim_space(Entry::size_of(&bytes)).ok()?;
        self.propose_entry(bytes)
    }

    /// Proposes an encoded command. The first one of a term begins an [epoch](epochs). Returns `None` if this server is
    /// not the leader, or is handing over.
    pub(super) fn propose_entry(&mut self, bytes: Bytes) -> Option<Position> {
        let term = self.raft.status().term;
        if self.epoch_term == term || self.store.protocol() < Protocol::FLOOR {
            return self.raft.propose(bytes);
        }
        // The run ID is random, so the epoch differs from a lost one of the same term.
        let position = self.raft.propose(with_epoch(epochs::derive_id(self.calls.run_id, term.0), &bytes))?;
        self.epoch_term = term;
        Some(position)
    }

    /// Proposes a membership change.
    pub(super) fn change_members(&mut self, change: Change) -> Result<Position, ChangeError> {
        self.claim_space(CHANGE_BYTES).map_err(|_| ChangeError::TooSoon)?;
        self.raft.change_members(change)
    }

    /// Proposes a membership change that the leader has decided on by itself. An outdated entry with the same address does
    /// not prevent such a change. A removal that would end the quorum fails with `TooSoon`.
    pub(super) fn correct_members(&mut self, change: Change) -> Result<Position, ChangeError> {
        // Raft's own time is that of its last input, which would make old replies look recent.
        let raft = RaftView { now: self.cx.now, ..RaftView::new(&self.raft) };
        if !raft.keeps_quorum(change, &self.cx.config) {
            return Err(ChangeError::TooSoon);
        }
        match (self.change_members(change), change) {
            (Err(ChangeError::AddressTaken), Change::Add { id, address } | Change::Move { id, address }) => {
                self.raft.place(id, address)
            }
            (result, _) => result,
        }
    }

    /// Proposes the demotion of a voter that has lost its state, if there is one.
    pub(super) fn demote_untrusted(&mut self) {
        if let Some(id) = self.raft.voter_on_probation()
            && self.claim_space(CHANGE_BYTES).is_ok()
            && self.raft.demote(id).is_ok()
        {
            self.cx.warn(identity::Event::Demoted(self.membership.view().name_of(id)));
        }
    }

    /// Writes raft's unstable entries and sends its messages. Raft holds back the messages that must wait for the disk.
    pub(super) fn flush_raft(&mut self, unstable: Option<UnstableEntries>) {
        let entries =
            unstable.as_ref().map_or_else(Vec::new, |unstable| self.raft.log().from(unstable.first).cloned().collect());
        self.storage.write(&mut self.cx, self.raft.persisted_seq(), unstable, &entries);
        while let Some((to, message)) = self.raft.poll_message() {
            if matches!(message.kind, MessageKind::PreVote { .. })
                && let Some(address) = self.gossip_only_address(to)
            {
                self.cx.send_to(to, address, Body::Raft(message.clone()));
            }
            if self.can_read(to, &message) {
                self.send(to, Body::Raft(message));
            }
        }
        if self.cx.config.server {
            // Reserve space after the write, because the write consumes reserved space.
            self.storage.reserve(&mut self.cx);
            let raft = RaftView::new(&self.raft);
            self.storage.mark_log(&mut self.cx, &raft);
            let is_unhealthy = self.storage.assess_disk(&self.cx, &raft);
            self.raft.set_unfit_to_lead(is_unhealthy);
        }
    }

    /// Receives, creates and sends snapshot chunks, and compacts the log. Call this only after all committed entries
    /// have been applied.
    pub(super) fn poll_snapshots(&mut self) {
        let needs_space = self.cx.config.server && self.storage.manage_space(&mut self.cx, &self.store);
        let (cx, raft, snapshots) = (&mut self.cx, &mut self.raft, &mut self.storage.snapshots);
        for (leader, chunk) in raft.take_pieces() {
            snapshots.receive_chunk(cx, &RaftView::new(raft), &self.store, leader, chunk);
        }
        let is_early = cx.chooses_rarely(&mut self.rng, Choice::EarlySnapshot) || needs_space;
        snapshots.poll(cx, &RaftView::new(raft), &self.store, || raft.snapshot_meta(), is_early);
        while let Some(request) = raft.poll_snapshot(cx.config.snapshots.inflight_pieces) {
            match request {
                SnapshotRequest::Begin(peer) => {
                    let followers = RaftView::new(raft).followers;
                    if followers.and_then(|all| all.get(&peer)).is_some_and(Progress::is_behind_after_snapshot) {
                        let name = self.membership.view().name_of(peer);
                        cx.notify(Notice::Servers(ServerEvent::SnapshotRepeated { name }));
                    }
                    let meta = raft.snapshot_meta();
                    raft.begin_transfer(peer, Some(meta.position));
                    snapshots.begin_sending(cx, peer, &meta, &self.store);
                }
                SnapshotRequest::Piece { peer, number, acked } => match snapshots.chunk_for(peer, number, acked) {
                    Some((bytes, is_last)) => raft.send_piece(peer, number, bytes, is_last),
                    None => raft.begin_transfer(peer, None),
                },
            }
        }
        // Compact only part of the log in each batch, because freeing a million entries at once would stall clients.
        let options = &cx.config.snapshots;
        if let Some(position) = snapshots.compacting()
            && !raft.compact(position.index, options.trailing_entries, options.kept_bytes)
        {
            snapshots.handle_compacted();
        }
        let are_committed = raft.forced_members().is_none() && raft.membership().latest_index() <= raft.log().commit();
        self.storage.maybe_delete_peers_file(cx, are_committed);
    }

    /// Sends a message to a server, and returns the address that was used. Returns `None` if no address is known.
    ///
    /// If the server was last seen at an address other than its raft address, sends the message to both and also
    /// returns `None`.
    pub(super) fn send(&mut self, to: PeerId, body: Body) -> Option<SocketAddr> {
        let listed = self.raft.address(to);
        let heard = self.peers.address(to, listed);
        let annotation = if let Body::Raft(message) = &body { Some(self.raft.annotate(to, message)) } else { None };
        let reads = self.cx.reads(to);
        if let (Some(heard), Some(listed)) = (heard, listed)
            && heard != listed
        {
            // The observed address may come from a delayed message or from a clone, so send to both addresses. If a
            // different agent is at the listed address, it drops the message because the receiver ID does not match.
            self.cx.transmit(to, listed, reads, body.clone(), annotation);
            self.cx.transmit(to, heard, reads, body, annotation);
            return None;
        }
        let local = heard.or(listed).or_else(|| self.membership.router.address(to));
        if local.is_none()
            && let Some((datacenter, address)) = self.membership.find_remote_server(to)
        {
            let datacenter = datacenter.to_owned();
            self.cx.send_remote(to, address, datacenter, body);
            return Some(address);
        }
        let address = local.or_else(|| self.peers.candidate_address(to))?;
        self.cx.transmit(to, address, reads, body, annotation);
        Some(address)
    }

    /// Counts and reports an invalid message.
    pub(super) fn drop_message(&mut self, from: Option<SocketAddr>, reason: Malformed) {
        self.dropped_messages += 1;
        self.cx.notify(Notice::Dropped { from, reason });
    }

    /// Returns a live server's address according to gossip. Returns `None` if [`Self::send`] already uses that address.
    ///
    /// If all servers restart at new addresses, their logs contain only the old addresses. To reconnect, a server also
    /// sends its pre-votes to the gossip address. The pre-vote and its reply tell each side the other's new address.
    fn gossip_only_address(&self, id: PeerId) -> Option<SocketAddr> {
        let listed = self.raft.address(id);
        let used = [listed, self.peers.address(id, listed)];
        ServerInfo::all(&self.membership.gossip, &self.cx.config.datacenter)
            .find(|server| server.id == id && server.status == Status::Alive)
            .map(|server| server.address)
            .filter(|address| !used.contains(&Some(*address)))
    }

    /// Returns whether a server can decode a message. The server may have restarted with an older build.
    fn can_read(&self, to: PeerId, message: &Message) -> bool {
        let config = &self.cx.config;
        let knows = self.peers.knows(self.cx.now, config.raft.election_timeout, to).unwrap_or(config.protocol);
        knows >= config.protocol
            || match &message.kind {
                MessageKind::Append { entries, .. } => needed(entries) <= knows,
                MessageKind::Piece(_) => self.store.protocol() <= knows,
                _ => true,
            }
    }

    /// Returns the health of the servers, or `None` if this server is not the leader.
    #[must_use]
    pub fn server_health(&self) -> Option<Health> {
        let raft = RaftView::new(&self.raft);
        let term_at = |index| self.raft.log().term(index);
        self.leadership.health(&self.cx, &raft, &self.store, self.membership.view(), term_at)
    }

    /// Returns the current leader, if this server knows one.
    pub(super) fn known_leader(&self) -> Option<LeaderInfo> {
        let (id, listed) = self.raft.leader_address()?;
        // If the leader has moved, the raft configuration lists its old address until the change is committed. Report
        // the current address instead. In a single-server cluster, a client agent that learned the old address would
        // never reach the server again.
        let address = if id == self.cx.config.id { self.cx.config.address } else { listed };
        Some(LeaderInfo { id, address, term: self.raft.status().term })
    }
}
