//! The scenario `mixed`, in which the seed chooses the size of the world and its features.
//!
//! Worlds of different sizes find different bugs, so consecutive seeds form [rounds](ROUND) that contain all sizes. Bare
//! storms get about a fifth of a round's processor time, small worlds a third, and the large world the rest.

use lictor_core::rng::Rng;

use super::pairs::{BLOCK, Pairs, Set};
use super::preset::{BASE, ClientAgents, Preset, Scale};
use crate::world::fault::incidents::Incident;
use crate::world::kernel::rng::{RngExt as _, Stream, stream};

/// The scenario's name.
pub(super) const NAME: &str = crate::world::kernel::plan::MIXED;

/// The kind of world that a seed draws.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Slot {
    /// A [storm](crate::fault::storm) with only key clients, which tests Raft and storage.
    BareStorm,
    /// A small world about one of these subjects. Successive rounds take turns.
    Small(&'static [Subject]),
    /// A small world with one [`Incident`] and at most one further workload. Successive rounds take turns.
    Fleet,
    /// A world with five to ten features of any kind. It has a storm in every other round.
    Large,
}

/// The worlds of consecutive seeds. The length is prime, so that every shard of a swarm gets all of them.
const ROUND: [Slot; 11] = [
    Slot::BareStorm,
    Slot::Small(&[SESSIONS]),
    Slot::BareStorm,
    Slot::Small(&[EXEC]),
    Slot::BareStorm,
    Slot::Small(&[SERVICES, KEYS, HEALTH, ACCESS]),
    Slot::BareStorm,
    Slot::BareStorm,
    Slot::Large,
    Slot::BareStorm,
    Slot::Fleet,
];

const ROUND_SEEDS: u64 = ROUND.len() as u64;

/// The related workloads of a small world.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Subject {
    always: &'static [&'static str],
    /// The workloads from which the world gets up to two more.
    optional: &'static [&'static str],
}

const SESSIONS: Subject = Subject {
    always: &["lockers", "sessions"],
    optional: &["expiry", "transactions", "users", "checks", "registrar", "bystanders"],
};
const EXEC: Subject =
    Subject { always: &["exec", "registrar"], optional: &["administrator", "upgrade", "keyring", "bystanders"] };

// These subjects take turns. They are rare, so each of their worlds has all of their workloads.
const SERVICES: Subject =
    Subject::with_all(&["registrar", "filters", "names", "service_watchers", "copies", "changes", "users"]);
const KEYS: Subject =
    Subject::with_all(&["transactions", "expiry", "history", "changes", "copies", "archives", "sessions"]);
const HEALTH: Subject = Subject::with_all(&["checks", "bystanders", "registrar", "administrator", "copies"]);
const ACCESS: Subject = Subject::with_all(&["transactions", "login", "audit", "copies", "changes", "filters"]);

impl Subject {
    const fn with_all(always: &'static [&'static str]) -> Self {
        Self { always, optional: &[] }
    }

    fn draw(self, rng: &mut Rng) -> Set {
        let mut set: Set = self.always.iter().map(|name| only(name)).sum();
        let size = *rng.pick(&[2, 2, 3, 4]);
        while set.count_ones() < size {
            set |= only(rng.pick::<&str>(self.optional));
        }
        set
    }
}

const fn slot(seed: u64) -> Slot {
    ROUND[(seed % ROUND_SEEDS) as usize]
}

/// Returns the subject of a seed that draws a small world.
fn subject(seed: u64) -> Option<Subject> {
    let Slot::Small(subjects) = slot(seed) else { return None };
    Some(subjects[(seed / ROUND_SEEDS % subjects.len() as u64) as usize])
}

/// Returns the incident of a seed that draws a fleet.
fn incident(seed: u64) -> Option<Incident> {
    (slot(seed) == Slot::Fleet).then(|| Incident::ALL[(seed / ROUND_SEEDS % Incident::ALL.len() as u64) as usize])
}

/// Returns whether a seed has access control, if the user does not ask for it.
pub(super) fn draws_access_control(seed: u64) -> bool {
    subject(seed) == Some(ACCESS)
        || incident(seed) == Some(Incident::Rotation)
        || slot(seed) != Slot::BareStorm && super::draws_access_control(seed)
}

