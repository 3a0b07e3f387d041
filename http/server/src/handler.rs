//! Handles each HTTP request: translates it with [`lictor_api`], reads its body if needed, calls the agent and logs the
//! result.

use std::convert::Infallible;
use std::ops::ControlFlow;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Instant, SystemTime};

use bytes::{Buf, Bytes};
use futures_util::future::BoxFuture;
use futures_util::{Stream, StreamExt as _};
use hyper::body::Incoming;
use lictor_api::types::AFTER;
use lictor_api::{Api, ChangeStream, Head, Parsed, Peer, Question, Route, TokenExpansion, Unparsed};
use lictor_core::api::{self, Call, Error};
use tracing::warn;
use warp::Filter;
use warp::http::header::{CONNECTION, CONTENT_LENGTH, EXPECT, VARY};
use warp::http::request::Parts;
use warp::http::{HeaderName, HeaderValue, Method, Request, StatusCode};

use crate::audit::{self, Auditor};
use crate::backend::Backend;
use crate::budgets::{Budgets, SMALL_REQUEST_BYTES, Share};
use crate::client::Client;
use crate::coalesce::Coalescer;
use crate::endpoints::{Endpoints, changes};
use crate::exchange::{Context, Exchange};
use crate::gzip;
use crate::hooks::Hooks;
use crate::memory::Held;
use crate::options::Options;
use crate::request_body::{self, Announced, Body};
use crate::request_log::{Logged, RequestLog};
use crate::response::{self, HttpResponse, Refusal};
use crate::served::Served;
use crate::ui::{self, Ui, Visit};
use crate::warnings::Remarks;

/// The maximum size of a request body. KV values, transactions and snapshots have separate limits.
const BODY_BYTES: usize = 512 << 10;

/// The size up to which a JSON body is parsed without taking one of the limited parsers.
const SMALL_BODY_BYTES: usize = 1 << 10;

/// A request without its body.
struct Arrival {
    head: Head,
    announced: Announced,
    client: Arc<Client>,
}

/// The state that a handler shares with its server.
#[derive(Debug, Default)]
pub(crate) struct Shared {
    /// The number of requests that were refused with status 403.
    pub(crate) refused: AtomicU64,
    /// Whether the server is draining. A connection notices that only when its task next waits, which may be after
    /// another response.
    pub(crate) is_draining: AtomicBool,
}

/// The state for handling requests, shared by all connections.
pub(crate) struct Handler {
    api: Api,
    context: Context,
    lists: Coalescer,
    endpoints: Endpoints,
    shared: Arc<Shared>,
    /// The limits for a request body that holds a key's value.
    value_limits: request_body::Limits,
    /// The limits for a request body that holds a transaction.
    txn_limits: request_body::Limits,
    /// The headers that are added to every response.
    headers: Vec<(HeaderName, HeaderValue)>,
    remarks: Remarks,
    log: RequestLog,
    ui: Option<Ui>,
    auditor: Option<Arc<Auditor>>,
}

fn api_options(options: &Options, hooks: &Hooks) -> lictor_api::Options {
    let mut api = lictor_api::Options::new(&options.datacenter);
    api.acl_datacenter.clone_from(&options.acl_datacenter);
    api.allowed_hosts.clone_from(&options.allowed_hosts);
    api.restrictions = options.restrictions.clone();
    api.ui_path.clone_from(&hooks.ui_path);
    api.translates_addresses = options.translates_addresses;
    api.connections_per_client = options.max_connections_per_client;
    api.tls = options.tls.clone();
    api.clock = Some(SystemTime::now);
    api.process = Some(Arc::new(hooks.clone()));
    api
}

