//! Names, and what they ask for (`<name>.<kind>[.<datacenter>].<domain>`).

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::{Code, Options, Question};

/// Most bytes between two dots.
const MAX_LABEL_BYTES: usize = 63;

/// Most bytes of a name without a dot at its end.
const MAX_NAME_BYTES: usize = 253;

/// Last labels of names that have a kind.
const KINDS: [&str; 4] = ["service", "node", "query", "addr"];

/// Label behind a datacenter in the longer form of names: `web.service.dc1.dc.consul`.
const DATACENTER: &str = "dc";

/// Protocol that is a tag, too.
pub(super) const UDP: &str = "udp";

/// Domains of the names of addresses.
const REVERSE_V4: &str = "in-addr.arpa";
const REVERSE_V6: &str = "ip6.arpa";

/// What a name asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Subject {
    /// The domain itself.
    Zone,
    /// Nothing, but there are names below it (RFC 8020): `service.consul`, or a datacenter.
    Between,
    /// A node.
    Node(String),
    /// The healthy instances of a service.
    Service { name: String, tag: Option<String> },
    /// The healthy instances of a service that have the tag `udp`, or all of them if none has it.
    Udp(String),
    /// The result of a prepared query.
    Query(String),
    /// An address that is written in the name: that of a service in an SRV record.
    Address(IpAddr),
    /// The names of an address.
    Reverse(IpAddr),
    /// The services with an address that no node has.
    ServicesAt(IpAddr),
    /// A name that no node has. That of another one may end with it: `example.com` with `n1.example.com`.
    AboveNodes(String),
    /// A name that no prepared query has. That of another one may end with it.
    AboveQueries(String),
    /// A tag that no instance of the service has. Another one may end with it: `2` with `v1.2`.
    AboveTags { service: String, tag: String },
    /// Nothing that there could be.
    Nothing,
}

impl Subject {
    /// Returns whether there are names below this one, even if it asks for nothing that there is: `_tcp.service.consul` stands above
    /// `_web._tcp.service.consul`.
    pub(super) fn is_above_others(&self) -> bool {
        match self {
            Self::Service { name, tag: None } | Self::Query(name) => name.starts_with('_') && !name.contains('.'),
            _ => false,
        }
    }
}

/// Returns the domain of the cluster that a name is in. If one of the two is below the other, that is the lower one.
pub(super) fn domain_of<'a>(options: &'a Options, name: &str) -> Option<&'a str> {
    let domains = std::iter::once(&options.domain).chain(&options.alt_domain);
    domains.filter(|domain| before(name, domain).is_some()).max_by_key(|domain| domain.len()).map(String::as_str)
}

/// Returns whether a name is further down than another one.
pub(super) fn is_below(name: &str, other: &str) -> bool {
    before(name, other).is_some_and(|rest| !rest.is_empty())
}

/// Returns what a name has before a domain; `None` if it is not in there.
fn before<'a>(name: &'a str, domain: &str) -> Option<&'a str> {
    let (rest, end) = name.split_at_checked(name.len().checked_sub(domain.len())?)?;
    match rest {
        _ if !end.eq_ignore_ascii_case(domain) => None,
        "" => Some(""),
        rest => rest.strip_suffix('.'),
    }
}

/// Parses a name. Returns what it asks for, and the datacenter in it; `None` if it is neither in a domain of the cluster nor the name of a
/// whole address.
pub(super) fn parse(options: &Options, question: &Question) -> Option<(Subject, Option<String>)> {
    let name = question.name.to_ascii_lowercase();
    if let Some(address) = reverse(&name) {
        return Some((Subject::Reverse(address), None));
    }
    let rest = before(&name, domain_of(options, &name)?)?;
    if rest.is_empty() {
        return Some((Subject::Zone, None));
    }
    let labels: Vec<&str> = rest.split('.').collect();
    // What is no kind is a datacenter.
    let short = labels.split_last().map(|(datacenter, labels)| (labels, Some(*datacenter)));
    let long = match &labels[..] {
        [labels @ .., datacenter, DATACENTER] => Some((labels, Some(*datacenter))),
        _ => None,
    };
    let mut forms = std::iter::once((&labels[..], None)).chain(short).chain(long);
    let found = forms.find_map(|(labels, datacenter)| Some((subject(labels)?, datacenter.map(str::to_owned))));
    Some(found.unwrap_or((Subject::Nothing, None)))
}