/// The features of large worlds, each with the percentage of worlds that have it regardless of the [pairs](Pairs). All
/// but the first three are workloads. The first three workloads affect all others.
const SELECTED: [(&str, u64); 29] = [
    ("datacenters", 5),
    ("mistakes", 5),
    ("pool", 10),
    ("archives", 12),
    ("history", 6),
    ("upgrade", 6),
    ("expiry", 6),
    ("changes", 6),
    ("transactions", 6),
    ("registrar", 6),
    ("lockers", 6),
    ("bystanders", 25),
    ("sessions", 25),
    ("users", 0),
    ("filters", 0),
    ("guests", 0),
    ("exec", 0),
    ("names", 0),
    ("checks", 0),
    ("service_watchers", 0),
    ("administrator", 0),
    ("copies", 0),
    ("backups", 0),
    ("audit", 0),
    ("certificates", 0),
    ("keyring", 0),
    ("login", 0),
    ("bootstrap", 0),
    ("tokens", 0),
];

/// The number of entries in `SELECTED` that are not workloads.
const SETTINGS: usize = 3;

/// The features that the seed determines by itself.
const GIVEN: [&str; 3] = ["access", "storm", "calm"];

/// The features that cannot be combined.
const EXCLUSIONS: [(&str, &str); 4] = [
    // `tokens` enables ACLs with the settings of Consul 0.7, which exclude those of `access`.
    ("tokens", "access"),
    ("tokens", "login"),
    ("tokens", "datacenters"),
    // Earlier releases cannot start from a snapshot.
    ("bootstrap", "upgrade"),
];

fn names() -> impl Iterator<Item = &'static str> {
    SELECTED.iter().map(|(name, _)| *name).chain(GIVEN)
}

/// Returns the set that contains only this feature.
fn only(name: &str) -> Set {
    1 << names().position(|other| other == name).expect("the feature should be listed")
}

/// Returns the features that cannot be combined with this feature.
fn excluded_by(name: &str) -> Set {
    let pairs = EXCLUSIONS.iter().flat_map(|(one, other)| [(one, other), (other, one)]);
    pairs.filter(|(one, _)| **one == name).map(|(_, other)| only(other)).sum()
}

/// Selects the features of a large world, which depend on those of the earlier large worlds in its block.
fn select(seed: u64) -> Set {
    let mut pairs = Pairs::new(names().map(excluded_by).collect());
    let percents = SELECTED.map(|(_, percent)| percent);
    let first = seed - seed / ROUND_SEEDS % BLOCK * ROUND_SEEDS;
    let mut set = 0;
    for seed in (first..=seed).step_by(ROUND.len()) {
        let mut given = only(if (seed / ROUND_SEEDS).is_multiple_of(2) { "storm" } else { "calm" });
        if draws_access_control(seed) {
            given |= only("access");
        }
        set = pairs.select(&mut stream(seed, Stream::Workload(NAME, 0)), given, &percents);
    }
    set
}

/// The features of one plan.
#[derive(Debug)]
pub(super) struct Features {
    base: Preset<'static>,
    set: Set,
    workloads: Vec<&'static str>,
}

impl Features {
    pub(super) fn draw(seed: u64, has_access_control: bool) -> Self {
        let rng = &mut stream(seed, Stream::Workload(NAME, 0));
        let (base, mut set) = if let Some(subject) = subject(seed) {
            (*rng.pick(&[SMALL_STORM, SMALL_STORM, SMALL, SMALL, LONG_FAULT]), subject.draw(rng) | only("pool"))
        } else if slot(seed) == Slot::Fleet {
            let further = *rng.pick(&["pool", "pool", "bystanders", "bystanders", "registrar", "lockers"]);
            (Preset { incident: incident(seed), ..FLEET }, only(further) | only("pool"))
        } else if slot(seed) == Slot::BareStorm {
            (BARE_STORM, only("pool"))
        } else {
            let set = select(seed);
            (if set & only("storm") == 0 { PRESET } else { STORM }, set)
        };
        if has_access_control {
            set &= !excluded_by("access");
        }

        let selected = SELECTED[SETTINGS..].iter().map(|(key, _)| *key).filter(|key| set & only(key) != 0);
        // With several datacenters, a change of the gossip key reaches every pool.
        let is_remote = set & only("datacenters") != 0;
        let workloads = selected.map(|key| if key == "keyring" && is_remote { "wan_keys" } else { key }).collect();
        Self { base, set, workloads }
    }

