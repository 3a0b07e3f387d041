//! Models catalog and health requests for one user.

use std::sync::Arc;

use lictor_core::api::catalog::{Check, Deregistration, Instance, Node, NodeServices, Registration, Request, Service};
use lictor_core::api::health::{self, CRITICAL, PASSING};
use lictor_core::api::txn::Record;
use lictor_core::api::{Error, Reply, Response};
use lictor_core::id::Index;

use super::{Belongings, read};

impl Belongings {
    pub(super) fn catalog(&mut self, number: Index, request: &Request) -> Reply {
        Ok(match request {
            Request::Register(what) => {
                self.register(number, what)?;
                Response::Done(true)
            }
            Request::RegisterKeepingNode(what) => {
                let node = self.node.as_deref().unwrap_or(&what.node).clone();
                self.register(number, &Registration { node, ..Registration::clone(what) })?;
                Response::Done(true)
            }
            Request::Deregister(what) => {
                self.deregister(what);
                Response::Done(true)
            }
            Request::Node { .. } => Response::NodeServices(read(self.node.clone().map(|node| {
                let services = self.services.values().cloned().collect();
                NodeServices { node, services }
            }))),
            Request::Service { name, tag, .. } => {
                Response::Instances(read(self.instances(|service| is_one_of(service, name, tag.as_deref()))))
            }
            Request::At { address, .. } => {
                Response::Instances(read(self.instances(|service| service.address == address.to_string())))
            }
            other => unreachable!("the `users` workload never sends {other:?}"),
        })
    }

    pub(super) fn health(&self, request: &health::Request) -> Response {
        let with_tags = |check| self.with_tags(check);
        match request {
            health::Request::Node { .. } => Response::Checks(read(self.checks.values().map(with_tags).collect())),
            health::Request::Checks { service, .. } => {
                let checks = self.checks.values().filter(|check| check.service_name == *service);
                Response::Checks(read(checks.map(with_tags).collect()))
            }
            health::Request::Service { name, tag, passing, .. } => {
                let mut found = self.health_of(name, tag.as_deref());
                found.retain(|instance| !passing || instance.checks.iter().all(|check| check.status == PASSING));
                Response::HealthOf(read(found))
            }
            other => unreachable!("the `users` workload never sends {other:?}"),
        }
    }

    /// Returns a check with the tags of its service filled in, as a read returns it.
    fn with_tags(&self, check: &Arc<Check>) -> Arc<Check> {
        let tags = self.services.get(&check.service_id).and_then(|service| service.tags.clone());
        Arc::new(Check { service_tags: tags.unwrap_or_default(), ..Check::clone(check) })
    }

    /// Returns the instances of a service. Each instance includes its own checks and the node's checks.
    pub(super) fn health_of(&self, name: &str, tag: Option<&str>) -> Vec<health::Instance> {
        let found = self.instances(|service| is_one_of(service, name, tag)).into_iter();
        let with_checks = found.map(|Instance { node, service }| {
            let concerns = |check: &&Arc<Check>| check.service_id.is_empty() || check.service_id == service.id;
            let checks = self.checks.values().filter(concerns).cloned().collect();
            health::Instance { node, service, checks }
        });
        with_checks.collect()
    }

    fn instances(&self, is_wanted: impl Fn(&Service) -> bool) -> Vec<Instance> {
        let Some(node) = &self.node else { return Vec::new() };
        let wanted = self.services.values().filter(|service| is_wanted(service));
        wanted.map(|service| Instance { node: Arc::clone(node), service: Arc::clone(service) }).collect()
    }

    /// Applies a registration, and updates the indexes of the rows that it changes. A change to a service or check also
    /// advances the node's modify index.
    fn register(&mut self, number: Index, what: &Registration) -> Result<(), Error> {
        let before = self.clone();
        self.set_node(number, &what.node);
        if let Some(service) = &what.service {
            self.set_service(number, service)?;
        }
        what.checks.iter().try_for_each(|check| self.set_check(number, check))?;
        if *self != before
            && let Some(node) = &mut self.node
        {
            Arc::make_mut(node).modify_index = number;
        }
        Ok(())
    }

