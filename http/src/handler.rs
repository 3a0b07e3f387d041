//! Handles every request: parses it, calls the agent and converts the reply.

use std::borrow::Cow;
use std::cell::Cell;
use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use bytes::{Buf, Bytes};
use futures_util::{Stream, StreamExt as _};
use hyper::body::Incoming;
use hyper::service::{Service, service_fn};
use lictor_core::api::acl::Permission;
use lictor_core::api::agent::CheckDefinition;
use lictor_core::api::{self, Call, Response};
use tracing::warn;
use warp::Filter;
use warp::http::header::{AUTHORIZATION, CONTENT_LENGTH, EXPECT};
use warp::http::request::Parts;
use warp::http::{HeaderMap, HeaderName, HeaderValue, Method, Request, StatusCode, Uri};

use crate::agent::metrics::Served;
use crate::api_call::{ApiCall, Backend, Form, Parsed, Parsing, Unparsed};
use crate::body::{self, Announced, Body};
use crate::client::Client;
use crate::exec;
use crate::filter;
use crate::hooks::Hooks;
use crate::lists::{Lists, Own, Question};
use crate::memory::{Memory, Share};
use crate::options::Options;
use crate::pages::{self, Sender};
use crate::params::Params;
use crate::path;
use crate::remarks::Remarks;
use crate::reply::{self, HttpResponse, Refusal};
use crate::request_log::{Logged, RequestLog};
use crate::routes::{self, Found, Route};
use crate::snapshot;
use crate::ui::{self, Ui, Visit};
use crate::{absent, reads, revocation};

/// Header that carries a token.
const TOKEN: HeaderName = HeaderName::from_static("x-consul-token");

/// Scheme of the `Authorization` header that carries a token.
const BEARER: &[u8] = b"Bearer ";

/// Reasons for which a browser's request is refused.
const FOREIGN_PAGE: &str = "A web page of another site cannot use this agent, unless http_allowed_hosts has its host";
const FOREIGN_NAME: &str = "Browsers reach this agent by its address, or by a name in http_allowed_hosts";
const REMOTE_SCRIPT: &str = "Checks that run programs can be registered from this machine only: set enable_script_checks to allow \
                             others";
const ONLY_READS: &str = "A browser that does not say whose page it shows can only read: use another program";

/// Method, URI and headers of a request. It travels in the request's extensions: warp would move a filter's values at
/// every step of the chain.
struct Head {
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    token: Option<String>,
    announced: Announced,
    sender: Sender,
    client: Arc<Client>,
    /// Memory that its body takes.
    memory: Share,
}

impl Head {
    fn of(parts: Parts, client: Arc<Client>, allowed_hosts: &[String], memory: &Memory) -> Self {
        let text = |name: &HeaderName| parts.headers.get(name).and_then(|value| value.to_str().ok());
        let token = token(&parts.headers);
        let announced = Announced {
            length: text(&CONTENT_LENGTH).and_then(|length| length.parse().ok()),
            expects_continue: text(&EXPECT).is_some_and(|expect| expect.eq_ignore_ascii_case("100-continue")),
        };
        let sender = pages::sender(&parts.headers, allowed_hosts);
        Self {
            method: parts.method,
            uri: parts.uri,
            headers: parts.headers,
            token,
            announced,
            sender,
            client,
            memory: memory.share(),
        }
    }

    fn query(&self) -> &str {
        self.uri.query().unwrap_or_default()
    }
}

