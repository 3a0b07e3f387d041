//! The `Client` type and its settings. This module also has the untyped requests and responses, on which the typed
//! endpoints are built.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::FutureExt as _;
use http::header::{AUTHORIZATION, CONTENT_LENGTH, VARY};
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use lictor_types::objects::AFTER;
use lictor_types::routes::Route;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode, utf8_percent_encode};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::{Error, Result};
use crate::race::race;
use crate::transport::{Body, Transport};

/// The length up to which a URL may grow through the marker of a page. An agent accepts 64 KiB, and other parameters may
/// follow.
const MAX_PAGE_URL_BYTES: usize = 60 << 10;
/// The default request timeout. It is longer than the time that an agent waits for a leader.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The default size limit for a response that is read into memory.
const MAX_RESPONSE_BYTES: usize = 1 << 30;

/// The characters that are escaped in a query parameter.
const QUERY: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

/// A client for one agent. Clones are cheap and share the transport.
#[derive(Clone)]
pub struct Client {
    transport: Arc<dyn Transport>,
    settings: Arc<Settings>,
}

#[derive(Clone)]
struct Settings {
    token: Option<String>,
    /// The value of the `Authorization` header.
    authorization: Option<String>,
    datacenter: Option<String>,
    stale_reads: bool,
    timeout: Option<Duration>,
    max_response_bytes: usize,
}

impl Client {
    /// Creates a client for the agent at an [address](crate::Config::address).
    ///
    /// The client does not connect until the first request, so an invalid address is reported by that request. Requests
    /// need a tokio runtime.
    #[cfg(feature = "hyper")]
    #[must_use]
    pub fn new(address: &str) -> Self {
        Self::with_transport(crate::http_transport::HttpTransport::new(address))
    }

    /// Creates a client from Consul's environment variables, which [`Config`](crate::Config) lists.
    ///
    /// # Errors
    /// Fails if a variable, or a file that it names, is invalid.
    #[cfg(feature = "hyper")]
    pub fn from_env() -> Result<Self> {
        Self::from_config(&crate::Config::from_env()?)
    }

    /// Creates a client. Reads the token and the certificates once, but does not connect yet.
    ///
    /// # Errors
    /// Fails if the address or a file is invalid, or if the feature `tls` is needed but disabled.
    #[cfg(feature = "hyper")]
    pub fn from_config(config: &crate::Config) -> Result<Self> {
        let dialer = crate::dialer::Dialer::new(config)?;
        Self::with_transport(crate::HttpTransport::with_dialer(dialer)).with_credentials(config)
    }

    /// Sets the token and the basic authentication from `config`.
    ///
    /// # Errors
    /// Fails if the token file is unreadable or empty.
    #[cfg(feature = "hyper")]
    pub fn with_credentials(self, config: &crate::Config) -> Result<Self> {
        let client = self.with_token(config.load_token()?);
        let Some(auth) = &config.basic_auth else { return Ok(client) };
        let (user, password) = auth.split_once(':').unwrap_or((auth, ""));
        Ok(client.with_basic_auth(user, password))
    }

    /// Creates a client that uses `transport`.
    pub fn with_transport(transport: impl Transport) -> Self {
        let settings = Settings {
            token: None,
            authorization: None,
            datacenter: None,
            stale_reads: false,
            timeout: Some(TIMEOUT),
            max_response_bytes: MAX_RESPONSE_BYTES,
        };
        Self { transport: Arc::new(transport), settings: Arc::new(settings) }
    }

    fn change(mut self, change: impl FnOnce(&mut Settings)) -> Self {
        change(Arc::make_mut(&mut self.settings));
        self
    }

    /// Sets the ACL token. An empty token selects the agent's default token.
    #[must_use]
    pub fn with_token(self, token: impl Into<String>) -> Self {
        self.change(|settings| settings.token = Some(token.into()).filter(|token| !token.is_empty()))
    }

    /// Sets the credentials for a proxy that requires HTTP basic authentication.
    #[must_use]
    pub fn with_basic_auth(self, user: &str, password: &str) -> Self {
        let value = format!("Basic {}", STANDARD.encode(format!("{user}:{password}")));
        self.change(|settings| settings.authorization = Some(value))
    }

