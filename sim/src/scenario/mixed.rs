//! The scenario `mixed`, in which the seed chooses the features independently of each other.

use lictor_core::rng::Rng;

use super::preset::{BASE, Preset};
use crate::kernel::rng::RngExt as _;

/// The scenario's name.
pub(super) const NAME: &str = "mixed";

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
    pub(super) fn draw(rng: &mut Rng) -> Self {
        let datacenters = *rng.pick(&[1, 1, 1, 2]);
        let has_mistakes = rng.one_in(6);
        let is_pooled = rng.one_in(4);
        let drawn = WORKLOADS.iter().filter(|(_, percent)| rng.percent(*percent));
        // With several datacenters, a change of the gossip key reaches every pool.
        let workloads: Vec<_> =
            drawn.map(|(key, _)| if *key == "keyring" && datacenters > 1 { "wan_keys" } else { key }).collect();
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
