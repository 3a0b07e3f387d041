//! Limits how far a service expands in listings of checks, where each check repeats the service's names and tags.

use crate::api::{Error, footprint};

/// The maximum memory of the copies that one service causes.
const COPIED_BYTES: usize = 32 << 20;

/// The copies of a service's names and tags.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Expansion {
    checks: usize,
    bytes_per_check: usize,
}

impl Expansion {
    pub(crate) fn new(checks: usize, names: [&str; 2], tags: Option<&Vec<String>>) -> Self {
        Self { checks, bytes_per_check: names.map(str::len).iter().sum::<usize>() + footprint(&tags) }
    }

    /// Fails if the copies exceed the limit and are larger than `before`. A service above the limit, as from a
    /// configuration file, can therefore still be edited.
    pub(crate) fn check(self, before: Self) -> Result<(), Error> {
        if self.bytes() <= COPIED_BYTES.max(before.bytes()) {
            return Ok(());
        }

        let Self { checks, bytes_per_check } = self;
        Err(Error::BadDefinition(format!(
            "the registration's {checks} checks each repeat {bytes_per_check} bytes of names and tags, but the limit is \
             {COPIED_BYTES} bytes in total: use fewer checks or tags"
        )))
    }

    const fn bytes(self) -> usize {
        self.checks.saturating_mul(self.bytes_per_check)
    }
}
