//! Faults of lock clients. A client may pause, lose its connections, fail its health check, stop renewing its session,
//! or destroy its own or another client's session. Sometimes the client reads the session list instead of suffering a
//! fault.

use bytes::Bytes;
use lictor_core::api::catalog::{self, Deregistration};
use lictor_core::api::health::CRITICAL;
use lictor_core::api::{Consistency, ReadOptions, session};
use lictor_core::id::{Index, SessionId};
use lictor_core::time::Duration;

use super::calls::Kind;
use super::{LOCKS, LockClients, Stage, Tie};
use crate::check::CheckOutcome;
use crate::event_log;
use crate::kernel::rng::RngExt as _;
use crate::kernel::{World, log_event};

impl LockClients {
    /// Injects a random fault into client `n`.
    pub(super) fn inject_client_fault(&mut self, world: &mut World, n: usize) -> CheckOutcome {
        self.counts.client_faults += 1;
        let others: Vec<SessionId> =
            self.all.iter().filter_map(|client| client.session.as_ref()).map(|mine| mine.id).collect();
        let locks = self.plan.locks;
        let client = &mut self.all[n];
        let own = client.session.as_ref().map(|mine| mine.id);
        let is_tied = client.plan.tie == Tie::Own;
        match (client.rng.below(9), own) {
            (0 | 1, _) => {
                let ttl = client.ttl().unwrap_or(Duration::from_secs(10));
                let until = world.now() + client.rng.duration(ttl / 2, ttl * 3);
                client.paused_until = until;
                client.is_paused_before_work = matches!(client.stage, Stage::Holding { left: 1.., .. });
                log_event!(world, event_log::Kind::Client, "lock client {n} pauses until {until}");
                self.act_soon(world, n);
                Ok(())
            }
            (2, _) => {
                self.lose_connections(world, n);
                self.act_soon(world, n);
                Ok(())
            }
            (3, Some(_)) => {
                log_event!(world, event_log::Kind::Client, "lock client {n} stops renewing its session");
                if let Some(mine) = &mut self.all[n].session {
                    mine.is_forgotten = true;
                }
                self.act_soon(world, n);
                Ok(())
            }
            (4, _) if is_tied => {
                client.is_registered = false;
                let request = client.registration(CRITICAL);
                self.ask(world, n, request, Kind::Register { is_healthy: false })
            }
            (5, _) if is_tied => {
                client.is_registered = false;
                let node = client.node.clone();
                let what = Deregistration { node, ..Deregistration::default() };
                self.ask(world, n, catalog::Request::Deregister(what), Kind::Register { is_healthy: false })
            }
            (6, Some(id)) => {
                client.forget_session();
                self.ask(world, n, session::Request::Destroy { id: id.to_string() }, Kind::Destroy)
            }
            (7, Some(id)) => {
                // Release a random lock, whether or not the client holds it.
                let key = Bytes::from_static(client.rng.pick(&LOCKS[..locks]).as_bytes());
                client.stage = Stage::Idle;
                self.release(world, n, key, id)
            }
            (8, _) if !others.is_empty() => {
                let id = client.rng.pick(&others).to_string();
                self.ask(world, n, session::Request::Destroy { id }, Kind::Destroy)
            }
            _ => self.read_sessions(world, n, &others),
        }
    }

    /// Reads sessions, or blocks until they change.
    fn read_sessions(&mut self, world: &mut World, n: usize, sessions: &[SessionId]) -> CheckOutcome {
        let client = &mut self.all[n];
        let stale = ReadOptions { consistency: Consistency::Stale, ..client.read() };
        let mut read = if client.rng.one_in(3) { stale } else { client.read() };
        if client.listed > Index(0) && client.rng.one_in(2) {
            read.index = client.listed;
            read.wait = Some(Duration::from_millis(*client.rng.pick(&[1_000, 5_000, 20_000])));
        }
        if !sessions.is_empty() && client.rng.one_in(2) {
            let id = *client.rng.pick(sessions);
            return self.ask(world, n, session::Request::Info { id: id.to_string(), read }, Kind::List);
        }
        self.ask(world, n, session::Request::List { read }, Kind::List)
    }
}
