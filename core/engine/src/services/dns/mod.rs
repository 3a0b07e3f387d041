//! The DNS interface, which answers queries for names in the cluster's domain from the catalog.
//!
//! This module does no I/O. [`look_up`] parses a question and usually returns a [`Query`]. The caller sends the query's
//! call to the agent like any client call, and [`Query::answer`] converts the reply into a DNS answer. DNS therefore
//! behaves the same on servers and client agents, respects ACL tokens, and runs in the simulator. The front end handles
//! the sockets and the wire format.
//!
//! | file | subject |
//! |---|---|
//! | `caching.rs` | using the agent's cache |
//! | `following.rs` | resolving the targets of CNAME, SRV and NS records |
//! | `name.rs` | parsing query names |
//! | `own_name.rs` | recognizing this agent's names |
//! | `records.rs` | building records for nodes and services |

mod caching;
mod following;
mod name;
mod own_name;
mod records;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use crate::api::catalog::{self, Filter};
use crate::api::health::SERVER_SERVICE;
use crate::api::{Call, Consistency, Error, ReadMeta, ReadOptions, Reply, Response, health, prepared};
use crate::rng::Rng;
use crate::time::Duration;
pub use caching::Caching;
pub use following::Following;
use name::Subject;
pub use name::{is_valid, name_from_labels};
pub use own_name::OwnName;
use records::Records;

/// The number of nodes or instances at which a reply counts as large. Processing a reply of this size takes about a
/// tenth of a millisecond.
const LARGE_REPLY_ROWS: usize = 256;

/// The options of the DNS interface (`dns_config` and related settings).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// The cluster's domain (`domain`), in lowercase and without a trailing dot.
    pub domain: String,
    /// An alternative domain that serves the same names (`alt_domain`).
    pub alt_domain: Option<String>,
    /// The agent's own datacenter.
    pub datacenter: String,
    /// Whether to exclude instances with a warning (`only_passing`).
    pub only_passing: bool,
    /// Whether any server may answer (`allow_stale`).
    pub allow_stale: bool,
    /// The maximum staleness of an answer from a follower (`max_stale`). If an answer exceeds this limit, the read is
    /// retried on the leader.
    pub max_stale: Duration,
    /// The TTL of node records (`node_ttl`).
    pub node_ttl: Duration,
    /// The TTLs of service records, by service name (`service_ttl`). A trailing `*` is a wildcard.
    pub service_ttl: BTreeMap<String, Duration>,
    /// Whether answers for remote datacenters use WAN addresses (`translate_wan_addrs`).
    pub translates_addresses: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            domain: "consul".to_owned(),
            alt_domain: None,
            datacenter: "dc1".to_owned(),
            only_passing: false,
            allow_stale: true,
            // Consul's default of ten years keeps DNS working no matter how long the cluster has no leader.
            max_stale: Duration::from_secs(87_600 * 3_600),
            node_ttl: Duration::ZERO,
            service_ttl: BTreeMap::new(),
            translates_addresses: false,
        }
    }
}

impl Options {
    /// Returns the TTL for a service. An exact match takes precedence, followed by the longest matching wildcard
    /// pattern.
    fn ttl_of(&self, service: &str) -> Duration {
        let matches = |pattern: &str| match pattern.strip_suffix('*') {
            Some(beginning) => service.starts_with(beginning),
            None => service == pattern,
        };
        let known = self.service_ttl.iter().filter(|(pattern, _)| matches(pattern));
        known
            .max_by_key(|(pattern, _)| (!pattern.ends_with('*'), pattern.len()))
            .map_or(Duration::ZERO, |(_, ttl)| *ttl)
    }
}

/// The record type that a question requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// IPv4 addresses.
    A,
    /// IPv6 addresses.
    Aaaa,
    /// Aliases.
    Cname,
    /// The hosts and ports of a service.
    Srv,
    /// Text records.
    Txt,
    /// A reverse lookup, which maps an IP address to its names.
    Ptr,
    /// The zone's start of authority.
    Soa,
    /// Name servers.
    Ns,
    /// All record types.
    Any,
    /// Any other type, for which there are no records.
    Other,
}

