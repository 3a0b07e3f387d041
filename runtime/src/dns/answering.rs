//! Turns a DNS query into a response.
//!
//! Most queries are answered within microseconds on the thread that received them. A query that reads many rows waits
//! for a worker slot and then runs on a blocking thread. If an answer refers to another name, that name is resolved
//! before the response is sent.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use lictor_core::agent::View;
use lictor_core::api::{Call, Reply};
use lictor_core::dns::{self, Answer, Class, Following, Lookup, Query, Question, Record};
use lictor_core::rng::Rng;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, timeout, timeout_at};

use super::message::{Request, Transport};
use super::{ANSWER_TIMEOUT, Resolver};

/// The timeout for resolving the targets of an answer's CNAME, SRV and NS records. DNS resolvers give up after 5 s, and
/// an answer with an unresolved target is better than no answer.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(4);

/// A parsed query, with its transport and source address.
#[derive(Debug)]
pub(super) struct Asked {
    pub(super) request: Request,
    pub(super) transport: Transport,
    from: IpAddr,
    question: Question,
}

/// The next step after the agent has replied to a lookup.
enum Next {
    /// The response is ready to send.
    Response(Vec<u8>),
    /// Another lookup is needed.
    Lookup(Lookup),
    /// The answer refers to other names, which must be resolved first.
    Follow(Box<Following>, Vec<Question>),
}

impl Resolver {
    /// Returns the response to a DNS message, or `None` if the message should be ignored.
    pub(super) async fn respond(self: &Arc<Self>, bytes: &[u8], from: IpAddr, transport: Transport) -> Option<Vec<u8>> {
        let start = std::time::Instant::now();
        let (class, response) = match Request::parse(bytes) {
            Ok(request) => {
                let (from, time) = (from.to_canonical(), SystemTime::now().duration_since(SystemTime::UNIX_EPOCH));
                let question = request.question(from, time.map_or(0, |time| time.as_secs() as u32));
                let asked = Arc::new(Asked { request, transport, from, question });
                let (class, response) = self.answer(bytes, &asked).await;
                (Some(class), Some(response))
            }
            Err(refusal) => (None, refusal),
        };
        self.counts.count(class, response.as_deref(), start);
        response
    }

    /// Answers a query. Returns the query's class, for metrics, and the encoded response.
    async fn answer(self: &Arc<Self>, bytes: &[u8], asked: &Arc<Asked>) -> (Class, Vec<u8>) {
        let Asked { request, transport, question, .. } = &**asked;
        let mut lookup = dns::look_up(&self.options.load().names, question.clone());
        let class = lookup.class();
        loop {
            lookup = match lookup {
                Lookup::Elsewhere(_) if request.recursion_desired() && !self.options.load().recursors.is_empty() => {
                    return (class, self.ask_recursors(bytes, request, *transport).await);
                }
                Lookup::Answer(answer) | Lookup::Elsewhere(answer) => {
                    return (class, self.encode(&answer, asked));
                }
                Lookup::Ask(query) => {
                    let query = query.up_to(request.most_records(&self.options.load(), *transport));
                    let asked_there = Arc::clone(asked);
                    let next = move |resolver: &Self, lookup| resolver.next_step(lookup, &asked_there);
                    match self.ask(query, asked.from, next).await {
                        Some(Next::Response(response)) => return (class, response),
                        Some(Next::Lookup(lookup)) => lookup,
                        Some(Next::Follow(following, questions)) => {
                            let answer = self.follow(*following, questions, asked).await;
                            return (class, self.encode(&answer, asked));
                        }
                        None => return (class, request.failed()),
                    }
                }
            };
        }
    }

    /// Completes a DNS answer by resolving the names that it refers to. This may take several rounds, and each round
    /// resolves its names concurrently. Stops early if `FOLLOW_TIMEOUT` expires.
    async fn follow(
        self: &Arc<Self>,
        mut following: Following,
        mut questions: Vec<Question>,
        asked: &Arc<Asked>,
    ) -> Answer {
        let deadline = Instant::now() + FOLLOW_TIMEOUT;
        while !questions.is_empty() {
            let mut asking = JoinSet::new();
            for question in questions {
                let (resolver, asked) = (Arc::clone(self), Arc::clone(asked));
                asking.spawn(async move { (resolver.find(&question, &asked).await, question) });
            }
            while let Ok(Some(found)) = timeout_at(deadline, asking.join_next()).await {
                if let Ok((records, question)) = found {
                    following.add(&question, records);
                }
            }
            questions = if Instant::now() < deadline { following.questions() } else { Vec::new() };
        }
        following.into_answer()
    }

