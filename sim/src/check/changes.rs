//! Checks the state held by each reader of a change stream.
//!
//! This module replays the committed log into a store, and derives the expected states from that store's raw rows. It
//! applies selectors and permissions itself, so it shares no code with the stream.

mod batches;

use std::collections::BTreeMap;

use bytes::Bytes;
use lictor_client::changes::{Mirror, Update, UpdateKind};
use lictor_core::api::snapshot::Step;
use lictor_core::id::Index;
use lictor_core::protocol::Protocol;
use lictor_core::store::{Command, Store, kv};
use lictor_core::time::Instant;
use serde::{Deserialize, Serialize};

use super::CheckOutcome;
use crate::kernel::World;
use crate::{require, violation};
pub(crate) use batches::{Batches, Resumed};

/// The keys, prefixes and services that a reader follows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Selectors {
    pub(crate) keys: Vec<String>,
    pub(crate) prefixes: Vec<String>,
    pub(crate) services: Vec<String>,
}

/// The read permissions of a token. The token may read the keys, services and nodes that have the given prefixes,
/// except for `denied_key`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Permissions {
    keys: &'static str,
    denied_key: &'static str,
    services: &'static str,
    nodes: &'static str,
}

/// The permission sets assigned to readers. The first set hides nothing.
pub(crate) const PERMISSIONS: [Permissions; 5] = [
    Permissions { keys: "", denied_key: "unused", services: "", nodes: "" },
    Permissions { keys: "fed/a/", denied_key: "unused", services: "", nodes: "" },
    Permissions { keys: "", denied_key: "fed/a/1", services: "", nodes: "" },
    Permissions { keys: "", denied_key: "unused", services: "fed-web", nodes: "" },
    Permissions { keys: "fed/", denied_key: "fed/b/0", services: "", nodes: "ext-fed-a" },
];

impl Permissions {
    /// Returns the rules of a token with these permissions.
    pub(crate) fn rules(&self) -> String {
        let rule =
            |resource: &str, name: &str, policy: &str| format!("{resource} {name:?} {{ policy = {policy:?} }}\n");
        rule("key_prefix", self.keys, "read")
            + &rule("key", self.denied_key, "deny")
            + &rule("service_prefix", self.services, "read")
            + &rule("node_prefix", self.nodes, "read")
    }
}

/// A set of keys and service instances. This common form makes it possible to compare the store with a reader's local
/// mirror.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct State {
    /// The value, flags, create index and modify index of each key.
    keys: BTreeMap<String, (Bytes, u64, u64, u64)>,
    /// The instances by service, node and ID.
    instances: BTreeMap<(String, String, String), Instance>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Instance {
    node_address: String,
    port: i64,
    /// The status of each check on the instance or on the instance's node.
    checks: BTreeMap<String, String>,
}

impl State {
    fn of_store(store: &Store, selectors: &Selectors, permissions: &Permissions) -> Self {
        let mut state = Self::default();
        for entry in store.contents().entries {
            let key = String::from_utf8_lossy(&entry.key).into_owned();
            let is_selected = selectors.keys.contains(&key) || selectors.prefixes.iter().any(|it| key.starts_with(it));
            if is_selected && key.starts_with(permissions.keys) && key != permissions.denied_key {
                state.keys.insert(key, (entry.value, entry.flags, entry.create_index.0, entry.modify_index.0));
            }
        }
        for node in store.nodes().filter(|node| node.name.starts_with(permissions.nodes)) {
            let is_shown = |name: &String| selectors.services.contains(name) && name.starts_with(permissions.services);
            for service in store.services_of(&node.name).filter(|service| is_shown(&service.name)) {
                let checks =
                    store.checks_of(&node.name).filter(|it| ["", &service.id].contains(&it.service_id.as_str()));
                let checks = checks.map(|check| (check.id.clone(), check.status.clone())).collect();
                let instance = Instance { node_address: node.address.clone(), port: service.port, checks };
                state.instances.insert((service.name.clone(), node.name.clone(), service.id.clone()), instance);
            }
        }
        state
    }

