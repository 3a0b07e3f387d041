//! Counters of what the runs exercised. They show whether a passing run actually tested anything.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::AddAssign;

use lictor_core::raft::MessageKind;
use lictor_core::time::{Duration, Instant};
pub use lictor_figures::{Figures, Latency, Period};

pub use crate::world::event_log::text::span;
pub use crate::world::tally::RuleCount;

/// A list of named counters.
pub type Counts = Vec<(&'static str, u64)>;

/// Kinds of operations that are counted separately.
const KINDS: [&str; 12] = [
    "put",
    "put cas",
    "delete",
    "delete cas",
    "delete tree",
    "read default",
    "read consistent",
    "read stale",
    "blocking read",
    "blocking stale read",
    "acquire",
    "release",
];

/// Outcomes of operations.
const ENDS: [&str; 4] = ["answered", "returned false", "refused", "unknown"];

/// Counters for one run, or totals for several runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Number of runs.
    pub runs: u64,
    /// Number of elections won.
    pub elections: u64,
    /// Number of election campaigns started.
    pub campaigns: u64,
    /// Leaders that stepped down.
    pub step_downs: u64,
    /// Leaders that were elected with uncommitted entries in their log.
    pub inherited_logs: u64,
    /// Entries that were truncated from logs.
    pub entries_cut_off: u64,
    /// Committed entries.
    pub committed: u64,
    /// Number of faults that became due, by name. `damage.skipped` counts those that did not fire.
    pub faults: BTreeMap<&'static str, u64>,
    /// The faults that became due or were skipped, by their names in plan files.
    pub(crate) faults_by_key: BTreeMap<&'static str, FaultCount>,
    /// The runs in which each required fault of a hand-written plan became due or was skipped, by its place and its name.
    pub(crate) required_faults: BTreeMap<(String, &'static str), FaultCount>,
    /// Messages sent.
    pub messages: u64,
    /// Messages lost.
    pub messages_lost: u64,
    /// Messages duplicated.
    pub messages_doubled: u64,
    /// Messages damaged.
    pub messages_damaged: u64,
    /// Messages that agents dropped.
    pub messages_dropped: u64,
    /// Gossip packets sent.
    pub packets: u64,
    /// Gossip packets lost.
    pub packets_lost: u64,
    /// Batches of writes synced to disk.
    pub syncs: u64,
    /// Disk space reservations that were refused because the disk was full.
    pub reservations_refused: u64,
    /// Times that a disk was reported as full.
    pub disks_full: u64,
    /// Processes that stopped after a failed write.
    pub disk_failures: u64,
    /// Completed file tasks, including tasks that failed on a full disk.
    pub jobs: u64,
    /// File tasks that failed because the disk was full.
    pub jobs_without_room: u64,
    /// Snapshots and log compaction.
    pub snapshots: Snapshots,
    /// Membership changes.
    pub members: Members,
    /// Faults with a permanent effect, such as disk damage.
    pub damage: Damage,
    /// Sessions and lock delays in the committed log.
    pub sessions: Sessions,
    /// Workload counters, by group title.
    pub workloads: BTreeMap<&'static str, Counts>,
    /// Campaigns by servers that are not voters in the committed configuration.
    pub outsiders_campaigns: u64,
    /// Reads answered from a published view.
    pub views_asked: u64,
    /// Blocking queries woken by a change.
    pub wakes: u64,
    /// Requests to a host that was down.
    pub connections_refused: u64,
    /// Histories that were too large to check for linearizability.
    pub undecided: u64,
    /// Calls that the workloads sent to agents. Unlike [`Self::operations`], this includes every type of request.
    pub calls: u64,
    /// Operations by kind and outcome.
    pub(crate) operations: [[u64; ENDS.len()]; KINDS.len()],
    /// The longest period without a leader, meaning that no running server considered itself the leader. For several
    /// runs, this is the maximum.
    pub longest_without_leader: Duration,
    /// Longest time that a client waited for a successful key-value write. For several runs, this is the maximum.
    pub longest_write: Duration,
    /// Number of events.
    pub events: u64,
    /// Elapsed virtual time.
    pub simulated: Duration,
    /// How often each rule was checked and exempted.
    pub rules: BTreeMap<String, RuleCount>,
    pub(crate) impact: Impact,
}

/// What the clients experienced, from the cluster's start-up until they stopped. docs/reference/plans.md defines the
/// terms.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Impact {
    /// The longest outage in any datacenter and run, or `None` if no client tried to write.
    pub longest_outage: Option<Outage>,
    /// The requests that ended, and the refused connections.
    pub requests: u64,
    /// The requests that the cluster could not serve.
    pub failed_requests: u64,
    /// The same requests by their cause, such as "the client's own agent was down".
    pub failure_causes: BTreeMap<&'static str, u64>,
    /// The locks whose session expired or was invalidated against the holder's will.
    pub lost_locks: u64,
    /// The locks whose session a workload has let expire or has invalidated on purpose.
    pub abandoned_locks: u64,
    /// The figures that both simulators measure. For several datacenters or runs, each time is the worst one.
    pub figures: Figures,
}