    /// Sets the datacenter for all requests. An empty name selects the agent's datacenter.
    #[must_use]
    pub fn with_datacenter(self, datacenter: impl Into<String>) -> Self {
        self.change(|settings| settings.datacenter = Some(datacenter.into()).filter(|name| !name.is_empty()))
    }

    /// Sets whether reads are stale by default, which lets any server answer them. Locks and semaphores ignore this
    /// setting.
    #[must_use]
    pub fn with_stale_reads(self, stale: bool) -> Self {
        self.change(|settings| settings.stale_reads = stale)
    }

    /// Sets the request timeout, which is 30 seconds by default. A blocking query adds its wait time to the timeout.
    /// `None` disables the timeout.
    #[must_use]
    pub fn with_timeout(self, timeout: Option<Duration>) -> Self {
        self.change(|settings| settings.timeout = timeout)
    }

    /// Sets the size limit for a response that is read into memory. The default is 1 GiB.
    #[must_use]
    pub fn with_max_response_bytes(self, limit: usize) -> Self {
        self.change(|settings| settings.max_response_bytes = limit)
    }

    /// Returns the datacenter that requests are sent to, or `None` for the agent's datacenter.
    #[must_use]
    pub fn datacenter(&self) -> Option<&str> {
        self.settings.datacenter.as_deref()
    }

    /// Returns whether reads are stale by default, which lets any server answer them.
    #[must_use]
    pub fn has_stale_reads(&self) -> bool {
        self.settings.stale_reads
    }

    /// Returns the size limit for a response that is read into memory.
    pub(crate) fn max_response_bytes(&self) -> usize {
        self.settings.max_response_bytes
    }

    /// Returns the time on the transport's monotonic clock.
    #[must_use]
    pub fn now(&self) -> Duration {
        self.transport.now()
    }

    /// Sleeps for `duration` on the transport's clock. Code that sleeps this way runs unchanged in the simulator.
    pub async fn sleep(&self, duration: Duration) {
        self.transport.sleep(duration).await;
    }

    /// Runs `future` for at most `duration` on the transport's clock. Returns `None` on timeout.
    pub fn timeout<T>(&self, duration: Duration, future: impl Future<Output = T>) -> impl Future<Output = Option<T>> {
        let expired = async move {
            self.sleep(duration).await;
            None
        };
        race(future.map(Some), expired)
    }

    /// Runs `task` in the background on the transport's executor.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.transport.spawn(Box::pin(task));
    }

    /// Creates a request to any endpoint. `path` is relative to `/v1/` and must not be percent-encoded.
    pub fn request(&self, method: Method, path: impl Into<String>) -> Request {
        let (path, timeout) = (path.into(), self.settings.timeout);
        Request {
            client: self.clone(),
            method,
            path,
            params: Vec::new(),
            long_marker: None,
            body: Bytes::new(),
            timeout,
        }
    }

    /// Creates a request to a route whose path has no placeholder.
    pub(crate) fn call(&self, route: &Route) -> Request {
        // The agent would read a missing name as an empty one, which can select all objects.
        assert!(route.name.is_empty(), "the path of {} needs a name", route.id);
        self.request(route.method(), route.path)
    }

    /// Creates a request to a route, with `name` in place of the path's placeholder.
    pub(crate) fn call_on(&self, route: &Route, name: &str) -> Request {
        self.request(route.method(), route.path_to(name))
    }
}

/// Omits the credentials.
impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("datacenter", &self.settings.datacenter).finish_non_exhaustive()
    }
}

/// An untyped request, for endpoints and parameters that have no dedicated method.
#[derive(Clone, Debug)]
#[must_use = "a request does nothing until it is sent"]
pub struct Request {
    pub(crate) client: Client,
    method: Method,
    path: String,
    params: Vec<(String, Bytes)>,
    /// The percent-encoded start of a page, if it does not fit into the URL.
    long_marker: Option<String>,
    body: Bytes,
    timeout: Option<Duration>,
}

impl Request {
    /// Adds a query parameter.
    pub fn param(self, name: &str, value: impl fmt::Display) -> Self {
        self.param_bytes(name, value.to_string().into())
    }

    /// Adds a query parameter whose value need not be UTF-8.
    pub(crate) fn param_bytes(mut self, name: &str, value: Bytes) -> Self {
        self.params.push((name.to_owned(), value));
        self
    }

