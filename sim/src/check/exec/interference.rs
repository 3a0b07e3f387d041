//! Decides whether something outside a job explains why the job ended early or lost output.
//!
//! A job lives in the store: its session holds one key for each acknowledgement, chunk of output and exit code. A
//! restore, a rollback or a deletion can take these keys away.

use lictor_core::acl::Access;
use lictor_core::api::Error;
use lictor_core::exec::Loss;
use lictor_core::exec::layout::{DEFAULT_PREFIX, JobPath};
use lictor_core::id::{Index, SessionId};
use lictor_core::time::{Duration, Instant};

use super::reachability::is_served;
use crate::check::CheckOutcome;
use crate::check::model::Model;
use crate::check::window::Window;
use crate::require;
use crate::world::kernel::World;
use crate::world::tally::exempts;

/// The time for which an agent retries the writes of a job.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns whether a restore, a rollback or another client has changed a key of the job while its session was alive.
pub(crate) fn is_rewritten(model: &Model, session: SessionId) -> bool {
    let id = session.to_string();
    let is_own = |key: &[u8]| key.split(|byte| *byte == b'/').any(|part| part == id.as_bytes());
    model.all_keys().filter(|key| is_own(key)).flat_map(|key| model.versions(key)).any(|version| {
        let is_held = version.row.as_ref().is_some_and(|row| row.holder == Some(session));
        model.at(version.index).session(session).is_some() && (!is_held || version.is_reverted)
    })
}

/// Returns whether the keys of a job were [rewritten](is_rewritten). In a remote datacenter, only a removal is visible.
pub(crate) fn is_rewritten_in(world: &World, datacenter: &str, path: &JobPath) -> bool {
    let window = Window { world, datacenter, since: Instant::ZERO, is_stale: true };
    if window.is_local() {
        return is_rewritten(&world.record.model, path.session());
    }

    let root = path.root();
    let mut newest_first = window.states();
    newest_first.retain(|state| state.session(path.session()).is_some());
    newest_first.windows(2).any(|pair| pair[1].under(root.as_bytes()).any(|old| !pair[0].keys.contains_key(&old.key)))
}

/// Returns whether the job has lost its session or one of its keys.
pub(crate) fn is_cut_short(model: &Model, session: SessionId) -> bool {
    let was_restored = |index: &Index| model.at(*index).session(session).is_some();
    !model.sessions.is_alive(session) || model.restores().iter().any(was_restored) || is_rewritten(model, session)
}

/// Returns whether the agent on `host` may abandon the job for this reason.
pub(crate) fn is_valid_reason(world: &World, host: usize, session: SessionId, why: &Loss) -> bool {
    match why {
        Loss::SessionEnded => is_cut_short(&world.record.model, session),
        Loss::ServersUnreachable(_) => is_disturbed(world, host, world.now() - RETRY_TIMEOUT),
        Loss::Denied(error) => {
            matches!(error, Error::UnknownToken | Error::PermissionDenied) && may_be_denied(world, host)
        }
        Loss::Leaving => world.hosts[host].is_stopping(),
    }
}

/// Returns whether the agent on `host` can have retried its latest write for the whole timeout. An agent writes one key
/// at a time, so all of its keys but the newest were confirmed before that write.
pub(crate) fn has_retried(world: &World, host: usize, path: &JobPath) -> bool {
    let model = &world.record.model;
    let own = format!("{}{}/", path.root(), world.hosts[host].config.name);
    let first_failure = world.now() - RETRY_TIMEOUT * 9 / 10;
    let keys = model.all_keys().filter(|key| key.starts_with(own.as_bytes()));
    let created = keys.filter_map(|key| model.versions(key).first());
    created.filter(|version| world.record.committed_at(version.index) > first_failure).count() <= 1
}

/// Returns whether a fault may have delayed or failed a request of the agent on `host` since `since`.
pub(crate) fn is_disturbed(world: &World, host: usize, since: Instant) -> bool {
    !is_undisturbed(world, since) && !is_served(world, host, since)
}

/// Returns whether the cluster has had neither a fault nor a restore since `since`.
fn is_undisturbed(world: &World, since: Instant) -> bool {
    world.is_calm_since(since) && !world.may_miss_primary_since(since) && world.record.restored_at() < Some(since)
}

/// Returns whether the agent on `host` may recently have lacked the permission for the keys of a job.
pub(crate) fn may_be_denied(world: &World, host: usize) -> bool {
    let config = &world.hosts[host].config;
    let secret = config.acl.agent_token.as_deref().unwrap_or_default();
    let model = &world.record.model;
    let since = world.now() - RETRY_TIMEOUT * 2;
    let is_recent = |index: &u64| world.record.committed_at(Index(*index)) > since;
    let recent = (1..=model.applied().0).rev().take_while(is_recent).count();
    let mut states = model.states(Index(0), model.applied()).rev().take(recent + 1);
    config.acl.is_on()
        && (world.may_miss_primary_since(since)
            || states.any(|state| {
                let rights = state.acl.rights(secret, &config.datacenter, Access::Deny);
                rights.is_none_or(|rights| !rights.allows_all("key", DEFAULT_PREFIX, Access::Write))
            }))
}

/// Checks that the keys of all jobs have been deleted. A key that a rollback has written again belongs to no session,
/// and stays.
pub(crate) fn check_keys_removed(model: &Model) -> CheckOutcome {
    let is_rolled_back = |key: &[u8]| {
        model
            .versions(key)
            .iter()
            .any(|version| version.row.as_ref().is_some_and(|row| row.holder.is_none()) && version.is_reverted)
    };
    let left = model
        .keys()
        .find(|key| key.starts_with(DEFAULT_PREFIX.as_bytes()) && !exempts("exec/keys-removed", is_rolled_back(key)));
    require!(left.is_none(), "exec/keys-removed", [], "the key {left:?} was not deleted after its job ended");
    Ok(())
}
