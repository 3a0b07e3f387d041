//! Serves the requests that the leader executes: writes to the log, membership changes and leadership transfers.

use std::net::SocketAddr;
use std::ops::ControlFlow;

use crate::agent::Agent;
use crate::agent::access::RESET_FILE;
use crate::agent::calls::tracked::Tracked;
use crate::agent::calls::write::Validated;
use crate::agent::calls::{Caller, OpenCall, Stage, WriteMemory, write};
use crate::agent::leadership::Leadership;
use crate::agent::login::Stop;
use crate::api::{Call, Error, Request, Response, acl, coordinate, history, operator};
use crate::error::CommitFailure;
use crate::id::{Index, PeerId, Ticket};
use crate::io::Output;
use crate::peers::link::Verdict;
use crate::protocol::Protocol;
use crate::raft::{Change, ChangeError, Entry, Position};
use crate::rules::acl::Authority;
use crate::state::authorize;
use crate::state::store::Command;
use crate::state::store::acl::{self as stored_acl, AuthCommand, Stamp};
use crate::state::store::results::Annotation;
use crate::status::Shortage;

impl Agent {
    /// Serves an authorized write on the leader.
    pub(super) fn serve_write(&mut self, ticket: Ticket, authority: &Authority) {
        // Validation uses the unapplied end of the log and the lock delays. Only the leader's are authoritative.
        assert!(self.raft.is_leader(), "only the leader serves writes");
        debug_assert!(
            !self.cx.config.acl.is_on() || self.raft.term_start_index() <= Some(self.store.index()),
            "a write was authorized with tokens that an earlier leader may have deleted"
        );

        let Some(open) = self.calls.current(ticket) else { return };
        match &open.call.request {
            _ if open.is_report => self.propose_report(ticket, &open.call.clone(), authority),
            Request::Operator(operator::Request::AddPeer { id, address }) => self.add_peer(ticket, *id, *address),
            Request::Operator(operator::Request::RemovePeer(peer)) => self.remove_peer(ticket, peer.clone()),
            Request::Operator(operator::Request::TransferLeader { to }) => self.transfer_leadership(ticket, *to),
            Request::Operator(operator::Request::AutopilotHealth) => {
                let health = self.server_health();
                self.calls.reply(ticket, health.map(Response::Health).ok_or(Error::NoLeader));
            }
            Request::Acl(acl::Request::Replication) => {
                let status = self.replication_status();
                self.calls.reply(ticket, status.map(Response::TokenReplication).ok_or(Error::NoLeader));
            }
            Request::Acl(acl::Request::Change(change))
                if matches!(**change, acl::Change::Bootstrap { .. })
                    && open.reset_index.is_none()
                    && self.store.reset_index() > Index(0) =>
            {
                self.read_reset_file(ticket);
            }
            Request::Acl(acl::Request::Auth(_)) => self.serve_auth(ticket),
            Request::History(request) => match self.history_command(request, authority) {
                ControlFlow::Break(reply) => self.calls.reply(ticket, reply),
                ControlFlow::Continue(command) if matches!(**request, history::Request::Enable { .. }) => {
                    self.enabling_history(|agent| agent.append(ticket, &command));
                }
                ControlFlow::Continue(command) => self.append(ticket, &command),
            },
            Request::Enrollment(request) => match self.enrollment_command((**request).clone()) {
                Ok(ControlFlow::Continue(command)) => self.append(ticket, &command.into()),
                Ok(ControlFlow::Break(response)) => self.calls.reply(ticket, Ok(response)),
                Err(error) => self.calls.reply(ticket, Err(error)),
            },
            Request::Snapshot(_) if self.store.is_restoring_history() => {
                self.enabling_history(|agent| agent.propose(ticket, authority));
            }
            request if authority.may_manage() || !authorize::depends_on_rows(request) => {
                self.propose(ticket, authority);
            }
            _ => self.propose_unless_overtaken(ticket, authority),
        }
    }

