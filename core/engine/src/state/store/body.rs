//! Results of queries without their envelopes, as the simulator's checkers take them.
#![expect(missing_docs, reason = "each item is that of `QueryResult` or `Response`")]

use super::{QueryResult, Store, StoreQuery};
use crate::api::{Reply, Response, catalog, health, kv};
use crate::id::Index;

#[derive(Clone, Debug, PartialEq)]
pub struct Answer {
    pub index: Index,
    pub changed: Index,
    pub body: Body,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Body {
    Entries(kv::Entries),
    Instances(Vec<catalog::Instance>),
    NodeServices(Option<catalog::NodeServices>),
    HealthOf(Vec<health::Instance>),
    Other(Box<Reply>),
}

impl Store {
    #[must_use]
    pub fn query<'a>(&self, query: impl Into<StoreQuery<'a>>) -> Option<Answer> {
        let QueryResult { index, changed, reply } = self.read(query)?;
        let body = match reply {
            Ok(Response::KvEntries(read)) => Body::Entries(read.value),
            Ok(Response::Instances(read)) => Body::Instances(read.value),
            Ok(Response::NodeServices(read)) => Body::NodeServices(read.value),
            Ok(Response::HealthOf(read)) => Body::HealthOf(read.value),
            other => Body::Other(Box::new(other)),
        };
        Some(Answer { index, changed, body })
    }
}
