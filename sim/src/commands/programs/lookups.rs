//! Forwards the calls of DNS queries to the agents, under the same faults and rules as HTTP requests.

use std::task::Poll;
use std::time::Duration;

use lictor_core::api::Reply;
use lictor_core::id::CallId;

use super::exchange::{Answer, Meaning, Request};
use super::faults::Treatment;
use super::host::dns::Query;
use super::proxy::Parts;

#[derive(Debug)]
struct Open {
    query: Query,
    request: Request,
    began: Duration,
    call: Option<CallId>,
}

/// How a query ends.
enum End {
    Replied(Box<Reply>),
    Failed,
    Dropped,
}

#[derive(Debug, Default)]
pub(super) struct Lookups(Vec<Open>);

impl Lookups {
    pub(super) fn accept(&mut self, parts: &mut Parts, query: Query) {
        let request = Request::dns(query.port, &query.line, &query.call.request);
        parts.announce(&request);
        self.0.push(Open { query, request, began: parts.judge.facts.now, call: None });
    }

    /// Drops the queries of a copy whose process has exited.
    pub(super) fn drop_copy(&mut self, parts: &mut Parts, copy: usize) {
        let dropped = self.0.extract_if(.., |open| open.request.copy == copy);
        dropped.filter_map(|open| open.call).for_each(|call| parts.live.hang_up(call));
    }

    /// Sends the calls that may proceed, and answers the queries that have a reply.
    pub(super) fn exchange(&mut self, parts: &mut Parts) {
        for mut open in std::mem::take(&mut self.0) {
            let Some(end) = open.advance(parts) else {
                self.0.push(open);
                continue;
            };
            let answer = match &end {
                End::Replied(reply) if reply.is_ok() => {
                    Answer { meaning: Meaning::Data(None), digest: 1, ..Answer::missing("answered") }
                }
                End::Replied(_) | End::Failed => Answer::missing("failed"),
                End::Dropped => Answer::missing("no response"),
            };
            // Ignore errors, because the query may have timed out.
            match end {
                End::Replied(reply) => drop(open.query.responder.send(Some(*reply))),
                End::Failed => drop(open.query.responder.send(None)),
                End::Dropped => open.call.into_iter().for_each(|call| parts.live.hang_up(call)),
            }
            if parts.is_judged(&open.request) {
                parts.judge.handle_answer(&open.request, &answer, parts.judge.facts.now - open.began, None);
            }
        }
    }
}

impl Open {
    fn advance(&mut self, parts: &mut Parts) -> Option<End> {
        if self.query.responder.is_closed() {
            return Some(End::Dropped);
        }
        if self.call.is_none() {
            self.call = match parts.treat(&self.request, self.began, false) {
                Treatment::Wait => return None,
                Treatment::Fail(..) => return Some(End::Failed),
                Treatment::Disconnect | Treatment::Silence => None,
                _ => parts.live.send(parts.live.host_of(self.request.copy), self.query.call.clone()),
            };
        }
        match self.call.map(|call| parts.live.poll(call)) {
            Some(Poll::Pending) => None,
            Some(Poll::Ready(Some(reply))) => Some(End::Replied(Box::new(reply))),
            Some(Poll::Ready(None)) | None => Some(End::Dropped),
        }
    }
}
