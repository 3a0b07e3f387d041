//! The decisions of the audit log: which requests are recorded, what a record contains, and what happens while the file cannot
//! be written. The HTTP server and the simulator drive the same code.
//!
//! A driver creates an [`Entry`] for each request and tells it what the request turned out to be. Before it runs the request,
//! and again afterwards, it makes the calls of [`Entry::poll_lookup`]. It then adds [`Entry::line`] to the [`Backlog`].
//!
//! A record is built from an allowlist. It never contains a body, a query string or the text of an error, so a new kind of
//! request is recorded without a change here and cannot leak a value.

mod accessors;
mod backlog;
mod entry;
mod names;
mod objects;

pub use accessors::Accessors;
pub use backlog::{Backlog, Health, REFUSED};
pub use entry::{Entry, is_write};
