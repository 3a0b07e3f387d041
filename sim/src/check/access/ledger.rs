//! The access control state that all datacenters in a run share. It holds the primary datacenter's ACL tables from
//! the model, the agents' clocks, and the calls of the hostile clients.

use lictor_core::acl::Access;
use lictor_core::api::acl::{ANONYMOUS, Token};
use lictor_core::id::Index;
use lictor_core::store::Command;
use lictor_core::time::{Duration, Instant};
use lictor_model::acl::{Rights, Tables};
use lictor_model::{State, Step};

use super::clocks::{Clocks, Judges};
use crate::world::kernel::{OpenCall, World};

/// The prefix of a marker string. Each marker identifies an [`Attempt`] in requests and log entries.
const MARK: &str = "attempt-";

/// Number of digits in a marker.
const MARK_DIGITS: usize = 7;

/// How long after its expiration time a token may still be accepted. The margin allows for clock drift.
const CLOCK_MARGIN: Duration = Duration::from_secs(1);

/// Returns whether a log entry may have changed the ACL records.
pub(crate) const fn changes_acl(step: &Step) -> bool {
    step.effect.is_restore || matches!(step.command, Some(Command::Acl(_) | Command::Enrollment(_)))
}

/// Returns the model's state at the log index `low`, and each later state in which the ACL records may differ.
pub(crate) fn acl_states(world: &World, low: Index) -> impl DoubleEndedIterator<Item = &State> {
    let model = &world.record.model;
    let changes = model.steps(low, model.applied()).iter().filter(|step| changes_acl(step));
    [&**model.at(low)].into_iter().chain(changes.map(|step| &*step.state))
}

/// Returns the secret of the token that applies to a call.
pub(crate) fn secret_of(call: &OpenCall) -> &str {
    call.call.token.as_deref().filter(|secret| !secret.is_empty()).unwrap_or(ANONYMOUS)
}

/// A call from a hostile client.
#[derive(Clone, Debug)]
pub(crate) struct Attempt {
    /// The token's secret, or empty if the call has no token.
    pub(crate) token: String,
    pub(crate) invoked: Instant,
    /// The number of the datacenter, and the number of the client within it.
    sender: (usize, usize),
    /// The index of this call's log entry, if it has one. The checker finds the entry by a marker string embedded in
    /// the request.
    pub(super) entered: Option<Index>,
    pub(super) was_refused: bool,
}

/// The primary datacenter's ACL tables after a log entry.
#[derive(Debug)]
struct Version {
    committed: Instant,
    index: Index,
    tables: Tables,
}

/// The access control state shared by all datacenters. All indexes refer to the primary datacenter's log.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    versions: Vec<Version>,
    /// The history of the lowest applied index among the primary datacenter's running servers. Each element records
    /// when that index changed, and its new value.
    lowest_applied: Vec<(Instant, Index)>,
    /// The latest end time of any agent pause or stall that has started so far.
    frozen_until: Instant,
    pub(crate) clocks: Clocks,
    pub(crate) attempts: Vec<Attempt>,
}

impl Ledger {
    /// Returns the marker string for the next attempt. The attempt includes the marker in its request, so that the
    /// checker can recognize the resulting log entry.
    pub(crate) fn next_mark(&self) -> String {
        format!("{MARK}{:0MARK_DIGITS$}", self.attempts.len())
    }

    /// Records a call that a hostile client is about to send.
    pub(crate) fn add_attempt(&mut self, sender: (usize, usize), token: &str, invoked: Instant) {
        self.attempts.push(Attempt { token: token.to_owned(), invoked, sender, entered: None, was_refused: false });
    }

    /// Returns the record of a call, if the call comes from a hostile client.
    pub(super) fn attempt_of(&mut self, world: &World, call: &OpenCall) -> Option<&mut Attempt> {
        let sender = call.is_hostile.then_some((world.datacenter_number(), call.client))?;
        self.attempts
            .iter_mut()
            .rfind(|attempt| attempt.sender == sender)
            .filter(|attempt| attempt.invoked == call.invoked)
    }

    /// Returns the primary datacenter's current ACL records.
    pub(crate) fn tables(&self) -> Tables {
        self.versions.last().map_or_default(|version| version.tables.clone())
    }

    /// Returns whether a token with this secret currently exists.
    pub(crate) fn has_token(&self, secret: &str) -> bool {
        self.tables().token(secret).is_some()
    }

    /// Returns whether a policy or role with this name currently exists.
    pub(crate) fn has_named(&self, name: &str) -> bool {
        let tables = self.tables();
        tables.policy_named(name).or_else(|| tables.role_named(name)).is_some()
    }

    /// Makes the primary's ACL records visible to all datacenters.
    pub(super) fn publish(&mut self, committed: Instant, index: Index, tables: Tables) {
        self.versions.push(Version { committed, index, tables });
    }

