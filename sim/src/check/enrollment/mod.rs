//! Checks enrollment. The model states the effect of each log entry, so these rules concern what a leader may propose
//! and answer:
//!
//! | file | subject |
//! |---|---|
//! | `grants.rs` | the answers to machines |
//! | `operations.rs` | the answers to operators |
//! | `removals.rs` | the cluster's clock, and the deletion of machines |

mod grants;
mod operations;
mod removals;

use lictor_core::api::Reply;
use lictor_core::id::Index;
use lictor_core::store::Command;
use lictor_core::store::enrollment::Command as Change;
use lictor_model::enrollment::Tables;
use lictor_model::{State, Step};

pub(crate) use grants::Signatures;

use super::{Checker, access};
use crate::world::kernel::{OpenCall, World};

/// Returns the checkers of a cluster that uses enrollment.
pub(crate) fn checkers() -> Vec<Box<dyn Checker>> {
    let mut checkers = access::checkers();
    checkers.push(Box::new(grants::Grants::default()));
    checkers.push(Box::new(operations::Operations));
    checkers.push(Box::new(removals::Removals::default()));
    checkers
}

/// Returns the states from the log index `low` on, with their tables of enrollment.
fn states(world: &World, low: Index) -> impl DoubleEndedIterator<Item = (&State, &Tables)> {
    let model = &world.record.model;
    model.states(low, model.applied()).filter_map(|state| Some((&**state, state.enrollment.as_ref()?)))
}

/// Returns an entry's command if it concerns enrollment.
fn change_in(step: &Step) -> Option<&Change> {
    match &step.command {
        Some(Command::Enrollment(change)) => Some(change),
        _ => None,
    }
}

/// Returns the first entry that was committed during a call, and whose command and reply `fits` accepts.
fn entry_of<'a>(world: &'a World, call: &OpenCall, fits: impl Fn(&Change, &Reply) -> bool) -> Option<&'a Step> {
    let model = &world.record.model;
    let steps = model.steps(call.floor, model.applied()).iter();
    let mut recent = steps.filter(|step| world.record.committed_at(step.state.applied) >= call.invoked);
    recent
        .find(|step| change_in(step).zip(step.effect.reply.as_ref()).is_some_and(|(change, reply)| fits(change, reply)))
}
