//! Derives a caller's result from a cache entry that several different reads share.

use std::sync::Arc;

use crate::api::catalog::{self, Filter, Node, NodeServices};
use crate::api::{Read, ReadMeta, Request, Response, health, prepared};
use crate::case::{same_name, without_case};
use crate::rng::Rng;
use crate::state::prepared::shuffle;
use crate::state::store::catalog::{is_passing, selector};

/// The part of a read that the agent evaluates itself, on the response of a wider read.
#[derive(Clone, Debug)]
pub(super) enum Selection {
    /// The whole response.
    All,
    /// Some instances of a service, with their checks.
    Health { tag: Option<String>, filter: Filter, passing: bool },
    /// Some instances of a service, without their checks.
    Catalog { tag: Option<String>, filter: Filter },
    /// The first instances of a prepared query, or all if the limit is 0.
    Executed { limit: usize },
}

impl Selection {
    /// Widens `request` to the read of its cache entry, and returns what was removed. A read that is sorted by distance
    /// or has a filter expression keeps its own entry.
    pub(super) fn take(request: &mut Request, is_dns: bool) -> Self {
        use std::mem::take;

        match request {
            Request::Health(health::Request::Service { name, tag, passing, filter, .. }) if filter.near.is_none() => {
                *name = without_case(name).into_owned();
                Self::Health { tag: take(tag), filter: take(filter), passing: take(passing) }
            }
            Request::Catalog(catalog::Request::Service { name, tag, filter, read }) if filter.near.is_none() => {
                *name = without_case(name).into_owned();
                let selection = Self::Catalog { tag: take(tag), filter: take(filter) };
                // The catalog's index ignores changes of health, but DNS uses no index.
                if is_dns {
                    let name = take(name);
                    let read = take(read);
                    let filter = Filter::default();
                    *request = health::Request::Service { name, tag: None, passing: false, filter, read }.into();
                }
                selection
            }
            Request::Prepared(prepared::Request::Execute { limit, .. }) => Self::Executed { limit: take(limit) },
            _ => Self::All,
        }
    }

    /// Returns the caller's result. `ties` are the [ties](crate::api::cached::Answer::ties) of a prepared query.
    pub(super) fn apply(&self, response: &Arc<Response>, ties: &[u32], rng: &mut Rng) -> Arc<Response> {
        let selected = match (self, &**response) {
            (Self::Health { .. }, Response::HealthOf(read)) => {
                let found: Vec<_> = self.with_checks(&read.value).collect();
                if found.len() == read.value.len() {
                    return Arc::clone(response);
                }
                Response::HealthOf(Read { meta: read.meta, value: found.into_iter().cloned().collect() })
            }
            (Self::Catalog { .. }, Response::HealthOf(read)) => {
                let without_checks = |it: &health::Instance| catalog::Instance {
                    node: Arc::clone(&it.node),
                    service: Arc::clone(&it.service),
                };
                let value = self.with_checks(&read.value).map(without_checks).collect();
                Response::Instances(Read { meta: read.meta, value })
            }
            (Self::Catalog { .. }, Response::Instances(read)) => {
                let found: Vec<_> = self.without_checks(&read.value).collect();
                if found.len() == read.value.len() {
                    return Arc::clone(response);
                }
                Response::Instances(Read { meta: read.meta, value: found.into_iter().cloned().collect() })
            }
            (Self::Executed { limit }, Response::Executed(read)) => {
                let mut read = read.clone();
                shuffle_ties(&mut read.value.instances, ties, rng);
                if *limit > 0 {
                    read.value.instances.truncate(*limit);
                }
                Response::Executed(read)
            }
            _ => return Arc::clone(response),
        };
        Arc::new(selected)
    }

    /// Returns whether two responses give the caller the same result, ignoring metadata.
    pub(super) fn has_same_result(&self, old: &Response, new: &Response) -> bool {
        match (old, new) {
            (Response::HealthOf(old), Response::HealthOf(new)) => {
                self.with_checks(&old.value).eq(self.with_checks(&new.value))
            }
            (Response::Instances(old), Response::Instances(new)) => {
                self.without_checks(&old.value).eq(self.without_checks(&new.value))
            }
            (Response::ServiceNames(old), Response::ServiceNames(new)) => old.value == new.value,
            _ => false,
        }
    }

    /// Returns the test for an instance's tags and node metadata.
    fn matcher(&self) -> impl Fn(&Node, &catalog::Service) -> bool {
        let is_selected = match self {
            Self::Health { tag, filter, .. } | Self::Catalog { tag, filter } => Some(selector(tag.as_deref(), filter)),
            Self::All | Self::Executed { .. } => None,
        };
        move |node, service| is_selected.as_ref().is_none_or(|is_selected| is_selected(node, service))
    }

    fn with_checks<'a>(&'a self, all: &'a [health::Instance]) -> impl Iterator<Item = &'a health::Instance> {
        let matches = self.matcher();
        let must_pass = matches!(self, Self::Health { passing: true, .. });
        all.iter().filter(move |it| matches(&it.node, &it.service) && (!must_pass || is_passing(it)))
    }

    fn without_checks<'a>(&'a self, all: &'a [catalog::Instance]) -> impl Iterator<Item = &'a catalog::Instance> {
        let matches = self.matcher();
        all.iter().filter(move |it| matches(&it.node, &it.service))
    }
}

/// Shuffles each run of tied instances. Instances beyond the runs keep their order.
fn shuffle_ties(mut instances: &mut [health::Instance], ties: &[u32], rng: &mut Rng) {
    for length in ties {
        let Some((run, rest)) = std::mem::take(&mut instances).split_at_mut_checked(*length as usize) else { return };
        shuffle(run, rng);
        instances = rest;
    }
}

/// Returns the lookup of the node `name` if one of the instances in `response` runs there. The result omits the node's
/// services, which DNS does not use.
pub(super) fn find_node(response: &Response, name: &str) -> Option<Response> {
    let (instances, meta): (_, ReadMeta) = match response {
        Response::HealthOf(read) => (&read.value, read.meta),
        // After a failover, the nodes belong to another datacenter.
        Response::Executed(read) if read.value.failovers == 0 => (&read.value.instances, read.meta),
        _ => return None,
    };
    let instance = instances.iter().find(|instance| same_name(&instance.node.name, name))?;
    let value = Some(NodeServices { node: Arc::clone(&instance.node), services: Vec::new() });
    Some(Response::NodeServices(Read { meta, value }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_is_found_in_any_case() {
        let node = Arc::new(Node { name: "Ärger".to_owned(), ..Node::default() });
        let instance = health::Instance { node, service: Arc::default(), checks: Vec::new() };
        let response = Response::HealthOf(Read { meta: ReadMeta::default(), value: vec![instance] });
        assert!(find_node(&response, "ärger").is_some());
        assert!(find_node(&response, "arger").is_none());
    }
}
