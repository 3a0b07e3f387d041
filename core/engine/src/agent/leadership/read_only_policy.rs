//! The leader task that creates the built-in policy `builtin/global-read-only` in the primary datacenter.
//!
//! The policy is an ordinary record, so snapshots and replication carry it. Servers refuse to change or delete it.

use uuid::Uuid;

use crate::api::acl::{Change, GLOBAL_READ_ONLY, Link, Policy};
use crate::config::Config;
use crate::state::store::acl::{self, Stamp};
use crate::state::store::{Command, Store};
use crate::time::{Duration, Instant};

/// The retry interval. A proposal can fail because the log has no space.
const RETRY: Duration = Duration::from_secs(1);

/// The task that creates the policy if it is missing: in a new cluster, after an upgrade, or after a restore.
#[derive(Debug, Default)]
pub(super) struct ReadOnlyPolicy {
    /// When to propose the policy, or `None` if it is not missing.
    due: Option<Instant>,
}

impl ReadOnlyPolicy {
    /// Checks the store after a batch. `caught_up` indicates that all entries of earlier terms are applied and the
    /// protocol version is settled.
    pub(super) fn observe(&mut self, now: Instant, caught_up: bool, config: &Config, store: &Store) {
        let is_primary = config.acl.datacenter.as_ref() == Some(&config.datacenter);
        let is_wanted = caught_up && is_primary;
        self.due = (is_wanted && is_missing(store)).then(|| self.due.unwrap_or(now));
    }

    /// Returns whether no proposal is outstanding.
    pub(super) const fn is_done(&self) -> bool {
        self.due.is_none()
    }

    pub(super) const fn poll_timeout(&self) -> Option<Instant> {
        self.due
    }

    /// Returns the command that creates the policy, if it is due.
    pub(super) fn poll_command(&mut self, now: Instant) -> Option<Command> {
        self.due.filter(|due| *due <= now)?;
        self.due = Some(now + RETRY);

        // A new policy takes its ID from the stamp.
        let change = Box::new(Change::SetPolicy(Policy { id: Uuid::nil(), ..Policy::global_read_only() }));
        let stamp = Stamp { id: GLOBAL_READ_ONLY, ..Stamp::default() };
        Some(Command::Acl(acl::Command::Change { change, stamp }))
    }
}

/// Returns whether neither the policy's ID nor its name is in use. An imported policy keeps either.
fn is_missing(store: &Store) -> bool {
    store.policy(&GLOBAL_READ_ONLY.into()).is_none()
        && store.policy(&Link { id: Uuid::nil(), name: Policy::global_read_only().name }).is_none()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Acl;
    use crate::id::PeerId;
    use crate::protocol::Protocol;

    fn config(primary: &str) -> Config {
        let acl = Acl { datacenter: Some(primary.to_owned()), ..Acl::default() };
        Config { acl, ..Config::new(PeerId::default(), "a", "10.0.0.1:8300".parse().unwrap()) }
    }

    fn store(to: Protocol) -> Store {
        let mut store = Store::default();
        store.apply(store.index().next(), Command::Upgrade { to });
        store
    }

    fn proposal(primary: &str, store: &Store) -> Option<Command> {
        let mut task = ReadOnlyPolicy::default();
        task.observe(Instant::ZERO, true, &config(primary), store);
        task.poll_command(Instant::ZERO)
    }

    fn change(store: &mut Store, change: Change) -> bool {
        let stamp = Stamp { id: Uuid::from_u128(0x1000), ..Stamp::default() };
        let command = acl::Command::Change { change: Box::new(change), stamp };
        store.apply(store.index().next(), Command::Acl(command)).response.is_ok()
    }

    #[test]
    fn only_a_primary_creates_the_policy() {
        assert_eq!(proposal("dc2", &store(Protocol::FLOOR)), None);
        assert!(proposal("dc1", &store(Protocol::FLOOR)).is_some());
    }

    #[test]
    fn policy_can_only_be_renamed() {
        let mut store = store(Protocol::FLOOR);
        let create = proposal("dc1", &store).unwrap();
        store.apply(store.index().next(), create.clone()).response.unwrap();

        assert!(!change(&mut store, Change::DeletePolicy(GLOBAL_READ_ONLY)));
        let writable = Policy { rules: Policy::global_management().rules, ..Policy::global_read_only() };
        assert!(!change(&mut store, Change::SetPolicy(writable)));
        assert!(change(&mut store, Change::SetPolicy(Policy { name: "r".to_owned(), ..Policy::global_read_only() })));

        assert_eq!(proposal("dc1", &store), None);
        assert!(store.apply(store.index().next(), create).response.is_err(), "a late proposal must keep the name");
    }

    #[test]
    fn another_policy_keeps_the_name() {
        let mut store = store(Protocol::FLOOR);
        assert!(change(&mut store, Change::SetPolicy(Policy { id: Uuid::nil(), ..Policy::global_read_only() })));
        assert_eq!(proposal("dc1", &store), None);
    }
}