/// Returns the token of Consul's own header, or of `Authorization`, which newer clients use. A value that cannot be a
/// token counts as an unknown one: without a token, the request might be allowed more.
fn token(headers: &HeaderMap) -> Option<String> {
    let own = headers.get(&TOKEN).filter(|value| !value.is_empty());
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

/// Returns whether a registration has a check that runs a program on the agent's machine, or in a container there.
fn runs_programs(request: &api::Request) -> bool {
    let runs = |check: &CheckDefinition| !check.script.is_empty() || !check.args.is_empty();
    match request {
        api::Request::Agent(api::agent::Request::RegisterCheck(check)) => runs(check),
        api::Request::Agent(
            api::agent::Request::RegisterService(service) | api::agent::Request::ReplaceService(service),
        ) => service.checks.iter().any(runs),
        _ => false,
    }
}

fn forbidden(why: &'static str) -> HttpResponse {
    reply::plain(StatusCode::FORBIDDEN, why)
}

/// Has the web UI answer a request for a decoded path.
async fn visit(ui: &Ui, head: &Head, path: &[u8], body: Body<'_>) -> Result<HttpResponse, HttpResponse> {
    let Head { method, headers, token, client, .. } = head;
    let form = match *method {
        Method::POST => body::read(body, head.announced, ui.form_limits, &head.memory).await?,
        _ => Bytes::new(),
    };
    Ok(ui
        .serve(Visit {
            method,
            path,
            raw_path: head.uri.path(),
            query: head.query(),
            headers,
            token: token.as_deref(),
            client,
            form: &form,
        })
        .await)
}

/// Handler of all requests.
pub(crate) struct Handler {
    pub(crate) call: Backend,
    pub(crate) lists: Lists,
    pub(crate) hooks: Hooks,
    own: Arc<Own>,
    acl_datacenter: Option<String>,
    /// Number of requests that were refused.
    refused: Arc<AtomicU64>,
    limits: body::Limits,
    /// Limits of transactions.
    txn_limits: body::Limits,
    pub(crate) snapshots: snapshot::Limits,
    pub(crate) jobs: exec::Jobs,
    pub(crate) memory: Memory,
    headers: Vec<(HeaderName, HeaderValue)>,
    remote_scripts: bool,
    remarks: Remarks,
    log: RequestLog,
    ui: Option<Ui>,
}

/// Request that its endpoint answers by itself, and what that takes.
pub(crate) struct Exchange<'e> {
    pub(crate) handler: &'e Handler,
    pub(crate) params: &'e Params<'e>,
    pub(crate) announced: Announced,
    pub(crate) body: Body<'e>,
    head: &'e Head,
}

impl Exchange<'_> {
    /// Returns a call for the client, with its token.
    pub(crate) fn call(&self, request: impl Into<api::Request>) -> Call {
        self.params.call(request, self.head.token.as_deref())
    }

    /// Returns the client.
    pub(crate) fn client(&self) -> Arc<Client> {
        Arc::clone(&self.head.client)
    }

    /// Returns the client's token.
    pub(crate) fn token(&self) -> Option<String> {
        self.params.token(self.head.token.as_deref()).map(Cow::into_owned)
    }

    /// Returns a future that completes once the client's token has lost a permission.
    pub(crate) fn revoked(&self, permission: Permission) -> impl Future<Output = api::Error> + Send + use<> {
        let backend = self.handler.acl_datacenter.as_ref().map(|_| Arc::clone(&self.handler.call));
        revocation::revoked(backend, self.token(), permission)
    }

    /// Reads the whole body.
    pub(crate) async fn read_body(&mut self) -> Result<Bytes, HttpResponse> {
        body::read(self.body.as_mut(), self.announced, self.handler.limits, &self.head.memory).await
    }
}

