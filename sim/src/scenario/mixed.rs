//! The scenario `mixed`, in which the seed chooses the features. Even seeds run a short [storm](crate::fault::storm), which
//! tests safety. Odd seeds run longer with few faults, and also test liveness and cost.

use super::pairs::{BLOCK, Pairs, Set};
use super::preset::{BASE, Preset};
use crate::kernel::rng::{Stream, stream};

/// The scenario's name.
pub(super) const NAME: &str = crate::plan::MIXED;

/// The features that a seed selects, each with the percentage of seeds that have it regardless of the [pairs](Pairs). All
/// but the first three are workloads. The first three workloads affect all others.
const SELECTED: [(&str, u64); 28] = [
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

/// Selects the features of each seed in a block, up to and including `seed`.
fn select(seed: u64) -> Vec<Set> {
    let mut pairs = Pairs::new(names().map(excluded_by).collect());
    let percents = SELECTED.map(|(_, percent)| percent);
    let mut sets = Vec::new();
    for seed in seed - seed % BLOCK..=seed {
        let mut given = only(if seed.is_multiple_of(2) { "storm" } else { "calm" });
        if super::draws_access_control(seed) {
            given |= only("access");
        }
        sets.push(pairs.select(&mut stream(seed, Stream::Workload(NAME, 0)), given, &percents));
    }
    sets
}

/// The features of one plan.
#[derive(Debug)]
pub(super) struct Features {
    set: Set,
    workloads: Vec<&'static str>,
    /// The number of earlier seeds in the block that have an upgrade.
    pub(super) earlier_upgrades: usize,
}

impl Features {
    pub(super) fn draw(seed: u64, has_access_control: bool) -> Self {
        let mut earlier = select(seed);
        let mut set = earlier.pop().unwrap_or_default();
        if has_access_control {
            set &= !excluded_by("access");
        }

        let selected = SELECTED[SETTINGS..].iter().map(|(key, _)| *key).filter(|key| set & only(key) != 0);
        // With several datacenters, a change of the gossip key reaches every pool.
        let is_remote = set & only("datacenters") != 0;
        let workloads = selected.map(|key| if key == "keyring" && is_remote { "wan_keys" } else { key }).collect();
        let earlier_upgrades = earlier.iter().filter(|set| *set & only("upgrade") != 0).count();
        Self { set, workloads, earlier_upgrades }
    }

    fn has(&self, name: &str) -> bool {
        self.set & only(name) != 0
    }

    pub(super) fn preset(&self) -> Preset<'_> {
        let base = if self.has("storm") { STORM } else { PRESET };
        let need_pool = ["pool", "mistakes", "bootstrap", "bystanders", "registrar", "checks", "exec", "administrator"];
        Preset {
            servers: if self.has("mistakes") { &[3] } else { base.servers },
            datacenters: if self.has("datacenters") { &[2] } else { &[1] },
            is_pooled: need_pool.iter().any(|name| self.has(name)),
            has_mistakes: self.has("mistakes"),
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

/// The settings of the short runs.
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

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::ops::Range;

    use super::*;
    use crate::fault;
    use crate::plan::{Plan, ScenarioName};
    use crate::scenario::Size;

    fn draw(seeds: Range<u64>) -> impl Iterator<Item = Plan> {
        let name: ScenarioName = NAME.parse().unwrap();
        seeds.map(move |seed| Plan::draw_sized(seed, name.for_seed(seed), Size::default()))
    }

    fn features(plan: &Plan) -> Vec<String> {
        let mut features: Vec<String> = plan.workloads.keys().map(|key| key.replace("wan_keys", "keyring")).collect();
        features.extend(plan.workloads.get("upgrade").map(|settings| format!("protocol {}", settings["from"])));
        let is_mistake = |name| fault::mistakes::KINDS.iter().any(|kind| kind.name == name);
        let others = [
            ("client agents", plan.servers() < plan.hosts.len()),
            ("datacenters", plan.wan.is_some()),
            ("mistakes", plan.faults.iter().any(|fault| is_mistake(fault.fault.name()))),
        ];
        features.extend(others.iter().filter(|(_, has)| *has).map(|(name, _)| (*name).to_owned()));
        features
    }

    /// Returns the features of the seeds, and the possible pairs of them that no seed has.
    fn coverage(seeds: Range<u64>) -> (BTreeSet<String>, Vec<(String, String)>) {
        let plans: Vec<_> = draw(seeds).map(|plan| features(&plan)).collect();
        let all: BTreeSet<String> = plans.iter().flatten().cloned().collect();
        let excludes = |one: &str, other: &str| {
            EXCLUSIONS.contains(&(one, other))
                || other.starts_with("protocol") && (one == "bootstrap" || one.starts_with("protocol"))
        };
        let pairs =
            all.iter().flat_map(|one| all.range::<String, _>(..one).map(move |other| (one.clone(), other.clone())));
        let missing = pairs.filter(|(one, other)| {
            let meet = plans.iter().any(|plan| plan.contains(one) && plan.contains(other));
            !meet && !excludes(one, other) && !excludes(other, one)
        });
        let missing = missing.collect();
        (all, missing)
    }

    /// The workloads, access control, five released protocols and the three other features.
    const FEATURES: usize = SELECTED.len() - SETTINGS + 9;

    #[test]
    fn first_block_covers_every_feature_and_most_pairs() {
        let (all, missing) = coverage(0..BLOCK);
        assert_eq!(all.len(), FEATURES, "{all:?}");
        assert!(missing.len() * 4 < FEATURES * (FEATURES - 1) / 2, "{} pairs never meet", missing.len());
    }

    #[test]
    fn every_pair_of_features_occurs_in_a_thousand_plans() {
        let (all, missing) = coverage(0..1_000);
        assert_eq!(all.len(), FEATURES, "{all:?}");
        assert_eq!(missing, []);
    }

    #[test]
    fn even_seeds_are_storms() {
        for plan in draw(0..100).step_by(2) {
            assert!([3, 5].contains(&plan.servers()) && plan.snapshots.is_some(), "{}", plan.summary());
            assert!(plan.faults.len() > 8, "{}", plan.summary());
        }
    }
}