/// A DNS question.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Question {
    /// The queried name, with dots between its labels and no trailing dot.
    pub name: String,
    /// The requested record type.
    pub kind: Kind,
    /// The current time in seconds since 1970, which is used as the zone's serial number.
    pub time: u32,
    /// The address of the client. If a resolver queries on behalf of a client, this is that client's address.
    pub client: Option<IpAddr>,
}

/// The data of a DNS record.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Data {
    /// An IPv4 address.
    A(Ipv4Addr),
    /// An IPv6 address.
    Aaaa(Ipv6Addr),
    /// The canonical name that an alias points to.
    Cname(String),
    /// The host and port of a service instance.
    Srv {
        /// The instance's relative weight.
        weight: u16,
        /// The instance's port.
        port: u16,
        /// The instance's host name.
        target: String,
    },
    /// A text string.
    Txt(String),
    /// The name that an address maps to in a reverse lookup.
    Ptr(String),
    /// The host name of a name server.
    Ns(String),
    /// The zone's start of authority, with its serial number.
    Soa(u32),
}

/// A DNS resource record.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Record {
    /// The record's owner name, without a trailing dot.
    pub name: String,
    /// How long resolvers may cache the record, in seconds.
    pub ttl: u32,
    /// The record's type and data.
    pub data: Data,
}

impl Record {
    /// Returns the host name that an SRV, NS or CNAME record points to.
    #[must_use]
    pub fn target(&self) -> Option<&str> {
        match &self.data {
            Data::Srv { target: name, .. } | Data::Ns(name) | Data::Cname(name) => Some(name),
            Data::A(_) | Data::Aaaa(_) | Data::Txt(_) | Data::Ptr(_) | Data::Soa(_) => None,
        }
    }
}

/// The response code of an answer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Code {
    /// The name exists (`NOERROR`). An empty answer means that the name has no records of the requested type.
    #[default]
    Found,
    /// The name does not exist (`NXDOMAIN`).
    NoSuchName,
    /// The lookup in the cluster failed (`SERVFAIL`).
    Failed,
    /// The name is outside the cluster's domain (`REFUSED`).
    Refused,
}

/// The answer to a DNS question.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Answer {
    /// The response code.
    pub code: Code,
    /// The requested records.
    pub answers: Vec<Record>,
    /// The authority section, which contains the zone's SOA record if there are no answers.
    pub authority: Vec<Record>,
    /// The additional section, which contains the addresses of the hosts named in the answers.
    pub additionals: Vec<Record>,
}

/// The next step in answering a question.
#[derive(Clone, Debug, PartialEq)]
pub enum Lookup {
    /// The answer is complete.
    Answer(Answer),
    /// The caller must send this query to the agent.
    Ask(Box<Query>),
    /// The name is outside the cluster's domain. The caller forwards the question to a recursor, or uses this answer if
    /// there is no recursor.
    Elsewhere(Answer),
}

/// The category of a queried name, for metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// A node.
    Node,
    /// A service.
    Service,
    /// A prepared query.
    Query,
    /// A reverse lookup.
    Reverse,
    /// The domain itself, or a name that can be answered without the catalog.
    Domain,
    /// A name outside the cluster's domain.
    Elsewhere,
}

impl Class {
    /// All classes, in declaration order.
    pub const ALL: [Self; 6] = [Self::Node, Self::Service, Self::Query, Self::Reverse, Self::Domain, Self::Elsewhere];

    /// Returns the class's lowercase name.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::Service => "service",
            Self::Query => "query",
            Self::Reverse => "reverse",
            Self::Domain => "domain",
            Self::Elsewhere => "elsewhere",
        }
    }
}

