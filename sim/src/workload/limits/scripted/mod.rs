//! Tests of one agent against scripted peers. The scripts send the late, outdated and invalid messages that are rare
//! in a cluster.

pub(super) mod cache;
pub(super) mod lookups;
pub(super) mod messages;
mod server;
pub(super) mod token_sizes;
