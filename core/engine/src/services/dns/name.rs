//! Parses query names of the form `<name>.<kind>[.<datacenter>].<domain>`.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::{Code, Options, Question};

/// The maximum length of a label, in bytes.
const MAX_LABEL_BYTES: usize = 63;

/// The maximum length of a name in bytes, excluding the trailing dot.
const MAX_NAME_BYTES: usize = 253;

/// The labels that select the kind of lookup.
const KINDS: [&str; 4] = ["service", "node", "query", "addr"];

/// The label that follows the datacenter in the long form of a name, as in `web.service.dc1.dc.consul`.
const DATACENTER: &str = "dc";

/// The protocol label for UDP in SRV queries. This label is also treated as a service tag.
pub(super) const UDP: &str = "udp";

/// The domain for reverse lookups of IPv4 addresses.
const REVERSE_V4: &str = "in-addr.arpa";
const REVERSE_V6: &str = "ip6.arpa";

/// The object that a query name refers to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Subject {
    /// The domain itself.
    Zone,
    /// An empty non-terminal (RFC 8020): a name that has subdomains but no records. Examples are `service.consul` and
    /// the name of a datacenter.
    Between,
    /// A node.
    Node(String),
    /// The healthy instances of a service.
    Service { name: String, tag: Option<String> },
    /// The healthy instances of a service that are tagged `udp`. If no instance has that tag, all healthy instances are
    /// used.
    Udp(String),
    /// The result of a prepared query.
    Query(String),
    /// An IP address that is encoded in the name itself. The targets of SRV records can have such names.
    Address(IpAddr),
    /// A reverse lookup that finds the nodes with this address.
    Reverse(IpAddr),
    /// A reverse lookup that finds the services with this address. It is used if no node has the address.
    ServicesAt(IpAddr),
    /// A name that matches no node but may be a suffix of a node's name. For example, `example.com` is a suffix of
    /// `n1.example.com`.
    AboveNodes(String),
    /// A DNS name that matches no prepared query, but may be a parent domain of one. For example, `b` is a parent of
    /// the query name `a.b`.
    AboveQueries(String),
    /// A name whose tag matches no instance of the service. The name may still be the parent domain of a tag with dots,
    /// as `2` is for the tag `v1.2`.
    AboveTags { service: String, tag: String },
    /// A name that cannot refer to anything.
    Nothing,
}

impl Subject {
    /// Returns whether this name always has subdomains, whatever the catalog contains. For example,
    /// `_tcp.service.consul` has the subdomain `_web._tcp.service.consul`.
    pub(super) fn is_above_others(&self) -> bool {
        match self {
            Self::Service { name, tag: None } | Self::Query(name) => name.starts_with('_') && !name.contains('.'),
            _ => false,
        }
    }
}

/// Returns the [name](Question::name) that the labels of a query spell. A label may contain any character, as a tag or a
/// service's name does. A dot within a label becomes U+FFFD, like a byte that is not UTF-8, so it separates nothing.
pub fn name_from_labels<'a>(labels: impl Iterator<Item = &'a [u8]>) -> String {
    let labels: Vec<String> = labels.map(|label| String::from_utf8_lossy(label).replace('.', "\u{fffd}")).collect();
    labels.join(".")
}

/// Returns the cluster domain that contains `name`. If both the domain and the alternative domain match, returns the
/// longer one.
pub(super) fn domain_of<'a>(options: &'a Options, name: &str) -> Option<&'a str> {
    let domains = std::iter::once(&options.domain).chain(&options.alt_domain);
    domains.filter(|domain| strip_domain(name, domain).is_some()).max_by_key(|domain| domain.len()).map(String::as_str)
}

/// Returns whether `name` is a strict subdomain of `other`.
pub(super) fn is_below(name: &str, other: &str) -> bool {
    strip_domain(name, other).is_some_and(|rest| !rest.is_empty())
}

/// Returns the labels of `name` that precede `domain`, or `None` if `name` is not in that domain.
fn strip_domain<'a>(name: &'a str, domain: &str) -> Option<&'a str> {
    let (rest, end) = name.split_at_checked(name.len().checked_sub(domain.len())?)?;
    match rest {
        _ if !end.eq_ignore_ascii_case(domain) => None,
        "" => Some(""),
        rest => rest.strip_suffix('.'),
    }
}

