//! The replicated state (the store), and the code for reads, watches, snapshots and authorization.

pub(crate) mod authorize;
pub(crate) mod background;
pub(crate) mod changes;
pub mod prepared;
pub mod snapshot;
pub mod store;
pub mod view;
pub mod watch;
