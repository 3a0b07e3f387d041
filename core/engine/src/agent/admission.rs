//! Decides which messages belong to this agent's cluster, and connects the log's identity and raft's probation to the
//! disk and to gossip.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Agent;
use super::own_log::Sender;
use super::raft_view::RaftView;
use crate::disk::file::FileName;
use crate::id::{Index, PeerId};
use crate::identity::{Cluster, Event, LOG_ID_FILE, LogId, LogIdentity, LogOrigin, Side};
use crate::peers::packet::Header;
use crate::peers::rpc::{Body, Envelope, ForwardOutcome};
use crate::protocol::Protocol;
use crate::raft::{Message, MessageKind};

impl Agent {
    /// Restores the log's identity at startup. `was_empty` is whether raft had stored nothing.
    pub(super) fn restore_log_identity(&mut self, files: &BTreeMap<FileName, Bytes>, was_empty: bool) {
        if !self.cx.config.server {
            return;
        }
        self.own_log.restore(self.cx.read_state(files, LOG_ID_FILE).unwrap_or_default(), was_empty);
        if let Some(forced) = self.raft.forced_members() {
            let survivors = forced.servers.keys().copied().collect();
            self.own_log.recover(self.raft.membership().latest_index(), survivors, self.raft.log().last());
        } else if was_empty && self.raft.members().voters().eq([self.cx.config.id]) {
            let id = LogId(self.rng.u64());
            self.found(id, LogOrigin::Founded);
        }
        if self.own_log.is_on_probation() {
            self.raft.begin_probation();
        }
        self.show_log();
    }

    /// Gives a new cluster its IDs.
    pub(super) fn found(&mut self, id: LogId, origin: LogOrigin) {
        self.own_log.begin(Some(LogIdentity { id, origin }));
        self.membership.found_datacenter(&self.cx, self.rng.uuid());
        self.show_log();
    }

    /// Returns whether a message from an agent of this datacenter's name may be handled. If not, tells the sender and the
    /// operator. This check precedes raft's comparison of terms, which is meaningless between different logs.
    pub(super) fn admits(&mut self, envelope: &Envelope, header: Option<&Header>) -> bool {
        if !self.cx.config.server {
            return true;
        }
        let Envelope { from, address, ref body, .. } = *envelope;
        let own = self.cx.header.cluster;
        let other = header.map_or_default(|header| header.cluster);
        let log = header.and_then(|header| header.log.as_ref());
        let is_foreign = own.conflicts_with(other);
        match body {
            Body::Raft(message) if self.raft.is_blank() => return self.enter_cluster(message, header),
            _ if body.concerns_log() && !self.raft.is_blank() => {
                let is_member = self.raft.members().is_member(from);
                let sender = Sender { id: from, log, is_member, is_foreign };
                if self.shares_log(sender) || self.rejoin_after_recovery(sender, body) {
                    if own.datacenter.is_none() {
                        self.learn_datacenter_id(from, other);
                    }
                    self.membership.end_refusal(self.cx.now, from, address.ip());
                    return true;
                }
                if *body != Body::Announce {
                    // The header of this message lets the sender adopt the ID, or report the conflict.
                    self.cx.send_to(from, address, Body::Announce);
                }
            }
            _ if other.accepts_server(own) => return true,
            // The sender has not learned of a recovery yet.
            _ if !is_foreign && self.own_log.identity().is_some_and(|own| own.parent() == other.log) => return true,
            Body::Forward(forward) => {
                let outcome = ForwardOutcome::NotLeader { term: forward.term, leader: None };
                self.cx.send_to(from, address, Body::ForwardReply { id: forward.id, origin: forward.origin, outcome });
            }
            _ => {}
        }
        if is_foreign || body.concerns_log() && log.is_some_and(LogIdentity::is_final) {
            let name = self.membership.view().names.get(&from).cloned();
            let other = Side { cluster: other, is_server: log.is_some() };
            self.membership.note_refusal(&mut self.cx, name, address.ip(), other);
        }
        false
    }

    /// Adopts the datacenter ID of a server with the same log, if gossip cannot deliver it. Otherwise this server would draw
    /// a second ID once it is the only member, and the two servers would refuse each other after a lost log.
    fn learn_datacenter_id(&mut self, from: PeerId, cluster: Cluster) {
        if let Some(id) = cluster.datacenter
            && self.own_log.final_identity().is_some_and(|own| cluster.log == Some(own.id))
            && !self.membership.view().names.contains_key(&from)
        {
            self.membership.adopt_datacenter(id);
        }
    }

