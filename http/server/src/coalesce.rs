//! Coalesces identical requests, so that a large response is serialized only once. Serialization also waits until there
//! is enough memory to buffer the response.
//!
//! Most responses are small and are serialized on the request's own task. Large responses follow the rules below. As a
//! result, a thousand clients that request the same large list use no more memory than a few clients would. They also
//! do not delay small requests.
//!
//! - Identical requests are handled one at a time. If a request arrived before the latest call to the agent, the
//!   request reuses that call's response. If the agent returns the same rows again, their JSON is reused.
//! - A request that already has a reply reuses the response for the same keys, and never gets an older result.
//! - A queued read does not keep the agent's reply in memory. The agent is called again once the read can proceed.
//! - Large responses are serialized on blocking threads. On a machine with several CPUs, these threads leave one CPU
//!   free.

use std::hash::{BuildHasher as _, Hash as _, Hasher as _, RandomState};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{FutureExt as _, stream};
use lictor_api::body_writer::{LongBody, Room};
use lictor_api::response::{WARNING, reply_and_warning};
use lictor_api::{Question, ReadHeaders};
use lictor_core::api::kv::Entries;
use lictor_core::api::{Call, ReadMeta, ReadOptions, Reply, Request, Response, exec, status};
use lictor_core::id::Index;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep, timeout_at};
use warp::Reply as _;
use warp::http::header::{CONTENT_LENGTH, HeaderValue};
use warp::http::{HeaderMap, StatusCode};

use crate::backend::Backend;
use crate::budgets::Share;
use crate::memory::{Memory, WAIT, busy, lost_response};
use crate::response::{self, HttpResponse};
use crate::watchers::{WatcherResponses, convert_short, may_keep};

/// How long a response stays cached after its last use.
const CACHE_TTL: Duration = Duration::from_secs(1);

/// The maximum number of cached responses. Once the cache is full, requests for other responses are not coalesced.
const MAX_CACHED: usize = 64;

/// The maximum number of attempts to serialize a response. Several attempts may be needed, because the response can
/// grow while the request waits for memory.
const ATTEMPTS: usize = 4;

/// The maximum number of keys whose fingerprint is computed on the request's own task.
const MAX_INLINE_KEYS: usize = 256;

/// Returns whether a call can be repeated without side effects.
fn is_repeatable(call: &Call) -> bool {
    match call.request.unwrapped() {
        Request::Agent(request) => request.is_read(),
        // Output that the client has not acknowledged is sent again.
        Request::Exec(request) => matches!(request, exec::Request::Collect { .. }),
        request => request.read_options().is_some(),
    }
}

/// Returns whether a call is a blocking query.
fn blocks(call: &Call) -> bool {
    call.request.unwrapped().read_options().is_some_and(|read| read.index > Index(0))
}

/// Converts a blocking query into a read that returns the current result immediately.
fn stop_blocking(call: &mut Call) {
    if let Some(read) = call.request.unwrapped_mut().read_options_mut() {
        *read = ReadOptions { consistency: read.consistency, ..ReadOptions::default() };
    }
}

/// Sends requests to the agent, and coalesces identical requests that have large responses.
pub(crate) struct Coalescer {
    call: Backend,
    cache: Arc<Cache>,
    watchers: WatcherResponses,
}

/// The cache of recently requested large responses.
#[derive(Default)]
struct Cache {
    lists: Mutex<Vec<Arc<CacheEntry>>>,
    /// Whether `lists` is non-empty. `lists` is usually empty, and checking this flag avoids taking the lock.
    has_entries: AtomicBool,
}

struct CacheEntry {
    question: Question,
    used: Mutex<Instant>,
    /// The cached response. A task holds this lock while it builds a new response.
    latest: tokio::sync::Mutex<Option<Answer>>,
}

/// A serialized large response.
struct Answer {
    /// The time just before the agent was called for this response. Any request that arrived before this time can reuse
    /// the response.
    asked: Instant,
    /// The index of the result, if it has one.
    index: Option<Index>,
    source: Source,
    status: StatusCode,
    headers: HeaderMap,
    chunks: Vec<Bytes>,
}

