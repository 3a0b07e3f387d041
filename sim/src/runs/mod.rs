//! Runs plans, singly or in swarms, and shrinks and explains their failures.

pub mod explain;
mod newcomer;
pub mod run;
pub mod shrink;
pub mod swarm;
pub mod wan;
