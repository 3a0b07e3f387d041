//! The features that an agent provides on its own node: service registrations, health checks, DNS, user events and
//! remote execution.

pub mod causes;
pub mod check_run;
pub mod dns;
pub mod event;
pub mod exec;
pub mod instances;
pub mod registrations;
