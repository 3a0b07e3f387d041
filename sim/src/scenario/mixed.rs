//! The scenario `mixed`, in which the seed chooses the features independently of each other.

use lictor_core::rng::Rng;

use super::preset::{BASE, Preset};
use crate::kernel::rng::RngExt as _;

/// The scenario's name.
pub(super) const NAME: &str = crate::plan::MIXED;

/// The workloads of the scenario, each with the percentage of plans that draw it. The first three affect all others.
const WORKLOADS: &[(&str, u64)] = &[
    ("archives", 30),
    ("history", 25),
    ("upgrade", 25),
    ("expiry", 25),
    ("changes", 25),
    ("transactions", 20),
    ("registrar", 20),
    ("lockers", 15),
    ("users", 15),
    ("filters", 15),
    ("guests", 12),
    ("exec", 12),
    ("rollouts", 12),
    ("names", 12),
    ("checks", 12),
    ("service_watchers", 12),
    ("administrator", 12),
    ("copies", 12),
    ("backups", 12),
    ("audit", 12),
    ("certificates", 12),
    ("keyring", 12),
    ("login", 12),
    ("bootstrap", 15),
];

/// The features of one plan.
#[derive(Debug)]
pub(super) struct Features {
    workloads: Vec<&'static str>,
    datacenters: [u64; 1],
    is_pooled: bool,
    has_mistakes: bool,
}

impl Features {
    pub(super) fn draw(rng: &mut Rng, has_access_control: bool) -> Self {
        let datacenters = *rng.pick(&[1, 1, 1, 2]);
        let has_mistakes = rng.one_in(6);
        let is_pooled = rng.one_in(4);
        let drawn = WORKLOADS.iter().filter(|(_, percent)| rng.percent(*percent));
        // With several datacenters, a change of the gossip key reaches every pool.
        let mut workloads: Vec<_> =
            drawn.map(|(key, _)| if *key == "keyring" && datacenters > 1 { "wan_keys" } else { key }).collect();
        // `tokens` enables ACLs with the settings of Consul 0.7, which exclude those of `access`.
        let has_tokens = rng.one_in(4) && datacenters == 1 && !has_access_control && !workloads.contains(&"login");
        workloads.extend(has_tokens.then_some("tokens"));
        if workloads.contains(&"upgrade") {
            // Earlier releases cannot start from a snapshot.
            workloads.retain(|key| *key != "bootstrap");
        }
        let is_pooled = is_pooled || workloads.contains(&"bootstrap");
        let registers = workloads.iter().any(|key| ["registrar", "checks", "exec", "administrator"].contains(key));
        Self { workloads, datacenters: [datacenters], is_pooled: is_pooled || registers || has_mistakes, has_mistakes }
    }

    pub(super) fn preset(&self) -> Preset<'_> {
        Preset {
            servers: if self.has_mistakes { &[3] } else { PRESET.servers },
            datacenters: &self.datacenters,
            is_pooled: self.is_pooled,
            has_mistakes: self.has_mistakes,
            workloads: &self.workloads,
            ..PRESET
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

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::fault;
    use crate::plan::{Plan, ScenarioName};
    use crate::scenario::Size;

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

    #[test]
    fn every_pair_of_features_occurs_in_a_thousand_plans() {
        let name: ScenarioName = NAME.parse().unwrap();
        let plans: Vec<_> =
            (0..1_000).map(|seed| features(&Plan::draw_sized(seed, name.for_seed(seed), Size::default()))).collect();
        let all: BTreeSet<&String> = plans.iter().flatten().collect();
        // The workloads, two kinds of ACL settings, three released protocols and the three other features.
        assert_eq!(all.len(), WORKLOADS.len() + 8, "{all:?}");
        for (one, other) in all.iter().flat_map(|one| all.iter().map(move |other| (one, other))) {
            let are_alternatives = one.starts_with("protocol") && other.starts_with("protocol");
            let excludes = |one: &str, other: &str| {
                one == "tokens" && ["access", "login", "datacenters"].contains(&other)
                    || one == "bootstrap" && (other == "upgrade" || other.starts_with("protocol"))
            };
            let meet = plans.iter().any(|plan| plan.contains(one) && plan.contains(other));
            assert!(
                meet || are_alternatives || excludes(one, other) || excludes(other, one),
                "{one} never meets {other}"
            );
        }
    }
}
