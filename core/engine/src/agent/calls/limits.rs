//! Limits on the size of requests, checked before a call is routed.

use super::write::{check_query, check_session, check_token};
use crate::api::snapshot::Step;
use crate::api::{Error, Request, catalog, kv, snapshot};
use crate::config::Limits;
use crate::peers::wire;

/// The largest step of a restoration, which is one entry of the log.
const PIECE_BYTES: usize = 1 << 20;

/// The largest registration, which is one entry of the log.
const REGISTRATION_BYTES: usize = 512 << 10;

/// Refuses a request that is too large, or names something in a way that nothing can be named.
///
/// # Errors
/// With what is wrong.
pub(crate) fn check(limits: &Limits, request: &Request) -> Result<(), Error> {
    match request {
        Request::Snapshot(snapshot::Request::Restore { step: Step::Piece { bytes, .. }, .. })
            if bytes.len() > PIECE_BYTES =>
        {
            let text = format!(
                "a chunk of {} bytes exceeds the limit of {PIECE_BYTES} bytes; send smaller chunks",
                bytes.len()
            );
            Err(Error::MalformedImage(text))
        }
        Request::Catalog(
            catalog::Request::Register(_) | catalog::Request::RegisterKeepingNode(_) | catalog::Request::Deregister(_),
        ) => check_registration(request),
        Request::Session(session) => check_registration(request).and_then(|()| check_session(session)),
        Request::Prepared(query) => check_registration(request).and_then(|()| check_query(query)),
        Request::Acl(token) => check_token(token),
        Request::Txn(txn) => limits.check_txn(txn),
        Request::Kv(request) => check_key(limits, request),
        _ => Ok(()),
    }
}

fn check_registration(request: &Request) -> Result<(), Error> {
    if wire::size(request) > REGISTRATION_BYTES {
        return Err(Error::RegistrationTooLarge { limit: REGISTRATION_BYTES });
    }
    Ok(())
}

fn check_key(limits: &Limits, request: &kv::Request) -> Result<(), Error> {
    let (key, value) = match request {
        kv::Request::Put { key, value, .. } => (key, value.len()),
        kv::Request::Get { key, .. } | kv::Request::Delete { key, .. } => (key, 0),
        kv::Request::List { prefix, .. } | kv::Request::Keys { prefix, .. } | kv::Request::DeleteTree { prefix } => {
            (prefix, 0)
        }
    };
    if value > limits.value_bytes {
        return Err(Error::ValueTooLarge { limit: limits.value_bytes });
    }
    if key.len() > limits.key_bytes {
        return Err(Error::KeyTooLarge { limit: limits.key_bytes });
    }
    Ok(())
}
