//! Reads the node's catalog rows for a comparison, in [pages](crate::api::node_page) if they are large.
//!
//! One reply with all rows would need several times the memory of the registrations, and could exceed the size limit for
//! replies. The pages need no common snapshot, because this agent writes nothing during a comparison.

use std::sync::Arc;

use super::Registrations;
use super::sync::ReadAnswer;
use crate::api::catalog::{self, Check, Service};
use crate::api::{ReadOptions, Request, footprint, health, refined};
use crate::time::Instant;

/// The memory of a comparison above which it uses pages.
const LARGE_BYTES: usize = 4 << 20;

/// The state of comparisons in pages.
#[derive(Debug, Default)]
pub(super) struct Paging {
    /// Whether the catalog may have large rows of this node, even if their registrations are gone.
    pub(super) is_catalog_large: bool,
    /// The rows of the latest comparison, if it uses pages and has not finished.
    received: Option<Received>,
}

#[derive(Debug, Default)]
struct Received {
    /// The IDs and names of the services, which have already been compared.
    services: Vec<Arc<Service>>,
    checks: Vec<Arc<Check>>,
    /// The estimated memory of the complete rows.
    bytes: usize,
}

impl Paging {
    /// Ends a comparison, and returns whether it has used pages.
    pub(super) fn finish(&mut self) -> bool {
        let received = self.received.take();
        self.is_catalog_large = received.as_ref().is_some_and(|received| received.bytes > LARGE_BYTES);
        received.is_some()
    }
}

impl Registrations {
    /// Returns whether comparisons should use pages.
    const fn needs_pages(&self) -> bool {
        self.paging.is_catalog_large || self.registry.size().whole_comparison() > LARGE_BYTES
    }

    /// Records whether the registrations are large, because their rows outlast them. The agent calls this in every batch.
    pub(crate) const fn note_size(&mut self) {
        self.paging.is_catalog_large = self.needs_pages();
    }

    /// Sends the two reads that begin a comparison, under these request numbers.
    pub(super) fn begin_reads(&mut self, [services, checks]: [u64; 2]) {
        let uses_pages = self.needs_pages();
        self.paging.received = uses_pages.then(Received::default);

        for (number, request) in [(services, self.services_request()), (checks, self.checks_request())] {
            let request = if uses_pages { refined::Request::page(request, String::new()).into() } else { request };
            self.ask(number, "", request);
        }
    }

    fn services_request(&self) -> Request {
        catalog::Request::Node { name: self.node.name.clone(), read: ReadOptions::default() }.into()
    }

    fn checks_request(&self) -> Request {
        health::Request::Node { name: self.node.name.clone(), read: ReadOptions::default() }.into()
    }

    /// Handles the answer to the read `number`. Returns all rows of that read, or `None` if another page follows.
    pub(super) fn collect_rows(&mut self, now: Instant, number: u64, mut answer: ReadAnswer) -> Option<ReadAnswer> {
        let Some(mut received) = self.paging.received.take() else { return Some(answer) };

        let next = match &mut answer {
            ReadAnswer::Services(None) => None,
            ReadAnswer::Services(Some(node)) => {
                for row in &node.services {
                    self.compare_service(&row.id, Some(row));
                    received.bytes += footprint(row);
                    let identity = Service { id: row.id.clone(), name: row.name.clone(), ..Service::default() };
                    received.services.push(Arc::new(identity));
                }
                let last = node.services.last().map(|row| row.id.clone());
                if last.is_none() {
                    node.services = std::mem::take(&mut received.services);
                }
                last.map(|id| refined::Request::page(self.services_request(), id))
            }
            ReadAnswer::Checks(rows) => {
                let last = rows.last().map(|row| row.id.clone());
                received.bytes += footprint(rows);
                received.checks.append(rows);
                if last.is_none() {
                    *rows = std::mem::take(&mut received.checks);
                }
                last.map(|id| refined::Request::page(self.checks_request(), id))
            }
        };
        self.paging.received = Some(received);

        let Some(request) = next else { return Some(answer) };
        let number = self.sync.continue_read(now, number);
        self.ask(number, "", request);
        None
    }
}
