//! The input and output types of the endpoint parsers: a route, a request (`Form`), and the resulting call.

use std::cell::Cell;
use std::mem::discriminant;
use std::ptr::fn_addr_eq;

use bytes::Bytes;
use http::{HeaderMap, Method};
use lictor_core::api::acl::Permission;
use lictor_core::api::{self, Reply};

use crate::json_limits::check_json_limits;
use crate::params::Params;
use crate::response::{HttpResponse, Refusal, Target};
use crate::{fields, go_json};

/// The route table: all routes, grouped by subject.
pub(crate) type Table = &'static [(&'static str, &'static [Route])];

/// A row of the route table: a path and its methods.
#[derive(Debug)]
pub struct Route {
    /// The HTTP methods, separated by `, `.
    pub(crate) methods: &'static str,
    /// The path relative to `/v1/`. A trailing slash means that a variable part follows, such as a key or a service
    /// name.
    pub(crate) path: &'static str,
    /// The documentation's placeholder for the variable part of the path. Includes any fixed suffix, as in
    /// `<name>/execute`.
    pub(crate) name: &'static str,
    pub(crate) parse: fn(Form<'_>) -> Parsing,
    /// The query parameters other than `token` and `pretty`, separated by spaces.
    pub(crate) params: &'static str,
    /// The permissions that the token needs, for the documentation.
    pub(crate) needs: &'static str,
    /// The documentation page that explains the route, relative to `docs/`.
    pub(crate) page: &'static str,
    /// A description of the route, for the documentation.
    pub(crate) summary: &'static str,
}

impl Route {
    /// Returns the fixed part of the path, relative to `/v1/`. It excludes any name that follows, such as the key after
    /// `kv/`.
    #[must_use]
    pub const fn path(&self) -> &'static str {
        self.path
    }

    /// Returns the variable part at the end of `path`, such as a key. Returns `None` if `path` does not match this
    /// route.
    pub(crate) fn name_in<'p>(&self, path: &'p [u8]) -> Option<&'p [u8]> {
        path.strip_prefix(self.path.as_bytes()).filter(|name| name.is_empty() || self.path.ends_with('/'))
    }

    /// Returns the fixed text after the placeholder in the route's path, such as `/execute`.
    pub(crate) fn name_suffix(&self) -> &'static str {
        if self.name.ends_with('>') {
            return "";
        }
        self.name.split_once('>').map_or("", |(_, end)| end)
    }

    /// Returns whether this route lists `method`.
    pub(crate) fn has(&self, method: &Method) -> bool {
        // Avoid splitting if possible: most routes have one method, and this runs for every request.
        let has_several = self.methods.len() > "DELETE".len();
        if has_several {
            self.methods.split(", ").any(|own| own == method.as_str())
        } else {
            self.methods == method.as_str()
        }
    }

    /// Returns whether this route lists the query parameter `name`.
    pub(crate) fn takes(&self, name: &str) -> bool {
        let is_read_option = matches!(name, "dc" | "stale" | "consistent" | "index" | "wait");
        self.params.split(' ').any(|param| param == name || is_read_option && param == "reads")
    }

    /// Returns the methods of all routes with this path, for the `Allow` header.
    pub(crate) fn allowed(&self, table: Table) -> String {
        let of_path = table.iter().flat_map(|(_, routes)| *routes).filter(|route| route.path == self.path);
        let mut methods: Vec<_> = of_path.map(|route| route.methods).collect();
        methods.dedup();
        methods.join(", ")
    }
}

/// An HTTP request in the form that the endpoint parsers receive.
#[derive(Clone, Copy)]
pub(crate) struct Form<'f> {
    pub(crate) route: &'static Route,
    pub(crate) table: Table,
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
            Ok(())
        } else {
            Err(Refusal::wrong_method(self.method, self.route.allowed(self.table)))
        }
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
            decoded(&body, |_| ())?;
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
pub(crate) fn decoded<T>(body: &Bytes, read: impl FnOnce(&fields::Fields<'_>) -> T) -> Result<T, Refusal> {
    parsed(body, |value| fields::object(value, read))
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
