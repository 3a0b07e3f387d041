//! A model of filtered catalog reads. It shares no code with the engine's catalog or its filter language.

use std::collections::BTreeMap;

use lictor_core::id::Index;

/// A node with one service instance and one check. Every write replaces the whole row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Row {
    pub(crate) node: &'static str,
    pub(crate) rack: &'static str,
    pub(crate) service: &'static str,
    pub(crate) tags: Vec<&'static str>,
    pub(crate) port: i64,
    pub(crate) status: &'static str,
}

/// The result of a read. Each row is represented by the serial number of the write that produced it. Rows are ordered
/// by node.
pub(crate) type Serials = Vec<usize>;

/// An HTTP route that lists rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    HealthService,
    HealthChecks,
    CatalogService,
    CatalogNodes,
}

/// A filter expression.
#[derive(Clone, Debug)]
pub(crate) enum Expression {
    Node(&'static str),
    Rack(&'static str),
    Tag(&'static str),
    Port(i64),
    Status(&'static str),
    Not(Box<Self>),
    And(Box<[Self; 2]>),
    Or(Box<[Self; 2]>),
}

impl Expression {
    fn holds(&self, row: &Row) -> bool {
        match self {
            Self::Node(node) => row.node == *node,
            Self::Rack(rack) => row.rack == *rack,
            Self::Tag(tag) => row.tags.contains(tag),
            Self::Port(port) => row.port == *port,
            Self::Status(status) => row.status == *status,
            Self::Not(inner) => !inner.holds(row),
            Self::And(both) => both.iter().all(|one| one.holds(row)),
            Self::Or(both) => both.iter().any(|one| one.holds(row)),
        }
    }
}

/// A route with its filters.
#[derive(Clone, Debug)]
pub(crate) struct Query {
    pub(crate) route: Route,
    /// The service name in the path, or `None` for the node list.
    pub(crate) service: Option<&'static str>,
    pub(crate) tags: Vec<&'static str>,
    pub(crate) passing: bool,
    /// The value of `?node-meta=rack:`.
    pub(crate) rack: Option<&'static str>,
    pub(crate) expression: Option<Expression>,
}

impl Query {
    fn selects(&self, row: &Row) -> bool {
        self.service.is_none_or(|service| row.service == service)
            && self.tags.iter().all(|tag| row.tags.contains(tag))
            && (!self.passing || row.status == "passing")
            && self.rack.is_none_or(|rack| row.rack == rack)
            && self.expression.as_ref().is_none_or(|expression| expression.holds(row))
    }

    pub(crate) fn has_filter(&self) -> bool {
        !self.tags.is_empty() || self.passing || self.rack.is_some() || self.expression.is_some()
    }
}

/// The rows after each committed write.
#[derive(Debug, Default)]
pub(crate) struct History {
    /// The row of each write that was sent, by serial number.
    pub(crate) rows: Vec<Row>,
    /// For each committed write, its log index and the resulting state. A state maps each node to the serial number of
    /// the node's last write.
    states: Vec<(Index, BTreeMap<String, usize>)>,
}

impl History {
    /// Applies a committed write to `node`. `serial` is the write's serial number, or `None` if the write removes the
    /// node.
    pub(super) fn apply(&mut self, index: Index, node: &str, serial: Option<usize>) {
        let mut state = self.states.last().map(|(_, state)| state.clone()).unwrap_or_default();
        let before = match serial {
            Some(serial) => state.insert(node.to_owned(), serial),
            None => state.remove(node),
        };
        if before != serial {
            self.states.push((index, state));
        }
    }

    /// Returns the result of a query at an index.
    pub(crate) fn result(&self, query: &Query, at: Index) -> Serials {
        let known = &self.states[..self.states.partition_point(|(index, _)| *index <= at)];
        let serials = known.last().into_iter().flat_map(|(_, state)| state.values().copied());
        serials.filter(|serial| query.selects(&self.rows[*serial])).collect()
    }

    /// Returns the indexes of the writes committed after `after`.
    pub(super) fn writes_after(&self, after: Index) -> impl Iterator<Item = Index> {
        self.states[self.states.partition_point(|(index, _)| *index <= after)..].iter().map(|(index, _)| *index)
    }

    /// Returns the index at which a write was committed.
    pub(super) fn index_of(&self, serial: usize) -> Option<Index> {
        let node = self.rows[serial].node;
        self.states.iter().find(|(_, state)| state.get(node) == Some(&serial)).map(|(index, _)| *index)
    }
}
