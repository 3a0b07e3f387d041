//! Parses URLs as Go's HTTP client does, for compatibility with Consul. Browsers normalize URLs: they interpret
//! `0x7f.1` as an IP address and remove `..` from paths. Go uses a URL exactly as written.

use std::net::Ipv6Addr;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};

use crate::check_runner::tcp;

/// The characters that must be percent-encoded in a query string.
const NOT_IN_QUERY: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'<').add(b'>');

/// The characters that must be percent-encoded in a path.
const NOT_IN_PATH: &AsciiSet = &NOT_IN_QUERY.add(b'\\').add(b'^').add(b'`').add(b'{').add(b'|').add(b'}');

/// The special characters that a host name may contain. Letters and digits are also allowed.
const IN_NAME: &str = "-._~!$&'()*+,;=";

/// The URL of a request or a proxy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct GoUrl {
    /// The scheme, in lowercase.
    scheme: String,
    /// The `Authorization` header value for the URL's user name and password, if any.
    credentials: Option<String>,
    /// The host name or IP address, without brackets but with any IPv6 zone. Empty for a URL such as `http://:80/`.
    host: String,
    port: Option<u16>,
    /// The percent-encoded path, which starts with a slash.
    path: String,
    /// The percent-encoded query string, without the leading question mark.
    query: Option<String>,
}

impl GoUrl {
    /// Parses an absolute URL. The fragment is dropped.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let (scheme, rest) = split_scheme(text).unwrap_or(("", text));
        let scheme = scheme.to_ascii_lowercase();
        let (rest, query) = split_query(rest)?;
        let Some(rest) = rest.strip_prefix("//") else {
            return Err(match scheme.as_str() {
                "http" | "https" => "no Host in request URL".to_owned(),
                _ => format!("unsupported protocol scheme {scheme:?}"),
            });
        };
        let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let (user, authority) = match authority.rsplit_once('@') {
            Some((user, authority)) => (user, authority),
            None => ("", authority),
        };
        if authority.is_empty() {
            return Err("no Host in request URL".to_owned());
        }
        let (host, port) = split_port(authority)?;
        let path = if path.is_empty() { "/".to_owned() } else { escaped_path(path) };
        Ok(Self { scheme, credentials: credentials(user), host, port, path, query })
    }

    /// Resolves `reference`, such as the target of a redirect, against this URL.
    pub(super) fn join(&self, reference: &str) -> Result<Self, String> {
        let mut next = if is_absolute(reference) {
            Self::parse(reference)?
        } else if reference.starts_with("//") {
            Self::parse(&format!("{}:{reference}", self.scheme))?
        } else {
            let (path, query) = split_query(reference)?;
            let directory = &self.path[..=self.path.rfind('/').unwrap_or(0)];
            let (path, query) = match path {
                "" => (self.path.clone(), query.or_else(|| self.query.clone())),
                _ if path.starts_with('/') => (escaped_path(path), query),
                _ => (format!("{directory}{}", escaped_path(path)), query),
            };
            Self { path, query, ..self.clone() }
        };
        next.path = without_dots(&next.path);
        Ok(next)
    }

    pub(super) fn scheme(&self) -> &str {
        &self.scheme
    }

    pub(super) fn credentials(&self) -> Option<&str> {
        self.credentials.as_deref()
    }

    /// Returns the host to connect to, without brackets.
    pub(super) fn host(&self) -> &str {
        if self.host.is_empty() { "localhost" } else { &self.host }
    }

    /// Returns the port to connect to.
    pub(super) fn port(&self) -> u16 {
        self.port.unwrap_or(match &*self.scheme {
            "https" => 443,
            "socks5" | "socks5h" => 1080,
            _ => 80,
        })
    }

    /// Returns the value for the `Host` header: the host and port as written in the URL, without any IPv6 zone.
    pub(super) fn authority(&self) -> String {
        tcp::join(&self.host, self.port)
    }

    /// Returns the request target, which consists of the path and the query string.
    pub(super) fn target(&self) -> String {
        self.query.as_ref().map_or_else(|| self.path.clone(), |query| format!("{}?{query}", self.path))
    }
}

/// Returns whether a URL reference has a scheme, and therefore needs no base URL.
pub(super) fn is_absolute(reference: &str) -> bool {
    split_scheme(reference).is_some()
}

