//! The first step of a CA rotation. This server creates the CA and keeps its key, and the engine receives only the
//! certificate.

use lictor_api::response::Target;
use lictor_core::api::enrollment::{Answer, Authority, Phase, Refusal, Request, Role, Rotation, State, Step};
use lictor_core::api::{Error, Reply, Response};
use warp::http::StatusCode;

use crate::audit;
use crate::exchange::Exchange;
use crate::response::{self, HttpResponse};

/// Creates a CA and proposes it as the next authority. The caller's permission has already been checked.
pub(super) async fn begin(exchange: Exchange<'_>, generation: u64) -> Result<HttpResponse, HttpResponse> {
    let context = exchange.context;
    let reading = exchange.call(Request::ReadState);
    let is_remote = reading.datacenter.as_ref().is_some_and(|name| !name.eq_ignore_ascii_case(&context.datacenter));

    // A server stores a limited number of keys, so it creates none for a step that is certain to be refused.
    let state = match answer(context.call.call(reading).await) {
        Ok(Answer::State(state)) => state,
        other => return Err(response::unexpected(other.map(Response::from))),
    };
    if state.authorities.generation != generation || state.authorities.phase() == Phase::Issuing {
        return Err(response::failed(&Refusal::OutOfStep(state.authorities.generation).into()));
    }

    let creation = if is_remote { None } else { context.hooks.create_authority() };
    let certificate = creation.ok_or_else(|| needs_server(&state))?.await.map_err(|why| {
        response::plain(StatusCode::INTERNAL_SERVER_ERROR, format!("cannot create the new CA: {why}"))
    })?;

    let step = Step::Begin(Authority { certificate });
    let proposal = exchange.call(Request::Rotate(Rotation { step, generation, force: false }));
    let reply = context.call.call(proposal).await;
    audit::note(|entry| entry.note_reply(&reply));
    let rotated = answer(reply).map_err(|error| response::failed(&error))?;
    Ok(response::of(lictor_api::enrollment_response(&rotated, Target::default())))
}

fn answer(reply: Reply) -> Result<Answer, Error> {
    match reply? {
        Response::Enrollment(answer) => Ok(*answer),
        _ => Err(Error::NoAnswer),
    }
}

/// Returns the response of an agent that must not hold the datacenter's CA key.
fn needs_server(state: &State) -> HttpResponse {
    let machines = state.machines.iter().map(|state| &state.machine);
    let servers: Vec<&str> = machines.filter(|it| it.role == Role::Server).map(|it| it.name.as_str()).collect();
    let text = format!(
        "only a server of the datacenter can begin a CA rotation, because it stores the new key: run \
         `lictor tls rotate-ca` on one of {}",
        servers.join(", ")
    );
    response::plain(StatusCode::BAD_REQUEST, text)
}
