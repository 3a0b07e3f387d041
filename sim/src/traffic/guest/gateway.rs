//! Converts the guests' HTTP requests into kernel calls, using the same translation as the real server.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use http::Method;
use lictor_api::{Api, Options, Peer, Question, Translation};
use lictor_core::api::{Request, Response, kv};
use lictor_core::id::CallId;

use super::history::quote;
use super::mailbox::{HttpResult, RequestId};
use super::observer::Observer;
use crate::world::kernel::{Answer, Ask, OpenCall, World};

/// A response on its way to a guest.
#[derive(Debug)]
pub(super) struct Delivery {
    pub(super) id: RequestId,
    pub(super) guest: usize,
    pub(super) result: HttpResult,
    pub(super) kind: ResponseKind,
}

/// The kind of result that a response carries.
#[derive(Debug)]
pub(super) enum ResponseKind {
    /// The result of a read. For a single-key read, this holds the key and a description of its value.
    Read(Option<(Bytes, String)>),
    /// The response reports that a write was applied. The string contains the request's HTTP method and path.
    Applied(String),
    Other,
}

/// A request that is waiting for an agent's reply.
struct Open {
    id: RequestId,
    method: Method,
    path: String,
    question: Question,
}

/// The HTTP front end of all agents.
pub(super) struct Gateway {
    api: Api,
    open: BTreeMap<CallId, Open>,
}

impl Gateway {
    pub(super) fn new(world: &World) -> Self {
        let config = &world.hosts[0].config;
        let mut options = Options::new(&config.datacenter);
        options.acl_datacenter.clone_from(&config.acl.datacenter);
        Self { api: Api::new(options), open: BTreeMap::new() }
    }

    /// Passes a request to the agent on `host`. Returns the response if it is known immediately.
    pub(super) fn send(
        &mut self,
        world: &mut World,
        observer: &mut Observer,
        (id, guest, host): (RequestId, usize, usize),
        request: http::Request<Bytes>,
    ) -> Option<Delivery> {
        let immediately = |result| Some(Delivery { id, guest, result, kind: ResponseKind::Other });
        if world.agent(host).is_none() {
            world.measure_refused_connection(guest, host);
            return immediately(Err(io::ErrorKind::ConnectionRefused.into()));
        }
        let (method, path) = (request.method().clone(), request.uri().path().to_owned());
        let question = match self.api.translate(request, Peer::local()) {
            Translation::Ask(question) => question,
            Translation::Respond(response) | Translation::Unsupported(response) => return immediately(Ok(response)),
        };
        // A request without a token gets the management token, as in other workloads.
        let ask = match question.call.token.as_ref().filter(|token| !token.is_empty()) {
            Some(token) => Ask::of(question.call.clone()).with_token(Some(token.clone())),
            None => Ask::of(question.call.clone()),
        };
        let call = world.ask(host, ask.by(guest)).expect("the agent should be running");
        observer.handle_call(guest, call, &question.call.request);
        self.open.insert(call, Open { id, method, path, question });
        None
    }

    /// Closes the connection of a request, if it is open.
    pub(super) fn cancel(&self, world: &mut World, id: RequestId) {
        if let Some((call, _)) = self.open.iter().find(|(_, open)| open.id == id) {
            world.cancel(*call);
        }
    }

    /// Closes all connections.
    pub(super) fn cancel_all(&self, world: &mut World) {
        self.open.keys().for_each(|call| world.cancel(*call));
    }

    /// Translates a call's outcome into the response for the guest.
    pub(super) fn finish(&mut self, id: CallId, call: &OpenCall, answer: Answer) -> Delivery {
        let open = self.open.remove(&id).expect("a call should complete only once");
        let (id, guest) = (open.id, call.client);
        let Answer::Reply(reply) = answer else {
            return Delivery {
                id,
                guest,
                result: Err(io::ErrorKind::ConnectionReset.into()),
                kind: ResponseKind::Other,
            };
        };
        let kind = match (&call.call.request, &reply) {
            (Request::Kv(kv::Request::Get { key, .. }), Ok(Response::KvEntries(read))) => {
                let value = read.value.first().map_or_else(|| "nothing".to_owned(), |entry| quote(&entry.value));
                ResponseKind::Read(Some((key.clone(), value)))
            }
            (_, Ok(_)) if open.method == Method::GET => ResponseKind::Read(None),
            (_, Err(_) | Ok(Response::Done(false) | Response::Renewed(_))) => ResponseKind::Other,
            (_, Ok(Response::Txn(outcome))) if !outcome.faults.is_empty() => ResponseKind::Other,
            (_, Ok(Response::Txn(outcome))) if outcome.read.is_some() => ResponseKind::Read(None),
            (_, Ok(_)) => ResponseKind::Applied(format!("{} {}", open.method, open.path)),
        };
        Delivery { id, guest, result: Ok(open.question.respond(reply)), kind }
    }
}

impl std::fmt::Debug for Gateway {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Gateway").field("open", &self.open.keys()).finish_non_exhaustive()
    }
}
