//! Classifies commands for the quota, and predicts how much they grow the store. The leader uses this before it proposes
//! a command. Nothing here affects how a command is applied.

use super::acl::{self, AuthCommand};
use super::kv::{self, Mode};
use super::txn::Op;
use super::{Command, Store, enrollment, expiry, history, prepared};
use crate::api::acl::Change;
use crate::api::snapshot::Step;
use crate::api::txn::{CatalogOp, CatalogVerb};

/// The maximum size of a value that may use the reserve above the quota.
const SMALL_VALUE_BYTES: usize = 4 << 10;

/// The suffix of the keys that coordinate locks and semaphores.
const LOCK_SUFFIX: &[u8] = b"/.lock";

/// The limit that applies to a command if it grows the store. The strictest tier sorts last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Tier {
    /// The command is never refused.
    Exempt,
    /// The command is refused at the ceiling.
    Urgent,
    /// The command is refused at the hard limit.
    Reserve,
    /// The command is refused at the quota.
    Bulk,
}

impl Store {
    /// Returns the tier of a client's command.
    pub(crate) fn tier_of(&self, command: &Command) -> Tier {
        match command {
            Command::Stamped(stamped) => self.tier_of(&stamped.command),
            Command::Kv(write) => self.tier_of_key(write),
            Command::Expiry(command) => match &**command {
                expiry::Command::Put { put, .. } => self.tier_of_key(put),
                expiry::Command::Advance { .. } => Tier::Exempt,
            },
            Command::Txn(ops) => ops.iter().map(|op| self.tier_of_op(op)).max().unwrap_or(Tier::Exempt),
            Command::Register(_)
            | Command::RegisterKeepingNode(_)
            | Command::RegisterV1(_)
            | Command::CreateSession(_) => Tier::Reserve,
            Command::Prepared(prepared::Command::Create(_) | prepared::Command::Update(_)) => Tier::Bulk,
            Command::History(command) if matches!(**command, history::Command::Rollback { .. }) => Tier::Bulk,
            Command::Acl(command) => self.tier_of_acl(command),
            Command::Enrollment(command) => match **command {
                // An operator must be able to add a server with more memory.
                enrollment::Command::CreateToken { .. } | enrollment::Command::Enroll { .. } => Tier::Reserve,
                _ => Tier::Exempt,
            },
            // The leader checks the size of a restore's image instead.
            Command::Restore { .. }
            | Command::Prepared(prepared::Command::Delete(_))
            | Command::History(_)
            | Command::ReapTombstones { .. }
            | Command::SetAutopilot { .. }
            | Command::Deregister(_)
            | Command::UpdateCoordinates(_)
            | Command::DestroySession { .. }
            | Command::BindSessions { .. }
            | Command::EndLockDelays(_)
            | Command::Upgrade { .. } => Tier::Exempt,
        }
    }

    fn tier_of_key(&self, write: &kv::Command) -> Tier {
        let kv::Command::Put { key, value, mode, .. } = write else { return Tier::Exempt };
        let stored_bytes = self.kv.entry(key).map(|row| row.value.len());
        let is_small = value.len() <= SMALL_VALUE_BYTES;
        match mode {
            Mode::Unlock(_) if stored_bytes >= Some(value.len()) => Tier::Exempt,
            Mode::Unlock(_) if is_small => Tier::Urgent,
            Mode::Lock { .. } if is_small => Tier::Reserve,
            // A semaphore updates its key with check-and-set, and a heartbeat overwrites a key.
            _ if is_small && (stored_bytes.is_some() || key.ends_with(LOCK_SUFFIX)) => Tier::Reserve,
            _ => Tier::Bulk,
        }
    }

    fn tier_of_op(&self, op: &Op) -> Tier {
        match op {
            Op::Write(write) => self.tier_of_key(write),
            Op::Catalog(CatalogOp { verb: CatalogVerb::Set | CatalogVerb::Cas, .. }) => Tier::Reserve,
            _ => Tier::Exempt,
        }
    }

    /// Returns the tier of a change to ACL records. Updates may use the reserve, so that an operator can take a
    /// permission away from the client that has filled the store.
    fn tier_of_acl(&self, command: &acl::Command) -> Tier {
        let update_if = |exists| if exists { Tier::Reserve } else { Tier::Bulk };
        match command {
            acl::Command::Set(token) | acl::Command::Provide(token) => update_if(self.token(&token.id).is_some()),
            acl::Command::Clone { .. } => Tier::Bulk,
            acl::Command::Change { change, .. } => match &**change {
                Change::CreateToken(_) | Change::CloneToken { .. } => Tier::Bulk,
                Change::UpdateToken(_) => Tier::Reserve,
                Change::SetPolicy(policy) => update_if(!policy.id.is_nil()),
                Change::SetRole(role) => update_if(!role.id.is_nil()),
                Change::Bootstrap { .. } | Change::DeleteToken(_) | Change::DeletePolicy(_) | Change::DeleteRole(_) => {
                    Tier::Exempt
                }
            },
            acl::Command::Auth { command, .. } => match &**command {
                AuthCommand::CreateLocalToken(_) => Tier::Bulk,
                AuthCommand::Login(_) | AuthCommand::SetMethod(_) | AuthCommand::SetRule(_) => Tier::Reserve,
                AuthCommand::DeleteMethod(_)
                | AuthCommand::DeleteRule(_)
                | AuthCommand::ExpireLocalTokens
                | AuthCommand::ShareKeys(_) => Tier::Exempt,
            },
            acl::Command::Destroy { .. }
            | acl::Command::Expire { .. }
            | acl::Command::Replicate(_)
            | acl::Command::Detach => Tier::Exempt,
        }
    }

    /// Returns how many bytes `command` would add to the [charged](crate::api::storage::Sizes::charged) size as the next
    /// log entry. Applies the command to a clone, so the result is exact for every table.
    pub(crate) fn growth_of(&self, command: &Command) -> u64 {
        let before = self.sizes().charged();
        let mut trial = self.clone();
        trial.apply(self.index().next(), command.clone());
        trial.sizes().charged().saturating_sub(before)
    }
}

impl Command {
    /// Returns a cheap upper bound for the growth that this command causes in any store. `encoded_bytes` is the size of
    /// the command's log entry.
    pub(crate) fn growth_bound(&self, encoded_bytes: usize) -> u64 {
        let encoded = encoded_bytes as u64;
        match self.as_unstamped() {
            // The row, its lock, its TTL and its history each hold the key.
            Self::Kv(kv::Command::Put { key, value, .. }) => (2048 + 6 * key.len() + value.len() / 4 * 5) as u64,
            Self::Expiry(_) => 2048 + 6 * encoded,
            // These commands copy stored data.
            Self::History(_) | Self::Acl(_) => u64::MAX,
            Self::Restore { step: Step::Piece { .. } | Step::Abort, .. } => 0,
            Self::Restore { step: Step::Finish { .. } | Step::Rebuild { .. }, .. } => u64::MAX,
            // Each record is far larger than its encoding, and each check copies the name of its service.
            Self::Register(what) | Self::RegisterKeepingNode(what) if what.checks.len() > 16 => u64::MAX,
            _ => 16_384 + 256 * encoded,
        }
    }
}