    /// Proposes a write, unless an unapplied log entry would revoke the caller's permission for it. In that case, the
    /// call waits until the entry is applied, and is then authorized again.
    fn propose_unless_overtaken(&mut self, ticket: Ticket, authority: &Authority) {
        let log = self.raft.log();
        let term = self.raft.status().term;
        let last = log.last().index;

        if last > self.store.index() {
            let ahead = self.lookahead.store(term, &self.store, |index| log.from(index));
            let Some(open) = self.calls.current(ticket) else { return };
            let allows = |store| authorize::allows(&self.cx.config, store, &open.call.request, authority);
            let is_overtaken = !allows(ahead) && allows(&self.store);
            if is_overtaken {
                lictor_base::reached!("a write waits for an entry that changes the rows that it would replace");
                let deadline = open.leader_deadline;
                return self.calls.enter(ticket, Stage::CatchingUp(last), Some(deadline));
            }
        }

        self.propose(ticket, authority);
    }

    /// Proposes the check results in an agent's report.
    fn propose_report(&mut self, ticket: Ticket, call: &Call, authority: &Authority) {
        match self.validate_report(call) {
            Ok(Validated::Propose(mut command)) => {
                // A critical check can end a session, which changes keys.
                if self.leadership.is_stamping() {
                    command = self.stamp(command, Some(authority));
                }
                self.append(ticket, &command);
            }
            Ok(Validated::Answer(response)) => self.calls.reply(ticket, Ok(response)),
            Err(error) => self.calls.reply(ticket, Err(error)),
        }
    }

    /// Proposes the command for an authorized [`acl::AuthChange`]. If the auth method's keys must be fetched first,
    /// makes the call wait for them.
    fn serve_auth(&mut self, ticket: Ticket) {
        let Some(OpenCall { call, opened, .. }) = self.calls.current(ticket) else { return };
        let Request::Acl(acl::Request::Auth(change)) = &call.request else {
            unreachable!("`serve_write` has matched the request")
        };

        let stamp = Stamp::new(self.rng.uuid(), self.cx.config.time_of_day(self.cx.now));
        match self.logins.prepare(&mut self.cx, &self.store, (change, *opened), stamp) {
            Ok(command) => self.append(ticket, &Command::Acl(command)),
            Err(Stop::Refuse(error)) => self.calls.reply(ticket, Err(error)),
            Err(Stop::AwaitKeys(until)) => {
                let is_waiting = |other| self.calls.get(other).is_some_and(|open| open.stage == Stage::FetchingKeys);
                let admitted = match &**change {
                    acl::AuthChange::Login(login) => self.logins.waiters.admit(ticket, &login.auth_method, is_waiting),
                    _ => Ok(()),
                };
                match admitted {
                    Ok(()) => self.calls.enter(ticket, Stage::FetchingKeys, Some(until)),
                    Err(error) => self.calls.reply(ticket, Err(error)),
                }
            }
        }
    }

    /// Proposes the keys that were just fetched, if the other servers need them. If the proposal is lost, the next fetch
    /// repeats it.
    pub(super) fn share_keys(&mut self) {
        if let Some(keys) = self.logins.keys.take_unshared()
            && self.raft.is_leader()
            && self.store.protocol() >= Protocol::FLOOR
        {
            let stamp = Stamp::new(uuid::Uuid::nil(), self.cx.config.time_of_day(self.cx.now));
            let command = Box::new(AuthCommand::ShareKeys(keys));
            self.propose_command(&Command::Acl(stored_acl::Command::Auth { command, stamp }));
        }
    }

    /// Asks the driver to read the ACL reset file, which may allow another bootstrap. All waiting calls share one read.
    fn read_reset_file(&mut self, ticket: Ticket) {
        let is_first = self.calls.in_stage(|open| open.stage == Stage::ReadingReset).is_empty();
        if is_first {
            self.cx.output(Output::ReadFile { file: RESET_FILE.to_owned(), limit: 256 });
        }

        // Give up on the file early enough to answer before a forwarding agent times out.
        let give_up = self.cx.now + self.cx.config.limits.forward_wait / 2;
        self.calls.enter(ticket, Stage::ReadingReset, Some(give_up));
    }

