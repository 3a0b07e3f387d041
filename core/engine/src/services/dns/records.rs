//! Builds the DNS records for nodes and services.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use super::name::{domain_of, is_valid, label_of};
use super::{Answer, Code, Data, Kind, Options, Question, Record};
use crate::api::catalog::{self, Check, Node, ip_in};
use crate::api::health::{CRITICAL, Instance, WARNING};
use crate::rng::Rng;
use crate::time::Duration;

/// The maximum number of name servers in an answer.
const MAX_NAME_SERVERS: usize = 3;

/// A prefix for node metadata keys. The TXT record for such a key contains only the value, instead of `key=value`.
const PLAIN_TEXT: &str = "rfc1035-";

/// The `TaggedAddresses` keys for IPv4 and IPv6 within the local datacenter. `WAN_ADDRESSES` lists the keys for remote
/// datacenters.
const LAN_ADDRESSES: [&str; 2] = ["lan_ipv4", "lan_ipv6"];
const WAN_ADDRESSES: [&str; 2] = ["wan_ipv4", "wan_ipv6"];

/// Builds the answers to one question.
pub(super) struct Records<'a> {
    options: &'a Options,
    question: &'a Question,
    /// The queried domain, which is used for all names in the answer. It is `None` for a reverse lookup.
    domain: Option<&'a str>,
    datacenter: &'a str,
    /// The keys of the tagged addresses that the answer may include.
    tagged: [&'static str; 2],
}

impl<'a> Records<'a> {
    pub(super) fn new(options: &'a Options, question: &'a Question) -> Self {
        let domain = domain_of(options, &question.name);
        Self { options, question, domain, datacenter: &options.datacenter, tagged: LAN_ADDRESSES }
    }

    /// Returns a copy of `self` that uses `datacenter` in the DNS names that it builds. `None` keeps the current
    /// datacenter.
    pub(super) fn of(&self, datacenter: Option<&'a str>) -> Self {
        Self { datacenter: datacenter.unwrap_or(self.datacenter), ..*self }
    }

    /// Returns a copy of `self` that builds DNS records from the addresses that are tagged for the WAN.
    pub(super) fn with_wan_addresses(self) -> Self {
        Self { tagged: WAN_ADDRESSES, ..self }
    }