/// Parses a query name into its subject and its optional datacenter. The name must be in a cluster domain, or be the
/// reverse name of a complete address. Returns `None` for any other name.
pub(super) fn parse(options: &Options, question: &Question) -> Option<(Subject, Option<String>)> {
    let name = question.name.to_ascii_lowercase();
    if let Some(address) = reverse(&name) {
        return Some((Subject::Reverse(address.to_canonical()), None));
    }
    let rest = strip_domain(&name, domain_of(options, &name)?)?;
    if rest.is_empty() {
        return Some((Subject::Zone, None));
    }
    let labels: Vec<&str> = rest.split('.').collect();
    // If the last label does not select a kind of lookup, it names a datacenter.
    let short = labels.split_last().map(|(datacenter, labels)| (labels, Some(*datacenter)));
    let long = match &labels[..] {
        [labels @ .., datacenter, DATACENTER] => Some((labels, Some(*datacenter))),
        _ => None,
    };
    let mut forms = std::iter::once((&labels[..], None)).chain(short).chain(long);
    let found = forms.find_map(|(labels, datacenter)| Some((subject(labels)?, datacenter.map(str::to_owned))));
    Some(found.unwrap_or((Subject::Nothing, None)))
}

/// Parses the labels of a DNS name into the object to look up. Returns `None` if the last label is not a known lookup
/// type, such as `service` or `node`.
fn subject(labels: &[&str]) -> Option<Subject> {
    let Some((last, labels)) = labels.split_last() else { return Some(Subject::Between) };
    // Names and tags may contain dots.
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
        // The RFC 2782 form needs no `service` label, as in `_web._tcp.consul`.
        (protocol, [name]) if name.starts_with('_') && protocol.starts_with('_') => service(&[*name, protocol])?,
        _ => return None,
    })
}

fn service(labels: &[&str]) -> Option<Subject> {
    // The RFC 2782 form is `_web._tcp`. A tag may replace the protocol.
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

/// Parses an address from a label. The address is either in hexadecimal, or in its usual notation with dashes instead
/// of dots and colons.
fn address(text: &str) -> Option<IpAddr> {
    let is_hex = text.bytes().all(|byte| byte.is_ascii_hexdigit());
    match text.len() {
        8 if is_hex => u32::from_str_radix(text, 16).ok().map(|bits| Ipv4Addr::from_bits(bits).into()),
        32 if is_hex => u128::from_str_radix(text, 16).ok().map(|bits| Ipv6Addr::from_bits(bits).into()),
        _ => text.replace('-', ".").parse().or_else(|_| text.replace('-', ":").parse()).ok(),
    }
}

/// Formats an address as a hexadecimal label.
pub(super) fn label_of(address: IpAddr) -> String {
    match address {
        IpAddr::V4(address) => format!("{:08x}", address.to_bits()),
        IpAddr::V6(address) => format!("{:032x}", address.to_bits()),
    }
}

/// Returns whether `name` is a valid DNS name. Node names are not always valid, because they may contain spaces.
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

/// Parses the address from a reverse lookup name. Returns `None` if `name` is not the reverse name of a complete
/// address.
fn reverse(name: &str) -> Option<IpAddr> {
    if let Some(labels) = strip_domain(name, REVERSE_V4) {
        let bytes: Vec<&str> = labels.rsplit('.').collect();
        return bytes.join(".").parse::<Ipv4Addr>().ok().map(IpAddr::V4);
    }
    let labels = strip_domain(name, REVERSE_V6)?;
    let digits: String = labels.rsplit('.').filter(|digit| digit.len() == 1).collect();
    let is_whole = digits.len() == 32 && labels.len() == 63;
    u128::from_str_radix(&digits, 16).ok().filter(|_| is_whole).map(|bits| Ipv6Addr::from_bits(bits).into())
}

/// Returns the response code for a name outside the cluster's domain. It applies when no recursor is configured.
///
/// A partial reverse-lookup name, such as `10.in-addr.arpa`, gets a success code. Some resolvers query one label at a
/// time (RFC 9156), and an NXDOMAIN response would stop them before they reach the full name.
pub(super) fn code_outside(name: &str) -> Code {
    let is_part = |labels: &str, is_label: fn(&str) -> bool| labels.is_empty() || labels.split('.').all(is_label);
    let is_above = if let Some(labels) = strip_domain(name, REVERSE_V4) {
        is_part(labels, |label| label.parse::<u8>().is_ok())
    } else if let Some(labels) = strip_domain(name, REVERSE_V6) {
        is_part(labels, |label| label.len() == 1 && label.as_bytes()[0].is_ascii_hexdigit())
    } else {
        return Code::Refused;
    };
    if is_above { Code::Found } else { Code::NoSuchName }
}
