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
//! | `args` | the options of `test` |
//! | `run` | the event loop of one run |
//! | `data` | the services and keys that the test changes |
//! | `lookups`, `proxy` | forwarding DNS queries and HTTP requests |
//! | `probes`, `processes`, `logs` | running the user's commands |
//! | `input`, `program`, `placeholders` | descriptions of those commands |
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
mod data;
mod exchange;
mod faults;
mod host;
mod input;
mod judge;
mod live;
mod logs;
mod lookups;
mod placeholders;
mod probes;
mod processes;
mod program;
mod proxy;
mod report;
mod run;
mod serve;
mod shrink;
mod text;
mod timeline;

pub(crate) use args::TestArgs;
pub(crate) use command::test;
pub(crate) use host::guard::guard_if_asked;
pub(crate) use serve::{Args as ServeArgs, serve};
