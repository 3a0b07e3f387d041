//! The raw data from which metrics are computed. Reading it scans the catalog and makes system calls, so it may be
//! slow.

use std::collections::BTreeSet;
use std::fs;
use std::time::{SystemTime, UNIX_EPOCH};

use lictor_api::audit::Health;
use lictor_core::status::DiskUsage;
use lictor_core::store::Store;
use lictor_http::Connections;
use lictor_runtime::dns;
use lictor_runtime::statistics::{Statistics, count_checks};
use lictor_runtime::tls::Issued;
use rustix::process::{Resource, getrlimit};
use rustix::time::{ClockId, clock_gettime};

use super::requests::RequestCounts;
use crate::backup;
use crate::inspector::Findings;

/// The raw statistics from which the metrics are computed, sampled at one point in time.
pub(super) struct Readings<'m> {
    pub(super) agent: Statistics,
    /// The object counts of the store, or `None` on a client agent.
    pub(super) catalog: Option<Catalog>,
    pub(super) requests: RequestCounts,
    pub(super) dns: &'m dns::Counts,
    /// The certificate that the servers issue to this agent, or `None` if `auto_encrypt.tls` is not set.
    pub(super) issued: Option<&'m Issued>,
    /// The status of the audit log, or `None` if the audit log is disabled.
    pub(super) audit: Option<Health>,
    /// The statistics of scheduled snapshots, or `None` if they are disabled.
    pub(super) backups: Option<backup::Statistics>,
    pub(super) findings: Findings,
    pub(super) connections: Option<&'m Connections>,
    pub(super) process: Process,
    /// The disk capacity, or `None` if there is no data directory or its capacity cannot be read.
    pub(super) disk: Option<DiskUsage>,
}

/// Object counts of a server's store.
#[derive(Clone, Copy, Debug)]
pub(super) struct Catalog {
    pub(super) nodes: usize,
    pub(super) services: usize,
    pub(super) instances: usize,
    /// The number of checks that are passing, warning and critical.
    pub(super) checks: [usize; 3],
    pub(super) keys: usize,
    pub(super) tombstones: usize,
    pub(super) sessions: usize,
    pub(super) sessions_with_ttl: usize,
    pub(super) tokens: usize,
    pub(super) sizes: lictor_core::api::storage::Sizes,
}

impl Catalog {
    pub(super) fn count(store: &Store) -> Self {
        let instances = || store.nodes().flat_map(|node| store.services_of(&node.name));
        let checks = store.nodes().flat_map(|node| store.checks_of(&node.name));
        Self {
            nodes: store.nodes().count(),
            services: instances().map(|service| &*service.name).collect::<BTreeSet<&str>>().len(),
            instances: instances().count(),
            checks: count_checks(checks.map(|check| &*check.status)),
            keys: store.kv_len(),
            tombstones: store.tombstone_len(),
            sessions: store.sessions().count(),
            sessions_with_ttl: store.sessions().filter(|session| session.ttl.duration().is_some()).count(),
            tokens: store.tokens().count(),
            sizes: store.sizes(),
        }
    }
}

/// Resource usage of this process. A value that the system does not report is `None`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Process {
    pub(super) start_seconds: f64,
    pub(super) cpu_seconds: f64,
    pub(super) resident_bytes: Option<u64>,
    pub(super) virtual_bytes: Option<u64>,
    pub(super) threads: Option<u64>,
    pub(super) open_files: Option<usize>,
    pub(super) max_files: Option<u64>,
}

impl Process {
    pub(super) fn read(started: SystemTime) -> Self {
        let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
        let number = |name: &str| {
            let value = status.lines().find_map(|line| line.strip_prefix(name))?;
            value.split_whitespace().next()?.parse::<u64>().ok()
        };
        let cpu = clock_gettime(ClockId::ProcessCPUTime);
        Self {
            start_seconds: started.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64(),
            cpu_seconds: cpu.tv_sec as f64 + cpu.tv_nsec as f64 / 1e9,
            resident_bytes: number("VmRSS:").map(|kibibytes| kibibytes << 10),
            virtual_bytes: number("VmSize:").map(|kibibytes| kibibytes << 10),
            threads: number("Threads:"),
            // Listing the directory opens one descriptor, which must not be counted.
            open_files: fs::read_dir("/proc/self/fd").ok().map(|files| files.count().saturating_sub(1)),
            max_files: getrlimit(Resource::Nofile).current,
        }
    }
}
