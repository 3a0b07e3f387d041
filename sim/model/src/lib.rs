//! The reference model of Lictor's store.
