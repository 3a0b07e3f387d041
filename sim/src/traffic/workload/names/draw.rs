//! Generators of registrations, prepared queries and reads. All values come from small sets, so that they often collide.

use std::net::IpAddr;
use std::sync::Arc;

use lictor_core::api::catalog::{
    self, Check, Deregistration, Filter, Meta, Node, Registration, Service, ServiceAddress, ServiceDetails, Weights,
};
use lictor_core::api::coordinate::{self, NodeCoordinate};
use lictor_core::api::prepared::{self, Failover, Query, Template};
use lictor_core::api::txn::{self, CatalogOp, CatalogVerb, Record};
use lictor_core::api::{Consistency, ReadOptions, Request, health};
use lictor_core::coordinate::Coordinate;
use lictor_core::id::Index;
use lictor_core::rng::Rng;
use uuid::Uuid;

use crate::check::names::queries::REGEXP;
use crate::traffic::workload::existing;
use crate::world::kernel::World;
use crate::world::kernel::rng::RngExt as _;

/// Nodes that have no agent. The last name is not valid in DNS.
const NODES: [&str; 5] = ["ext-a", "ext-b", "Ext-C", "ext-d.rack", "ext-e f"];

const IPS: [&str; 5] = ["198.51.100.1", "198.51.100.2", "::ffff:198.51.100.3", "2001:db8::1", "2001:db8::2"];
const HOSTS: [&str; 3] = ["one.example.org", "two.example.org.", "-invalid.example.org"];

/// The tagged addresses, each with its possible values.
const TAGGED: [(&str, &[&str]); 5] = [
    ("wan", &["203.0.113.1", "203.0.113.2", "2001:db8:1::1", "wan.example.org", ""]),
    ("lan_ipv4", &["198.51.100.8", "198.51.100.9"]),
    ("lan_ipv6", &["2001:db8::8", "2001:db8::9"]),
    ("wan_ipv4", &["203.0.113.8", "203.0.113.9"]),
    ("wan_ipv6", &["2001:db8:1::8", "2001:db8:1::9"]),
];

/// An ID that matches no query and no session.
const UNKNOWN_ID: &str = "00000000-0000-4000-8000-000000000001";

/// A function that makes a query invalid.
type Flaw = fn(&mut Query);

const FLAWS: [Flaw; 5] = [
    |query| query.token = "<hidden>".to_owned(),
    |query| query.service.service.clear(),
    |query| query.service.failover.nearest_n = -1,
    |query| query.dns_ttl = "soon".to_owned(),
    |query| query.dns_ttl = "-1s".to_owned(),
];

const TEMPLATE_FLAWS: [Flaw; 9] = [
    |query| query.template.kind = "name_match".to_owned(),
    |query| query.template.regexp = "(".to_owned(),
    |query| query.service.service = "${name".to_owned(),
    |query| query.service.near = "${name.middle}".to_owned(),
    |query| query.service.tags = Some(vec!["${len(1)}".to_owned()]),
    |query| query.service.ignored_checks = vec!["${match(x)}".to_owned()],
    |query| query.service.failover.datacenters = Some(vec!["${}".to_owned()]),
    |query| query.service.node_meta = [("k".to_owned(), "${}".to_owned())].into(),
    |query| query.service.service_meta = [("k".to_owned(), "${}".to_owned())].into(),
];

/// The generator of the workload's random requests.
#[derive(Debug)]
pub(super) struct Draw<'a> {
    pub(super) rng: &'a mut Rng,
    pub(super) world: &'a World,
}

