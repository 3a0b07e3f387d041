//! The interface to the real machine: the processes of the programs under test, the ports that they connect to, and
//! signals.

pub(super) mod checks;
pub(super) mod dns;
pub(super) mod guard;
pub(super) mod interrupt;
mod lines;
mod platform;
pub(super) mod port;
pub(super) mod process;
pub(super) mod subnet;
mod tree;