/// A cheap fingerprint of a cached response's data. Comparing fingerprints shows whether a new reply has the same
/// content.
enum Source {
    /// The agent's reply without its metadata. The reply shares its rows with the store.
    Rows(Response),
    /// The fingerprint of a KV listing. The first field is a hash of the keys and their modify indexes. The second
    /// field is the read's index, which is needed to detect a snapshot restore.
    Entries(u64, Index),
    Unknown,
}

impl Source {
    fn of(response: Response, meta: Option<ReadMeta>) -> Self {
        match (response, meta) {
            (Response::KvEntries(read), Some(meta)) => Self::Entries(Self::hash(&read.value), meta.index),
            (response, _) if response.shares_rows() => Self::Rows(response),
            _ => Self::Unknown,
        }
    }

    /// Returns the fingerprint of a reply, if that is quick to compute and keeps none of the reply's data in memory.
    fn without_data(reply: Option<&Reply>) -> Self {
        match reply {
            Some(Ok(Response::KvEntries(read))) if read.value.len() <= MAX_INLINE_KEYS => {
                Self::Entries(Self::hash(&read.value), read.meta.index)
            }
            _ => Self::Unknown,
        }
    }

    fn has_same_entries(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Entries(hash, index), Self::Entries(other_hash, other_index)) => {
                hash == other_hash && index == other_index
            }
            _ => false,
        }
    }

    fn is(&self, response: &Response, meta: ReadMeta) -> bool {
        match (self, response) {
            (Self::Entries(hash, index), Response::KvEntries(read)) => {
                *index == meta.index && *hash == Self::hash(&read.value)
            }
            (Self::Rows(rows), response) => rows == response,
            _ => false,
        }
    }

    fn hash(entries: &Entries) -> u64 {
        static SECRET: LazyLock<RandomState> = LazyLock::new(RandomState::new);
        let mut hasher = SECRET.build_hasher();
        entries.iter().for_each(|entry| (&entry.key, entry.modify_index.0).hash(&mut hasher));
        hasher.finish()
    }
}

/// The result of an attempt to build a response.
enum AttemptResult {
    /// The cached response is still valid, but must be sent with this updated metadata.
    Same(Answer, ReadMeta),
    Long(Answer),
    Short(HttpResponse),
    /// There is not enough memory for the response. The first field is the number of bytes needed. The second field
    /// holds the agent's reply, and is set only for a call that cannot be sent again.
    NoRoom(usize, Option<Reply>),
}

impl Answer {
    /// Builds an HTTP response for one client. The body shares the cached chunks instead of copying them.
    fn send(&self) -> HttpResponse {
        let length: usize = self.chunks.iter().map(Bytes::len).sum();
        // The stream drops its reference to each chunk once the chunk is sent.
        let chunks = self.chunks.clone().into_iter().map(Ok::<Bytes, std::io::Error>);
        let mut response = warp::reply::stream(stream::iter(chunks)).into_response();
        *response.status_mut() = self.status;
        response.headers_mut().clone_from(&self.headers);
        response.headers_mut().insert(CONTENT_LENGTH, HeaderValue::from(length));
        response
    }
}

impl Cache {
    fn lock(&self) -> MutexGuard<'_, Vec<Arc<CacheEntry>>> {
        self.lists.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn find(&self, question: &Question) -> Option<Arc<CacheEntry>> {
        if !self.has_entries.load(Ordering::Relaxed) {
            return None;
        }
        self.lock().iter().find(|list| list.question == *question).cloned()
    }

    fn remove(&self, list: &Arc<CacheEntry>) {
        let mut lists = self.lock();
        lists.retain(|other| !Arc::ptr_eq(other, list));
        self.has_entries.store(!lists.is_empty(), Ordering::Relaxed);
    }
}

impl CacheEntry {
    fn new(question: Question) -> Arc<Self> {
        Arc::new(Self { question, used: Mutex::new(Instant::now()), latest: tokio::sync::Mutex::default() })
    }

