//! `?cached`: answers that the agent keeps up to date by blocking queries of its own. Any number of clients cost the servers one, and get
//! the last answer while no server can be reached.
//!
//! Long answers are not kept, nor are those of more than [`ENTRIES`] questions: they are asked for each time.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};

use lictor_core::api::{Call, Consistency, ReadOptions, Reply, Request, catalog, health, prepared};
use lictor_core::id::Index;
use lictor_core::wire;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use warp::http::HeaderMap;
use warp::http::header::CACHE_CONTROL;

use crate::api_call::Backend;
use crate::reply::{Refusal, is_transient};

/// Most questions whose answers are kept, and most bytes of a question with its answer.
const ENTRIES: usize = 512;
const ENTRY_BYTES: usize = 128 << 10;

/// Longest time for which the agent's own query blocks, and so for which a token that was revoked still reads.
const REFRESH: Duration = Duration::from_secs(30);

/// Time after which a query that failed is repeated.
const RETRY: Duration = Duration::from_secs(1);

/// Time after which an answer is dropped that nobody has asked for.
const IDLE: Duration = Duration::from_secs(600);

/// Entries by their calls, tokens included.
type Entries = Mutex<HashMap<Vec<u8>, (Instant, watch::Receiver<Kept>)>>;

/// An answer.
#[derive(Clone, Debug)]
struct Kept {
    reply: Arc<Reply>,
    index: Index,
    /// Since when the servers have not confirmed it.
    in_doubt: Option<Instant>,
}

impl Kept {
    fn of(mut reply: Reply, key: &[u8]) -> Option<Self> {
        let response = reply.as_mut().ok().filter(|response| key.len() + wire::size(&**response) <= ENTRY_BYTES)?;
        Some(Self { index: response.meta_mut()?.index, reply: Arc::new(reply), in_doubt: None })
    }
}

/// The kept answers.
#[derive(Debug, Default)]
pub(crate) struct Cache(Arc<Entries>);

/// Returns whether Consul answers a request with `X-Cache`.
pub(crate) fn applies_to(request: &Request) -> bool {
    is_kept(request)
        || matches!(
            request,
            Request::Catalog(catalog::Request::Datacenters) | Request::Prepared(prepared::Request::Execute { .. })
        )
}

fn is_kept(request: &Request) -> bool {
    matches!(
        request,
        Request::Health(health::Request::Service { .. })
            | Request::Catalog(catalog::Request::Service { .. } | catalog::Request::Services { .. })
    )
}

/// Returns how old an answer may be. It ages only while the servers fail, so `stale-if-error` extends `max-age`.
pub(crate) fn max_age(headers: &HeaderMap) -> Result<Duration, Refusal> {
    let (mut max_age, mut if_error) = (Duration::MAX, Duration::ZERO);
    let text = headers.get(CACHE_CONTROL).and_then(|text| text.to_str().ok()).unwrap_or_default().to_ascii_lowercase();
    for directive in text.split(',').map(str::trim) {
        let (name, value) = directive.split_once('=').unwrap_or((directive, ""));
        let seconds = || {
            value.parse().map(Duration::from_secs).map_err(|_| Refusal::bad_request("Invalid Cache-Control header."))
        };
        match name {
            "must-revalidate" | "no-cache" => return Ok(Duration::ZERO),
            "max-age" => max_age = seconds()?,
            "stale-if-error" => if_error = seconds()?,
            _ => {}
        }
    }
    Ok(if max_age.is_zero() { max_age } else { max_age.max(if_error) })
}

impl Cache {
    /// Returns the kept answer to a call and its age, after the wait that the call asks for. If there is none, there is one the next time.
    pub(crate) async fn get(&self, backend: &Backend, call: &Call, wait: Duration) -> Option<(Arc<Reply>, Duration)> {
        let mut call = is_kept(&call.request).then(|| call.clone())?;
        let asked = std::mem::take(call.request.read_options_mut()?).index;
        let key = wire::encode(&call).to_vec();
        let found = self.0.lock().unwrap_or_else(PoisonError::into_inner).get_mut(&key).map(|(used, kept)| {
            *used = Instant::now();
            kept.clone()
        });
        let Some(mut kept) = found else {
            self.fill(backend, call, key).await;
            return None;
        };
        // An entry ends if its token is refused, or if it has grown too long.
        drop(timeout(wait, kept.wait_for(|kept| kept.index > asked)).await);
        kept.has_changed().ok()?;
        let Kept { reply, in_doubt, .. } = kept.borrow().clone();
        Some((reply, in_doubt.map(|since| since.elapsed()).unwrap_or_default()))
    }

    async fn fill(&self, backend: &Backend, mut call: Call, key: Vec<u8>) {
        call.request.read_options_mut().into_iter().for_each(|read| read.consistency = Consistency::Stale);
        let Some(kept) = Kept::of(backend(call.clone()).await, &key) else { return };
        let mut entries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if entries.len() < ENTRIES && !entries.contains_key(&key) {
            let (sender, receiver) = watch::channel(kept);
            entries.insert(key.clone(), (Instant::now(), receiver));
            tokio::spawn(refresh(Arc::downgrade(&self.0), Arc::clone(backend), call, key, sender));
        }
    }
}

/// Keeps one entry up to date, and removes it in the end.
async fn refresh(entries: Weak<Entries>, backend: Backend, mut call: Call, key: Vec<u8>, kept: watch::Sender<Kept>) {
    loop {
        // After a failure it is to be known at once that the servers are back.
        let Kept { index, in_doubt, .. } = *kept.borrow();
        let index = if in_doubt.is_some() { Index(0) } else { index };
        call.request
            .read_options_mut()
            .into_iter()
            .for_each(|read| *read = ReadOptions { index, wait: Some(REFRESH), ..*read });
        let reply = backend(call.clone()).await;
        let goes_on = if reply.as_ref().is_err_and(is_transient) {
            kept.send_modify(|kept| kept.in_doubt = in_doubt.or(Some(Instant::now())));
            sleep(RETRY).await;
            true
        } else {
            Kept::of(reply, &key).map(|newer| kept.send_replace(newer)).is_some()
        };
        let Some(entries) = entries.upgrade() else { return };
        let mut entries = entries.lock().unwrap_or_else(PoisonError::into_inner);
        if !goes_on || kept.receiver_count() == 1 && entries.get(&key).is_none_or(|(used, _)| used.elapsed() > IDLE) {
            entries.remove(&key);
            return;
        }
    }
}
