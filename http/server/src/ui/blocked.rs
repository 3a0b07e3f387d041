//! Applies `http_config.block_endpoints` to the web UI, whose pages and forms call the agent directly.

use std::sync::Arc;

use futures_util::FutureExt as _;
use lictor_api::restrictions::{BLOCKED, Restrictions};
use lictor_core::api::{Completion, Error, Request, Response, kv};

use crate::backend::{self, Backend};

/// Wraps a backend to enforce `restrictions`. A listing of an allowed folder omits the blocked keys. Any other call
/// that can reach a blocked object is rejected.
pub(super) fn restrict(call: &Backend, restrictions: &Restrictions) -> Backend {
    let call = call.clone();
    if restrictions.is_empty() {
        return call;
    }
    let restrictions = Arc::new(restrictions.clone());
    Backend::new(move |next| match &next.call.request {
        request if !restrictions.blocks_request(request) => call.submit(next),
        Request::Kv(kv::Request::List { prefix, .. } | kv::Request::Keys { prefix, .. })
            if !restrictions.blocks_key(prefix) =>
        {
            let restrictions = Arc::clone(&restrictions);
            Box::pin(call.submit(next).map(move |completion| Completion {
                reply: completion.reply.map(|response| without_blocked_keys(&restrictions, response)),
                ..completion
            }))
        }
        _ => backend::immediate(Err(refusal())),
    })
}

/// Fails if a folder can contain blocked keys. Use this where an incomplete listing would mislead, as in an export.
pub(super) fn check_folder(restrictions: &Restrictions, prefix: &[u8]) -> Result<(), Error> {
    if restrictions.blocks_folder(prefix) { Err(refusal()) } else { Ok(()) }
}

fn without_blocked_keys(restrictions: &Restrictions, mut response: Response) -> Response {
    match &mut response {
        Response::KvEntries(read) => read.value.retain(|entry| !restrictions.blocks_key(&entry.key)),
        Response::KvKeys(read) => read.value.retain(|key| !restrictions.blocks_key(key)),
        _ => {}
    }
    response
}

fn refusal() -> Error {
    Error::Invalid(BLOCKED.to_owned())
}