impl Handler {
    pub(crate) fn new(call: Backend, options: &Options, hooks: Hooks, shared: Arc<Shared>) -> Self {
        let limits = request_body::Limits { bytes: BODY_BYTES, stall: options.body_stall };
        let budgets = Budgets::within(options.acl_datacenter.is_some().then(|| call.clone()), hooks.memory_limit);
        let headers = options.response_headers.iter().filter_map(|(name, value)| {
            let header =
                HeaderName::from_bytes(name.as_bytes()).ok().zip(HeaderValue::from_bytes(value.as_bytes()).ok());
            if header.is_none() {
                warn!("http: omitting the response header {name:?}, because its name or value is invalid");
            }
            header
        });
        let translation = (HeaderName::from_static("x-consul-translate-addresses"), HeaderValue::from_static("true"));
        let headers = headers.chain(options.translates_addresses.then_some(translation));
        let auditor = hooks.audit.clone().map(|sink| Auditor::new(sink, &call));
        let call = auditor.as_ref().map_or(call, Auditor::task_backend);
        let (api_call, ui_call) = match &auditor {
            Some(auditor) => (auditor.api_backend(), auditor.ui_backend()),
            None => (call.clone(), call.clone()),
        };
        Self {
            auditor,
            api: Api::new(api_options(options, &hooks)),
            lists: Coalescer::new(api_call),
            ui: Ui::new(&ui_call, options, &hooks),
            context: Context {
                call,
                hooks,
                budgets,
                limits,
                has_acl: options.acl_datacenter.is_some(),
                datacenter: options.datacenter.clone(),
            },
            endpoints: Endpoints::new(options),
            shared,
            value_limits: request_body::Limits { bytes: options.value_bytes, ..limits },
            txn_limits: request_body::Limits { bytes: options.txn_bytes, ..limits },
            headers: headers.collect(),
            remarks: Remarks::default(),
            log: RequestLog::default(),
        }
    }

    /// Handles a request from `client`, and returns the response.
    pub(crate) fn call(
        self: &Arc<Self>,
        request: Request<Incoming>,
        client: &Arc<Client>,
    ) -> impl Future<Output = Result<HttpResponse, Infallible>> + Send + use<> {
        // The filter captures the head. Extracting the head with warp's filters would copy the headers and the URI.
        let (parts, body) = request.into_parts();
        let (handler, arrival) = (Arc::clone(self), self.arrival(parts, Arc::clone(client)));
        let captured = Arc::new((handler, arrival));
        let filter = warp::body::stream().then(move |body| {
            let captured = Arc::clone(&captured);
            // Box the future because it is large and warp would move it at every step of the filter chain.
            Box::pin(async move { captured.0.serve(&captured.1, body).await })
        });
        tower_service::Service::call(&mut warp::service(filter), Request::new(body))
    }

    fn arrival(&self, parts: Parts, client: Arc<Client>) -> Arrival {
        let text = |name: &HeaderName| parts.headers.get(name).and_then(|value| value.to_str().ok());
        let announced = Announced {
            length: text(&CONTENT_LENGTH).and_then(|length| length.parse().ok()),
            expects_continue: text(&EXPECT).is_some_and(|expect| expect.eq_ignore_ascii_case("100-continue")),
        };
        let head = self.api.head(parts, Peer::new(client.ip).with_tls(client.is_encrypted));
        Arrival { head, announced, client }
    }

