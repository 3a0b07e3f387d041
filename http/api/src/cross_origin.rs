//! Protects the API against cross-origin requests from web pages.
//!
//! A browser sends requests on behalf of any page, and can reach every agent that its user can reach: on the same machine or on the same
//! network. A page could therefore change services and keys through scripts, forms and images (cross-site request forgery). It could also
//! read everything through a host name that it controls and that resolves to an agent (DNS rebinding). The checks rely only on headers that
//! browsers add, so that other clients are not affected.

use std::net::IpAddr;

use http::Uri;
use http::header::{ACCEPT_LANGUAGE, HOST, HeaderMap, HeaderName, ORIGIN, REFERER, USER_AGENT};
use http::uri::Authority;
use lictor_core::api::{Request, acl, event, keyring, operator, status};

/// Header that gives the relation between the requesting page and the target. Browsers send it only to trustworthy origins.
const SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// Header that says how the browser will use the response.
const DESTINATION: HeaderName = HeaderName::from_static("sec-fetch-dest");

/// Headers that browsers send. Few other clients send any of them.
static OF_BROWSERS: [HeaderName; 4] = [SITE, ORIGIN, REFERER, ACCEPT_LANGUAGE];

/// Origin of a request, as far as its headers reveal it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sender {
    /// A client that is not a browser, a browser whose user typed the address, or one of this agent's own pages.
    User,
    /// A browser that does not show that its user intended the request, or whose `Origin` or `Referer` is another site. It may read,
    /// because a page of another site cannot see the response.
    Browser,
    /// A browser that follows a link on another site's page, which cannot see the response. It may open the web UI.
    Link,
    /// A page of another site.
    Page,
    /// A browser that addresses this agent by an unknown host name, which may indicate DNS rebinding.
    ForeignName,
}

/// Classifies the origin of a request by its headers. `names` are the host names that browsers may use for this agent, in addition to IP
/// addresses and `localhost`.
pub(crate) fn sender(headers: &HeaderMap, names: &[String]) -> Sender {
    if !headers.keys().any(|name| OF_BROWSERS.contains(name)) {
        return Sender::User;
    }
    let text = |name: &HeaderName| headers.get(name).and_then(|value| value.to_str().ok());
    let host = text(&HOST).and_then(|host| host.parse::<Authority>().ok());
    let is_this_host = |page: &str| {
        let page = page.parse::<Uri>().ok().and_then(|page| page.into_parts().authority);
        page.is_some_and(|page| Some(&page) == host.as_ref() || has_name(&page, names))
    };
    let site = text(&SITE);
    let has_own_name = host.as_ref().is_some_and(|host| is_address(host.host()) || has_name(host, names));
    if matches!(site, Some("cross-site" | "same-site")) {
        return if has_own_name && text(&DESTINATION) == Some("document") { Sender::Link } else { Sender::Page };
    }
    let pages = || [ORIGIN, REFERER].into_iter().filter_map(|name| text(&name));
    let (is_own_page, is_foreign_page) = (pages().any(is_this_host), pages().any(|page| !is_this_host(page)));
    let is_browser = site.is_some()
        || is_own_page
        || headers.contains_key(ACCEPT_LANGUAGE)
            && text(&USER_AGENT).is_some_and(|agent| agent.starts_with("Mozilla/"));
    if is_browser && !has_own_name {
        return Sender::ForeignName;
    }
    let is_wanted = site.is_some() || is_own_page;
    if is_foreign_page || is_browser && !is_wanted { Sender::Browser } else { Sender::User }
}

/// Returns whether a request changes state. The method is not sufficient, because several endpoints accept GET for writes, as Consul's did.
pub(crate) fn changes_something(request: &Request) -> bool {
    let reads = match request {
        Request::Agent(request) => request.is_read(),
        Request::Status(status::Request::Leader | status::Request::Peers)
        | Request::Acl(acl::Request::Permit(_))
        | Request::Event(event::Request::List { .. })
        | Request::Operator(operator::Request::AutopilotHealth)
        | Request::Keyring(keyring::Request::List) => true,
        request => request.read_options().is_some(),
    };
    !reads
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
        let headers =
            headers.iter().map(|(name, value)| (name.parse().unwrap(), HeaderValue::from_str(value).unwrap()));
        sender(&headers.collect::<HeaderMap>(), &["agent.example".to_owned()])
    }

    #[test]
    fn programs_are_never_refused() {
        for host in ["127.0.0.1:8500", "consul.service.consul:8500", "x"] {
            assert_eq!(sent(&[("host", host), ("user-agent", "curl/8.0")]), Sender::User);
            assert_eq!(sent(&[("host", host), ("user-agent", "Mozilla/5.0 (Windows NT) PowerShell")]), Sender::User);
        }
        assert_eq!(sent(&[]), Sender::User);
    }

    #[test]
    fn pages_of_other_sites_are_known_by_what_browsers_add() {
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
    fn a_page_cannot_give_the_agent_a_name() {
        let browser = [("user-agent", "Mozilla/5.0"), ("accept-language", "de")];
        let by = |host| sent(&[&browser[..], &[("host", host)]].concat());
        assert_eq!(by("evil.example:8500"), Sender::ForeignName);
        for host in ["localhost:8500", "[::1]:8500", "10.0.0.1", "agent.example:8500"] {
            assert_eq!(by(host), Sender::Browser, "{host}");
        }
        let same =
            [("host", "evil.example:8500"), ("origin", "http://evil.example:8500"), ("sec-fetch-site", "same-origin")];
        assert_eq!(sent(&same), Sender::ForeignName);
    }

    #[test]
    fn endpoints_that_change_something_by_get_are_known() {
        use lictor_core::api::agent;

        let changes = |request: Request| changes_something(&request);
        assert!(
            changes(agent::Request::Leave.into()) && changes(agent::Request::DeregisterCheck { id: "c".into() }.into())
        );
        assert!(!changes(agent::Request::Services.into()) && !changes(status::Request::Leader.into()));
    }
}
