//! The replicated state, and all that reads it.

pub(crate) mod authorize;
pub(crate) mod changes;
pub mod prepared;
pub mod snapshot;
pub mod store;
pub mod view;
pub mod watch;
