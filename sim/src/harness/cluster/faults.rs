//! Methods that inject host, network and disk faults. A fault lasts until the test ends it.

use std::collections::BTreeSet;
use std::ops::Range;

use lictor_core::time::Duration;

use super::{Cluster, Disks, MAX_HOSTS, index};
use crate::world::kernel::messages::{Filter, MessageType, Treatment};
use crate::world::kernel::net::{LossyNetwork, Narrow};

/// Maximum additional latency of a delayed packet, in milliseconds.
const LONGEST_DELAY_MS: u64 = 3_000;

/// The active network faults.
#[derive(Debug, Default)]
pub(super) struct NetworkFaults {
    /// Blocked links, as pairs of source and destination host.
    cut: BTreeSet<(usize, usize)>,
    lossy: Option<LossyNetwork>,
    filters: Vec<Filter>,
    narrow: Vec<Narrow>,
}

impl Cluster {
    /// Cuts a host's power. Any of its unsynced data may be lost, and its peers are not notified. Open calls to its
    /// agent never get a reply. Does nothing if the agent is not running.
    pub fn power_off(&mut self, host: u64) {
        self.stop(host, true);
    }

    /// Kills the agent on a host. The page cache survives, and peers see their connections close. Does nothing if the agent is not
    /// running.
    pub fn kill(&mut self, host: u64) {
        self.stop(host, false);
    }

    fn stop(&mut self, host: u64, loses_power: bool) {
        if self.is_running(host) {
            let outcome = self.world.stop_host(index(host), loses_power);
            self.settle(outcome);
        }
    }

    /// Starts the agent on a host with its last configuration. Does nothing if the agent is already running.
    ///
    /// # Panics
    /// Panics if no agent was ever [started](Self::start) on the host.
    #[track_caller]
    pub fn power_on(&mut self, host: u64) {
        let target = &self.world.hosts[index(host)];
        assert!(target.generation > 0, "host {host} has no configuration: start an agent on it first");
        if target.agent.is_none() {
            self.start_on(host, target.config.clone());
        }
    }

    /// Restarts the agent on a host. If the agent is running, the host first loses power.
    #[track_caller]
    pub fn restart(&mut self, host: u64) {
        self.power_off(host);
        self.power_on(host);
    }

    /// Cuts the power of a host and erases its disk.
    pub fn wipe(&mut self, host: u64) {
        self.power_off(host);
        let outcome = self.world.erase(index(host));
        self.settle(outcome);
    }

    /// Suspends the process on a host for `time`, as `SIGSTOP` does. Its clock keeps running, and its inputs are
    /// queued.
    pub fn pause(&mut self, host: u64, time: Duration) {
        self.world.pause_host(index(host), time);
    }

    /// Blocks an agent's thread for `time`. Other threads keep answering reads from its last published view.
    pub fn stall(&mut self, host: u64, time: Duration) {
        self.world.stall_agent(index(host), time);
    }

    /// Drops all packets from one host to another. The opposite direction stays open.
    pub fn cut(&mut self, from: u64, to: u64) {
        let link = (index(from), index(to));
        if self.network.cut.insert(link) {
            self.world.net.block(&[link]);
        }
    }

    /// Drops all packets between two sets of hosts, in both directions.
    pub fn partition(&mut self, some: &[u64], others: &[u64]) {
        for (one, other) in some.iter().flat_map(|one| others.iter().map(move |other| (*one, *other))) {
            self.cut(one, other);
            self.cut(other, one);
        }
    }

    /// Partitions a host from all other hosts that have ever run an agent.
    pub fn isolate(&mut self, host: u64) {
        let has_run = |other: &u64| *other != host && self.world.hosts[index(*other)].generation > 0;
        let others: Vec<u64> = (1..=MAX_HOSTS).filter(has_run).collect();
        self.partition(&[host], &others);
    }

    /// Drops all gossip from and to a host.
    pub fn drop_gossip(&mut self, host: u64) {
        self.drop_messages(host, &[MessageType::Gossip]);
    }

    /// Drops the requests from and to a host that use the server port. Gossip stays intact.
    pub fn drop_rpc(&mut self, host: u64) {
        use MessageType::{Append, Bootstrap, Forward, Heartbeat, LeaderQuery, PreVote, SnapshotChunk, Vote};
        self.drop_messages(host, &[Append, Bootstrap, Forward, Heartbeat, LeaderQuery, PreVote, SnapshotChunk, Vote]);
    }

    /// Drops the messages from a host that exceed a size, as a path with a smaller MTU does.
    pub fn drop_large_messages(&mut self, host: u64, max_bytes: usize) {
        let narrow = Narrow { from: index(host), above: max_bytes, loss_ppm: ppm(100), byte: Duration::ZERO };
        self.world.net.narrow(narrow.clone());
        self.network.narrow.push(narrow);
        self.world.disturb();
    }