    fn has(&self, name: &str) -> bool {
        self.set & only(name) != 0
    }

    pub(super) fn preset(&self) -> Preset<'_> {
        let base = self.base;
        let judges_bystanders = self.has("bystanders") && !self.has("datacenters") && !self.has("mistakes");
        let need_pool = ["pool", "mistakes", "bootstrap", "bystanders", "registrar", "checks", "exec", "administrator"];
        Preset {
            servers: if self.has("mistakes") { &[3] } else { base.servers },
            datacenters: if self.has("datacenters") { &[2] } else { &[1] },
            is_pooled: need_pool.iter().any(|name| self.has(name)),
            has_mistakes: self.has("mistakes"),
            has_long_fault: base.has_long_fault || base.scale == Scale::Large && judges_bystanders,
            workloads: &self.workloads,
            ..base
        }
    }
}

/// The settings that do not depend on the features. A hand-written plan starts from these.
pub(super) const PRESET: Preset<'static> = Preset {
    servers: &[1, 2, 3, 3, 3, 3, 5],
    datacenters: &[1, 2, 3],
    is_pooled: true,
    multipliers: &[2, 3, 5, 5],
    clients: (1, 3),
    fault_ms: (12_000, 30_000),
    small_in: Some(2),
    piece_bytes: 32 << 10,
    sync_ms: &[3_000],
    ..BASE
};

/// The settings of a large world with a storm.
const STORM: Preset<'static> = Preset {
    servers: &[3, 3, 5],
    multipliers: &[1, 1, 2],
    clients: (2, 3),
    fault_ms: (7_000, 12_000),
    small_in: Some(1),
    piece_bytes: 2_000,
    is_storm: true,
    ..PRESET
};

/// The settings of a small world with few faults.
const SMALL: Preset<'static> = Preset {
    servers: &[1, 3, 3, 3, 3],
    multipliers: &[2, 3, 5],
    clients: (1, 1),
    fault_ms: (10_000, 20_000),
    small_in: Some(4),
    scale: Scale::Small,
    ..PRESET
};

/// The settings of a small world with a storm.
const SMALL_STORM: Preset<'static> =
    Preset { servers: &[3], multipliers: &[1, 2, 2], fault_ms: (7_000, 12_000), is_storm: true, ..SMALL };

/// The settings of a small world whose only fault is a long one.
const LONG_FAULT: Preset<'static> = Preset { servers: &[3], multipliers: &[5], has_long_fault: true, ..SMALL };

/// The settings of a world with an incident.
const FLEET: Preset<'static> =
    Preset { servers: &[3, 3, 3, 5], client_agents: ClientAgents::AtLeastOne, multipliers: &[5], ..SMALL };

