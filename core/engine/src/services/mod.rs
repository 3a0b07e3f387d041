//! What one agent does for its own machine.

pub mod causes;
pub mod check_run;
pub mod dns;
pub mod event;
pub mod exec;
pub mod registrations;
