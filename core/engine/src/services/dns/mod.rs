//! DNS: names below the cluster's domain, answered from the catalog.
//!
//! Everything here is pure. [`look_up`] says what a question is about. Mostly that is a [`Query`]: its call goes to the agent like
//! any client's, and [`Query::answer`] makes an answer of the reply. So DNS works alike on servers and client agents, sees what
//! a token may see, and is simulated. The front end knows sockets and the format of messages.
//!
//! | file | subject |
//! |---|---|
//! | `following.rs` | other names in answers, and what is behind them |
//! | `name.rs` | names: what they ask for |
//! | `records.rs` | records of nodes and services |

mod following;
mod name;
mod records;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::api::catalog::{self, Filter};
use crate::api::health::SERVER_SERVICE;
use crate::api::{Call, Consistency, Error, ReadMeta, ReadOptions, Reply, Response, health, prepared};
use crate::rng::Rng;
use crate::time::Duration;
pub use following::Following;
use name::Subject;
pub use name::is_valid;
use records::Records;

/// Number of nodes or instances from which on an answer is large. To go through them takes a tenth of a millisecond.
const MANY: usize = 256;

/// Options of the DNS interface (`dns_config` and others).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// Domain of the cluster (`domain`), in lower case and without a dot at its end.
    pub domain: String,
    /// Another domain with the same names (`alt_domain`).
    pub alt_domain: Option<String>,
    /// The agent's own datacenter.
    pub datacenter: String,
    /// Whether instances with a warning are left out (`only_passing`).
    pub only_passing: bool,
    /// Whether any server may answer (`allow_stale`).
    pub allow_stale: bool,
    /// Greatest age of such an answer (`max_stale`). The leader is asked for a younger one.
    pub max_stale: Duration,
    /// TTL of nodes (`node_ttl`).
    pub node_ttl: Duration,
    /// TTLs of services by name (`service_ttl`). A star at the end stands for anything.
    pub service_ttl: BTreeMap<String, Duration>,
    /// Whether nodes of other datacenters have the addresses that are known there (`translate_wan_addrs`).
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
            // Consul's: ten years. So names are answered as long as a cluster is without a leader.
            max_stale: Duration::from_secs(87_600 * 3_600),
            node_ttl: Duration::ZERO,
            service_ttl: BTreeMap::new(),
            translates_addresses: false,
        }
    }
}

impl Options {
    /// Returns the TTL of a service: that of its name, or of the longest beginning with a star behind it.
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

/// Type of the records that a question is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// IPv4 addresses.
    A,
    /// IPv6 addresses.
    Aaaa,
    /// Other names.
    Cname,
    /// Hosts and ports of a service.
    Srv,
    /// Texts.
    Txt,
    /// Names of addresses.
    Ptr,
    /// The beginning of a zone.
    Soa,
    /// Name servers.
    Ns,
    /// All of them.
    Any,
    /// A type of which there are no records.
    Other,
}

/// A question.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Question {
    /// Name with dots between its labels, and none at its end.
    pub name: String,
    /// Type of the records.
    pub kind: Kind,
    /// Seconds since 1970, the zone's serial number.
    pub time: u32,
    /// Address of the client, or of the one for which a resolver asks.
    pub client: Option<IpAddr>,
}

/// Data of a record.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Data {
    /// An IPv4 address.
    A(Ipv4Addr),
    /// An IPv6 address.
    Aaaa(Ipv6Addr),
    /// Another name.
    Cname(String),
    /// Host and port of a service.
    Srv {
        /// Weight among the hosts.
        weight: u16,
        /// Port.
        port: u16,
        /// Name of the host.
        target: String,
    },
    /// A text.
    Txt(String),
    /// The name of an address.
    Ptr(String),
    /// A name server.
    Ns(String),
    /// The beginning of the zone, with its serial number.
    Soa(u32),
}

/// A record.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Record {
    /// Name of the owner, without a dot at its end.
    pub name: String,
    /// Seconds for which others may remember it.
    pub ttl: u32,
    /// Data.
    pub data: Data,
}

impl Record {
    /// Returns the host that the record leads to, if its data is one.
    #[must_use]
    pub fn target(&self) -> Option<&str> {
        match &self.data {
            Data::Srv { target: name, .. } | Data::Ns(name) | Data::Cname(name) => Some(name),
            Data::A(_) | Data::Aaaa(_) | Data::Txt(_) | Data::Ptr(_) | Data::Soa(_) => None,
        }
    }
}

/// Whether a question could be answered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Code {
    /// The name exists. Without answers it has no record of that type.
    #[default]
    Found,
    /// There is no such name.
    NoSuchName,
    /// The cluster cannot say.
    Failed,
    /// The name is not the cluster's.
    Refused,
}

/// An answer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Answer {
    /// Whether the name exists.
    pub code: Code,
    /// The records that were asked for.
    pub answers: Vec<Record>,
    /// The beginning of the zone, if there are none.
    pub authority: Vec<Record>,
    /// Addresses of the names in the answers.
    pub additionals: Vec<Record>,
}

/// What becomes of a question.
#[derive(Clone, Debug, PartialEq)]
pub enum Lookup {
    /// It is answered.
    Answer(Answer),
    /// The agent has to be asked.
    Ask(Box<Query>),
    /// The name is not the cluster's. This is the answer if no other server can be asked.
    Elsewhere(Answer),
}