    fn used(&self) -> MutexGuard<'_, Instant> {
        self.used.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Coalescer {
    pub(crate) fn new(call: Backend) -> Self {
        Self { call, cache: Arc::default(), watchers: WatcherResponses::default() }
    }

    /// Calls the agent and converts its reply to a response. The future for a large response is boxed, so that the
    /// futures of other requests stay small.
    pub(crate) async fn answer(&self, mut question: Question, share: &Share<'_>) -> HttpResponse {
        let arrived = Instant::now();
        let mut is_write = false;
        let call = if is_repeatable(&question.call) {
            if self.cache.has_entries.load(Ordering::Relaxed)
                && let Some((list, headers)) = self.find_shared(&mut question)
            {
                let mut response = Box::pin(self.answer_long(list, arrived, None, share)).await;
                headers.add_to(response.headers_mut());
                return response;
            }
            question.call.clone()
        } else if matches!(question.call.request, Request::Cached(_)) {
            question.call.clone()
        } else {
            // Move the call instead of cloning it. A write's payload may be large, and is not needed to build the
            // response.
            let call = std::mem::replace(&mut question.call, Call::new(status::Request::Leader));
            question.call.datacenter.clone_from(&call.datacenter);
            is_write = !call.request.is_read();
            call
        };
        let (mut reply, warning) = reply_and_warning(self.call.submit(call.into()).await);
        let headers = question.unwrap_reply(&mut reply);
        let mut response = match self.respond_inline(&mut question, &reply) {
            Some(response) => response,
            None => {
                stop_blocking(&mut question.call);
                let is_shared = is_repeatable(&question.call);
                let list = if is_shared { self.list_of(question) } else { CacheEntry::new(question) };
                let has_run = is_write && reply.is_ok();
                let response = Box::pin(self.answer_long(list, arrived, Some(reply), share)).await;
                if has_run && response.status() == StatusCode::SERVICE_UNAVAILABLE { lost_response() } else { response }
            }
        };
        headers.add_to(response.headers_mut());
        if let Some(warning) = warning {
            response.headers_mut().append(WARNING, HeaderValue::from_static(warning));
        }
        response
    }

    /// Converts a reply on the current task. Returns `None` if the response is large.
    fn respond_inline(&self, question: &mut Question, reply: &Reply) -> Option<HttpResponse> {
        if !blocks(&question.call) {
            return convert_short(question, reply).map(response::of);
        }
        stop_blocking(&mut question.call);
        self.watchers.convert(question, reply).map(response::of)
    }

    /// Looks up a request in the cache before the agent is called. Returns the cache entry and the response headers.
    /// Returns `None` on a cache miss, for a blocking query, or if the headers depend on the agent's reply.
    fn find_shared(&self, question: &mut Question) -> Option<(Arc<CacheEntry>, ReadHeaders)> {
        let headers = question.fixed_headers().filter(|_| !blocks(&question.call))?;
        stop_blocking(&mut question.call);
        Some((self.cache.find(question)?, headers))
    }

    /// Returns the cache entry for a request, creating one if necessary. A new entry is not cached if the cache is
    /// full. An entry is evicted once it has been idle for `CACHE_TTL`.
    fn list_of(&self, question: Question) -> Arc<CacheEntry> {
        if let Some(list) = self.cache.find(&question) {
            return list;
        }
        let list = CacheEntry::new(question);
        let mut lists = self.cache.lock();
        if lists.len() >= MAX_CACHED || !may_keep(&list.question) {
            return list;
        }
        lists.push(Arc::clone(&list));
        self.cache.has_entries.store(true, Ordering::Relaxed);
        drop(lists);
        let (cache, unused) = (Arc::clone(&self.cache), Arc::clone(&list));
        tokio::spawn(async move {
            loop {
                sleep(CACHE_TTL).await;
                let is_unused = unused.used().elapsed() >= CACHE_TTL;
                if is_unused && unused.latest.try_lock().is_ok() {
                    return cache.remove(&unused);
                }
            }
        });
        list
    }

    /// Serves a request whose response is large, sharing the response between identical requests where possible.
    /// `arrived` is the time at which the request was received. `reply` is the agent's reply, if it is already
    /// available.
    async fn answer_long(
        &self,
        list: Arc<CacheEntry>,
        arrived: Instant,
        mut reply: Option<Reply>,
        share: &Share<'_>,
    ) -> HttpResponse {
        let is_repeatable = is_repeatable(&list.question.call);
        // A request that has to wait drops its reply, and keeps only these two.
        let own_meta = reply.as_mut().and_then(|reply| reply.as_mut().ok()?.meta_mut().copied());
        let own_source = Source::without_data(reply.as_ref());

        let mut choosing = pin!(share.memory());
        let memory = match choosing.as_mut().now_or_never() {
            Some(memory) => memory,
            None => {
                reply = reply.filter(|_| !is_repeatable);
                choosing.await
            }
        };
        let deadline = Instant::now() + WAIT;
        *list.used() = Instant::now();
        let mut latest = match list.latest.try_lock() {
            Ok(latest) => latest,
            Err(_) => {
                reply = None;
                let Ok(latest) = timeout_at(deadline, list.latest.lock()).await else { return busy() };
                latest
            }
        };

        if let Some(answer) = latest.as_ref() {
            if let Some(meta) = own_meta.filter(|_| answer.source.has_same_entries(&own_source)) {
                let mut response = answer.send();
                response::set_meta(&mut response, &meta);
                return response;
            }

            // A response from the time in which a query was blocked may lack the change that has woken the query.
            let is_current = answer.asked > arrived && answer.index >= own_meta.map(|meta| meta.index);
            if reply.is_none() && is_current {
                return answer.send();
            }
        }

        let mut reserved = None;
        for _ in 0..ATTEMPTS {
            let held = match Arc::clone(&memory.replies).try_acquire_owned() {
                Ok(held) => held,
                Err(_) => {
                    reply = reply.filter(|_| !is_repeatable);
                    let Ok(Ok(held)) = timeout_at(deadline, Arc::clone(&memory.replies).acquire_owned()).await else {
                        return busy();
                    };
                    held
                }
            };
            let (asked, given) = match reply.take() {
                Some(reply) => (arrived, reply),
                None => {
                    let asked = Instant::now();
                    let mut reply = self.call.call(list.question.call.clone()).await;
                    list.question.unwrap_reply(&mut reply);
                    (asked, reply)
                }
            };
            let attempt = Attempt { list: Arc::clone(&list), asked, reply: given, before: latest.take(), held };
            let pools = memory.clone();
            let reserved_before = reserved.take();
            let making = memory.convert_by(deadline, move || attempt.make(&pools, reserved_before));
            let made = match making.await {
                Ok(made) => made,
                Err(response) => return response,
            };
            *list.used() = Instant::now();
            match made {
                AttemptResult::Same(mut answer, meta) => {
                    let mut response = answer.send();
                    response::set_meta(&mut response, &meta);
                    // The requests that reuse this response need the new index too.
                    if answer.index <= Some(meta.index) {
                        answer.index = Some(meta.index);
                        answer.headers.clone_from(response.headers());
                    }
                    *latest = Some(answer);
                    return response;
                }
                AttemptResult::Long(answer) => return latest.insert(answer).send(),
                AttemptResult::Short(response) => return response,
                AttemptResult::NoRoom(length, kept) => {
                    reply = kept;
                    self.evict_unused();
                    let Some(room) = memory.reserve(length, deadline).await else { return busy() };
                    reserved = Some(room);
                }
            }
        }
        busy()
    }

    /// Frees memory by dropping the cached responses that are not locked.
    fn evict_unused(&self) {
        for list in &*self.cache.lock() {
            if let Ok(mut latest) = list.latest.try_lock() {
                *latest = None;
            }
        }
    }
}

/// One attempt to build a large response.
struct Attempt {
    list: Arc<CacheEntry>,
    asked: Instant,
    reply: Reply,
    /// The previously cached response.
    before: Option<Answer>,
    held: OwnedSemaphorePermit,
}

impl Attempt {
    fn make(self, memory: &Memory, reserved: Option<OwnedSemaphorePermit>) -> AttemptResult {
        let Self { list, asked, mut reply, before, held } = self;
        let take_meta = |reply: &mut Reply| reply.as_mut().ok().and_then(Response::meta_mut).map(std::mem::take);
        let meta = take_meta(&mut reply);
        if let (Some(before), Some(meta), Ok(value)) = (before, meta, &reply)
            && before.source.is(value, meta)
        {
            return AttemptResult::Same(Answer { asked: asked.max(before.asked), ..before }, meta);
        }
        if let (Ok(response), Some(meta)) = (&mut reply, meta) {
            *response.meta_mut().expect("the response has a metadata field, because `meta` was taken from it above") =
                meta;
        }
        let room = memory.room(reserved);
        let mut response = list.question.convert(&reply, Room::Shared(&room));
        let made = match response.extensions_mut().remove::<LongBody>() {
            None => AttemptResult::Short(response::of(response)),
            Some(LongBody::NoRoom(length)) => {
                let kept = (!is_repeatable(&list.question.call)).then_some(reply);
                AttemptResult::NoRoom(length.unwrap_or_default(), kept)
            }
            Some(LongBody::Written(chunks)) => {
                take_meta(&mut reply);
                let source = reply.map_or(Source::Unknown, |response| Source::of(response, meta));
                let (parts, _) = response.into_parts();
                let index = meta.map(|meta| meta.index);
                AttemptResult::Long(Answer {
                    asked,
                    index,
                    source,
                    status: parts.status,
                    headers: parts.headers,
                    chunks,
                })
            }
        };
        drop(held);
        made
    }
}

#[cfg(test)]
mod tests {
    use std::future::Future;
    use std::sync::atomic::AtomicUsize;

