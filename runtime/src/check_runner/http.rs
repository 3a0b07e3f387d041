//! Runs HTTP and HTTPS checks. Redirects and proxies are handled as in
//! Go's HTTP client, which Consul uses.

mod body;
mod download;
mod go_url;
mod proxy;
mod redirect;
mod socks;
mod tls;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use hyper::Method;
use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};
use lictor_core::check_run::OUTPUT_BYTES;
use lictor_core::io::CheckResult;
use tokio::time::{Instant, timeout_at};

use super::exchange::{Answer, Stream, exchange};
use super::tail::Tail;
use super::tcp;
use crate::resolve::{Host, Resolver};
use crate::task_tracker::TaskTracker;
use go_url::GoUrl;
use proxy::Proxies;
pub use tls::CheckTls;
pub(super) use tls::{Tls, handshake, name_of};

/// The maximum number of requests in a redirect chain, including the first.
const REQUESTS: usize = 10;

/// The request that an HTTP check sends.
pub(super) struct Request {
    pub(super) url: String,
    pub(super) method: String,
    pub(super) header: BTreeMap<String, Vec<String>>,
    pub(super) body: String,
    pub(super) tls_skip_verify: bool,
    /// The name to verify in the server's certificate. If empty, the URL's host is used.
    pub(super) server_name: String,
    /// Whether to treat a redirect as the final response instead of following it.
    pub(super) keeps_redirects: bool,
}

/// The HTTP client for health checks. Each request uses a new connection. Cloning is cheap.
#[derive(Clone)]
pub(crate) struct Client {
    tasks: TaskTracker,
    resolver: Resolver,
    tls: Tls,
    proxies: Arc<Proxies>,
    /// The number of bytes to keep from the end of a check's response.
    pub(super) output_bytes: usize,
}

/// The options for verifying server certificates in a check.
struct TlsOptions {
    /// Whether to accept any certificate.
    skip_verify: bool,
    /// The name to verify in each server's certificate. If empty, the host of the current URL is used.
    server_name: String,
}

/// One request in a chain of redirects.
#[derive(Clone, Debug, PartialEq)]
struct Step {
    method: Method,
    url: GoUrl,
    /// The value of the `Host` header, if it overrides the URL's host.
    host: Option<HeaderValue>,
    headers: HeaderMap,
    /// The header names as the check's definition spells them.
    spellings: Vec<String>,
    body: Bytes,
}

impl Client {
    pub(crate) fn new(tasks: TaskTracker, resolver: Resolver) -> Self {
        Self {
            tasks,
            resolver,
            tls: Tls::default(),
            proxies: Arc::new(Proxies::from_env()),
            output_bytes: OUTPUT_BYTES,
        }
    }

    /// Returns a client that makes its TLS connections with `tls`.
    pub(super) fn with_tls(self, tls: Tls) -> Self {
        Self { tls, ..self }
    }

    /// Returns the TLS configurations, which other kinds of checks also use.
    pub(super) const fn tls(&self) -> &Tls {
        &self.tls
    }

