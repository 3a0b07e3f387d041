//! The input and output types of the endpoint parsers: a request (`Form`), and the resulting call.

use std::cell::Cell;
use std::mem::discriminant;
use std::ptr::fn_addr_eq;

use bytes::Bytes;
use http::{HeaderMap, Method};
use lictor_core::api::acl::Permission;
use lictor_core::api::{self, Reply};
use lictor_types::routes;
pub use lictor_types::routes::Route;

use crate::json_limits::check_json_limits;
use crate::params::Params;
use crate::response::{HttpResponse, Refusal, Target};
use crate::schema::Body;
use crate::{fields, go_json};

/// An HTTP request in the form that the endpoint parsers receive.
#[derive(Clone, Copy)]
pub(crate) struct Form<'f> {
    pub(crate) route: &'static Route,
    pub(crate) method: &'f Method,
    /// The variable part at the end of the path, such as a key or a service name. It may contain slashes or be empty.
    pub(crate) name: &'f [u8],
    pub(crate) params: &'f Params<'f>,
    pub(crate) headers: &'f HeaderMap,
    /// The ACL token, from the query parameter or the header.
    pub(crate) token: Option<&'f str>,
    /// The datacenter whose servers store the ACL tokens, or `None` if access control is disabled.
    pub(crate) acl_datacenter: Option<&'f str>,
    /// The request body, if it has been read.
    pub(crate) body: &'f Cell<Option<Bytes>>,
    /// A callback that logs warnings about a registration.
    pub(crate) remark: &'f dyn Fn(Vec<String>),
}

impl Form<'_> {
    /// Returns where a listing continues: the header [`AFTER`](crate::types::AFTER), or else the parameter `name`.
    pub(crate) fn continuation(&self, name: &str) -> Option<Bytes> {
        match crate::headers::find(self.headers, &crate::types::AFTER) {
            Some(marker) => Some(percent_encoding::percent_decode(marker.as_bytes()).collect()),
            None => self.params.first(name).map(Bytes::copy_from_slice),
        }
    }

    /// Fails with status 405 if the matched route does not list the request's method.
    pub(crate) fn check_method(&self) -> Result<(), Refusal> {
        if self.route.has(self.method) {
            return Ok(());
        }
        let of_path = routes::ALL.iter().filter(|route| route.path == self.route.path);
        let mut allowed: Vec<_> = of_path.map(|route| route.methods).collect();
        allowed.dedup();
        Err(Refusal::wrong_method(self.method, allowed.join(", ")))
    }

    /// Takes a JSON body like [`raw_body`](Self::raw_body). Fails if the body has too many values to be parsed.
    pub(crate) fn body(&self) -> Result<Bytes, Unparsed> {
        let body = self.raw_body()?;
        check_json_limits(&body)?;
        Ok(body)
    }

    /// Takes the body of a write that has no fields. Fails if the body has one, because the caller may have meant it as
    /// a condition.
    pub(crate) fn refuse_fields(&self) -> Result<(), Unparsed> {
        let body = self.body()?;
        if !body.trim_ascii().is_empty() {
            decoded(&body, |_: Body<'_, ()>| ())?;
        }
        Ok(())
    }

    /// Takes the body. If the body has not been read yet, fails with `NeedsBody`. The caller then reads the body and
    /// runs the parser again. Parsers should therefore take the body only after the checks that do not need it.
    pub(crate) fn raw_body(&self) -> Result<Bytes, Unparsed> {
        self.body.take().ok_or(Unparsed::NeedsBody)
    }

    /// Returns a call to the datacenter selected by `?dc`.
    pub(crate) fn call(&self, request: impl Into<api::Request>, shape: Shape) -> Parsing {
        Ok(Parsed::Call(ApiCall::new(request, self.params.datacenter(), shape)))
    }

    /// Returns a call to the local agent, regardless of `?dc`.
    pub(crate) fn call_here(&self, request: impl Into<api::Request>, shape: Shape) -> Parsing {
        Ok(Parsed::Call(ApiCall::new(request, None, shape)))
    }
}

/// The result of an endpoint parser.
pub(crate) type Parsing = Result<Parsed, Unparsed>;

/// A parsed request.
#[derive(Debug)]
#[expect(
    clippy::large_enum_variant,
    reason = "nearly all values are the large `Call` variant, so boxing it would add an allocation to most requests"
)]
pub enum Parsed {
    /// A call to the agent.
    Call(ApiCall),
    /// A request that the HTTP server handles itself. If a permission is given, the server first checks that the
    /// caller's token has that permission.
    Server(Option<Permission>, ServerTask),
}

