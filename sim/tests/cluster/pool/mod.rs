//! Tests of agents in a gossip pool.

mod keyring;
mod membership;
mod user_events;
