//! The faults that target a program under test. This module defines the faults, generates them from a seed, and decides
//! when to inject them.

mod active;
mod draw;
mod injector;
mod parse;
mod plan;
mod single_errors;
#[cfg(test)]
mod tests;

pub(super) use active::{Alteration, ClusterState, Command, Treatment};
pub(super) use injector::Injector;
pub(super) use parse::{Size, named};
pub(super) use plan::{
    Action, DEFAULT_DELAY, Fault, MAX_COPIES, MAX_DELAY, MAX_DURATION, MAX_SERVERS, Plan, Target, duration_text,
    name_of,
};
