//! The way from a message to its response.
//!
//! Most questions are answered where they arrive, within microseconds. Those whose answers are made of many rows wait for a turn, and
//! are answered on a thread of their own: see [`turns`](super::turns). An answer that leads to another name is not ready before that one is
//! asked for, too.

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

/// Time for what is behind other names. Resolvers wait for 5 s, and an answer with the name alone is better than none.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(4);

/// A question, and how it has come.
#[derive(Debug)]
pub(super) struct Asked {
    pub(super) request: Request,
    pub(super) transport: Transport,
    from: IpAddr,
    question: Question,
}

/// What follows from the agent's reply.
enum Next {
    /// The response.
    Response(Vec<u8>),
    /// Somebody else has to be asked.
    Lookup(Lookup),
    /// These questions have to be asked first, as the answer leads to other names.
    Follow(Box<Following>, Vec<Question>),
}

impl Resolver {
    /// Returns the response to a message; `None` if it deserves none.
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

    /// Answers a question. Also returns what it is about.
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
                    return (class, request.answered(&answer, &self.options.load(), *transport));
                }
                Lookup::Ask(query) => {
                    let query = query.up_to(request.most_records(&self.options.load(), *transport));
                    let asked_there = Arc::clone(asked);
                    let next = move |resolver: &Self, lookup| resolver.go_on(lookup, &asked_there);
                    match self.ask(query, asked.from, next).await {
                        Some(Next::Response(response)) => return (class, response),
                        Some(Next::Lookup(lookup)) => lookup,
                        Some(Next::Follow(following, questions)) => {
                            let answer = self.follow(*following, questions, asked).await;
                            return (class, request.answered(&answer, &self.options.load(), *transport));
                        }
                        None => return (class, request.failed()),
                    }
                }
            };
        }
    }

    /// Asks for what is behind other names, all that are known at a time, until the answer is whole or the time is over.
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

    /// Returns the records of a name that an answer leads to, from the catalog or from recursors, as far as the client wants these asked.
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

    /// Asks the agent, and returns what `next` makes of the reply. Returns `None` if there is none in time, or too many questions wait for
    /// their turn.
    async fn ask<T: Send + 'static>(
        self: &Arc<Self>,
        query: Query,
        client: IpAddr,
        next: impl FnOnce(&Self, Lookup) -> T + Send + 'static,
    ) -> Option<T> {
        let view = self.handle.view();
        let call = query.call_with_token(&self.options.load().names, view.config().acl.dns_token.as_deref());
        let (query, call, next) = if view.goes_through_much(&call.request) {
            // Whoever waits for a turn would keep an old state of the store in memory.
            drop(view);
            let resolver = Arc::clone(self);
            let answering = move || match resolver.read(&resolver.handle.view(), &call) {
                Some(reply) => Ok(next(&resolver, resolver.look_at(query, reply))),
                None => Err(Box::new((query, call, next))),
            };
            match self.in_turn(client, answering).await? {
                Ok(next) => return Some(next),
                Err(unanswered) => *unanswered,
            }
        } else {
            let reply = self.read(&view, &call);
            drop(view);
            match reply {
                Some(reply) => return Some(next(self, self.look_at(query, reply))),
                None => (query, call, next),
            }
        };
        let reply = timeout(ANSWER_TIMEOUT, self.handle.call(call)).await.ok()?;
        if !dns::is_large(&reply) {
            return Some(next(self, self.look_at(query, reply)));
        }
        let resolver = Arc::clone(self);
        self.in_turn(client, move || next(&resolver, resolver.look_at(query, reply))).await
    }

    /// Answers a call from the published view, on this thread; `None` if the agent itself has to be asked.
    fn read(&self, view: &View, call: &Call) -> Option<Reply> {
        // The clock is read after the view is loaded: the lease must hold at a moment after the question came in.
        let now = self.handle.clock().now();
        view.answer(now, call).or_else(|| view.execute(now, call, &mut self.rng()))
    }

    fn look_at(&self, query: Query, reply: Reply) -> Lookup {
        query.answer(&self.options.load().names, reply, &mut self.rng())
    }

    /// Goes on with what follows from the agent's reply.
    fn go_on(&self, lookup: Lookup, asked: &Asked) -> Next {
        let Lookup::Answer(answer) = lookup else { return Next::Lookup(lookup) };
        let mut following = Following::new(&asked.question, answer);
        let questions = following.questions();
        if !questions.is_empty() {
            return Next::Follow(Box::new(following), questions);
        }
        Next::Response(asked.request.answered(&following.into_answer(), &self.options.load(), asked.transport))
    }

    /// Returns random numbers for the order of answers, on which nothing else depends.
    pub(super) fn rng(&self) -> Rng {
        Rng::seeded(self.seed.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed))
    }

    /// Does what takes long, once it is the client's turn, on a thread that nobody else waits for.
    async fn in_turn<T: Send + 'static>(&self, client: IpAddr, work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
        let turn = timeout(ANSWER_TIMEOUT, self.turns.wait(client)).await.ok()??;
        let working = spawn_blocking(move || {
            // It lasts until the work is done, whether the client waits or not.
            let _turn = turn;
            work()
        });
        // It fails if the server is stopped.
        working.await.ok()
    }
}
