//! Limits on the size of requests, checked before a call is routed. `rate.rs` limits the rate of requests,
//! `memory.rs` the memory of open reads, and `writes.rs` the memory of writes.

pub(super) mod memory;
pub(super) mod rate;
pub(super) mod writes;

use super::write::{check_query, check_session, check_token};
use crate::api::snapshot::Step;
use crate::api::{Error, Request, agent, catalog, kv, snapshot, txn};
use crate::config::Limits;
use crate::peers::wire;
use crate::services::registrations::Expansion;

/// The maximum size of one chunk of a snapshot restore. Each chunk is written as a single log entry.
const PIECE_BYTES: usize = 1 << 20;

/// The maximum size of a catalog registration, in bytes. Each registration is stored as a single log entry.
const REGISTRATION_BYTES: usize = 512 << 10;

fn check_registration(request: &Request) -> Result<(), Error> {
    if wire::size(request) > REGISTRATION_BYTES {
        return Err(Error::RegistrationTooLarge { limit: REGISTRATION_BYTES });
    }
    Ok(())
}

/// Rejects a registration whose own checks would [expand](Expansion) too far, before anything copies them.
#[inline]
pub(in crate::agent) fn check_copies(request: &Request) -> Result<(), Error> {
    let expansion = match request {
        Request::Catalog(catalog::Request::Register(what) | catalog::Request::RegisterKeepingNode(what)) => {
            let service = what.service.as_ref();
            let names = [what.node.name.as_str(), service.map_or("", |service| &service.name)];
            Expansion::new(what.checks.len(), names, service.and_then(|service| service.tags.as_ref()))
        }
        Request::Agent(agent::Request::RegisterService(service) | agent::Request::ReplaceService(service)) => {
            Expansion::new(service.checks.len(), [&service.id, &service.name], service.tags.as_ref())
        }
        _ => return Ok(()),
    };
    expansion.check(Expansion::default())
}

fn check_key(limits: &Limits, request: &kv::Request) -> Result<(), Error> {
    let (key, value) = match request {
        kv::Request::Put { key, value, .. } => (key, value.len()),
        kv::Request::PutWithTtl(put) => kv::check_ttl(put.ttl).map(|()| (&put.key, put.value.len()))?,
        kv::Request::Page { page, .. } => {
            page.check()?;
            (page.after.as_ref().filter(|after| after.len() > page.prefix.len()).unwrap_or(&page.prefix), 0)
        }
        kv::Request::Get { key, .. } | kv::Request::GetWithTtl { key, .. } | kv::Request::Delete { key, .. } => {
            (key, 0)
        }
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

impl Limits {
    /// The highest supported [`value_bytes`](Self::value_bytes). The limit comes from snapshot transfers: a large value
    /// is sent as a single chunk, and all in-flight chunks must fit in half of the connection's send queue.
    pub const MAX_VALUE_BYTES: usize = 4 << 20;

    /// The highest supported [`txn_bytes`](Self::txn_bytes). A transaction is a single log entry and is never split
    /// across messages, so a large transaction can delay a heartbeat.
    pub const MAX_TXN_BYTES: usize = 8 << 20;

    /// Rejects a request that is too large or contains an invalid name.
    ///
    /// # Errors
    /// Returns the error for the first check that fails.
    pub(crate) fn check_request(&self, request: &Request) -> Result<(), Error> {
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
                catalog::Request::Register(_)
                | catalog::Request::RegisterKeepingNode(_)
                | catalog::Request::Deregister(_),
            ) => check_registration(request),
            Request::Session(session) => check_registration(request).and_then(|()| check_session(session)),
            Request::Prepared(query) => check_registration(request).and_then(|()| check_query(query)),
            Request::Acl(token) => check_token(token),
            Request::Txn(txn) => self.check_txn(txn),
            Request::History(request) => request.validate(self.key_bytes),
            Request::Enrollment(request) => Ok(request.validate()?),
            Request::Kv(request) => check_key(self, request),
            _ => Ok(()),
        }
    }

    /// Checks a transaction against the limits on its number of operations and its size.
    ///
    /// # Errors
    /// Returns an error for the exceeded limit. The message matches Consul's where Consul has the same limit.
    pub fn check_txn(&self, txn: &txn::Request) -> Result<(), Error> {
        let (count, limit) = (txn.ops.len(), self.txn_ops);
        if count > limit {
            return Err(Error::TxnTooLong { count, limit });
        }
        let mut total: usize = 0;
        for op in &txn.ops {
            let size = match op {
                txn::Op::Kv(op) => self.check_kv_op(op)?,
                txn::Op::Catalog(op) => wire::size(op),
            };
            total = total.saturating_add(size);
        }
        if total > self.txn_bytes { Err(Error::TxnTooLarge { limit: self.txn_bytes }) } else { Ok(()) }
    }

    /// Checks an operation on a key, and returns the total size of its key, value and other strings.
    fn check_kv_op(&self, op: &txn::KvOp) -> Result<usize, Error> {
        let txn::KvOp { verb, key, value, session, .. } = op;
        let (size, limit) = (value.len(), self.value_bytes);
        if size > limit {
            let key = String::from_utf8_lossy(key).into_owned();
            return Err(Error::TxnValueTooLarge { key, size, limit });
        }
        if key.len() > self.key_bytes {
            return Err(Error::KeyTooLarge { limit: self.key_bytes });
        }
        let word = if let txn::Verb::Unknown(word) = verb { word.len() } else { 0 };
        Ok(key.len() + size + session.len() + word)
    }
}
