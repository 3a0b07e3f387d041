//! Downloads small documents with the HTTP client that health checks use.

use bytes::Bytes;
use hyper::StatusCode;
use hyper::header::{self, HeaderMap, HeaderValue};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use super::{Client, GoUrl, Method, Step, Tls, TlsOptions, credentials, with_cause};

/// The maximum number of redirects that a download follows.
const REDIRECTS: usize = 3;

impl Client {
    /// Sends a GET request and returns the response body. An HTTPS server's certificate must be issued by a CA in
    /// `ca_pem`, or by a system CA if `ca_pem` is empty. The caller is responsible for the timeout.
    ///
    /// Fails unless the status is 200 and the body has at most `limit` bytes. An error never quotes the body.
    pub(crate) async fn download(&self, url: &str, ca_pem: &str, limit: usize) -> Result<Bytes, String> {
        let mut client = self.clone();
        if !ca_pem.is_empty() {
            let authorities = CertificateDer::pem_slice_iter(ca_pem.trim_start_matches('\u{feff}').as_bytes());
            let authorities: Result<Vec<_>, _> = authorities.collect();
            client.tls = Tls::trusting_all(authorities.map_err(|error| format!("invalid CA certificate: {error}"))?);
        }
        let tls_options = TlsOptions { skip_verify: false, server_name: String::new() };
        let mut step = first_request(url)?;
        for _ in 0..=REDIRECTS {
            let mut answer = client.send(&step, &tls_options).await?;
            let status = answer.response.status();
            match step.redirected(status, answer.response.headers())? {
                Some(next) if step.url.scheme() == "https" && next.url.scheme() != "https" => {
                    return Err("refusing to follow a redirect from HTTPS to an unencrypted URL".to_owned());
                }
                Some(next) => step = next,
                None if status != StatusCode::OK => return Err(format!("the server responded with status {status}")),
                None => {
                    let body = answer.read_up_to(limit.saturating_add(1)).await.map_err(|error| with_cause(&error))?;
                    let is_within_limit = body.len() <= limit;
                    return is_within_limit
                        .then(|| body.into())
                        .ok_or_else(|| format!("the response exceeds the limit of {limit} bytes"));
                }
            }
        }
        Err(format!("stopped after {REDIRECTS} redirects"))
    }
}

fn first_request(url: &str) -> Result<Step, String> {
    let url = GoUrl::parse(url)?;
    let mut headers = HeaderMap::new();
    headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
    headers.insert(header::USER_AGENT, HeaderValue::from_static("Lictor"));
    headers.insert(header::ACCEPT, HeaderValue::from_static("application/json, */*"));
    if let Some(credentials) = credentials(&url) {
        headers.insert(header::AUTHORIZATION, credentials);
    }
    Ok(Step { method: Method::GET, url, host: None, headers, body: Bytes::new() })
}
