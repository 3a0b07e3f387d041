//! Checks that an outage of the servers delays an agent's changes no longer than it lasts.
//!
//! | rule | guarantee |
//! |---|---|
//! | `registration/backoff-ends` | An agent that has lost the servers syncs a pending change within a second of a calm cluster. |
//!
//! A change is *pending* if the agent has made it since it was last in sync, and the catalog does not show it.

use std::collections::BTreeMap;

use lictor_core::agent::Agent;
use lictor_core::api::Error;
use lictor_core::id::CallId;
use lictor_core::io::Notice;
use lictor_core::registrations::RegistrationEvent;
use lictor_core::time::{Duration, Instant};

use super::propagation::has_twins;
use super::visibility::{Key, Row, local_rows, shows};
use super::{CheckOutcome, Checker};
use crate::require;
use crate::world::event_log::name;
use crate::world::kernel::{Answer, OpenCall, World};
use crate::world::tally::exempts;

const RULE: &str = "registration/backoff-ends";

/// The time limit, apart from the network's latency.
const LIMIT: Duration = Duration::from_secs(1);

/// The number of consecutive messages that a probe and a comparison may need.
const MESSAGES: u32 = 10;

/// The interval at which the agents in an outage are compared with the catalog.
const SAMPLING: Duration = Duration::from_millis(100);

/// The checker of the recovery from outages.
#[derive(Debug, Default)]
pub(crate) struct SyncRecovery {
    hosts: BTreeMap<usize, Host>,
    next_sample: Instant,
}

/// The observations since an agent's start.
#[derive(Debug, Default)]
struct Host {
    is_in_sync: bool,
    /// The agent's rows when it last came into sync.
    synced: Option<BTreeMap<Key, Row>>,
    /// Whether the agent has reported that it cannot reach a leader, and has not reported a recovery.
    is_in_outage: bool,
    /// The time since which the agent has had a pending change in a calm cluster.
    waiting_since: Option<Instant>,
}

impl Host {
    fn pending_change(&self, world: &World, host: usize, agent: &Agent) -> Option<Key> {
        let synced = self.synced.as_ref()?;
        let rows = local_rows(agent.local());
        let node = &world.hosts[host].config.name;
        let is_pending = |key: &&Key| {
            rows.get(*key) != synced.get(*key) && !shows(world.record.model.latest(), node, key, rows.get(*key))
        };
        rows.keys().chain(synced.keys()).find(is_pending).cloned()
    }

    fn check(&mut self, world: &World, host: usize, agent: &Agent) -> CheckOutcome {
        let now = world.now();
        let earlier = self.waiting_since.take();
        if !self.is_in_outage || exempts(RULE, !world.is_connected_since(host, now)) {
            return Ok(());
        }
        let Some(key) = self.pending_change(world, host, agent) else { return Ok(()) };

        let is_refused = agent.local().sync_failure().is_some() || world.may_miss_primary_since(now);
        let is_limited = world.hosts.iter().any(|host| host.config.limits.rates.is_on());
        let withholds = agent.gossip().is_contested() || agent.local().is_syncing_after_start();
        if exempts(RULE, is_refused || is_limited || withholds || has_twins(agent)) {
            return Ok(());
        }

        let since = *self.waiting_since.insert(earlier.unwrap_or(now));
        let limit = LIMIT + world.normal_latency() * MESSAGES;
        require!(
            now <= since + limit,
            RULE,
            [Host(host)],
            "{} still backs off after an outage, although the cluster has been calm and a change of {key:?} has been \
             pending since {since}",
            name(host)
        );
        Ok(())
    }
}

impl Checker for SyncRecovery {
    fn handle_start(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        // A directed test can drop messages without a fault that the world knows.
        if world.directed.is_none() {
            self.hosts.insert(host, Host::default());
        }
        Ok(())
    }

    fn handle_notice(&mut self, _: &mut World, host: usize, notice: &Notice) -> CheckOutcome {
        let (Notice::Local(event), Some(known)) = (notice, self.hosts.get_mut(&host)) else { return Ok(()) };
        match event {
            RegistrationEvent::ServersUnreachable { error } => {
                known.is_in_outage = matches!(
                    error,
                    Error::NoLeader
                        | Error::NoServers
                        | Error::NoAnswer
                        | Error::LeadershipLost
                        | Error::LeaderUnreachable
                );
            }
            RegistrationEvent::ServersReachable => {
                known.is_in_outage = false;
                known.waiting_since = None;
            }
            _ => {}
        }
        Ok(())
    }

    /// Ends the outages when an agent is overloaded, which is a new reason to back off.
    fn handle_answer(&mut self, _: &mut World, _: CallId, _: &OpenCall, answer: &Answer) -> CheckOutcome {
        if matches!(answer, Answer::Reply(Err(Error::Busy { .. }))) {
            for known in self.hosts.values_mut() {
                exempts(RULE, std::mem::take(&mut known.is_in_outage));
            }
        }
        Ok(())
    }

    fn handle_outputs(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        if let (Some(agent), Some(known)) = (world.agent(host), self.hosts.get_mut(&host)) {
            let was_in_sync = std::mem::replace(&mut known.is_in_sync, agent.local().is_in_sync());
            if known.is_in_sync && !was_in_sync {
                known.synced = Some(local_rows(agent.local()));
            }
        }

        if world.now() < self.next_sample {
            return Ok(());
        }
        self.next_sample = world.now() + SAMPLING;
        for (host, known) in &mut self.hosts {
            if let Some(agent) = world.agent(*host) {
                known.check(world, *host, agent)?;
            }
        }
        Ok(())
    }
}
