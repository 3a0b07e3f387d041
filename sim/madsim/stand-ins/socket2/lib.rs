//! Gives the stand-in for `socket2` a crate of its own, which a copy's manifest can rename.

pub use lictor_machine::stand_ins::socket2::*;
