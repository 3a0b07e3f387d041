//! Sends the lock clients' calls and collects their outcomes. Operations on keys are recorded in the history, like
//! those of all other clients.

use bytes::Bytes;
use lictor_core::api::kv::Request as Kv;
use lictor_core::api::{Request, Response};
use lictor_core::id::{CallId, SessionId};
use lictor_core::time::{Duration, Instant};

use super::{LockClient, LockClients, RENEWAL_RETRY, Step};
use crate::check::CheckOutcome;
use crate::check::lock::Token;
use crate::kernel::history::{self, Outcome};
use crate::kernel::{Answer, Ask, OpenCall, World};

/// Keys and values that a transaction writes.
pub(super) type Writes = Vec<(Bytes, Bytes)>;

/// Purpose of a call.
#[derive(Clone, Debug)]
pub(super) enum Kind {
    /// Register the client's node with a passing check. If `is_healthy` is false, make the check fail or deregister the
    /// node instead.
    Register { is_healthy: bool },
    /// Create a session with this name.
    Create { name: String },
    /// Renew a session.
    Renew { id: SessionId },
    /// Destroy a session.
    Destroy,
    /// Read one session or list all sessions, possibly as a blocking query.
    List,
    /// Read all accounts in one transaction.
    Count,
    /// Apply `writes` in one transaction.
    Move { writes: Writes },
    /// Acquire a lock. `floor` is the highest fencing token that any client knew before the call.
    Take { key: Bytes, session: SessionId, floor: Token, writes: Writes },
    /// Read the holder of a lock.
    Read { key: Bytes, has_taken: bool, floor: Token },
    /// Block until a key changes.
    Wait,
    /// Release a lock.
    Release { key: Bytes, session: SessionId, writes: Writes },
}

/// The outcome of a call, queued for its client to process.
#[derive(Clone, Debug)]
pub(super) struct CallResult {
    pub(super) kind: Kind,
    pub(super) outcome: Outcome,
    pub(super) invoked: Instant,
}

impl LockClient {
    fn timeout(&mut self) -> Duration {
        let (low, high) = self.plan.timeout_ms;
        self.rng.duration(Duration::from_millis(low), Duration::from_millis(high + 1))
    }
}

impl LockClients {
    /// Sends a KV request and records it in the history.
    pub(super) fn ask_key(&mut self, world: &mut World, n: usize, request: Kv, kind: Kind) -> CheckOutcome {
        let timeout = self.all[n].timeout() + history::blocks(&request).unwrap_or_default() * 9 / 8;
        self.send(world, n, Ask::operation(request).within(timeout), kind);
        Ok(())
    }

    /// Sends a request without recording it in the history.
    pub(super) fn ask(&mut self, world: &mut World, n: usize, request: impl Into<Request>, kind: Kind) -> CheckOutcome {
        let request = request.into();
        let blocks = request.read_options().and_then(|read| read.wait).unwrap_or_default();
        let client = &mut self.all[n];
        let timeout = client.timeout() + blocks * 9 / 8;
        let leaves_silently = client.rng.one_in(2);
        self.send(world, n, Ask::new(request).within(timeout).leaves_silently_if(leaves_silently), kind);
        Ok(())
    }

    fn send(&mut self, world: &mut World, n: usize, ask: Ask, kind: Kind) {
        let renewed = if let Kind::Renew { id } = &kind { Some(*id) } else { None };
        let Some(id) = world.ask(self.all[n].host, ask.by(n)) else {
            let hosts = world.host_count() as u64;
            let client = &mut self.all[n];
            client.host = client.rng.below(hosts) as usize;
            // A renewal has a separate retry timer.
            match renewed {
                Some(id) => self.renew_in(world, n, id, RENEWAL_RETRY),
                None => self.act_soon(world, n),
            }
            return;
        };
        match renewed {
            Some(session) => {
                self.all[n].renewing = Some(id);
                world.record.promises.renewal_begins(session, id.0);
            }
            None => self.all[n].busy = Some(id),
        }
        self.open.insert(id, kind);
    }

    /// Checks the outcome of a finished call, and queues the outcome for the simulated client. The queue is needed
    /// because the client may be paused.
    pub(super) fn call_ended(
        &mut self,
        world: &mut World,
        id: CallId,
        call: &OpenCall,
        answer: Answer,
    ) -> CheckOutcome {
        let Some(kind) = self.open.remove(&id) else { return Ok(()) };
        if let Answer::Reply(reply) = &answer {
            self.check_lock_reply(world, call, &kind, reply)?;
        }
        let outcome = answer.outcome();
        self.check_lock_response(world, call, &kind, &outcome)?;
        if let Kind::Renew { id: session } = &kind {
            let now = world.now();
            world.record.promises.renewal_ends(*session, id.0, now);
        }
        self.all[call.client].results.push(CallResult { kind, outcome, invoked: call.invoked });
        self.timers.set(world, Duration::ZERO, (call.client, Step::Receive));
        Ok(())
    }

    /// Breaks all connections of one client.
    pub(super) fn lose_connections(&mut self, world: &mut World, n: usize) {
        let client = &mut self.all[n];
        client.host = client.rng.below(world.host_count() as u64) as usize;
        [client.busy, client.renewing].into_iter().flatten().for_each(|call| world.cancel(call));
    }
}

/// Converts a transaction's response to `Response::Done`, so that it can be handled like the response to a plain write.
pub(super) fn as_done(outcome: Outcome) -> Outcome {
    match outcome {
        Outcome::Answer(Response::Txn(done)) => Outcome::Answer(Response::Done(done.faults.is_empty())),
        other => other,
    }
}
