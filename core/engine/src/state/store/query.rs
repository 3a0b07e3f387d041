//! Queries of the store, and the topics that they wait for.

use super::acl::TokenTopic;
use super::catalog::CatalogTopic;
use super::prepared::QueryTopic;
use super::session::SessionTopic;
use crate::api;

/// The topic of a query, for everything but keys.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Topic {
    /// A topic of the catalog.
    Catalog(CatalogTopic),
    /// A topic of the sessions.
    Sessions(SessionTopic),
    /// A topic of the prepared queries.
    Queries(QueryTopic),
    /// A topic of the tokens.
    Tokens(TokenTopic),
}

impl Topic {
    /// Returns the topic of a query; `None` if it is about keys, or a write.
    #[must_use]
    pub fn of(query: StoreQuery<'_>) -> Option<Self> {
        match query {
            StoreQuery::Session(request) => SessionTopic::of(request).map(Self::Sessions),
            StoreQuery::Prepared(request) => QueryTopic::of(request).map(Self::Queries),
            StoreQuery::Acl(request) => TokenTopic::of(request).map(Self::Tokens),
            query => CatalogTopic::of(query).map(Self::Catalog),
        }
    }
}

/// A request, by the table that it reads.
#[derive(Clone, Copy, Debug)]
pub enum StoreQuery<'a> {
    /// A request for keys.
    Kv(&'a api::kv::Request),
    /// A request for nodes and services.
    Catalog(&'a api::catalog::Request),
    /// A request for checks.
    Health(&'a api::health::Request),
    /// A request for coordinates.
    Coordinate(&'a api::coordinate::Request),
    /// A request for sessions.
    Session(&'a api::session::Request),
    /// A transaction.
    Txn(&'a api::txn::Request),
    /// A request for prepared queries themselves. Executing them needs more than the store.
    Prepared(&'a api::prepared::Request),
    /// A request for tokens.
    Acl(&'a api::acl::Request),
}

/// Implements the conversion of requests into [`StoreQuery`], for the subjects that have a table.
macro_rules! queries_of {
    ($($subject:ident => $variant:ident),+ $(,)?) => {
        impl<'a> StoreQuery<'a> {
            /// Returns the query in a request; `None` if it is not about the store.
            #[must_use]
            pub fn of(request: &'a api::Request) -> Option<Self> {
                match request {
                    $(api::Request::$variant(request) => Some(Self::$variant(request)),)+
                    _ => None,
                }
            }
        }

        $(impl<'a> From<&'a api::$subject::Request> for StoreQuery<'a> {
            fn from(request: &'a api::$subject::Request) -> Self {
                Self::$variant(request)
            }
        })+
    };
}

queries_of! {
    kv => Kv,
    catalog => Catalog,
    health => Health,
    coordinate => Coordinate,
    session => Session,
    prepared => Prepared,
    acl => Acl,
    txn => Txn,
}
