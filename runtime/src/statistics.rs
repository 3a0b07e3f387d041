//! Collects statistics about a running agent, for its metrics. The engine has no clock and keeps no history, so the
//! driver counts notices and times log operations.

mod activity;

use std::sync::Arc;
use std::time::Instant as WallInstant;

use lictor_core::agent::{Agent, View};
use lictor_core::api::health::{CRITICAL, PASSING, WARNING};
use lictor_core::api::operator::Health;
use lictor_core::gossip::{self, Gossip};
use lictor_core::id::{Index, Term, WriteSeq};
use lictor_core::io::{Notice, PoolEvent, ServerEvent, SnapshotEvent};
use lictor_core::raft::{self, Role};
use lictor_core::server_info::ServerInfo;
use lictor_core::time::{Duration, Instant};

use crate::timer::{Timer, Times};
use activity::Recorder;
pub use activity::{Activity, Replication};

/// The sampling interval for follower contact times. Each sample is the time since the leader's last contact with a
/// follower.
const CONTACT_EVERY: Duration = Duration::from_secs(1);

/// The health check states, in the order in which their counts are reported.
pub const CHECK_STATES: [&str; 3] = [PASSING, WARNING, CRITICAL];

/// The gossip member states, in the order in which their counts are reported.
pub const MEMBER_STATES: [&str; 4] = ["alive", "leaving", "left", "failed"];

/// An agent's statistics at one point in time.
#[derive(Clone, Debug)]
pub struct Statistics {
    /// The latest view, which lets another thread count the objects in the store.
    pub view: Arc<View>,
    /// The raft status, or `None` on a client agent.
    pub raft: Option<raft::Status>,
    /// The health of the servers, or `None` if this agent is not the leader.
    pub health: Option<Health>,
    /// Statistics for the LAN gossip pool.
    pub lan: Pool,
    /// Statistics for the WAN gossip pool, if this agent is a member.
    pub wan: Option<Pool>,
    /// The number of blocking queries that are waiting for a change.
    pub blocked_queries: usize,
    /// The number of calls that await a reply, excluding blocked queries.
    pub open_calls: usize,
    /// The number of services registered with this agent.
    pub services: usize,
    /// The number of this agent's health checks in each state, in the order of [`CHECK_STATES`].
    pub checks: [usize; 3],
    /// Whether the catalog is up to date with this agent's services and checks.
    pub is_in_sync: bool,
    /// Cumulative counters since the agent started.
    pub totals: Totals,
    /// The time from proposing an entry to committing it, measured while this server is the leader.
    pub commits: Times,
    /// The time from issuing a log write until the write is durable.
    pub writes: Times,
    /// Samples of the time since the leader's last contact with each follower.
    pub contacts: Times,
    /// Statistics about engine operations and replication.
    pub activity: Activity,
}

/// Statistics for one gossip pool.
#[derive(Clone, Copy, Debug)]
pub struct Pool {
    /// The number of members in each state, in the order of [`MEMBER_STATES`].
    pub members: [usize; 4],
    /// The number of live servers in this datacenter.
    pub live_servers: usize,
    /// The local health score of the Lifeguard failure detector, where 0 is the healthiest.
    pub health: u32,
    /// The number of messages in the broadcast queue. These are user events, join announcements and leave
    /// announcements.
    pub queued: usize,
    /// Cumulative gossip counters since the agent started.
    pub counters: gossip::Counters,
}

/// Cumulative event counters since the agent started.
#[derive(Clone, Copy, Debug, Default)]
pub struct Totals {
    /// The number of elections that this server has started.
    pub campaigns: u64,
    /// The number of elections that this server has won.
    pub elections_won: u64,
    /// The number of log entries that this server has appended as the leader.
    pub proposals: u64,
    /// The number of snapshots that this server has taken.
    pub snapshots_taken: u64,
    /// The number of snapshot transfers to followers that this server has started.
    pub snapshots_sent: u64,
    /// The number of snapshots that this server has installed from a leader.
    pub snapshots_installed: u64,
    /// The number of times that a member joined a gossip pool.
    pub members_joined: u64,
    /// The number of times that a member was updated.
    pub members_updated: u64,
    /// The number of times that a member was declared failed.
    pub members_failed: u64,
    /// The number of times that a member left a gossip pool.
    pub members_left: u64,
    /// The number of times that this agent refuted a gossip report of its own failure.
    pub refutations: u64,
    /// The number of user events delivered to this agent.
    pub user_events: u64,
    /// The number of invalid messages from other agents that were dropped.
    pub dropped_messages: u64,
    /// The number of failed attempts to replicate ACL tokens from the primary datacenter.
    pub replication_failures: u64,
    /// Whether the disk is full, according to the agent's latest notice about disk space.
    pub is_disk_full: bool,
}

/// Counts the checks in each state, in the order of [`CHECK_STATES`]. An unknown state counts as critical.
pub fn count_checks<'s>(states: impl Iterator<Item = &'s str>) -> [usize; 3] {
    let mut counts = [0; 3];
    for state in states {
        counts[CHECK_STATES[..2].iter().position(|known| *known == state).unwrap_or(2)] += 1;
    }
    counts
}

/// Collects statistics on the agent thread. The observer times at most one commit and one write at a time. Each
/// measurement runs from the batch that starts the operation to the batch that completes it. The overhead is therefore
/// per batch, not per request.
#[derive(Debug, Default)]
pub(crate) struct Observer {
    totals: Totals,
    last_index: Index,
    /// The term, index and proposal time of the entry that is being timed.
    proposed: Option<(Term, Index, Instant)>,
    written: Option<(WriteSeq, Instant)>,
    next_contacts: Instant,
    commits: Timer,
    writes: Timer,
    contacts: Timer,
    applied: Index,
    is_follower: bool,
    pub(crate) activity: Recorder,
}