    /// Records an agent's clock, its pauses and the servers' lag. Together, these limit how stale its tokens can be.
    pub(super) fn observe(&mut self, world: &World, host: usize) {
        let now = world.now();
        let target = &world.hosts[host];
        self.clocks.observe(world, host);
        self.frozen_until = self.frozen_until.max(target.paused_until).max(target.stalled_until);
        if world.is_primary() && target.config.server {
            let applied = world.servers().filter_map(|(_, server)| Some(server.view.as_ref()?.index()));
            let lowest = applied.min().unwrap_or_default();
            if self.lowest_applied.last().is_none_or(|(_, last)| *last != lowest) {
                self.lowest_applied.push((now, lowest));
            }
        }
    }

    /// Returns whether a token has been expired for all `judges` since the simulated time `since`.
    pub(crate) fn has_expired(&self, token: &Token, judges: Judges, since: Instant) -> bool {
        token.expires().is_some_and(|expires| self.clocks.earliest(judges, since) >= expires + CLOCK_MARGIN)
    }

    /// Returns whether a token may have been expired for an agent that has handled a call.
    pub(crate) fn may_have_expired(&self, token: &Token, world: &World, call: &OpenCall) -> bool {
        let latest = || self.clocks.latest(Judges::for_call(world, call), call.invoked, world.now());
        token.expires().is_some_and(|expires| latest() + CLOCK_MARGIN >= expires)
    }

    /// Returns the index of the last token change committed before `time`.
    pub(super) fn committed_before(&self, time: Instant) -> Index {
        self.versions.iter().rfind(|version| version.committed < time).map_or(Index(0), |version| version.index)
    }

    /// Returns the lowest applied index that any server of the primary datacenter has had since `time`.
    pub(super) fn oldest_applied_since(&self, time: Instant) -> Index {
        let first = self.lowest_applied.partition_point(|(at, _)| *at < time).saturating_sub(1);
        self.lowest_applied[first..].iter().map(|(_, index)| *index).min().unwrap_or_default()
    }

    /// Returns whether any agent was paused or stalled at or after `time`. Such an agent may act on arbitrarily old
    /// messages.
    pub(super) fn was_frozen_since(&self, time: Instant) -> bool {
        self.frozen_until >= time
    }

    /// Returns the permissions of each token version that may have been in effect. A version is included if it meets
    /// all of these conditions:
    ///
    /// - It existed at or after the index `oldest`.
    /// - It is valid in `datacenter`.
    /// - It had not expired at the time `since`, according to the slowest agent clock.
    pub(super) fn rights_of(&self, secret: &str, datacenter: &str, oldest: Index, since: Instant) -> Vec<Rights> {
        if secret.is_empty() {
            return vec![Rights::new(Vec::new(), Access::Deny)];
        }
        let first = self.versions.partition_point(|version| version.index <= oldest).saturating_sub(1);
        let mut versions: Vec<_> = self.versions[first..]
            .iter()
            .filter_map(|version| Some((version.tables.token(secret)?, &version.tables)))
            .collect();
        versions.dedup_by(|(token, tables), (earlier, before)| {
            std::ptr::eq(*token, *earlier)
                && tables.policies.ptr_eq(&before.policies)
                && tables.roles.ptr_eq(&before.roles)
        });
        let valid = versions.into_iter().filter(|(token, _)| !self.has_expired(token, Judges::All, since));
        valid.filter_map(|(_, tables)| tables.rights(secret, datacenter, Access::Deny)).collect()
    }
}

/// Searches `bytes` for attempt markers, and returns the number of the newest attempt. `bytes` can also contain older
/// markers, because a request may copy a stored row.
pub(super) fn marked_attempt(bytes: &[u8]) -> Option<usize> {
    let marks = bytes.windows(MARK.len() + MARK_DIGITS).filter(|window| window[0] == MARK.as_bytes()[0]);
    marks.filter_map(|window| std::str::from_utf8(window.strip_prefix(MARK.as_bytes())?).ok()?.parse().ok()).max()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newest_marker_identifies_an_entry() {
        let mut ledger = Ledger::default();
        let first = ledger.next_mark();
        ledger.add_attempt((0, 0), "", Instant::ZERO);
        assert_eq!(marked_attempt(format!("x{}1 {first}", ledger.next_mark()).as_bytes()), Some(1));
        assert_eq!(marked_attempt(b"attempt-none at all"), None);
    }

    #[test]
    fn deleted_token_is_valid_only_in_older_states() {
        let mut ledger = Ledger::default();
        let mut tables = Tables::default();
        tables.tokens.insert("t".to_owned(), Token::default().into());
        ledger.publish(Instant::ZERO, Index(3), tables);
        ledger.publish(Instant::ZERO, Index(7), Tables::default());
        let versions = |oldest| ledger.rights_of("t", "dc1", Index(oldest), Instant::ZERO).len();
        assert_eq!([0, 6, 7].map(versions), [1, 1, 0]);
        assert!(!ledger.has_token("t"));
    }
}
