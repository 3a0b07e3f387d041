//! Checks that the leader removes the dead agents that have advertised a reconnect timeout.

use std::collections::BTreeMap;

use lictor_core::gossip::Status;
use lictor_core::time::{Duration, Instant};

use super::Sample;
use super::quorum::is_linked;
use crate::require;
use crate::world::event_log::name;
use crate::world::event_log::text::span;
use crate::world::kernel::CheckOutcome;
use crate::world::kernel::disturbances::Channel;
use crate::world::tally::exempts;

/// The time for two confirmations, each of which may wait ten seconds for a successor with the same name.
const CONFIRMS_WITHIN: Duration = Duration::from_secs(25);

/// The further time that an unseen member gets to boot.
const BOOT_TIME: Duration = Duration::from_secs(35);

/// The time since which the leader has been able to confirm the death of each ephemeral agent.
#[derive(Debug, Default)]
pub(super) struct Ephemeral(BTreeMap<String, Instant>);

impl Ephemeral {
    pub(super) fn check(&mut self, sample: &Sample<'_>) -> CheckOutcome {
        let Sample { world, quorum, previous, .. } = *sample;
        let is_witness = |host: &usize| is_linked(world, *host, quorum.leader, Channel::Gossip, previous);
        for (node, timeout) in &world.fleet.ephemeral {
            let is_dead = world.agents().all(|(host, _)| world.hosts[host].config.name != *node);
            let member = sample.leader.gossip().listed_member(node);
            let failed = member.filter(|it| it.status() == Status::Failed && it.tags.contains_key("rc_tm"));
            let lacks_witness = || exempts("casualty/node-removed", !quorum.voters.iter().all(is_witness));
            let Some(member) = failed.filter(|_| is_dead && !lacks_witness()) else {
                self.0.remove(node);
                continue;
            };

            // A client that revives the node restarts its timeout.
            let since = *self.0.entry(node.clone()).or_insert(world.now());
            let since = since.max(sample.overwritten_at(node).unwrap_or_default());
            let limit = *timeout + CONFIRMS_WITHIN + BOOT_TIME * u32::from(member.is_from_saved_list());
            require!(
                !sample.is_overdue(since, limit),
                "casualty/node-removed",
                [Host(quorum.leader), Subject::name(node)],
                "the leader {} has listed {node} as failed for {}, although its reconnect timeout is {}",
                name(quorum.leader),
                span(world.now().since(since)),
                span(*timeout)
            );
        }
        Ok(())
    }
}
