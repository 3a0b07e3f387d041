//! Puts a newer version of the protocol in force once every server of raft's latest configuration, with or without a
//! vote, is alive and knows it. One that is down may return with an earlier build, so it holds the others back until it
//! is there again or removed.
//!
//! Each message names the version that its sender knows, so a server's current run counts.

use std::collections::BTreeMap;

use crate::agent::raft_view::RaftView;
use crate::config::Config;
use crate::id::PeerId;
use crate::protocol::Protocol;
use crate::state::store::{Command, Store};
use crate::time::{Duration, Instant};

/// The retry interval, for when the log has no room.
const RETRY: Duration = Duration::from_secs(1);

/// The leader's part in upgrades.
#[derive(Debug)]
pub(super) struct Upgrade {
    /// The version that all servers know and that is not in force yet.
    wanted: Option<Protocol>,
    /// The time at which to propose it.
    due: Option<Instant>,
    /// The newest version that was proposed, or that a command in the log needs.
    proposed: Protocol,
    /// The members that do not know it, with what they know, and whether the operator was told.
    too_old: BTreeMap<PeerId, (Protocol, bool)>,
    /// The end of the wait for servers that have not answered yet.
    grace_until: Instant,
    /// The time of the next check.
    next_check: Option<Instant>,
    /// Whether the version in force is, or was in this term, as new as the servers allow. Clients are served from then
    /// on: those of a new cluster never see the base.
    is_settled: bool,
}

impl Upgrade {
    /// Returns the task of a server that was just elected. What its log has of earlier terms may be committed with its
    /// first entry.
    pub(super) fn new(config: &Config, needed_by_log: Protocol, now: Instant) -> Self {
        let grace_until = now + config.raft.heartbeat_interval * 3;
        Self {
            wanted: None,
            due: None,
            proposed: needed_by_log,
            too_old: BTreeMap::new(),
            grace_until,
            next_check: None,
            is_settled: false,
        }
    }

    /// Finds the newest version that all servers know. `protocol_of` returns that of one server, if it was heard
    /// lately.
    pub(super) fn observe(
        &mut self,
        now: Instant,
        config: &Config,
        raft: &RaftView<'_>,
        store: &Store,
        protocol_of: &dyn Fn(PeerId) -> Option<Protocol>,
    ) {
        if store.protocol() >= config.protocol {
            (self.wanted, self.due, self.next_check, self.is_settled) = (None, None, None, true);
            return;
        }
        let (mut known_to_all, mut is_anybody_silent) = (config.protocol, false);
        for id in raft.members.others(config.id) {
            match protocol_of(id) {
                Some(knows) => known_to_all = known_to_all.min(knows),
                None => is_anybody_silent = true,
            }
        }
        let is_newer = known_to_all > store.protocol();
        self.wanted = (is_newer && !is_anybody_silent).then_some(known_to_all);
        if self.wanted.is_none() {
            self.due = None;
            self.is_settled = self.is_settled || !is_newer || now >= self.grace_until;
        } else if self.due.is_none() {
            self.due = Some(now);
        }
        self.next_check = Some(self.grace_until).filter(|until| !self.is_settled && *until > now);
    }

    /// Finds members that have returned with a build that is too old. Without them, there may be no quorum.
    pub(super) fn observe_members(
        &mut self,
        config: &Config,
        raft: &RaftView<'_>,
        store: &Store,
        protocol_of: &dyn Fn(PeerId) -> Option<Protocol>,
    ) {
        let needed = self.needed(store);
        if needed == Protocol::default() {
            return;
        }
        for id in raft.members.others(config.id) {
            match protocol_of(id) {
                Some(knows) if knows < needed => drop(self.too_old.entry(id).or_insert((knows, false))),
                Some(_) => drop(self.too_old.remove(&id)),
                None => {}
            }
        }
    }

    /// Returns an unreported member that is too old, with its version.
    pub(super) fn poll_too_old(&mut self) -> Option<(PeerId, Protocol)> {
        let (id, (knows, is_reported)) = self.too_old.iter_mut().find(|(_, (_, is_reported))| !is_reported)?;
        *is_reported = true;
        Some((*id, *knows))
    }

    /// Returns whether clients may be served.
    pub(super) const fn is_settled(&self) -> bool {
        self.is_settled
    }

    /// Returns the version that a server must know to be added: the one in force, or one that is about to be.
    pub(super) fn needed(&self, store: &Store) -> Protocol {
        self.proposed.max(store.protocol())
    }

    /// Returns the time at which there is something to do.
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        Instant::earlier(self.due, self.next_check)
    }

    /// Returns the command that puts the version in force, once it is due.
    pub(super) fn poll_command(&mut self, now: Instant) -> Option<Command> {
        self.due.filter(|due| *due <= now)?;
        self.due = Some(now + RETRY);
        let to = self.wanted?;
        self.proposed = to;
        Some(Command::Upgrade { to })
    }
}
