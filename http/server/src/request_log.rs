//! Logs HTTP requests. Log lines contain no secrets and have a bounded length, and lines about failures are
//! rate-limited.

use std::time::Duration;

use lictor_core::api::Error;
use lictor_core::log_text::{RATE_LIMITED, redact, truncate};
use tracing::{Level, debug, enabled, error};
use warp::http::{Method, StatusCode, Uri};

use crate::client::Client;
use crate::response::{self, HttpResponse};
use crate::unknown_tokens::UnknownTokens;
use lictor_api::params::Params;
use lictor_api::path;
use lictor_api::response::RefusedBrowser;

/// The length limits in a log line, in bytes. The method, the path and the error text each have a limit.
const METHOD_BYTES: usize = 16;
const PATH_BYTES: usize = 256;
const REASON_BYTES: usize = 512;

/// The parts of a request that are needed to log it.
#[derive(Clone, Copy)]
pub(crate) struct Logged<'r> {
    pub(crate) method: &'r Method,
    /// The request URI. The query string is never logged.
    pub(crate) uri: &'r Uri,
    /// The token from the request's headers, which must be redacted.
    pub(crate) token: Option<&'r str>,
    pub(crate) client: &'r Client,
}

/// Writes the log lines for requests.
#[derive(Debug, Default)]
pub(crate) struct RequestLog {
    unknown_tokens: UnknownTokens,
}

impl RequestLog {
    /// Logs a request if its response is a 403 or a server error. At the debug level, logs every request.
    pub(crate) fn write(&self, request: Logged<'_>, response: &HttpResponse, elapsed: Duration) {
        let status = response.status();
        let has_failed = status.is_server_error() && !response.headers().contains_key(response::HEALTH_REASON);
        let is_refused = status == StatusCode::FORBIDDEN;
        if !enabled!(Level::DEBUG) && !has_failed && !is_refused {
            return;
        }
        let Logged { method, uri, token, client } = request;
        let params = Params::parse(uri.query().unwrap_or_default());
        let in_query = params.token(None).unwrap_or_default();
        let (path, in_path) = without_secrets(uri.path(), &[token.unwrap_or_default(), &in_query]);
        let (method, path) = (truncate(method.as_str(), METHOD_BYTES), truncate(&path, PATH_BYTES));
        let reason = response.extensions().get::<response::Reason>().map(|reason| &reason.0);
        let is_repeated = reason == Some(&Error::UnknownToken) && !self.unknown_tokens.count(client.ip);
        if (has_failed || is_refused) && !is_repeated {
            let reason = reason.map_or_else(|| describe_refusal(response), ToString::to_string);
            let reason = redact(&reason, &[token.unwrap_or_default(), &in_query, &in_path]);
            let line =
                format!("http: Request {method} {path}, error: {} from={client}", truncate(&reason, REASON_BYTES));
            // The branches are identical on purpose. Each call site has its own rate limit, so a flood of refusals
            // cannot hide server errors.
            if is_refused {
                error!(target: RATE_LIMITED, "{line}");
            } else {
                error!(target: RATE_LIMITED, "{line}");
            }
        }
        if status.is_client_error() || status.is_server_error() {
            debug!(target: RATE_LIMITED, "http: {method} {path} {} ({elapsed:?}) from={client}", status.as_u16());
        } else {
            debug!("http: {method} {path} {} ({elapsed:?}) from={client}", status.as_u16());
        }
    }
}

/// Describes a failure that did not come from the agent.
fn describe_refusal(response: &HttpResponse) -> String {
    match response.extensions().get::<RefusedBrowser>() {
        Some(RefusedBrowser { host, text, .. }) => format!("refused for the host {host:?}: {text}"),
        None => "see the response body".to_owned(),
    }
}

/// Redacts any token in a URL path. Returns the redacted path and the unredacted segment that held the token. The
/// segment is empty if there was no token.
fn without_secrets(raw: &str, known: &[&str]) -> (String, String) {
    let Some(decoded) = path::decode(raw) else { return ("(malformed)".to_owned(), String::new()) };
    // Normalize the path first, because percent-encoding and dot segments could hide a route from the redaction.
    let clean = path::clean(&decoded).unwrap_or_else(|| decoded.into_owned());
    let clean = String::from_utf8_lossy(&clean);
    let redacted = redact(&clean, known);
    let Some((secret, _)) = clean.split('/').zip(redacted.split('/')).find(|(before, after)| before != after) else {
        return (redact(raw, known).into_owned(), String::new());
    };
    // Drop everything after the mask. The redaction stops at a space or a comma, but a decoded token may contain those
    // characters.
    let end = redacted.find("***").map_or(redacted.len(), |at| at + "***".len());
    (redacted[..end].to_owned(), secret.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logged_paths_contain_no_token() {
        for path in [
            "/v1/acl/info/secret",
            "/v1/acl/destroy/secret/",
            "/v1/acl/clone/secret",
            "//v1/acl/./info//secret",
            "/v1/%61cl/info/%73ecret",
            "/v1/acl/info/secret%zz",
            "/v1/acl/info/my%20secret",
            "/v1/acl/token/secret/clone",
            "/v1/kv/a%3Ftoken=secret",
            "/v1/acl/policy/own-secret",
        ] {
            let (logged, _) = without_secrets(path, &["own-secret"]);
            assert!(!logged.contains("ecret"), "{path}: {logged}");
        }
        assert_eq!(without_secrets("/v1/acl/token/secret/clone", &[]), ("/v1/acl/token/***".into(), "secret".into()));
        assert_eq!(without_secrets("/v1/kv/a%20b", &[]).0, "/v1/kv/a%20b");
    }
}