/// The settings of a bare storm.
const BARE_STORM: Preset<'static> = Preset { multipliers: &[1], scale: Scale::Bare, ..STORM };

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::ops::Range;

    use super::*;
    use crate::plans::scenario::Size;
    use crate::world::fault;
    use crate::world::kernel::plan::{Plan, ScenarioName};

    fn draw(seeds: impl Iterator<Item = u64>) -> impl Iterator<Item = Plan> {
        let name: ScenarioName = NAME.parse().unwrap();
        seeds.map(move |seed| Plan::draw_sized(seed, name.for_seed(seed), Size::default()))
    }

    fn features(plan: &Plan) -> Vec<String> {
        let mut features: Vec<String> = plan.workloads.keys().map(|key| key.replace("wan_keys", "keyring")).collect();
        let is_mistake = |name| fault::mistakes::KINDS.iter().any(|kind| kind.name == name);
        let others = [
            ("client agents", plan.servers() < plan.hosts.len()),
            ("datacenters", plan.wan.is_some()),
            ("mistakes", plan.faults.iter().any(|fault| is_mistake(fault.fault.name()))),
        ];
        features.extend(others.iter().filter(|(_, has)| *has).map(|(name, _)| (*name).to_owned()));
        features
    }

    fn large_worlds(rounds: Range<u64>) -> impl Iterator<Item = Plan> {
        draw((rounds.start * ROUND_SEEDS..rounds.end * ROUND_SEEDS).filter(|seed| slot(*seed) == Slot::Large))
    }

    /// Returns the features of the large worlds, and the possible pairs of them that no world has.
    fn coverage(rounds: Range<u64>) -> (BTreeSet<String>, Vec<(String, String)>) {
        let plans: Vec<_> = large_worlds(rounds).map(|plan| features(&plan)).collect();
        let all: BTreeSet<String> = plans.iter().flatten().cloned().collect();
        let excludes = |one: &str, other: &str| EXCLUSIONS.contains(&(one, other));
        let pairs =
            all.iter().flat_map(|one| all.range::<String, _>(..one).map(move |other| (one.clone(), other.clone())));
        let missing = pairs.filter(|(one, other)| {
            let meet = plans.iter().any(|plan| plan.contains(one) && plan.contains(other));
            !meet && !excludes(one, other) && !excludes(other, one)
        });
        let missing = missing.collect();
        (all, missing)
    }

    /// The selected workloads, `machines`, `cleanup`, `scaling`, `server_names`, access control and the three other features.
    const FEATURES: usize = SELECTED.len() - SETTINGS + 8;

    #[test]
    fn first_block_covers_every_feature_and_most_pairs() {
        let (all, missing) = coverage(0..BLOCK);
        assert_eq!(all.len(), FEATURES, "{all:?}");
        assert!(missing.len() * 4 < FEATURES * (FEATURES - 1) / 2, "{} pairs never meet", missing.len());
    }

    #[test]
    fn every_pair_of_features_occurs_in_ten_blocks() {
        let (all, missing) = coverage(0..10 * BLOCK);
        assert_eq!(all.len(), FEATURES, "{all:?}");
        assert_eq!(missing, []);
    }

    #[test]
    fn every_round_has_the_main_subjects_in_small_worlds() {
        for first in (0..40).chain([987_654_321, u64::MAX - ROUND_SEEDS]) {
            let plans: Vec<Plan> =
                draw((first..first + ROUND_SEEDS).filter(|seed| slot(*seed) != Slot::Large)).collect();
            assert!(plans.iter().all(|plan| plan.pool.is_some() && !plan.clients.is_empty() && plan.wan.is_none()));
            for workload in ["lockers", "registrar", "exec"] {
                assert!(plans.iter().any(|plan| plan.has(workload)), "no {workload} from seed {first}");
            }
        }
    }

    #[test]
    fn worlds_have_their_sizes() {
        for plan in draw(0..20 * ROUND_SEEDS) {
            let workloads = SELECTED.iter().filter(|(key, _)| plan.has(key)).count();
            let has_size = match slot(plan.seed) {
                Slot::BareStorm => {
                    workloads == 0 && !plan.has_access_control() && plan.faults.len() > 8 && plan.snapshots.is_some()
                }
                Slot::Small(_) => {
                    let always = subject(plan.seed).unwrap().always.len();
                    (always..=always.max(4)).contains(&workloads) && plan.servers() <= 3
                }
                Slot::Fleet => workloads <= 1 && fault::fleet::is_planned(&plan),
                Slot::Large => workloads > 0,
            };
            assert!(has_size && plan.check().is_ok(), "{}", plan.summary());
        }
    }

    #[test]
    fn some_small_worlds_keep_the_repair_timers_of_production() {
        let small = draw((0..20 * ROUND_SEEDS).filter(|seed| subject(*seed).is_some()));
        let intervals: BTreeSet<u64> = small.map(|plan| plan.pool.unwrap().sync_ms).collect();
        assert_eq!(intervals, [3_000, 60_000].into());
    }
}