    fn domain(&self) -> &'a str {
        self.domain.unwrap_or(&self.options.domain)
    }

    fn record(&self, name: &str, ttl: Duration, data: Data) -> Record {
        Record { name: name.to_owned(), ttl: u32::try_from(ttl.as_secs()).unwrap_or(u32::MAX), data }
    }

    fn soa_record(&self) -> Record {
        self.record(self.domain(), Duration::ZERO, Data::Soa(self.question.time))
    }

    /// Returns an answer with the given records. An empty answer includes the zone's SOA record.
    pub(super) fn found(&self, answers: Vec<Record>) -> Answer {
        // Reverse names belong to a zone for which the cluster has no authority.
        let is_ours = answers.is_empty() && self.domain.is_some();
        let authority = if is_ours { vec![self.soa_record()] } else { Vec::new() };
        Answer { answers, authority, ..Answer::default() }
    }

    pub(super) fn no_such_name(&self) -> Answer {
        Answer { code: Code::NoSuchName, ..self.found(Vec::new()) }
    }

    /// Returns the answer for a name that has no records: `NOERROR` if `exists` is set, and `NXDOMAIN` otherwise. Set
    /// `exists` if the name has subdomains, because RFC 8020 then treats the name as existing.
    pub(super) fn nodata_or_nxdomain(&self, exists: bool) -> Answer {
        if exists { self.found(Vec::new()) } else { self.no_such_name() }
    }

    pub(super) fn zone(&self) -> Answer {
        self.found(vec![self.soa_record()])
    }

    /// Returns a host's records of the given type.
    fn of_host(&self, name: &str, host: &Host<'_>, ttl: Duration, kind: Kind) -> Vec<Record> {
        host.data(kind).map(|data| self.record(name, ttl, data)).collect()
    }

    /// Answers a DNS query whose name encodes an IP address. `address` is the decoded address.
    pub(super) fn address(&self, address: IpAddr) -> Answer {
        let Question { name, kind, .. } = self.question;
        self.found(self.of_host(name, &Host::from(address), self.options.node_ttl, *kind))
    }

    pub(super) fn node(&self, node: &Node) -> Answer {
        let Question { name, kind, .. } = self.question;
        let ttl = self.options.node_ttl;
        let mut answers = self.of_host(name, &self.host_of_node(node), ttl, *kind);
        if matches!(kind, Kind::Txt | Kind::Any) {
            let text = |(key, value): (&String, &String)| match key.starts_with(PLAIN_TEXT) {
                true => value.clone(),
                false => format!("{key}={value}"),
            };
            answers.extend(node.meta.iter().map(text).map(|text| self.record(name, ttl, Data::Txt(text))));
        }
        self.found(answers)
    }

    /// Returns the answer for a service. It lists the healthy instances in random order, and has at most `limit`
    /// records.
    pub(super) fn service(&self, mut instances: Vec<Instance>, ttl: Duration, rng: &mut Rng, limit: usize) -> Answer {
        instances.retain(|instance| is_healthy(&instance.checks));
        let has_addresses = self.have_addresses(&instances);
        self.instances(shuffled(instances, rng), has_addresses, ttl, limit)
    }

    /// Returns the answer for a prepared query's result, with at most `limit` records. The query has already filtered
    /// and ordered the instances.
    pub(super) fn executed(&self, instances: Vec<Instance>, ttl: Duration, limit: usize) -> Answer {
        let has_addresses = self.have_addresses(&instances);
        self.instances(instances.into_iter(), has_addresses, ttl, limit)
    }

    /// Returns the answer for `instances`, preserving their order.
    ///
    /// A name has either addresses or a single CNAME (RFC 1034 section 3.6.2). Instances with only a host name are
    /// therefore omitted if any other instance has an IPv4 or IPv6 address.
    fn instances(
        &self,
        instances: impl Iterator<Item = Instance>,
        has_addresses: bool,
        ttl: Duration,
        limit: usize,
    ) -> Answer {
        let mut instances = instances.peekable();
        if instances.peek().is_none() {
            return self.no_such_name();
        }
        let Question { name, kind, .. } = self.question;
        if *kind == Kind::Srv {
            return self.hosts(instances, ttl, limit);
        }
        let mut seen = BTreeSet::new();
        let records = instances
            .flat_map(|instance| self.of_host(name, &self.host_of(&instance), ttl, *kind))
            .filter(|record| !has_addresses || !matches!(record.data, Data::Cname(_)))
            .filter(|record| seen.insert(record.data.clone()));
        self.found(records.take(if has_addresses { limit } else { 1 }).collect())
    }

    /// Returns whether any of the instances has an IP address rather than only a host name.
    fn have_addresses(&self, instances: &[Instance]) -> bool {
        instances.iter().any(|instance| self.host_of(instance).has_address())
    }

    /// Returns an instance's addresses. An instance without a service address uses its node's addresses.
    fn host_of<'b>(&self, Instance { node, service, .. }: &'b Instance) -> Host<'b> {
        let mut host = Host::default();
        host.add(&service.address);
        if let Some(details) = &service.details {
            let tagged = self.tagged.iter().filter_map(|kind| details.tagged_addresses.get(*kind));
            tagged.for_each(|tagged| host.add(&tagged.address));
        }
        if service.address.is_empty() { host.or(self.host_of_node(node)) } else { host }
    }

    fn host_of_node<'b>(&self, node: &'b Node) -> Host<'b> {
        let mut host = Host::default();
        host.add(&node.address);
        if let Some(addresses) = &node.tagged_addresses {
            self.tagged.iter().filter_map(|kind| addresses.get(*kind)).for_each(|tagged| host.add(tagged));
        }
        host
    }

    /// Returns an answer with SRV records, and the hosts' addresses as additional records.
    fn hosts(&self, instances: impl Iterator<Item = Instance>, ttl: Duration, limit: usize) -> Answer {
        let (mut answers, mut additionals) = (Vec::new(), Vec::new());
        let (mut seen, mut with_address) = (BTreeSet::new(), BTreeSet::new());
        for instance in instances {
            if answers.len() == limit {
                break;
            }
            let port = u16::try_from(instance.service.port).unwrap_or_default();
            let (target, host) = match instance.service.address.as_str() {
                "" => self.target_of_node(&instance.node),
                address => self.target_at(address),
            };
            if !is_valid(&target) || !seen.insert((target.clone(), port)) {
                continue;
            }
            // Include a host's address only once, even if it has several ports.
            if with_address.insert(target.clone()) {
                additionals.extend(self.of_host(&target, &host, ttl, Kind::Any));
            }
            let weight = weight_of(&instance);
            answers.push(self.record(&self.question.name, ttl, Data::Srv { weight, port, target }));
        }
        Answer { additionals, ..self.found(answers) }
    }

    /// Returns the name under which an SRV or NS record refers to a node, and the addresses of that name. A node whose name
    /// is not a host name is referred to by its address.
    fn target_of_node<'b>(&self, node: &'b Node) -> (String, Host<'b>) {
        let name = self.name_of(&node.name);
        if is_valid(&name) { (name, self.host_of_node(node)) } else { self.target_at(&node.address) }
    }

    /// Returns a name that resolves to a registered address, and the addresses of that name as far as they are known.
    fn target_at(&self, address: &str) -> (String, Host<'static>) {
        match ip_in(address) {
            Some(ip) => (format!("{}.addr.{}.{}", label_of(ip), self.datacenter, self.domain()), Host::from(ip)),
            None => (address.trim_end_matches('.').to_owned(), Host::default()),
        }
    }

    /// Returns an answer with NS records, which name the cluster's servers as the zone's name servers.
    pub(super) fn servers(&self, servers: &[catalog::Instance]) -> Answer {
        let ttl = self.options.node_ttl;
        let servers = || servers.iter().take(MAX_NAME_SERVERS).map(|server| self.target_of_node(&server.node));
        let mut answers: Vec<Record> =
            servers().map(|(name, _)| self.record(&self.question.name, ttl, Data::Ns(name))).collect();
        if self.question.kind == Kind::Any {
            answers.push(self.soa_record());
        }
        let additionals = servers().flat_map(|(name, host)| self.of_host(&name, &host, ttl, Kind::Any)).collect();
        Answer { additionals, ..self.found(answers) }
    }

    /// Returns the answer to a reverse lookup, listing the nodes that have `address`. Returns `None` if there are none.
    pub(super) fn nodes_at(&self, address: IpAddr, nodes: &[Arc<Node>]) -> Option<Answer> {
        let nodes = nodes.iter().filter(|node| ip_in(&node.address) == Some(address));
        self.names(nodes.map(|node| self.name_of(&node.name)))
    }

    /// Returns the answer to a reverse lookup, with one PTR record for each distinct service in `instances`. Returns
    /// `None` if `instances` is empty.
    pub(super) fn services_at(&self, instances: &[catalog::Instance]) -> Option<Answer> {
        let services: BTreeSet<&str> = instances.iter().map(|instance| &*instance.service.name).collect();
        let domain = self.domain();
        self.names(services.into_iter().map(|name| format!("{name}.service.{}.{domain}", self.datacenter)))
    }

    /// Returns an answer with a PTR record for each name, or `None` if there are no names.
    fn names(&self, names: impl Iterator<Item = String>) -> Option<Answer> {
        let record = |name| self.record(&self.question.name, self.options.node_ttl, Data::Ptr(name));
        let names: Vec<Record> = names.map(record).collect();
        match self.question.kind {
            _ if names.is_empty() => None,
            Kind::Ptr | Kind::Any => Some(self.found(names)),
            _ => Some(self.found(Vec::new())),
        }
    }

    fn name_of(&self, node: &str) -> String {
        format!("{node}.node.{}.{}", self.datacenter, self.domain())
    }
}

