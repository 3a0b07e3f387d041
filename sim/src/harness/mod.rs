//! The entry points for tests that are written in Rust, and for `lictor-madsim`.

pub mod cluster;
#[doc(hidden)]
pub mod shared;
pub(crate) mod testing;