/// A request that the HTTP server handles itself, instead of making a single call to the agent. Such a request needs a
/// stream, a file or access to the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerTask {
    /// `GET /v1/agent/host`.
    DescribeHost,
    /// `GET /v1/agent/metrics`, as JSON.
    JsonMetrics,
    /// `GET /v1/agent/metrics`, in the Prometheus text format.
    PrometheusMetrics,
    /// `PUT /v1/agent/reload`.
    Reload,
    /// `GET /v1/agent/monitor`.
    Monitor,
    /// `GET /v1/snapshot`.
    SaveSnapshot,
    /// `PUT /v1/snapshot`.
    RestoreSnapshot,
    /// `GET /v1/exec`.
    ListJobs,
    /// `PUT /v1/exec`.
    StartJob,
    /// `POST /v1/acl/rules/translate`, whose body is read only after the token is checked.
    TranslateRules,
    /// The step `begin` of `PUT /v1/operator/enrollment/rotate`, which creates a CA.
    BeginRotation {
        /// The generation that the client has read.
        generation: u64,
    },
}

/// The reason why parsing stopped.
#[derive(Debug)]
pub enum Unparsed {
    /// The body must be read first.
    NeedsBody,
    /// The body must be read first, with the higher size limit for transactions.
    NeedsTransaction,
    /// The request is invalid.
    Refused(Refusal),
}

impl From<Refusal> for Unparsed {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

/// A call to the engine, and the shape of its HTTP response.
#[derive(Debug, PartialEq)]
pub struct ApiCall {
    pub(crate) request: api::Request,
    /// The target datacenter, or `None` for the agent's datacenter.
    pub(crate) datacenter: Option<String>,
    pub(crate) shape: Shape,
}

impl ApiCall {
    #[inline]
    pub(crate) fn new(request: impl Into<api::Request>, datacenter: Option<String>, shape: Shape) -> Self {
        Self { request: request.into(), datacenter, shape }
    }
}

/// The format in which a reply is converted to an HTTP response.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Shape {
    /// A JSON body.
    Json,
    /// A JSON list of members, including the Lictor-specific tags.
    AllTags,
    /// A JSON body, plus the headers that carry a read's metadata. The headers are sent even if the read fails.
    Read,
    /// Server-sent events instead of JSON lines.
    EventStream,
    /// A token with its roles and policies, which a [`TokenExpansion`](crate::TokenExpansion) reads.
    ExpandedToken,
    /// A status code without a body.
    Empty,
    /// A response built by an endpoint-specific function. Falls back to the `Json` variant if the function returns
    /// `None`.
    Own(fn(&Reply, Target<'_>) -> Option<HttpResponse>),
}

impl PartialEq for Shape {
    /// Compares two shapes. `Own` shapes are compared by function address. One function may have several addresses, so
    /// equal shapes may compare as unequal. At worst, this prevents two identical requests from being coalesced.
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Own(one), Self::Own(other)) => fn_addr_eq(*one, *other),
            _ => discriminant(self) == discriminant(other),
        }
    }
}

/// Decodes a JSON object from a body. Fails if a field that `read` does not ask for has a value.
pub(crate) fn decoded<O, T>(body: &Bytes, read: impl FnOnce(Body<'_, O>) -> T) -> Result<T, Refusal> {
    parsed(body, |value| fields::object(value, |fields| read(Body::new(fields))))
}

/// Parses a request body as JSON, and converts the value with the callback `read`. The callback takes a JSON value
/// instead of bytes so that it can be reused for configuration files.
pub(crate) fn parsed<T>(
    body: &Bytes,
    read: impl FnOnce(&serde_json::Value) -> Result<T, String>,
) -> Result<T, Refusal> {
    let read = go_json::body(body).and_then(|value| read(&value));
    read.map_err(|why| Refusal::bad_request(format!("Request decode failed: {why}")))
}

/// Converts a path segment to a string, replacing invalid UTF-8.
pub fn text(name: &[u8]) -> String {
    String::from_utf8_lossy(name).into_owned()
}

/// Converts a path segment to a string. If the segment is empty, fails with status 400 and uses the argument `or` as
/// the error message.
pub(crate) fn required(name: &[u8], or: &'static str) -> Result<String, Refusal> {
    if name.is_empty() { Err(Refusal::bad_request(or)) } else { Ok(text(name)) }
}
