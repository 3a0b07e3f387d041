//! Tests scheduled snapshots across leader changes, restarts and disk failures. The tests drive each server's
//! [`Schedule`] as the agent process does. A list of file names stands in for the backup directory.

use std::collections::BTreeMap;

use lictor_core::api::{Response, agent};
use lictor_core::backup::{Clocks, Report, Schedule, TAG};
use lictor_core::config::DATACENTER_ID_TAG;
use lictor_core::io::Input;
use lictor_core::time::Duration;
use lictor_sim::Cluster;
use lictor_tests::sweep;

use crate::quiet::three_servers;
use crate::support::SECOND;

const INTERVAL: Duration = Duration::from_secs(60);
const RETAIN: usize = 2;

/// Files that belong to the operator, or to another datacenter that shares the backup directory.
const FOREIGN: [&str; 2] = ["backup.snap", "lictor-dc1-east-1000000000000.snap"];

struct Servers {
    cluster: Cluster,
    schedules: BTreeMap<u64, Schedule>,
    directories: BTreeMap<u64, Vec<String>>,
    time_of_day: Duration,
    is_full: bool,
    /// The times at which snapshots were saved.
    saved: Vec<Duration>,
    failed: Vec<Duration>,
}

impl Servers {
    fn start(seed: u64) -> Self {
        let mut servers = Self {
            cluster: three_servers(seed),
            schedules: BTreeMap::new(),
            directories: (1..=3).map(|host| (host, FOREIGN.map(str::to_owned).to_vec())).collect(),
            time_of_day: Duration::from_secs(1_800_000_000),
            is_full: false,
            saved: Vec::new(),
            failed: Vec::new(),
        };
        (1..=3).for_each(|host| servers.start_schedule(host));
        servers
    }

    fn clocks(&self, host: u64) -> Clocks {
        Clocks::new(self.cluster.clock_of(host), self.time_of_day)
    }

    fn start_schedule(&mut self, host: u64) {
        let mut schedule = Schedule::new("dc1", INTERVAL, RETAIN, self.cluster.clock_of(host));
        schedule.handle_listing(self.clocks(host), &self.directories[&host]);
        self.schedules.insert(host, schedule);
    }

    fn restart(&mut self, host: u64) {
        self.cluster.restart(host);
        self.start_schedule(host);
    }

    fn members(&mut self, host: u64) -> Vec<agent::Member> {
        match self.cluster.ask(host, agent::Request::Members { wan: false }) {
            Ok(Response::Members(members)) => members,
            other => panic!("{other:?}"),
        }
    }

    fn run(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.cluster.run(SECOND);
            self.time_of_day += SECOND;
            (1..=3).for_each(|host| self.poll(host));
        }
    }

    fn poll(&mut self, host: u64) {
        let (members, clocks) = (self.members(host), self.clocks(host));
        let (view, schedule) = (self.cluster.agent(host).view(), self.schedules.get_mut(&host).unwrap());
        if schedule.needs_members(clocks, view) {
            schedule.handle_members(clocks, &members);
        }
        if let Some(save) = schedule.poll_save(clocks, view) {
            assert!(self.cluster.agent(host).raft().is_leader(), "follower {host} saves a snapshot");
            let directory = self.directories.get_mut(&host).unwrap();
            let result = if self.is_full {
                self.failed.push(self.time_of_day);
                Err("no space left on device, ".repeat(30))
            } else {
                self.saved.push(self.time_of_day);
                directory.push(save.name.clone());
                Ok(directory.clone())
            };
            let obsolete = schedule.handle_saved(clocks, result);
            directory.retain(|name| !obsolete.contains(name));
            assert!(if self.is_full { obsolete.is_empty() } else { directory.contains(&save.name) }, "{obsolete:?}");
            let times = directory.iter().filter_map(|name| schedule.names().time_of(name));
            let past = times.filter(|time| *time <= self.time_of_day).count();
            assert!(directory[..2] == FOREIGN && past <= RETAIN, "{directory:?}");
        }
        if let Some(report) = schedule.poll_report(clocks) {
            self.cluster.input(host, Input::Backups(report));
        }
    }

    /// Returns the backup failures that `host` has learned from gossip.
    fn failures_at(&mut self, host: u64) -> Vec<String> {
        self.members(host).iter().filter_map(|member| Report::parse(member.tags.get(TAG)?)?.failure).collect()
    }
}

fn gaps(times: &[Duration]) -> Vec<u64> {
    times.windows(2).map(|pair| (pair[1] - pair[0]).as_secs()).collect()
}

#[test]
#[ignore = "slow"]
fn backups_keep_their_schedule_through_restarts_and_leader_changes() {
    let rounds: usize = sweep(7, 12);
    for seed in 0..sweep(1, 2) {
        let mut servers = Servers::start(seed);
        for round in 0..rounds {
            servers.run(23);
            match servers.cluster.leader() {
                Some(leader) if round % 5 != 4 => servers.restart(leader),
                _ => (1..=3).for_each(|host| servers.restart(host)),
            }
        }
        let gaps = gaps(&servers.saved);
        assert!(
            gaps.len() >= rounds.div_ceil(4) && gaps.iter().all(|gap| (60..=80).contains(gap)),
            "seed {seed}: {gaps:?}"
        );
    }
}

#[test]
#[ignore = "slow"]
fn failed_backup_is_retried_and_reported_until_one_succeeds() {
    let mut servers = Servers::start(1);
    let intervals = sweep(0, 2);
    servers.run(30 + INTERVAL.as_secs() * intervals);
    servers.is_full = true;
    servers.run(sweep(190, 250));
    assert_eq!(gaps(&servers.failed)[..4], [10, 20, 40, 60]);
    let follower = servers.cluster.follower();
    assert!(matches!(&servers.failures_at(follower)[..], [cause] if cause.starts_with("no space left")));
    servers.is_full = false;
    servers.run(65);
    assert_eq!((servers.saved.len() as u64, servers.failures_at(follower)), (intervals + 2, Vec::new()));
}

#[test]
#[ignore = "slow"]
fn clock_that_is_set_back_neither_stops_backups_nor_deletes_the_newest() {
    let mut servers = Servers::start(2);
    servers.run(sweep(90, 150));
    servers.time_of_day -= Duration::from_hours(24);
    servers.saved.clear();
    servers.run(150);
    assert_eq!(gaps(&servers.saved), [60, 60]);
    // Files with future timestamps are not deleted, and do not cause new files to be deleted.
    let directory = &servers.directories[&servers.cluster.leader().unwrap()];
    assert_eq!(directory.len(), FOREIGN.len() + 2 * RETAIN, "{directory:?}");
}

#[test]
fn report_is_advertised_although_a_cluster_id_does_not_fit_in_the_tags() {
    // The datacenter ID takes 45 bytes. The rest holds the report's 24 bytes, but not the log ID's 26.
    const FREE_BYTES: usize = 70;
    const REPORT: &str = "60000,,";

    let mut cluster = Cluster::servers_with(1, 1, |config| {
        config.settings.revision.push('0');
        let used: usize = config.identity().tags.iter().map(|(tag, value)| tag.len() + value.len() + 4).sum();
        config.settings.revision.push_str(&"0".repeat(512 - FREE_BYTES - used));
    });

    cluster.input(1, Input::Backups(Report::parse(REPORT).unwrap()));
    cluster.wait_for("n1 advertises its report", INTERVAL, |cluster| {
        let tags = &cluster.agent(1).gossip().member("n1").unwrap().tags;
        tags.contains_key(DATACENTER_ID_TAG) && tags.get(TAG).is_some_and(|report| report == REPORT)
    });
}
