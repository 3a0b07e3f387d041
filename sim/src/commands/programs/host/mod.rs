//! The interface to the real machine: the processes of the programs under test, and the ports that they connect to.

pub(super) mod checks;
pub(super) mod dns;
pub(super) mod guard;
mod lines;
mod platform;
pub(super) mod port;
pub(super) mod process;
pub(super) mod subnet;
mod tree;
