//! A model of DNS answers, based on `docs/guide/dns.md`. The caller tells the model what each name refers to, so the
//! model does not parse names.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use lictor_core::api::catalog::Node;
use lictor_core::api::health::Instance;
use lictor_core::api::{Error, Reply, Response};
use lictor_core::dns::{Answer, Code, Data, Kind, Options, Question, Record};
use lictor_model::State;
use lictor_model::catalog::ip_of;

use super::catalog::{translate, translate_node};
use super::{has_tag, instances_of, is_healthy};
use crate::check::CheckOutcome;
use crate::require;

/// The object that a DNS name refers to.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Subject {
    Zone,
    /// A name such as `service.consul` or `dc2.consul`.
    Parent,
    Node(String),
    Service(String, Option<String>),
    /// A service with the protocol label `_udp`.
    Udp(String),
    Query(String),
    Address(IpAddr),
    Reverse(IpAddr),
    /// A malformed name within the domain.
    Nothing,
    /// A name outside the domain, with the expected response code.
    Outside(Code),
}

impl Subject {
    /// Returns the metrics label for this kind of question.
    pub(crate) const fn class(&self) -> &'static str {
        match self {
            Self::Node(_) => "node",
            Self::Service(..) | Self::Udp(_) => "service",
            Self::Query(_) => "query",
            Self::Reverse(_) => "reverse",
            Self::Zone | Self::Parent | Self::Address(_) | Self::Nothing => "domain",
            Self::Outside(_) => "elsewhere",
        }
    }

    /// Returns the expected response code if this name has no records. The code is NXDOMAIN, except for a name like
    /// `_tcp.service.consul`. That name always exists, because RFC 2782 names such as `_web._tcp.service.consul` are
    /// its subdomains.
    fn code_without_records(&self) -> Code {
        exists(matches!(self, Self::Service(name, None) | Self::Query(name) if name == "_tcp"))
    }
}

/// A DNS question and the object that it refers to.
#[derive(Clone, Debug)]
pub(crate) struct Asked {
    pub(crate) question: Question,
    pub(crate) subject: Subject,
    /// The datacenter that the name refers to.
    pub(crate) datacenter: String,
    pub(crate) domain: String,
    /// The number of records that fit into the response.
    pub(crate) most: usize,
}

/// A description of the acceptable answers to a DNS question.
#[derive(Debug, Default)]
struct Expected {
    code: Code,
    /// The candidate records. The answer must contain `count` distinct records from this list.
    pool: Vec<Record>,
    count: usize,
    is_ordered: bool,
    /// The addresses of all targets in `pool`.
    additionals: Vec<Record>,
    /// Whether the question is forwarded to the recursors.
    is_elsewhere: bool,
}

impl Expected {
    fn empty(code: Code) -> Self {
        Self { code, ..Self::default() }
    }

    fn all(pool: Vec<Record>) -> Self {
        Self { count: pool.len(), pool, ..Self::default() }
    }
}

/// The checker for one DNS answer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Judge<'a> {
    pub(crate) options: &'a Options,
    pub(crate) asked: &'a Asked,
    pub(crate) answer: &'a Answer,
    pub(crate) is_elsewhere: bool,
}

