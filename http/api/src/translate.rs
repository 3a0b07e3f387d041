//! Translates an HTTP request into a [`Question`], which is a call for the agent plus the format of the response. The
//! HTTP server and the simulator both use this module.

use std::borrow::Cow;
use std::cell::Cell;
use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use http::header::AUTHORIZATION;
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Uri};
use lictor_core::api::{self, Call};

use crate::cross_origin::{self, Listener, Sender};
use crate::endpoints::agent::ready;
use crate::endpoints::{mesh, openapi};
use crate::form::{ApiCall, Form, Parsed, Route, Unparsed};
use crate::options::Options;
use crate::params::Params;
use crate::question::Question;
use crate::response::{self, HttpResponse, Refusal, RefusedBrowser};
use crate::restrictions::BLOCKED;
use crate::routes::{self, Found};
use crate::ui_path::UiPath;
use crate::{path, read_params, write_params};

/// The header that carries an ACL token.
static TOKEN: HeaderName = HeaderName::from_static("x-consul-token");

/// The scheme prefix of an `Authorization` header that carries an ACL token.
const BEARER: &[u8] = b"Bearer ";

/// The error message for a cross-origin request from a browser.
const CROSS_ORIGIN: &str =
    "Cross-origin requests are not allowed unless the origin's host is listed in http_allowed_hosts";
const HOST_NOT_ALLOWED: &str = "Browsers must reach this agent by its IP address, by one of its names in the cluster's DNS, or by a host name that \
    is listed in http_allowed_hosts";
const READ_ONLY: &str =
    "write requests from a browser must identify their origin: use a non-browser HTTP client to write";

/// The client at the other end of a connection.
#[derive(Clone, Copy, Debug)]
pub struct Peer {
    ip: Option<IpAddr>,
    listener: Listener,
}

impl Peer {
    /// Creates a peer with an optional IP address.
    #[must_use]
    pub const fn new(ip: Option<IpAddr>) -> Self {
        Self { ip, listener: Listener::Other }
    }

    /// States whether the connection uses TLS. Browsers behind an HTTPS proxy may use any host name, but only on a
    /// connection that is known to have no TLS.
    #[must_use]
    pub const fn with_tls(self, has_tls: bool) -> Self {
        Self { listener: if has_tls { Listener::Other } else { Listener::Plain }, ..self }
    }

    /// Creates a peer that runs on the agent's machine and has no IP address.
    #[must_use]
    pub const fn local() -> Self {
        Self::new(None)
    }
}

/// The method, URI and headers of a request.
#[derive(Debug)]
pub struct Head {
    /// The method.
    pub method: Method,
    /// The URI.
    pub uri: Uri,
    /// The headers.
    pub headers: HeaderMap,
    /// The ACL token from the headers. A token in the query string takes precedence.
    pub token: Option<String>,
    sender: Sender,
    peer: Peer,
    ui_path: Option<UiPath>,
}

impl Head {
    /// Returns the query string.
    #[must_use]
    #[inline]
    pub fn query(&self) -> &str {
        self.uri.query().unwrap_or_default()
    }

    /// Returns [`Options::ui_path`] if the request is below that path.
    #[must_use]
    pub const fn ui_path(&self) -> Option<&UiPath> {
        self.ui_path.as_ref()
    }

    /// Moves the request's decoded path below `/ui/` if it is below [`Options::ui_path`].
    #[inline]
    pub(crate) fn standard_path<'p>(&self, decoded: Cow<'p, [u8]>) -> Cow<'p, [u8]> {
        self.ui_path.as_ref().and_then(|ui_path| ui_path.to_standard(&decoded)).map_or(decoded, Cow::Owned)
    }
}

/// A request that has been matched to a route.
#[derive(Debug)]
pub struct Routed<'r> {
    head: &'r Head,
    /// The matched route.
    pub route: &'static Route,
    /// The variable part at the end of the path, such as a key or a service name.
    name: &'r [u8],
    /// The query parameters.
    pub params: Params<'r>,
}

/// The result of [`Api::translate`].
#[derive(Debug)]
pub enum Translation {
    /// The request is invalid, redirected or answered by [`Api::probe`], so the agent is not called.
    Respond(HttpResponse),
    /// The request requires a call to the agent.
    Ask(Question),
    /// The request is a [`ServerTask`](crate::ServerTask), which needs a real HTTP server. The enclosed response has
    /// status 501 and explains the problem.
    Unsupported(HttpResponse),
}

