//! Long answers: made once for all who ask for the same, and only while there is memory to keep them until they are read.
//!
//! Most answers are short, and are converted where they arrive. The others are bound to these rules, so that a thousand clients
//! that want a long list take no more memory than a few, and no time from those who want something small:
//!
//! - Equal questions have their turn one after the other. Whoever came before the agent was asked last has that answer. If the
//!   agent gives the same rows again, their JSON is there already.
//! - Who waits, for a turn or for memory, holds no answer meanwhile: the agent is asked again when there is room.
//! - Long JSON is written on threads for that, of which at least one processor is kept free.

use std::hash::{BuildHasher as _, Hash as _, Hasher as _, RandomState};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream;
use lictor_core::api::cached::{self, Freshness};
use lictor_core::api::kv::Entries;
use lictor_core::api::{Call, ReadMeta, ReadOptions, Reply, Request, Response, exec, status};
use lictor_core::id::Index;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep, timeout_at};
use warp::Reply as _;
use warp::http::header::{CONTENT_LENGTH, HeaderValue};
use warp::http::{HeaderMap, StatusCode};

use crate::api_call::{Backend, Shape};
use crate::client::Client;
use crate::filter::Filter;
use crate::memory::{Memory, WAIT, busy};
use crate::options::TlsSettings;
use crate::output::{LongBody, Room};
use crate::reply::{self, HttpResponse, Layout};
use crate::respond::{View, respond};

/// How long an answer is kept for others after its last use.
const KEPT: Duration = Duration::from_secs(1);

/// Most lists that are known at the same time. Answers to further ones are made for each client.
const MAX_KNOWN: usize = 64;

/// Most long replies of the agent that are held at the same time. Each takes about as much memory as its JSON, unless it
/// consists of the store's own rows.
const MAX_HELD: usize = 4;

/// Attempts to write an answer that grows while memory for it is awaited.
const ATTEMPTS: usize = 4;

/// What all answers of an agent have in common.
#[derive(Debug, Default)]
pub(crate) struct Own {
    /// Limit of open connections from one address, if one is set.
    pub(crate) connections_per_client: Option<usize>,
    pub(crate) datacenter: String,
    pub(crate) tls: TlsSettings,
    /// Whether nodes of other datacenters are shown with the addresses that are known there.
    pub(crate) translates_addresses: bool,
    pub(crate) hooks: crate::hooks::Hooks,
}

/// What a client asks for, and how it is shown.
#[derive(Clone, Debug)]
pub(crate) struct Question {
    pub(crate) call: Call,
    pub(crate) shape: Shape,
    pub(crate) layout: Layout,
    /// Datacenter that is shown with each record.
    pub(crate) datacenter: String,
    pub(crate) filter: Option<Arc<Filter>>,
    /// Limits on the age of the answer, if the agent's cache may give it.
    pub(crate) cached: Option<Freshness>,
    pub(crate) own: Arc<Own>,
}

impl Question {
    /// Makes the call. Returns the reply, and its age if it comes from the agent's cache.
    pub(crate) async fn ask(&self, backend: &Backend) -> (Reply, Option<Duration>) {
        let mut call = self.call.clone();
        if let Some(freshness) = self.cached {
            call.request = cached::Request::new(call.request).with_freshness(freshness).into();
        }
        match backend(call).await {
            Ok(Response::Cached(answer)) => (Ok(Arc::unwrap_or_clone(answer.response)), answer.age),
            reply => (reply, None),
        }
    }

    /// Returns whether asking again has no effect but to answer anew.
    fn is_repeatable(&self) -> bool {
        match &self.call.request {
            Request::Agent(request) => request.is_read(),
            // What the client has not acknowledged is sent again.
            Request::Exec(request) => matches!(request, exec::Request::Collect { .. }),
            request => request.read_options().is_some(),
        }
    }

