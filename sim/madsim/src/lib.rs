//! `lictor-madsim`: runs the agent that ships as madsim nodes, injects faults, and judges it from outside.
//!
//! | module | subject |
//! |---|---|
//! | `plan` | what a run does, from a file or a seed |
//! | `user_config` | a user's configuration files, made safe to simulate |
//! | `simulation`, `layout` | one run, and its addresses and files |
//! | `job`, `report` | a run's process, and its result |
//! | `commands` | the command line |
//!
//! docs/internals/madsim.md explains how the agent is compiled for this program. On other platforms, this crate is empty.
#![cfg(all(madsim, target_os = "linux", target_arch = "x86_64"))]

// `out.rs`, `revision.rs` and `seed_options.rs` are symbolic links to modules of the other programs.
#[macro_use]
#[expect(unused_macros, reason = "only the other programs print partial lines")]
mod out;
mod commands;
mod interrupt;
mod job;
mod layout;
mod plan;
mod random;
mod report;
mod revision;
mod seed_options;
mod simulation;
mod user_config;

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Runs the program.
pub fn main() -> ExitCode {
    out::status(commands::main().unwrap_or_else(|why| {
        complain!("error: {why}");
        ExitCode::from(2)
    }))
}
