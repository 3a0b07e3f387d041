//! The routes, the JSON objects and the path encoding of Consul's HTTP API. Lictor's server and its client library share
//! this crate, which does not depend on the engine.

#[macro_use]
mod declare;
pub mod objects;
pub mod path;
pub mod routes;

#[doc(hidden)]
pub use declare::{Declaration, FieldDeclaration, Omit};
use http::HeaderName;

/// A response header confirming that the agent applied a query parameter. Clients need this confirmation, because
/// Consul and older agents silently ignore some parameters.
pub const APPLIED: HeaderName = HeaderName::from_static("x-lictor-applied");
