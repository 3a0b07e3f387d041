//! The leader task that activates a newer protocol version. The task waits until every server is alive and supports
//! that version. This includes all voters and non-voters in the latest raft configuration. A server that is down may
//! return with an older build, so it blocks the upgrade until it returns or is removed.
//!
//! The exception is [`Protocol::FLOOR`], which the leader activates at once. A new cluster and a data directory of an old
//! release begin below it, and a server that lacks it is refused in any case.
//!
//! Every message carries its sender's supported version. The task therefore always knows which build a server is
//! currently running.

use std::collections::BTreeMap;

use crate::agent::raft_view::RaftView;
use crate::config::Config;
use crate::id::PeerId;
use crate::protocol::Protocol;
use crate::state::store::{Command, Store};
use crate::time::{Duration, Instant};

/// The delay before an upgrade is proposed again. A proposal can fail if the log has no disk space.
const RETRY: Duration = Duration::from_secs(1);

/// The state of the leader's protocol upgrade task.
#[derive(Debug)]
pub(super) struct Upgrade {
    /// The version to activate. All servers support it, but it is not active yet.
    wanted: Option<Protocol>,
    /// The time at which to propose the upgrade.
    due: Option<Instant>,
    /// The newest protocol version that has been proposed, either explicitly or through a log entry that requires it.
    proposed: Protocol,
    /// The raft members that are too old for the required protocol version. Each value holds the member's newest
    /// supported version, and whether the operator has been warned about it.
    too_old: BTreeMap<PeerId, (Protocol, bool)>,
    /// The deadline for all servers to report their protocol versions. After this time, the leader serves clients
    /// without waiting for unresponsive servers.
    grace_until: Instant,
    /// The time of the next check.
    next_check: Option<Instant>,
    /// Whether the active protocol version has caught up with the newest version that all servers allow. Once set, this
    /// flag stays set for the rest of the term. The leader serves clients only after the flag is set, so clients of a
    /// new cluster never see the base version.
    is_settled: bool,
}

impl Upgrade {
    /// Creates the protocol upgrade task for a newly elected leader. `needed_by_log` is the protocol version that the
    /// existing log entries require. The task treats that version as already proposed, because this leader may commit
    /// those entries along with its own first entry.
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

    /// Finds the newest protocol version that all servers support. `protocol_of` returns a server's newest supported
    /// version, or `None` if the server has not responded recently.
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
        let (mut known_to_all, mut has_unresponsive_member) = (config.protocol, false);
        for id in raft.members.others(config.id) {
            match protocol_of(id) {
                Some(knows) => known_to_all = known_to_all.min(knows),
                None => has_unresponsive_member = true,
            }
        }
        let allowed = if has_unresponsive_member { Protocol::FLOOR } else { known_to_all };
        let wanted = Some(allowed).filter(|allowed| *allowed > store.protocol());
        if wanted != self.wanted {
            self.wanted = wanted;
            self.due = wanted.map(|_| now);
        }
        if wanted.is_none() {
            let may_rise = known_to_all > store.protocol();
            self.is_settled = self.is_settled || !may_rise || now >= self.grace_until;
        }
        self.next_check = Some(self.grace_until).filter(|until| !self.is_settled && *until > now);
    }

    /// Records which raft members are too old for the required protocol version. A member becomes too old if it
    /// restarts with an older build. Without these members, the cluster may lose its quorum.
    pub(super) fn observe_members(
        &mut self,
        config: &Config,
        raft: &RaftView<'_>,
        store: &Store,
        protocol_of: &dyn Fn(PeerId) -> Option<Protocol>,
    ) {
        let needed = self.needed(store);
        for id in raft.members.others(config.id) {
            match protocol_of(id) {
                Some(knows) if knows < needed => drop(self.too_old.entry(id).or_insert((knows, false))),
                Some(_) => drop(self.too_old.remove(&id)),
                None => {}
            }
        }
    }

    /// Returns the next unreported member whose build is too old, along with its protocol version.
    pub(super) fn poll_too_old(&mut self) -> Option<(PeerId, Protocol)> {
        let (id, (knows, is_reported)) = self.too_old.iter_mut().find(|(_, (_, is_reported))| !is_reported)?;
        *is_reported = true;
        Some((*id, *knows))
    }

    /// Returns whether clients may be served.
    pub(super) const fn is_settled(&self) -> bool {
        self.is_settled
    }

    /// Returns the version that a new server must support. This is the active version, or a newer one if that has been
    /// proposed.
    pub(super) fn needed(&self, store: &Store) -> Protocol {
        self.proposed.max(store.protocol()).max(Protocol::FLOOR)
    }

    /// Returns when the next proposal or check is due.
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        Instant::earlier(self.due, self.next_check)
    }

    /// Returns the command that activates the new protocol version, or `None` if it is not time to propose that
    /// command.
    pub(super) fn poll_command(&mut self, now: Instant) -> Option<Command> {
        self.due.filter(|due| *due <= now)?;
        self.due = Some(now + RETRY);
        let to = self.wanted?;
        self.proposed = self.proposed.max(to);
        Some(Command::Upgrade { to })
    }
}
