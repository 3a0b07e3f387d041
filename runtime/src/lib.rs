//! Lictor's production driver, which runs the engine on real clocks, disks and sockets.
//!
//! The driver is thin and makes no decisions. [`lictor_core::io`] describes the contract that it implements.
//!
//! One thread owns the [`Agent`](lictor_core::agent::Agent) (`driver.rs`), and two threads own the files (`disk.rs`).
//! Tokio runs the sockets (`tcp.rs`, `udp.rs`), health checks (`check_runner`) and remote execution commands
//! (`process`).
//!
//! Front ends such as [`dns`] call the agent through a [`Handle`]. [`tls`] loads their certificates, and
//! [`descriptors`] limits how many connections each may have open. [`statistics`] provides the values for the metrics.

mod auto_encrypt;
mod backlog;
mod bootstrap;
mod check_runner;
mod check_schedule;
#[doc(hidden)]
pub mod child;
mod clock;
mod data_dir;
mod descendants;
pub mod descriptors;
mod discovery;
mod disk;
pub mod dns;
mod driver;
pub mod enrollment;
mod error;
mod event;
mod fetch;
mod gossip;
pub mod guard;
mod handle;
mod handshakes;
pub mod identity;
mod inline;
mod io;
mod message;
mod new_file;
mod notices;
mod panic_abort;
mod platform;
mod process;
mod process_table;
mod random;
mod read_samples;
mod reclaimer;
mod recover;
mod refusals;
pub mod renewal;
mod resolve;
mod runtime;
mod source;
pub mod statistics;
mod takeover;
mod task_tracker;
mod tcp;
pub mod timer;
pub mod tls;
mod udp;

#[cfg(test)]
use lictor_test_signals as _;

pub use bootstrap::{DirectoryLock, archive_checksum, bootstrap_directory};
pub use check_runner::{CheckTls, run_once};
pub use clock::Clock;
pub use data_dir::DataDir;
#[doc(hidden)]
pub use discovery::{check_ec2_location, ignored_aws_settings};
pub use disk::{FilesError, Quota, create_directories};
pub use error::StartError;
pub use gossip::GossipSockets;
pub use handle::Handle;
pub use lictor_tls::{read_all, read_file};
pub use new_file::NewFile;
pub use process::shell;
pub use random::{random_bytes, random_seed};
pub use runtime::{Options, Runtime, Storage};
pub use takeover::{plan_takeover, record_start, survey};
