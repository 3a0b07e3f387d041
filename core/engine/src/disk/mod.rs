//! The files of an agent: their formats, how they are written, and how they are read after a crash.

pub mod file;
pub mod recovery;
pub mod state_file;
pub mod wal;