/// What names are about, for those who count questions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// A node.
    Node,
    /// A service.
    Service,
    /// A prepared query.
    Query,
    /// The names of an address.
    Reverse,
    /// The domain itself, or a name that says all by itself.
    Domain,
    /// Another domain.
    Elsewhere,
}

impl Class {
    /// All of them, in their order.
    pub const ALL: [Self; 6] = [Self::Node, Self::Service, Self::Query, Self::Reverse, Self::Domain, Self::Elsewhere];

    /// Returns the name.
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
    /// Returns what the name is about, if this is what [`look_up`] has returned.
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

/// A question that the agent has to be asked.
#[derive(Clone, Debug, PartialEq)]
pub struct Query {
    question: Question,
    subject: Subject,
    /// Datacenter in the name, if it is another one.
    datacenter: Option<String>,
    consistency: Consistency,
    /// Number of records after which the client has no use for more.
    most: usize,
}

/// Says what a question is about.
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
            Lookup::Ask(Box::new(Query { question, subject, datacenter, consistency, most: usize::MAX }))
        }
    }
}

impl Query {
    /// Returns the question for a client that has no use for more than so many records. Of a large service, no others are made then.
    #[must_use]
    pub fn up_to(self, most: usize) -> Self {
        Self { most, ..self }
    }

    /// Returns the call that answers the question with the agent's default token.
    #[must_use]
    pub fn call(&self, options: &Options) -> Call {
        self.call_with_token(options, None)
    }

    /// Returns the call that answers the question with `token` (`acl.tokens.dns`), or with the agent's default token if there is none.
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
        // Each agent knows the datacenters, so none of them is asked whether it is there.
        let datacenter = self.datacenter.clone().filter(|_| self.subject != Subject::Between);
        // An empty token stands for the agent's default one.
        Call { datacenter, token: Some(token.unwrap_or_default().to_owned()), request }
    }

    /// Makes an answer of the agent's reply. If that is too old, the leader has to be asked.
    #[must_use]
    pub fn answer(self, options: &Options, mut reply: Reply, rng: &mut Rng) -> Lookup {
        let mut records = Records::new(options, &self.question).of(self.datacenter.as_deref());
        if let Ok(response) = &mut reply
            && options.translates_addresses
            && response.is_of_another(self.datacenter.as_deref(), &options.datacenter)
        {
            response.use_outer_addresses();
            records = records.outer();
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
                    return self.or_above(answer);
                }
            },
            (Subject::Udp(name), Ok(Response::HealthOf(read))) if read.value.is_empty() => {
                let subject = Subject::Service { name: name.clone(), tag: None };
                return Lookup::Ask(Box::new(Self { subject, ..self }));
            }
            (_, Ok(Response::HealthOf(read))) => {
                let answer = records.service(read.value, options.ttl_of(self.service()), rng, self.most);
                return self.or_above(answer);
            }
            (_, Ok(Response::Executed(read))) => {
                let found = read.value;
                // A TTL of zero is a setting, too. Only an empty one leaves the choice to the agent.
                let own = crate::duration::parse_positive(&found.dns_ttl).map(Option::unwrap_or_default);
                let ttl = own.unwrap_or_else(|| options.ttl_of(&found.service));
                // A query of another datacenter may have failed over to this one.
                records.of(Some(found.datacenter.as_str())).executed(found.instances, ttl, self.most)
            }
            (Subject::AboveNodes(name), Ok(Response::Nodes(read))) => {
                records.between(read.value.iter().any(|node| name::is_below(&node.name, name)))
            }
            (Subject::AboveQueries(name), Ok(Response::Queries(read))) => {
                // A template is for names that begin as it does, however they end.
                let is_below =
                    |query: &prepared::Query| !query.template.kind.is_empty() || name::is_below(&query.name, name);
                records.between(read.value.iter().any(|query| is_below(query)))
            }
            (Subject::AboveTags { tag, .. }, Ok(Response::Instances(read))) => {
                let mut tags = read.value.iter().flat_map(|instance| instance.service.tags.iter().flatten());
                records.between(tags.any(|other| name::is_below(other, tag)))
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
                records.between(known.iter().any(|name| Some(name) == self.datacenter.as_ref()))
            }
            (Subject::Query(name), Err(Error::NoSuchQuery)) if !self.subject.is_above_others() => {
                let subject = Subject::AboveQueries(name.clone());
                return Lookup::Ask(Box::new(Self { subject, ..self }));
            }
            // What may not be seen is not there.
            (
                _,
                Err(
                    Error::NoSuchQuery
                    | Error::NoPathToDatacenter
                    | Error::PermissionDenied
                    | Error::Lacks { .. }
                    | Error::UnknownToken,
                ),
            ) => records.between(self.subject.is_above_others()),
            _ => Answer { code: Code::Failed, ..Answer::default() },
        };
        Lookup::Answer(answer)
    }

    /// Returns an answer, unless there is no such name and others may be below it: then the agent has to be asked for these.
    fn or_above(self, mut answer: Answer) -> Lookup {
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

/// Returns whether an answer is made of so much that others should not wait for it.
#[must_use]
pub fn is_large(reply: &Reply) -> bool {
    let rows = match reply {
        Ok(Response::HealthOf(read)) => read.value.len(),
        Ok(Response::Executed(read)) => read.value.instances.len(),
        Ok(Response::Nodes(read)) => read.value.len(),
        Ok(Response::Instances(read)) => read.value.len(),
        _ => 0,
    };
    rows >= MANY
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
