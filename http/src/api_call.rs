//! What the parsers of all endpoints get and give: a request's form, and the call to the agent that it asks for.

use std::cell::Cell;
use std::future::Future;
use std::mem::discriminant;
use std::ptr::fn_addr_eq;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use lictor_core::api::acl::Permission;
use lictor_core::api::{self, Call, Reply};
use warp::http::{HeaderMap, Method};

use crate::handler::Exchange;
use crate::params::Params;
use crate::remarks::Remarks;
use crate::reply::{HttpResponse, Refusal, Target};
use crate::routes::Route;
use crate::{decode, parse};

/// Function that answers calls. It is boxed so that everything behind it, warp and hyper included, is compiled once and
/// not anew for each function.
pub(crate) type Backend = Arc<dyn Fn(Call) -> BoxFuture<'static, Reply> + Send + Sync>;

/// Boxes the function that answers calls.
pub(crate) fn backend<F, Fut>(call: F) -> Backend
where
    F: Fn(Call) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Reply> + Send + 'static,
{
    Arc::new(move |request| Box::pin(call(request)))
}

/// Request, as parsers see it.
#[derive(Clone, Copy)]
pub(crate) struct Form<'f> {
    pub(crate) route: &'static Route,
    pub(crate) method: &'f Method,
    /// Name at the end of the path. It may have slashes, or be empty.
    pub(crate) name: &'f [u8],
    pub(crate) params: &'f Params<'f>,
    pub(crate) headers: &'f HeaderMap,
    /// ACL token, from the parameter or the header.
    pub(crate) token: Option<&'f str>,
    /// Datacenter whose servers store the ACL tokens; `None` without access control.
    pub(crate) acl_datacenter: Option<&'f str>,
    /// Body, if it has been read.
    pub(crate) body: &'f Cell<Option<Bytes>>,
    /// Remarks on registrations, for the log.
    pub(crate) remarks: &'f Remarks,
}

impl Form<'_> {
    /// Refuses a method that no route of the path has.
    pub(crate) fn check_method(&self) -> Result<(), Refusal> {
        if self.route.has(self.method) { Ok(()) } else { Err(Refusal::wrong_method(self.method, self.route.allowed())) }
    }

    /// Takes the body. If it has not been read yet, parsing ends here and begins anew with the body: what can be refused
    /// without it comes first.
    pub(crate) fn body(&self) -> Result<Bytes, Unparsed> {
        self.body.take().ok_or(Unparsed::NeedsBody)
    }

    /// Returns a call to the datacenter that the parameters name.
    pub(crate) fn call(&self, request: impl Into<api::Request>, shape: Shape) -> Parsing {
        Ok(Parsed::Call(ApiCall { request: request.into(), datacenter: self.params.datacenter(), shape }))
    }

    /// Returns a call to the agent itself, whatever datacenter the parameters name.
    pub(crate) fn call_here(&self, request: impl Into<api::Request>, shape: Shape) -> Parsing {
        Ok(Parsed::Call(ApiCall { request: request.into(), datacenter: None, shape }))
    }
}

/// Result of a parser.
pub(crate) type Parsing = Result<Parsed, Unparsed>;

/// Parsed request.
#[expect(clippy::large_enum_variant, reason = "nearly all are calls, and a box would cost each an allocation")]
pub(crate) enum Parsed {
    /// Call to the agent.
    Call(ApiCall),
    /// Request that its endpoint answers by itself, mostly with a stream, if the token has this permission.
    Own(Option<Permission>, Answer),
}

/// Function that answers a request.
pub(crate) type Answer = for<'e> fn(Exchange<'e>) -> BoxFuture<'e, Result<HttpResponse, HttpResponse>>;

/// Reason why a request is not parsed.
#[derive(Debug)]
pub(crate) enum Unparsed {
    /// The body is to be read first.
    NeedsBody,
    /// The body is to be read first. It is a transaction, which may be larger.
    NeedsTransaction,
    Refused(Refusal),
}

impl From<Refusal> for Unparsed {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

/// Core call and the shape of its HTTP response.
#[derive(Debug, PartialEq)]
pub(crate) struct ApiCall {
    pub(crate) request: api::Request,
    /// Target datacenter; `None` for the agent's own.
    pub(crate) datacenter: Option<String>,
    pub(crate) shape: Shape,
}

/// Shape of an HTTP response.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Shape {
    /// JSON body.
    Json,
    /// JSON body of members, with the tags that Consul's do not have.
    AllTags,
    /// JSON body with the headers of a read, which are present even if the read fails.
    Read,
    /// Status without a body.
    Empty,
    /// What a function of the endpoint makes of the reply. Where that is nothing, a JSON body.
    Own(fn(&Reply, Target<'_>) -> Option<HttpResponse>),
}

impl PartialEq for Shape {
    /// Compares functions by address. If one has several, equal questions are answered apart.
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Own(one), Self::Own(other)) => fn_addr_eq(*one, *other),
            _ => discriminant(self) == discriminant(other),
        }
    }
}

/// Decodes a JSON object from a body by Consul's lenient rules.
pub(crate) fn decoded<T>(body: &Bytes, read: impl FnOnce(&decode::Fields<'_>) -> T) -> Result<T, Refusal> {
    parsed(body, |value| decode::object(value, read))
}

/// Decodes a body with a function that also reads values from configuration files.
pub(crate) fn parsed<T>(
    body: &Bytes,
    read: impl FnOnce(&serde_json::Value) -> Result<T, String>,
) -> Result<T, Refusal> {
    let read = parse::value(body).and_then(|value| read(&value));
    read.map_err(|why| Refusal::bad_request(format!("Request decode failed: {why}")))
}

/// Converts a segment of a path to text.
pub(crate) fn text(name: &[u8]) -> String {
    String::from_utf8_lossy(name).into_owned()
}

/// Converts a segment of a path to text, and refuses an empty one.
pub(crate) fn required(name: &[u8], or: &'static str) -> Result<String, Refusal> {
    if name.is_empty() { Err(Refusal::bad_request(or)) } else { Ok(text(name)) }
}
