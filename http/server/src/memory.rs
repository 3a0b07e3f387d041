//! The memory pools of one class of clients, shared by all their connections. [`crate::budgets`] chooses the class.
//!
//! A request body counts as its bytes arrive, until its pool is half full. A parsed request counts until it is
//! answered. A response chunk counts until it has been sent to every client that shares the chunk. Small requests and
//! responses do not count, because the connection limit already bounds how many can exist.
//!
//! A request waits only for memory that it does not use yet. If a pool has no space for something that already exists,
//! the request drops it or fails at once.

use std::cell::RefCell;
use std::sync::Arc;
use std::thread::available_parallelism;
use std::time::Duration;

use lictor_api::body_writer::{Budget, CHUNK_BYTES, Lease};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout_at};
use warp::http::StatusCode;
use warp::http::header::{HeaderValue, RETRY_AFTER};

use crate::response::{self, HttpResponse};

/// The total memory limits for request bodies (`BODIES`) and for responses (`ANSWERS`). `BODIES` excludes the
/// connection buffers. Including those buffers, requests use at most 128 MiB.
const BODIES: usize = 112 << 20;
const ANSWERS: usize = 96 << 20;

/// The memory limits for parsed requests (`REQUESTS`), and for the forms that the web UI is processing (`FORMS`).
const REQUESTS: usize = 96 << 20;
const FORMS: usize = 64 << 20;

/// The memory limit of the process from which on the pools above have their full size. They shrink in proportion below
/// it, down to an eighth.
const FULL_MEMORY_MIB: u64 = 1024;

/// The total size of the large writes that the agent handles at the same time. Further ones wait in their bodies' memory.
/// Otherwise they would be copied into every queue up to the followers' disks, and delay small writes and heartbeats.
const WRITES: usize = 4 << 20;

/// The maximum number of large JSON bodies that are parsed concurrently. [`lictor_api::check_json_limits`] bounds the
/// memory of each.
const PARSERS: usize = 4;

/// The maximum number of large agent replies in memory at the same time. Each reply takes about as much memory as its
/// JSON, unless the reply shares its rows with the store.
const REPLIES: usize = 4;

/// The number of bytes per permit. A permit covers more than one byte because a semaphore can grant at most `u32::MAX`
/// permits at once.
const UNIT: usize = 1 << 10;

/// The maximum number of large responses that are serialized concurrently.
const CONVERSIONS: usize = 4;

/// The timeout for a request that waits for memory.
pub(crate) const WAIT: Duration = Duration::from_secs(10);

/// The memory pools of one class of clients.
#[derive(Clone, Debug)]
pub(crate) struct Memory {
    pub(crate) bodies: Pool,
    pub(crate) requests: Pool,
    pub(crate) forms: Pool,
    pub(crate) writes: Pool,
    answers: Pool,
    pub(crate) parsers: Arc<Semaphore>,
    pub(crate) replies: Arc<Semaphore>,
    conversions: Arc<Semaphore>,
}

/// A limited amount of memory. Anything that is larger than the pool takes the whole pool.
#[derive(Clone, Debug)]
pub(crate) struct Pool {
    free: Arc<Semaphore>,
    pub(crate) bytes: usize,
}

/// Memory from one [`Pool`]. It is released on drop.
#[derive(Debug, Default)]
pub(crate) struct Held(Option<OwnedSemaphorePermit>);

impl Held {
    pub(crate) fn bytes(&self) -> usize {
        self.0.as_ref().map_or(0, |held| held.num_permits() * UNIT)
    }

    pub(crate) fn add(&mut self, more: OwnedSemaphorePermit) {
        match &mut self.0 {
            Some(held) => held.merge(more),
            none => *none = Some(more),
        }
    }
}

impl Pool {
    pub(crate) fn new(bytes: usize) -> Self {
        Self { free: Arc::new(Semaphore::new(bytes / UNIT)), bytes }
    }

    pub(crate) fn free_bytes(&self) -> usize {
        self.free.available_permits() * UNIT
    }

    /// Takes memory, or returns `None` if it is not available by the deadline.
    pub(crate) async fn take(&self, bytes: usize, deadline: Instant) -> Option<OwnedSemaphorePermit> {
        timeout_at(deadline, Arc::clone(&self.free).acquire_many_owned(self.units(bytes))).await.ok()?.ok()
    }

    /// Takes memory, or returns `None` if it is not available now.
    pub(crate) fn try_take(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.free).try_acquire_many_owned(self.units(bytes)).ok()
    }

    fn units(&self, bytes: usize) -> u32 {
        bytes.min(self.bytes).div_ceil(UNIT) as u32
    }
}

