//! Gives the stand-in for `tokio-util` a crate of its own, which a copy's manifest can rename.

pub use lictor_machine::stand_ins::tokio_util::*;
