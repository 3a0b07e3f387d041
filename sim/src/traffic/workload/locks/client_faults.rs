//! Faults of lock clients. A client may pause, fail its health check, stop renewing its session, release a lock that it
//! does not hold, or destroy any session.

use bytes::Bytes;
use lictor_core::api::Request;
use lictor_core::api::catalog::{self, Deregistration};
use lictor_core::api::health::CRITICAL;
use lictor_core::api::session::Request as Sessions;
use lictor_core::api::txn::Verb;

use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};

use super::{CHECK, LockClient, SERVICE, Stage, Tie, lock_request, pick_session};
use crate::world::event_log::Kind;
use crate::world::kernel::{World, log_event};

impl LockClient {
    /// Injects a random fault, and returns the request that it causes. `key` is a random lock.
    pub(super) fn misbehave(&mut self, world: &mut World, rng: &mut Rng, key: Bytes) -> Option<Request> {
        match (rng.below(8), &mut self.session) {
            (0 | 1, _) => {
                let ttl = Duration::from_secs(self.plan.ttl_s.max(10));
                self.paused_until = world.now() + rng.duration(ttl / 2, ttl * 3);
                log_event!(world, Kind::Client, "{} pauses until {}", self.node, self.paused_until);
                None
            }
            (2, Some(lease)) => {
                log_event!(world, Kind::Client, "{} stops renewing its session", self.node);
                lease.renews_at = Instant::NEVER;
                world.abandon_session(lease.id);
                None
            }
            (3, _) if self.plan.tie == Tie::Own => Some(self.registration(world, rng, CRITICAL)),
            (4, _) if self.plan.tie == Tie::Own => {
                let mut what = Deregistration { node: self.node.clone(), ..Deregistration::default() };
                match rng.below(4) {
                    0 => CHECK.clone_into(&mut what.check_id),
                    1 => SERVICE.clone_into(&mut what.service_id),
                    _ => {}
                }
                Some(catalog::Request::Deregister(what).into())
            }
            (5, Some(_)) => self.destroy_session(),
            (6, Some(lease)) => {
                self.stage = Stage::Releasing;
                Some(lock_request(world, rng, Verb::Unlock, key, lease.id))
            }
            (7, _) => Some(Sessions::Destroy { id: pick_session(world, rng)? }.into()),
            _ => None,
        }
    }
}
