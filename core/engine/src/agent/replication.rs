//! Raft and its surroundings: proposals that need room on the disk, snapshots, and messages to servers.

use std::net::SocketAddr;

use super::Agent;
use super::raft_view::RaftView;
use crate::api::Error;
use crate::api::operator::Health;
use crate::error::CommitFailure;
use crate::gossip::Status;
use crate::id::PeerId;
use crate::io::{Notice, ServerEvent};
use crate::peers::rpc::{Body, LeaderInfo};
use crate::peers::server_info::ServerInfo;
use crate::raft::{
    Change, ChangeError, Entry, Message, MessageKind, Position, Progress, SnapshotRequest, UnstableEntries,
};
use crate::recovery::needed;
use crate::state::store::Command;

/// The approximate size of a change of raft's members in the log.
const CHANGE_BYTES: usize = 1024;

impl Agent {
    /// Claims room in the log for an entry of this size.
    ///
    /// # Errors
    /// Fails if the disk is full, or the leader cannot commit. An entry would then only block those that follow it.
    pub(super) fn claim_room(&mut self, size: usize) -> Result<(), Error> {
        match self.leadership.commit_failure() {
            Some(CommitFailure::NoSpace(_)) if self.raft.members().voter_count() == 1 => Err(Error::DiskFull),
            Some(cause) => Err(Error::CannotCommit { cause: cause.clone(), is_in_log: false }),
            None => self.storage.take_room(size).then_some(()).ok_or(Error::DiskFull),
        }
    }

    /// Proposes a command for which no call waits. Returns `None` if the log has no room, or this server does not
    /// lead.
    pub(super) fn propose_command(&mut self, command: &Command) -> Option<Position> {
        let stamped = self.leadership.is_stamping().then(|| self.stamp(command.clone(), None));
        let (bytes, _) = stamped.as_ref().unwrap_or(command).encode();
        self.claim_room(Entry::size_of(&bytes)).ok()?;
        self.raft.propose(bytes)
    }

    /// Proposes a change of raft's members.
    pub(super) fn change_members(&mut self, change: Change) -> Result<Position, ChangeError> {
        self.claim_room(CHANGE_BYTES).map_err(|_| ChangeError::TooSoon)?;
        self.raft.change_members(change)
    }

    /// Writes raft's unstable entries, and sends its messages. Those that must wait for the disk stay inside raft.
    pub(super) fn flush_raft(&mut self, unstable: Option<UnstableEntries>) {
        let entries =
            unstable.as_ref().map_or_else(Vec::new, |unstable| self.raft.log().from(unstable.first).cloned().collect());
        self.storage.write(&mut self.cx, self.raft.persisted_seq(), unstable, &entries);
        while let Some((to, message)) = self.raft.poll_message() {
            if matches!(message.kind, MessageKind::PreVote { .. })
                && let Some(address) = self.address_only_gossip_knows(to)
            {
                self.cx.send_to(to, address, Body::Raft(message.clone()));
            }
            if self.can_read(to, &message) {
                self.send(to, Body::Raft(message));
            }
        }
        if self.cx.config.server {
            // After the write, which uses up reserved space.
            self.storage.reserve(&mut self.cx);
            let raft = RaftView::of(&self.raft);
            self.storage.mark_log(&mut self.cx, &raft);
            let is_unhealthy = self.storage.assess_disk(&self.cx, &raft);
            self.raft.set_hampered(is_unhealthy);
        }
    }

    /// Receives, takes and sends pieces of snapshots, and compacts the log. All that is committed must be applied.
    pub(super) fn poll_snapshots(&mut self) {
        let (cx, raft, snapshots) = (&mut self.cx, &mut self.raft, &mut self.storage.snapshots);
        for (leader, piece) in raft.take_pieces() {
            snapshots.receive_piece(cx, &RaftView::of(raft), leader, piece);
        }
        let is_early = cx.chooses_rarely(&mut self.rng, 512);
        snapshots.poll(cx, &RaftView::of(raft), &self.store, || raft.snapshot_meta(), is_early);
        while let Some(request) = raft.poll_snapshot(cx.config.snapshots.inflight_pieces) {
            match request {
                SnapshotRequest::Begin(peer) => {
                    let followers = RaftView::of(raft).followers;
                    if followers.and_then(|all| all.get(&peer)).is_some_and(Progress::is_behind_after_snapshot) {
                        let name = self.membership.view().name_of(peer);
                        cx.notify(Notice::Servers(ServerEvent::SnapshotRepeated { name }));
                    }
                    let meta = raft.snapshot_meta();
                    raft.begin_transfer(peer, Some(meta.position));
                    snapshots.begin_sending(cx, peer, &meta, &self.store);
                }
                SnapshotRequest::Piece { peer, number, acked } => match snapshots.piece_for(peer, number, acked) {
                    Some((bytes, is_last)) => raft.send_piece(peer, number, bytes, is_last),
                    None => raft.begin_transfer(peer, None),
                },
            }
        }
        // A part in each batch: freeing a million entries at once would stall clients.
        let options = &cx.config.snapshots;
        if let Some(position) = snapshots.compacting()
            && !raft.compact(position.index, options.trailing_entries, options.kept_bytes)
        {
            snapshots.handle_compacted();
        }
        let are_committed = raft.forced_members().is_none() && raft.membership().latest_index() <= raft.log().commit();
        self.storage.maybe_delete_peers_file(cx, are_committed);
    }

    /// Sends a message to a server. Returns the address if the message went to exactly one.
    pub(super) fn send(&mut self, to: PeerId, body: Body) -> Option<SocketAddr> {
        let listed = self.raft.address(to);
        let heard = self.peers.address(to, listed);
        if let (Some(heard), Some(listed)) = (heard, listed)
            && heard != listed
        {
            // The observed address may come from a late message or from a copy, so both get the message. Another agent
            // at the listed address drops it, as it names another receiver.
            self.cx.send_to(to, listed, body.clone());
            self.cx.send_to(to, heard, body);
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
        self.cx.send_to(to, address, body);
        Some(address)
    }

    /// Returns a live server's address in the gossip pool, if [`Self::send`] does not use that address.
    ///
    /// Servers that all restart at new addresses have only the old ones in their logs. A pre-vote that is sent to this
    /// address tells the receiver where the sender is, and the reply does the same in the other direction.
    fn address_only_gossip_knows(&self, id: PeerId) -> Option<SocketAddr> {
        let listed = self.raft.address(id);
        let used = [listed, self.peers.address(id, listed)];
        ServerInfo::all(&self.membership.gossip, &self.cx.config.datacenter)
            .find(|server| server.id == id && server.status == Status::Alive)
            .map(|server| server.address)
            .filter(|address| !used.contains(&Some(*address)))
    }

    /// Returns whether a server can decode a message. It may have returned with an earlier build.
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

    /// Returns the health of the servers, if this one leads.
    #[must_use]
    pub fn server_health(&self) -> Option<Health> {
        let (raft, term_at) = (RaftView::of(&self.raft), |index| self.raft.log().term(index));
        self.leadership.health(&self.cx, &raft, &self.store, self.membership.view(), term_at)
    }

    /// Returns the leader that this server knows.
    pub(super) fn known_leader(&self) -> Option<LeaderInfo> {
        let (id, listed) = self.raft.leader_address()?;
        // A leader that has moved is listed at its old address until it commits the change. A client agent that learned
        // that address from the only server would never reach it again.
        let address = if id == self.cx.config.id { self.cx.config.address } else { listed };
        Some(LeaderInfo { id, address, term: self.raft.status().term })
    }
}