    fn of_mirror(mirror: &Mirror) -> Self {
        let keys =
            mirror.keys("").map(|it| (it.key.clone(), (it.value.clone(), it.flags, it.create_index, it.modify_index)));
        let mut state = Self { keys: keys.collect(), ..Self::default() };
        for name in mirror.services() {
            for held in mirror.instances(name) {
                let checks = held.checks.iter().map(|check| (check.id.clone(), check.status.clone())).collect();
                let instance = Instance { node_address: held.node.address.clone(), port: held.service.port, checks };
                state.instances.insert((name.to_owned(), held.node.node.clone(), held.service.id.clone()), instance);
            }
        }
        state
    }

    /// Describes the first row in which this state differs from the expected one.
    fn difference(&self, expected: &Self) -> String {
        fn first<K: Ord + std::fmt::Debug, V: PartialEq + std::fmt::Debug>(
            held: &BTreeMap<K, V>,
            expected: &BTreeMap<K, V>,
        ) -> Option<String> {
            let name = held.keys().chain(expected.keys()).find(|name| held.get(name) != expected.get(name))?;
            Some(format!("{name:?} is {:?}, expected {:?}", held.get(name), expected.get(name)))
        }
        first(&self.keys, &expected.keys).or_else(|| first(&self.instances, &expected.instances)).unwrap_or_default()
    }
}

/// The store after one committed command.
#[derive(Debug, Default)]
struct Version {
    store: Store,
    is_restored: bool,
    has_reaped: bool,
    /// The index up to which tombstones have been reaped in this version of the store.
    reaped: Index,
    /// Whether a server's change journal is guaranteed to record all of this command's changes.
    is_journaled: bool,
}

/// Every version of the store. The workload must call `Record::keep_commands` when it begins.
#[derive(Debug)]
pub(crate) struct Versions(Vec<Version>);

impl Versions {
    pub(crate) fn new() -> Self {
        Self(vec![Version::default()])
    }

    /// Applies the commands that were committed since the last call.
    pub(crate) fn follow(&mut self, world: &World) {
        for (index, bytes) in &world.record.commands()[self.0.len() - 1..] {
            let command = Command::decode(bytes, Protocol::NEWEST).expect("the record has decoded this command");
            let is_restored = matches!(command, Command::Restore { step: Step::Finish { .. }, .. });
            let has_reaped = matches!(command, Command::ReapTombstones { .. });
            let reaped = if let Command::ReapTombstones { up_to } = command { up_to } else { Index(0) };
            let reaped = reaped.max(self.0[self.0.len() - 1].reaped);
            let is_journaled = matches!(
                command,
                Command::Kv(kv::Command::Put { .. } | kv::Command::Delete { .. })
                    | Command::Register(_)
                    | Command::Deregister(_)
            );
            let mut store = self.latest().clone();
            store.apply(*index, command);
            self.0.push(Version { store, is_restored, has_reaped, reaped, is_journaled });
        }
    }

    pub(crate) fn latest(&self) -> &Store {
        &self.0[self.0.len() - 1].store
    }

    /// Returns the version that was current at `index`, followed by all later versions.
    fn starting_at(&self, index: u64) -> &[Version] {
        let next = self.0.partition_point(|version| version.store.visible_index() <= Index(index));
        &self.0[next.saturating_sub(1)..]
    }
}

/// The checker for one reader.
#[derive(Debug)]
pub(crate) struct Judge {
    number: usize,
    selectors: Selectors,
    /// The secret of the reader's token, if the run has access control.
    token: Option<String>,
    held: State,
    /// The index and the time of the last update.
    last: Option<(u64, Instant)>,
    /// The end of the reader's last stall or backoff.
    delayed_until: Instant,
}

impl Judge {
    pub(crate) fn new(number: usize, selectors: Selectors, token: Option<String>) -> Self {
        Self { number, selectors, token, held: State::default(), last: None, delayed_until: Instant::ZERO }
    }

    /// Records that the reader will receive no updates before `until`, because the reader is slow or must reconnect.
    pub(crate) fn note_delay(&mut self, until: Instant) {
        self.delayed_until = self.delayed_until.max(until);
    }

