//! Statistics of a running agent. The core has no clock and keeps no history, so its owner counts notices and times the log.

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

/// Time between two samples of how long the followers have been silent.
const CONTACT_EVERY: Duration = Duration::from_secs(1);

/// States of checks, in the order in which they are counted.
pub const CHECK_STATES: [&str; 3] = [PASSING, WARNING, CRITICAL];

/// States of members, in the order in which they are counted.
pub const MEMBER_STATES: [&str; 4] = ["alive", "leaving", "left", "failed"];

/// State of an agent at one moment.
#[derive(Clone, Debug)]
pub struct Statistics {
    /// The latest view, whose store can be counted on another thread.
    pub view: Arc<View>,
    /// State of raft; `None` on a client agent.
    pub raft: Option<raft::Status>,
    /// Health of the servers; `None` unless this one leads.
    pub health: Option<Health>,
    /// The datacenter's pool.
    pub lan: Pool,
    /// The pool of all datacenters' servers, if this agent is in it.
    pub wan: Option<Pool>,
    /// Number of queries that wait for a change.
    pub blocked_queries: usize,
    /// Number of other calls without an answer.
    pub open_calls: usize,
    /// Number of this agent's services.
    pub services: usize,
    /// Numbers of this agent's checks, by [`CHECK_STATES`].
    pub checks: [usize; 3],
    /// Whether the catalog has these services and checks as they are.
    pub is_in_sync: bool,
    /// Counts since the start.
    pub totals: Totals,
    /// Times from a proposal of this leader to its commit.
    pub commits: Times,
    /// Times from a write of the log until it is durable.
    pub writes: Times,
    /// Times for which followers had been silent.
    pub contacts: Times,
    /// Operations of the core, and replication.
    pub activity: Activity,
}

/// State of a gossip pool.
#[derive(Clone, Copy, Debug)]
pub struct Pool {
    /// Numbers of members, by [`MEMBER_STATES`].
    pub members: [usize; 4],
    /// Number of servers of this datacenter that are alive.
    pub live_servers: usize,
    /// Lifeguard's local health: 0 is best.
    pub health: u32,
    /// Number of user events and intents that wait to be passed on.
    pub queued: usize,
    /// Counts since the start.
    pub counters: gossip::Counters,
}

/// Counts of what has happened since the start.
#[derive(Clone, Copy, Debug, Default)]
pub struct Totals {
    /// Elections that this server has begun.
    pub campaigns: u64,
    /// Elections that it has won.
    pub elections_won: u64,
    /// Entries that it has appended as the leader.
    pub proposals: u64,
    /// Snapshots of its own.
    pub snapshots_taken: u64,
    /// Snapshots that it has begun to send to followers.
    pub snapshots_sent: u64,
    /// Snapshots of a leader that have replaced its log.
    pub snapshots_installed: u64,
    /// Members that have joined a pool.
    pub members_joined: u64,
    /// Members that have changed.
    pub members_updated: u64,
    /// Members that have failed.
    pub members_failed: u64,
    /// Members that have left.
    pub members_left: u64,
    /// Times that others took this agent for failed.
    pub refutations: u64,
    /// User events for this agent.
    pub user_events: u64,
    /// Invalid messages of other agents.
    pub dropped_messages: u64,
    /// Failed attempts to replicate the tokens of the primary datacenter.
    pub replication_failures: u64,
    /// Whether the disk has been full since it last had room.
    pub is_disk_full: bool,
}

/// Counts checks by [`CHECK_STATES`]. Any other state counts as critical.
pub fn count_checks<'s>(states: impl Iterator<Item = &'s str>) -> [usize; 3] {
    let mut counts = [0; 3];
    for state in states {
        counts[CHECK_STATES[..2].iter().position(|known| *known == state).unwrap_or(2)] += 1;
    }
    counts
}

/// Keeper of the statistics on the agent's thread. It times one commit and one write at a time, from the batch that begins it to the
/// one that completes it. So its cost is that of a batch, not of the requests in it.
#[derive(Debug, Default)]
pub(crate) struct Observer {
    totals: Totals,
    last_index: Index,
    /// The entry that is being timed, with the term in which it was proposed.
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

    /// Records what the batch from `now` to `end` has begun and completed. `written` is the last write of the log, and `durable`
    /// the last one that is on disk.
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

    /// Returns the statistics, in time linear in the members and in this agent's checks.
    pub(crate) fn statistics(&self, agent: &Agent) -> Statistics {
        let view = Arc::clone(agent.view());
        let (blocked_queries, open_calls) = agent.open_calls();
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
            activity: self.activity.read(),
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
