//! The formats of an agent's files, and the code that writes and reads them.

pub mod file;
pub mod state_file;
pub mod wal;
