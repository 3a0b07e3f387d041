//! Generates enrollments and renewals that are wrong in one respect. They go to any agent, and may carry the management
//! token, which must not help them.

use lictor_core::api::enrollment::{CreatedToken, Enrollment, Renewal, Request, Role};
use lictor_core::rng::Rng;
use lictor_model::machine::{Key, Machine};

use super::machines::Machines;
use crate::check::enrollment::Signatures;
use crate::traffic::workload::client::Step;
use crate::world::kernel::{Ask, World};

/// Returns a request that borrows the name or the key of a machine.
pub(super) fn draw(rng: &mut Rng, world: &World, tokens: &[CreatedToken], machines: &Machines) -> Option<Step> {
    let machine = machines.pick(rng);
    let stranger = Machine::new(&machine.name, machine.role, rng);
    let request = if rng.one_in(3) {
        let other = machines.pick(rng);
        Request::Renew(draw_renewal(rng, world, machine, if other.name == machine.name { &stranger } else { other }))
    } else {
        let token = tokens.get(rng.below(tokens.len().max(1) as u64) as usize)?;
        Request::Enroll(draw_enrollment(rng, world, token, machine, &stranger))
    };
    let ask = Ask::new(request);
    Some(Step::from(if rng.one_in(2) { ask.with_token(None) } else { ask }).direct())
}

const fn opposite(role: Role) -> Role {
    match role {
        Role::Client => Role::Server,
        Role::Server => Role::Client,
    }
}

fn sign_renewal(world: &World, request: &mut Renewal, key: &Key) {
    request.proof.signature = key.sign(&request.signed_bytes());
    world.record.shared.lock::<Signatures>().add(&Request::Renew(request.clone()), key);
}

fn sign_enrollment(world: &World, request: &mut Enrollment, key: &Key) {
    request.proof.signature = key.sign(&request.signed_bytes());
    world.record.shared.lock::<Signatures>().add(&Request::Enroll(request.clone()), key);
}

fn draw_renewal(rng: &mut Rng, world: &World, machine: &Machine, other: &Machine) -> Renewal {
    let mut request = machine.renewal(rng);
    // The last three cases change a field that the signature must cover.
    match rng.below(6) {
        0 | 1 => sign_renewal(world, &mut request, &other.key),
        2 => {
            request.role = opposite(request.role);
            sign_renewal(world, &mut request, &machine.key);
        }
        3 => request.proof.binding = rng.bytes(),
        4 => request.report.issuer.0 = rng.bytes(),
        _ => request.role = opposite(request.role),
    }
    request
}

fn draw_enrollment(
    rng: &mut Rng,
    world: &World,
    token: &CreatedToken,
    machine: &Machine,
    stranger: &Machine,
) -> Enrollment {
    let mut request = Enrollment { role: token.token.role, ..stranger.enrollment(token, rng) };
    if rng.one_in(3) {
        request.name = request.name.to_uppercase();
    }

    match rng.below(6) {
        0 => request.secret.0 = rng.bytes(),
        1 => request.role = opposite(request.role),
        2 => request.public_key = machine.key.public().to_vec(),
        // Only the name is wrong, unless its machine is absent.
        _ => {}
    }
    sign_enrollment(world, &mut request, &stranger.key);

    match rng.below(12) {
        0 => request.proof.binding = rng.bytes(),
        1 => request.name.push('x'),
        _ => {}
    }
    request
}