    /// Validates a write and appends its command to the log.
    fn propose(&mut self, ticket: Ticket, authority: &Authority) {
        let Some(open) = self.calls.current(ticket) else { return };
        let request = &open.call.request;
        // Coordinates are advisory, so the leader acknowledges them at once and writes them in batches.
        if let Request::Coordinate(coordinate::Request::Update(update)) = request
            && self.leadership.gather_coordinate(self.cx.now, update)
        {
            return self.calls.reply(ticket, Ok(Response::Done(true)));
        }

        let validator = write::WriteValidator {
            now: self.cx.now,
            limits: &self.cx.config.limits,
            store: &self.store,
            lock_delays: &self.leadership.lock_delays,
            authority,
            fresh: if write::needs_fresh_id(request) { self.rng.uuid() } else { uuid::Uuid::nil() },
            time_of_day: self.cx.config.time_of_day(self.cx.now),
            reset_index: open.reset_index.unwrap_or_default(),
        };
        let mut command = match validator.validate(request) {
            Ok(Validated::Propose(command)) => command,
            Ok(Validated::Answer(response)) => return self.calls.reply(ticket, Ok(response)),
            Err(error) => return self.calls.reply(ticket, Err(error)),
        };

        // Add what only the leader knows, so that applying the command depends on nothing but the store.
        self.leadership.stamp_ttl(self.cx.now, &mut command);
        let caller = match open.caller {
            Caller::Internal(_) => Some(self.cx.config.id),
            Caller::Peer { peer, remote: false, .. } => Some(peer),
            Caller::Peer { .. } | Caller::Client(_) => None,
        };
        let gossip = &self.membership.gossip;
        if let Err(error) = Leadership::complete_command(&mut command, caller, authority, gossip, &self.store) {
            return self.calls.reply(ticket, Err(error));
        }
        if let Err(error) = self.complete_restore(&mut command) {
            return self.calls.reply(ticket, Err(error));
        }
        if !self.admit_to_node(ticket, &mut command) {
            return;
        }
        self.release_moved_checks(ticket, &command);
        if let Command::Acl(change) = &mut command
            && !authorize::keeps_tokens(&self.cx.config)
        {
            change.store_locally();
        }
        if self.leadership.is_stamping() {
            command = self.stamp(command, Some(authority));
        }

        self.append(ticket, &command);
    }

    /// Appends a call's command to the log, unless the active protocol version or a limit prevents it.
    pub(super) fn append(&mut self, ticket: Ticket, command: &Command) {
        if self.store.protocol() < Protocol::FLOOR {
            // Only a leader that cannot write serves calls before it has activated the floor.
            return match self.claim_space(0) {
                Ok(()) => self.hold(ticket),
                Err(error) => self.calls.reply(ticket, Err(error)),
            };
        }
        let (mut bytes, needed) = command.encode();
        if needed > self.store.protocol() {
            return self.calls.reply(ticket, Err(self.not_yet(needed)));
        }

        let write = self.calls.get(ticket).and_then(|open| open.write.as_ref());
        let settled_id = write.filter(|write| write.is_settling).map(|write| write.id);
        if let Some(&Tracked { id, is_settling, .. }) = write {
            // An attempt that arrives after its own settlement must not take effect.
            let is_late =
                !is_settling && (self.calls.settling.contains(&id) || self.store.results.outcome(id).is_some());
            if is_late {
                return self.calls.conclude(ticket, Verdict::NotApplied, Err(Error::NoLeader));
            }
            let annotation = if is_settling { Annotation::Settle(id) } else { Annotation::Write(id) };
            bytes = annotation.prepend_to(&bytes);
        }

        if let Err(busy) = self.check_write_memory(ticket, bytes.len()) {
            self.note_refusal(Shortage::Memory);
            return self.calls.reply(ticket, Err(busy));
        }
        let growth = match self.check_quota(command, bytes.len()) {
            Ok(growth) => growth,
            // A check's status matters more than its output.
            Err(error) => match self.with_shorter_outputs(command) {
                Some(shorter) => return self.append(ticket, &shorter),
                None => {
                    if let Error::CannotCommit { cause: CommitFailure::OverQuota { quota, stored }, .. } = error {
                        self.diagnosis.refusals.quota_left = quota.saturating_sub(stored);
                        self.note_refusal(Shortage::Quota);
                    }
                    return self.calls.reply(ticket, Err(error));
                }
            },
        };
        if let Err(error) = self.claim_space(Entry::size_of(&bytes)) {
            if error == Error::DiskFull {
                self.diagnosis.refusals.entry_bytes = Entry::size_of(&bytes);
                self.note_refusal(Shortage::LogSpace);
            }
            return self.calls.reply(ticket, Err(error));
        }

        match self.propose_entry(bytes) {
            Some(position) => {
                self.quota.note_proposed(&self.store, position.index, growth);
                if let Some(id) = settled_id {
                    self.calls.settling.insert(id);
                }
                self.calls.enter(ticket, Stage::Proposed(position), None);
                self.keep_permissions(ticket);
            }
            // A leadership transfer is in progress.
            None => self.hold(ticket),
        }
    }