impl Judge<'_> {
    /// Checks the answer against each possible state of the store. `last` is the agent's last reply, or `None` if the
    /// lookup sent no request to the agent.
    pub(crate) fn check(&self, states: &[Arc<State>], last: Option<&Reply>) -> CheckOutcome {
        require!(
            self.is_explained(states, last),
            "dns/exact-answer",
            [],
            "the answer to {:?} matches no state that existed during the lookup\n    answer: {:?}\n    expected now: \
             {:?}",
            self.asked,
            self.answer,
            self.first_read(&states[0], last).unwrap_or_else(|| self.second_read(&states[0]))
        );
        Ok(())
    }

    fn is_explained(&self, states: &[Arc<State>], last: Option<&Reply>) -> bool {
        let code = self.asked.subject.code_without_records();
        match last {
            Some(Err(Error::NoSuchQuery)) => code == Code::Found && self.accepts(&Expected::empty(code)),
            Some(Err(Error::NoPathToDatacenter)) => self.accepts(&Expected::empty(code)),
            Some(Err(_)) => self.accepts(&Expected::empty(Code::Failed)),
            // A name without records requires a second read, which may observe a different state.
            _ => states.iter().any(|state| match self.first_read(state, last) {
                Some(expected) => self.accepts(&expected),
                None => states.iter().any(|state| self.accepts(&self.second_read(state))),
            }),
        }
    }

    fn accepts(&self, expected: &Expected) -> bool {
        let Answer { code, answers, authority, additionals } = self.answer;
        let is_selection = match expected.is_ordered {
            true => distinct(&expected.pool).starts_with(answers),
            false => distinct(answers) == *answers && answers.iter().all(|record| expected.pool.contains(record)),
        };
        let is_target = |record: &&Record| answers.iter().any(|answer| answer.target() == Some(&record.name));
        let addresses: BTreeSet<&Record> = expected.additionals.iter().filter(is_target).collect();
        let is_in_domain = !matches!(self.asked.subject, Subject::Reverse(_) | Subject::Outside(_));
        let has_soa = answers.is_empty() && is_in_domain && *code != Code::Failed;
        (*code, answers.len(), self.is_elsewhere) == (expected.code, expected.count, expected.is_elsewhere)
            && is_selection
            && additionals.len() == addresses.len()
            && addresses.iter().all(|record| additionals.contains(record))
            && *authority == Vec::from_iter(has_soa.then(|| self.soa()))
    }

    /// Returns the expected DNS answer if the lookup's first read of the store sees `state`. Returns `None` if the
    /// answer depends on a second read.
    fn first_read(&self, state: &State, last: Option<&Reply>) -> Option<Expected> {
        let Asked { question: Question { name, kind, .. }, subject, datacenter, .. } = self.asked;
        Some(match subject {
            Subject::Nothing => Expected::empty(Code::NoSuchName),
            Subject::Outside(code) => Expected { is_elsewhere: true, ..Expected::empty(*code) },
            Subject::Parent => {
                let is_known = matches!(last, Some(Ok(Response::Datacenters(known))) if known.contains(datacenter));
                Expected::empty(exists(is_known || *datacenter == self.options.datacenter))
            }
            Subject::Zone => self.zone(state),
            Subject::Address(address) => Expected::all(host(name, self.node_ttl(), &[address.to_string()], *kind)),
            Subject::Node(node) => self.node(state.nodes().find(|known| known.name.eq_ignore_ascii_case(node))?),
            Subject::Service(service, tag) => match self.service(state, service, tag.as_deref()) {
                expected if expected.code == Code::Found => expected,
                _ if tag.is_some() => return None,
                _ => Expected::empty(subject.code_without_records()),
            },
            Subject::Udp(service) => {
                let mut instances = instances_of(state, Some(service));
                instances.retain(|instance| !self.options.only_passing || is_healthy(instance, true, &[]));
                instances.iter().find(|instance| has_tag(instance, "udp"))?;
                self.service(state, service, Some("udp"))
            }
            // The prepared query model has already checked the reply.
            Subject::Query(_) => {
                let Some(Ok(Response::Executed(read))) = last else { return None };
                let ttl = match read.value.dns_ttl.strip_suffix('s') {
                    Some(seconds) => seconds.parse().unwrap_or_default(),
                    None => self.service_ttl(&read.value.service),
                };
                let expected = self.instances(read.value.instances.clone(), &read.value.datacenter, ttl);
                Expected { is_ordered: true, ..expected }
            }
            Subject::Reverse(address) => {
                let nodes = state.nodes().filter(|node| ip_of(&node.address) == Some(*address));
                self.pointers(nodes.map(|node| self.name_in(datacenter, "node", &node.name)).collect())?
            }
        })
    }

    fn second_read(&self, state: &State) -> Expected {
        let is_below = |name: &str, parent: &str| name.to_lowercase().ends_with(&format!(".{parent}"));
        let has_children = match &self.asked.subject {
            Subject::Udp(service) => return self.service(state, service, None),
            Subject::Reverse(address) => {
                let mut instances = instances_of(state, None);
                instances.retain(|instance| ip_of(&instance.service.address) == Some(*address));
                let name = |it: &Instance| self.name_in(&self.asked.datacenter, "service", &it.service.name);
                let unknown = || Expected { is_elsewhere: true, ..Expected::empty(Code::NoSuchName) };
                return self.pointers(instances.iter().map(name).collect()).unwrap_or_else(unknown);
            }
            Subject::Node(parent) => state.nodes().any(|node| is_below(&node.name, parent)),
            Subject::Service(service, Some(parent)) => {
                let instances = instances_of(state, Some(service));
                instances.iter().flat_map(|it| it.service.tags.iter().flatten()).any(|tag| is_below(tag, parent))
            }
            Subject::Query(parent) => {
                let applies = |kind: &str, name: &str| !kind.is_empty() || is_below(name, parent);
                state.queries.values().any(|query| applies(&query.template.kind, &query.name))
            }
            _ => false,
        };
        Expected::empty(exists(has_children))
    }

    fn zone(&self, state: &State) -> Expected {
        let Asked { question: Question { name, kind, .. }, datacenter, .. } = self.asked;
        let (mut answers, mut additionals) = (Vec::new(), Vec::new());
        if matches!(kind, Kind::Ns | Kind::Any) {
            for server in instances_of(state, Some("consul")).iter().take(3) {
                let target = self.name_in(datacenter, "node", &server.node.name);
                additionals.extend(host(&target, self.node_ttl(), &node_addresses(&server.node, "lan"), Kind::Any));
                answers.push(Record { name: name.clone(), ttl: self.node_ttl(), data: Data::Ns(target) });
            }
        }
        answers.extend(matches!(kind, Kind::Soa | Kind::Any).then(|| self.soa()));
        Expected { additionals, ..Expected::all(answers) }
    }

    fn node(&self, node: &Arc<Node>) -> Expected {
        let Asked { question: Question { name, kind, .. }, datacenter, .. } = self.asked;
        let (mut node, network, ttl) = (Arc::clone(node), self.network(datacenter), self.node_ttl());
        if network == "wan" {
            translate_node(&mut node);
        }
        let mut answers = host(name, ttl, &node_addresses(&node, network), *kind);
        for (key, value) in node.meta.iter().filter(|_| matches!(kind, Kind::Txt | Kind::Any)) {
            let text = if key.starts_with("rfc1035-") { value.clone() } else { format!("{key}={value}") };
            answers.push(Record { name: name.clone(), ttl, data: Data::Txt(text) });
        }
        Expected::all(answers)
    }

    fn service(&self, state: &State, service: &str, tag: Option<&str>) -> Expected {
        let mut instances = instances_of(state, Some(service));
        instances.retain(|it| is_healthy(it, self.options.only_passing, &[]) && tag.is_none_or(|tag| has_tag(it, tag)));
        self.instances(instances, &self.asked.datacenter, self.service_ttl(service))
    }

    fn instances(&self, mut instances: Vec<Instance>, datacenter: &str, ttl: u32) -> Expected {
        let (Question { name, kind, .. }, network) = (&self.asked.question, self.network(datacenter));
        if instances.is_empty() {
            return Expected::empty(Code::NoSuchName);
        }
        if network == "wan" {
            instances.iter_mut().for_each(translate);
        }
        if *kind == Kind::Srv {
            return self.srv(&instances, datacenter, ttl);
        }
        let mut hosts: Vec<_> = instances.iter().map(|instance| instance_addresses(instance, network)).collect();
        let has_ip = |addresses: &Vec<String>| addresses.iter().any(|address| address.parse::<IpAddr>().is_ok());
        let mut most = 1;
        if hosts.iter().any(has_ip) {
            hosts.retain(has_ip);
            most = self.asked.most;
        }
        let pool: Vec<_> = hosts.iter().flat_map(|addresses| host(name, ttl, addresses, *kind)).collect();
        Expected { count: distinct(&pool).len().min(most), pool, ..Expected::default() }
    }

    fn srv(&self, instances: &[Instance], datacenter: &str, ttl: u32) -> Expected {
        let mut expected = Expected::default();
        for Instance { node, service, checks } in instances {
            let hex = |octets: &[u8]| octets.iter().map(|octet| format!("{octet:02x}")).collect::<Vec<_>>().concat();
            let node_name = self.name_in(datacenter, "node", &node.name);
            let address = if service.address.is_empty() { &node.address } else { &service.address };
            let at = |octets: &[u8]| (self.name_in(datacenter, "addr", &hex(octets)), vec![address.clone()]);
            let (target, addresses) = match ip_of(address) {
                _ if service.address.is_empty() && is_host_name(&node_name) => {
                    (node_name, node_addresses(node, self.network(datacenter)))
                }
                Some(IpAddr::V4(address)) => at(&address.octets()),
                Some(IpAddr::V6(address)) => at(&address.octets()),
                None => (address.trim_end_matches('.').to_owned(), Vec::new()),
            };
            // No client could reach an instance whose address is neither an IP address nor a host name.
            if !is_host_name(&target) {
                continue;
            }
            let warns = checks.iter().any(|check| check.status == "warning");
            let weights = service.details.as_ref().map(|details| details.weights);
            let weight = weights.map_or(1, |weights| if warns { weights.warning } else { weights.passing });
            let (weight, port) = (weight.clamp(0, 65_535) as u16, u16::try_from(service.port).unwrap_or(0));
            expected.additionals.extend(host(&target, ttl, &addresses, Kind::Any));
            let data = Data::Srv { weight, port, target };
            expected.pool.push(Record { name: self.asked.question.name.clone(), ttl, data });
        }
        Expected { count: distinct(&expected.pool).len().min(self.asked.most), ..expected }
    }

    /// Returns the expected answer to a reverse lookup, or `None` if the address has no names.
    fn pointers(&self, names: BTreeSet<String>) -> Option<Expected> {
        let Question { name, kind, .. } = &self.asked.question;
        names.first()?;
        let record = |target| Record { name: name.clone(), ttl: self.node_ttl(), data: Data::Ptr(target) };
        Some(Expected::all(names.into_iter().filter(|_| matches!(kind, Kind::Ptr | Kind::Any)).map(record).collect()))
    }

    fn soa(&self) -> Record {
        Record { name: self.asked.domain.clone(), ttl: 0, data: Data::Soa(self.asked.question.time) }
    }

    fn name_in(&self, datacenter: &str, kind: &str, name: &str) -> String {
        format!("{name}.{kind}.{datacenter}.{}", self.asked.domain)
    }

    /// Returns `wan` or `lan`, the prefix of the tagged addresses to use for `datacenter`.
    fn network(&self, datacenter: &str) -> &'static str {
        if self.options.translates_addresses && datacenter != self.options.datacenter { "wan" } else { "lan" }
    }

    fn node_ttl(&self) -> u32 {
        self.options.node_ttl.as_secs() as u32
    }

    /// Returns the TTL for the service's name, or otherwise for the longest pattern that matches the name.
    fn service_ttl(&self, service: &str) -> u32 {
        let ttls = &self.options.service_ttl;
        let by_prefix = || (0..=service.len()).rev().find_map(|end| ttls.get(&format!("{}*", service.get(..end)?)));
        ttls.get(service).or_else(by_prefix).map_or(0, |ttl| ttl.as_secs() as u32)
    }
}

