//! The ways on which a call reaches its server in one hop, for the tests of probes and of settlement.

use lictor_core::api::{Call, Request};
use lictor_core::id::CallId;
use lictor_core::rng::Rng;
use lictor_core::time::Duration;

use crate::harness::cluster::{Cluster, Shape, millis};

/// A cluster in which `host` forwards calls to `server`.
pub(super) struct Route {
    pub(super) cluster: Cluster,
    pub(super) host: usize,
    pub(super) server: usize,
    /// The age at which a call is overdue, and the interval between probes.
    pub(super) interval: Duration,
}

impl Route {
    /// Starts a route from a client agent, a follower or another datacenter.
    pub(super) fn draw(rng: &mut Rng) -> Result<Self, String> {
        let route = match rng.below(3) {
            0 => Self::from_client(rng)?,
            1 => {
                let cluster = Cluster::start(rng, Shape::of(2, 0), |_| {})?;
                let server = cluster.leader();
                Self { cluster, host: 1 - server, server, interval: millis(250) }
            }
            _ => {
                let cluster = Cluster::start(rng, Shape::LONE.with_remote(), |_| {})?;
                Self { cluster, host: 1, server: 0, interval: millis(1_000) }
            }
        };
        Ok(route)
    }

    /// Starts a route from a client agent to a single server.
    pub(super) fn from_client(rng: &mut Rng) -> Result<Self, String> {
        let cluster = Cluster::start(rng, Shape::of(1, 1), |_| {})?;
        Ok(Self { cluster, host: 1, server: 0, interval: millis(250) })
    }

    /// Sends a request to the host, for the server's datacenter.
    pub(super) fn send(&mut self, request: Request) -> CallId {
        self.cluster.send(self.host, Call { datacenter: Some("dc1".to_owned()), token: None, request })
    }
}