/// The memory budget for one response body.
#[derive(Debug)]
pub(crate) struct ResponseBudget {
    memory: Arc<Semaphore>,
    /// The memory that was reserved in advance.
    reserved: RefCell<Option<OwnedSemaphorePermit>>,
    /// Whether the reservation covers the whole pool. If so, the body may exceed the pool's size.
    has_all: bool,
}

impl Budget for ResponseBudget {
    fn take(&self) -> Option<Lease> {
        let units = CHUNK_BYTES / UNIT;
        let reserved = self.reserved.borrow_mut().as_mut().and_then(|reserved| reserved.split(units));
        let permit = reserved.or_else(|| Arc::clone(&self.memory).try_acquire_many_owned(units as u32).ok());
        (permit.is_some() || self.has_all).then(|| Box::new(permit) as Lease)
    }
}

impl Memory {
    /// Creates the pools for clients with a valid token, or for all clients if access control is disabled.
    pub(crate) fn new(memory_limit: Option<u64>) -> Self {
        Self::divided_by(1, memory_limit)
    }

    /// Creates the pools for clients without a valid token.
    pub(crate) fn anonymous(memory_limit: Option<u64>) -> Self {
        Self::divided_by(2, memory_limit)
    }

    fn divided_by(divisor: usize, memory_limit: Option<u64>) -> Self {
        let mib =
            memory_limit.map_or(FULL_MEMORY_MIB, |bytes| (bytes >> 20).clamp(FULL_MEMORY_MIB / 8, FULL_MEMORY_MIB));
        let pool = |full: usize| {
            let bytes = full / FULL_MEMORY_MIB as usize * mib as usize / divisor;
            Pool::new(bytes.next_multiple_of(CHUNK_BYTES))
        };

        // Leave one processor free for small requests.
        let processors = available_parallelism().map_or(1, usize::from);
        let conversions = processors.saturating_sub(1).clamp(1, CONVERSIONS);
        Self {
            bodies: pool(BODIES),
            requests: pool(REQUESTS),
            forms: pool(FORMS),
            writes: Pool::new(WRITES),
            answers: pool(ANSWERS),
            parsers: Arc::new(Semaphore::new(PARSERS / divisor)),
            replies: Arc::new(Semaphore::new(REPLIES / divisor)),
            conversions: Arc::new(Semaphore::new(conversions)),
        }
    }

    /// Runs a slow task, such as serializing a response, on a blocking thread. Only a few such tasks run concurrently.
    pub(crate) async fn convert<T: Send + 'static>(
        &self,
        task: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, HttpResponse> {
        self.convert_by(Instant::now() + WAIT, task).await
    }

    /// Runs a slow task like `convert`, but with an explicit deadline. Fails with status 503 if the task cannot start
    /// before the deadline, and with status 500 if the task panics.
    pub(crate) async fn convert_by<T: Send + 'static>(
        &self,
        deadline: Instant,
        task: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, HttpResponse> {
        let Ok(Ok(converting)) = timeout_at(deadline, Arc::clone(&self.conversions).acquire_owned()).await else {
            return Err(busy());
        };
        let done = spawn_blocking(move || {
            // Move the permit into the task, because the task keeps running if the client disconnects.
            let _converting = converting;
            task()
        });
        done.await.map_err(|_| response::plain(StatusCode::INTERNAL_SERVER_ERROR, "failed to encode the response"))
    }

    /// Reserves memory for a response of `length` bytes. Pass the reservation to [`room`](Self::room). A response that
    /// is larger than the pool reserves the whole pool. Returns `None` if the deadline passes first.
    pub(crate) async fn reserve(&self, length: usize, deadline: Instant) -> Option<OwnedSemaphorePermit> {
        // A partial chunk is charged as a full one.
        self.answers.take(length.min(self.answers.bytes).next_multiple_of(CHUNK_BYTES), deadline).await
    }

    /// Returns the number of free bytes in the response pool.
    #[cfg(test)]
    pub(crate) fn free_for_answers(&self) -> usize {
        self.answers.free_bytes()
    }

    /// Returns the budget for a response: its reservation, plus any free memory in the pool.
    pub(crate) fn room(&self, reserved: Option<OwnedSemaphorePermit>) -> ResponseBudget {
        let has_all = reserved.as_ref().is_some_and(|reserved| reserved.num_permits() >= self.answers.bytes / UNIT);
        ResponseBudget { memory: Arc::clone(&self.answers.free), reserved: RefCell::new(reserved), has_all }
    }
}

