//! Protects the API against cross-origin requests from web pages.
//!
//! A browser sends requests on behalf of any page. The browser can reach every agent that its user can reach, on the
//! same machine or on the same network. A page could therefore change services and keys through scripts, forms and
//! images (cross-site request forgery). A page could also read everything, by making its own host name resolve to an
//! agent (DNS rebinding). The checks in this module rely only on headers that browsers add, so other clients are not
//! affected.

use std::net::IpAddr;

use http::Uri;
use http::header::{ACCEPT_LANGUAGE, HOST, HeaderMap, HeaderName, ORIGIN, REFERER, USER_AGENT};
use http::uri::Authority;
use lictor_core::api::{Request, acl, catalog, coordinate};

/// The `Sec-Fetch-Site` header, which says whether a request comes from the same site or another one. Browsers send it
/// only to secure origins, such as HTTPS or localhost.
const SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// The header that describes how the browser will use the response.
const DESTINATION: HeaderName = HeaderName::from_static("sec-fetch-dest");

/// Headers that browsers send and that other clients rarely send.
static BROWSER_HEADERS: [HeaderName; 4] = [SITE, ORIGIN, REFERER, ACCEPT_LANGUAGE];

/// The sender of a request, as far as the headers reveal it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sender {
    /// A trusted sender. This is a non-browser client, a browser whose user typed the address, or one of this agent's
    /// own pages.
    User,
    /// A browser request that another site may have triggered. Either `Origin` or `Referer` names another site, or the
    /// headers give no evidence that the user intended the request. Reads are still allowed, because the other site
    /// cannot see the response.
    Browser,
    /// A browser that is following a link from another site. The request may open the web UI, because the linking page
    /// cannot read the response.
    Link,
    /// A page of another site.
    Page,
    /// A browser that addresses this agent by an unknown host name, which may indicate DNS rebinding.
    ForeignName,
}

/// The kind of listener on which a request has arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Listener {
    /// A listener without TLS.
    Plain,
    /// A listener that may use TLS.
    Other,
}

/// Classifies the sender of a request by its headers. `names` are the host names that browsers may use for this agent,
/// in addition to IP addresses and `localhost`. `is_own_host` is set if the cluster's DNS gives the request's host
/// name to this agent. Unlike `names`, such a name does not make the pages on its other ports trusted.
pub(crate) fn sender(headers: &HeaderMap, names: &[String], listener: Listener, is_own_host: bool) -> Sender {
    if !headers.keys().any(|name| BROWSER_HEADERS.contains(name)) {
        return Sender::User;
    }
    let text = |name: &HeaderName| headers.get(name).and_then(|value| value.to_str().ok());
    let host = host(headers);
    let is_this_host = |page: &str| {
        let page = page.parse::<Uri>().ok().and_then(|page| page.into_parts().authority);
        page.is_some_and(|page| Some(&page) == host.as_ref() || has_name(&page, names))
    };
    let site = text(&SITE);
    let has_own_name =
        is_own_host || host.as_ref().is_some_and(|host| is_address(host.host()) || has_name(host, names));

    // Browsers send `Sec-Fetch-Site` only to secure origins, and a page cannot set it. On a plain listener, it therefore
    // shows that the name is local, or that a proxy has a certificate for it. On the agent's own TLS listener, the user
    // may have dismissed a warning about a rebound name. Forwarding headers prove nothing: any page can set them.
    let is_proxied =
        listener == Listener::Plain && matches!(site, Some("none" | "same-origin" | "same-site" | "cross-site"));
    if matches!(site, Some("cross-site" | "same-site")) {
        // Frames have other destinations. A form post has this one, and is refused for its method.
        let opens_document = text(&DESTINATION) == Some("document");
        return if opens_document && (has_own_name || is_proxied) { Sender::Link } else { Sender::Page };
    }

    // A proxy may rewrite `Host`, but the browser has already compared the origins.
    let is_own =
        |page: &str| is_this_host(page) || is_proxied && site == Some("same-origin") && page.starts_with("https://");

    let pages = || [ORIGIN, REFERER].into_iter().filter_map(|name| text(&name));
    let is_own_page = pages().any(is_own);
    let is_foreign_page = !pages().all(is_own);
    let is_browser = site.is_some()
        || is_own_page
        || headers.contains_key(ACCEPT_LANGUAGE)
            && text(&USER_AGENT).is_some_and(|agent| agent.starts_with("Mozilla/"));
    if is_browser && !has_own_name && !is_proxied {
        return Sender::ForeignName;
    }
    let is_wanted = site.is_some() || is_own_page;
    if is_foreign_page || is_browser && !is_wanted { Sender::Browser } else { Sender::User }
}

/// Returns whether a request changes state. The HTTP method alone does not show this, because several endpoints accept
/// GET for writes, as they did in Consul.
pub(crate) fn changes_state(request: &Request) -> bool {
    // These reads are also rejected if they come from a page that may not write.
    let is_handled_as_write = matches!(
        request,
        Request::Acl(acl::Request::Hold(_) | acl::Request::Replication)
            | Request::Catalog(catalog::Request::Datacenters)
            | Request::Coordinate(coordinate::Request::Datacenters)
            | Request::Exec(_)
    );
    is_handled_as_write || !request.is_read()
}

