//! Helpers that build requests.

use bytes::Bytes;
use lictor_core::api::rate_limit::{Rate, RateLimits};
use lictor_core::api::txn::{self, KvOp, Verb};
use lictor_core::api::{Call, Consistency, ReadOptions, Request, Response, catalog, kv};
use lictor_core::id::Index;
use lictor_core::time::Duration;

pub(crate) fn bytes(text: &str) -> Bytes {
    Bytes::from(text.to_owned())
}

pub(crate) fn stale() -> ReadOptions {
    ReadOptions { consistency: Consistency::Stale, ..ReadOptions::default() }
}

pub(crate) fn with_token(token: &str, request: impl Into<Request>) -> Call {
    Call { token: Some(token.to_owned()), ..Call::new(request) }
}

/// Returns a put of a value with `size` bytes.
pub(crate) fn put(key: &str, size: usize) -> Request {
    kv::Request::Put { key: bytes(key), value: vec![7; size].into(), flags: 0, mode: kv::PutMode::Set }.into()
}

pub(crate) fn get(key: &str, read: ReadOptions) -> Request {
    kv::Request::Get { key: bytes(key), read }.into()
}

pub(crate) fn list(prefix: &str, read: ReadOptions) -> Request {
    kv::Request::List { prefix: bytes(prefix), read }.into()
}

/// Returns an operation of a transaction, with a value of `size` bytes.
pub(crate) fn op(verb: Verb, key: &str, size: usize) -> KvOp {
    KvOp { verb, key: bytes(key), value: vec![7; size].into(), flags: 0, index: Index(0), session: String::new() }
}

pub(crate) fn transaction(ops: impl IntoIterator<Item = KvOp>) -> Request {
    txn::Request { ops: ops.into_iter().map(Into::into).collect(), read: ReadOptions::default() }.into()
}

/// Returns the registration of an instance of the service `web`.
pub(crate) fn registration(node: &str, address: &str, id: &str) -> Box<catalog::Registration> {
    Box::new(catalog::Registration {
        node: catalog::Node { name: node.to_owned(), address: address.to_owned(), ..catalog::Node::default() },
        service: Some(catalog::Service { id: id.to_owned(), name: "web".to_owned(), ..catalog::Service::default() }),
        checks: Vec::new(),
    })
}

/// Returns a read of the instances of the service `web`. Each value of `near` has its own entry in the cache.
pub(crate) fn instances(near: Option<String>, read: ReadOptions) -> Request {
    let filter = catalog::Filter { near, ..catalog::Filter::default() };
    catalog::Request::Service { name: "web".to_owned(), tag: None, filter, read }.into()
}

/// Turns a read into a blocking query.
pub(crate) fn blocking(mut request: Request, index: Index, wait: Option<Duration>) -> Request {
    if let Some(read) = request.read_options_mut() {
        (read.index, read.wait) = (index, wait);
    }
    request
}

pub(crate) fn index_of(mut response: Response) -> Index {
    response.meta_mut().map_or(Index(0), |meta| meta.index)
}

/// Returns rate limits for a server. The limits reject every read if `is_closed` is true, and allow every read
/// otherwise.
pub(crate) fn reads_closed(is_closed: bool) -> RateLimits {
    let mut rates = RateLimits::default();
    rates.reads = is_closed.then(|| Rate::new(0.0, 0));
    rates
}
