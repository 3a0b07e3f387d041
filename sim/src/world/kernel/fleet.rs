//! Kernel support for the [incidents of a fleet](crate::fault::fleet): the real state of its services and tokens.

use std::collections::BTreeMap;

use lictor_core::io::Input;
use lictor_core::time::{Duration, Instant};

use super::workload::HostChange;
use super::{CheckOutcome, World};

/// What the incidents have done to one datacenter.
#[derive(Debug, Default)]
pub(crate) struct Fleet {
    /// The end of the latest outage of each host's service.
    pub(crate) outages: BTreeMap<usize, Instant>,
    /// The number of times that the services' token has been replaced.
    pub(crate) rotations: u32,
    /// The time until which registered services keep a replaced token.
    pub(crate) old_token_until: Instant,
    /// The host that ran before the latest blackout, and boots late.
    pub(crate) straggler: Option<usize>,
    /// The reconnect timeout of each client agent that has ever advertised one, by name.
    pub(crate) ephemeral: BTreeMap<String, Duration>,
}

impl World {
    /// Returns whether the check of a host's service would fail now.
    pub(crate) fn is_service_down(&self, host: usize) -> bool {
        self.fleet.outages.get(&host).is_some_and(|until| self.now < *until)
    }

    /// Gives a running agent its `advertise_reconnect_timeout`.
    pub(crate) fn send_reconnect_timeout(&mut self, host: usize) {
        let target = &self.hosts[host];
        let Some(timeout) = target.reconnect_timeout else {
            return;
        };
        if !target.config.server {
            self.fleet.ephemeral.insert(target.config.name.clone(), timeout);
        }
        self.feed(host, Input::ReconnectTimeout(timeout));
    }

    /// Stops a host without warning, and gives it an empty disk and a new node ID. The host keeps its name.
    pub(crate) fn replace_under_same_name(&mut self, host: usize) -> CheckOutcome {
        if !self.hosts[host].plan.client {
            return self.empty_server(host, false);
        }

        self.stop_for_good(host)?;
        let server = self.new_server(host);
        let target = &mut self.hosts[host];
        let name = target.config.name.clone();
        target.wipe(server);
        target.config.name = name;
        self.each_workload(|workload, world| workload.handle_host(world, host, HostChange::Wiped))
    }
}
