//! Catalog topics, which are the units that a blocking query can watch. Each topic has a separate modify index.

use std::sync::Arc;

use super::super::StoreQuery;
use super::Name;
use crate::api::{catalog, coordinate, health};

/// A part of the catalog that queries read. A query's result changes only if its topic changes. Query filters (tags,
/// node metadata, `passing`) do not have separate topics, so a change wakes a query even if the query's filter hides
/// the change.
///
/// As in Consul, a node's modify index advances whenever something is registered on the node. This alone does not count
/// as a change to any topic. Otherwise a change to one service would wake the watchers of every other service on the
/// same node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CatalogTopic {
    /// The list of all nodes with their fields.
    Nodes,
    /// The names of all services with their tags.
    ServiceNames,
    /// The coordinates of all nodes.
    Coordinates,
    /// All checks.
    AnyState,
    /// A node with its services.
    Node(Name),
    /// The checks of a node and of its services.
    NodeChecks(Name),
    /// The instances of a service with their nodes.
    Service(Name),
    /// The instances of a service with their nodes, service checks and node checks.
    Health(Name),
    /// The checks that were registered for a service with this name.
    ServiceChecks(Name),
    /// The checks with this status, which is case-sensitive.
    State(Arc<str>),
}

impl CatalogTopic {
    /// Returns the topic of a query, or `None` if the request is not a catalog read.
    #[must_use]
    pub fn of(query: StoreQuery<'_>) -> Option<Self> {
        Some(match query {
            StoreQuery::Kv(_)
            | StoreQuery::Session(_)
            | StoreQuery::Txn(_)
            | StoreQuery::Prepared(_)
            | StoreQuery::Acl(_) => {
                return None;
            }
            StoreQuery::Catalog(request) => match request {
                catalog::Request::Nodes { .. } => Self::Nodes,
                catalog::Request::Services { .. } => Self::ServiceNames,
                catalog::Request::Service { name, .. } => Self::Service(Name::of(name)),
                catalog::Request::Node { name, .. } => Self::Node(Name::of(name)),
                catalog::Request::Datacenters | catalog::Request::At { .. } => return None,
                write => {
                    debug_assert!(!write.is_read(), "a read needs a topic, or its blocking queries never wake");
                    return None;
                }
            },
            StoreQuery::Health(request) => match request {
                health::Request::Node { name, .. } => Self::NodeChecks(Name::of(name)),
                health::Request::Checks { service, .. } => Self::ServiceChecks(Name::of(service)),
                health::Request::Service { name, .. } => Self::Health(Name::of(name)),
                health::Request::State { state, .. } => Self::from_state(state),
            },
            StoreQuery::Coordinate(coordinate::Request::Nodes { .. }) => Self::Coordinates,
            StoreQuery::Coordinate(coordinate::Request::Datacenters | coordinate::Request::Update(_)) => return None,
        })
    }

    /// Returns the topic of the checks in a state, which may be `any`.
    pub(crate) fn from_state(state: &str) -> Self {
        if state == health::ANY { Self::AnyState } else { Self::State(state.into()) }
    }

    /// Returns whether this is the topic of a state, and its results include `check`.
    pub(crate) fn lists(&self, check: &catalog::Check) -> bool {
        match self {
            Self::AnyState => true,
            Self::State(state) => **state == *check.status,
            _ => false,
        }
    }

    /// Returns the number and the name that represent this topic in a snapshot. This encoding must never change.
    pub(in crate::state::store) fn parts(&self) -> (u8, &str) {
        match self {
            Self::Nodes => (0, ""),
            Self::ServiceNames => (1, ""),
            Self::Coordinates => (2, ""),
            Self::AnyState => (3, ""),
            Self::Node(name) => (4, name.as_str()),
            Self::NodeChecks(name) => (5, name.as_str()),
            Self::Service(name) => (6, name.as_str()),
            Self::Health(name) => (7, name.as_str()),
            Self::ServiceChecks(name) => (8, name.as_str()),
            Self::State(state) => (9, state),
        }
    }

    /// Returns the topic with this number and name, or `None` if they are invalid.
    pub(in crate::state::store) fn from_parts(kind: u8, name: &str) -> Option<Self> {
        let named = || Name::of(name);
        let topic = match kind {
            0 => Self::Nodes,
            1 => Self::ServiceNames,
            2 => Self::Coordinates,
            3 => Self::AnyState,
            4 => Self::Node(named()),
            5 => Self::NodeChecks(named()),
            6 => Self::Service(named()),
            7 => Self::Health(named()),
            8 => Self::ServiceChecks(named()),
            9 => Self::State(name.into()),
            _ => return None,
        };
        (topic.parts() == (kind, name)).then_some(topic)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_ignore_case_and_states_do_not() {
        assert_eq!(Name::of("Web-Ä"), Name::of("wEB-ä"));
        assert_ne!(CatalogTopic::State("passing".into()), CatalogTopic::State("PASSING".into()));
    }

    #[test]
    fn topics_round_trip_through_parts() {
        let web = || Name::of("web");
        let topics = [
            CatalogTopic::Nodes,
            CatalogTopic::ServiceNames,
            CatalogTopic::Coordinates,
            CatalogTopic::AnyState,
            CatalogTopic::Node(web()),
            CatalogTopic::NodeChecks(web()),
            CatalogTopic::Service(web()),
            CatalogTopic::Health(web()),
            CatalogTopic::ServiceChecks(web()),
            CatalogTopic::State("Odd".into()),
        ];
        for (number, topic) in (0..).zip(topics) {
            let (kind, name) = topic.parts();
            assert_eq!(kind, number);
            assert_eq!(CatalogTopic::from_parts(kind, name).as_ref(), Some(&topic));
        }
        assert_eq!(CatalogTopic::from_parts(10, ""), None);
        assert_eq!(CatalogTopic::from_parts(0, "x"), None, "a list has no name");
        assert_eq!(CatalogTopic::from_parts(6, "Web"), None, "names are in small letters");
    }
}
