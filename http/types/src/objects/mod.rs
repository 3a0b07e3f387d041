//! The JSON objects of the HTTP API, shared by the server and the client library.
//!
//! Each type treats a missing or `null` field as the field's default value and ignores unknown fields, so it can
//! deserialize the responses of every Lictor and Consul release. The fields of a response are declared in the order in
//! which Consul writes them.

mod acl;
mod agent;
mod catalog;
mod changes;
mod coordinate;
mod diagnosis;
mod enrollment;
mod exec;
mod history;
mod kv;
mod login;
mod operator;
mod query;
mod services;
mod session;
mod tls;
mod txn;

pub use acl::*;
pub use agent::*;
pub use catalog::*;
pub use changes::*;
pub use coordinate::*;
pub use diagnosis::*;
pub use enrollment::*;
pub use exec::*;
pub use history::*;
pub use kv::*;
pub use operator::*;
pub use services::*;
pub use session::*;
pub use tls::*;
pub use txn::*;

/// The declarations of all objects, by subject.
#[doc(hidden)]
pub const DECLARATIONS: &[&[crate::Declaration]] = &[
    acl::DECLARATIONS,
    agent::DECLARATIONS,
    catalog::DECLARATIONS,
    changes::DECLARATIONS,
    coordinate::DECLARATIONS,
    diagnosis::DECLARATIONS,
    enrollment::DECLARATIONS,
    exec::DECLARATIONS,
    history::DECLARATIONS,
    kv::DECLARATIONS,
    login::DECLARATIONS,
    operator::DECLARATIONS,
    query::DECLARATIONS,
    services::DECLARATIONS,
    session::DECLARATIONS,
    tls::DECLARATIONS,
    txn::DECLARATIONS,
];
