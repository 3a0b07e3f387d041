//! Lowers the connection limits to what fits into the agent's memory, and keeps waiting connections small.

use std::sync::{Mutex, PoisonError};

use lictor_core::admission::{Addresses, ConnectionTable};
use lictor_core::api::storage::Settings;
use warp::http::{HeaderValue, Request, Uri};

/// The additional memory that an encrypted connection uses, and the amount that it reserves.
const TLS_BYTES: usize = 10 << 10;
const TLS_RESERVED_BYTES: usize = 14 << 10;

/// The divisor of the connections that fit into memory that gives those which one address must leave to the others. The
/// share is small, because most agents have all their clients on one address.
const OTHERS_DIVISOR: usize = 32;

/// The figures from which the limits follow.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Inputs {
    /// The total limit that the file descriptors allow.
    pub(crate) total: usize,
    /// The configured limit for one address.
    pub(crate) per_address: Option<usize>,
    pub(crate) memory: Settings,
    /// The number of open encrypted connections.
    encrypted: usize,
}

impl Inputs {
    /// Returns the total limit, and the limit for one address.
    fn limits(&self) -> (usize, Option<usize>) {
        let Some(bytes) = self.memory.local_bytes() else { return (self.total, self.per_address) };
        let tls_bytes = if self.memory.counts_reserved_memory { TLS_RESERVED_BYTES } else { TLS_BYTES };
        let fitting = (bytes.saturating_sub(self.encrypted * tls_bytes) / self.memory.connection_bytes()).max(1);
        let default = Addresses::new(self.total, None).limit().min(fitting - fitting / OTHERS_DIVISOR);
        (self.total.min(fitting), self.per_address.or(Some(default)))
    }
}

/// The owner of a table's limits.
pub(crate) struct TableLimits {
    table: ConnectionTable,
    inputs: Mutex<Inputs>,
}

impl TableLimits {
    /// Takes over the limits of `table`, which must have been created with `total` and `per_address`.
    pub(crate) fn new(table: ConnectionTable, total: usize, per_address: Option<usize>) -> Self {
        Self { table, inputs: Mutex::new(Inputs { total, per_address, memory: Settings::default(), encrypted: 0 }) }
    }

    /// Returns the current total limit.
    pub(crate) fn total(&self) -> usize {
        self.inputs.lock().unwrap_or_else(PoisonError::into_inner).limits().0
    }

    /// Changes the inputs, and applies the resulting limits to new connections.
    pub(crate) fn update(&self, change: impl FnOnce(&mut Inputs)) {
        let mut inputs = self.inputs.lock().unwrap_or_else(PoisonError::into_inner);
        change(&mut inputs);
        let (total, per_address) = inputs.limits();
        self.table.set_limits(total, per_address);
    }

    /// Counts an encrypted connection until the result is dropped.
    pub(crate) fn charge_encryption(&self) -> EncryptionCharge<'_> {
        self.update(|inputs| inputs.encrypted += 1);
        EncryptionCharge(self)
    }
}

/// The charge for one encrypted connection.
pub(crate) struct EncryptionCharge<'a>(&'a TableLimits);

impl Drop for EncryptionCharge<'_> {
    fn drop(&mut self) {
        self.0.update(|inputs| inputs.encrypted -= 1);
    }
}

/// Copies the head of a blocking query out of the connection's read buffer. hyper keeps reading to notice a disconnect,
/// and allocates a second buffer of 8 KiB if the first one is still in use.
#[inline]
pub(crate) fn release_read_buffer<B>(request: &mut Request<B>) {
    if !request.uri().query().is_some_and(|query| query.contains("index=")) || request.uri().authority().is_some() {
        return;
    }

    if let Some(copy) = request.uri().path_and_query().and_then(|target| Uri::try_from(target.as_str()).ok()) {
        *request.uri_mut() = copy;
    }
    for value in request.headers_mut().values_mut() {
        if let Ok(copy) = HeaderValue::from_bytes(value.as_bytes()) {
            *value = copy;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_only_lowers_the_limits() {
        let limits = |mebibytes: u64, per_address, encrypted| {
            let mut memory = Settings::default();
            memory.memory_limit = Some(mebibytes << 20);
            Inputs { total: 16_384, per_address, memory, encrypted }.limits()
        };
        assert_eq!(limits(1024, None, 0), (16_384, Some(12_288)));
        assert_eq!(limits(128, None, 0), (4840, Some(4689)));
        assert_eq!(limits(128, Some(200), 2200), (3840, Some(200)));
    }
}
