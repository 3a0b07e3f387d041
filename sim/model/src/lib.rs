//! The reference model of Lictor's store.

pub mod acl;
pub mod random;