    /// Sends a request, and follows redirects unless they are disabled. A timeout while reading the body is not a
    /// failure. In that case, the result contains the status and the part of the body received so far.
    pub(super) async fn ask(&self, request: Request, deadline: Instant) -> CheckResult {
        let what = format!("{} {:?}", titled(&request.method), request.url);
        let by = TlsOptions { skip_verify: request.tls_skip_verify, server_name: request.server_name.clone() };
        let asked = async {
            match request.keeps_redirects {
                true => self.send(&Step::first(request)?, &by).await,
                false => self.follow(Step::first(request)?, &by).await,
            }
        };
        let mut answer = match timeout_at(deadline, asked).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(reason)) => return CheckResult::Failed { reason: format!("{what}: {reason}") },
            Err(_) => return CheckResult::TimedOut,
        };

        let mut tail = Tail::new(self.output_bytes);
        match timeout_at(deadline, body::read_into(&mut answer, &mut tail)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::warn!("{what}: failed to read the response body: {error}"),
            Err(_) => tracing::warn!("{what}: timed out reading the response body"),
        }
        CheckResult::Answered {
            status: answer.head.status.as_u16(),
            reason: answer.head.reason,
            body: tail.into_last(),
        }
    }

    async fn follow(&self, mut step: Step, by: &TlsOptions) -> Result<Answer, String> {
        for _ in 0..REQUESTS {
            let answer = self.send(&step, by).await?;
            let Some(next) = step.redirected(answer.head.status, &answer.head.headers)? else {
                return Ok(answer);
            };
            step = next;
        }
        Err(format!("stopped after {REQUESTS} redirects"))
    }

    async fn send(&self, step: &Step, by: &TlsOptions) -> Result<Answer, String> {
        let stream = self.connect(&step.url, by).await?;
        // An HTTP proxy needs the absolute URL, unless it only tunnels the connection.
        let proxy = self.proxies.of_url(&step.url);
        let proxy = proxy.filter(|proxy| step.url.scheme() == "http" && proxy::makes_requests(proxy));
        let mut target = step.url.target();
        if proxy.is_some() {
            target = format!("http://{}{target}", step.url.authority());
        }
        let mut request = hyper::Request::new(step.body.clone());
        *request.method_mut() = step.method.clone();
        *request.uri_mut() = target.parse().map_err(|error| format!("invalid request target {target:?}: {error}"))?;
        *request.headers_mut() = step.headers.clone();
        let host = match &step.host {
            Some(host) => host.clone(),
            None => HeaderValue::from_bytes(step.url.authority().as_bytes())
                .map_err(|_| "the URL's host is not a valid Host header value".to_owned())?,
        };
        request.headers_mut().insert(header::HOST, host);
        if let Some(value) = proxy.and_then(credentials) {
            request.headers_mut().insert(header::PROXY_AUTHORIZATION, value);
        }
        exchange(&self.tasks, stream, request, &step.spellings).await
    }

    async fn connect(&self, url: &GoUrl, by: &TlsOptions) -> Result<Box<dyn Stream>, String> {
        let is_tls = match url.scheme() {
            "http" => false,
            "https" => true,
            other => return Err(format!("unsupported protocol scheme {other:?}")),
        };
        let (host, port) = (url.host(), url.port());
        let stream: Box<dyn Stream> = match self.proxies.of_url(url) {
            None => Box::new(tcp::connect(&self.resolver, host, port).await?),
            Some(proxy) => {
                // Validate the host here, because the proxy may parse addresses differently.
                Host::parse(host).map_err(|error| format!("host {host}: {error}"))?;
                proxy::connect(&self.resolver, &self.tls, proxy, (host, port), !is_tls).await?
            }
        };
        if is_tls {
            Ok(Box::new(self.tls.secure(stream, name_of(host, &by.server_name), by.skip_verify).await?))
        } else {
            Ok(stream)
        }
    }
}

impl Step {
    /// Builds the check's initial HTTP request, before any redirects.
    fn first(request: Request) -> Result<Self, String> {
        let method = if request.method.is_empty() { "GET" } else { &request.method };
        let method = Method::from_bytes(method.as_bytes()).map_err(|_| "invalid method".to_owned())?;
        let url = GoUrl::parse(&request.url)?;
        let (mut headers, mut host) = (HeaderMap::new(), None);
        for (name, values) in &request.header {
            let field = HeaderName::from_bytes(name.as_bytes()).map_err(|_| format!("invalid header name {name:?}"))?;
            for value in values {
                let value = HeaderValue::from_bytes(value.as_bytes())
                    .map_err(|_| format!("invalid character in the value of request header {name:?}"))?;
                if field == header::HOST {
                    host.get_or_insert(value);
                } else {
                    headers.append(&field, value);
                }
            }
        }
        // These headers control the message framing, so a check cannot override them.
        for own in [header::CONTENT_LENGTH, header::TRANSFER_ENCODING] {
            headers.remove(own);
        }
        headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
        for (name, usual) in [(header::USER_AGENT, "Consul Health Check"), (header::ACCEPT, "text/plain, text/*, */*")]
        {
            headers.entry(name).or_insert(HeaderValue::from_static(usual));
        }
        // Like Go, ask for compression unless the body is absent or partial.
        if method != Method::HEAD && !headers.contains_key(header::RANGE) {
            headers.entry(header::ACCEPT_ENCODING).or_insert(HeaderValue::from_static("gzip"));
        }
        if let Some(credentials) = credentials(&url)
            && !headers.contains_key(header::AUTHORIZATION)
        {
            headers.insert(header::AUTHORIZATION, credentials);
        }

        let spellings = request.header.into_keys().collect();
        Ok(Self { method, url, host, headers, spellings, body: request.body.into() })
    }
}

/// Returns the `Authorization` header value for the user name and password in `url`, if any.
fn credentials(url: &GoUrl) -> Option<HeaderValue> {
    HeaderValue::from_bytes(url.credentials()?.as_bytes()).ok()
}

/// Capitalizes an HTTP method as Go does in its error messages, for example `Get`.
fn titled(method: &str) -> String {
    match method.split_at_checked(1) {
        Some((first, rest)) => first.to_owned() + &rest.to_lowercase(),
        None => "Get".to_owned(),
    }
}

#[cfg(test)]
mod tests;
#[cfg(test)]
mod untidy_tests;
