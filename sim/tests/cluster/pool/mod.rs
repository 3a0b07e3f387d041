//! Tests of agents in a gossip pool.

mod keyring;
mod membership;
mod rejoin;
mod user_events;
