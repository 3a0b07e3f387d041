//! Checks the answers to operators:
//!
//! - The tokens of machines, unknown tokens and anonymous callers can neither change nor read the state of enrollment.
//! - A change is in the log, and a read shows a current state.
//! - A successful `force-leave -prune` has deleted the machine.

use lictor_core::api::enrollment::{Answer as Enrolled, JoinToken, Refusal, Request};
use lictor_core::api::{self, Error, Reply, agent};
use lictor_core::id::{CallId, Index};
use lictor_core::store::enrollment::Command;
use lictor_core::time::Duration;
use lictor_model::enrollment::Tables;
use lictor_model::machine::{MANAGEMENT_TOKEN, answer_in};
use ring::digest::{SHA256, digest};

use super::{entry_of, states};
use crate::check::access::{Judges, Ledger, secret_of};
use crate::check::{CheckOutcome, Checker};
use crate::require;
use crate::world::kernel::{Answer, OpenCall, World};

/// The tolerance for the drift of a leader's clock.
const CLOCK_MARGIN: Duration = Duration::from_secs(1);

/// The checker of the operators' requests.
#[derive(Debug)]
pub(super) struct Operations;

/// Returns the index of a log entry or a state that explains the reply to an authorized request.
fn explanation(world: &World, call: &OpenCall, request: &Request, reply: &Reply) -> Option<Index> {
    let ledger = world.record.shared.lock::<Ledger>();
    let earliest = ledger.clocks.earliest(Judges::Leaders, call.invoked).saturating_sub(CLOCK_MARGIN);
    let latest = ledger.clocks.latest(Judges::Leaders, call.invoked, world.now()) + CLOCK_MARGIN;
    let entry = |fits: &dyn Fn(&Command, &Reply) -> bool| entry_of(world, call, fits).map(|step| step.state.applied);
    let state = |fits: &dyn Fn(&Tables) -> bool| {
        states(world, call.floor).find(|(_, tables)| fits(tables)).map(|(state, _)| state.applied)
    };

    match (request, answer_in(reply), reply) {
        (
            Request::CreateToken(wanted) | Request::SaveToken { spec: wanted, .. },
            Some(Enrolled::TokenCreated(it)),
            _,
        ) => {
            let created: Reply = Ok(Enrolled::Tokens(vec![it.token.clone()]).into());
            entry(&|command, expected| {
                let Command::CreateToken { hash, spec, time, .. } = command else { return false };
                let has_hash = *hash == digest(&SHA256, &it.secret.0).as_ref();
                spec == wanted && has_hash && (earliest..=latest).contains(time) && *expected == created
            })
        }
        (Request::DeleteToken { id }, ..) => {
            entry(&|command, expected| *command == Command::DeleteToken(*id) && expected == reply)
        }
        (Request::Rotate(it), Some(_), _) => {
            let wanted = Command::Rotate { step: it.step.clone(), generation: it.generation };
            entry(&|command, expected| *command == wanted && expected == reply)
        }
        (Request::Rotate(_), _, Err(Error::Enrollment(Refusal::OutOfStep(generation)))) => {
            state(&|tables| tables.authorities.generation == *generation)
        }
        (Request::Rotate(it), _, Err(Error::Enrollment(Refusal::Waiting { .. }))) => {
            state(&|tables| tables.authorities.generation == it.generation)
        }
        (Request::ListTokens, Some(Enrolled::Tokens(listed)), _) => state(&|tables| {
            let stored: Vec<&JoinToken> = tables.tokens.values().map(|stored| &stored.token).collect();
            listed.iter().all(|token| stored.contains(&token) && token.expires > earliest)
                && stored.iter().all(|token| listed.contains(token) || token.expires <= latest)
        }),
        (Request::ReadState, Some(Enrolled::State(shown)), _) => state(&|tables| {
            shown.authorities == tables.authorities
                && shown.machines.iter().map(|it| &it.machine).eq(tables.machines.values())
        }),
        (Request::DeleteMachine { name }, _, Ok(_)) => state(&|tables| tables.machine(name).is_none()),
        _ => None,
    }
}

fn check_operation(world: &mut World, call: &OpenCall, request: &Request, reply: &Reply) -> CheckOutcome {
    // The other errors say nothing about the state of enrollment.
    if !matches!(reply, Ok(_) | Err(Error::Enrollment(_))) {
        return Ok(());
    }
    require!(
        secret_of(call) == MANAGEMENT_TOKEN,
        "enrollment/needs-permission",
        [],
        "a caller without a permission has received an answer about enrollment"
    );

    let index = explanation(world, call, request, reply);
    require!(
        index.is_some(),
        "enrollment/operation-matches-model",
        [],
        "no log entry or state since index {} explains the reply {reply:?}",
        call.floor
    );
    world.record.reads.learn(index.unwrap_or_default());
    Ok(())
}

impl Checker for Operations {
    fn handle_answer(&mut self, world: &mut World, _: CallId, call: &OpenCall, answer: &Answer) -> CheckOutcome {
        let Answer::Reply(reply) = answer else { return Ok(()) };
        match &call.call.request {
            api::Request::Enrollment(request) => match &**request {
                Request::Enroll(_) | Request::Renew(_) | Request::ReadLocal => Ok(()),
                request => check_operation(world, call, request, reply),
            },
            api::Request::Agent(agent::Request::ForceLeave { node, prune: true }) if reply.is_ok() => {
                require!(
                    states(world, call.floor).any(|(_, tables)| tables.machine(node).is_none()),
                    "enrollment/pruned-deleted",
                    [],
                    "the machine {node} is still recorded after its pruning"
                );
                Ok(())
            }
            _ => Ok(()),
        }
    }
}
