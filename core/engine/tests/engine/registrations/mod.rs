//! Services and checks that are registered with an agent.

mod agent;
mod anti_entropy;
mod bench;
mod checks;
mod guarded;
mod permissions;
mod tokens;