    /// Returns whether the agent may wait for news before it answers.
    pub(crate) fn waits(&self) -> bool {
        self.call.request.read_options().is_some_and(|read| read.index > Index(0))
    }

    /// Asks for what there is, without waiting for news.
    pub(crate) fn stop_waiting(&mut self) {
        if let Some(read) = self.call.request.read_options_mut() {
            *read = ReadOptions { consistency: read.consistency, ..ReadOptions::default() };
        }
    }

    /// Returns whether the answer to another question, which does not wait either, is the answer to this one.
    fn is_same_as(&self, other: &Self) -> bool {
        (self.shape, self.layout) == (other.shape, other.layout)
            && self.call == other.call
            && (&self.datacenter, &self.filter, self.cached) == (&other.datacenter, &other.filter, other.cached)
    }

    /// Converts the agent's reply, as far as there is room.
    pub(crate) fn respond(&self, reply: &Reply, room: Room<'_>) -> HttpResponse {
        let Self { shape, layout, datacenter, filter, own, .. } = self;
        let view = View { shape: *shape, layout: *layout, datacenter, own: Some(own), room };
        let asked = self.call.datacenter.as_deref();
        let is_foreign = |response: &Response| response.is_from_other_datacenter(asked, &own.datacenter);
        let is_translated = own.translates_addresses && reply.as_ref().is_ok_and(is_foreign);
        if filter.is_none() && !is_translated {
            return respond(reply, view);
        }
        let mut reply = reply.clone();
        if let Ok(response) = &mut reply {
            if is_translated {
                response.use_wan_addresses();
            }
            if let Some(filter) = filter {
                filter.apply(response, datacenter);
            }
        }
        respond(&reply, view)
    }
}

/// Answers questions by way of the agent.
pub(crate) struct Lists {
    call: Backend,
    memory: Memory,
    known: Arc<Known>,
    held: Arc<Semaphore>,
}

/// Lists for which somebody has asked a short time ago.
#[derive(Default)]
struct Known {
    lists: Mutex<Vec<Arc<List>>>,
    /// Whether there are any, which is seldom the case.
    are_there: AtomicBool,
}

struct List {
    question: Question,
    used: Mutex<Instant>,
    /// The answer. Whoever makes one has the lock.
    latest: tokio::sync::Mutex<Option<Answer>>,
}

/// Long answer.
struct Answer {
    /// A time before which the agent did not answer. Its answer holds for all who had asked by then.
    asked: Instant,
    source: Source,
    status: StatusCode,
    headers: HeaderMap,
    pieces: Vec<Bytes>,
}

/// What an answer was made of, as far as keeping that takes no memory.
enum Source {
    /// The agent's reply without its metadata, which consists of the store's own rows.
    Rows(Response),
    /// A hash of keys and their modify indexes, and the index of their list, which a restored snapshot moves as well.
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

/// Result of an attempt to make an answer.
enum Made {
    /// The answer that was there holds, with other metadata.
    Same(Answer, ReadMeta),
    Long(Answer),
    Short(HttpResponse),
    /// There is no memory for so many bytes. The reply is kept if the agent cannot be asked again.
    NoRoom(usize, Option<Reply>),
}

impl Answer {
    /// Returns a response that sends the answer to one more client.
    fn send(&self, client: &Client) -> HttpResponse {
        client.note_large_answer();
        let length: usize = self.pieces.iter().map(Bytes::len).sum();
        // Each piece is let go once it is sent.
        let pieces = self.pieces.clone().into_iter().map(Ok::<Bytes, std::io::Error>);
        let mut response = warp::reply::stream(stream::iter(pieces)).into_response();
        *response.status_mut() = self.status;
        response.headers_mut().clone_from(&self.headers);
        response.headers_mut().insert(CONTENT_LENGTH, HeaderValue::from(length));
        response
    }
}

impl Known {
    fn lock(&self) -> MutexGuard<'_, Vec<Arc<List>>> {
        self.lists.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn find(&self, question: &Question) -> Option<Arc<List>> {
        if !self.are_there.load(Ordering::Relaxed) {
            return None;
        }
        self.lock().iter().find(|list| list.question.is_same_as(question)).cloned()
    }