impl Lookup {
    /// Returns the class of the queried name. The result is meaningful only if this `Lookup` came from [`look_up`].
    #[must_use]
    pub fn class(&self) -> Class {
        match self {
            Self::Answer(_) => Class::Domain,
            Self::Elsewhere(_) => Class::Elsewhere,
            Self::Ask(query) => match query.subject {
                Subject::Node(_) | Subject::AboveNodes(_) => Class::Node,
                Subject::Service { .. } | Subject::Udp(_) | Subject::AboveTags { .. } => Class::Service,
                Subject::Query(_) | Subject::AboveQueries(_) => Class::Query,
                Subject::Reverse(_) | Subject::ServicesAt(_) => Class::Reverse,
                Subject::Zone | Subject::Between | Subject::Address(_) | Subject::Nothing => Class::Domain,
            },
        }
    }
}

/// A question that requires a call to the agent.
#[derive(Clone, Debug, PartialEq)]
pub struct Query {
    question: Question,
    subject: Subject,
    /// The datacenter in the queried name, or `None` for the local datacenter.
    datacenter: Option<String>,
    consistency: Consistency,
    /// The maximum number of records that the client can use.
    limit: usize,
}

/// Parses a DNS question. Returns the answer if it is known immediately. Otherwise returns the query to send to the
/// agent.
#[must_use]
pub fn look_up(options: &Options, question: Question) -> Lookup {
    let Some((subject, datacenter)) = name::parse(options, &question) else {
        return Lookup::Elsewhere(Answer { code: name::code_outside(&question.name), ..Answer::default() });
    };
    let records = Records::new(options, &question);
    let datacenter = datacenter.filter(|name| !name.eq_ignore_ascii_case(&options.datacenter));
    match subject {
        Subject::Nothing => Lookup::Answer(records.no_such_name()),
        Subject::Between if datacenter.is_none() => Lookup::Answer(records.found(Vec::new())),
        Subject::Zone if question.kind == Kind::Soa => Lookup::Answer(records.zone()),
        Subject::Zone if !matches!(question.kind, Kind::Ns | Kind::Any) => Lookup::Answer(records.found(Vec::new())),
        Subject::Address(address) => Lookup::Answer(records.address(address)),
        subject => {
            let consistency = if options.allow_stale { Consistency::Stale } else { Consistency::Default };
            Lookup::Ask(Box::new(Query { question, subject, datacenter, consistency, limit: usize::MAX }))
        }
    }
}

impl Query {
    /// Limits the answer to `limit` records. For a large service, this avoids building records that would not be sent.
    #[must_use]
    pub fn up_to(self, limit: usize) -> Self {
        Self { limit, ..self }
    }

    /// Returns the call to send to the agent for this question. The call uses the agent's default token.
    #[must_use]
    pub fn call(&self, options: &Options) -> Call {
        self.call_with_token(options, None)
    }

    /// Returns the call to send to the agent for this question. The call uses `token` (`acl.tokens.dns`) if given, and
    /// the agent's default token otherwise.
    #[must_use]
    pub fn call_with_token(&self, options: &Options, token: Option<&str>) -> Call {
        let read = ReadOptions { consistency: self.consistency, ..ReadOptions::default() };
        let filter = Filter::default();
        let request = match &self.subject {
            Subject::Node(name) => catalog::Request::Node { name: name.clone(), read }.into(),
            Subject::Service { name, tag } => {
                let (name, tag, passing) = (name.clone(), tag.clone(), options.only_passing);
                health::Request::Service { name, tag, passing, filter, read }.into()
            }
            Subject::Udp(name) => {
                let (name, tag, passing) = (name.clone(), Some(name::UDP.to_owned()), options.only_passing);
                health::Request::Service { name, tag, passing, filter, read }.into()
            }
            Subject::Query(name) => {
                let (name, agent) = (name.clone(), String::new());
                let client = self.question.client;
                prepared::Request::Execute { name, limit: 0, near: None, agent, client, read }.into()
            }
            Subject::AboveQueries(_) => prepared::Request::List { read }.into(),
            Subject::Reverse(_) | Subject::AboveNodes(_) => catalog::Request::Nodes { filter, read }.into(),
            Subject::AboveTags { service, .. } => {
                catalog::Request::Service { name: service.clone(), tag: None, filter, read }.into()
            }
            Subject::ServicesAt(address) => catalog::Request::At { address: *address, read }.into(),
            Subject::Between => catalog::Request::Datacenters.into(),
            Subject::Zone | Subject::Nothing | Subject::Address(_) => {
                catalog::Request::Service { name: SERVER_SERVICE.to_owned(), tag: None, filter, read }.into()
            }
        };
        // Every agent knows the list of datacenters, so this call is not forwarded.
        let datacenter = self.datacenter.clone().filter(|_| self.subject != Subject::Between);
        // An empty token selects the agent's default token.
        Call { datacenter, token: Some(token.unwrap_or_default().to_owned()), request }
    }

