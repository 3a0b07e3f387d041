//! The reference model of Lictor's store: what each log entry must do, and what each read must return.
//!
//! A [`State`] holds all tables, and a [`Timeline`] keeps the state after every log entry. The model uses the engine's
//! data types and decoders, but none of its logic. It has no secondary indexes and defers no work.

pub mod acl;
pub mod catalog;
pub mod enrollment;
#[doc(hidden)]
pub mod exec;
pub mod history;
#[doc(hidden)]
pub mod machine;
#[doc(hidden)]
pub mod provider;
pub mod random;
mod state;
#[cfg(test)]
mod tests;
mod timeline;
pub mod txn;

pub use state::{Effect, State, agrees};
pub use timeline::{Step, Timeline};
