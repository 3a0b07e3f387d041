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
use lictor_api::body_writer::{LongBody, Room};
use lictor_api::{Question, ReadHeaders};
use lictor_core::api::kv::Entries;
use lictor_core::api::{Call, ReadMeta, ReadOptions, Reply, Request, Response, exec, status};
use lictor_core::id::Index;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep, timeout_at};
use warp::Reply as _;
use warp::http::header::{CONTENT_LENGTH, HeaderValue};
use warp::http::{HeaderMap, StatusCode};

use crate::backend::Backend;
use crate::client::Client;
use crate::memory::{Memory, WAIT, busy};
use crate::response::{self, HttpResponse};

/// How long an answer is kept for others after its last use.
const KEPT: Duration = Duration::from_secs(1);

/// Most lists that are known at the same time. Answers to further ones are made for each client.
const MAX_KNOWN: usize = 64;

/// Most long replies of the agent that are held at the same time. Each takes about as much memory as its JSON, unless it
/// consists of the store's own rows.
const MAX_HELD: usize = 4;

/// Attempts to write an answer that grows while memory for it is awaited.
const ATTEMPTS: usize = 4;

/// Returns whether repeating a call has no effect except a newer answer.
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

/// Turns a blocking query into a read of the current result.
fn stop_blocking(call: &mut Call) {
    if let Some(read) = call.request.unwrapped_mut().read_options_mut() {
        *read = ReadOptions { consistency: read.consistency, ..ReadOptions::default() };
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
    chunks: Vec<Bytes>,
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
        let length: usize = self.chunks.iter().map(Bytes::len).sum();
        // Each chunk is let go once it is sent.
        let chunks = self.chunks.clone().into_iter().map(Ok::<Bytes, std::io::Error>);
        let mut response = warp::reply::stream(stream::iter(chunks)).into_response();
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
        self.lock().iter().find(|list| list.question == *question).cloned()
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

    /// Asks the agent, and converts its reply. The future for a long response is boxed, so that other requests do not copy it.
    pub(crate) async fn answer(&self, mut question: Question, client: &Client) -> HttpResponse {
        let arrived = Instant::now();
        let call = if is_repeatable(&question.call) {
            if self.known.are_there.load(Ordering::Relaxed)
                && let Some((list, headers)) = self.find_shared(&mut question)
            {
                let mut response = Box::pin(self.answer_long(list, arrived, None, client)).await;
                headers.add_to(response.headers_mut());
                return response;
            }
            question.call.clone()
        } else if matches!(question.call.request, Request::Cached(_)) {
            question.call.clone()
        } else {
            // A write may be large, and the response does not depend on it.
            let call = std::mem::replace(&mut question.call, Call::new(status::Request::Leader));
            question.call.datacenter.clone_from(&call.datacenter);
            call
        };
        let mut reply = (self.call)(call).await;
        let headers = question.unwrap_reply(&mut reply);
        let mut response = match respond_at_once(&question, &reply) {
            Some(response) => response,
            None => {
                stop_blocking(&mut question.call);
                let list = if is_repeatable(&question.call) { self.list_of(question) } else { List::new(question) };
                Box::pin(self.answer_long(list, arrived, Some(reply), client)).await
            }
        };
        headers.add_to(response.headers_mut());
        response
    }

    /// Returns the list that other clients have just asked for, if it answers this question without a call of its own.
    fn find_shared(&self, question: &mut Question) -> Option<(Arc<List>, ReadHeaders)> {
        let headers = question.fixed_headers().filter(|_| !blocks(&question.call))?;
        stop_blocking(&mut question.call);
        Some((self.known.find(question)?, headers))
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
        let is_repeatable = is_repeatable(&list.question.call);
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
                None => {
                    let asked = Instant::now();
                    let mut reply = (self.call)(list.question.call.clone()).await;
                    list.question.unwrap_reply(&mut reply);
                    (asked, reply)
                }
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
                    response::set_meta(&mut response, &meta);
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
    if reply.as_ref().is_ok_and(Response::is_long) {
        return None;
    }
    let response = question.convert(reply, Room::OneChunk);
    response.extensions().get::<LongBody>().is_none().then(|| response::of(response))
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
        let mut response = list.question.convert(&reply, Room::Shared(&room));
        let made = match response.extensions_mut().remove::<LongBody>() {
            None => Made::Short(response::of(response)),
            Some(LongBody::NoRoom(length)) => {
                let kept = (!is_repeatable(&list.question.call)).then_some(reply);
                Made::NoRoom(length.unwrap_or_default(), kept)
            }
            Some(LongBody::Written(chunks)) => {
                take_meta(&mut reply);
                let source = reply.map_or(Source::Unknown, |response| Source::of(response, meta));
                let (parts, _) = response.into_parts();
                Made::Long(Answer { asked, source, status: parts.status, headers: parts.headers, chunks })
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

    use super::*;
    use crate::backend::backend;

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
        let request = warp::http::Request::get(format!("/v1/catalog/nodes?index={index}")).body(Bytes::new()).unwrap();
        match lictor_api::Api::new(lictor_api::Options::default()).translate(request, lictor_api::Peer::local()) {
            lictor_api::Translation::Ask(question) => question,
            other => panic!("{other:?}"),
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
