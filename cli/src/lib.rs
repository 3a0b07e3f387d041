//! Support code for the `lictor` commands. It consists of the HTTP [`client`], the [`lock_client`] interface of earlier
//! releases, and the [`line`](mod@line) module, which escapes untrusted text. Other programs should use the
//! `lictor-client` package.

pub mod client;
#[doc(inline)]
pub use lictor_agent::support::line;
pub mod lock_client;
