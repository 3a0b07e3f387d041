//! The JSON objects of the HTTP API, shared by the server and the client library.
//!
//! Each object is declared once, and the declaration generates two types:
//!
//! - An owned type such as [`Entry`], for clients. It treats a missing or `null` field as the field's default value and
//!   ignores unknown fields, so it can deserialize the responses of every Lictor and Consul release.
//! - A borrowed type such as `EntryJson`, for the server. It can only be serialized. It borrows from the agent's reply,
//!   so a response with thousands of objects copies none of them.
//!
//! Fields are declared in the order in which Consul writes them.

#[macro_use]
mod object;

mod acl;
mod agent;
pub(crate) mod borrowed;
mod catalog;
mod changes;
mod coordinate;
mod exec;
mod history;
mod kv;
mod operator;

pub use acl::*;
pub use agent::*;
pub use catalog::*;
pub use changes::*;
pub use coordinate::*;
pub use exec::*;
pub use history::*;
pub use kv::*;
pub use operator::*;