    /// Handles a request, logs it with tokens redacted, and drains any unread part of its body.
    async fn serve<S, B>(&self, arrival: &Arrival, body: S) -> HttpResponse
    where
        S: Stream<Item = Result<B, warp::Error>> + Send,
        B: Buf,
    {
        let body = body.map(|chunk| chunk.map(|mut chunk| chunk.copy_to_bytes(chunk.remaining())));
        let mut body = pin!(body.fuse());
        let (start, mut route) = (Instant::now(), None);
        let (Ok(mut response) | Err(mut response)) = match &self.auditor {
            None => self.handle(arrival, body.as_mut(), &mut route).await,
            Some(auditor) => self.handle_audited(auditor, arrival, body.as_mut(), &mut route).await,
        };
        let Head { method, uri, token, .. } = &arrival.head;
        let served = Served::new(method, route, &response, start);
        self.context.hooks.served(&served);
        if response.status() == StatusCode::FORBIDDEN {
            self.shared.refused.fetch_add(1, Ordering::Relaxed);
        }
        let logged = Logged { method, uri, token: token.as_deref(), client: &arrival.client };
        self.log.write(logged, &response, served.duration);
        for (name, value) in &self.headers {
            response.headers_mut().insert(name, value.clone());
        }
        if arrival.head.headers.keys().any(|name| name == AFTER) {
            response.headers_mut().append(VARY, AFTER.into());
        }
        arrival.client.set_streaming(response::is_live(&response));
        if arrival.client.is_draining() || self.shared.is_draining.load(Ordering::Relaxed) {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        // The UI's pages mix secrets with text from the request, so their compressed size could reveal the secrets.
        if route.is_some() && (!arrival.client.is_local || arrival.client.is_encrypted) {
            gzip::compress_if_accepted(&arrival.head.headers, &mut response);
        }
        request_body::finish(body, arrival.announced, response).await
    }

    /// Handles a request and records it in the audit log. The future is boxed so that it does not enlarge the `serve`
    /// future when auditing is disabled.
    fn handle_audited<'r>(
        &'r self,
        auditor: &'r Arc<Auditor>,
        arrival: &'r Arrival,
        body: Body<'r>,
        found: &'r mut Option<&'static Route>,
    ) -> BoxFuture<'r, Result<HttpResponse, HttpResponse>> {
        Box::pin(auditor.record(&arrival.head, &arrival.client, Box::pin(self.handle(arrival, body, found))))
    }

    /// Parses and answers a request, and stores the matched route in `found`.
    async fn handle(
        &self,
        arrival: &Arrival,
        mut body: Body<'_>,
        found: &mut Option<&'static Route>,
    ) -> Result<HttpResponse, HttpResponse> {
        let Arrival { head, announced, client } = arrival;
        let memory = &self.context.budgets.share(head.query(), head.token.as_deref());
        let head_bytes = parsed_size(head);
        if head_bytes > SMALL_REQUEST_BYTES {
            memory.hold(head_bytes).await?;
        }
        let unverified = self.api.unverified_host(head);
        let head = match unverified.as_deref() {
            Some((host, verified))
                if self.context.hooks.is_own_host(host).await.map_err(|error| response::failed(&error))? =>
            {
                verified
            }
            _ => head,
        };
        let path = self.api.path(head).map_err(|response| response::of(*response))?;
        if let Some(ui) = self.ui.as_ref().filter(|_| ui::is_ui_request(&path, &head.headers)) {
            return Box::pin(visit(ui, arrival, &path, body, memory)).await;
        }
        let routed = self.api.route(head, &path).map_err(|response| response::of(*response))?;
        *found = Some(routed.route);
        if let Some(response) = self.api.probe(&routed) {
            return Ok(response::of(response));
        }
        let mut read: Option<Bytes> = None;
        let question = loop {
            let is_large =
                read.as_ref().is_some_and(|body| body.len() > SMALL_BODY_BYTES && routed.route.path != "kv/");
            let parser = if is_large { Some(memory.memory().await.parsers.acquire().await) } else { None };
            let parsed = self.api.parse(&routed, read.take(), &|remarks| self.remarks.log(remarks));
            drop(parser);
            let limits = match parsed {
                Ok(Parsed::Call(call)) => break self.api.question(&routed, call).map_err(Refusal::into_response)?,
                Ok(Parsed::Server(permission, task)) => {
                    let (context, params, header_token) = (&self.context, &routed.params, head.token.as_deref());
                    let mut exchange =
                        Exchange { context, params, header_token, client, announced: *announced, body, memory };
                    let serving = async move {
                        audit::note(|entry| entry.note_task(&task));
                        audit::admit().await?;
                        if let Some(permission) = permission {
                            exchange.authorize(permission).await.map_err(|error| response::failed(&error))?;
                        }
                        self.endpoints.serve(task, exchange).await
                    };
                    return Box::pin(serving).await;
                }
                Err(Unparsed::NeedsBody) if routed.route.path == "kv/" => self.value_limits,
                Err(Unparsed::NeedsBody) if routed.route.path == "changes" => {
                    request_body::Limits { bytes: ChangeStream::BODY_BYTES, ..self.context.limits }
                }
                Err(Unparsed::NeedsBody) => self.context.limits,
                Err(Unparsed::NeedsTransaction) => self.txn_limits,
                Err(Unparsed::Refused(refusal)) => return Err(refusal.into_response()),
            };
            read = match request_body::read(body.as_mut(), *announced, limits, memory).await {
                Ok(bytes) => Some(bytes),
                Err(failure) if failure.status() == StatusCode::PAYLOAD_TOO_LARGE && routed.route.path == "txn" => {
                    return Err(response::failed(&Error::TxnTooLarge { limit: limits.bytes }));
                }
                Err(failure) => return Err(failure),
            };
        };
        let call_bytes = question.call.memory_size();
        let _turn = if call_bytes > SMALL_REQUEST_BYTES {
            Some(Box::pin(admit_large(question.call.request.unwrapped(), call_bytes, memory)).await?)
        } else {
            None
        };
        if self.auditor.is_some() {
            audit::note(|entry| entry.note_call(&question.call));
            Box::pin(audit::admit()).await?;
        }
        if let Some(serving) =
            ChangeStream::new(&question).map(|it| Box::pin(changes::serve(it, &self.context, memory)))
        {
            return serving.await;
        }
        if let Some(serving) =
            TokenExpansion::new(&question).map(|it| Box::pin(self.expand_token(it, question.call.clone(), memory)))
        {
            return serving.await;
        }
        if question.has_expression() {
            Box::pin(validate(question.clone(), memory)).await?;
        }
        Ok(self.lists.answer(question, memory).await)
    }

    /// Makes the calls of an expansion, starting with `call`. Fails with status 503 if there is no memory for the rules.
    async fn expand_token(
        &self,
        mut expansion: TokenExpansion<'_>,
        mut call: Call,
        memory: &Share<'_>,
    ) -> Result<HttpResponse, HttpResponse> {
        loop {
            let held = expansion.rule_bytes();
            call = match expansion.handle_reply(self.context.call.call(call).await) {
                ControlFlow::Continue(next) => next,
                ControlFlow::Break(response) => return Ok(response::of(response)),
            };
            // The rules are copied twice on their way into the response.
            memory.hold(3 * (expansion.rule_bytes() - held)).await?;
        }
    }
}

