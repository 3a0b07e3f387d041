//! The guest programs. They use only the public API of the client library.

use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError};

use lictor_client::{Client, Guard, LockError, LockOptions, Op};
use lictor_core::id::{Index, SessionId};
use lictor_core::time::Duration;

use super::settings::{Role, Settings, TTL};
use crate::traffic::guest::{Guest, Program};

pub(super) const LOCK: &str = "recipes/lock";
/// The key to which holders of the lock write their fencing tokens.
pub(super) const FENCED: &str = "recipes/fenced";
pub(super) const SEMAPHORE: &str = "recipes/semaphore";
/// The semaphore's list of holders.
pub(super) const RECORD: &str = "recipes/semaphore/.lock";
pub(super) const WATCHED: &str = "recipes/watched";

/// The time between a holder's steps, and between attempts to acquire the lock or a slot.
const STEP: Duration = Duration::from_secs(1);

/// A result that a guest program has received from the client library.
#[derive(Clone, Debug)]
pub(super) enum Report {
    /// The program calls `acquire`.
    Contending,
    /// `acquire` timed out.
    Busy,
    /// `acquire` succeeded. `token` is the fencing token, which only locks have.
    Acquired { session: SessionId, token: Option<Index> },
    /// `acquire` failed because the agent refused to create a session.
    NoSession,
    /// The program has a lock guard, and the future from `Guard::lost` is still pending. `is_lost` is the value that
    /// `Guard::is_lost` returned.
    Holding { session: SessionId, is_lost: bool },
    /// `Guard::lost` completed.
    Lost { session: SessionId },
    /// A watch was created.
    WatchStarted,
    /// A watch reported a change. The field holds the key's modify index and value, or `None` if the key does not
    /// exist.
    Changed(Option<(Index, bytes::Bytes)>),
    /// A watch failed and will retry after this delay.
    WatchFailed(Duration),
}

/// The queue of unchecked reports from all guests.
#[derive(Clone, Debug, Default)]
pub(super) struct Reports(Arc<Mutex<Vec<(usize, Report)>>>);

impl Reports {
    pub(super) fn take(&self) -> Vec<(usize, Report)> {
        std::mem::take(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// The state of one program.
#[derive(Clone)]
struct Context {
    number: usize,
    period: Duration,
    slots: u64,
    options: LockOptions,
    reports: Reports,
}

/// Returns the program of the guest with this number.
pub(super) fn build(settings: &Settings, number: usize, reports: &Reports) -> Program {
    let plan = &settings.clients[number];
    let mut options = LockOptions::default().ttl(TTL);
    if let Some(delay) = settings.lock_delay_ms {
        options = options.lock_delay(Duration::from_millis(delay));
    }
    let context = Context {
        number,
        period: Duration::from_millis(plan.period_ms),
        slots: settings.slots,
        options,
        reports: reports.clone(),
    };
    let role = plan.role;
    let main = move |guest: Guest| {
        let context = context.clone();
        async move {
            match role {
                Role::Locker | Role::Contender => context.contend(&guest, role).await,
                Role::Watcher => context.watch(&guest).await,
                Role::Publisher => context.publish(&guest.client()).await,
                Role::Evictor => context.evict(&guest.client()).await,
            }
        }
    };
    Program::new(plan.name.clone(), 0, main).at(plan.host)
}

impl Context {
    fn report(&self, report: Report) {
        self.reports.0.lock().unwrap_or_else(PoisonError::into_inner).push((self.number, report));
    }

    async fn contend(&self, guest: &Guest, role: Role) {
        let (client, options) = (guest.client(), || self.options.clone());
        for attempt in 0..u64::MAX {
            // Some timeouts end a wait for another holder, and others end before the first response.
            let timeout = match (attempt + self.number as u64) % 6 {
                0 => Duration::from_nanos(1),
                3 => Duration::from_millis(2),
                5 => STEP * 4,
                _ => Duration::MAX,
            };
            self.report(Report::Contending);
            let acquired = match role {
                Role::Locker => client.lock(LOCK).with(options()).acquire_within(timeout).await,
                _ => client.semaphore(SEMAPHORE, self.slots).with(options()).acquire_within(timeout).await,
            };
            match acquired {
                Ok(Some(guard)) => {
                    self.hold(guest, &guard).await;
                    // In the other attempts, dropping the guard releases the lock. If the release fails, the session
                    // expires.
                    if attempt % 2 == 0 {
                        let _ = guard.release().await;
                    }
                }
                Err(LockError::Session(_)) => self.report(Report::NoSession),
                Ok(None) => self.report(Report::Busy),
                Err(_) => {}
            }
            client.sleep(STEP).await;
        }
    }

    /// Works while holding the lock or semaphore slot. Returns after `self.period`, or as soon as `guard` reports that
    /// the lock is lost.
    async fn hold(&self, guest: &Guest, guard: &Guard) {
        let client = guest.client();
        let session = SessionId(guard.session().parse().expect("a session ID should be a UUID"));
        let token = guard.sequencer().map(|sequencer| sequencer.index);
        self.report(Report::Acquired { session, token: token.map(Index) });
        let (end, mut lost) = (client.now() + self.period, pin!(guard.lost()));
        while client.now() < end {
            if client.timeout(STEP, &mut lost).await.is_some() {
                guest.log("the guard reports that the lock is lost");
                return self.report(Report::Lost { session });
            }
            self.report(Report::Holding { session, is_lost: guard.is_lost() });
            // The write deliberately ignores `is_lost`: the fence alone must reject a former holder.
            if let Some(token) = token {
                let write = client.txn([guard.fence(), Op::set(FENCED, token.to_string())]);
                let _ = client.timeout(STEP * 2, write).await;
                // After a pause, this check runs before the guard's background task.
                if !guard.is_lost() {
                    self.report(Report::Holding { session, is_lost: false });
                }
            }
        }
    }

    async fn watch(&self, guest: &Guest) {
        let mut watch = guest.client().kv().get(WATCHED).watch();
        self.report(Report::WatchStarted);
        loop {
            match watch.next().await {
                Ok(change) => {
                    guest.log(format_args!("the watch reports index {}", change.index));
                    self.report(Report::Changed(change.value.map(|entry| (Index(entry.modify_index), entry.value))));
                }
                Err(error) => {
                    guest.log(format_args!("the watch fails: {error}"));
                    self.report(Report::WatchFailed(watch.retry_delay()));
                }
            }
        }
    }

    async fn publish(&self, client: &Client) {
        loop {
            client.sleep(self.period).await;
            // The second write often happens after a watch has received its response and before it sends the next
            // request.
            for _ in 0..2 {
                let _ = client.kv().put(WATCHED, client.now().as_millis().to_string()).await;
            }
        }
    }

    async fn evict(&self, client: &Client) {
        for round in 0..u64::MAX {
            client.sleep(self.period).await;
            let Ok(Some(entry)) = client.kv().get(LOCK).await else { continue };
            match entry.session {
                Some(session) if round % 2 == 0 => drop(client.sessions().destroy(&session).await),
                _ => drop(client.kv().delete(LOCK).await),
            }
        }
    }
}
