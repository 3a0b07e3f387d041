//! Determines which catalog writes a client's call waits for. `waits.rs` tracks the waiting calls.
//!
//! The rows that a request names are compared before and after the request. An identical registration or a new output
//! makes no difference, so periodic calls never depend on the servers.

use std::collections::BTreeMap;

use super::item::Item;
use super::{Registrations, maintenance_id};
use crate::api::agent::Request;
use crate::api::catalog::{Check, Service};
use crate::id::Ticket;
use crate::time::Instant;

/// The rows that a request may change, as they were before the request.
#[derive(Debug)]
pub(crate) struct RowsBefore {
    /// A check, or a service with its checks.
    target: Item,
    rows: BTreeMap<Item, Row>,
}

#[derive(Debug, PartialEq)]
enum Row {
    Service(Service),
    /// A check without its output.
    Check(Check),
}

impl Registrations {
    /// Returns the rows that `request` may change, or `None` if the request never waits for the catalog.
    pub(crate) fn rows_before(&self, request: &Request) -> Option<RowsBefore> {
        let id_or_name = |id: &str, name: &str| if id.is_empty() { name } else { id }.to_owned();
        let target = match request {
            Request::RegisterService(service) | Request::ReplaceService(service) => {
                Item::Service(id_or_name(&service.id, &service.name))
            }
            Request::UpdateService(update) => Item::Service(update.id.clone()),
            Request::DeregisterService { id } => Item::Service(id.clone()),
            Request::RegisterCheck(check) => Item::Check(id_or_name(&check.id, &check.name)),
            // Most updates are heartbeats, which should not pay for a copy.
            Request::UpdateCheck { id, status, .. } if self.check(id)?.status == *status => return None,
            Request::UpdateCheck { id, .. } | Request::DeregisterCheck { id } => Item::Check(id.clone()),
            Request::ServiceMaintenance { id, .. } => Item::Check(maintenance_id(id)),
            Request::NodeMaintenance { .. } => Item::Check(maintenance_id("")),
            _ => return None,
        };
        Some(RowsBefore { rows: self.rows_of(&target), target })
    }

    /// Makes a call wait for the rows that have changed since `before`. Returns whether the call waits.
    pub(crate) fn await_catalog(&mut self, now: Instant, ticket: Ticket, before: RowsBefore) -> bool {
        if self.is_sync_paused {
            return false;
        }

        let RowsBefore { target, rows: mut old_rows } = before;
        let mut changed = Vec::new();
        for (item, row) in self.rows_of(&target) {
            if old_rows.remove(&item) != Some(row) {
                changed.push(item);
            }
        }
        // The remaining rows have been deregistered.
        changed.extend(old_rows.into_keys());

        self.sync.await_items(now, ticket, changed)
    }

    /// Returns the calls that no longer wait for the catalog.
    pub(crate) fn take_ended_waits(&mut self, now: Instant) -> Vec<Ticket> {
        if self.is_sync_paused {
            self.sync.waits.end_all();
        }
        self.sync.waits.take_ended(now)
    }

    /// Returns whether any call waits for the catalog.
    pub(crate) fn has_catalog_waits(&self) -> bool {
        self.sync.waits.poll_timeout().is_some()
    }

    fn rows_of(&self, target: &Item) -> BTreeMap<Item, Row> {
        let check_row = |id: &String| {
            let check = Check { output: String::new(), ..self.check(id)?.clone() };
            Some((Item::Check(id.clone()), Row::Check(check)))
        };

        match target {
            Item::Check(id) => check_row(id).into_iter().collect(),
            Item::Service(id) => {
                let service = self.service(id).map(|service| (target.clone(), Row::Service(service.clone())));
                self.registry.checks_of(id).filter_map(check_row).chain(service).collect()
            }
        }
    }
}
