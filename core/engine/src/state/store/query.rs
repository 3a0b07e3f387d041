//! The kinds of store queries, and the topics that blocking queries watch.

use super::acl::TokenTopic;
use super::catalog::CatalogTopic;
use super::prepared::QueryTopic;
use super::session::SessionTopic;
use crate::api;

/// The part of the store that a query reads. Topics cover all tables except the key-value table.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Topic {
    /// A part of the catalog.
    Catalog(CatalogTopic),
    /// A set of sessions.
    Sessions(SessionTopic),
    /// A set of prepared queries.
    Queries(QueryTopic),
    /// A set of ACL records.
    Tokens(TokenTopic),
}

impl Topic {
    /// Returns the topic that a blocking `query` watches for changes. Returns `None` for KV reads and for writes.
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

/// A request, classified by the table that it reads.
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
    /// A request for the definitions of prepared queries. The store alone cannot execute a prepared query.
    Prepared(&'a api::prepared::Request),
    /// A request for tokens.
    Acl(&'a api::acl::Request),
}

/// Implements the conversions into [`StoreQuery`] for the request types that read a table.
macro_rules! queries_of {
    ($($subject:ident => $variant:ident),+ $(,)?) => {
        impl<'a> StoreQuery<'a> {
            /// Converts a request to a store query, or returns `None` if the request does not concern the store.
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
