//! Support for the `lictor` commands: their [`client`], the [`lock_client`] interface of earlier releases, and the
//! escaping of untrusted text in [`line`](mod@line). Other programs should use the package `lictor-client`.

pub mod client;
#[doc(inline)]
pub use lictor_agent::support::line;
pub mod lock_client;
