//! Builds the follow-up request for an HTTP redirect, for checks and downloads.

use bytes::Bytes;
use hyper::header::{self, HeaderMap};
use hyper::{Method, StatusCode};

use super::go_url::{GoUrl, is_absolute};
use super::{Step, credentials};

impl Step {
    /// Returns the next request, if the response is a redirect.
    pub(super) fn redirected(&self, status: StatusCode, answer: &HeaderMap) -> Result<Option<Self>, String> {
        let (keeps_method, keeps_body) = match status.as_u16() {
            301..=303 => (matches!(self.method, Method::GET | Method::HEAD), false),
            307 | 308 => (true, true),
            _ => return Ok(None),
        };
        let Some(location) = answer.get(header::LOCATION) else { return Ok(None) };
        let location = String::from_utf8_lossy(location.as_bytes());
        let url = self.url.join(&location);
        let url = url.map_err(|error| format!("failed to parse Location header {location:?}: {error}"))?;
        let mut next = Self { url, ..self.clone() };
        if !keeps_method {
            next.method = Method::GET;
        }
        if !keeps_body {
            next.body = Bytes::new();
            for content in [header::CONTENT_TYPE, header::CONTENT_ENCODING, header::CONTENT_LANGUAGE] {
                next.headers.remove(content);
            }
        }
        if is_other_server(&self.url, &next.url) {
            for secret in [header::AUTHORIZATION, header::COOKIE] {
                next.headers.remove(secret);
            }
        }
        // A custom `Host` header is kept only across relative redirects.
        if is_absolute(&location) {
            next.host = None;
        }
        if let Some(credentials) = credentials(&next.url) {
            next.headers.insert(header::AUTHORIZATION, credentials);
        }
        Ok(Some(next))
    }
}

/// Returns whether a redirect changes the host or port, or drops TLS. Credentials must not be forwarded in those cases.
fn is_other_server(from: &GoUrl, to: &GoUrl) -> bool {
    !from.host().eq_ignore_ascii_case(to.host())
        || from.port() != to.port()
        || (from.scheme() == "https" && to.scheme() != "https")
}
