//! The exchange in which a machine enrolls or renews its identity at a server's *entrance*.
//!
//! 1. The machine sends a [`Hello`] in clear text, which names the CA that it expects. The server replies with a
//!    [`Greeting`].
//! 2. Both start TLS 1.3. The machine verifies the CA's fingerprint and the server name.
//! 3. The machine sends a [`CredentialRequest`], signed for this connection.
//! 4. The server passes the request to the cluster, which [decides](crate::api::enrollment). The server then signs a
//!    certificate and sends an [`Issuance`], or sends a [`Rejection`].
//!
//! This module has the messages, the text of a [`JoinToken`] and the [`limits`]. The driver handles keys, signatures and
//! connections.

mod answer;
mod hello;
mod join_token;
pub mod limits;
mod request;

pub use answer::{Answer, CaKey, Issuance, Rejection, RejectionKind, ServerState};
pub use hello::{ENTRANCE, Greeting, Hello};
pub use join_token::{InvalidJoinToken, JoinToken};
pub use request::{Claim, CredentialRequest, certificate_names, server_name};