    /// Converts the agent's reply into an answer. Returns another query if the reply is too stale or a further lookup
    /// is needed.
    #[must_use]
    pub fn answer(self, options: &Options, mut reply: Reply, rng: &mut Rng) -> Lookup {
        if let Ok(Response::Cached(cached)) = reply {
            reply = Ok(Arc::unwrap_or_clone(cached.response));
        }
        let mut records = Records::new(options, &self.question).of(self.datacenter.as_deref());
        if let Ok(response) = &mut reply
            && options.translates_addresses
            && response.is_from_other_datacenter(self.datacenter.as_deref(), &options.datacenter)
        {
            response.use_wan_addresses();
            records = records.with_wan_addresses();
        }
        let is_old = |meta: &ReadMeta| self.consistency == Consistency::Stale && meta.last_contact > options.max_stale;
        let answer = match (&self.subject, reply) {
            (_, Ok(ref response)) if meta_of(response).is_some_and(is_old) => {
                return Lookup::Ask(Box::new(Self { consistency: Consistency::Default, ..self }));
            }
            (_, Ok(Response::NodeServices(read))) => match read.value {
                Some(found) => records.node(&found.node),
                None => {
                    let answer = records.no_such_name();
                    return self.or_check_descendants(answer);
                }
            },
            (Subject::Udp(name), Ok(Response::HealthOf(read))) if read.value.is_empty() => {
                let subject = Subject::Service { name: name.clone(), tag: None };
                return Lookup::Ask(Box::new(Self { subject, ..self }));
            }
            (_, Ok(Response::HealthOf(read))) => {
                let answer = records.service(read.value, options.ttl_of(self.service()), rng, self.limit);
                return self.or_check_descendants(answer);
            }
            (_, Ok(Response::Executed(read))) => {
                let found = read.value;
                // A TTL of zero is a valid setting. Only an empty TTL falls back to the agent's setting.
                let own = crate::duration::parse_positive(&found.dns_ttl).map(Option::unwrap_or_default);
                let ttl = own.unwrap_or_else(|| options.ttl_of(&found.service));
                // Use the datacenter from the result, because the query may have failed over.
                records.of(Some(found.datacenter.as_str())).executed(found.instances, ttl, self.limit)
            }
            (Subject::AboveNodes(name), Ok(Response::Nodes(read))) => {
                records.nodata_or_nxdomain(read.value.iter().any(|node| name::is_below(&node.name, name)))
            }
            (Subject::AboveQueries(name), Ok(Response::Queries(read))) => {
                // A template matches names by prefix, so it can match a name with any suffix.
                let is_below =
                    |query: &prepared::Query| !query.template.kind.is_empty() || name::is_below(&query.name, name);
                records.nodata_or_nxdomain(read.value.iter().any(|query| is_below(query)))
            }
            (Subject::AboveTags { tag, .. }, Ok(Response::Instances(read))) => {
                let mut tags = read.value.iter().flat_map(|instance| instance.service.tags.iter().flatten());
                records.nodata_or_nxdomain(tags.any(|other| name::is_below(other, tag)))
            }
            (Subject::Reverse(address), Ok(Response::Nodes(read))) => match records.nodes_at(*address, &read.value) {
                Some(answer) => answer,
                None => return Lookup::Ask(Box::new(Self { subject: Subject::ServicesAt(*address), ..self })),
            },
            (Subject::ServicesAt(_), Ok(Response::Instances(read))) => match records.services_at(&read.value) {
                Some(answer) => answer,
                None => return Lookup::Elsewhere(Answer { code: Code::NoSuchName, ..Answer::default() }),
            },
            (_, Ok(Response::Instances(read))) => records.servers(&read.value),
            (_, Ok(Response::Datacenters(known))) => {
                records.nodata_or_nxdomain(known.iter().any(|name| Some(name) == self.datacenter.as_ref()))
            }
            (Subject::Query(name), Err(Error::NoSuchQuery)) if !self.subject.is_above_others() => {
                let subject = Subject::AboveQueries(name.clone());
                return Lookup::Ask(Box::new(Self { subject, ..self }));
            }
            (_, Err(error)) if means_no_such_name(&error) => records.nodata_or_nxdomain(self.subject.is_above_others()),
            _ => Answer { code: Code::Failed, ..Answer::default() },
        };
        Lookup::Answer(answer)
    }

