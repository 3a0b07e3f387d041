//! Decides whether a restore fits into the servers' memory, and its snapshot into the quota.

use uuid::Uuid;

use crate::api::snapshot::{Step, is_forced};
use crate::api::storage::{Quota, Sizes, default_quota};
use crate::error::CommitFailure;
use crate::protocol::Protocol;
use crate::state::store::Store;

/// The memory that a server should have during a restore apart from both stores, in addition to 1/8 of its limit.
const WORKING_MEMORY: u64 = 64 << 20;

/// The least memory that any release uses during a restore apart from both stores and the upload.
const LEAST_WORKING_MEMORY: u64 = 24 << 20;

/// Checks a step of the restore `id`, after `store` has applied the earlier steps. `setting` is the configured quota. The
/// default quota follows from `quota_memory`, and `memory_limit` is the hard limit of a quorum.
pub(super) fn admit(
    store: &Store,
    setting: Option<u64>,
    quota_memory: Option<u64>,
    memory_limit: Option<u64>,
    id: Uuid,
    step: &Step,
) -> Result<(), CommitFailure> {
    match step {
        _ if is_forced(id) => Ok(()),
        // Chunk 0 discards the earlier chunks.
        Step::Abort | Step::Piece { number: 0, .. } => Ok(()),
        Step::Piece { .. } => {
            check_quota(store, setting, quota_memory, id)?;
            memory_limit.map_or(Ok(()), |limit| check_memory(store, limit, id))
        }
        // The last step takes no further memory.
        Step::Finish { .. } | Step::Rebuild { .. } => check_quota(store, setting, quota_memory, id),
    }
}

/// Checks that the servers have room for another chunk beside their current data.
fn check_memory(store: &Store, memory_limit: u64, id: Uuid) -> Result<(), CommitFailure> {
    let Some(staged) = store.staged_sizes(id) else { return Ok(()) };
    let current = store.sizes();

    let fits = current.charged() + staged.held <= (memory_limit - memory_limit / 8).saturating_sub(WORKING_MEMORY);
    // Releases up to 0.5.0 kept the whole upload, and 0.4.0 never refused. What they could complete is still accepted.
    let room_of_releases = memory_limit - LEAST_WORKING_MEMORY.min(memory_limit / 8);
    let least_decoded = least_memory(&staged.decoded).max(staged.uploaded);
    let fitted_before = least_memory(&current) + least_decoded + staged.uploaded <= room_of_releases;
    // A small snapshot is accepted beside any data, because it may be the repair of an overfull store.
    let is_small = staged.held <= default_quota(memory_limit) / 4;

    if fits || fitted_before || is_small { Ok(()) } else { Err(CommitFailure::RestoreOverMemory { memory_limit }) }
}

/// Returns a lower bound for the memory of tables. The estimate for keys is close, but the others assume the worst case
/// for their indexes.
const fn least_memory(sizes: &Sizes) -> u64 {
    sizes.keys + (sizes.charged() - sizes.keys) / 3
}

/// Checks that the restored data would not be so far above an enforced quota that locks and registrations fail.
fn check_quota(store: &Store, setting: Option<u64>, memory_limit: Option<u64>, id: Uuid) -> Result<(), CommitFailure> {
    let Some(snapshot) = store.staged(id) else { return Ok(()) };
    // A snapshot from before the default quota suspends it, like an upgrade.
    let has_default = store.enforces_default_quota() && snapshot.protocol() >= Protocol::V12;
    let bytes = setting.or_else(|| memory_limit.filter(|_| has_default).map(default_quota));
    let Some(quota) = bytes.filter(|bytes| *bytes > 0) else { return Ok(()) };

    // A backup of a full store must be accepted.
    let fits = snapshot.sizes().charged() <= Quota { bytes: quota, is_enforced: true }.ceiling();
    if fits { Ok(()) } else { Err(CommitFailure::RestoreOverQuota { quota }) }
}