    /// Adds the parameter with which a listing continues. A marker contains a key, so it may need a header instead.
    pub(crate) fn continuation(self, name: &str, marker: Bytes) -> Self {
        let encoded = percent_encode(&marker, QUERY).to_string();
        if self.target().len() + encoded.len() <= MAX_PAGE_URL_BYTES {
            return self.param_bytes(name, marker);
        }
        Self { long_marker: Some(encoded), ..self }
    }

    /// Adds a query parameter unless its value is empty.
    pub(crate) fn param_unless_empty(self, name: &str, value: &str) -> Self {
        if value.is_empty() { self } else { self.param(name, value) }
    }

    /// Sets the body.
    pub fn body(self, body: impl Into<Bytes>) -> Self {
        Self { body: body.into(), ..self }
    }

    /// Sets the body to the JSON encoding of `value`.
    ///
    /// # Panics
    /// Panics if `value` cannot be encoded as JSON, such as a map whose keys are not strings.
    pub fn json(self, value: &impl Serialize) -> Self {
        self.body(serde_json::to_vec(value).expect("the request body can be encoded as JSON"))
    }

    /// Extends the timeout by `wait`, because the agent may block the request for that long.
    pub fn may_block(self, wait: Duration) -> Self {
        Self { timeout: self.timeout.map(|timeout| timeout.saturating_add(wait)), ..self }
    }

    /// Sends the request and reads the response into memory. A response with an error status is returned as `Ok`.
    pub async fn send(mut self) -> Result<Response> {
        let response = self.with_request_timeout(self.exchange()).await?;
        // The agent redirects a path with empty segments to the path without them.
        if response.status == StatusCode::MOVED_PERMANENTLY && self.method == Method::GET && self.path.contains("//") {
            while self.path.contains("//") {
                self.path = self.path.replace("//", "/");
            }
            return self.with_request_timeout(self.exchange()).await;
        }
        Ok(response)
    }

    /// Sends the request and returns the response with its body unread. The timeout applies only until the response
    /// headers arrive.
    pub async fn stream(self) -> Result<http::Response<Body>> {
        self.with_request_timeout(self.open()).await
    }

    /// Sends the request with a streamed body and without a timeout. `length` is the body's size, if it is known.
    pub async fn upload(self, body: Body, length: Option<u64>) -> Result<Response> {
        let mut request = self.build(body)?;
        if let Some(length) = length {
            request.headers_mut().insert(CONTENT_LENGTH, length.into());
        }
        self.read(self.client.transport.upload(request).await?).await
    }

    /// Sends the request and decodes the JSON of a successful response.
    pub(crate) async fn decoded<T: DeserializeOwned>(self) -> Result<T> {
        self.send().await?.json()
    }

    /// Sends the request and discards the body of a successful response.
    pub(crate) async fn done(self) -> Result<()> {
        self.send().await?.ok().map(drop)
    }

    /// Sends the request and returns the body of a successful response as a stream.
    pub(crate) async fn download(self) -> Result<Body> {
        self.with_request_timeout(async {
            let response = self.open().await?;
            match response.status() {
                StatusCode::OK => Ok(response.into_body()),
                _ => Err(self.read(response).await?.into_error()),
            }
        })
        .await
    }

    async fn open(&self) -> Result<http::Response<Body>> {
        Ok(self.client.transport.send(self.build(self.body.clone())?).await?)
    }

    async fn exchange(&self) -> Result<Response> {
        let response = self.read(self.open().await?).await?;
        // An agent that ignores the marker returns the first page again.
        if self.long_marker.is_some() && response.status == StatusCode::OK && !response.varies_by_marker() {
            return Err(Error::Unsupported(
                "the agent cannot continue a listing after a key that is too long for a URL: upgrade the agent"
                    .to_owned(),
            ));
        }
        Ok(response)
    }

    async fn read(&self, response: http::Response<Body>) -> Result<Response> {
        let (head, body) = response.into_parts();
        let body = body.collect(self.client.settings.max_response_bytes).await?;
        Ok(Response { status: head.status, headers: head.headers, body })
    }

    async fn with_request_timeout<T>(&self, exchange: impl Future<Output = Result<T>>) -> Result<T> {
        match self.timeout {
            Some(limit) => self.client.timeout(limit, exchange).await.unwrap_or(Err(Error::Timeout(limit))),
            None => exchange.await,
        }
    }

