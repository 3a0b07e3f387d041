//! The `test` and `serve` commands, which run a simulated cluster in real time for unmodified programs. `test` runs
//! several instances of the program, called *copies*.
//!
//! Each module uses only those below it in this table.
//!
//! | module | subject |
//! |---|---|
//! | `command`, `serve` | **start here**: the two commands |
//! | `report` | reports as text, HTML, JSON and JUnit |
//! | `shrink`, `batch` | running many plans in parallel |
//! | `run`, `proxy` | the event loop of one run, and the forwarding of its requests |
//! | `args` | the options of `test` |
//! | `faults` | plans, and deciding when to inject each fault |
//! | `judge` | the rules that a program must follow |
//! | `live` | the cluster and its clock |
//! | `host` | processes, pseudo-terminals, ports and signals of the real machine |
//! | `exchange`, `timeline`, `text` | descriptions of requests, events and values |
//!
//! `faults` and `judge` make all decisions. They do no I/O and read no clock, so their tests run in virtual time.

mod args;
mod batch;
mod command;
mod exchange;
mod faults;
mod host;
mod judge;
mod live;
mod proxy;
mod report;
mod run;
mod serve;
mod shrink;
mod text;
mod timeline;

pub(crate) use args::TestArgs;
pub(crate) use command::test;
pub(crate) use host::guard::{Args as GuardArgs, COMMAND as GUARD_COMMAND, run as guard};
pub(crate) use serve::{Args as ServeArgs, serve};