    fn drop_messages(&mut self, host: u64, messages: &[MessageType]) {
        let host = Some(index(host));
        for &message in messages {
            let filter =
                Filter { message, host, treatment: Treatment::Drop, share_ppm: ppm(100), delay: Duration::ZERO };
            self.world.net.add_filter(filter.clone());
            self.network.filters.push(filter);
        }
        self.world.disturb();
    }

    /// Restores all links that were cut, and stops dropping gossip, requests and large messages.
    pub fn heal(&mut self) {
        let now = self.now();
        for filter in std::mem::take(&mut self.network.filters) {
            self.world.net.remove_filter(&filter, now);
        }
        for narrow in std::mem::take(&mut self.network.narrow) {
            self.world.net.widen(&narrow);
        }

        let links: Vec<_> = std::mem::take(&mut self.network.cut).into_iter().collect();
        self.world.net.unblock(&links);
        self.world.disturb();
    }

    /// Sets the range of packet latencies. Each packet gets a random latency in this range, so packets may be
    /// reordered.
    pub fn set_latency(&mut self, latency: Range<Duration>) {
        self.world.net.set_latency(latency.start, latency.end.saturating_sub(latency.start));
    }

    /// Limits the messages to a host, except gossip, to this many bytes per second. `None` removes the limit.
    pub fn limit_bandwidth(&mut self, host: u64, bytes_per_s: Option<u64>) {
        self.world.net.throttle(index(host), bytes_per_s);
    }

    /// Sets the percentage of packets that are lost.
    pub fn set_packet_loss(&mut self, percent: u32) {
        self.change_lossy(|lossy| lossy.loss_ppm = ppm(percent));
    }

    /// Sets the percentage of packets that arrive twice.
    pub fn set_packet_duplication(&mut self, percent: u32) {
        self.change_lossy(|lossy| lossy.duplicate_ppm = ppm(percent));
    }

    /// Sets the percentage of packets that are delayed by up to three seconds.
    pub fn set_packet_delay(&mut self, percent: u32) {
        self.change_lossy(|lossy| lossy.held_ppm = ppm(percent));
    }

    fn change_lossy(&mut self, change: impl FnOnce(&mut LossyNetwork)) {
        let sound = LossyNetwork { loss_ppm: 0, duplicate_ppm: 0, held_ppm: 0, held_ms: LONGEST_DELAY_MS };
        let mut lossy = self.network.lossy.take().unwrap_or_else(|| sound.clone());
        self.world.net.improve(&lossy);
        change(&mut lossy);
        if lossy != sound {
            self.world.net.worsen(lossy.clone());
            self.network.lossy = Some(lossy);
        }
        self.world.disturb();
    }

    /// Returns the settings of all disks. Changes apply to the operations that start afterwards.
    pub fn disks(&mut self) -> &mut Disks {
        self.world.disturb();
        &mut self.world.directed_mut().disks
    }

    /// Fills a host's disk if `is_full` is set, and otherwise frees its space again. Writes to preallocated parts of
    /// the log succeed even on a full disk.
    pub fn fill_disk(&mut self, host: u64, is_full: bool) {
        self.world.disturb();
        let full_disks = &mut self.world.directed_mut().full_disks;
        match is_full {
            true => full_disks.insert(index(host)),
            false => full_disks.remove(&index(host)),
        };
    }

    /// Adds a delay to each log write on a host. The disk does not batch writes, so they can pile up. A delay of zero
    /// ends the fault.
    pub fn delay_disk(&mut self, host: u64, delay: Duration) {
        self.world.disturb();
        self.world.hosts[index(host)].disk.syncs_each_write = !delay.is_zero();
        let delays = &mut self.world.directed_mut().disk_delays;
        match delay.is_zero() {
            true => delays.remove(&index(host)),
            false => delays.insert(index(host), delay),
        };
    }

    /// Ends all network and disk faults. Does not reset the latency range or restart hosts that are down.
    pub fn end_faults(&mut self) {
        self.heal();
        self.change_lossy(|lossy| (lossy.loss_ppm, lossy.duplicate_ppm, lossy.held_ppm) = (0, 0, 0));
        let directed = self.world.directed_mut();
        (directed.disks.stall_percent, directed.disks.no_room_percent, directed.disks.full) = (0, 0, false);
        directed.full_disks.clear();
        (1..=MAX_HOSTS).for_each(|host| self.delay_disk(host, Duration::ZERO));
    }
}

/// Converts a percentage to parts per million. Values above 100 are clamped to 100.
fn ppm(percent: u32) -> u32 {
    percent.min(100) * 10_000
}
