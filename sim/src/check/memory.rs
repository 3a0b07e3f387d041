//! Checks that a recovered cluster enforces the default quota for the largest memory limit that a quorum has.

use lictor_core::api::storage::{Quota, default_quota};
use lictor_core::id::Index;
use lictor_core::protocol::Protocol;
use lictor_core::time::Duration;
use lictor_model::Timeline;

use super::{CheckOutcome, Checker};
use crate::require;
use crate::world::event_log::name;
use crate::world::kernel::World;

/// The first protocol in which soft memory limits can lower the default quota.
const SOFT_LIMITS_SINCE: Protocol = Protocol::V13;

/// The checker of the default quota. The stored data must be smaller than that quota.
#[derive(Debug)]
pub(crate) struct MemoryLimits;

/// The memory limits of a voter in bytes.
#[derive(Clone, Copy, Debug)]
struct Limits {
    hard: u64,
    soft: Option<u64>,
}

impl Limits {
    fn lowest(self) -> u64 {
        self.soft.map_or(self.hard, |soft| soft.min(self.hard))
    }
}

impl Checker for MemoryLimits {
    fn check_convergence(&mut self, world: &mut World) -> CheckOutcome {
        // Servers learn each other's limits from gossip.
        let Some(host) = world.leader().filter(|_| world.plan.pool.is_some()) else { return Ok(()) };
        let Some((leader, voters)) = world.agent(host).zip(limits_of_voters(world)) else { return Ok(()) };
        check_quota(&world.record.model, &voters, host, leader.quota())
    }

    fn time_to_converge(&self, world: &World) -> Duration {
        world.settling_time() + world.time_to_register().max(world.time_to_see_all() * 3)
    }
}

/// Returns the limits of the voters in the committed configuration, or `None` if a voter is down or has no limit.
fn limits_of_voters(world: &World) -> Option<Vec<Limits>> {
    let limits_of = |id| {
        let host = world.hosts.iter().find(|host| host.config.id == id && host.agent.is_some())?;
        Some(Limits { hard: host.memory_limit?, soft: host.soft_memory_limit })
    };
    world.record.raft.members()?.voters().map(limits_of).collect()
}

/// Checks the `quota` of the leader on `host` against the committed log and the voters' limits.
fn check_quota(model: &Timeline, voters: &[Limits], host: usize, quota: Option<Quota>) -> CheckOutcome {
    let counts_soft_limits = is_founded_with_soft_limits(model);
    let memory: Vec<u64> = voters.iter().map(|it| if counts_soft_limits { it.lowest() } else { it.hard }).collect();
    let expected = largest_of_quorum(&memory).map(default_quota);

    let found = quota.filter(|quota| quota.is_enforced).map(|quota| quota.bytes);
    require!(
        found == expected,
        "quota/follows-memory",
        [Host(host)],
        "{} has the quota {quota:?}, but the voters' {} memory limits {memory:?} give {expected:?}",
        name(host),
        if counts_soft_limits { "lowest" } else { "hard" }
    );
    Ok(())
}

/// Returns the largest limit that a majority of `limits` reaches.
fn largest_of_quorum(limits: &[u64]) -> Option<u64> {
    let has_quorum = |limit: &u64| limits.iter().filter(|other| *other >= limit).count() * 2 > limits.len();
    limits.iter().copied().filter(has_quorum).max()
}

