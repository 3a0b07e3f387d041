//! The harness for the end-to-end tests. It runs the real binary as a process, and provides an HTTP client that sends
//! exactly the requests that a test specifies.
//!
//! The harness does not depend on the binary's crates, so the tests see only what a user sees.

pub mod agent;
pub mod binary;
pub mod browser;
pub mod cases;
pub mod client;
pub mod cluster;
pub mod enrolled;
pub mod http;
pub mod installed;
mod interrupt;
pub mod load;
pub mod netns;
mod ports;
mod threads;
pub mod wait;

use lictor_test_signals as _;

pub use agent::Agent;
pub use http::{Answer, Http};
pub use interrupt::uninterrupted;
pub use lictor_test_require::{find_program, require, require_full_size, require_program, sweep};
pub use wait::until;
