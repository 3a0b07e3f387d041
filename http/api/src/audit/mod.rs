//! The logic of the audit log: which requests are recorded, what a record contains, and what happens while the file
//! cannot be written. The HTTP server and the simulator drive the same code.
//!
//! A driver creates an [`Entry`] for each request and updates the entry as the request is parsed and answered. Before
//! and after running the request, the driver makes the calls that [`Entry::poll_lookup`] returns. Finally, the driver
//! adds [`Entry::line`] to the [`Backlog`].
//!
//! The accessor in a record comes from the authorization decision, which the driver passes to
//! [`Entry::note_attribution`]. The lookups are the fallback for a request whose decision does not reach this agent.
//!
//! A record is built from an allowlist, and never contains a body, a query string or an error message. The operation
//! and the objects come from the request's description in the engine, so a new request needs no change to this module.

mod accessors;
mod backlog;
mod entry;
mod names;
mod objects;
mod redaction;
#[cfg(test)]
mod tests;

pub use accessors::Accessors;
pub use backlog::{Backlog, Health, REFUSED};
pub use entry::Entry;
