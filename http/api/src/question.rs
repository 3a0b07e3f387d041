//! The `Question` type. A question is a call to the agent, plus everything that is needed to convert the reply into an
//! HTTP response.

use std::sync::Arc;
use std::time::Duration;

use http::{HeaderMap, HeaderValue};
use lictor_core::api::{Call, Consistency, Reply, Request, Response, refined};

use crate::body_writer::Room;
use crate::cache_headers;
use crate::form::Shape;
use crate::options::Options;
use crate::respond::respond;
use crate::response::{HttpResponse, Layout, Refusal, Target};

/// An HTTP request that has been translated into an agent call. Send [`call`](Self::call) to the agent, and
/// pass the reply to [`respond`](Self::respond).
#[derive(Clone, Debug)]
pub struct Question {
    /// The call to the agent.
    pub call: Call,
    pub(crate) shape: Shape,
    pub(crate) layout: Layout,
    /// The datacenter name to show in each record of the response.
    pub(crate) datacenter: String,
    /// Whether the response has the header `X-Consul-Effective-Consistency`.
    pub(crate) reports_consistency: bool,
    pub(crate) options: Arc<Options>,
}

/// The headers that describe how a read was served. Each client gets its own headers, even if several clients share a
/// response body.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReadHeaders {
    is_cached: bool,
    /// The age of the cache entry, or `None` if the response did not come from the cache.
    age: Option<Duration>,
    consistency: Option<Consistency>,
}

impl ReadHeaders {
    /// Adds these headers to `headers`.
    #[inline]
    pub fn add_to(self, headers: &mut HeaderMap) {
        if self.is_cached {
            cache_headers::set_headers(headers, self.age);
        } else if let Some(consistency) = self.consistency {
            let name = match consistency {
                Consistency::Default => "leader",
                Consistency::Consistent => "consistent",
                Consistency::Stale => "stale",
            };
            headers.insert("x-consul-effective-consistency", HeaderValue::from_static(name));
        }
    }
}

/// Treats two parsed requests as equal if the same HTTP response can answer both.
impl PartialEq for Question {
    fn eq(&self, other: &Self) -> bool {
        (self.shape, self.layout) == (other.shape, other.layout)
            && self.call == other.call
            && self.datacenter == other.datacenter
    }
}

impl Question {
    /// Converts the agent's reply into a complete HTTP response.
    #[must_use]
    pub fn respond(&self, mut reply: Reply) -> HttpResponse {
        let headers = self.unwrap_reply(&mut reply);
        let mut response = self.convert(&reply, Room::Any);
        headers.add_to(response.headers_mut());
        response
    }

    /// Returns the `ReadHeaders` if they are known before the agent replies. Returns `None` for reads with `?cached` or
    /// `?max_stale`, whose headers depend on the reply.
    #[must_use]
    #[inline]
    pub fn fixed_headers(&self) -> Option<ReadHeaders> {
        match &self.call.request {
            Request::Cached(_) => None,
            Request::Refined(refined) if refined.max_stale().is_some() => None,
            _ => Some(self.requested_headers()),
        }
    }

    #[inline]
    fn requested_headers(&self) -> ReadHeaders {
        if !self.reports_consistency {
            return ReadHeaders::default();
        }
        let consistency = self.call.request.read_options().map(|read| read.consistency);
        ReadHeaders { is_cached: matches!(self.call.request, Request::Cached(_)), age: None, consistency }
    }

    /// Removes the `Cached` or `Refetched` wrapper from `reply`, if there is one. Returns the headers that describe how
    /// the read was served.
    #[inline]
    pub fn unwrap_reply(&self, reply: &mut Reply) -> ReadHeaders {
        let mut headers = self.requested_headers();
        if matches!(reply, Ok(Response::Cached(_) | Response::Refetched(_))) {
            *reply = std::mem::replace(reply, Ok(Response::Done(false))).map(|response| match response {
                Response::Cached(answer) => {
                    headers.age = answer.age;
                    Arc::unwrap_or_clone(answer.response)
                }
                Response::Refetched(response) => {
                    headers.consistency = Some(Consistency::Default);
                    *response
                }
                response => response,
            });
        }
        headers
    }

    /// Converts a reply into an HTTP response. The reply must already have passed through
    /// [`unwrap_reply`](Self::unwrap_reply). `room` is the memory limit for the body.
    #[must_use]
    pub fn convert(&self, reply: &Reply, room: Room<'_>) -> HttpResponse {
        let options = &*self.options;
        let target =
            Target { layout: self.layout, room, datacenter: &self.datacenter, clock: options.clock, releases: &[] };
        let asked = self.call.datacenter.as_deref();
        match reply {
            Ok(Response::Health(health)) => {
                let release_of = |id| Some((id, options.process.as_ref()?.release_of(id)?));
                let releases: Vec<_> = health.servers.iter().filter_map(|server| release_of(server.id)).collect();
                respond(reply, self.shape, Target { releases: &releases, ..target }, options)
            }
            Ok(response)
                if options.translates_addresses && response.is_from_other_datacenter(asked, &options.datacenter) =>
            {
                let mut response = response.clone();
                response.use_wan_addresses();
                respond(&Ok(response), self.shape, target, options)
            }
            reply => respond(reply, self.shape, target, options),
        }
    }

    /// Returns whether the request has a filter expression. If so, [`validate`](Self::validate) has to compile the
    /// expression.
    #[must_use]
    #[inline]
    pub fn has_expression(&self) -> bool {
        self.refined().and_then(refined::Request::criteria).is_some_and(|criteria| !criteria.expression.is_empty())
    }

    /// Compiles the request's filter expression. Compiling can take milliseconds, so all clones of this `Question`
    /// share the compiled form.
    ///
    /// # Errors
    /// Fails if the expression is invalid.
    pub fn validate(&self) -> Result<(), Refusal> {
        self.refined()
            .map_or(Ok(()), refined::Request::validate)
            .map_err(|error| Refusal::bad_request(error.to_string()))
    }

    #[inline]
    fn refined(&self) -> Option<&refined::Request> {
        let request =
            if let Request::Cached(cached) = &self.call.request { &cached.request } else { &self.call.request };
        if let Request::Refined(refined) = request { Some(refined) } else { None }
    }
}
