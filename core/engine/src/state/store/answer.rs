//! The deprecated query result types of release 0.1.0. Use [`Store::read`], which returns a [`QueryResult`].
#![allow(deprecated)]

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{QueryResult, Store, StoreQuery};
use crate::api::catalog::{Check, Node};
use crate::api::session::Session;
use crate::api::{self, Error, Response};
use crate::id::Index;

/// The answer to a query.
#[deprecated(note = "use `QueryResult`")]
#[derive(Clone, Debug, PartialEq)]
pub struct Answer {
    /// See [`QueryResult::index`].
    pub index: Index,
    /// See [`QueryResult::changed`].
    pub changed: Index,
    /// The result.
    pub body: Body,
}

/// The result of a query, with one variant for each kind of request.
#[deprecated(note = "use `api::Response`")]
#[derive(Clone, Debug, PartialEq)]
pub enum Body {
    /// Entries, in the byte order of their keys.
    Entries(api::kv::Entries),
    /// Keys, in byte order.
    Keys(Vec<api::kv::Key>),
    /// Nodes.
    Nodes(Vec<Arc<Node>>),
    /// The names of services, with their tags.
    ServiceNames(BTreeMap<String, Vec<String>>),
    /// The instances of a service.
    Instances(Vec<api::catalog::Instance>),
    /// A node with its services.
    NodeServices(Option<api::catalog::NodeServices>),
    /// Checks.
    Checks(Vec<Arc<Check>>),
    /// The instances of a service, with their checks.
    HealthOf(Vec<api::health::Instance>),
    /// The coordinates of nodes.
    Coordinates(Vec<api::coordinate::NodeCoordinate>),
    /// Sessions, sorted by ID.
    Sessions(Vec<Arc<Session>>),
    /// The outcome of a transaction.
    Txn(api::txn::Outcome),
    /// Prepared queries, sorted by ID.
    Queries(api::prepared::Queries),
    /// Tokens, sorted by ID.
    Tokens(Vec<Arc<api::acl::Token>>),
    /// The token is unchanged from the version that the agent already has.
    KnownToken,
    /// The prepared query does not exist.
    NoSuchQuery,
}

impl Body {
    /// Returns whether the result is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        match self {
            Self::Entries(entries) => entries.is_empty(),
            Self::Keys(keys) => keys.is_empty(),
            Self::Nodes(nodes) => nodes.is_empty(),
            Self::ServiceNames(names) => names.is_empty(),
            Self::Instances(instances) => instances.is_empty(),
            Self::NodeServices(node) => node.is_none(),
            Self::Checks(checks) => checks.is_empty(),
            Self::HealthOf(instances) => instances.is_empty(),
            Self::Coordinates(coordinates) => coordinates.is_empty(),
            Self::Sessions(sessions) => sessions.is_empty(),
            Self::Txn(outcome) => outcome.results.is_empty(),
            Self::Queries(queries) => queries.is_empty(),
            Self::Tokens(tokens) => tokens.is_empty(),
            Self::KnownToken => false,
            Self::NoSuchQuery => true,
        }
    }
}

impl Store {
    /// Returns the answer to a query, or `None` if the request is a write or `Body` cannot represent its result.
    #[deprecated(note = "use `Store::read`")]
    #[must_use]
    pub fn query<'a>(&self, query: impl Into<StoreQuery<'a>>) -> Option<Answer> {
        self.read(query)?.try_into().ok()
    }
}

/// Converts a `QueryResult` into an `Answer`. Returns `Err` with the original reply if [`Body`] cannot represent that
/// reply.
impl TryFrom<QueryResult> for Answer {
    type Error = api::Reply;

    fn try_from(QueryResult { index, changed, reply }: QueryResult) -> Result<Self, api::Reply> {
        let body = match reply {
            Ok(Response::KvEntries(read)) => Body::Entries(read.value),
            Ok(Response::KvKeys(read)) => Body::Keys(read.value),
            Ok(Response::Nodes(read)) => Body::Nodes(read.value),
            Ok(Response::ServiceNames(read)) => Body::ServiceNames(read.value),
            Ok(Response::Instances(read)) => Body::Instances(read.value),
            Ok(Response::NodeServices(read)) => Body::NodeServices(read.value),
            Ok(Response::Checks(read)) => Body::Checks(read.value),
            Ok(Response::HealthOf(read)) => Body::HealthOf(read.value),
            Ok(Response::NodeCoordinates(read)) => Body::Coordinates(read.value),
            Ok(Response::Sessions(read)) => Body::Sessions(read.value),
            Ok(Response::Txn(outcome)) => Body::Txn(outcome),
            Ok(Response::Queries(read)) => Body::Queries(read.value),
            Ok(Response::Tokens(read)) => Body::Tokens(read.value),
            Ok(Response::TokenUnchanged) => Body::KnownToken,
            Err(Error::NoSuchQuery) => Body::NoSuchQuery,
            other => return Err(other),
        };
        Ok(Self { index, changed, body })
    }
}