/// A time in which clients tried to write, and no write succeeded. Outages are ordered by their length.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct Outage {
    /// The duration.
    pub length: Duration,
    /// The simulated time at which the outage began.
    pub start: Instant,
    /// The datacenter's name, if the run has several.
    pub datacenter: Option<String>,
}

impl AddAssign<&Self> for Impact {
    fn add_assign(&mut self, other: &Self) {
        self.longest_outage = self.longest_outage.take().max(other.longest_outage.clone());
        self.requests += other.requests;
        self.failed_requests += other.failed_requests;
        for (cause, count) in &other.failure_causes {
            *self.failure_causes.entry(cause).or_default() += count;
        }
        self.lost_locks += other.lost_locks;
        self.abandoned_locks += other.abandoned_locks;
        self.figures += &other.figures;
    }
}

/// The counters of one kind of fault.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct FaultCount {
    /// The number of planned faults whose start time was reached.
    pub(crate) due: u64,
    /// The number of faults that did not fire. A workload or another fault can cause these too.
    pub(crate) skipped: u64,
}

/// Defines a struct of counters, each with a display name.
macro_rules! counts {
    ($(#[$doc:meta])* $name:ident { $($(#[$field_doc:meta])* $field:ident: $text:literal,)+ }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        #[allow(unreachable_pub, reason = "some workloads are private")]
        pub struct $name {
            $($(#[$field_doc])* pub $field: u64,)+
        }

        #[allow(unreachable_pub, reason = "some workloads are private")]
        impl $name {
            /// Returns the counters with their display names.
            #[must_use]
            pub fn named(&self) -> $crate::stats::Counts {
                vec![$(($text, self.$field)),+]
            }
        }

        impl std::ops::AddAssign<&Self> for $name {
            fn add_assign(&mut self, other: &Self) {
                $(self.$field += other.$field;)+
            }
        }
    };
}
pub(crate) use counts;

counts! {
    /// Counters for snapshots and log compaction.
    Snapshots {
        /// Snapshots that servers took of their own state.
        cut: "taken",
        /// Log compactions.
        compacted: "logs compacted",
        /// Snapshots that failed because the disk was full.
        no_room: "failed on a full disk",
        /// Snapshots that a leader began to send.
        begun: "transfers started",
        /// Snapshot chunks sent.
        pieces: "chunks",
        /// Snapshots sent completely.
        sent: "transfers completed",
        /// Snapshots installed from another server.
        installed: "installed",
        /// Installed snapshots that replaced the whole log.
        replaced: "replaced the whole log",
    }
}

counts! {
    /// Committed membership changes.
    Members {
        /// Servers that joined as non-voters.
        joined: "joined",
        /// Non-voters promoted to voters.
        promoted: "promoted",
        /// Members removed.
        removed: "removed",
        /// Members whose address changed.
        moved: "moved",
        /// Leadership transfers.
        transfers: "leadership transfers",
        /// Campaigns started by the target of a leadership transfer.
        transferred: "campaigns by transfer targets",
    }
}

counts! {
    /// Counters for sessions and lock delays.
    Sessions {
        /// Sessions created.
        created: "created",
        /// Expired sessions.
        expired: "expired",
        /// Sessions invalidated because their check or node failed or was removed.
        invalidated: "invalidated",
        /// Sessions destroyed by clients.
        destroyed: "destroyed",
        /// Lock delays that ended.
        delays: "lock delays ended",
    }
}

counts! {
    /// Counters for faults with a permanent effect.
    Damage {
        /// Disks wiped.
        wiped: "disks wiped",
        /// Disks whose damage prevented the agent from starting.
        refused: "disks rejected",
        /// Servers that lost the end of their log and joined again.
        rejoined: "rejoined",
        /// Disk damage that had no effect.
        harmless: "harmless",
        /// Cases of undetectable damage to the most recent writes. The simulator undoes such damage, because no agent
        /// could notice it.
        unnoticed: "undetectable",
        /// Disks that lost writes after confirming them.
        lies: "disks lost synced writes",
        /// Start attempts that failed because of a damaged disk.
        refused_starts: "refused starts",
        /// Hosts that returned at another address.
        moved: "moved",
        /// Agents that left the pool.
        left: "left",
        /// Agents that crashed while leaving and never restarted.
        died: "crashed while leaving",
        /// Times that all servers were replaced while the client agents were cut off.
        all_replaced: "all servers replaced",
        /// The number of faults that the simulator skipped, for example to protect the quorum.
        skipped: "skipped",
    }
}

impl Stats {
    /// Returns the longest outage, the failed requests and the lost locks.
    #[must_use]
    pub const fn impact(&self) -> &Impact {
        &self.impact
    }

    /// Counts a message between servers.
    pub(crate) fn count_message(&mut self, kind: &MessageKind) {
        match kind {
            MessageKind::Piece(piece) => {
                self.snapshots.pieces += 1;
                self.snapshots.sent += u64::from(piece.last);
            }
            MessageKind::TimeoutNow => self.members.transfers += 1,
            MessageKind::Vote { transfer, .. } => self.members.transferred += u64::from(*transfer),
            _ => {}
        }
    }

    /// Returns the workload counters in the group `title`, or an empty list if no run used that group.
    #[must_use]
    pub fn group(&self, title: &str) -> Counts {
        self.workloads.get(title).cloned().unwrap_or_default()
    }

    /// Returns the number of skipped faults, by their names in plan files.
    #[must_use]
    pub fn skipped_faults(&self) -> Counts {
        let skipped = self.faults_by_key.iter().filter(|(_, count)| count.skipped > 0);
        skipped.map(|(key, count)| (*key, count.skipped)).collect()
    }

    /// Returns the names of the faults that were skipped whenever they became due.
    #[must_use]
    pub fn unfired_faults(&self) -> Vec<&'static str> {
        let unfired = self.faults_by_key.iter().filter(|(_, count)| count.due > 0 && count.skipped >= count.due);
        unfired.map(|(key, _)| *key).collect()
    }

    /// Describes the required faults of a hand-written plan that struck in none of the runs, as in `faults[1] (wipe)`.
    #[must_use]
    pub fn untested_faults(&self) -> Vec<String> {
        let untested = self.required_faults.iter().filter(|(_, count)| count.skipped >= count.due);
        untested.map(|((place, key), _)| format!("{place} ({key})")).collect()
    }

    /// Returns the number of operations.
    #[must_use]
    pub fn operations(&self) -> u64 {
        self.operations.iter().flatten().sum()
    }
}

impl AddAssign<&Self> for Stats {
    fn add_assign(&mut self, other: &Self) {
        self.runs += other.runs;
        self.impact += &other.impact;
        self.elections += other.elections;
        self.campaigns += other.campaigns;
        self.step_downs += other.step_downs;
        self.inherited_logs += other.inherited_logs;
        self.entries_cut_off += other.entries_cut_off;
        self.committed += other.committed;
        for (name, count) in &other.faults {
            *self.faults.entry(name).or_default() += count;
        }
        for (key, count) in &other.faults_by_key {
            let sum = self.faults_by_key.entry(key).or_default();
            sum.due += count.due;
            sum.skipped += count.skipped;
        }
        for (fault, count) in &other.required_faults {
            let sum = self.required_faults.entry(fault.clone()).or_default();
            sum.due += count.due;
            sum.skipped += count.skipped;
        }
        self.messages += other.messages;
        self.messages_lost += other.messages_lost;
        self.messages_doubled += other.messages_doubled;
        self.messages_damaged += other.messages_damaged;
        self.messages_dropped += other.messages_dropped;
        self.packets += other.packets;
        self.packets_lost += other.packets_lost;
        self.syncs += other.syncs;
        self.reservations_refused += other.reservations_refused;
        self.disks_full += other.disks_full;
        self.disk_failures += other.disk_failures;
        self.jobs += other.jobs;
        self.jobs_without_room += other.jobs_without_room;
        self.snapshots += &other.snapshots;
        self.members += &other.members;
        self.damage += &other.damage;
        self.sessions += &other.sessions;
        for (title, counts) in &other.workloads {
            let sums =
                self.workloads.entry(title).or_insert_with(|| counts.iter().map(|(name, _)| (*name, 0)).collect());
            for ((_, sum), (_, count)) in sums.iter_mut().zip(counts) {
                *sum += count;
            }
        }
        self.outsiders_campaigns += other.outsiders_campaigns;
        self.views_asked += other.views_asked;
        self.wakes += other.wakes;
        self.connections_refused += other.connections_refused;
        self.undecided += other.undecided;
        self.calls += other.calls;
        for (sums, counts) in self.operations.iter_mut().zip(other.operations) {
            for (sum, count) in sums.iter_mut().zip(counts) {
                *sum += count;
            }
        }
        self.longest_without_leader = self.longest_without_leader.max(other.longest_without_leader);
        self.longest_write = self.longest_write.max(other.longest_write);
        self.events += other.events;
        self.simulated += other.simulated;
        for (rule, count) in &other.rules {
            let sum = self.rules.entry(rule.clone()).or_default();
            sum.checked += count.checked;
            sum.exempted += count.exempted;
        }
    }
}

/// The alternate form, `{:#}`, also lists the rules.
impl fmt::Display for Stats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "raft        {} elections, {} campaigns, {} step-downs, {} leaders with uncommitted entries",
            self.elections, self.campaigns, self.step_downs, self.inherited_logs
        )?;
        writeln!(f, "log         {} committed entries, {} truncated", self.committed, self.entries_cut_off)?;
        let fault = |(key, count): (&&str, &FaultCount)| match count.skipped {
            0 => format!("{key} {}", count.due),
            skipped => format!("{key} {} ({skipped} skipped)", count.due),
        };
        let faults: Vec<String> = self.faults_by_key.iter().map(fault).collect();
        writeln!(f, "faults      {}", if faults.is_empty() { "none".to_owned() } else { faults.join(", ") })?;
        writeln!(
            f,
            "network     {} messages, {} lost, {} duplicated, {} damaged, {} dropped by agents",
            self.messages, self.messages_lost, self.messages_doubled, self.messages_damaged, self.messages_dropped
        )?;
        writeln!(f, "gossip      {} packets, {} lost", self.packets, self.packets_lost)?;
        writeln!(
            f,
            "disk        {} syncs, {} space reservations refused, {} times full, {} failed writes, {} file tasks, {} \
             tasks failed on a full disk",
            self.syncs,
            self.reservations_refused,
            self.disks_full,
            self.disk_failures,
            self.jobs,
            self.jobs_without_room
        )?;
        writeln!(f, "snapshots   {}", list(&self.snapshots.named()))?;
        writeln!(
            f,
            "members     {}, {} campaigns by non-voters",
            list(&self.members.named()),
            self.outsiders_campaigns
        )?;
        writeln!(f, "damage      {}", list(&self.damage.named()))?;
        writeln!(f, "sessions    {}", list(&self.sessions.named()))?;
        for (title, counts) in &self.workloads {
            writeln!(f, "{title:<11} {}", list(counts))?;
        }
        writeln!(
            f,
            "clients     {} operations, {} answered from read-only views, {} wake-ups, {} connections refused, {} \
             inconclusive linearizability checks",
            self.operations(),
            self.views_asked,
            self.wakes,
            self.connections_refused,
            self.undecided
        )?;
        for (kind, counts) in KINDS.iter().zip(self.operations) {
            let ends: Vec<String> = ENDS
                .iter()
                .zip(counts)
                .filter(|(_, count)| *count > 0)
                .map(|(end, count)| format!("{end} {count}"))
                .collect();
            if !ends.is_empty() {
                writeln!(f, "  {kind:<20} {}", ends.join(", "))?;
            }
        }
        if f.alternate() {
            writeln!(f, "{:<46} {:>12} {:>10}", "rules", "checked", "exempted")?;
            for (rule, count) in &self.rules {
                writeln!(f, "  {rule:<44} {:>12} {:>10}", count.checked, count.exempted)?;
            }
        }
        let (without_leader, write) = (span(self.longest_without_leader), span(self.longest_write));
        writeln!(f, "waits       longest without a leader {without_leader}, longest for a write {write}")?;
        write!(f, "time        {:.0} simulated seconds, {} events", self.simulated.as_secs_f64(), self.events)
    }
}

fn list(counts: &Counts) -> String {
    let list: Vec<String> = counts.iter().map(|(name, count)| format!("{count} {name}")).collect();
    list.join(", ")
}
