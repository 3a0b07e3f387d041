//! Faults that are aimed at a program: what they are, which ones a seed draws, and when they strike.

mod active;
mod draw;
mod injector;
mod parse;
mod plan;

pub(super) use active::{Alteration, ClusterState, Command, Treatment};
pub(super) use injector::Injector;
pub(super) use parse::Size;
pub(super) use plan::{Action, Fault, MAX_COPIES, MAX_DURATION, MAX_SERVERS, Plan, Target, name_of};