    fn deregister(&mut self, what: &Deregistration) {
        if !what.service_id.is_empty() {
            self.services.remove(&what.service_id);
            self.checks.retain(|_, check| check.service_id != what.service_id);
        } else if !what.check_id.is_empty() {
            self.checks.remove(&what.check_id);
        } else {
            self.node = None;
            self.services.clear();
            self.checks.clear();
        }
    }

    fn set_node(&mut self, number: Index, node: &Node) {
        let [create_index, modify_index] =
            self.node.as_ref().map_or([number; 2], |known| [known.create_index, known.modify_index]);
        let mut next = Node { create_index, modify_index, ..node.clone() };
        if self.node.as_deref() != Some(&next) {
            next.modify_index = number;
        }
        self.node = Some(Arc::new(next));
    }

    fn set_service(&mut self, number: Index, service: &Service) -> Result<(), Error> {
        let Some(node) = &self.node else { return Err(Error::MissingNodeRegistration) };
        let known = self.services.get(&service.id);
        let [create_index, modify_index] = known.map_or([number; 2], |known| [known.create_index, known.modify_index]);
        let mut next = Service { node: node.name.clone(), create_index, modify_index, ..service.clone() };
        if known.is_none_or(|known| **known != next) {
            next.modify_index = number;
        }
        self.services.insert(next.id.clone(), Arc::new(next));
        Ok(())
    }

    fn set_check(&mut self, number: Index, check: &Check) -> Result<(), Error> {
        let Some(node) = &self.node else { return Err(Error::MissingNodeRegistration) };
        let service_name = match self.services.get(&check.service_id) {
            Some(service) => service.name.clone(),
            None if check.service_id.is_empty() => String::new(),
            None => return Err(Error::MissingServiceRegistration),
        };
        let status = if check.status.is_empty() { CRITICAL } else { &check.status };
        let known = self.checks.get(&check.id);
        let [create_index, modify_index] = known.map_or([number; 2], |known| [known.create_index, known.modify_index]);
        let mut next = Check {
            node: node.name.clone(),
            status: status.to_owned(),
            service_name,
            create_index,
            modify_index,
            ..check.clone()
        };
        if known.is_none_or(|known| **known != next) {
            next.modify_index = number;
        }
        self.checks.insert(next.id.clone(), Arc::new(next));
        Ok(())
    }

    /// Returns the stored version of a record, or `None` if it does not exist.
    pub(super) fn record(&self, record: &Record) -> Option<Record> {
        match record {
            Record::Node(_) => self.node.clone().map(Record::Node),
            Record::Service(service) => self.services.get(&service.id).cloned().map(Record::Service),
            Record::Check(check) => self.checks.get(&check.id).map(|check| Record::Check(self.with_tags(check))),
        }
    }

    pub(super) fn set_record(&mut self, number: Index, record: &Record) -> Result<(), Error> {
        match record {
            Record::Node(node) => {
                self.set_node(number, node);
                Ok(())
            }
            Record::Service(service) => self.set_service(number, service),
            Record::Check(check) => self.set_check(number, check),
        }
    }

    pub(super) fn delete_record(&mut self, record: &Record) {
        let (service_id, check_id) = match record {
            Record::Node(_) => (String::new(), String::new()),
            Record::Service(service) => (service.id.clone(), String::new()),
            Record::Check(check) => (String::new(), check.id.clone()),
        };
        self.deregister(&Deregistration { node: String::new(), service_id, check_id });
    }
}

fn is_one_of(service: &Service, name: &str, tag: Option<&str>) -> bool {
    service.name == name && tag.is_none_or(|tag| service.tags.iter().flatten().any(|own| own == tag))
}
