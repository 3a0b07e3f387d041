//! Obtains an enrolled agent's credentials, and keeps them current. [`lictor_core::renewal`] makes the decisions.
//!
//! [`enroll`] trades a join token for an identity, before the agent starts. A [`Renewer`] runs beside the agent.

mod enroll;
mod round;
mod storage;
mod task;

pub use enroll::{Applicant, EnrollError, Refusal, enroll, has_log, refusal};
pub use task::{JoinTokenSource, Renewer};
