//! Reference models that the kernel updates after every step: raft's invariants, and a simple model of the store with
//! its sessions, locks, nodes and tokens. They share no logic with the engine. Checkers and workloads compare the
//! agents' responses with them through the [record](super::record).

pub(crate) mod acl;
pub(crate) mod lock;
pub(crate) mod model;
pub(crate) mod nodes;
pub(crate) mod raft;
pub(crate) mod session;
pub(crate) mod stale;

use super::CheckOutcome;
