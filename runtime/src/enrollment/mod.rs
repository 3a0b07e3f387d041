//! The network connections of enrollment and renewal. [`lictor_core::enrollment`] describes the exchange.
//!
//! A machine calls [`exchange`], and a server answers at its entrance. Data on such a connection is never interpreted as
//! a message between agents.

mod audit;
mod authorities;
mod client;
mod entrance;
mod failure;
#[cfg(test)]
mod tests;

pub use audit::AuditTrail;
pub use authorities::create_authority;
pub use client::{Application, Purpose, Target, exchange};
pub(crate) use entrance::{Entrance, turn_away};
pub use failure::ExchangeError;

/// The label for the TLS keying material exporter. The machine signs the exported value, which ties its request to one
/// connection.
const BINDING_LABEL: &[u8] = b"EXPORTER-lictor-enrollment";
