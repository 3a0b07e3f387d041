//! The files of an agent: their formats, and how they are written and read.

pub mod file;
pub mod state_file;
pub mod wal;