impl Draw<'_> {
    pub(super) fn text(&mut self, of: &[&str]) -> String {
        (*self.rng.pick(of)).to_owned()
    }

    /// Returns a random subset of the list `of`. Each item is included with a probability of one in `n`.
    fn subset(&mut self, of: &[&str], n: u64) -> Vec<String> {
        of.iter().filter(|_| self.rng.one_in(n)).map(|text| (*text).to_owned()).collect()
    }

    /// Generates random metadata. `of` lists the possible keys, each with its possible values. Each key is included
    /// with probability `1/n`.
    fn meta(&mut self, of: &[(&str, &[&str])], n: u64) -> Meta {
        let mut meta = Meta::new();
        for (key, values) in of {
            if self.rng.one_in(n) {
                meta.insert((*key).to_owned(), self.text(values));
            }
        }
        meta
    }

    fn address(&mut self) -> String {
        if self.rng.one_in(3) { self.text(&HOSTS) } else { self.text(&IPS) }
    }

    pub(super) fn ip(&mut self) -> IpAddr {
        self.text(&IPS).parse::<IpAddr>().expect("all of `IPS` should be IP addresses").to_canonical()
    }

    /// Returns the name of an external node or an agent, or a name that matches no node.
    pub(super) fn node(&mut self) -> String {
        match self.rng.below(6) {
            0 => self.rng.pick(&self.world.hosts).config.name.clone(),
            1 => self.text(&["rack", "ack"]),
            2 => existing::node(self.rng, self.world).to_lowercase(),
            _ => self.text(&NODES).to_lowercase(),
        }
    }

    pub(super) fn service(&mut self) -> String {
        if self.rng.one_in(4) {
            return existing::service(self.rng, self.world);
        }
        self.text(&["web", "web", "web", "db", "db", "webs"])
    }

    fn near(&mut self) -> String {
        if self.rng.one_in(2) { self.node() } else { self.text(&["", "_agent", "_ip"]) }
    }

    /// Returns the name of a datacenter, which may not exist.
    pub(super) fn datacenter(&mut self) -> String {
        self.text(&["dc1", "dc1", "dc2", "dc2", "dc3"])
    }

    /// Returns the ID of one of the workload's queries, or occasionally `UNKNOWN_ID`. Always returns `UNKNOWN_ID` if
    /// the workload has no queries.
    fn query_id(&mut self) -> String {
        let queries = self.world.record.model.latest().queries.values();
        let own =
            existing::any(self.rng, queries.filter(|it| it.service.ignored_checks.iter().any(|id| id == "names")));
        own.filter(|_| !self.rng.one_in(12)).map_or_else(|| UNKNOWN_ID.to_owned(), |query| query.id.to_string())
    }

    /// Returns the ID of any workload's session, or `UNKNOWN_ID` if there is no session.
    fn session(&mut self) -> String {
        let found = existing::any(self.rng, self.world.record.model.latest().sessions.keys());
        found.map_or_else(|| UNKNOWN_ID.to_owned(), ToString::to_string)
    }

    /// Returns the name or ID of a prepared query to execute.
    pub(super) fn query_name(&mut self) -> String {
        match self.rng.one_in(3) {
            true => self.query_id(),
            false => {
                self.text(&["geo", "geo-web", "geo-db", "geo-web-primary", "geo-db-a", "geo-web-dc", "near.db", "db"])
            }
        }
    }

    pub(super) fn catalog_write(&mut self) -> Request {
        let (node, id) = (self.text(&NODES), self.text(&["s1", "s2", "s3"]));
        let (service_id, check_id) = match self.rng.below(24) {
            0 => (String::new(), String::new()),
            1 | 2 => (id, String::new()),
            3 | 4 => (String::new(), self.text(&["up", "s1-up", "s2-up"])),
            5..9 => {
                let mut coordinate = Coordinate::default();
                coordinate.vector[0] = self.rng.below(4) as f64 / 100.0;
                // Network coordinates with a large height make a node's estimated distance to itself greater than the
                // distance to its neighbors.
                coordinate.height = *self.rng.pick(&[0.000_1, 0.000_1, 0.05]);
                return coordinate::Request::Update(NodeCoordinate { node, coordinate }).into();
            }
            _ => return catalog::Request::Register(Box::new(self.registration(node, id))).into(),
        };
        catalog::Request::Deregister(Deregistration { node, service_id, check_id }).into()
    }

    fn registration(&mut self, name: String, id: String) -> Registration {
        let node = Node {
            name,
            address: self.address(),
            tagged_addresses: (!self.rng.one_in(4)).then(|| self.meta(&TAGGED, 3)),
            meta: self.meta(&[("rack", &["a", "b"]), ("rfc1035-note", &["plain"])], 2),
            ..Node::default()
        };
        let mut checks = Vec::new();
        for (id, service_id) in [("up".to_owned(), String::new()), (format!("{id}-up"), id.clone())] {
            let status = self.text(&["passing", "passing", "passing", "warning", "warning", "critical", "unknown"]);
            checks.extend(self.rng.one_in(2).then(|| Check { id, service_id, status, ..Check::default() }));
        }
        let weights = Weights { passing: *self.rng.pick(&[1, 5, 70_000]), warning: *self.rng.pick(&[1, 0, 3, -1]) };
        let tagged = self.meta(&TAGGED, 4).into_iter();
        let tagged_addresses =
            tagged.map(|(kind, address)| (kind, ServiceAddress { address, port: *self.rng.pick(&[0, 443]) })).collect();
        let service = Service {
            id,
            name: self.text(&["web", "web", "Web", "db"]),
            tags: (!self.rng.one_in(5)).then(|| self.subset(&["Primary", "v1.2", "udp", "a"], 3)),
            address: if self.rng.one_in(2) { self.address() } else { String::new() },
            port: *self.rng.pick(&[80, 80, 81, 70_000]),
            enable_tag_override: self.rng.one_in(4),
            meta: self.meta(&[("tier", &["a", "b"])], 2),
            details: ServiceDetails::of(weights, tagged_addresses).filter(|_| !self.rng.one_in(3)),
            ..Service::default()
        };
        Registration { node, service: Some(service), checks }
    }

    /// Returns a transaction that registers one of five batches of `db` instances. Each batch has 60 instances. The
    /// service counts as large once all five batches are registered.
    pub(super) fn crowd(&mut self) -> Request {
        let (node, part) = ("ext-crowd".to_owned(), self.rng.below(5));
        let service = |number| {
            let (id, name) = (format!("{part}-{number}"), "db".to_owned());
            Record::Service(Arc::new(Service { node: node.clone(), id, name, port: number, ..Service::default() }))
        };
        let host = Record::Node(Arc::new(Node { name: node.clone(), address: IPS[0].to_owned(), ..Node::default() }));
        let records = std::iter::once(host).chain((0..60).map(service));
        let ops = records.map(|record| CatalogOp { verb: CatalogVerb::Set, record }.into()).collect();
        txn::Request { ops, read: ReadOptions::default() }.into()
    }

    /// Returns a request that creates, updates or deletes a prepared query, and whether the query is invalid.
    pub(super) fn query_write(&mut self) -> (prepared::Request, bool) {
        let mut query = Box::new(self.query());
        let flaws: &[Flaw] = if query.is_template() && !self.rng.one_in(3) { &TEMPLATE_FLAWS } else { &FLAWS };
        let flaw = self.rng.one_in(5).then(|| *self.rng.pick(flaws));
        if let Some(damage) = flaw {
            damage(&mut query);
        }

        match self.rng.below(8) {
            0 | 1 => (prepared::Request::Delete { id: self.query_id() }, false),
            2..5 => (prepared::Request::Update { id: self.query_id(), query }, flaw.is_some()),
            _ => (prepared::Request::Create(query), flaw.is_some()),
        }
    }

    fn query(&mut self) -> Query {
        // The hostile client of the access control workload expects certain results. A catch-all template or a query
        // with a token would change these results.
        let is_alone = !self.world.plan.has_access_control();
        let mut name = self.text(&["geo", "geo-", "geo-", "geo-db", "GEO-web", "near.db", "", ""]);
        let is_template = self.rng.one_in(2) && (is_alone || !name.is_empty());
        if !is_template && self.rng.one_in(12) {
            name = self.query_id();
        }
        let variables = ["${name.suffix}", "${match(1)}", "${ match ( 1 ) }", "web${agent.segment}${match(-1)}"];
        let others = ["${name.full}", "a-${name.prefix}-b", "a$${name.full}${match(0)}"];
        let service = match self.rng.below(if is_template { 10 } else { 4 }) {
            0..4 => self.service(),
            4 => self.text(&others),
            _ => self.text(&variables),
        };
        let tags = ["primary", "!PRIMARY", "V1.2", "!udp", "${match(3)}", "${match(4)}"];
        let mut ignored_checks = self.subset(&["up", "s1-up", "s2${match(4)}-up"], 3);
        ignored_checks.push("names".to_owned());
        let service = prepared::Service {
            service,
            failover: Failover {
                nearest_n: *self.rng.pick(&[0, 0, 1, 3]),
                datacenters: self.rng.one_in(2).then(|| self.subset(&["dc3", "dc1", "dc2", "dc1", "${match(3)}2"], 2)),
            },
            only_passing: self.rng.one_in(3),
            near: if self.rng.one_in(8) { "ext-${match(3)}".to_owned() } else { self.near() },
            tags: self.rng.one_in(2).then(|| self.subset(&tags[..if is_template { 6 } else { 4 }], 4)),
            node_meta: self.meta(&[("rack", &["a", "b", "${match(3)}"])], 6),
            service_meta: self.meta(&[("tier", &["a", "b", "${match(3)}"])], 6),
            ignored_checks,
            connect: self.rng.one_in(16),
        };
        Query {
            id: Uuid::nil(),
            name,
            session: if self.rng.one_in(8) { self.session() } else { String::new() },
            token: if is_alone { self.text(&["", "secret"]) } else { String::new() },
            template: Template {
                kind: if is_template { "name_prefix_match".to_owned() } else { String::new() },
                regexp: self.text(&["", REGEXP, REGEXP]),
                remove_empty_tags: self.rng.one_in(2),
            },
            service,
            dns_ttl: self.text(&["", "", "0s", "30s"]),
            create_index: Index(self.rng.below(2)),
            modify_index: Index(self.rng.below(2)),
        }
    }

    /// Returns a request that executes or explains a prepared query, or that reads the catalog.
    pub(super) fn read(&mut self) -> Request {
        let consistency = *self.rng.pick(&[Consistency::Default, Consistency::Consistent, Consistency::Stale]);
        let read = ReadOptions { consistency, ..ReadOptions::default() };
        let near = self.rng.one_in(2).then(|| self.near());
        let (filter, agent) = (Filter { near: near.clone(), ..Filter::default() }, String::new());
        let name = match self.rng.below(16) {
            0 => String::new(),
            1 | 2 => self.query_name().to_uppercase(),
            _ => self.query_name(),
        };
        match self.rng.below(16) {
            0 => catalog::Request::Nodes { filter, read }.into(),
            1 => catalog::Request::Service { name: self.service(), tag: None, filter, read }.into(),
            2 => catalog::Request::Node { name: self.node(), read }.into(),
            3 => health::Request::Service { name: self.service(), tag: None, passing: false, filter, read }.into(),
            4 => health::Request::Checks { service: self.service(), filter, read }.into(),
            5 => health::Request::State { state: self.text(&["any", "passing"]), filter, read }.into(),
            6 | 7 => prepared::Request::Explain { name, agent, read }.into(),
            _ => {
                let limit = *self.rng.pick(&[0, 0, 0, 1, 2, 100]);
                prepared::Request::Execute { name, limit, near, agent, client: None, read }.into()
            }
        }
    }
}