/// Returns what labels ask for; `None` if the last one is no kind.
fn subject(labels: &[&str]) -> Option<Subject> {
    let Some((last, labels)) = labels.split_last() else { return Some(Subject::Between) };
    // Names may have dots, tags too.
    let joined = || labels.join(".");
    Some(match (*last, labels) {
        (last, []) if KINDS.contains(&last) || last == DATACENTER || last.starts_with('_') => Subject::Between,
        ("service", labels) => service(labels).unwrap_or(Subject::Nothing),
        ("node", _) => Subject::Node(joined()),
        ("query", [name, protocol]) if name.starts_with('_') && protocol.starts_with('_') => {
            Subject::Query(name[1..].to_owned())
        }
        ("query", _) => Subject::Query(joined()),
        ("addr", [digits]) => address(digits).map_or(Subject::Nothing, Subject::Address),
        ("addr", _) => Subject::Nothing,
        // RFC 2782 needs no kind: `_web._tcp.consul`.
        (protocol, [name]) if name.starts_with('_') && protocol.starts_with('_') => service(&[*name, protocol])?,
        _ => return None,
    })
}

fn service(labels: &[&str]) -> Option<Subject> {
    // RFC 2782: `_web._tcp`, or a tag in place of the protocol.
    if let [name, tag] = labels
        && let (Some(name), Some(tag)) = (name.strip_prefix('_'), tag.strip_prefix('_'))
    {
        let name = name.to_owned();
        return Some(match tag {
            "tcp" => Subject::Service { name, tag: None },
            UDP => Subject::Udp(name),
            tag => Subject::Service { name, tag: Some(tag.to_owned()) },
        });
    }
    let (name, tag) = labels.split_last()?;
    let tag = (!tag.is_empty()).then(|| tag.join("."));
    (!name.is_empty()).then(|| Subject::Service { name: (*name).to_owned(), tag })
}

/// Reads an address in a label: all its digits in hexadecimal, or as usual with dashes in place of dots and colons.
fn address(text: &str) -> Option<IpAddr> {
    let is_hex = text.bytes().all(|byte| byte.is_ascii_hexdigit());
    match text.len() {
        8 if is_hex => u32::from_str_radix(text, 16).ok().map(|bits| Ipv4Addr::from_bits(bits).into()),
        32 if is_hex => u128::from_str_radix(text, 16).ok().map(|bits| Ipv6Addr::from_bits(bits).into()),
        _ => text.replace('-', ".").parse().or_else(|_| text.replace('-', ":").parse()).ok(),
    }
}

/// Writes an address as a label.
pub(super) fn label_of(address: IpAddr) -> String {
    match address {
        IpAddr::V4(address) => format!("{:08x}", address.to_bits()),
        IpAddr::V6(address) => format!("{:032x}", address.to_bits()),
    }
}

/// Returns whether DNS can have a name. That of a node may have blanks.
#[must_use]
pub fn is_valid(name: &str) -> bool {
    let is_inner = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    let is_label = |label: &str| match label.as_bytes() {
        [first, rest @ ..] => {
            rest.len() < MAX_LABEL_BYTES
                && (is_inner(*first) && *first != b'-' || *first == b'*')
                && rest.iter().copied().all(is_inner)
        }
        [] => false,
    };
    name.len() <= MAX_NAME_BYTES && name.split('.').all(is_label)
}

/// Reads the address in a reverse name; `None` if the name is none, or that of no whole address.
fn reverse(name: &str) -> Option<IpAddr> {
    if let Some(labels) = before(name, REVERSE_V4) {
        let bytes: Vec<&str> = labels.rsplit('.').collect();
        return bytes.join(".").parse::<Ipv4Addr>().ok().map(IpAddr::V4);
    }
    let labels = before(name, REVERSE_V6)?;
    let digits: String = labels.rsplit('.').filter(|digit| digit.len() == 1).collect();
    let is_whole = digits.len() == 32 && labels.len() == 63;
    u128::from_str_radix(&digits, 16).ok().filter(|_| is_whole).map(|bits| Ipv6Addr::from_bits(bits).into())
}

/// Says what becomes of a name that is not the cluster's if no other server can be asked. Those above the names of addresses exist, so that
/// resolvers which go from label to label arrive there (RFC 9156).
pub(super) fn code_outside(name: &str) -> Code {
    let is_part = |labels: &str, is_label: fn(&str) -> bool| labels.is_empty() || labels.split('.').all(is_label);
    let is_above = if let Some(labels) = before(name, REVERSE_V4) {
        is_part(labels, |label| label.parse::<u8>().is_ok())
    } else if let Some(labels) = before(name, REVERSE_V6) {
        is_part(labels, |label| label.len() == 1 && label.as_bytes()[0].is_ascii_hexdigit())
    } else {
        return Code::Refused;
    };
    if is_above { Code::Found } else { Code::NoSuchName }
}