    use futures_util::future::join_all;
    use http_body_util::BodyExt as _;
    use lictor_core::api::Read;
    use lictor_core::api::catalog::Node;
    use lictor_core::api::kv::Entry;
    use tokio::sync::Semaphore;

    use super::*;
    use crate::budgets::Budgets;

    /// A fake agent that returns a fixed response and counts its calls. The agent replies only while `may_answer`
    /// has a permit.
    struct Agent {
        lists: Coalescer,
        memory: Memory,
        budgets: Arc<Budgets>,
        asked: Arc<AtomicUsize>,
        may_answer: Arc<Semaphore>,
    }

    impl Agent {
        async fn answer(&self, question: Question) -> HttpResponse {
            self.lists.answer(question, &self.budgets.share("", None)).await
        }
    }

    fn agent() -> Agent {
        let row = |n| Arc::new(Node { name: format!("node-{n}"), id: "x".repeat(1000), ..Node::default() });
        let value = (0..1000).map(row).collect();
        agent_with(Response::Nodes(Read { meta: ReadMeta { index: Index(7), ..ReadMeta::default() }, value }))
    }

    fn key(size: usize, index: Index) -> Response {
        let entry = Entry {
            key: Bytes::from_static(b"k"),
            value: vec![7; size].into(),
            flags: 0,
            create_index: index,
            modify_index: index,
            lock_index: 0,
            session: None,
        };
        Response::KvEntries(Read { meta: ReadMeta { index, ..ReadMeta::default() }, value: vec![Arc::new(entry)] })
    }

