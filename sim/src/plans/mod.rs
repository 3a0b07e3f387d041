//! Generates plans from scenarios, reads them from files, and validates them.

pub mod coverage;
pub(crate) mod plan_file;
pub mod scenario;
mod validate;