impl Observer {
    pub(crate) fn new(agent: &Agent) -> Self {
        Self { last_index: agent.raft_status().last.index, ..Self::default() }
    }

    /// Records the operations that started or completed in one batch. The batch began at `now` and finished at `end`.
    /// `written` is the last log write issued, and `durable` is the last write that has reached the disk.
    pub(crate) fn observe_batch(
        &mut self,
        (now, end): (Instant, Instant),
        agent: &mut Agent,
        written: WriteSeq,
        durable: WriteSeq,
    ) {
        self.activity.observe_operations(end, agent.drain_operations());
        let is_follower = matches!(agent.raft().role(), Role::Follower);
        self.activity.became_follower +=
            u64::from(!std::mem::replace(&mut self.is_follower, is_follower) && is_follower);
        if std::mem::replace(&mut self.applied, agent.store().index()) < self.applied && is_follower {
            self.activity.applying.record(end.since(now), WallInstant::now());
        }
        if let Some((_, start)) = self.written.take_if(|(write, _)| *write <= durable) {
            self.writes.record(now.since(start), WallInstant::now());
            if is_follower {
                self.activity.storing.record(now.since(start), WallInstant::now());
            }
        }
        if written > durable {
            self.written.get_or_insert((written, now));
        }
        let log = agent.raft().log();
        let last = log.last();
        let before = std::mem::replace(&mut self.last_index, last.index);
        let Role::Leader(leader) = agent.raft().role() else {
            self.proposed = None;
            self.activity.retain_followers(|_| false);
            return;
        };
        if last.index > before {
            self.totals.proposals += last.index.0 - before.0;
            self.proposed.get_or_insert((last.term, last.index, now));
        }
        if let Some((term, _, start)) = self.proposed.take_if(|(_, index, _)| *index <= log.commit())
            && term == last.term
        {
            self.commits.record(now.since(start), WallInstant::now());
        }
        if self.next_contacts <= now {
            self.next_contacts = now + CONTACT_EVERY;
            self.activity.retain_followers(|id| leader.progress.contains_key(id));
            for follower in leader.progress.values() {
                self.contacts.record(now.since(follower.heard), WallInstant::now());
            }
        }
    }

    pub(crate) fn observe_notice(&mut self, notice: &Notice) {
        let totals = &mut self.totals;
        match notice {
            Notice::Raft(raft::Event::Campaigning { .. }) => totals.campaigns += 1,
            Notice::Raft(raft::Event::BecameLeader { .. }) => totals.elections_won += 1,
            Notice::Snapshot(SnapshotEvent::Taken { .. }) => totals.snapshots_taken += 1,
            Notice::Snapshot(SnapshotEvent::Sending { .. }) => totals.snapshots_sent += 1,
            Notice::Snapshot(SnapshotEvent::Installed { .. }) => totals.snapshots_installed += 1,
            Notice::Pool(event) | Notice::Wan(event) => match event {
                PoolEvent::Joined { .. } => totals.members_joined += 1,
                PoolEvent::Updated { .. } => totals.members_updated += 1,
                PoolEvent::Failed { .. } => totals.members_failed += 1,
                PoolEvent::Left { .. } => totals.members_left += 1,
                PoolEvent::Refuted => totals.refutations += 1,
                _ => {}
            },
            Notice::UserEvent { .. } => totals.user_events += 1,
            Notice::Dropped { .. } => totals.dropped_messages += 1,
            Notice::Servers(ServerEvent::ReplicationFailed { .. }) => totals.replication_failures += 1,
            Notice::DiskFull => totals.is_disk_full = true,
            Notice::DiskHasRoom { .. } => totals.is_disk_full = false,
            _ => {}
        }
    }

    /// Returns the current statistics. Takes time linear in the number of members and local checks.
    pub(crate) fn statistics(&self, agent: &Agent) -> Statistics {
        let view = Arc::clone(agent.view());
        let (blocked_queries, open_calls) = agent.open_calls();
        let mut activity = self.activity.read();
        (activity.rpc_requests, activity.rpc_queries) = agent.received_calls();
        let datacenter = &view.config().datacenter;
        Statistics {
            raft: view.config().server.then(|| agent.raft_status()),
            health: agent.server_health(),
            lan: Pool::of(agent.gossip(), datacenter),
            wan: agent.wan().map(|wan| Pool::of(wan, datacenter)),
            blocked_queries,
            open_calls,
            services: agent.local().counts().services,
            checks: count_checks(agent.local().checks().map(|check| &*check.status)),
            is_in_sync: agent.local().is_in_sync(),
            totals: self.totals,
            commits: self.commits.read(),
            writes: self.writes.read(),
            contacts: self.contacts.read(),
            activity,
            view,
        }
    }
}

impl Pool {
    fn of(gossip: &Gossip, datacenter: &str) -> Self {
        let (mut members, mut live_servers) = ([0; 4], 0);
        for member in gossip.members() {
            let state = match member.status() {
                gossip::Status::Alive => 0,
                gossip::Status::Leaving => 1,
                gossip::Status::Left => 2,
                gossip::Status::Failed => 3,
            };
            members[state] += 1;
            live_servers += usize::from(state == 0 && ServerInfo::of(member, datacenter).is_some());
        }
        let queued = gossip.broadcasts().events.len() + gossip.broadcasts().intents.len();
        Self { members, live_servers, health: gossip.health(), queued, counters: gossip.counters() }
    }
}