    fn agent_with(response: Response) -> Agent {
        let (asked, may_answer) = (Arc::<AtomicUsize>::default(), Arc::new(Semaphore::new(1)));
        let (count, gate) = (Arc::clone(&asked), Arc::clone(&may_answer));
        let call = Backend::new(move |_| {
            count.fetch_add(1, Ordering::SeqCst);
            let response = response.clone();
            let gate = Arc::clone(&gate);
            Box::pin(async move {
                let _permit = gate.acquire().await;
                Ok(response).into()
            })
        });
        let budgets = Budgets::new(None);
        let memory = budgets.share("", None).memory().now_or_never().unwrap().clone();
        Agent { lists: Coalescer::new(call), memory, budgets, asked, may_answer }
    }

    fn question(index: u64) -> Question {
        question_for(&format!("/v1/catalog/nodes?index={index}"))
    }

    fn question_for(path: &str) -> Question {
        let request = warp::http::Request::get(path).body(Bytes::new()).unwrap();
        match lictor_api::Api::new(lictor_api::Options::default()).translate(request, lictor_api::Peer::local()) {
            lictor_api::Translation::Ask(question) => question,
            other => panic!("{other:?}"),
        }
    }

    async fn body(response: HttpResponse) -> Bytes {
        assert_eq!((response.status().as_u16(), &response.headers()["x-consul-index"]), (200, &HeaderValue::from(7)));
        response.into_body().collect().await.unwrap().to_bytes()
    }

