//! The input and output of the endpoints' parsers: a route, a request's form, and the call that it asks for.

use std::cell::Cell;
use std::mem::discriminant;
use std::ptr::fn_addr_eq;

use bytes::Bytes;
use http::{HeaderMap, Method};
use lictor_core::api::acl::Permission;
use lictor_core::api::{self, Reply};

use crate::params::Params;
use crate::response::{HttpResponse, Refusal, Target};
use crate::{fields, go_json};

/// All routes, grouped by subject.
pub(crate) type Table = &'static [(&'static str, &'static [Route])];

/// Row of the table: methods on a path.
#[derive(Debug)]
pub struct Route {
    /// Separated by commas.
    pub(crate) methods: &'static str,
    /// Path below `/v1/`. A name follows if it ends with a slash.
    pub(crate) path: &'static str,
    /// The name, as readers see it, and what follows it.
    pub(crate) name: &'static str,
    pub(crate) parse: fn(Form<'_>) -> Parsing,
    /// Parameters besides `token` and `pretty`.
    pub(crate) params: &'static str,
    /// What a token needs.
    pub(crate) needs: &'static str,
    /// Page that explains the route.
    pub(crate) page: &'static str,
    /// What the route does, for readers.
    pub(crate) summary: &'static str,
}

impl Route {
    /// Returns the path below `/v1/`, without the name at its end.
    #[must_use]
    pub const fn path(&self) -> &'static str {
        self.path
    }

    /// Returns the name at the end of a path; `None` if the path is another one.
    pub(crate) fn name_in<'p>(&self, path: &'p [u8]) -> Option<&'p [u8]> {
        path.strip_prefix(self.path.as_bytes()).filter(|name| name.is_empty() || self.path.ends_with('/'))
    }

    /// Returns what follows the name, such as `/execute`.
    pub(crate) fn behind_name(&self) -> &'static str {
        self.name.split_once('>').map_or("", |(_, end)| end)
    }

    /// Returns whether the row is for a method.
    pub(crate) fn has(&self, method: &Method) -> bool {
        self.methods.split(", ").any(|own| own == method.as_str())
    }

    /// Returns all methods of the route's path.
    pub(crate) fn allowed(&self, table: Table) -> String {
        let of_path = table.iter().flat_map(|(_, routes)| *routes).filter(|route| route.path == self.path);
        let mut methods: Vec<_> = of_path.map(|route| route.methods).collect();
        methods.dedup();
        methods.join(", ")
    }
}

/// Request, as parsers see it.
#[derive(Clone, Copy)]
pub(crate) struct Form<'f> {
    pub(crate) route: &'static Route,
    pub(crate) table: Table,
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
    /// The receiver of remarks on registrations, for the log.
    pub(crate) remark: &'f dyn Fn(Vec<String>),
}

impl Form<'_> {
    /// Refuses a method that no route of the path has.
    pub(crate) fn check_method(&self) -> Result<(), Refusal> {
        if self.route.has(self.method) {
            Ok(())
        } else {
            Err(Refusal::wrong_method(self.method, self.route.allowed(self.table)))
        }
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

/// A parsed request.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "nearly all are calls, and a box would cost each an allocation")]
pub enum Parsed {
    /// A call to the agent.
    Call(ApiCall),
    /// A request that the server handles itself, if the token has this permission.
    Server(Option<Permission>, ServerTask),
}

/// A request that needs a stream, a file or the process, so that one call to the agent cannot answer it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerTask {
    /// `GET /v1/agent/host`.
    DescribeHost,
    /// `GET /v1/agent/metrics`, as JSON.
    JsonMetrics,
    /// `GET /v1/agent/metrics`, in the text format of Prometheus.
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

/// The reason why a request is not parsed.
#[derive(Debug)]
pub enum Unparsed {
    /// The body must be read first.
    NeedsBody,
    /// The body must be read first. It is a transaction, which has a higher size limit.
    NeedsTransaction,
    /// The request is invalid.
    Refused(Refusal),
}

impl From<Refusal> for Unparsed {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

/// Core call and the shape of its HTTP response.
#[derive(Debug, PartialEq)]
pub struct ApiCall {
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
pub(crate) fn decoded<T>(body: &Bytes, read: impl FnOnce(&fields::Fields<'_>) -> T) -> Result<T, Refusal> {
    parsed(body, |value| fields::object(value, read))
}

/// Decodes a body with a function that also reads values from configuration files.
pub(crate) fn parsed<T>(
    body: &Bytes,
    read: impl FnOnce(&serde_json::Value) -> Result<T, String>,
) -> Result<T, Refusal> {
    let read = go_json::value(body).and_then(|value| read(&value));
    read.map_err(|why| Refusal::bad_request(format!("Request decode failed: {why}")))
}

/// Converts a segment of a path to text.
pub fn text(name: &[u8]) -> String {
    String::from_utf8_lossy(name).into_owned()
}

/// Converts a segment of a path to text, and refuses an empty one.
pub(crate) fn required(name: &[u8], or: &'static str) -> Result<String, Refusal> {
    if name.is_empty() { Err(Refusal::bad_request(or)) } else { Ok(text(name)) }
}