    /// Returns the percent-encoded path and query.
    fn target(&self) -> String {
        let mut target = format!("/v1/{}", lictor_types::path::encode(self.path.as_bytes()));
        let params = self.params.iter().map(|(name, value)| (name.as_str(), &value[..]));
        for (position, (name, value)) in
            params.chain(self.client.datacenter().map(|name| ("dc", name.as_bytes()))).enumerate()
        {
            target.push(if position == 0 { '?' } else { '&' });
            target.extend(utf8_percent_encode(name, QUERY).chain(["="]).chain(percent_encode(value, QUERY)));
        }
        target
    }

    fn build<B>(&self, body: B) -> Result<http::Request<B>> {
        let target = self.target();
        let mut request = http::Request::builder().method(&self.method).uri(&target);
        if let Some(marker) = &self.long_marker {
            request = request.header(AFTER, marker.as_bytes());
        }
        let request = request.body(body);
        let mut request = request.map_err(|error| Error::Invalid(format!("invalid request to {target}: {error}")))?;
        let Settings { token, authorization, .. } = &*self.client.settings;
        for (name, value) in [(http::HeaderName::from_static("x-consul-token"), token), (AUTHORIZATION, authorization)]
        {
            let Some(value) = value else { continue };
            // The `Authorization` value is base64-encoded, so only the token can be invalid.
            let mut value = HeaderValue::from_bytes(value.as_bytes()).map_err(|_| {
                Error::Invalid("the token contains characters that are not allowed in an HTTP header".to_owned())
            })?;
            value.set_sensitive(true);
            request.headers_mut().insert(name, value);
        }
        Ok(request)
    }
}

/// An untyped response.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Response {
    /// The status code.
    pub status: StatusCode,
    /// The headers.
    pub headers: HeaderMap,
    /// The body.
    pub body: Bytes,
}

impl Response {
    /// Returns the value of `X-Consul-Index`.
    #[must_use]
    pub fn index(&self) -> Option<u64> {
        self.header("x-consul-index")
    }

    pub(crate) fn header<T: std::str::FromStr>(&self, name: &str) -> Option<T> {
        self.headers.get(name)?.to_str().ok()?.parse().ok()
    }

    /// Returns whether the agent has read the request's [`AFTER`] header.
    fn varies_by_marker(&self) -> bool {
        let lists = self.headers.get_all(VARY).into_iter().filter_map(|names| names.to_str().ok());
        lists.flat_map(|names| names.split(',')).any(|name| AFTER == name.trim())
    }

    /// Checks that the agent applied the query parameter `parameter`. Fails with [`Error::Unsupported`] if a 200 or 404
    /// response lacks the confirmation header. Responses with any other status are returned unchanged, so that the
    /// caller can report the agent's error message.
    pub(crate) fn confirmed(self, parameter: &str) -> Result<Self> {
        let is_answer = matches!(self.status, StatusCode::OK | StatusCode::NOT_FOUND);
        if is_answer && self.headers.get(lictor_types::APPLIED).is_none_or(|applied| applied != parameter) {
            return Err(Error::Unsupported(format!(
                "the agent does not support the query parameter ?{parameter}, because it runs Consul or an older \
                 release of Lictor: upgrade the agent"
            )));
        }
        Ok(self)
    }

    /// Returns the body, or fails with [`Error::Status`] if the status is not 200.
    pub fn ok(self) -> Result<Bytes> {
        if self.status == StatusCode::OK { Ok(self.body) } else { Err(self.into_error()) }
    }

    /// Decodes the JSON body, or fails with [`Error::Status`] if the status is not 200.
    pub fn json<T: DeserializeOwned>(self) -> Result<T> {
        decode(&self.ok()?)
    }

    /// Decodes the body like [`json`](Self::json), but accepts one extra status code, given in `also`. The extra status
    /// counts as success only if the body is a JSON object.
    pub(crate) fn json_despite<T: DeserializeOwned>(self, also: StatusCode) -> Result<T> {
        if self.status == also && self.body.starts_with(b"{") { decode(&self.body) } else { self.json() }
    }

    pub(crate) fn into_error(self) -> Error {
        Error::Status { status: self.status, text: String::from_utf8_lossy(&self.body).trim_end().to_owned() }
    }
}

/// Decodes a JSON body.
pub(crate) fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T> {
    serde_json::from_slice(body).map_err(|error| Error::Decode(error.to_string()))
}