    /// Resolves the target of a CNAME, SRV or NS record, and returns the target's records. Names in the cluster are
    /// looked up in the catalog. External names go to the recursors, but only if the client requested recursion.
    async fn find(self: &Arc<Self>, question: &Question, asked: &Asked) -> Vec<Record> {
        let mut lookup = dns::look_up(&self.options.load().names, question.clone());
        loop {
            lookup = match lookup {
                Lookup::Answer(answer) => return answer.answers,
                Lookup::Elsewhere(_)
                    if asked.request.recursion_desired() && !self.options.load().recursors.is_empty() =>
                {
                    return self.ask_recursors_about(question).await;
                }
                Lookup::Elsewhere(_) => return Vec::new(),
                Lookup::Ask(query) => {
                    let query = query.up_to(asked.request.most_records(&self.options.load(), asked.transport));
                    match self.ask(query, asked.from, |_, lookup| lookup).await {
                        Some(lookup) => lookup,
                        None => return Vec::new(),
                    }
                }
            }
        }
    }

    /// Queries the agent, passes the reply to the callback `next`, and returns the callback's result. Returns `None` on
    /// a timeout, or if too many queries are waiting for a worker slot.
    async fn ask<T: Send + 'static>(
        self: &Arc<Self>,
        query: Query,
        client: IpAddr,
        next: impl FnOnce(&Self, Lookup) -> T + Send + 'static,
    ) -> Option<T> {
        let view = self.handle.view();
        let call = query.call_with_token(&self.options.load().names, view.config().acl.dns_token.as_deref());
        let (query, call, next) = if view.goes_through_much(&call.request) {
            // Holding the view while waiting for a slot would keep an old version of the store in memory.
            drop(view);
            let resolver = Arc::clone(self);
            let answering = move || match resolver.read(&resolver.handle.view(), &call) {
                Some(reply) => Ok(next(&resolver, resolver.interpret_reply(query, reply))),
                None => Err(Box::new((query, call, next))),
            };
            match self.run_in_slot(client, answering).await? {
                Ok(next) => return Some(next),
                Err(unanswered) => *unanswered,
            }
        } else {
            let reply = self.read(&view, &call);
            drop(view);
            match reply {
                Some(reply) => return Some(next(self, self.interpret_reply(query, reply))),
                None => (query, call, next),
            }
        };
        let call = match **self.caching.load() {
            Some(caching) => caching.apply(call),
            None => call,
        };
        let reply = timeout(ANSWER_TIMEOUT, self.handle.call(call)).await.ok()?.reply;
        if !dns::is_large(&reply) {
            return Some(next(self, self.interpret_reply(query, reply)));
        }
        let resolver = Arc::clone(self);
        self.run_in_slot(client, move || next(&resolver, resolver.interpret_reply(query, reply))).await
    }

    /// Answers a call from the published view on the current thread. Returns `None` if the call must be sent to the
    /// agent thread.
    fn read(&self, view: &View, call: &Call) -> Option<Reply> {
        // Read the clock after loading the view, because the lease must be valid at some point after the query arrived.
        let now = self.handle.clock().now();
        let reply = view.answer(now, call).or_else(|| view.execute(now, call, &mut self.rng()));
        reply.inspect(|reply| self.handle.samples().note(now, call, reply))
    }

    fn interpret_reply(&self, query: Query, reply: Reply) -> Lookup {
        query.answer(&self.options.load().names, reply, &mut self.rng())
    }

    /// Determines the next step from the result of a lookup.
    fn next_step(&self, lookup: Lookup, asked: &Asked) -> Next {
        let Lookup::Answer(answer) = lookup else { return Next::Lookup(lookup) };
        let mut following = Following::new(&asked.question, answer);
        let questions = following.questions();
        if !questions.is_empty() {
            return Next::Follow(Box::new(following), questions);
        }
        Next::Response(self.encode(&following.into_answer(), asked))
    }

    fn encode(&self, answer: &Answer, asked: &Asked) -> Vec<u8> {
        asked.request.answered(answer, &self.options.load(), **self.soa.load(), asked.transport)
    }

    /// Returns a non-cryptographic random number generator, used mainly to shuffle answer records.
    pub(super) fn rng(&self) -> Rng {
        Rng::seeded(self.seed.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed))
    }

    /// Waits for a worker slot, then runs the expensive `work` on a blocking thread. Returns `None` if no slot becomes
    /// available.
    async fn run_in_slot<T: Send + 'static>(
        &self,
        client: IpAddr,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let slot = timeout(ANSWER_TIMEOUT, self.slots.wait(client)).await.ok()??;
        let working = spawn_blocking(move || {
            // Hold the slot until the work finishes, even if the client has stopped waiting.
            let _turn = slot;
            work()
        });
        // The task fails if the server is shutting down.
        working.await.ok()
    }
}
