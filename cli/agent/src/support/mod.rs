//! Code that the agent shares with the client commands of the `lictor` binary. It is not a stable interface.

pub mod child;
pub mod go;
pub(crate) mod json_type;
pub mod line;
pub mod ready_file;
pub mod regexp;
pub mod signals;