/// Returns the service that handles every request by way of `call`.
pub(crate) fn service(
    call: Backend,
    options: &Options,
    hooks: Hooks,
    refused: Arc<AtomicU64>,
) -> impl Service<Request<Incoming>, Response = HttpResponse, Error = Infallible, Future: Send> + Clone + Send + 'static
{
    let limits = body::Limits { bytes: options.value_bytes, stall: options.body_stall };
    let txn_limits = body::Limits { bytes: options.txn_bytes, ..limits };
    let snapshots = snapshot::Limits::new(options.snapshot_bytes, options.body_stall, options.spool.clone());
    let acl_datacenter = options.acl_datacenter.clone();
    let own = Arc::new(Own {
        datacenter: options.datacenter.clone(),
        connections_per_client: options.max_connections_per_client,
        tls: options.tls.clone(),
        translates_addresses: options.translates_addresses,
        hooks: hooks.clone(),
    });
    let jobs = exec::Jobs::new(options.remote_exec);
    let memory = Memory::new();
    let headers = options.response_headers.iter().filter_map(|(name, value)| {
        let header = HeaderName::from_bytes(name.as_bytes()).ok().zip(HeaderValue::from_str(value).ok());
        if header.is_none() {
            warn!("http: responses go without the header {name:?}: its name or its value is none that HTTP has");
        }
        header
    });
    let lists = Lists::new(Arc::clone(&call), memory.clone());
    let ui = Ui::new(&call, &memory, options);
    let handler = Arc::new(Handler {
        call,
        lists,
        hooks,
        own,
        acl_datacenter,
        refused,
        limits,
        txn_limits,
        snapshots,
        jobs,
        memory: memory.clone(),
        headers: headers.collect(),
        remote_scripts: options.remote_scripts,
        remarks: Remarks::default(),
        log: RequestLog::default(),
        ui,
    });
    let filter = warp::ext::get::<Arc<Head>>().and(warp::body::stream()).then(move |head: Arc<Head>, body| {
        let handler = Arc::clone(&handler);
        // It is large, and would be moved at every step of the chain.
        Box::pin(async move { handler.serve(&head, body).await })
    });
    let warp = warp::service(filter);
    let allowed_hosts: Arc<[String]> = options.allowed_hosts.clone().into();
    service_fn(move |request: Request<Incoming>| {
        let (mut parts, body) = request.into_parts();
        // The map that brought the client is used again: another one would have to be allocated.
        let mut extensions = std::mem::take(&mut parts.extensions);
        let client = extensions.remove::<Arc<Client>>().expect("the server names the client of each request");
        extensions.insert(Arc::new(Head::of(parts, client, &allowed_hosts, &memory)));
        let mut request = Request::new(body);
        *request.extensions_mut() = extensions;
        tower_service::Service::call(&mut warp.clone(), request)
    })
}

impl Handler {
    /// Handles a request, and reads what is left of its body.
    async fn serve<S, B>(&self, head: &Head, body: S) -> HttpResponse
    where
        S: Stream<Item = Result<B, warp::Error>> + Send,
        B: Buf,
    {
        let body = body.map(|piece| piece.map(|mut piece| piece.copy_to_bytes(piece.remaining())));
        let mut body = pin!(body.fuse());
        let mut response = self.handle_logged(head, body.as_mut()).await;
        for (name, value) in &self.headers {
            response.headers_mut().insert(name, value.clone());
        }
        body::finish(body, head.announced, response).await
    }

    /// Handles a request and logs it, without tokens.
    async fn handle_logged(&self, head: &Head, body: Body<'_>) -> HttpResponse {
        let (start, mut route) = (Instant::now(), None);
        let response = self.handle(head, body, &mut route).await.unwrap_or_else(|refused| refused);
        let served = Served::new(&head.method, route, &response, start);
        self.hooks.served(&served);
        if response.status() == StatusCode::FORBIDDEN {
            self.refused.fetch_add(1, Ordering::Relaxed);
        }
        let Head { method, uri, token, client, .. } = head;
        self.log.write(Logged { method, uri, token: token.as_deref(), client }, &response, served.duration);
        response
    }

    /// Finds the route of a request, which it leaves in `found`, parses the request, and has it answered.
    async fn handle(
        &self,
        head: &Head,
        mut body: Body<'_>,
        found: &mut Option<&'static Route>,
    ) -> Result<HttpResponse, HttpResponse> {
        match head.sender {
            Sender::Page => return Err(forbidden(FOREIGN_PAGE)),
            Sender::ForeignName => return Err(forbidden(FOREIGN_NAME)),
            Sender::Browser | Sender::Link if head.method != Method::GET => return Err(forbidden(FOREIGN_PAGE)),
            Sender::User | Sender::Browser | Sender::Link => {}
        }
        let path = head.uri.path();
        let Some(decoded) = path::decode(path).filter(|_| path != "*") else {
            return Err(reply::plain(StatusCode::BAD_REQUEST, "400 Bad Request: the path has a malformed escape"));
        };
        if let Some(clean) = path::clean(&decoded) {
            return Ok(reply::moved(&head.method, &clean, head.query()));
        }
        match &self.ui {
            Some(ui) if ui::is_meant(&decoded, &head.headers) => {
                return Box::pin(visit(ui, head, &decoded, body)).await;
            }
            _ if head.sender == Sender::Link => return Err(forbidden(FOREIGN_PAGE)),
            _ => {}
        }
        let (route, name) = match routes::find(&head.method, &decoded) {
            Found::Route(route, name) => (route, name),
            Found::Moved(to) => return Ok(reply::moved(&head.method, format!("/v1/{to}").as_bytes(), head.query())),
            Found::Nothing if *decoded == *b"/" => {
                return Ok(reply::plain(StatusCode::OK, "Lictor Agent: the API is under /v1/\n"));
            }
            Found::Nothing => return Err(reply::plain(StatusCode::NOT_FOUND, "there is no such endpoint\n")),
        };
        *found = Some(route);
        let params = Params::parse(head.query());
        absent::check_scope(&params, &head.headers).map_err(Refusal::into_response)?;
        let mut read = None;
        let parsed = loop {
            let limits = match self.parse(route, name, head, &params, read.take()) {
                Ok(parsed) => break parsed,
                Err(Unparsed::NeedsBody) => self.limits,
                Err(Unparsed::NeedsTransaction) => self.txn_limits,
                Err(Unparsed::Refused(refusal)) => return Err(refusal.into_response()),
            };
            read = Some(body::read(body.as_mut(), head.announced, limits, &head.memory).await?);
        };
        match parsed {
            Parsed::Call(call) => self.ask(call, head, &params, (!route.name.is_empty()).then_some(name)).await,
            Parsed::Own(permission, answer) => {
                if let Some(permission) = permission {
                    Box::pin(self.authorize(permission, head, &params)).await.map_err(|error| reply::failed(&error))?;
                }
                answer(Exchange { handler: self, params: &params, announced: head.announced, body, head }).await
            }
        }
    }