    #[tokio::test]
    async fn identical_requests_share_one_response() {
        let agent = agent();
        let unread = agent.answer(question(0)).await;
        let free = agent.memory.free_for_answers();
        assert_eq!(agent.asked.load(Ordering::SeqCst), 1);
        agent.may_answer.forget_permits(1);
        let mut asking = Box::pin(join_all((0..50).map(|_| agent.answer(question(0)))));
        // All requests arrive before the agent replies to the first.
        std::future::poll_fn(|cx| {
            assert!(asking.as_mut().poll(cx).is_pending());
            std::task::Poll::Ready(())
        })
        .await;
        agent.may_answer.add_permits(1);
        let responses = asking.await;
        assert_eq!(agent.asked.load(Ordering::SeqCst), 3, "once for the first of them, and once for all others");
        assert_eq!(agent.memory.free_for_answers(), free, "the rows are the same: so is their JSON");
        let first = body(unread).await;
        assert!(first.len() > 1_000_000);
        for response in responses {
            assert_eq!(body(response).await, first);
        }
    }

    #[tokio::test]
    async fn watchers_of_a_key_share_one_body_without_further_calls() {
        for size in [16 << 10, 500 << 10] {
            let agent = agent_with(key(size, Index(7)));
            let responses = join_all((0..20).map(|_| agent.answer(question_for("/v1/kv/k?index=3")))).await;
            assert_eq!(agent.asked.load(Ordering::SeqCst), 20);

            let mut starts = Vec::new();
            for response in responses {
                assert_eq!(response.headers()["x-consul-index"], "7");
                starts.push(response.into_body().frame().await.unwrap().unwrap().into_data().unwrap());
            }
            assert!(starts.iter().all(|start| start.as_ptr() == starts[0].as_ptr()), "a value of {size} bytes");
        }
    }

    #[tokio::test]
    async fn woken_query_does_not_get_a_response_from_before_the_change() {
        let agent = agent_with(key(100_000, Index(7)));
        let share = agent.budgets.share("", None);
        let list = CacheEntry::new(question_for("/v1/kv/k"));
        let answer =
            |arrived, index| agent.lists.answer_long(Arc::clone(&list), arrived, Some(Ok(key(100_000, index))), &share);

        // A plain read arrives after the query, and still holds the cache entry when the query wakes.
        let blocked_since = Instant::now();
        answer(blocked_since + Duration::from_millis(1), Index(6)).await;
        let held = list.latest.lock().await;
        let mut woken = Box::pin(answer(blocked_since, Index(7)));
        assert!(woken.as_mut().now_or_never().is_none());
        drop(held);

        assert_eq!(woken.await.headers()["x-consul-index"], "7");
    }

    #[tokio::test(start_paused = true)]
    async fn cached_response_is_evicted_after_its_last_use() {
        let agent = agent();
        let all = agent.memory.free_for_answers();
        let response = agent.answer(question(3)).await;
        assert!(agent.memory.free_for_answers() < all);
        drop(response);
        while agent.memory.free_for_answers() < all || agent.lists.cache.has_entries.load(Ordering::Relaxed) {
            sleep(CACHE_TTL).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn applied_write_is_not_reported_as_refused() {
        let agent = agent();
        let put = Request::from(lictor_core::api::kv::Request::Put {
            key: Bytes::from_static(b"k"),
            value: Bytes::new(),
            flags: 0,
            mode: lictor_core::api::kv::PutMode::Set,
        });
        let mut write = question(0);
        write.call = Call::new(put);

        let _all = agent.memory.reserve(usize::MAX, Instant::now() + WAIT).await.unwrap();
        let response = agent.answer(write).await;
        assert_eq!(response.status(), 500);
        assert!(!response.headers().contains_key("retry-after"));
        assert_eq!(agent.asked.load(Ordering::SeqCst), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn request_fails_with_503_if_memory_stays_exhausted() {
        let agent = agent();
        let all = agent.memory.reserve(usize::MAX, Instant::now() + WAIT).await.unwrap();
        assert_eq!(agent.answer(question(0)).await.status(), 503);
        drop(all);
        assert_eq!(agent.answer(question(0)).await.status(), 200);
    }
}