/// Translates the HTTP requests for one agent into calls.
///
/// [`translate`](Self::translate) performs all steps for a request whose body is in memory. A server that reads bodies
/// on demand calls the steps in order: `head`, `path`, `route`, `probe`, `parse` and `question`.
#[derive(Clone, Debug)]
pub struct Api {
    options: Arc<Options>,
}

impl Api {
    /// Creates a translator with the given options.
    #[must_use]
    pub fn new(options: Options) -> Self {
        Self { options: Arc::new(options) }
    }

    /// Translates a complete request.
    #[must_use]
    pub fn translate(&self, request: http::Request<Bytes>, peer: Peer) -> Translation {
        let (parts, body) = request.into_parts();
        let head = self.head(parts, peer);
        let path = match self.path(&head) {
            Ok(path) => path,
            Err(response) => return Translation::Respond(*response),
        };
        let routed = match self.route(&head, &path) {
            Ok(routed) => routed,
            Err(response) => return Translation::Respond(*response),
        };
        if let Some(response) = self.probe(&routed) {
            return Translation::Respond(response);
        }
        let question = match self.parse(&routed, Some(body), &drop) {
            Ok(Parsed::Call(call)) => self.question(&routed, call),
            Ok(Parsed::Server(..)) => {
                let text =
                    format!("/v1/{} is only available on a real HTTP server, not in a simulation", routed.route.path);
                return Translation::Unsupported(response::plain(StatusCode::NOT_IMPLEMENTED, text));
            }
            Err(Unparsed::Refused(refusal)) => Err(refusal),
            Err(Unparsed::NeedsBody | Unparsed::NeedsTransaction) => {
                unreachable!("the body was passed in, so the parser cannot ask for it")
            }
        };
        match question.and_then(|question| question.validate().map(|()| question)) {
            Ok(question) => Translation::Ask(question),
            Err(refusal) => Translation::Respond(refusal.into_response()),
        }
    }

    /// Reads the token and the origin from the headers of a request.
    #[must_use]
    #[inline]
    pub fn head(&self, parts: Parts, peer: Peer) -> Head {
        let Parts { method, uri, headers, .. } = parts;
        let token = token(&headers);
        let sender = cross_origin::sender(&headers, &self.options.allowed_hosts, peer.listener, false);
        let is_below =
            |ui_path: &&UiPath| path::decode(uri.path()).is_some_and(|it| ui_path.to_standard(&it).is_some());
        let ui_path = self.options.ui_path.as_ref().filter(is_below).cloned();
        Head { method, uri, headers, token, sender, peer, ui_path }
    }

    /// Returns the host name of a browser's request that would be refused because of that name. Also returns the head
    /// to continue with if the name turns out to be an [`OwnName`](lictor_core::dns::OwnName).
    #[must_use]
    #[inline]
    pub fn unverified_host(&self, head: &Head) -> Option<Box<(String, Head)>> {
        if !matches!(head.sender, Sender::ForeignName | Sender::Page) {
            return None;
        }
        let sender = cross_origin::sender(&head.headers, &self.options.allowed_hosts, head.peer.listener, true);
        let host = cross_origin::host(&head.headers).filter(|_| sender != head.sender)?;
        let Head { method, uri, headers, token, peer, ui_path, .. } = head;
        let verified = Head {
            method: method.clone(),
            uri: uri.clone(),
            headers: headers.clone(),
            token: token.clone(),
            sender,
            peer: *peer,
            ui_path: ui_path.clone(),
        };
        Some(Box::new((host.host().to_owned(), verified)))
    }