    /// Returns whether another server replicates this server's log.
    fn shares_log(&mut self, sender: Sender<'_>) -> bool {
        // An ID becomes final only once all members have it. A member that has neither the ID nor more than the entry
        // from `Config::bootstrap` has therefore lost its disk.
        let was_emptied = self.own_log.identity().is_none()
            && sender.log.is_some_and(LogIdentity::is_final)
            && self.raft.log().last().index <= Index(1)
            && self.raft.forced_members().is_none();
        let is_shared = self.own_log.meet(self.cx.config.id, sender);
        if is_shared && was_emptied {
            self.raft.begin_probation();
        }
        is_shared
    }

    /// Follows the leader of a recovered log although `peers.json` did not list this server, if that loses no committed
    /// entry. Returns whether it does. Probation keeps the server from voting by its outdated configuration.
    fn rejoin_after_recovery(&mut self, sender: Sender<'_>, body: &Body) -> bool {
        let (Some(log), Body::Raft(Message { term, kind: MessageKind::Heartbeat { .. } })) = (sender.log, body) else {
            return false;
        };
        let status = self.raft.status();
        let is_parent = self.own_log.final_identity().map_or(!sender.is_foreign, |own| log.parent() == Some(own.id));
        let may_rejoin = is_parent && status.term < *term && log.covers(status.term, status.commit);
        if may_rejoin {
            self.raft.begin_probation();
            self.own_log.set_probation(true);
            self.own_log.begin(Some(log.clone()));
        }
        may_rejoin
    }

    /// Returns whether this empty server accepts a raft message, and if so, makes it a part of the sender's cluster. Only
    /// a founder starts out with the right to vote. Any other server may have had a disk before.
    fn enter_cluster(&mut self, message: &Message, header: Option<&Header>) -> bool {
        let Header { cluster, log, .. } = header.cloned().unwrap_or_default();
        let candidate = match message.kind {
            MessageKind::PreVote { last } | MessageKind::Vote { last, .. } => Some(last),
            MessageKind::Append { .. } | MessageKind::Heartbeat { .. } | MessageKind::Piece(_) => None,
            _ => return false,
        };
        if let Some(initial) = &mut self.initial_snapshot {
            let has_snapshot = log.as_ref().is_some_and(|log| log.origin == LogOrigin::Snapshot(initial.id));
            if !has_snapshot && !std::mem::replace(&mut initial.has_refused, true) {
                self.cx.warn(Event::SnapshotUnused);
            }
            if !has_snapshot || initial.founding.is_some() {
                return false;
            }
        }
        let promised = self.membership.promised_log();
        let is_founder = match &log {
            Some(log) => self.membership.is_founder_of(log.id),
            None => promised.is_some() || candidate.is_some_and(|last| last.index <= Index(1)),
        };
        let is_refused = candidate.is_some() || self.cx.header.cluster.conflicts_with(cluster);
        if !is_founder && is_refused {
            return false;
        }
        if !is_founder {
            self.raft.begin_probation();
            self.own_log.set_probation(true);
        }
        self.own_log.begin(log);
        if let Some(id) = cluster.datacenter {
            self.membership.adopt_datacenter(id);
        }
        self.show_log();
        true
    }

    /// Advances the agreement on the log's ID and this server's probation, and stores any change.
    pub(super) fn poll_log_identity(&mut self) {
        if !self.storage.has_peers_file() {
            self.own_log.end_recovery();
        }
        if self.own_log.is_unsaved() {
            self.own_log.save(&mut self.cx);
        }
        if self.own_log.final_identity().is_none()
            && self.store.protocol() >= Protocol::FLOOR
            && self.raft.confirmed_round().is_some()
            && self.raft.membership().latest_index() <= self.raft.log().commit()
        {
            self.own_log.agree(self.cx.config.id, &RaftView::new(&self.raft), &mut self.rng);
        }
        if self.raft.is_on_probation() {
            let is_readmitted = self.raft.is_readmitted();
            if !is_readmitted && !self.own_log.is_on_probation() {
                self.cx.warn(Event::LostState);
            }
            self.own_log.set_probation(!is_readmitted);
            if is_readmitted && !self.own_log.is_unsaved() {
                self.raft.end_probation();
            }
        }
        if self.own_log.is_unsaved() {
            self.own_log.save(&mut self.cx);
        }
        self.storage.hold_writes(&mut self.cx, self.own_log.blocks_log());
        self.show_log();
    }

    fn show_log(&mut self) {
        // Client agents store an advertised ID, so the founder must be past the point at which a crash voids it.
        let is_advertised =
            self.raft.log().commit() > Index(0) && self.initial_snapshot.is_none() && !self.raft.is_on_probation();
        self.membership.set_log(&mut self.cx, self.own_log.identity(), is_advertised);
    }
}