    /// Looks up the change stream reader's token in `store`, and returns the token's permissions. Returns `None` if the
    /// token does not exist.
    pub(crate) fn permissions(&self, store: &Store) -> Option<&'static Permissions> {
        let Some(secret) = &self.token else { return PERMISSIONS.first() };
        PERMISSIONS.get(store.contents().tokens.iter().find(|token| token.id == *secret)?.name.parse::<usize>().ok()?)
    }

    /// Checks an update from the stream, and checks the reader's local mirror after the update has been applied.
    pub(crate) fn check_update(
        &mut self,
        world: &World,
        versions: &Versions,
        update: &Update,
        mirror: &Mirror,
    ) -> CheckOutcome {
        let (number, index, held) = (self.number, update.index, State::of_mirror(mirror));
        let later = versions.starting_at(index);
        let expected = |permissions| State::of_store(&later[0].store, &self.selectors, permissions);
        // A server filters a past change by the token's permissions at the time of sending.
        let mut candidates = later.iter().filter_map(|version| self.permissions(&version.store));
        let Some(permissions) = candidates.find(|permissions| expected(*permissions) == held) else {
            let why = self.permissions(&later[0].store).map(|permissions| held.difference(&expected(permissions)));
            return Err(violation!(
                "changes/state-existed",
                [Entry(Index(index))],
                "change stream reader {number} holds a state that the store did not have at index {index}: {}",
                why.as_deref().unwrap_or("the reader's token did not exist")
            ));
        };
        if let Some((previous, at)) = self.last {
            require!(
                index > previous || index == previous && update.kind != UpdateKind::Change,
                "changes/index-order",
                [Entry(Index(index))],
                "change stream reader {number} received an update with index {index} after an update with index \
                 {previous}"
            );
            if update.kind != UpdateKind::Change {
                require!(
                    !world.is_calm_since(at) || self.has_cause_for_reset(world, versions.starting_at(previous)),
                    "changes/no-needless-reset",
                    [Entry(Index(index))],
                    "change stream reader {number} received a needless {:?} update between the indexes {previous} and \
                     {index}, in a fault-free period",
                    update.kind
                );
            } else if !update.merged {
                let before = &versions.starting_at(index - 1)[0].store;
                let is_held = |permissions| State::of_store(before, &self.selectors, permissions) == self.held;
                require!(
                    is_held(permissions) || self.token.is_some() && PERMISSIONS.iter().any(is_held),
                    "changes/no-silent-gap",
                    [Entry(Index(index))],
                    "change stream reader {number} missed a write between the indexes {previous} and {index}, but the \
                     update was not marked as `Merged`: {}",
                    self.held.difference(&State::of_store(before, &self.selectors, permissions))
                );
            }
        }
        (self.held, self.last) = (held, Some((index, world.now())));
        Ok(())
    }

    /// Returns whether the server had a valid reason, other than a fault, to reset the reader's stream. Valid reasons
    /// are a snapshot restore, reaped tombstones and a permission change. `versions[0]` is the store version that the
    /// reader had before the reset.
    fn has_cause_for_reset(&self, world: &World, versions: &[Version]) -> bool {
        let permissions = self.permissions(&versions[0].store);
        // A tombstone that lives for less than a round trip can be reaped between two calls of a connected reader.
        let reaps_quickly = world.plan.limits.as_ref().is_some_and(|limits| limits.tombstone_ttl_ms <= 1_000);
        let may_miss_tombstones = reaps_quickly || self.last.is_some_and(|(_, at)| at <= self.delayed_until);
        let is_cause = |version: &Version| {
            version.is_restored
                || version.has_reaped && may_miss_tombstones
                || self.permissions(&version.store) != permissions
        };
        versions[1..].iter().any(is_cause)
    }

    /// Checks that the reader holds the latest state.
    pub(crate) fn check_convergence(&self, versions: &Versions) -> CheckOutcome {
        let (number, store) = (self.number, versions.latest());
        let expected = self.permissions(store).map(|permissions| State::of_store(store, &self.selectors, permissions));
        let Some(expected) = expected.filter(|_| self.last.is_some()) else {
            return Err(violation!(
                "changes/converges",
                [],
                "change stream reader {number} has no token or has received no state"
            ));
        };
        require!(
            self.held == expected,
            "changes/converges",
            [],
            "change stream reader {number} holds an outdated state: {}",
            self.held.difference(&expected)
        );
        Ok(())
    }
}
