//! `lictor init` and `lictor enroll`: give a machine its configuration and its identity.
//!
//! Both commands check everything that they can before they write, and undo their writes if a later step fails.

mod config_file;
pub(crate) mod enroll;
mod former_cluster;
pub(crate) mod init;
mod instructions;
mod options;
pub(crate) mod owner;
mod transaction;
