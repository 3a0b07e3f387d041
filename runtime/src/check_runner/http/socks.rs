//! A SOCKS5 client (RFC 1928) for HTTP checks, with optional username and password authentication (RFC 1929).

use std::net::IpAddr;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::check_runner::tcp::without_zone;

const VERSION: u8 = 5;
const NO_AUTHENTICATION: u8 = 0;
const BY_PASSWORD: u8 = 2;
const CONNECT: u8 = 1;

/// The SOCKS address types.
const IPV4: u8 = 1;
const NAME: u8 = 3;
const IPV6: u8 = 4;

/// Performs the SOCKS handshake that connects `stream` to a server. `credentials` is an HTTP Basic `Authorization`
/// value built from the proxy's URL. On failure, returns a message for the check's output.
pub(super) async fn connect(
    stream: &mut TcpStream,
    credentials: Option<&str>,
    (host, port): (&str, u16),
) -> Result<(), String> {
    let failed = |error: std::io::Error| format!("SOCKS proxy: {error}");
    let methods: &[u8] = if credentials.is_some() { &[NO_AUTHENTICATION, BY_PASSWORD] } else { &[NO_AUTHENTICATION] };
    let greeting = [&[VERSION, methods.len() as u8], methods].concat();
    stream.write_all(&greeting).await.map_err(failed)?;
    let mut chosen = [0; 2];
    stream.read_exact(&mut chosen).await.map_err(failed)?;
    match (chosen, credentials) {
        ([VERSION, NO_AUTHENTICATION], _) => {}
        ([VERSION, BY_PASSWORD], Some(credentials)) => {
            stream.write_all(&authentication(credentials)?).await.map_err(failed)?;
            let mut accepted = [0; 2];
            stream.read_exact(&mut accepted).await.map_err(failed)?;
            if accepted[1] != 0 {
                return Err("the SOCKS proxy rejected the username and password".to_owned());
            }
        }
        ([VERSION, _], _) => {
            return Err("the SOCKS proxy rejected the authentication methods that this agent offered. If the proxy \
                        requires a username and password, add them to the proxy URL"
                .to_owned());
        }
        _ => return Err("the proxy does not support SOCKS 5".to_owned()),
    }
    let request = [&[VERSION, CONNECT, 0], &*address(host)?, &port.to_be_bytes()].concat();
    stream.write_all(&request).await.map_err(failed)?;
    let mut head = [0; 4];
    stream.read_exact(&mut head).await.map_err(failed)?;
    if head[1] != 0 {
        return Err(format!("the SOCKS proxy could not connect to {host}: {}", reason(head[1])));
    }
    // Skip the rest of the reply, which holds the proxy's bound address and port.
    let length = match head[3] {
        IPV4 => 4,
        IPV6 => 16,
        _ => usize::from(stream.read_u8().await.map_err(failed)?),
    };
    let mut rest = vec![0; length + 2];
    stream.read_exact(&mut rest).await.map_err(failed)?;
    Ok(())
}

/// Encodes the authentication request, which holds the length-prefixed username and password.
fn authentication(credentials: &str) -> Result<Vec<u8>, String> {
    let pair = BASE64_STANDARD.decode(credentials.trim_start_matches("Basic ")).unwrap_or_default();
    let colon = pair.iter().position(|byte| *byte == b':').unwrap_or(pair.len());
    let mut message = vec![1];
    for part in [&pair[..colon], pair.get(colon + 1..).unwrap_or_default()] {
        message.push(u8::try_from(part.len()).map_err(|_| "the username or password for the SOCKS proxy is too long")?);
        message.extend(part);
    }
    Ok(message)
}

/// Encodes a host as a SOCKS address. Host names are left for the proxy to resolve.
fn address(host: &str) -> Result<Vec<u8>, String> {
    Ok(match without_zone(host).parse() {
        Ok(IpAddr::V4(ip)) => [&[IPV4], &ip.octets()[..]].concat(),
        Ok(IpAddr::V6(ip)) => [&[IPV6], &ip.octets()[..]].concat(),
        Err(_) => {
            let length = u8::try_from(host.len())
                .map_err(|_| format!("the host name {host} is too long for a SOCKS proxy (limit: 255 bytes)"))?;
            [&[NAME, length], host.as_bytes()].concat()
        }
    })
}

fn reason(code: u8) -> &'static str {
    match code {
        2 => "connection not allowed by the proxy's rules",
        3 => "network unreachable",
        4 => "host unreachable",
        5 => "connection refused",
        6 => "TTL expired",
        _ => "general failure",
    }
}