    /// Returns the decoded path of a request. A path below [`Options::ui_path`] is returned as its equivalent below
    /// `/ui/`.
    ///
    /// # Errors
    ///
    /// Fails if the request is cross-origin, if the path is malformed or not canonical, or if the agent's
    /// [`Restrictions`](crate::restrictions::Restrictions) forbid the request. The error is the response to send.
    pub fn path<'h>(&self, head: &'h Head) -> Result<Cow<'h, [u8]>, Box<HttpResponse>> {
        let refuse = |refusal: Refusal| Err(Box::new(refusal.into_response()));
        match head.sender {
            Sender::Page => return Err(refuse_browser(head, CROSS_ORIGIN)),
            Sender::ForeignName => return Err(refuse_browser(head, HOST_NOT_ALLOWED)),
            Sender::Browser | Sender::Link if head.method != Method::GET => {
                return Err(refuse_browser(head, CROSS_ORIGIN));
            }
            Sender::User | Sender::Browser | Sender::Link => {}
        }
        let path = head.uri.path();
        let Some(decoded) = path::decode(path).filter(|_| path != "*") else {
            return refuse(Refusal::bad_request("400 Bad Request: the URL path contains invalid percent-encoding"));
        };
        if let Some(clean) = path::clean(&decoded) {
            return Err(Box::new(response::moved(&head.method, &clean, head.query())));
        }
        let restrictions = &self.options.restrictions;
        if restrictions.is_empty() {
            return Ok(head.standard_path(decoded));
        }

        // A page of the web UI is blocked by the path that the request used, and by its path below `/ui/`.
        let check = |path: &[u8]| restrictions.check(path, is_write(&head.method, path), head.peer.ip);
        if head.ui_path.is_some()
            && let Err(refusal) = check(&decoded)
        {
            return refuse(refusal);
        }
        let standard = head.standard_path(decoded);
        // A snapshot holds all keys. With access control, it needs a token that may manage the cluster.
        if *standard == *b"/v1/snapshot" && self.options.acl_datacenter.is_none() && restrictions.blocks_folder(b"") {
            return refuse(forbidden(BLOCKED));
        }
        check(&standard).map_or_else(refuse, |()| Ok(standard))
    }

    /// Finds the route for a decoded path.
    ///
    /// # Errors
    ///
    /// Fails if no route matches, if the request names a namespace, if a write has an unknown or malformed parameter, or
    /// if the request comes from a link on another site. The error is the response to send.
    #[inline]
    pub fn route<'r>(&self, head: &'r Head, path: &'r [u8]) -> Result<Routed<'r>, Box<HttpResponse>> {
        let response = match routes::find(&head.method, path) {
            _ if head.sender == Sender::Link => return Err(refuse_browser(head, CROSS_ORIGIN)),
            Found::Route(route, name) => {
                let params = Params::parse(head.query());
                let checked = params
                    .check_encoding()
                    .and_then(|()| mesh::check_scope(route, &params, &head.headers))
                    .and_then(|()| write_params::check(route, &params));
                match checked {
                    Ok(()) => return Ok(Routed { head, route, name, params }),
                    Err(refusal) => refusal.into_response(),
                }
            }
            Found::Moved(to) => response::moved(&head.method, format!("/v1/{to}").as_bytes(), head.query()),
            Found::Nothing if path == b"/" => response::plain(StatusCode::OK, "Lictor Agent: the API is under /v1/\n"),
            Found::Nothing if path == b"/ui" || path.starts_with(b"/ui/") => response::plain(
                StatusCode::NOT_FOUND,
                "the web UI is disabled: start the agent with -ui, or set ui_config.enabled to true\n",
            ),
            Found::Nothing => response::plain(StatusCode::NOT_FOUND, "there is no such endpoint\n"),
        };
        Err(Box::new(response))
    }

    /// Answers the requests that need no call: `GET /v1/openapi.json`, and `GET /v1/agent/ready` if
    /// [`Options::process`] reports readiness. Returns `None` for any other request.
    #[must_use]
    #[inline]
    pub fn probe(&self, routed: &Routed<'_>) -> Option<HttpResponse> {
        let has_method = || routed.route.has(&routed.head.method);
        match routed.route.path {
            ready::PATH if has_method() => self.options.process.as_ref()?.readiness().map(ready::respond),
            openapi::PATH if has_method() => Some(openapi::respond()),
            _ => None,
        }
    }

    /// Parses a request. Call this without a `body` first, so that an invalid request is rejected before its body is
    /// read. `remark` receives warnings about registrations, which the caller should log.
    ///
    /// # Errors
    ///
    /// Fails if the request is invalid, or if the parser needs the body and `body` is `None`.
    #[inline]
    pub fn parse(
        &self,
        routed: &Routed<'_>,
        body: Option<Bytes>,
        remark: &dyn Fn(Vec<String>),
    ) -> Result<Parsed, Unparsed> {
        let Routed { head, route, name, params, .. } = routed;
        let token = params.token(head.token.as_deref());
        routes::parser(route)(Form {
            route,
            method: &head.method,
            name,
            params,
            headers: &head.headers,
            token: token.as_deref(),
            acl_datacenter: self.options.acl_datacenter.as_deref(),
            body: &Cell::new(body),
            remark,
        })
    }

    /// Completes a parsed call with the token, the filter and the other parameters that all endpoints share. If the
    /// resulting question has a filter expression, the caller must call [`validate`](Question::validate).
    ///
    /// # Errors
    /// Fails if this client may not make the call, or a parameter is invalid.
    #[inline]
    pub fn question(&self, routed: &Routed<'_>, call: ApiCall) -> Result<Question, Refusal> {
        let Routed { head, route, name, params } = routed;
        let ApiCall { mut request, datacenter, shape } = call;
        if let Some(address) = head.peer.ip {
            request.name_client(address);
        }
        if head.sender == Sender::Browser && cross_origin::changes_state(&request) {
            return Err(forbidden(READ_ONLY));
        }
        if !self.options.restrictions.is_empty() {
            self.options.restrictions.check_objects(&request)?;
        }
        let mut token = params.token(head.token.as_deref()).map(Cow::into_owned);
        if matches!(request, api::Request::Agent(_)) {
            // The engine would treat a call without a token as coming from the agent's driver.
            token.get_or_insert_default();
        }
        let reports_consistency = read_params::reports_consistency(&request, params);
        // KV responses contain no datacenter and support no filter. KV requests are the most frequent, so they skip
        // both steps.
        let mut shown = String::new();
        if reports_consistency || !matches!(request, api::Request::Kv(_)) {
            shown.clone_from(datacenter.as_ref().unwrap_or(&self.options.datacenter));
            request = read_params::wrap(request, route, name, params, &head.headers)?;
        }
        Ok(Question {
            call: Call { datacenter, token, request },
            shape,
            layout: params.layout(),
            datacenter: shown,
            reports_consistency,
            options: Arc::clone(&self.options),
        })
    }
}

