//! Reference models that the kernel updates after every step. One model checks raft's invariants, and the others
//! describe the store with its sessions, locks, nodes and tokens. The models share no logic with the engine. Checkers
//! and workloads access the models through the [record](super::record) to verify the agents' responses.

pub(crate) mod lock;
pub(crate) mod model;
pub(crate) mod raft;
pub(crate) mod session;
pub(crate) mod stale;

use super::CheckOutcome;
