//! The work that the agent does for its own node: services and checks, user events, and remote execution.
//!
//! | file | subject |
//! |---|---|
//! | `registrations.rs` | services and checks (see [`crate::registrations`]) |
//! | `permissions.rs` | authorization of requests about services and checks |
//! | `events.rs` | firing, receiving and listing user events |
//! | `exec.rs` | remote execution (see [`crate::exec`]) |

pub(super) mod events;
mod exec;
mod permissions;
mod registrations;

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::config::Config;
use crate::disk::file::FileName;
use crate::rng::Rng;
use crate::services::event;
use crate::services::exec::Runner;
use crate::services::exec::collector::Collector;
use crate::services::registrations::Registrations;
use crate::time::Instant;

/// The state machines that serve the agent's own node.
#[derive(Debug)]
pub(super) struct Services {
    pub(super) registrations: Registrations,
    /// The value of [`Registrations::missing_statuses`] at the end of the last batch.
    missing_statuses: Option<usize>,
    /// The recent user events that targeted this node.
    events: event::Buffer,
    /// The runner of remote execution jobs.
    pub(super) runner: Runner,
    /// The collector of command output from other nodes.
    pub(super) collector: Collector,
}

impl Services {
    pub(super) fn new(config: &Config, files: &BTreeMap<FileName, Bytes>, rng: Rng, now: Instant) -> Self {
        let mut registrations = Registrations::new(config, files, rng, now);
        registrations.enable_reports();

        Self {
            registrations,
            missing_statuses: None,
            events: event::Buffer::default(),
            runner: Runner::new(config.exec.clone(), &config.name),
            collector: Collector::new(config.exec.inbox_bytes),
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        let exec = Instant::earlier(self.runner.poll_timeout(), self.collector.poll_timeout());
        let registrations = Instant::earlier(self.registrations.poll_timeout(), self.registrations.next_probe());
        Instant::earlier(registrations, exec)
    }

    pub(super) fn handle_timeout(&mut self, now: Instant) {
        self.registrations.handle_timeout(now);
        self.runner.handle_timeout(now);
        self.collector.handle_timeout(now);
    }
}
