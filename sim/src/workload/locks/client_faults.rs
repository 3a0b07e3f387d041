//! Faults of lock clients. A client may pause, fail its health check, stop renewing its session, release a lock that it
//! does not hold, or destroy any session. Sometimes the client reads sessions instead.

use bytes::Bytes;
use lictor_core::api::Request;
use lictor_core::api::catalog::{self, Deregistration};
use lictor_core::api::health::CRITICAL;
use lictor_core::api::session::Request as Sessions;
use lictor_core::api::txn::Verb;
use lictor_core::id::Index;
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};

use super::{LockClient, SESSION_NAME, Stage, Tie, lock_request, read_options};
use crate::event_log::Kind;
use crate::kernel::rng::RngExt as _;
use crate::kernel::{World, log_event};

impl LockClient {
    /// Injects a random fault, and returns the request that it causes. `key` is a random lock.
    pub(super) fn misbehave(&mut self, world: &mut World, rng: &mut Rng, key: Bytes) -> Option<Request> {
        let is_any = rng.one_in(4);
        let sessions = world.record.model.sessions.alive().filter(|session| is_any || session.name == SESSION_NAME);
        let ids: Vec<_> = sessions.map(|session| session.id).collect();
        let other = (!ids.is_empty()).then(|| rng.pick(&ids).to_string());
        match (rng.below(9), &mut self.session) {
            (0 | 1, _) => {
                let ttl = Duration::from_secs(self.plan.ttl_s.max(10));
                self.paused_until = world.now() + rng.duration(ttl / 2, ttl * 3);
                log_event!(world, Kind::Client, "{} pauses until {}", self.node, self.paused_until);
                None
            }
            (2, Some(lease)) => {
                log_event!(world, Kind::Client, "{} stops renewing its session", self.node);
                lease.renews_at = Instant::NEVER;
                None
            }
            (3, _) if self.plan.tie == Tie::Own => Some(self.registration(rng, CRITICAL)),
            (4, _) if self.plan.tie == Tie::Own => {
                let what = Deregistration { node: self.node.clone(), ..Deregistration::default() };
                Some(catalog::Request::Deregister(what).into())
            }
            (5, Some(_)) => self.destroy_session(),
            (6, Some(lease)) => {
                self.stage = Stage::Releasing;
                Some(lock_request(world, rng, Verb::Unlock, key, lease.id))
            }
            (7, _) => Some(Sessions::Destroy { id: other? }.into()),
            _ => {
                let index = *rng.pick(&[Index(0), self.listed]);
                let read = read_options(rng, index);
                Some(match other.filter(|_| rng.one_in(2)) {
                    Some(id) => Sessions::Info { id, read }.into(),
                    None => Sessions::List { read }.into(),
                })
            }
        }
    }
}
