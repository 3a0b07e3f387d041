//! Models the deadlines of expiring keys, based on the committed log. `check/expiry.rs` checks that the keys are
//! deleted at the right time.

use std::collections::BTreeMap;

use bytes::Bytes;
use lictor_core::store::expiry::{Command, Stamp};
use lictor_core::store::kv;
use lictor_core::time::Duration;

use super::{CheckOutcome, Draft, Model};

/// The expiry clock, and each key's deadline on that clock.
#[derive(Debug, Default)]
pub(super) struct Expiries {
    clock: Duration,
    pub(super) deadlines: BTreeMap<Bytes, Duration>,
}

impl Expiries {
    fn advance(&mut self, stamp: Option<Stamp>) {
        self.clock = self.clock.max(stamp.map(|stamp| stamp.clock).unwrap_or_default());
    }
}

impl Model {
    /// Applies a put with a TTL, or the deletion of expired keys.
    pub(super) fn apply_expiry(&mut self, command: Command) -> CheckOutcome {
        match command {
            Command::Put { put, lifetime, stamp } => {
                self.expiries.advance(stamp);
                if self.write(&put)?
                    && let kv::Command::Put { key, .. } = put
                {
                    self.expiries.deadlines.insert(key, self.expiries.clock + lifetime.ttl);
                }
            }
            Command::Advance { stamp, limit } => {
                self.expiries.advance(Some(stamp));
                let all = self.expiries.deadlines.iter().map(|(key, deadline)| (*deadline, key.clone()));
                let mut due: Vec<_> = all.filter(|(deadline, _)| *deadline <= self.expiries.clock).collect();
                due.sort();
                for (_, key) in due.into_iter().take(limit as usize) {
                    self.expiries.deadlines.remove(&key);
                    self.write(&kv::Command::Delete { key, cas: None })?;
                }
            }
            other => unreachable!("the model does not know the command `{other}`"),
        }
        Ok(())
    }

    /// Applies a single write. Returns false if its condition does not hold.
    fn write(&mut self, command: &kv::Command) -> Result<bool, String> {
        let mut draft = Draft::of(self);
        let is_done = draft.write(command);
        let changed = draft.changed();
        self.enter(changed).map(|()| is_done)
    }
}
