//! Guest programs: ordinary async functions that use the HTTP API of the simulated agents.
//!
//! [`Test`](crate::Test) is the entry point. This module contains the other types that a test uses: the environment of
//! a [`Guest`], the guest [faults](GuestFault) in a plan, and the [changes](Change) that invariants inspect.
//!
//! Guests run on one of two runtimes:
//!
//! | runtime | available | a guest may use | requests travel as |
//! |---|---|---|---|
//! | the kernel's executor | in every build | the client library, including its timers and tasks | `http::Request` values |
//! | madsim nodes | with `--cfg madsim` | also madsim's time, tasks and TCP | HTTP/1.1 over madsim's TCP |
//!
//! In both cases `lictor-api` translates each request into a call, as in the real server. The runtimes schedule
//! tasks differently, so a seed produces a different run on each. The agents' disks and network never use madsim.
//!
//! If a guest panics, the report shows that guest's last ten events. A task from `madsim::task::spawn` has no known
//! owner, so its panic shows the events of all guests.
//!
//! `RUSTFLAGS` replaces the flags of `.cargo/config.toml`, so it must repeat `--cfg madsim`. A crate that uses
//! `#[cfg(madsim)]` declares `unexpected_cfgs = { level = "warn", check-cfg = ["cfg(madsim)"] }` under `[lints.rust]`.

mod executor;
mod fault;
mod gateway;
mod history;
mod mailbox;
#[cfg(madsim)]
mod nodes;
mod observer;
mod program;
mod story;
mod supervisor;

pub use fault::{Action, GuestFault, KEY, Target};
pub use history::Change;
pub(crate) use history::{Invariant, When};
#[cfg(madsim)]
pub use nodes::Stream;
pub(crate) use program::Program;
pub use program::{Exit, Guest};
pub(crate) use supervisor::{GuestPanic, RuntimeKind, Supervisor};
