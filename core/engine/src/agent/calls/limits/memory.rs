//! Limits the memory of the reads that are open on a server.
//!
//! A read can wait for minutes, and all client agents forward their reads to the same few servers. The limits of one
//! agent's HTTP server therefore do not protect a server. Writes have the limit on uncommitted bytes instead.

use std::collections::BTreeMap;

use uuid::Uuid;

use crate::api::Error;
use crate::error::Busy;

/// The size up to which a read is not charged. The limit on blocked queries bounds the memory of such reads.
pub(in crate::agent) const SMALL_READ_BYTES: usize = 2 << 10;

/// The budgets of callers with and without a valid token.
const TOKEN_BYTES: usize = 192 << 20;
const ANONYMOUS_BYTES: usize = 64 << 20;

/// The part of [`TOKEN_BYTES`] that one token may use. Anyone who can reach an agent can use its default token.
const ONE_TOKEN_BYTES: usize = 128 << 20;

/// The memory that is charged for one read.
#[derive(Clone, Copy, Debug)]
pub(in crate::agent) struct Charge {
    pub(in crate::agent) bytes: usize,
    pub(in crate::agent) is_anonymous: bool,
    /// The accessor of the caller's valid token.
    pub(in crate::agent) accessor: Option<Uuid>,
}

/// The memory of all large open reads.
#[derive(Debug, Default, PartialEq, Eq)]
pub(in crate::agent) struct ReadMemory {
    with_token: Usage,
    anonymous: Usage,
    by_accessor: BTreeMap<Uuid, usize>,
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Usage {
    reads: u64,
    bytes: usize,
}

impl ReadMemory {
    /// Charges a read to its caller's budget. Fails if the budget has no space, with the number of reads that fill it.
    pub(in crate::agent) fn take(&mut self, charge: Charge) -> Result<(), Error> {
        let limit = if charge.is_anonymous { ANONYMOUS_BYTES } else { TOKEN_BYTES };
        let own = charge.accessor.and_then(|accessor| self.by_accessor.get(&accessor)).copied().unwrap_or_default();
        let usage = self.usage(charge);
        if usage.reads > 0 && (usage.bytes + charge.bytes > limit || own + charge.bytes > ONE_TOKEN_BYTES) {
            return Err(Error::Busy { what: Busy::BlockedQueries, limit: usage.reads });
        }
        self.add(charge);
        Ok(())
    }

    pub(in crate::agent) fn release(&mut self, charge: Charge) {
        let usage = self.usage(charge);
        usage.reads -= 1;
        usage.bytes -= charge.bytes;
        if let Some(accessor) = charge.accessor
            && let Some(own) = self.by_accessor.remove(&accessor)
            && own > charge.bytes
        {
            self.by_accessor.insert(accessor, own - charge.bytes);
        }
    }

    /// Panics unless exactly these charges have been taken and not released.
    pub(in crate::agent) fn assert_holds(&self, charges: impl Iterator<Item = Charge>) {
        let mut expected = Self::default();
        charges.for_each(|charge| expected.add(charge));
        assert_eq!(*self, expected, "the charged memory differs from that of the open reads");
    }

    fn add(&mut self, charge: Charge) {
        let usage = self.usage(charge);
        usage.reads += 1;
        usage.bytes += charge.bytes;
        if let Some(accessor) = charge.accessor {
            *self.by_accessor.entry(accessor).or_default() += charge.bytes;
        }
    }

    const fn usage(&mut self, charge: Charge) -> &mut Usage {
        if charge.is_anonymous { &mut self.anonymous } else { &mut self.with_token }
    }
}