fn is_host_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && !label.starts_with('-')
            && label.strip_prefix('*').unwrap_or(label).bytes().all(is_allowed)
    };
    name.len() <= 253 && name.split('.').all(is_label)
}

const fn exists(does: bool) -> Code {
    if does { Code::Found } else { Code::NoSuchName }
}

/// Removes duplicate records and preserves the order. `SRV` records that differ only in weight count as duplicates.
fn distinct(records: &[Record]) -> Vec<Record> {
    let key = |record: &Record| match record.data.clone() {
        Data::Srv { port, target, .. } => Data::Srv { weight: 0, port, target },
        data => data,
    };
    let mut seen = BTreeSet::new();
    records.iter().filter(|record| seen.insert(key(record))).cloned().collect()
}

/// Returns a node's addresses in order of precedence.
fn node_addresses(node: &Node, network: &str) -> Vec<String> {
    let tagged = |family| node.tagged_addresses.as_ref()?.get(&format!("{network}_{family}")).cloned();
    std::iter::once(node.address.clone()).chain(["ipv4", "ipv6"].into_iter().filter_map(tagged)).collect()
}

/// Returns an instance's addresses in order of precedence.
fn instance_addresses(Instance { node, service, .. }: &Instance, network: &str) -> Vec<String> {
    let tagged = |family| service.details.as_ref()?.tagged_addresses.get(&format!("{network}_{family}")).cloned();
    let mut addresses = vec![service.address.clone()];
    addresses.extend(["ipv4", "ipv6"].into_iter().filter_map(tagged).map(|tagged| tagged.address));
    if service.address.is_empty() {
        addresses.extend(node_addresses(node, network));
    }
    addresses
}

