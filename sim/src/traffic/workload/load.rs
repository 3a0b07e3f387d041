//! Generates a steady load of writes through the servers, and occasional writes through otherwise idle client agents. A
//! monitor reads a key and the servers' health. The monitor checks that the cluster is not reported as healthy while
//! writes keep failing.

use lictor_core::api::kv::{PutMode, Request};
use lictor_core::api::{Error, ReadOptions, Response, operator};
use lictor_core::config::Config;
use lictor_core::id::CallId;
use lictor_core::time::{Duration, Instant};
use serde::{Deserialize, Serialize};

use super::client::{Client, Step};
use super::{Kind, Workload, json, read};
use crate::check::catch_up::CatchUp;
use crate::check::{CheckOutcome, Checker};
use crate::require;
use crate::world::fault::routine::FullDisks;
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::{Answer, Ask, OpenCall, World};
use crate::world::stats::{Counts, counts};

/// The registry entry of this workload.
pub(super) const KIND: Kind = Kind {
    key: "load",
    draw: |_, _| json(&LoadPlan::default()),
    build: |_, settings| {
        let plan: LoadPlan = read(settings)?;
        if plan.keys == 0 || plan.every_ms == 0 || plan.value_bytes > 64 << 10 {
            return Err(
                "`keys` and `every_ms` must be greater than 0, and `value_bytes` must be at most 65536".to_owned()
            );
        }
        Ok(Box::new(Load {
            plan,
            client: Client::new("load"),
            written: 0,
            failing_since: None,
            counts: Loaded::default(),
        }))
    },
};

/// The client numbers, which also serve as timer IDs.
const WRITER: usize = 0;
const MONITOR: usize = 1;
const OCCASIONAL_WRITER: usize = 2;

/// The request timeout of all clients. An agent must always answer before the timeout expires.
const TIMEOUT: Duration = Duration::from_secs(20);

/// How soon the servers must be reported as unhealthy once writes have started to fail.
const NOTICED_WITHIN: Duration = Duration::from_secs(2);

/// The settings of the load workload.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct LoadPlan {
    /// The number of keys, which are overwritten in rotation.
    keys: u64,
    /// The size of each value.
    value_bytes: usize,
    /// The interval between two writes.
    every_ms: u64,
}

impl Default for LoadPlan {
    fn default() -> Self {
        Self { keys: 100, value_bytes: 1_000, every_ms: 100 }
    }
}

counts! {
    /// Counts of the workload's calls.
    Loaded {
        /// Successful writes.
        written: "writes",
        /// Successful writes that went through an idle client agent.
        by_idle_agents: "through idle client agents",
        /// Writes that the leader rejected because it could not commit.
        refused: "refused because of full disks",
        /// Writes that failed because the leader could not commit them after appending them to its log.
        stuck: "failed after being appended",
        /// Reads that succeeded while writes failed.
        read_meanwhile: "reads served while writes failed",
    }
}

/// The load workload.
#[derive(Debug)]
struct Load {
    plan: LoadPlan,
    client: Client,
    /// The number of writes that were sent.
    written: u64,
    /// The start of the current series of failed writes. Every write since then has failed because the leader cannot
    /// commit.
    failing_since: Option<Instant>,
    counts: Loaded,
}

impl Load {
    fn put(&mut self) -> Request {
        self.written += 1;
        let mut value = format!("write {:08}", self.written).into_bytes();
        value.resize(self.plan.value_bytes, b'.');
        let key = format!("load/{}", self.written % self.plan.keys);
        Request::Put { key: key.into(), value: value.into(), flags: 0, mode: PutMode::Set }
    }

    /// Picks a random server, or a random client agent if `is_client_agent` is true. Skips hosts that have a slow link.
    fn pick(&mut self, world: &World, is_client_agent: bool) -> Option<usize> {
        let fits =
            |host: &usize| world.hosts[*host].plan.client == is_client_agent && world.net.bandwidth(*host).is_none();
        let hosts: Vec<usize> = (0..world.host_count()).filter(fits).collect();
        hosts.get(self.client.rng(world).below(hosts.len().max(1) as u64) as usize).copied()
    }
}

impl Workload for Load {
    fn name(&self) -> &'static str {
        "load"
    }

    fn configure(&self, _: usize, config: &mut Config) {
        // Keep the log short. Sending a snapshot over a slow link takes several seconds. In that time, the log grows
        // far beyond the length that the leader normally retains.
        let snapshots = &mut config.snapshots;
        (snapshots.bytes, snapshots.trailing_entries, snapshots.kept_bytes, snapshots.piece_bytes) =
            (1, 3, 8_000, 2_000);
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        vec![Box::new(CatchUp::default())]
    }

    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        [WRITER, MONITOR, OCCASIONAL_WRITER]
            .into_iter()
            .for_each(|client| world.set_timer(Duration::ZERO, client as u64));
        Ok(())
    }

    fn handle_timer(&mut self, world: &mut World, timer: u64) -> CheckOutcome {
        if !world.has_clients() {
            return Ok(());
        }
        let client = timer as usize;
        let (ask, pause_ms) = match client {
            WRITER => (Ask::new(self.put()), self.plan.every_ms),
            MONITOR if self.client.rng(world).one_in(2) => (Ask::new(operator::Request::AutopilotHealth), 500),
            MONITOR => (Ask::new(Request::Get { key: "load/1".into(), read: ReadOptions::default() }), 500),
            _ => (Ask::new(self.put()), self.client.rng(world).between(3_000, 12_000)),
        };
        if let Some(host) = self.pick(world, client == OCCASIONAL_WRITER) {
            self.client.send(world, Step::from(ask.by(client).within(TIMEOUT)).at(host))?;
        }
        world.set_timer(Duration::from_millis(pause_ms), timer);
        Ok(())
    }

    fn handle_answer(&mut self, world: &mut World, id: CallId, call: OpenCall, answer: Answer) -> CheckOutcome {
        self.client.receive(id, &call, &answer)?;
        let has_full_disks = world.sole_fault(FullDisks::KIND.name).is_some_and(|since| since <= call.invoked);
        match answer {
            Answer::TimedOut => require!(
                !has_full_disks,
                "disk-full/calls-end",
                [],
                "a call hung for {TIMEOUT:?} instead of failing while most disks were full"
            ),
            Answer::Reply(Ok(Response::Done(_))) => {
                self.failing_since = None;
                self.counts.written += 1;
                self.counts.by_idle_agents += u64::from(call.client == OCCASIONAL_WRITER);
            }
            Answer::Reply(Err(Error::CannotCommit { is_in_log, .. })) => {
                self.failing_since.get_or_insert(world.now());
                *(if is_in_log { &mut self.counts.stuck } else { &mut self.counts.refused }) += 1;
            }
            Answer::Reply(Ok(Response::KvEntries(_))) => {
                self.counts.read_meanwhile += u64::from(self.failing_since.is_some());
            }
            Answer::Reply(Ok(Response::Health(health))) => {
                let is_known = self.failing_since.is_some_and(|since| since + NOTICED_WITHIN <= call.invoked);
                require!(
                    !(has_full_disks && is_known && world.is_steady_since(call.invoked) && health.healthy),
                    "disk-full/reported-unhealthy",
                    [],
                    "all servers are reported as healthy, although writes have been failing for {NOTICED_WITHIN:?}"
                );
            }
            Answer::Reply(_) | Answer::Disconnected => {}
        }
        Ok(())
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![("load", self.counts.named())]
    }
}
