//! A preset of the [`keyring`](super::keyring) workload, with one patient operator in each datacenter.

use serde::{Deserialize, Serialize};

use super::keyring::{KeyringPlan, Operators};
use super::{Kind, json, read};
use crate::world::kernel::rng::RngExt as _;

/// The registry entry of the `wan_keys` workload.
pub(crate) const KIND: Kind = Kind {
    key: "wan_keys",
    draw: |rng, _| json(&Settings { pause_ms: *rng.pick(&[100, 1_000, 4_000]), takes_turns: !rng.one_in(3) }),
    build: |_, settings| {
        let Settings { pause_ms, takes_turns } = read(settings)?;
        let pause_ms = (pause_ms.min(50), pause_ms);
        let plan = KeyringPlan { operators: 1, keys: 3, pause_ms, timeout_ms: (70_000, 70_000), crash_percent: 3 };
        Ok(Operators::boxed("wan keys", plan, takes_turns))
    },
};

/// Settings of one datacenter's operator.
#[derive(Debug, Serialize, Deserialize)]
struct Settings {
    /// Longest pause between two commands.
    pause_ms: u64,
    /// Whether the operator sends a command only when no other command is pending.
    takes_turns: bool,
}
