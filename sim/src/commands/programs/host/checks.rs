//! Runs the HTTP and TCP health checks whose target is a loopback address. All other checks pass without being run, so a
//! simulated agent never contacts another machine or runs a command.

use std::error::Error;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use bytes::Bytes;
use http::header::HOST;
use http::{Request, StatusCode, Uri};
use http_body_util::Full;
use hyper_util::rt::TokioIo;
use lictor_core::check_run::CheckKind;
use lictor_core::io::{CheckResult, CheckRun};
use tokio::net::TcpStream;

/// Returns the addresses that a check connects to, or `None` if the check is not run. Never resolves a name.
pub(in crate::programs) fn loopback_target(check: &CheckKind) -> Option<Vec<SocketAddr>> {
    let (CheckKind::Http { url: target, .. } | CheckKind::Tcp { address: target }) = check.plain() else { return None };
    let uri: Uri = target.parse().ok()?;
    let port = uri.port_u16().unwrap_or(if uri.scheme_str() == Some("https") { 443 } else { 80 });
    let host = uri.host()?.trim_matches(['[', ']']);
    if host.eq_ignore_ascii_case("localhost") {
        return Some(vec![(Ipv4Addr::LOCALHOST, port).into(), (Ipv6Addr::LOCALHOST, port).into()]);
    }
    host.parse().ok().filter(IpAddr::is_loopback).map(|ip| vec![SocketAddr::new(ip, port)])
}

pub(in crate::programs) async fn run(check: &CheckRun) -> CheckResult {
    let Some(addresses) = loopback_target(&check.question) else { return success(&check.question) };
    match tokio::time::timeout(check.timeout, contact(check.question.plain(), &addresses)).await {
        Ok(result) => result.unwrap_or_else(|error| CheckResult::Failed { reason: error.to_string() }),
        Err(_) => CheckResult::TimedOut,
    }
}

async fn contact(check: &CheckKind, addresses: &[SocketAddr]) -> Result<CheckResult, Box<dyn Error + Send + Sync>> {
    let stream = TcpStream::connect(addresses).await?;
    let CheckKind::Http { url, method, header, body, .. } = check else { return Ok(CheckResult::Connected) };
    let uri: Uri = url.parse()?;
    // The simulator implements neither TLS nor credentials in URLs, so the connection has to suffice.
    let is_plain = |authority: &&str| uri.scheme_str() == Some("http") && !authority.contains('@');
    let Some(authority) = uri.authority().map(|authority| authority.as_str()).filter(is_plain) else {
        return Ok(success(check));
    };
    let target = uri.query().map_or_else(|| uri.path().to_owned(), |query| format!("{}?{query}", uri.path()));
    let mut request = Request::builder().method(if method.is_empty() { "GET" } else { method }).uri(target);
    for (name, values) in header {
        request = values.iter().fold(request, |request, value| request.header(name, value.as_bytes()));
    }
    let mut request = request.body(Full::new(Bytes::from(body.clone())))?;
    request.headers_mut().entry(HOST).or_insert(authority.parse()?);
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    tokio::spawn(connection);
    let status = sender.send_request(request).await?.status();
    // A redirect could lead to another machine.
    Ok(if status.is_redirection() { success(check) } else { answered(status) })
}

fn answered(status: StatusCode) -> CheckResult {
    let reason = status.canonical_reason().unwrap_or_default().to_owned();
    CheckResult::Answered { status: status.as_u16(), reason, body: Bytes::new() }
}

fn success(check: &CheckKind) -> CheckResult {
    match check.plain() {
        CheckKind::Http { .. } => answered(StatusCode::OK),
        CheckKind::Command(_) | CheckKind::Docker { .. } => {
            CheckResult::Exited { code: Some(0), output: Bytes::new(), total: 0 }
        }
        _ => CheckResult::Connected,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_addresses_are_targets() {
        let is_run = |target: &str| loopback_target(&CheckKind::Tcp { address: target.to_owned() }).is_some();
        assert!(["127.3.2.1:80", "[::1]:80", "http://LOCALHOST/a"].into_iter().all(is_run));
        assert!(!["192.0.2.1:80", "127.0.0.1.test:80", "http://127.0.0.1@a.test/", ""].into_iter().any(is_run));
    }
}