fn split_scheme(text: &str) -> Option<(&str, &str)> {
    let (scheme, rest) = text.split_once(':')?;
    let is_scheme = scheme.starts_with(|c: char| c.is_ascii_alphabetic())
        && scheme.bytes().all(|c| c.is_ascii_alphanumeric() || b"+-.".contains(&c));
    is_scheme.then_some((scheme, rest))
}

/// Splits off the query, and drops the fragment.
fn split_query(text: &str) -> Result<(&str, Option<String>), String> {
    if text.contains(|c: char| c.is_ascii_control()) {
        return Err("invalid control character in URL".to_owned());
    }
    let text = text.split_once('#').map_or(text, |(text, _)| text);
    Ok(match text.split_once('?') {
        Some((text, query)) => (text, Some(utf8_percent_encode(query, NOT_IN_QUERY).to_string())),
        None => (text, None),
    })
}

fn escaped_path(path: &str) -> String {
    utf8_percent_encode(path, NOT_IN_PATH).to_string()
}

/// Resolves the `.` and `..` segments in a path.
fn without_dots(path: &str) -> String {
    let mut kept = Vec::new();
    let mut segments = path.strip_prefix('/').unwrap_or(path).split('/').peekable();
    while let Some(segment) = segments.next() {
        match segment {
            "." => {}
            ".." => drop(kept.pop()),
            _ => {
                kept.push(segment);
                continue;
            }
        }
        if segments.peek().is_none() {
            kept.push("");
        }
    }
    format!("/{}", kept.join("/"))
}

fn credentials(user: &str) -> Option<String> {
    let (name, password) = user.split_once(':').unwrap_or((user, ""));
    if name.is_empty() && password.is_empty() {
        return None;
    }
    let mut pair: Vec<u8> = percent_decode_str(name).collect();
    pair.push(b':');
    pair.extend(percent_decode_str(password));
    Some(format!("Basic {}", BASE64_STANDARD.encode(pair)))
}

fn split_port(authority: &str) -> Result<(String, Option<u16>), String> {
    let (host, port) = match authority.strip_prefix('[') {
        Some(rest) => {
            let (host, port) = rest.rsplit_once(']').ok_or("missing ']' in host")?;
            (host_in_brackets(host)?, port)
        }
        None => {
            let (host, port) = authority.split_at(authority.find(':').unwrap_or(authority.len()));
            (host_name(host)?, port)
        }
    };
    let invalid = || format!("invalid port {port:?} after host");
    let port = match port.strip_prefix(':') {
        None if port.is_empty() => None,
        Some("") => None,
        Some(digits) if digits.bytes().all(|digit| digit.is_ascii_digit()) => {
            Some(digits.parse().map_err(|_| invalid())?)
        }
        _ => return Err(invalid()),
    };
    Ok((host, port))
}

/// Parses a bracketed host: an IPv6 address, optionally followed by `%25` and a zone (RFC 6874). Also accepts host
/// names and IPv4 addresses, as older versions of Go do.
fn host_in_brackets(text: &str) -> Result<String, String> {
    let (address, zone) = match text.split_once("%25") {
        Some((address, zone)) => (address, Some(zone)),
        None => (text, None),
    };
    match (address.parse::<Ipv6Addr>(), zone) {
        (Ok(_), None) => Ok(address.to_owned()),
        (Ok(_), Some(zone)) if !zone.is_empty() => {
            Ok(format!("{address}%{}", percent_decode_str(zone).decode_utf8_lossy()))
        }
        (Err(_), None) if !text.is_empty() && !text.contains([':', '%']) => host_name(text),
        _ if text.contains('%') => Err(format!(
            "invalid IPv6 address {text:?}: write the % before a zone ID as %25, for example [fe80::1%25eth0]"
        )),
        _ => Err(format!("invalid IPv6 address {text:?}")),
    }
}

