//! Tests of the services and checks that are registered with an agent.

mod anti_entropy;
mod bench;
mod checks;
mod restarts;
