//! Downloads small documents with the HTTP client that health checks use.

use std::io::Read as _;
use std::sync::Arc;

use bytes::Bytes;
use flate2::read::MultiGzDecoder;
use hyper::StatusCode;
use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};
use lictor_core::io::Fetch;
use lictor_core::text_file::str_without_boms;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use super::{Answer, Client, GoUrl, Method, Step, Tls, TlsOptions, credentials};

/// The maximum number of redirects that a download follows.
const REDIRECTS: usize = 3;

impl Client {
    /// Sends a GET request and returns the response body. An HTTPS server's certificate must be issued by a CA in
    /// `ca_pem`, or by a system CA if `ca_pem` is empty. The caller is responsible for the timeout.
    ///
    /// Fails unless the status is 200 and the decoded body has at most `limit` bytes. An error never quotes the body.
    pub(crate) async fn download(&self, url: &str, ca_pem: &str, limit: usize) -> Result<Bytes, String> {
        let mut client = self.clone();
        if !ca_pem.is_empty() {
            let authorities = CertificateDer::pem_slice_iter(str_without_boms(ca_pem).as_bytes());
            let authorities: Result<Vec<_>, _> = authorities.collect();
            client.tls = Tls::trusting_all(authorities.map_err(|error| format!("invalid CA certificate: {error}"))?);
        }
        let tls_options = TlsOptions { skip_verify: false, server_name: String::new() };
        let mut step = first_request(url)?;
        for _ in 0..=REDIRECTS {
            let mut answer = client.send(&step, &tls_options).await?;
            let status = answer.head.status;
            match step.redirected(status, &answer.head.headers)? {
                Some(next) if step.url.scheme() == "https" && next.url.scheme() != "https" => {
                    return Err("refusing to follow a redirect from HTTPS to an unencrypted URL".to_owned());
                }
                Some(next) => step = next,
                None if status != StatusCode::OK => return Err(format!("the server responded with status {status}")),
                None => return read_body(&mut answer, limit).await,
            }
        }
        Err(format!("stopped after {REDIRECTS} redirects"))
    }

    /// Sends one request, and returns the status and the body of any response. Does not follow redirects, because the
    /// headers may contain credentials. The caller is responsible for the timeout.
    ///
    /// Fails if the decoded body has more than `limit` bytes.
    pub(crate) async fn request(
        &self,
        method: &str,
        url: &str,
        headers: &[(&'static str, String)],
        body: String,
        limit: usize,
    ) -> Result<(u16, Bytes), String> {
        let mut step = first_request(url)?;
        step.method = method.parse().map_err(|_| "invalid method".to_owned())?;
        step.body = body.into();
        step.headers.remove(header::ACCEPT);
        for (name, value) in headers {
            let parsed = name.parse::<HeaderName>().ok().zip(HeaderValue::from_bytes(value.as_bytes()).ok());
            let (field, value) = parsed.ok_or_else(|| format!("invalid character in the request header {name}"))?;
            step.headers.insert(field, value);
            step.spellings.push((*name).to_owned());
        }
        step.host = step.headers.remove(header::HOST);

        let mut answer = self.send(&step, &TlsOptions { skip_verify: false, server_name: String::new() }).await?;
        Ok((answer.head.status.as_u16(), read_body(&mut answer, limit).await?))
    }

    /// Returns a client that ignores the proxies of the environment.
    pub(crate) fn without_proxies(&self) -> Self {
        Self { proxies: Arc::default(), ..self.clone() }
    }
}

/// Reads a body, and decompresses it if it has the gzip encoding. Object stores send that encoding unasked.
async fn read_body(answer: &mut Answer, limit: usize) -> Result<Bytes, String> {
    // A body that ends with the connection may be truncated. That is safe here, because truncated JSON or XML
    // does not parse.
    let mut body = answer.read_up_to(limit.saturating_add(1)).await?;
    if body.len() <= limit && answer.is_gzip() {
        let compressed = std::mem::take(&mut body);
        let mut decoder = MultiGzDecoder::new(&compressed[..]).take((limit as u64).saturating_add(1));
        decoder.read_to_end(&mut body).map_err(|error| format!("the response is not valid gzip: {error}"))?;
    }
    if body.len() > limit {
        return Err(format!("{} of {limit} bytes", Fetch::TOO_LARGE));
    }
    Ok(body.into())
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
    Ok(Step { method: Method::GET, url, host: None, headers, spellings: Vec::new(), body: Bytes::new() })
}
