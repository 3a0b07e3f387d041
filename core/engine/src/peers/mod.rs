//! What agents say to each other and know of each other.

pub mod keyring;
pub(crate) mod layout;
pub(crate) mod pool_view;
pub mod rpc;
pub mod server_info;
pub mod wire;