    /// Prevents an `NXDOMAIN` answer for a name that has subdomains (RFC 8020). The result depends on the name that was
    /// not found:
    ///
    /// - For a node or a service tag, returns a follow-up query that searches for subdomains.
    /// - For a name that always has subdomains, returns `answer` with the code `NOERROR`.
    ///
    /// In all other cases, returns `answer` unchanged.
    fn or_check_descendants(self, mut answer: Answer) -> Lookup {
        let subject = match &self.subject {
            _ if answer.code != Code::NoSuchName => return Lookup::Answer(answer),
            Subject::Node(name) => Subject::AboveNodes(name.clone()),
            Subject::Service { name, tag: Some(tag) } => Subject::AboveTags { service: name.clone(), tag: tag.clone() },
            subject => {
                answer.code = if subject.is_above_others() { Code::Found } else { answer.code };
                return Lookup::Answer(answer);
            }
        };
        Lookup::Ask(Box::new(Self { subject, ..self }))
    }

    fn service(&self) -> &str {
        match &self.subject {
            Subject::Service { name, .. } | Subject::Udp(name) => name,
            _ => "",
        }
    }
}

/// Returns whether a reply has so many rows that converting it to DNS records would delay other queries.
#[must_use]
pub fn is_large(reply: &Reply) -> bool {
    let response = if let Ok(Response::Cached(cached)) = reply { Ok(&*cached.response) } else { reply.as_ref() };
    let rows = match response {
        Ok(Response::HealthOf(read)) => read.value.len(),
        Ok(Response::Executed(read)) => read.value.instances.len(),
        Ok(Response::Nodes(read)) => read.value.len(),
        Ok(Response::Instances(read)) => read.value.len(),
        _ => 0,
    };
    rows >= LARGE_REPLY_ROWS
}

/// Returns whether a failed lookup means that the name does not exist. A token that is refused or cannot be
/// resolved says nothing about the name, and resolvers would cache `NXDOMAIN`.
const fn means_no_such_name(error: &Error) -> bool {
    matches!(error, Error::NoSuchQuery | Error::NoPathToDatacenter)
}

fn meta_of(response: &Response) -> Option<&ReadMeta> {
    Some(match response {
        Response::NodeServices(read) => &read.meta,
        Response::HealthOf(read) => &read.meta,
        Response::Executed(read) => &read.meta,
        Response::Nodes(read) => &read.meta,
        Response::Queries(read) => &read.meta,
        Response::Instances(read) => &read.meta,
        _ => return None,
    })
}
