//! Checks the state held by each reader of a change stream against the model.

mod batches;

use std::collections::BTreeMap;
use std::sync::Arc;

use lictor_client::changes::{Mirror, Update, UpdateKind};
use lictor_core::acl::Access;
use lictor_core::api::{health, kv};
use lictor_core::id::{Index, SessionId};
use lictor_core::time::{Duration, Instant};
use lictor_model::State;
use lictor_model::acl::Rights;
use serde::{Deserialize, Serialize};

use super::CheckOutcome;
use super::window::Window;
use crate::world::kernel::World;
use crate::world::kernel::remote::datacenter_name;
use crate::world::tally::{checked, exempts};
use crate::{require, violation};
pub(crate) use batches::{Batches, Resumed};

/// The time within which a connected reader receives a change that all servers have applied.
const DELIVERY: Duration = Duration::from_millis(1_500);

/// The keys, prefixes and services that a reader follows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Selectors {
    pub(crate) keys: Vec<String>,
    pub(crate) prefixes: Vec<String>,
    pub(crate) services: Vec<String>,
}

/// A set of keys and service instances. This common form makes it possible to compare the model with a reader's local
/// mirror.
#[derive(Clone, Debug, Default, PartialEq)]
struct Rows {
    /// The entries by name, without their `key`.
    keys: BTreeMap<String, kv::Entry>,
    /// The instances by service, node and ID.
    instances: BTreeMap<(String, String, String), Instance>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Instance {
    node: NodeFields,
    service: ServiceFields,
    /// The checks on the instance or on the instance's node, by ID.
    checks: BTreeMap<String, CheckFields>,
}

/// The fields of a node. Its modify index is omitted, because a change of only that index is not an event.
#[derive(Clone, Debug, PartialEq, Eq)]
struct NodeFields {
    id: String,
    address: String,
    tagged_addresses: BTreeMap<String, String>,
    meta: BTreeMap<String, String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct ServiceFields {
    tags: Vec<String>,
    address: String,
    port: i64,
    meta: BTreeMap<String, String>,
    enable_tag_override: bool,
    modify_index: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct CheckFields {
    name: String,
    status: String,
    notes: String,
    output: String,
    service_id: String,
    modify_index: u64,
}

/// Copies the fields of a check. The engine's and the client library's types use the same names.
macro_rules! check_fields {
    ($check:expr, $modify_index:expr) => {
        CheckFields {
            name: $check.name.clone(),
            status: $check.status.clone(),
            notes: $check.notes.clone(),
            output: $check.output.clone(),
            service_id: $check.service_id.clone(),
            modify_index: $modify_index,
        }
    };
}

const fn everything() -> Rights {
    Rights::new(Vec::new(), Access::Write)
}

impl Rows {
    fn of_model(state: &State, selectors: &Selectors, rights: &Rights) -> Self {
        let mut rows = Self::default();
        let reads = |resource, name: &str| rights.allows(resource, name, Access::Read);
        let named = selectors.keys.iter().filter_map(|key| state.keys.get(key.as_bytes()));
        let below = selectors.prefixes.iter().flat_map(|prefix| state.under(prefix.as_bytes()));
        named.chain(below).for_each(|entry| rows.add_entry(entry));
        rows.keys.retain(|key, _| reads("key", key));
        for name in selectors.services.iter().filter(|name| reads("service", name)) {
            for (node, service) in state.catalog.instances(name).filter(|(_, service)| reads("node", &service.node)) {
                rows.add_instance(name, &node.health_of(service));
            }
        }
        rows
    }

    fn add_entry(&mut self, entry: &kv::Entry) {
        self.keys.insert(
            String::from_utf8_lossy(&entry.key).into_owned(),
            kv::Entry { key: kv::Key::new(), ..entry.clone() },
        );
    }

    fn add_instance(&mut self, name: &str, health::Instance { node, service, checks }: &health::Instance) {
        let instance = Instance {
            node: NodeFields {
                id: node.id.clone(),
                address: node.address.clone(),
                tagged_addresses: node.tagged_addresses.clone().unwrap_or_default(),
                meta: node.meta.clone(),
            },
            service: ServiceFields {
                tags: service.tags.clone().unwrap_or_default(),
                address: service.address.clone(),
                port: service.port,
                meta: service.meta.clone(),
                enable_tag_override: service.enable_tag_override,
                modify_index: service.modify_index.0,
            },
            checks: checks.iter().map(|it| (it.id.clone(), check_fields!(it, it.modify_index.0))).collect(),
        };
        self.instances.insert((name.to_lowercase(), node.name.clone(), service.id.clone()), instance);
    }

    fn of_mirror(mirror: &Mirror) -> Self {
        let mut rows = Self::default();
        for held in mirror.keys("") {
            rows.add_entry(&kv::Entry {
                key: held.key.clone().into(),
                value: held.value.clone(),
                flags: held.flags,
                create_index: Index(held.create_index),
                modify_index: Index(held.modify_index),
                lock_index: held.lock_index,
                session: held.session.as_ref().and_then(|id| id.parse().ok()).map(SessionId),
            });
        }
        for name in mirror.services() {
            for held in mirror.instances(name) {
                let instance = Instance {
                    node: NodeFields {
                        id: held.node.id.clone(),
                        address: held.node.address.clone(),
                        tagged_addresses: held.node.tagged_addresses.clone(),
                        meta: held.node.meta.clone(),
                    },
                    service: ServiceFields {
                        tags: held.service.tags.clone(),
                        address: held.service.address.clone(),
                        port: held.service.port,
                        meta: held.service.meta.clone(),
                        enable_tag_override: held.service.enable_tag_override,
                        modify_index: held.service.modify_index,
                    },
                    checks: held.checks.iter().map(|it| (it.id.clone(), check_fields!(it, it.modify_index))).collect(),
                };
                rows.instances.insert((name.to_owned(), held.node.node.clone(), held.service.id.clone()), instance);
            }
        }
        rows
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

/// The checker for one reader.
#[derive(Debug)]
pub(crate) struct Judge {
    number: usize,
    selectors: Selectors,
    /// The secret of the reader's token, or `None` if the reader may read everything.
    token: Option<String>,
    held: Rows,
    /// The permissions that explain `held`.
    rights: Rights,
    /// The index and the time of the last update.
    last: Option<(Index, Instant)>,
    /// The end of the reader's last stall or backoff.
    delayed_until: Instant,
}

impl Judge {
    pub(crate) fn new(number: usize, selectors: Selectors, token: Option<String>) -> Self {
        Self {
            number,
            selectors,
            token,
            held: Rows::default(),
            rights: everything(),
            last: None,
            delayed_until: Instant::ZERO,
        }
    }

    /// Records that the reader will receive no updates before `until`, because the reader is slow or must reconnect.
    pub(crate) fn note_delay(&mut self, until: Instant) {
        self.delayed_until = self.delayed_until.max(until);
    }

    /// Returns the successive permissions of the reader's token. An item is `None` while the token does not exist.
    fn rights_in<'a>(&self, states: impl Iterator<Item = &'a Arc<State>>) -> Vec<Option<Rights>> {
        let Some(secret) = &self.token else { return vec![Some(everything())] };
        let mut states: Vec<_> = states.collect();
        states.dedup_by(|one, other| one.acl.token(secret) == other.acl.token(secret));
        states.iter().map(|state| state.acl.rights(secret, "", Access::Deny)).collect()
    }

    /// Returns the permissions that the reader's token has had in the primary datacenter, newest first.
    fn rights_since(&self, world: &World, since: Instant) -> Vec<Option<Rights>> {
        self.rights_in(Window { datacenter: &datacenter_name(0), ..Window::local(world, since) }.states().iter())
    }

    /// Returns the reader's permissions, or `None` if its token does not exist.
    pub(crate) fn current_rights(&self, world: &World) -> Option<Rights> {
        self.rights_since(world, world.now()).swap_remove(0)
    }

    /// Returns permissions under which the reader sees `held` after the log entry `at`.
    fn explain(&self, world: &World, at: Index, held: &Rows, is_change: bool) -> Option<Rights> {
        let model = &world.record.model;
        let explains = |rights: &Rights| Rows::of_model(model.at(at), &self.selectors, rights) == *held;
        if !world.plan.is_secondary() {
            // A server filters a past change by the token's permissions at the time of sending.
            return self.rights_in(model.states(at, model.applied())).into_iter().flatten().find(explains);
        }
        if is_change && explains(&self.rights) {
            return Some(self.rights.clone());
        }
        // While the primary is unreachable, the down policy keeps old permissions, or grants all.
        self.rights_since(world, Instant::ZERO).into_iter().flatten().find(explains).or_else(|| {
            let allows = world.hosts[0].config.acl.when_down == lictor_core::config::DownPolicy::Allow;
            let is_cut_off = world.may_miss_primary_since(self.last.map_or(Instant::ZERO, |(_, received)| received));
            exempts("changes/state-existed", allows && is_cut_off && explains(&everything())).then(everything)
        })
    }

    /// Checks an update from the stream, and checks the reader's local mirror after the update has been applied.
    pub(crate) fn check_update(&mut self, world: &World, update: &Update, mirror: &Mirror) -> CheckOutcome {
        let model = &world.record.model;
        let index = Index(update.index);
        let at = model.log_index(index);
        let held = Rows::of_mirror(mirror);
        let is_change = update.kind == UpdateKind::Change;
        let number = self.number;
        checked("changes/state-existed");
        let Some(rights) = self.explain(world, at, &held, is_change) else {
            let why = self
                .current_rights(world)
                .map(|it| held.difference(&Rows::of_model(model.at(at), &self.selectors, &it)));
            return Err(violation!(
                "changes/state-existed",
                [Entry(at)],
                "change stream reader {number} holds a state that the store did not have at index {index}: {}",
                why.as_deref().unwrap_or("the reader's token does not exist")
            ));
        };
        if let Some((previous, received)) = self.last {
            require!(
                index > previous || index == previous && !is_change,
                "changes/index-order",
                [Entry(at)],
                "change stream reader {number} received an update with index {index} after an update with index {previous}"
            );
            let from = model.log_index(previous);
            match is_change {
                true => self.check_change(world, update, (from, at), received, &rights)?,
                false => self.check_reset(world, &update.kind, from, received)?,
            }
        }
        self.held = held;
        self.rights = rights;
        self.last = Some((index, world.now()));
        Ok(())
    }

    /// Checks a change between two log entries. The previous update arrived at the time `received`.
    fn check_change(
        &self,
        world: &World,
        update: &Update,
        (from, at): (Index, Index),
        received: Instant,
        rights: &Rights,
    ) -> CheckOutcome {
        let model = &world.record.model;
        let number = self.number;
        require!(
            !model.restored_in(from, at),
            "changes/reset-after-restore",
            [Entry(at)],
            "change stream reader {number} received no reset for a restore between the entries {from} and {at}"
        );
        let before = |rights| Rows::of_model(model.at(Index(at.0 - 1)), &self.selectors, rights);
        require!(
            update.merged
                || before(rights) == self.held
                || self.explain(world, Index(at.0 - 1), &self.held, true).is_some(),
            "changes/no-silent-gap",
            [Entry(at)],
            "change stream reader {number} missed a write between the entries {from} and {at}, but the update was not \
             marked as `Merged`: {}",
            self.held.difference(&before(rights))
        );
        let due = Instant::ZERO + world.now().since(Instant::ZERO).saturating_sub(DELIVERY);
        let is_late = received < due && Window::local(world, due).states().iter().all(|state| state.applied >= at);
        let is_delayed = || {
            received <= self.delayed_until || !world.is_calm_since(received) || world.may_miss_primary_since(received)
        };
        require!(
            !is_late || exempts("changes/in-time", is_delayed()),
            "changes/in-time",
            [Entry(at)],
            "change stream reader {number} received entry {at} more than {DELIVERY:?} after all servers had applied it"
        );
        Ok(())
    }

    /// Checks that a reset has a cause: a restore, reaped tombstones, a permission change or a fault.
    fn check_reset(&self, world: &World, kind: &UpdateKind, from: Index, received: Instant) -> CheckOutcome {
        let model = &world.record.model;
        // A tombstone that lives for less than a round trip can be reaped between two calls of a connected reader.
        let reaps_quickly = world.plan.limits.as_ref().is_some_and(|limits| limits.tombstone_ttl_ms <= 1_000);
        let is_slow = reaps_quickly || received <= self.delayed_until || world.may_miss_primary_since(received);
        let has_cause = model.restored_in(from, model.applied())
            || is_slow && model.latest().floor > model.visible(from)
            || self.rights_in(model.states(from, model.applied())).len() > 1
            || world.plan.is_secondary() && matches!(kind, UpdateKind::Reset { reason } if reason == "permissions");
        require!(
            has_cause || exempts("changes/no-needless-reset", !world.is_calm_since(received)),
            "changes/no-needless-reset",
            [],
            "change stream reader {} received a needless {kind:?} update after entry {from}, in a fault-free period",
            self.number
        );
        Ok(())
    }

    /// Checks that the reader holds the latest state.
    pub(crate) fn check_convergence(&self, world: &World) -> CheckOutcome {
        let number = self.number;
        let Some(rights) = self.current_rights(world).filter(|_| self.last.is_some()) else {
            return Err(violation!(
                "changes/converges",
                [],
                "change stream reader {number} has no token or has received no state"
            ));
        };
        let expected = Rows::of_model(world.record.model.latest(), &self.selectors, &rights);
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