/// Returns the content of the `Host` header.
pub(crate) fn host(headers: &HeaderMap) -> Option<Authority> {
    headers.get(HOST)?.to_str().ok()?.parse().ok()
}

fn is_address(host: &str) -> bool {
    let is_local = host.eq_ignore_ascii_case("localhost");
    is_local || host.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>().is_ok()
}

fn has_name(host: &Authority, names: &[String]) -> bool {
    names.iter().any(|name| name.eq_ignore_ascii_case(host.host()))
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    fn sent(headers: &[(&str, &str)]) -> Sender {
        sent_to(Listener::Plain, headers)
    }

    fn sent_to(listener: Listener, headers: &[(&str, &str)]) -> Sender {
        let headers = headers
            .iter()
            .map(|(name, value)| (name.parse().unwrap(), HeaderValue::from_bytes(value.as_bytes()).unwrap()));
        sender(&headers.collect::<HeaderMap>(), &["agent.example".to_owned()], listener, false)
    }

    #[test]
    fn non_browser_clients_are_never_rejected() {
        for host in ["127.0.0.1:8500", "consul.service.consul:8500", "x"] {
            assert_eq!(sent(&[("host", host), ("user-agent", "curl/8.0")]), Sender::User);
            assert_eq!(sent(&[("host", host), ("user-agent", "Mozilla/5.0 (Windows NT) PowerShell")]), Sender::User);
        }
        assert_eq!(sent(&[]), Sender::User);
    }

    #[test]
    fn cross_site_pages_are_detected_by_browser_headers() {
        let host = ("host", "127.0.0.1:8500");
        for added in [("sec-fetch-site", "cross-site"), ("sec-fetch-site", "same-site")] {
            assert_eq!(sent(&[host, added]), Sender::Page, "{added:?}");
        }
        for added in [
            ("origin", "http://evil.example"),
            ("origin", "null"),
            ("origin", "http://127.0.0.1:3000"),
            ("referer", "http://evil.example/page"),
        ] {
            assert_eq!(sent(&[host, added]), Sender::Browser, "{added:?}");
        }
        assert_eq!(sent(&[host, ("origin", "http://127.0.0.1:8500")]), Sender::User);
        assert_eq!(sent(&[host, ("origin", "https://agent.example")]), Sender::User);
        assert_eq!(sent(&[host, ("sec-fetch-site", "none")]), Sender::User);
    }

    #[test]
    fn unknown_host_name_from_a_browser_is_detected() {
        let browser = [("user-agent", "Mozilla/5.0"), ("accept-language", "de")];
        let by = |host| sent(&[&browser[..], &[("host", host)]].concat());
        assert_eq!(by("evil.example:8500"), Sender::ForeignName);
        for host in ["localhost:8500", "[::1]:8500", "10.0.0.1", "agent.example:8500"] {
            assert_eq!(by(host), Sender::Browser, "{host}");
        }
        let same =
            [("host", "evil.example:8500"), ("origin", "http://evil.example:8500"), ("sec-fetch-site", "same-origin")];
        assert_eq!(sent_to(Listener::Other, &same), Sender::ForeignName);
    }

    #[test]
    fn https_proxy_is_recognized_only_by_the_browsers_own_header() {
        let host = ("host", "proxy.example");
        let origin = ("origin", "https://proxy.example");
        let site = |value| ("sec-fetch-site", value);
        assert_eq!(sent(&[host, site("none")]), Sender::User);
        assert_eq!(sent(&[host, origin, site("same-origin")]), Sender::User);
        assert_eq!(sent(&[("host", "upstream:8500"), origin, site("same-origin")]), Sender::User);

        assert_eq!(sent(&[host, ("origin", "https://other.example"), site("none")]), Sender::Browser);
        assert_eq!(sent(&[host, origin, site("same-site")]), Sender::Page);
        assert_eq!(sent(&[host, origin, site("unknown")]), Sender::ForeignName);
        for forwarding in
            [("x-forwarded-proto", "https"), ("x-forwarded-host", "localhost"), ("forwarded", "proto=https")]
        {
            assert_eq!(sent(&[host, origin, forwarding]), Sender::ForeignName);
        }
    }

    #[test]
    fn link_through_an_https_proxy_may_open_only_a_document() {
        for site in ["cross-site", "same-site"] {
            let headers = |kind| [("host", "proxy.example"), ("sec-fetch-site", site), ("sec-fetch-dest", kind)];
            assert_eq!(sent(&headers("document")), Sender::Link);
            assert_eq!(sent_to(Listener::Other, &headers("document")), Sender::Page);
            for kind in ["iframe", "frame", "embed", "object", "script", "image", "empty"] {
                assert_eq!(sent(&headers(kind)), Sender::Page, "{kind}");
            }
        }
    }

    #[test]
    fn get_endpoints_that_change_state_are_detected() {
        use lictor_core::api::{agent, status};

        let changes = |request: Request| changes_state(&request);
        assert!(
            changes(agent::Request::Leave.into()) && changes(agent::Request::DeregisterCheck { id: "c".into() }.into())
        );
        assert!(!changes(agent::Request::Services.into()) && !changes(status::Request::Leader.into()));
    }
}
