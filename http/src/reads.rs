//! What the parameters of a read may ask for beyond one call: `?cached`, `?max_stale`, and that only news wakes it which pass its filter.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::time::{Duration, Instant};

use lictor_core::api::{Consistency, ReadOptions, Request, cached};
use lictor_core::config::Limits;
use lictor_core::id::Index;
use lictor_core::{duration, wire};
use warp::http::{HeaderMap, HeaderValue};

use crate::cache;
use crate::client::Client;
use crate::handler::Handler;
use crate::lists::Question;
use crate::params::Params;
use crate::reply::{HttpResponse, LAST_CONTACT, Refusal};

/// Returns whether a question needs [`answer`]. Most reads of keys are spared its cost.
pub(crate) fn applies_to(question: &Question, params: &Params<'_>) -> bool {
    matches!(question.call.request, Request::Catalog(_) | Request::Health(_) | Request::Prepared(_))
        || params.has("max_stale")
}

/// Answers a question.
pub(crate) async fn answer(
    handler: &Handler,
    mut question: Question,
    params: &Params<'_>,
    headers: &HeaderMap,
    client: &Arc<Client>,
) -> Result<HttpResponse, Refusal> {
    let is_cached = params.has("cached") && cached::applies_to(&question.call.request);
    if params.has("cached") && params.has("consistent") {
        return Err(Refusal::bad_request("Cannot specify ?cached with ?consistent, conflicting semantics."));
    }
    let max_stale =
        max_stale(params)?.filter(|_| question.call.request.read_options().is_some() && !params.has("consistent"));
    if max_stale.is_some() {
        change(&mut question, |read| read.consistency = Consistency::Stale);
    }
    question.cached = is_cached.then(|| cache::freshness(headers)).transpose()?;
    let deadline = Instant::now() + longest_wait(&question);
    if question.waits() && question.filter.is_some() {
        wait_for_chosen(handler, &mut question, deadline).await;
    }
    if is_cached {
        let (mut response, age) = handler.lists.answer_cached(question, client).await;
        cache::set_headers(response.headers_mut(), age);
        return Ok(response);
    }
    let again = max_stale.map(|bound| (bound, question.clone()));
    let mut response = ask(handler, question, client).await;
    if let Some((bound, mut question)) = again
        && last_contact(&response) > bound
    {
        change(&mut question, |read| *read = ReadOptions::default());
        response = ask(handler, question, client).await;
    }
    Ok(response)
}

/// Makes the call, and tells with which consistency.
async fn ask(handler: &Handler, question: Question, client: &Arc<Client>) -> HttpResponse {
    let consistency = question.call.request.read_options().map(|read| match read.consistency {
        Consistency::Default => "leader",
        Consistency::Consistent => "consistent",
        Consistency::Stale => "stale",
    });
    let mut response = handler.lists.answer(question, client).await;
    if let Some(name) = consistency {
        response.headers_mut().insert("x-consul-effective-consistency", HeaderValue::from_static(name));
    }
    response
}

/// Waits until what the question's filter chooses has changed, or anything goes wrong. The question then needs no more waiting.
///
/// If the list has changed before, nobody knows what the client has seen of it: then that is news.
async fn wait_for_chosen(handler: &Handler, question: &mut Question, deadline: Instant) {
    let asked = question.call.request.read_options().map(|read| read.index).unwrap_or_default();
    question.stop_waiting();
    let Some((_, seen)) = look(handler, question).await.filter(|(index, _)| *index <= asked) else { return };
    let mut index = asked;
    while let Some(wait) = deadline.checked_duration_since(Instant::now()).filter(|wait| !wait.is_zero()) {
        change(question, |read| (read.index, read.wait) = (index, Some(wait)));
        match look(handler, question).await {
            Some((newer, chosen)) if chosen == seen && newer > index => index = newer,
            _ => break,
        }
    }
    question.stop_waiting();
}

/// Makes the call. Returns its index, and a hash of what the filter chooses.
async fn look(handler: &Handler, question: &Question) -> Option<(Index, u64)> {
    let mut response = question.ask(&handler.call).await.0.ok()?;
    let (filter, datacenter) = (question.filter.clone()?, question.datacenter.clone());
    let hashed = handler.memory.convert(move || {
        let index = std::mem::take(response.meta_mut()?).index;
        filter.apply(&mut response, &datacenter);
        let mut hasher = DefaultHasher::new();
        wire::encode(&response).hash(&mut hasher);
        Some((index, hasher.finish()))
    });
    hashed.await.ok()?
}

fn change(question: &mut Question, change: impl FnOnce(&mut ReadOptions)) {
    question.call.request.read_options_mut().map(change);
}

fn longest_wait(question: &Question) -> Duration {
    let (limits, wait) = (Limits::default(), question.call.request.read_options().and_then(|read| read.wait));
    wait.filter(|wait| !wait.is_zero()).unwrap_or(limits.max_wait).min(limits.max_wait)
}

/// Reads for how long the server that answers may have been without a leader; `None` if the parameter asks for nothing.
fn max_stale(params: &Params<'_>) -> Result<Option<Duration>, Refusal> {
    let Some(text) = params.text("max_stale") else { return Ok(None) };
    let nanos = duration::parse_nanos(&text)
        .ok_or_else(|| Refusal::bad_request(format!("Invalid max_stale value {text:?}")))?;
    Ok((nanos > 0).then(|| Duration::from_nanos(nanos.unsigned_abs())))
}

fn last_contact(response: &HttpResponse) -> Duration {
    let millis = response.headers().get(LAST_CONTACT).and_then(|millis| millis.to_str().ok()?.parse().ok());
    Duration::from_millis(millis.unwrap_or_default())
}
