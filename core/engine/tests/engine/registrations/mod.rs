//! Tests of the services and checks that are registered with an agent.

mod bench;
mod checks;
mod files;
mod restarts;