/// Returns the 503 response for a request that cannot be served within the memory limits.
pub(crate) fn busy() -> HttpResponse {
    let mut response = response::plain(StatusCode::SERVICE_UNAVAILABLE, BUSY);
    response.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("1"));
    response
}

/// Returns the response for a write that has run, but whose result does not fit into the memory limits. [`busy`] would
/// tell the client that a retry is safe.
pub(crate) fn lost_response() -> HttpResponse {
    let text = "the agent has no memory for the response; a write may or may not have taken place";
    response::plain(StatusCode::INTERNAL_SERVER_ERROR, text)
}

/// The text of [`busy`].
pub(crate) const BUSY: &str = "the agent has reached its memory limit for requests and responses: try again later";

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use lictor_api::body_writer::{LongBody, Room};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn oversized_response_reserves_the_whole_pool() {
        let memory = Memory::new(None);
        let soon = || Instant::now() + WAIT;
        let half = memory.reserve(ANSWERS / 2, soon()).await.unwrap();
        assert!(memory.reserve(ANSWERS, soon()).await.is_none());
        drop(half);
        let all = memory.reserve(10 * ANSWERS, soon()).await.unwrap();
        assert!(memory.reserve(1, soon()).await.is_none());
        drop(memory.room(Some(all)));
        assert_eq!(memory.answers.free_bytes(), ANSWERS);
    }

    fn write(room: Room<'_>, length: usize) -> Option<LongBody> {
        // Subtract 2 for the quotes around the JSON string.
        let target = lictor_api::response::Target::within(room);
        lictor_api::response::json(&"x".repeat(length - 2), target).extensions_mut().remove::<LongBody>()
    }

    #[test]
    fn large_body_is_charged_and_released_chunk_by_chunk() {
        let memory = Arc::new(Semaphore::new(4 * CHUNK_BYTES / UNIT));
        let room = || ResponseBudget { memory: Arc::clone(&memory), reserved: RefCell::new(None), has_all: false };
        let Some(LongBody::Written(mut chunks)) = write(Room::Shared(&room()), 3 * CHUNK_BYTES + 1) else {
            panic!("no room")
        };
        assert_eq!(chunks.iter().map(Bytes::len).collect::<Vec<_>>(), [CHUNK_BYTES, CHUNK_BYTES, CHUNK_BYTES, 1]);
        assert_eq!(memory.available_permits(), 0);
        let also_read = chunks.clone();
        chunks.truncate(1);
        assert_eq!(memory.available_permits(), 0, "somebody else reads the others");
        drop(also_read);
        assert_eq!(memory.available_permits(), 3 * CHUNK_BYTES / UNIT);
        let too_long = write(Room::Shared(&room()), 4 * CHUNK_BYTES);
        assert!(matches!(too_long, Some(LongBody::NoRoom(Some(length))) if length == 4 * CHUNK_BYTES), "{too_long:?}");
        assert_eq!(memory.available_permits(), 3 * CHUNK_BYTES / UNIT, "what was written has gone");
    }

    #[test]
    fn body_larger_than_the_pool_is_written_if_it_reserved_the_whole_pool() {
        let memory = Arc::new(Semaphore::new(2 * CHUNK_BYTES / UNIT));
        let all = Arc::clone(&memory).try_acquire_many_owned(2 * (CHUNK_BYTES / UNIT) as u32).unwrap();
        let room = ResponseBudget { memory: Arc::clone(&memory), reserved: RefCell::new(Some(all)), has_all: true };
        let body = write(Room::Shared(&room), 5 * CHUNK_BYTES);
        assert!(matches!(&body, Some(LongBody::Written(chunks)) if chunks.len() == 5), "{body:?}");
        drop((body, room));
        assert_eq!(memory.available_permits(), 2 * CHUNK_BYTES / UNIT);
    }

    #[test]
    fn small_bodies_are_not_marked_as_long() {
        assert!(write(Room::Any, 3 * CHUNK_BYTES).is_none() && write(Room::OneChunk, CHUNK_BYTES).is_none());
        assert!(matches!(write(Room::OneChunk, CHUNK_BYTES + 1), Some(LongBody::NoRoom(None))));
        let memory = Arc::new(Semaphore::new(CHUNK_BYTES / UNIT));
        assert!(
            write(Room::Shared(&ResponseBudget { memory, reserved: RefCell::new(None), has_all: false }), CHUNK_BYTES)
                .is_none()
        );
    }
}
