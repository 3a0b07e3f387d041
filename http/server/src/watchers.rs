//! Lets blocking queries share one serialized response when the same change wakes them.
//!
//! Each query still gets its own authorized reply from the agent. Only the JSON is reused, and only if the new reply
//! has the same rows as the cached reply. Comparing rows usually only compares pointers, because the rows are shared
//! with the store, or with a client agent's copy.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use lictor_api::Question;
use lictor_api::body_writer::{LongBody, Room};
use lictor_api::response::{HttpResponse, set_meta};
use lictor_core::api::{Read, ReadMeta, Reply, Response};
use lictor_core::id::Index;

/// The maximum number of cached responses. Each has a body of at most one chunk, and fewer than
/// [`lictor_core::api::LONG`] rows.
const MAX_CACHED: usize = 16;

/// The latest responses to blocking queries, oldest first, with at most one for each `Question`.
#[derive(Default)]
pub(crate) struct WatcherResponses(Mutex<VecDeque<Arc<Serialized>>>);

struct Serialized {
    question: Question,
    /// The index of the result.
    index: Index,
    /// The cached rows and their HTTP response, or `None` if the body is larger than one chunk. Large results are not
    /// cached, because they could occupy many megabytes after the last query has ended.
    short: Option<(Response, HttpResponse)>,
}

impl WatcherResponses {
    /// Converts the reply of a blocking query into an HTTP response. Returns `None` if the response is large. The
    /// caller must first remove the index and the wait time from `question`.
    pub(crate) fn convert(&self, question: &Question, reply: &Reply) -> Option<HttpResponse> {
        let shareable = reply.as_ref().ok().filter(|source| !source.is_long());
        let Some((source, meta)) = shareable.and_then(|source| Some((source, shareable_meta(source)?))) else {
            return convert_short(question, reply);
        };
        let cached = self.lock().iter().find(|cached| cached.question == *question).cloned();
        match cached.as_deref() {
            Some(Serialized { short: Some((rows, response)), .. }) if have_same_rows(rows, source) => {
                let mut response = response.clone();
                set_meta(&mut response, meta);
                return Some(response);
            }
            // A wrong guess is harmless, because the caller's path for large responses handles any size.
            Some(Serialized { short: None, index, .. }) if *index == meta.index => return None,
            _ => {}
        }
        let response = convert_short(question, reply);
        let short = response.clone().map(|response| (source.clone(), response));
        if may_keep(question) {
            self.insert(Serialized { question: question.clone(), index: meta.index, short });
        }
        response
    }

    /// Caches a response, replacing any previous response to the same question. If the cache would overflow, evicts the
    /// oldest response.
    fn insert(&self, serialized: Serialized) {
        let mut cache = self.lock();
        let previous = cache.iter().position(|cached| cached.question == serialized.question);
        let evicted = previous.or((cache.len() >= MAX_CACHED).then_some(0)).and_then(|at| cache.remove(at));
        cache.push_back(Arc::new(serialized));
        // Unlock first, so that other queries do not wait while the rows are freed.
        drop(cache);
        drop(evicted);
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<Arc<Serialized>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns whether a request is small enough to stay in a cache after its own memory has been released.
pub(crate) fn may_keep(question: &Question) -> bool {
    question.call.memory_size() <= 256 << 10
}

/// Converts a reply into an HTTP response on the current task. Returns `None` if the response is large.
pub(crate) fn convert_short(question: &Question, reply: &Reply) -> Option<HttpResponse> {
    if reply.as_ref().is_ok_and(Response::is_long) {
        return None;
    }
    let response = question.convert(reply, Room::OneChunk);
    response.extensions().get::<LongBody>().is_none().then_some(response)
}

/// Returns a response's metadata if the response is a list of keys, nodes, instances or checks. Returns `None` for any other
/// response.
fn shareable_meta(response: &Response) -> Option<&ReadMeta> {
    match response {
        Response::KvEntries(Read { meta, .. })
        | Response::Nodes(Read { meta, .. })
        | Response::Instances(Read { meta, .. })
        | Response::Checks(Read { meta, .. })
        | Response::HealthOf(Read { meta, .. }) => Some(meta),
        _ => None,
    }
}

/// Returns whether two responses list the same keys, nodes, instances or checks. Their metadata is ignored.
fn have_same_rows(one: &Response, other: &Response) -> bool {
    match (one, other) {
        (Response::KvEntries(one), Response::KvEntries(other)) => one.value == other.value,
        (Response::Nodes(one), Response::Nodes(other)) => one.value == other.value,
        (Response::Instances(one), Response::Instances(other)) => one.value == other.value,
        (Response::Checks(one), Response::Checks(other)) => one.value == other.value,
        (Response::HealthOf(one), Response::HealthOf(other)) => one.value == other.value,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use lictor_core::api::catalog::Node;

    use super::*;

    fn question(query: &str) -> Question {
        let request = warp::http::Request::get(format!("/v1/catalog/nodes?{query}")).body(Bytes::new()).unwrap();
        match lictor_api::Api::new(lictor_api::Options::default()).translate(request, lictor_api::Peer::local()) {
            lictor_api::Translation::Ask(question) => question,
            other => panic!("{other:?}"),
        }
    }

    fn nodes(name: &str, index: u64) -> Response {
        let value = vec![Arc::new(Node { name: name.to_owned(), ..Node::default() })];
        Response::Nodes(Read { meta: ReadMeta { index: Index(index), ..ReadMeta::default() }, value })
    }

    #[test]
    fn same_rows_share_the_body_but_not_the_index() {
        let cache = WatcherResponses::default();
        let first = cache.convert(&question("stale"), &Ok(nodes("a", 7))).unwrap();
        let second = cache.convert(&question("stale"), &Ok(nodes("a", 8))).unwrap();
        assert_eq!(first.body().as_ptr(), second.body().as_ptr());
        assert_eq!(second.headers()["x-consul-index"], "8");
    }

    #[test]
    fn responses_equal_those_without_the_cache() {
        let cache = WatcherResponses::default();
        for (query, name) in [("stale", "a"), ("stale", "a"), ("stale", "b"), ("stale&pretty", "b"), ("stale", "a")] {
            let (question, reply) = (question(query), Ok(nodes(name, 7)));
            let actual = cache.convert(&question, &reply).unwrap();
            let expected = convert_short(&question, &reply).unwrap();
            assert_eq!((actual.headers(), actual.body()), (expected.headers(), expected.body()));
        }
    }

    #[test]
    fn long_response_is_left_to_the_caller_until_it_shrinks() {
        let (cache, long) = (WatcherResponses::default(), Ok(nodes(&"n".repeat(100_000), 7)));
        assert!(cache.convert(&question("stale"), &long).is_none());
        assert!(cache.convert(&question("stale"), &long).is_none());
        assert!(cache.convert(&question("stale"), &Ok(nodes("a", 8))).is_some());
    }

    #[test]
    fn rows_of_a_long_response_are_not_kept() {
        let (cache, long) = (WatcherResponses::default(), Ok(nodes(&"n".repeat(100_000), 7)));
        assert!(cache.convert(&question("stale"), &long).is_none());
        let Ok(Response::Nodes(read)) = &long else { unreachable!() };
        assert_eq!(Arc::strong_count(&read.value[0]), 1);
    }

    #[test]
    fn cache_is_bounded() {
        let cache = WatcherResponses::default();
        for number in 0..2 * MAX_CACHED {
            assert!(cache.convert(&question(&format!("node-meta=rack:{number}")), &Ok(nodes("a", 7))).is_some());
        }
        assert_eq!(cache.lock().len(), MAX_CACHED);
    }
}
