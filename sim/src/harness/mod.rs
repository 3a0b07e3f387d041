//! The entry points for tests that are written in Rust, and for the workspace's other programs.

pub mod cluster;
#[doc(hidden)]
pub mod shared;
pub(crate) mod testing;
