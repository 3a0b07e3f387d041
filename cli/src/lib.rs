//! The HTTP [`client`] of the `lictor` commands, and the [`line`](mod@line) module, which escapes untrusted text. Only
//! the binary and its tests use this library. Other programs use the `lictor-client` package.

pub mod client;
#[doc(inline)]
pub use lictor_agent::support::line;