/// Returns the records for a host. These are the host's first IPv4 address and first IPv6 address, or a `CNAME` if the
/// host has no IP address.
fn host(name: &str, ttl: u32, addresses: &[String], kind: Kind) -> Vec<Record> {
    let records = addresses.iter().filter_map(|address| ip_of(address)).map(|ip| match ip {
        IpAddr::V4(ip) => Data::A(ip),
        IpAddr::V6(ip) => Data::Aaaa(ip),
    });
    let v4 = records.clone().find(|data| matches!(data, Data::A(_)));
    let v6 = records.clone().find(|data| matches!(data, Data::Aaaa(_)));
    let alias = addresses.iter().find(|address| !address.is_empty() && v4.is_none() && v6.is_none());
    let alias = alias.map(|alias| Data::Cname(alias.trim_end_matches('.').to_owned()));
    let data = match kind {
        Kind::A => vec![v4, alias],
        Kind::Aaaa => vec![v6, alias],
        Kind::Cname => vec![alias],
        Kind::Any => vec![v4, v6, alias],
        Kind::Srv | Kind::Txt | Kind::Ptr | Kind::Soa | Kind::Ns | Kind::Other => Vec::new(),
    };
    data.into_iter().flatten().map(|data| Record { name: name.to_owned(), ttl, data }).collect()
}