/// Returns whether the cluster was new when it activated [`SOFT_LIMITS_SINCE`] or a later protocol.
///
/// Every log begins in the base protocol. A cluster is new until it leaves that protocol, changes a key or restores an
/// image. A cluster that starts from a snapshot is therefore never new.
///
/// A later restore keeps the result, unless the image comes from another cluster that enforced a higher quota. No
/// workload has such an image: each datacenter restores only its own backups, and imports, which predate the quota.
fn is_founded_with_soft_limits(model: &Timeline) -> bool {
    if model.latest().protocol < SOFT_LIMITS_SINCE {
        return false;
    }
    let before_activation = model.states(Index(0), model.applied()).rfind(|state| state.protocol < SOFT_LIMITS_SINCE);
    let before_activation = before_activation.expect("the log should begin in the base protocol");
    before_activation.protocol == Protocol::V7 && before_activation.keys_changed == Index(0)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use lictor_core::api::snapshot::Step;
    use lictor_core::store::image::Encoder;
    use lictor_core::store::{Command, Store, kv};
    use lictor_model::State;
    use serde_json::json;
    use uuid::Uuid;

    use super::*;

    const HARD: u64 = 2 << 30;
    const SOFT: u64 = 256 << 20;

    /// Three voters, of which a quorum has `HARD` as its hard limit and `SOFT` as its lowest limit.
    const VOTERS: [Limits; 3] = [
        Limits { hard: HARD * 2, soft: Some(SOFT / 2) },
        Limits { hard: HARD, soft: Some(SOFT) },
        Limits { hard: HARD / 2, soft: None },
    ];

    fn upgrade(to: Protocol) -> Command {
        Command::Upgrade { to }
    }

    fn put() -> Command {
        kv::Command::Put { key: "key".into(), value: "value".into(), flags: 0, mode: kv::Mode::Set }.into()
    }

    /// Returns the commands that restore an image from before the default quota.
    fn restore() -> [Command; 2] {
        let bytes: Bytes = Encoder::new(Bytes::new(), Store::default(), 4_096).flatten().collect();
        [Step::Piece { number: 0, bytes }, Step::Finish { pieces: 1 }]
            .map(|step| Command::Restore { id: Uuid::max(), step })
    }

    fn log(commands: impl IntoIterator<Item = Command>) -> Timeline {
        let mut model = Timeline::default();
        commands.into_iter().for_each(|command| model.append(Some(command)));
        model
    }

    fn accepts(model: &Timeline, memory: u64, is_enforced: bool) -> bool {
        let quota = json!({ "bytes": default_quota(memory), "is_enforced": is_enforced });
        check_quota(model, &VOTERS, 0, Some(serde_json::from_value(quota).unwrap())).is_ok()
    }

    /// Returns the limits whose enforced quota the checker accepts.
    fn accepted(model: &Timeline) -> Vec<u64> {
        let limits = [SOFT / 2, SOFT, HARD / 2, HARD, HARD * 2];
        limits.into_iter().filter(|memory| accepts(model, *memory, true)).collect()
    }

    #[test]
    fn new_cluster_must_follow_soft_limits() {
        assert_eq!(accepted(&log([upgrade(Protocol::V13), put()])), [SOFT]);
        assert_eq!(accepted(&log([upgrade(Protocol::NEWEST), put()])), [SOFT]);
        assert_eq!(accepted(&log([upgrade(Protocol::V13), put(), upgrade(Protocol::NEWEST)])), [SOFT]);
    }

    #[test]
    fn older_cluster_must_follow_hard_limits() {
        assert_eq!(accepted(&log([upgrade(Protocol::V12)])), [HARD]);
        assert_eq!(accepted(&log([upgrade(Protocol::V12), upgrade(Protocol::NEWEST)])), [HARD]);
        assert_eq!(accepted(&log([put(), upgrade(Protocol::V13), upgrade(Protocol::NEWEST)])), [HARD]);
    }

    #[test]
    fn restore_counts_only_before_the_activation() {
        let restored_before = log(restore().into_iter().chain([upgrade(Protocol::V13)]));
        assert_eq!(accepted(&restored_before), [HARD]);

        let restored_after = log([upgrade(Protocol::V13)].into_iter().chain(restore()));
        assert_eq!(restored_after.restores().len(), 1);
        assert_eq!(accepted(&restored_after), [SOFT]);
    }

    #[test]
    fn cluster_from_an_imported_snapshot_must_follow_hard_limits() {
        let mut model = Timeline::default();
        model.append_restored(State::bootstrapped(&State::default(), Index(0)));
        model.append(Some(upgrade(Protocol::NEWEST)));
        assert_eq!(accepted(&model), [HARD]);
    }

    #[test]
    fn suspension_must_end_from_protocol_13() {
        assert!(!accepts(&log([put(), upgrade(Protocol::V13)]), HARD, false));
    }
}
