//! Reads one service's row from the catalog, before an update of a service with `enable_tag_override` is written.
//!
//! Other clients may have changed the row's tags, and the write must not undo that. The read takes the place of the
//! service's next write, so it follows the earlier writes and never overlaps a comparison.

use std::sync::Arc;

use super::Registrations;
use crate::api::catalog::Service;
use crate::api::txn::{self, CatalogOp, CatalogVerb, OpResult, Record};
use crate::api::{Error, ReadOptions, Reply, Request, Response};
use crate::time::Instant;

impl Registrations {
    /// Returns the read that must precede the next write of the service `id`, if there is one.
    pub(super) fn tag_read(&self, id: &str) -> Option<Request> {
        self.needs_catalog_tags(id).then(|| {
            // Only a transaction can read a single service of a node.
            let row = Service { node: self.node.name.clone(), id: id.to_owned(), ..Service::default() };
            let get = CatalogOp { verb: CatalogVerb::Get, record: Record::Service(Arc::new(row)) };
            txn::Request { ops: vec![get.into()], read: ReadOptions::default() }.into()
        })
    }

    /// Handles the reply to a [`tag_read`](Self::tag_read), which is not a transient error.
    pub(super) fn handle_tags(&mut self, now: Instant, id: &str, reply: Reply) {
        // A registration may have replaced the update.
        if !self.needs_catalog_tags(id) {
            return;
        }

        match reply {
            Ok(Response::Txn(outcome)) => {
                let row = match outcome.results.first() {
                    Some(OpResult::Catalog(Record::Service(row))) if row.id == id => Some(&**row),
                    _ => None,
                };
                self.compare_service(id, row);
            }
            // The primary datacenter cannot resolve the agent's token, but the service's own token may still work.
            Err(Error::DatacenterUnreachable(_)) => self.compare_service(id, None),
            // A comparison either finds the tags, or reports why the servers refuse the agent's reads.
            _ => self.sync.compare_now(now),
        }
    }

    fn needs_catalog_tags(&self, id: &str) -> bool {
        self.registry.service(id).and_then(|service| service.updated.as_ref()).is_some_and(|it| it.needs_catalog_tags)
    }
}