    fn remove(&self, list: &Arc<List>) {
        let mut lists = self.lock();
        lists.retain(|other| !Arc::ptr_eq(other, list));
        self.are_there.store(!lists.is_empty(), Ordering::Relaxed);
    }
}

impl List {
    fn new(question: Question) -> Arc<Self> {
        Arc::new(Self { question, used: Mutex::new(Instant::now()), latest: tokio::sync::Mutex::default() })
    }

    fn used(&self) -> MutexGuard<'_, Instant> {
        self.used.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Lists {
    pub(crate) fn new(call: Backend, memory: Memory) -> Self {
        Self { call, memory, known: Arc::default(), held: Arc::new(Semaphore::new(MAX_HELD)) }
    }

    /// Asks the agent, and converts its reply. The future of a long answer is boxed, or each request would copy it.
    pub(crate) async fn answer(&self, mut question: Question, client: &Client) -> HttpResponse {
        let arrived = Instant::now();
        if !question.is_repeatable() {
            // Nothing needs the call any more. A write may be large.
            let call = std::mem::replace(&mut question.call, Call::new(status::Request::Leader));
            question.call.datacenter.clone_from(&call.datacenter);
            let reply = (self.call)(call).await;
            return match respond_at_once(&question, &reply) {
                Some(response) => response,
                None => Box::pin(self.answer_long(List::new(question), arrived, Some(reply), client)).await,
            };
        }
        if !question.waits() {
            question.stop_waiting();
            if let Some(list) = self.known.find(&question) {
                return Box::pin(self.answer_long(list, arrived, None, client)).await;
            }
        }
        let reply = (self.call)(question.call.clone()).await;
        if let Some(response) = respond_at_once(&question, &reply) {
            return response;
        }
        Box::pin(self.convert_long(question, arrived, reply, client)).await
    }

    /// Asks the agent's cache, and converts its reply. Returns the age of a cached answer, too.
    pub(crate) async fn answer_cached(&self, question: Question, client: &Client) -> (HttpResponse, Option<Duration>) {
        let arrived = Instant::now();
        let (reply, age) = question.ask(&self.call).await;
        match respond_at_once(&question, &reply) {
            Some(response) => (response, age),
            None => (self.convert_long(question, arrived, reply, client).await, age),
        }
    }

    /// Converts a long reply, and shares the result with the clients that ask the same question.
    async fn convert_long(
        &self,
        mut question: Question,
        arrived: Instant,
        reply: Reply,
        client: &Client,
    ) -> HttpResponse {
        question.stop_waiting();
        self.answer_long(self.list_of(question), arrived, Some(reply), client).await
    }

    /// Returns the list that a question is about. It is known from now on, until nobody has asked for it for a while.
    fn list_of(&self, question: Question) -> Arc<List> {
        if let Some(list) = self.known.find(&question) {
            return list;
        }
        let list = List::new(question);
        let mut lists = self.known.lock();
        if lists.len() >= MAX_KNOWN {
            return list;
        }
        lists.push(Arc::clone(&list));
        self.known.are_there.store(true, Ordering::Relaxed);
        drop(lists);
        let (known, unused) = (Arc::clone(&self.known), Arc::clone(&list));
        tokio::spawn(async move {
            loop {
                sleep(KEPT).await;
                let is_unused = unused.used().elapsed() >= KEPT;
                if is_unused && unused.latest.try_lock().is_ok() {
                    return known.remove(&unused);
                }
            }
        });
        list
    }

    /// Answers a client that has asked for a long list at the time `arrived`, and whose `reply` is there already or not.
    async fn answer_long(
        &self,
        list: Arc<List>,
        arrived: Instant,
        mut reply: Option<Reply>,
        client: &Client,
    ) -> HttpResponse {
        let is_repeatable = list.question.is_repeatable();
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
        if let Some(answer) = latest.as_ref().filter(|answer| reply.is_none() && answer.asked > arrived) {
            return answer.send(client);
        }
        let mut reserved = None;
        for _ in 0..ATTEMPTS {
            let held = match Arc::clone(&self.held).try_acquire_owned() {
                Ok(held) => held,
                Err(_) => {
                    reply = reply.filter(|_| !is_repeatable);
                    let Ok(Ok(held)) = timeout_at(deadline, Arc::clone(&self.held).acquire_owned()).await else {
                        return busy();
                    };
                    held
                }
            };
            let (asked, given) = match reply.take() {
                Some(reply) => (arrived, reply),
                None => (Instant::now(), list.question.ask(&self.call).await.0),
            };
            let attempt = Attempt { list: Arc::clone(&list), asked, reply: given, before: latest.take(), held };
            let (memory, reserved_before) = (self.memory.clone(), reserved.take());
            let making = self.memory.convert_by(deadline, move || attempt.make(&memory, reserved_before));
            let made = match making.await {
                Ok(made) => made,
                Err(response) => return response,
            };
            *list.used() = Instant::now();
            match made {
                Made::Same(answer, meta) => {
                    let mut response = latest.insert(answer).send(client);
                    reply::set_meta(&mut response, &meta);
                    return response;
                }
                Made::Long(answer) => return latest.insert(answer).send(client),
                Made::Short(response) => return response,
                Made::NoRoom(length, kept) => {
                    reply = kept;
                    self.forget_unused();
                    let Some(room) = self.memory.reserve(length, deadline).await else { return busy() };
                    reserved = Some(room);
                }
            }
        }
        busy()
    }

    /// Lets go of the answers that are kept for others who may come.
    fn forget_unused(&self) {
        for list in &*self.known.lock() {
            if let Ok(mut latest) = list.latest.try_lock() {
                *latest = None;
            }
        }
    }
}

/// Converts a reply where it has arrived, unless that takes long.
fn respond_at_once(question: &Question, reply: &Reply) -> Option<HttpResponse> {
    if question.filter.is_some() || reply.as_ref().is_ok_and(Response::is_long) {
        return None;
    }
    let response = question.respond(reply, Room::Piece);
    response.extensions().get::<LongBody>().is_none().then_some(response)
}

/// Attempt to make an answer.
struct Attempt {
    list: Arc<List>,
    asked: Instant,
    reply: Reply,
    /// The answer that was made before.
    before: Option<Answer>,
    held: OwnedSemaphorePermit,
}

impl Attempt {
    fn make(self, memory: &Memory, reserved: Option<OwnedSemaphorePermit>) -> Made {
        let Self { list, asked, mut reply, before, held } = self;
        let take_meta = |reply: &mut Reply| reply.as_mut().ok().and_then(Response::meta_mut).map(std::mem::take);
        let meta = take_meta(&mut reply);
        if let (Some(before), Some(meta), Ok(value)) = (before, meta, &reply)
            && before.source.is(value, meta)
        {
            return Made::Same(Answer { asked: asked.max(before.asked), ..before }, meta);
        }
        if let (Ok(response), Some(meta)) = (&mut reply, meta) {
            *response.meta_mut().expect("it had some") = meta;
        }
        let room = memory.room(reserved);
        let mut response = list.question.respond(&reply, Room::Shared(&room));
        let made = match response.extensions_mut().remove::<LongBody>() {
            None => Made::Short(response),
            Some(LongBody::NoRoom(length)) => {
                let kept = (!list.question.is_repeatable()).then_some(reply);
                Made::NoRoom(length.unwrap_or_default(), kept)
            }
            Some(LongBody::Written(pieces)) => {
                take_meta(&mut reply);
                let source = reply.map_or(Source::Unknown, |response| Source::of(response, meta));
                let (parts, _) = response.into_parts();
                Made::Long(Answer { asked, source, status: parts.status, headers: parts.headers, pieces })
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
    use lictor_core::api::catalog::{Node, Request as Catalog};
    use lictor_core::api::{Consistency, Read};

    use super::*;
    use crate::api_call::backend;

    /// Agent with a long list of nodes, which counts how often it is asked. It answers as long as there are permits.
    struct Agent {
        lists: Lists,
        memory: Memory,
        asked: Arc<AtomicUsize>,
        may_answer: Arc<Semaphore>,
    }

    fn agent() -> Agent {
        let row = |n| Arc::new(Node { name: format!("node-{n}"), id: "x".repeat(1000), ..Node::default() });
        let rows: Vec<_> = (0..1000).map(row).collect();
        let (asked, may_answer) = (Arc::<AtomicUsize>::default(), Arc::new(Semaphore::new(1)));
        let (count, gate) = (Arc::clone(&asked), Arc::clone(&may_answer));
        let call = backend(move |_| {
            count.fetch_add(1, Ordering::SeqCst);
            let (value, gate) = (rows.clone(), Arc::clone(&gate));
            async move {
                let _permit = gate.acquire().await;
                Ok(Response::Nodes(Read { meta: ReadMeta { index: Index(7), ..ReadMeta::default() }, value }))
            }
        });
        let memory = Memory::new();
        Agent { lists: Lists::new(call, memory.clone()), memory, asked, may_answer }
    }

    fn question(index: u64) -> Question {
        let read = ReadOptions { consistency: Consistency::Default, index: Index(index), wait: None };
        let own = Own {
            hooks: crate::Hooks::default(),
            datacenter: String::new(),
            tls: TlsSettings::default(),
            translates_addresses: false,
            connections_per_client: None,
        };
        Question {
            cached: None,
            call: Call::new(Catalog::Nodes { filter: Default::default(), read }),
            shape: Shape::Read,
            layout: Layout::default(),
            datacenter: String::new(),
            filter: None,
            own: Arc::new(own),
        }
    }

    fn client() -> Client {
        Client::of_unix("test".to_owned())
    }

    async fn body(response: HttpResponse) -> Bytes {
        assert_eq!((response.status().as_u16(), &response.headers()["x-consul-index"]), (200, &HeaderValue::from(7)));
        response.into_body().collect().await.unwrap().to_bytes()
    }

    #[tokio::test]
    async fn equal_questions_share_one_answer() {
        let agent = agent();
        let unread = agent.lists.answer(question(0), &client()).await;
        let free = agent.memory.free_for_answers();
        assert_eq!(agent.asked.load(Ordering::SeqCst), 1);
        agent.may_answer.forget_permits(1);
        let clients: Vec<Client> = (0..50).map(|_| client()).collect();
        let mut asking = Box::pin(join_all(clients.iter().map(|client| agent.lists.answer(question(0), client))));
        // All have asked before the agent answers the first.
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

    #[tokio::test(start_paused = true)]
    async fn answer_is_forgotten_after_its_last_use() {
        let agent = agent();
        let all = agent.memory.free_for_answers();
        let response = agent.lists.answer(question(3), &client()).await;
        assert!(agent.memory.free_for_answers() < all);
        drop(response);
        while agent.memory.free_for_answers() < all || agent.lists.known.are_there.load(Ordering::Relaxed) {
            sleep(KEPT).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn without_memory_clients_wait_and_are_refused() {
        let agent = agent();
        let all = agent.memory.reserve(usize::MAX, Instant::now() + WAIT).await.unwrap();
        assert_eq!(agent.lists.answer(question(0), &client()).await.status(), 503);
        drop(all);
        assert_eq!(agent.lists.answer(question(0), &client()).await.status(), 200);
    }
}
