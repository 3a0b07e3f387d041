//! Generates the requests of operators, who manage join tokens, prune machines and rotate the CA.

use lictor_core::api::acl::{self, Change};
use lictor_core::api::agent;
use lictor_core::api::enrollment::{
    Answer as Enrolled, CreatedToken, Phase, Request, Role, Rotation, Secret, Step as RotationStep, TokenSpec,
};
use lictor_core::rng::Rng;
use lictor_core::time::Duration;
use lictor_model::machine::{answer_in, draw_authority};

use super::machines::Machines;
use crate::traffic::workload::client::Step;
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::{Answer, Ask, World};

/// Returns an operator's next request. One in ten has a token without the permission.
pub(super) fn draw(rng: &mut Rng, world: &World, tokens: &[CreatedToken], machines: &Machines) -> Step {
    let request = match rng.below(20) {
        0..6 => Request::CreateToken(draw_spec(rng)),
        6 => Request::SaveToken { spec: draw_spec(rng), secret: Secret(rng.bytes()) },
        7..9 => Request::ListTokens,
        9..11 if !tokens.is_empty() => Request::DeleteToken { id: rng.pick(tokens).token.id },
        11 => Request::DeleteMachine { name: machines.pick_detached(rng) },
        12 => return Step::new(agent::Request::ForceLeave { node: machines.pick_detached(rng), prune: true }),
        13 => return revoke_agent_token(rng, world, machines),
        _ => Request::ReadState,
    };
    if !rng.one_in(10) {
        return Step::new(request);
    }

    let held = machines.pick(rng).credentials.as_ref();
    let weak = [None, held.map(|held| held.agent_token.clone()), held.map(|held| held.dns_token.clone())];
    let request = if rng.one_in(4) { draw_rotation(rng, Phase::Stable, 1) } else { request };
    Ask::new(request).with_token(rng.pick(&weak).clone()).into()
}

/// Returns the next step of a rotation if the operator has just read the state.
pub(super) fn follow_up(rng: &mut Rng, answer: &Answer) -> Option<Step> {
    let Answer::Reply(reply) = answer else { return None };
    let Enrolled::State(state) = answer_in(reply)? else { return None };
    let phase = state.authorities.phase();
    // Join tokens and detached machines need some time between two rotations.
    let goes_on = phase != Phase::Stable || rng.one_in(6);
    goes_on.then(|| Step::new(draw_rotation(rng, phase, state.authorities.generation)))
}

fn draw_spec(rng: &mut Rng) -> TokenSpec {
    TokenSpec {
        role: *rng.pick(&[Role::Client, Role::Client, Role::Server]),
        uses: *rng.pick(&[1, 1, 2, 3]),
        ttl: Duration::from_secs(*rng.pick(&[1, 3, 3_600, 3_600])),
        exec: rng.one_in(3),
    }
}

fn draw_rotation(rng: &mut Rng, phase: Phase, generation: u64) -> Request {
    let phase = if rng.one_in(8) { *rng.pick(&[Phase::Stable, Phase::Trusting, Phase::Issuing]) } else { phase };
    let step = match phase {
        Phase::Stable => RotationStep::Begin(draw_authority(rng)),
        Phase::Trusting => RotationStep::Issue,
        Phase::Issuing => RotationStep::Retire,
    };
    Request::Rotate(Rotation { step, generation, force: rng.one_in(2) })
}

/// Returns the deletion of a machine's agent token, which the next renewal creates again.
fn revoke_agent_token(rng: &mut Rng, world: &World, machines: &Machines) -> Step {
    let name = &machines.pick(rng).name;
    let tables = world.record.model.latest().enrollment.as_ref();
    let accessor = tables.and_then(|tables| tables.machine(name)).map_or_else(|| rng.uuid(), |it| it.accessor);
    Step::new(acl::Request::Change(Box::new(Change::DeleteToken(accessor))))
}