/// Decodes and validates a host name, and converts an internationalized name to ASCII.
fn host_name(text: &str) -> Result<String, String> {
    let name = percent_decode_str(text).decode_utf8().map_err(|_| format!("invalid host name {text:?}"))?;
    let is_wrong = |c: &char| c.is_ascii() && !c.is_ascii_alphanumeric() && !IN_NAME.contains(*c);
    if let Some(wrong) = name.chars().find(is_wrong) {
        return Err(format!("invalid character {wrong:?} in host name"));
    }
    if name.is_ascii() {
        return Ok(name.into_owned());
    }
    match url::Host::parse(&name) {
        Ok(url::Host::Domain(ascii)) => Ok(ascii),
        _ => Err(format!("invalid host name {name:?}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_is_parsed_without_normalization() {
        for (text, host, port, authority, target) in [
            ("http://web.1:8080/", "web.1", 8080, "web.1:8080", "/"),
            ("HTTPS://Web.example", "Web.example", 443, "Web.example", "/"),
            ("http://:8080/health", "localhost", 8080, ":8080", "/health"),
            ("http://a:/x", "a", 80, "a", "/x"),
            ("http://a?b=/../c", "a", 80, "a", "/?b=/../c"),
            ("http://a/b/../c/%2e%2E/./d//?#part?", "a", 80, "a", "/b/../c/%2e%2E/./d//?"),
            ("http://a/b c|%2F?d=e f'{}", "a", 80, "a", "/b%20c%7C%2F?d=e%20f'{}"),
            ("http://0x7f.1/", "0x7f.1", 80, "0x7f.1", "/"),
            ("http://[fe80::1%25eth0]/", "fe80::1%eth0", 80, "[fe80::1]", "/"),
            ("http://[::ffff:127.0.0.1%25lo]:99/", "::ffff:127.0.0.1%lo", 99, "[::ffff:127.0.0.1]:99", "/"),
            ("http://[127.0.0.1]:99/", "127.0.0.1", 99, "127.0.0.1:99", "/"),
            ("http://b%C3%BCcher.example/ü", "xn--bcher-kva.example", 80, "xn--bcher-kva.example", "/%C3%BC"),
        ] {
            let url = GoUrl::parse(text).unwrap();
            let found = (url.host(), url.port(), url.authority(), url.target());
            assert_eq!(found, (host, port, authority.to_owned(), target.to_owned()), "{text}");
        }
    }

    #[test]
    fn invalid_url_is_rejected_with_a_reason() {
        for (text, reason) in [
            ("", "unsupported protocol scheme \"\""),
            ("localhost:80/x", "unsupported protocol scheme \"localhost\""),
            ("http:/x", "no Host in request URL"),
            ("http:///x", "no Host in request URL"),
            ("http://a/\n", "invalid control character in URL"),
            ("http://a:b/", "invalid port \":b\" after host"),
            ("http://a:+80/", "invalid port \":+80\" after host"),
            ("http://a:65536/", "invalid port \":65536\" after host"),
            ("http://::1:80/", "invalid port \"::1:80\" after host"),
            ("http://a b/", "invalid character ' ' in host name"),
            ("http://a\\b/", "invalid character '\\\\' in host name"),
            ("http://a%2Fb/", "invalid character '/' in host name"),
            ("http://[::1/", "missing ']' in host"),
            ("http://[::1::]/", "invalid IPv6 address \"::1::\""),
            (
                "http://[fe80::1%eth0]/",
                "invalid IPv6 address \"fe80::1%eth0\": write the % before a zone ID as %25, for example [fe80::1%25eth0]",
            ),
            // Browsers would interpret this host as 127.0.63.1.
            ("http://１27.0.077.1/", "invalid host name \"１27.0.077.1\""),
        ] {
            assert_eq!(GoUrl::parse(text), Err(reason.to_owned()), "{text}");
        }
    }

    #[test]
    fn reference_is_resolved_against_its_base() {
        let base = GoUrl::parse("http://u:p@a:81/b/c?d").unwrap();
        for (reference, authority, target) in [
            ("", "a:81", "/b/c?d"),
            ("#part", "a:81", "/b/c?d"),
            ("?e", "a:81", "/b/c?e"),
            ("e", "a:81", "/b/e"),
            ("./e f/.", "a:81", "/b/e%20f/"),
            ("../../../e/..", "a:81", "/"),
            ("/e/../%2e%2e/f", "a:81", "/%2e%2e/f"),
            ("//e/f", "e", "/f"),
            ("https://e", "e", "/"),
        ] {
            let url = base.join(reference).unwrap();
            assert_eq!((url.authority(), url.target()), (authority.to_owned(), target.to_owned()), "{reference}");
            assert_eq!(url.credentials().is_some(), authority == "a:81", "{reference}");
        }
        assert!(base.join("http:").is_err() && base.join("e\t").is_err());
    }
}
