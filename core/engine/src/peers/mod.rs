//! Communication between agents: the messages, their encoding, the gossip keys, and what an agent knows about its
//! peers.

pub(crate) mod floor;
pub mod keyring;
pub(crate) mod layout;
pub(crate) mod link;
pub(crate) mod packet;
pub(crate) mod pool_view;
pub(crate) mod reply_size;
pub mod rpc;
pub mod server_info;
pub mod wire;