/// Charges a large request of `bytes`. A write to the servers also waits for its turn, which lasts until the result is
/// dropped.
async fn admit_large(request: &api::Request, bytes: usize, share: &Share<'_>) -> Result<Held, HttpResponse> {
    if request.read_options().is_some() {
        return share.hold(bytes).await.map(|()| Held::default());
    }

    share.hold_write(bytes).await?;
    match request {
        // The agent handles these itself, so they must not wait behind writes that have no leader.
        api::Request::Agent(_) | api::Request::Exec(_) => Ok(Held::default()),
        _ => share.await_turn(bytes).await,
    }
}

/// Validates the request's filter expression by compiling it on a blocking thread.
async fn validate(question: Question, share: &Share<'_>) -> Result<(), HttpResponse> {
    share.memory().await.convert(move || question.validate()).await?.map_err(Refusal::into_response)
}

/// Returns the estimated memory of a request's head: its tables of headers and parameters, and the decoded copies of
/// its URL and token.
#[inline]
fn parsed_size(head: &Head) -> usize {
    let url = head.uri.path_and_query().map_or("", |url| url.as_str());
    let params = if url.len() > 128 { url.matches('&').count() } else { 0 };
    128 * (head.headers.len() + params) + 4 * (url.len() + head.token.as_ref().map_or(0, String::len))
}

/// Passes a request to the web UI. `path` is the decoded request path, moved below `/ui/`.
async fn visit(
    ui: &Ui,
    arrival: &Arrival,
    path: &[u8],
    body: Body<'_>,
    share: &Share<'_>,
) -> Result<HttpResponse, HttpResponse> {
    let Arrival { head, announced, client } = arrival;
    let Head { method, headers, token, .. } = head;
    let form = match *method {
        Method::POST => request_body::read(body, *announced, ui.form_limits, share).await?,
        _ => Bytes::new(),
    };
    let (raw_path, query, token) = (head.uri.path(), head.query(), token.as_deref());
    let root = &head.ui_path().cloned().unwrap_or_default();
    Ok(ui.serve(Visit { method, root, path, raw_path, query, headers, token, client, form: &form, share }).await)
}