/// Returns the response to a browser's forbidden request, with the host name for the log.
#[cold]
fn refuse_browser(head: &Head, text: &'static str) -> Box<HttpResponse> {
    let host = cross_origin::host(&head.headers).map_or_default(|host| host.host().to_owned());
    let mut response: HttpResponse = forbidden(text).into_response();
    response.extensions_mut().insert(RefusedBrowser { host, text });
    Box::new(response)
}

/// Returns the token from the `X-Consul-Token` header. Falls back to the `Authorization` header, which newer clients
/// use. A malformed value is treated as an unknown token. Ignoring the value would be unsafe, because a request without
/// a token might have more permissions.
fn token(headers: &HeaderMap) -> Option<String> {
    let own = crate::headers::find(headers, &TOKEN).filter(|value| !value.is_empty());
    let bearer = || {
        let value = headers.get(AUTHORIZATION)?.as_bytes();
        let (scheme, token) = value.split_at_checked(BEARER.len())?;
        token
            .split(u8::is_ascii_whitespace)
            .find(|word| !word.is_empty())
            .filter(|_| scheme.eq_ignore_ascii_case(BEARER))
    };
    let token = own.map(HeaderValue::as_bytes).or_else(bearer)?;
    Some(String::from_utf8_lossy(token).into_owned())
}

/// Returns whether a request may modify state. As in Consul 0.7, some write endpoints accept any method, so a `GET`
/// counts as a read only if its route lists `GET`.
pub(crate) fn is_write(method: &Method, path: &[u8]) -> bool {
    // A change stream uses `POST` only to carry its selectors.
    !matches!(*method, Method::GET | Method::HEAD | Method::OPTIONS) && path != b"/v1/changes"
        || matches!(routes::find(method, path), Found::Route(route, _) if !route.has(&Method::GET))
}

fn forbidden(why: &'static str) -> Refusal {
    Refusal::new(StatusCode::FORBIDDEN, why)
}

#[cfg(test)]
mod blocked_tests;
#[cfg(test)]
mod parameter_tests;
#[cfg(test)]
mod write_tests;
