//! The small limits that apply while a client runs away.

use lictor_core::api::agent::{Reloadable, Request};
use lictor_core::api::rate_limit::Rate;
use lictor_core::api::storage;
use lictor_core::described::described_enum;
use lictor_core::io::Input;
use lictor_core::time::{Duration, Instant};
use serde::{Deserialize, Serialize};

use super::World;

/// The time in which a server that is not paused handles a reload.
const RELOAD_TIME: Duration = Duration::from_secs(1);

described_enum! {
    /// The records that a runaway client creates.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    #[non_exhaustive]
    pub enum Flood {
        /// Keys with large values.
        Keys,
        /// Sessions without a TTL.
        Sessions,
        /// Service instances in the catalog.
        Services,
        /// Keys, without a valid token.
        Denied,
    }
}

/// A runaway client, and the limits that the operator has set for the servers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Overload {
    /// The agent that the client uses.
    pub(crate) host: usize,
    pub(crate) flood: Flood,
    /// The storage quota in bytes.
    pub(crate) quota: u64,
    /// The writes per second that a server accepts, which is also the size of a burst.
    pub(crate) write_rate: u32,
}

impl World {
    /// Starts or ends an overload, and reloads the limits of the running servers.
    pub(crate) fn set_overload(&mut self, overload: Option<Overload>) {
        self.overload = overload;
        self.overloaded_until = Some(if overload.is_some() { Instant::NEVER } else { self.now + RELOAD_TIME });
        for host in 0..self.plan.servers() {
            self.reload_limits(host);
        }
    }

    /// Gives a running agent its memory limit, and the quota of the current overload.
    pub(super) fn send_storage_settings(&mut self, host: usize) {
        let mut settings = storage::Settings::default();
        settings.soft_memory_limit = self.hosts[host].soft_memory_limit;
        settings.memory_limit = self.hosts[host].memory_limit;
        // A crowd's memory limits are too small for the data of the other workloads.
        let configured = self.plan.has("crowd").then_some(1 << 30);
        settings.quota = self.overload.map(|overload| overload.quota).or(configured);
        self.feed(host, Input::Quota(settings));
    }

    /// Gives a running server the limits of the current overload, or its configured limits if there is none.
    pub(crate) fn reload_limits(&mut self, host: usize) {
        let config = &self.hosts[host].config;
        if self.agent(host).is_none() || !config.server {
            return;
        }

        let mut settings = Reloadable::of(config);
        if let Some(Overload { write_rate, .. }) = self.overload {
            settings.rate_limits.writes = Some(Rate::new(write_rate.into(), write_rate));
        }
        self.send_storage_settings(host);

        // This reload would undo those of the workloads that check their own reloads.
        if !self.plan.has("administrator") && !self.plan.has("agent_tokens") {
            self.tell(host, Request::Reconfigure(Box::new(settings)));
        }
    }
}