    /// Checks that this leader has the memory for a call's entry of `bytes`.
    fn check_write_memory(&self, ticket: Ticket, bytes: usize) -> Result<(), Error> {
        // A restore must not fail halfway, and the agent's own writes keep the cluster running.
        let is_urgent = || {
            self.calls.get(ticket).is_some_and(|open| {
                matches!(open.call.request, Request::Snapshot(_)) || matches!(open.caller, Caller::Internal(_))
            })
        };
        // Adding up the tables takes time, and only large writes depend on the result.
        let stored = if WriteMemory::is_large(bytes) { self.store.stored_bytes() } else { 0 };
        let memory = WriteMemory {
            uncommitted: self.raft.uncommitted_bytes(),
            max_uncommitted: self.cx.config.limits.uncommitted_bytes,
            stored,
            retained: self.raft.log().bytes() as u64 + self.storage.snapshots.retained_bytes(),
            limit: self.quota.settings.memory_limit,
        };
        memory.admit(bytes, is_urgent)
    }

    /// Adds a server to the raft configuration, or changes its address.
    fn add_peer(&mut self, ticket: Ticket, id: PeerId, address: SocketAddr) {
        let result = match self.raft.members().address(id) {
            None => self.change_members(Change::Add { id, address }),
            Some(known) if known != address => self.change_members(Change::Move { id, address }),
            Some(_) => Err(ChangeError::Unchanged),
        };
        if result.is_ok() {
            self.peers.note(self.cx.now, id, (address, self.raft.address(id)), None);
        }

        self.await_change(ticket, result, Error::AddressTaken(address.to_string()));
    }

    /// Removes a server from the raft configuration.
    fn remove_peer(&mut self, ticket: Ticket, peer: operator::Peer) {
        let mut servers = self.raft.members().servers.iter();
        let (found, unknown) = match peer {
            operator::Peer::Address(text) => {
                let mut matching = servers.filter(|(_, server)| text.parse() == Ok(server.address));
                match (matching.next(), matching.next()) {
                    (found, None) => (found, Error::NoSuchPeerAddress(text)),
                    _ => (
                        None,
                        Error::Invalid(format!("several raft peers have the address {text}: name the peer by its ID")),
                    ),
                }
            }
            operator::Peer::Id(text) => (servers.find(|(id, _)| id.0.to_string() == text), Error::NoSuchPeerId(text)),
        };

        let change = found.map(|(id, _)| Change::Remove(*id)).ok_or(ChangeError::Unknown);
        let result = change.and_then(|change| self.change_members(change));
        self.await_change(ticket, result, unknown);
    }

    /// Makes a call wait until its membership change is applied. If the change could not be proposed, answers the call
    /// immediately. `invalid` is the error to return for a wrong ID or address.
    fn await_change(&mut self, ticket: Ticket, result: Result<Position, ChangeError>, invalid: Error) {
        match result {
            Ok(position) => self.calls.enter(ticket, Stage::Proposed(position), None),
            // A leader that cannot commit also reports `TooSoon`. Waiting would only hide the cause.
            Err(ChangeError::TooSoon | ChangeError::NotLeader) => match self.claim_space(0) {
                Err(error @ Error::CannotCommit { .. }) => self.calls.reply(ticket, Err(error)),
                _ => self.hold(ticket),
            },
            Err(ChangeError::Unchanged) => self.calls.reply(ticket, Ok(Response::Done(true))),
            Err(ChangeError::LastVoter) => self.calls.reply(ticket, Err(Error::LastVoter)),
            Err(ChangeError::Unknown | ChangeError::AddressTaken) => self.calls.reply(ticket, Err(invalid)),
        }
    }

    /// Transfers leadership to the given server, or to the most up-to-date one if `to` is `None`.
    pub(super) fn transfer_leadership(&mut self, ticket: Ticket, to: Option<PeerId>) {
        if to == Some(self.cx.config.id) {
            self.calls.reply(ticket, Ok(Response::Done(true)));
        } else if self.raft.transfer_leadership(to).is_some() {
            // This deadline is a fallback, because the transfer succeeds or fails sooner.
            let give_up = self.cx.now + self.cx.config.raft.election_timeout * 2;
            self.calls.enter(ticket, Stage::Transferring, Some(give_up));
        } else {
            self.calls.reply(ticket, Err(Error::NoSuccessor));
        }
    }
}
