//! Decides whether the cluster's DNS gives a name to this agent, so that browsers may use that name.
//!
//! Accepting the whole domain would allow DNS rebinding: any service can point its name first at a web page of its own,
//! and then at an agent. A name therefore counts only if it belongs to this agent's node, whatever its address is.

use super::name::{self, Subject};
use super::{Kind, Options, Query, Question};
use crate::api::catalog::{Node, Service};
use crate::api::health::SERVER_SERVICE;
use crate::api::{Call, Consistency, Error, Reply, Response};

/// A name in the cluster's domain that may belong to this agent.
#[derive(Clone, Debug)]
pub struct OwnName {
    node: String,
    datacenter: String,
    subject: Subject,
    /// The lookup that has to confirm the name, or `None` if the name is certain.
    query: Option<Query>,
}

impl OwnName {
    /// Parses `host` for the agent of `node`. Returns `None` if the name cannot belong to that agent.
    #[must_use]
    pub fn parse(options: &Options, node: &str, is_server: bool, host: &str) -> Option<Self> {
        let name = Some(host.strip_suffix('.').unwrap_or(host)).filter(|name| name::is_valid(name))?;
        let question = Question { name: name.to_owned(), kind: Kind::A, time: 0, client: None };
        let (subject, datacenter) = name::parse(options, &question)?;
        let datacenter = datacenter.filter(|name| !name.eq_ignore_ascii_case(&options.datacenter));
        let lookup = match &subject {
            // The name encodes its address, so it cannot be rebound.
            Subject::Address(_) => None,
            // A query of another datacenter can fail over to this one.
            Subject::Query(_) => Some(subject.clone()),
            _ if datacenter.is_some() => return None,
            Subject::Node(name) if name.eq_ignore_ascii_case(node) => None,
            Subject::Service { name, tag: None } if is_server && name == SERVER_SERVICE => None,
            Subject::Service { .. } | Subject::Udp(_) => Some(Subject::Node(node.to_owned())),
            _ => return None,
        };
        let query = lookup.map(|subject| Query {
            question,
            subject,
            datacenter,
            consistency: Consistency::Stale,
            limit: usize::MAX,
        });
        Some(Self { node: node.to_owned(), datacenter: options.datacenter.clone(), subject, query })
    }

    /// Returns the call whose reply has to confirm the name, or `None` if the name is certain. `token` is the token of
    /// DNS lookups, so the outcome reveals no more than DNS does.
    #[must_use]
    pub fn call(&self, options: &Options, token: Option<&str>) -> Option<Call> {
        self.query.as_ref().map(|query| query.call_with_token(options, token))
    }

    /// Returns whether the reply to the [`call`](Self::call) confirms the name. A service's name counts even while its
    /// instance is unhealthy, so that an open page keeps working.
    ///
    /// # Errors
    /// Fails if the lookup failed.
    pub fn is_confirmed_by(&self, reply: Reply) -> Result<bool, Error> {
        Ok(match reply {
            Ok(Response::NodeServices(read)) => read.value.is_some_and(|found| {
                found.services.iter().any(|service| self.selects(service) && self.is_here(&found.node, service))
            }),
            Ok(Response::Executed(read)) => {
                read.value.datacenter.eq_ignore_ascii_case(&self.datacenter)
                    && read.value.instances.iter().any(|instance| self.is_here(&instance.node, &instance.service))
            }
            Err(error) if !super::means_no_such_name(&error) => return Err(error),
            _ => false,
        })
    }

    fn selects(&self, service: &Service) -> bool {
        let has_tag = |tag: &String| service.tags.iter().flatten().any(|other| other.eq_ignore_ascii_case(tag));
        match &self.subject {
            Subject::Service { name, tag } => {
                service.name.eq_ignore_ascii_case(name) && tag.as_ref().is_none_or(has_tag)
            }
            Subject::Udp(name) => service.name.eq_ignore_ascii_case(name),
            _ => false,
        }
    }

    /// Returns whether an instance belongs to this agent's node, and has one of that node's addresses.
    fn is_here(&self, node: &Node, service: &Service) -> bool {
        let mut addresses = node.tagged_addresses.iter().flatten().map(|(_, address)| address).chain([&node.address]);
        node.name.eq_ignore_ascii_case(&self.node)
            && (service.address.is_empty() || addresses.any(|address| *address == service.address))
    }
}
