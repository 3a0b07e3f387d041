//! Defines the services and the prepared query that each datacenter registers for the `resolvers` workload. Also
//! defines the expected result of each DNS name.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use lictor_core::api::catalog::{self, Node, Registration, Service};
use lictor_core::api::{ReadOptions, Request, prepared};

use crate::world::kernel::remote::datacenter_name;

/// A DNS name and its expected result.
#[derive(Clone, Debug)]
pub(super) struct Name {
    pub(super) name: String,
    /// The datacenters that may supply the addresses for this name. Empty if the name resolves to no address.
    pub(super) homes: Vec<usize>,
}

/// The DNS names of one datacenter.
#[derive(Clone, Copy, Debug)]
pub(super) struct Zone {
    pub(super) here: usize,
    pub(super) datacenters: usize,
}

/// Returns the addresses of a datacenter's instances.
pub(super) fn addresses_in(datacenter: usize) -> BTreeSet<Ipv4Addr> {
    [1, 2].map(|instance| Ipv4Addr::new(198, 18, datacenter as u8, instance)).into()
}

impl Zone {
    /// Returns the other datacenters, in the prepared query's failover order.
    fn others(self) -> impl Iterator<Item = usize> {
        (1..self.datacenters).map(move |ahead| (self.here + ahead) % self.datacenters)
    }

    /// Returns the requests that fill the catalog and create the prepared query. The last request confirms that the
    /// query exists.
    pub(super) fn requests(self) -> Vec<Request> {
        let missing_in = |datacenter| format!("not-in-{}", datacenter_name(datacenter));
        let mut requests = vec![
            register("alias", "site.service.consul"),
            register("chain", "ALIAS.service.consul"),
            register("ping", "pong.service.consul"),
            register("pong", "ping.service.consul"),
            register("anywhere", "failover.query.consul"),
        ];
        for other in self.others().map(datacenter_name) {
            requests.push(register(&format!("to-{other}"), &format!("site.service.{other}.consul")));
        }
        for service in self.others().map(missing_in).chain(["site".to_owned()]) {
            requests.extend(addresses_in(self.here).iter().map(|address| register(&service, &address.to_string())));
        }
        // An instance with a host name must not hide the instances that have IP addresses.
        requests.push(register("site", "www.example.org"));
        let datacenters = Some(self.others().map(datacenter_name).collect());
        let failover = prepared::Failover { nearest_n: 0, datacenters };
        let service = prepared::Service { service: missing_in(self.here), failover, ..prepared::Service::default() };
        let query = prepared::Query { name: "failover".to_owned(), service, ..prepared::Query::default() };
        requests.push(prepared::Request::Create(Box::new(query)).into());
        let (name, agent) = ("failover".to_owned(), String::new());
        requests.push(prepared::Request::Explain { name, agent, read: ReadOptions::default() }.into());
        requests
    }

    /// Returns requests that register many more instances of `site`, reusing the existing addresses. With these
    /// instances, the agent treats a read of the service as a large read.
    pub(super) fn crowd(self) -> impl Iterator<Item = Request> {
        let addresses = addresses_in(self.here).into_iter().flat_map(|address| std::iter::repeat_n(address, 130));
        addresses
            .enumerate()
            .map(|(number, address)| register_as(format!("crowd-{number}"), "site", &address.to_string()))
    }

    /// Returns the names that the resolvers look up.
    pub(super) fn names(self) -> Vec<Name> {
        let name = |name: &str, homes| Name { name: format!("{name}.consul"), homes };
        let mut names = vec![name("ping.service", Vec::new())];
        names.extend(["site.service", "alias.service", "chain.service"].map(|own| name(own, vec![self.here])));
        names.extend(["failover.query", "anywhere.service"].map(|any| name(any, self.others().collect())));
        for other in self.others() {
            let there = datacenter_name(other);
            names.extend(
                [format!("site.service.{there}"), format!("to-{there}.service")].map(|far| name(&far, vec![other])),
            );
        }
        names
    }
}

/// Returns the registration of an instance on a node without an agent.
fn register(service: &str, address: &str) -> Request {
    register_as(format!("{service}-{address}"), service, address)
}

fn register_as(id: String, service: &str, address: &str) -> Request {
    let node = Node { name: "outside".to_owned(), address: "192.0.2.1".to_owned(), ..Node::default() };
    let (name, address) = (service.to_owned(), address.to_owned());
    let service = Some(Service { id, name, address, port: 80, ..Service::default() });
    catalog::Request::Register(Box::new(Registration { node, service, ..Registration::default() })).into()
}