    /// Makes a call to the agent, unless this client may not, and converts the reply.
    async fn ask(
        &self,
        call: ApiCall,
        head: &Head,
        params: &Params<'_>,
        name: Option<&[u8]>,
    ) -> Result<HttpResponse, HttpResponse> {
        let ApiCall { mut request, datacenter, shape } = call;
        let filter = filter::Filter::of(&request, params, name, &self.memory).await?;
        if let Some(address) = head.client.ip {
            request.name_client(address);
        }
        if head.sender == Sender::Browser && pages::changes_something(&request) {
            return Err(forbidden(ONLY_READS));
        }
        if !self.remote_scripts && !head.client.is_local && runs_programs(&request) {
            return Err(forbidden(REMOTE_SCRIPT));
        }
        // Keys show none, and are spared the copy.
        let shows_datacenter = !matches!(request, api::Request::Kv(_));
        let shown_datacenter =
            if shows_datacenter { datacenter.as_ref().unwrap_or(&self.own.datacenter).clone() } else { String::new() };
        let mut token = params.token(head.token.as_deref()).map(Cow::into_owned);
        if matches!(request, api::Request::Agent(_)) {
            // Without any, the call would be the agent's owner's.
            token.get_or_insert_default();
        }
        let question = Question {
            call: Call { datacenter, token, request },
            shape,
            layout: params.layout(),
            datacenter: shown_datacenter,
            filter: filter.map(Arc::new),
            cached: None,
            own: Arc::clone(&self.own),
        };
        if reads::applies_to(&question, params) {
            return Box::pin(reads::answer(self, question, params, &head.headers, &head.client))
                .await
                .map_err(Refusal::into_response);
        }
        Ok(self.lists.answer(question, &head.client).await)
    }

    /// Parses a request by its route, with the body if that has been read.
    fn parse(
        &self,
        route: &'static Route,
        name: &[u8],
        head: &Head,
        params: &Params<'_>,
        body: Option<Bytes>,
    ) -> Parsing {
        let token = params.token(head.token.as_deref());
        (route.parse)(Form {
            route,
            method: &head.method,
            name,
            params,
            headers: &head.headers,
            token: token.as_deref(),
            acl_datacenter: self.acl_datacenter.as_deref(),
            body: &Cell::new(body),
            remarks: &self.remarks,
        })
    }

    /// Returns an error unless the token has a permission. Without access control everything is allowed, and the agent
    /// is not asked.
    async fn authorize(&self, permission: Permission, head: &Head, params: &Params<'_>) -> Result<(), api::Error> {
        if self.acl_datacenter.is_none() {
            return Ok(());
        }
        let token = params.token(head.token.as_deref()).map(Cow::into_owned);
        match (self.call)(Call { token, ..Call::new(api::acl::Request::Permit(permission)) }).await? {
            Response::Done(true) => Ok(()),
            _ => Err(api::Error::PermissionDenied),
        }
    }
}
