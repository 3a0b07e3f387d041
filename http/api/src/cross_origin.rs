//! Keeps web pages out.
//!
//! A browser sends requests for pages from anywhere, and reaches whatever its user reaches: agents on the same machine, and
//! those in the same network. So a page could change services and keys by scripts, forms and images, and read everything by
//! a name of its own that leads to an agent (DNS rebinding). Programs are never refused here: only what browsers add to
//! their requests counts.

use std::net::IpAddr;

use http::Uri;
use http::header::{ACCEPT_LANGUAGE, HOST, HeaderMap, HeaderName, ORIGIN, REFERER, USER_AGENT};
use http::uri::Authority;
use lictor_core::api::{Request, acl, event, keyring, operator, status};

/// Says whose page has made a browser send a request. Browsers add it where they trust the connection.
const SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// Says what a browser does with the answer.
const DESTINATION: HeaderName = HeaderName::from_static("sec-fetch-dest");

/// Headers of browsers. Few programs send any of them.
static OF_BROWSERS: [HeaderName; 4] = [SITE, ORIGIN, REFERER, ACCEPT_LANGUAGE];

/// What a request tells about a page behind it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sender {
    /// A program, or a browser whose user has typed the address.
    User,
    /// A browser that does not tell whether its user wanted this, or says that a page of another site did. It may read, as no
    /// such page sees the answer.
    Browser,
    /// A browser that follows a link from another site's page, which does not see the answer. It may open the web UI.
    Link,
    /// Another site's page.
    Page,
    /// A page that may have given this agent a name of its own.
    ForeignName,
}

/// Returns what a request tells about a page behind it. `names` are those by which browsers may call this agent, besides
/// its addresses.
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

/// Returns whether a request changes something. Several endpoints take a GET for that, as Consul's did.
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