/// The location of a host: up to one IP address per family, or a host name.
#[derive(Clone, Copy, Debug, Default)]
struct Host<'a> {
    v4: Option<Ipv4Addr>,
    v6: Option<Ipv6Addr>,
    name: Option<&'a str>,
}

impl From<IpAddr> for Host<'_> {
    fn from(address: IpAddr) -> Self {
        match address {
            IpAddr::V4(address) => Self { v4: Some(address), ..Self::default() },
            IpAddr::V6(address) => Self { v6: Some(address), ..Self::default() },
        }
    }
}

impl<'a> Host<'a> {
    /// Adds a registered address or host name, unless the host already has a value of the same kind.
    fn add(&mut self, address: &'a str) {
        let name = Some(address.trim_end_matches('.')).filter(|name| !name.is_empty());
        *self = self.or(ip_in(address).map_or(Self { name, ..Self::default() }, Self::from));
    }

    /// Merges two hosts. Each field comes from `self` if it is set there, and from `other` otherwise.
    fn or(self, other: Self) -> Self {
        Self { v4: self.v4.or(other.v4), v6: self.v6.or(other.v6), name: self.name.or(other.name) }
    }

    fn has_address(&self) -> bool {
        self.v4.is_some() || self.v6.is_some()
    }

    /// Returns the data of the host's records of the given type.
    fn data(&self, kind: Kind) -> impl Iterator<Item = Data> + use<> {
        let is_asked = |own| kind == own || kind == Kind::Any;
        let v4 = self.v4.filter(|_| is_asked(Kind::A)).map(Data::A);
        let v6 = self.v6.filter(|_| is_asked(Kind::Aaaa)).map(Data::Aaaa);
        let is_alias = !self.has_address() && matches!(kind, Kind::A | Kind::Aaaa | Kind::Cname | Kind::Any);
        let name = self.name.filter(|_| is_alias).map(|name| Data::Cname(name.to_owned()));
        v4.into_iter().chain(v6).chain(name)
    }
}

/// Returns the instances in uniformly random order (Durstenfeld, 1964). The shuffle is lazy, so unused instances cost
/// nothing.
fn shuffled(mut instances: Vec<Instance>, rng: &mut Rng) -> impl Iterator<Item = Instance> {
    std::iter::from_fn(move || {
        let left = instances.len() as u64;
        (left > 0).then(|| instances.swap_remove(rng.below(left) as usize))
    })
}

/// Returns an instance's SRV weight, which depends on its health.
fn weight_of(Instance { service, checks, .. }: &Instance) -> u16 {
    let weights = service.weights();
    let weight = if checks.iter().any(|check| check.status == WARNING) { weights.warning } else { weights.passing };
    u16::try_from(weight.max(0)).unwrap_or(u16::MAX)
}

fn is_healthy(checks: &[Arc<Check>]) -> bool {
    checks.iter().all(|check| check.status != CRITICAL)
}
