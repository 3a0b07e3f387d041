//! Builds anti-entropy requests and handles the servers' replies. This module compares the local registrations with the
//! catalog, and builds the writes that fix the differences.

use std::collections::{BTreeMap, BTreeSet};

use super::registry::Origin;
use super::schedule::Due;
use super::sync::{
    CatalogState, Deregistered, Item, MAX_WRITE_BYTES, MAX_WRITE_CHECKS, NodeRow, ReadAnswer, Sync, SyncAction, Write,
    folded, is_transient,
};
use super::{RegistrationEvent, Registrations, RegistrationsOutput};
use crate::api::catalog::{self, Check, Deregistration, Node, Registration, Service};
use crate::api::health::{SERF_CHECK_ID, SERVER_SERVICE};
use crate::api::{Error, Reply, Request, Response, agent};
use crate::case::same_name;
use crate::peers::wire;
use crate::time::Instant;

impl Registrations {
    /// Sends all anti-entropy requests that can be sent now.
    pub(super) fn sync_catalog(&mut self, now: Instant) {
        if let Some(error) = self.sync.expire_calls(now, &mut self.rng) {
            self.notify(RegistrationEvent::ServersUnreachable { error });
        }
        loop {
            match self.sync.next_action(now) {
                SyncAction::Wait => return,
                SyncAction::Read(numbers) => return self.begin_reads(numbers),
                SyncAction::Write => {
                    // Reports go first, or the refused writes of a check that keeps changing would starve them.
                    if self.send_report(now) {
                        continue;
                    }
                    let Some((write, token, request)) = self.next_write(now) else { return };
                    let number = self.sync.begin_write(write);
                    self.ask(number, &token, request);
                }
            }
        }
    }

    pub(super) fn ask(&mut self, number: u64, token: &str, request: impl Into<Request>) {
        let output = RegistrationsOutput::Ask { number, token: token.to_owned(), request: Box::new(request.into()) };
        self.outputs.push_back(output.into());
    }

    /// Handles the reply to a request.
    pub fn handle_answer(&mut self, now: Instant, number: u64, reply: Reply) {
        let Some(reply) = self.handle_other_node(now, number, reply) else { return };
        if self.sync.is_read(number) {
            let read = match reply {
                Ok(Response::NodeServices(read)) => ReadAnswer::Services(read.value),
                Ok(Response::Checks(read)) => ReadAnswer::Checks(read.value),
                Ok(_) => return self.fail(now, Error::NoAnswer),
                // The primary datacenter cannot resolve the agent's token, but a service's own token may still work.
                Err(Error::DatacenterUnreachable(_)) => self.sync.hidden_answer(number),
                Err(error) => {
                    self.paging.is_catalog_large |= matches!(error, Error::AnswerTooLarge { .. });
                    return self.fail(now, error);
                }
            };
            let Some(read) = self.collect_rows(now, number, read) else { return };
            if let Some(catalog_state) = self.sync.read(number, read) {
                self.compare(now, &catalog_state);
            }
            return;
        }
        let Some(mut write) = self.sync.finish_write(number) else { return };
        match reply {
            Err(error) if is_transient(&error) => self.fail(now, error),
            reply if write.is_tag_read => self.handle_tags(now, &write.service, reply),
            reply if write.is_report => self.handle_reported(now, &write, reply),
            Ok(_) => {
                self.sync.handle_written(now, &write);
                for (item, _) in &write.items {
                    self.notify(RegistrationEvent::Synced { what: describe(item), registered: write.registers });
                }
            }
            Err(error) if self.sync.try_fallback(&write, &error, self.tokens.default.is_some()) => {}
            Err(error) if self.try_spare_token(&write, &error) => {}
            // The write may combine a new check with the results of existing ones, which the quota accepts.
            Err(error) if error.is_over_quota() && matches!(write.items[..], [(Item::Check(_), _), _, ..]) => {
                self.sync.splits_checks = true;
            }
            Err(error) => {
                if error.is_over_quota() {
                    // Only the service counts as refused. Its checks stay dirty, and are written without it.
                    write.items.truncate(1);
                }
                let what = write.items.first().map_or_else(|| "the node".to_owned(), |(item, _)| describe(item));
                self.sync.handle_refused(now, &write, &error, &what, &mut self.rng);
                self.notify(RegistrationEvent::Refused {
                    what,
                    error,
                    retry_in: self.sync.next_comparison().since(now),
                });
            }
        }
    }

    fn fail(&mut self, now: Instant, error: Error) {
        if !is_transient(&error) {
            self.startup.give_up_syncing();
        }
        if let Some(error) = self.sync.fail(now, error, &mut self.rng) {
            self.notify(RegistrationEvent::ServersUnreachable { error });
        }
        // A failed node stays out of discovery until this sync succeeds, so skip the usual backoff.
        if self.advertises_syncing() {
            self.sync.handle_new_leader(now, &mut self.rng);
        }
    }

    /// Returns the next write with its token and request. Skips writes that would conflict with a pending write.
    fn next_write(&mut self, now: Instant) -> Option<(Write, String, Request)> {
        if self.sync.node() == NodeRow::Differs {
            let write = self.write(now, String::new(), Vec::new(), true);
            return Some((write, String::new(), self.registration(None, Vec::new())));
        }

        let item = self.item_to_write()?;
        if let Some(deregistered) = self.sync.deregistered(&item) {
            let Deregistered { token, uses_own_token, service } = deregistered;
            let token = if *uses_own_token { self.tokens.of(token, Origin::Client) } else { "" };
            let (write, request) = self.deregister(now, &item, service);
            return Some((write, token.to_owned(), request));
        }
        if let Item::Service(id) = &item
            && let Some(request) = self.tag_read(id)
        {
            let read = Write { is_tag_read: true, ..self.write(now, id.clone(), Vec::new(), false) };
            return Some((read, String::new(), request));
        }
        let (service, token) = match &item {
            Item::Service(id) => {
                let service = self.registry.service(id)?;
                (id.clone(), self.tokens.of(&service.token, service.origin).to_owned())
            }
            Item::Check(id) => {
                let check = self.registry.check(id)?;
                (check.entry.service_id.clone(), self.tokens.of(&check.token, check.origin).to_owned())
            }
        };
        if self.sync.take_displaced(&item) {
            let (mut write, request) = self.deregister(now, &item, &service);
            // No change has revision 0, so the item stays dirty.
            write.items = vec![(item, 0)];
            return Some((write, String::new(), request));
        }
        let mut items: Vec<Item> = Vec::new();
        items.extend(matches!(item, Item::Service(_)).then(|| item.clone()));
        if self.sync.splits_checks && items.is_empty() {
            items.push(item.clone());
        } else {
            items.extend(self.checks_to_write(&service, &token));
        }
        let registered = match &item {
            Item::Service(id) => self.registry.service(id).map(|service| service.entry.clone()),
            Item::Check(_) => None,
        };
        Some(self.register(now, service, items, token, registered))
    }

    /// Returns the next service or check to sync to the catalog.
    ///
    /// Skips a deregistration if a registered item has the same ID apart from case, and writes that item instead.
    /// Catalog IDs are case-insensitive, so deregistering `web` would also remove a newly registered `Web`.
    fn item_to_write(&mut self) -> Option<Item> {
        loop {
            let item = self.sync.dirty().map(|(item, _)| item).find(|item| self.may_write(item))?.clone();
            let Some(same_id_item) = self.sync.deregistered(&item).and_then(|_| self.same_id_item(&item)) else {
                return Some(item);
            };
            self.sync.settle(&item);
            self.sync.touch(same_id_item);
        }
    }

    /// Returns the registered item that has the same ID as `item`. IDs are compared case-insensitively, as in the
    /// catalog.
    fn same_id_item(&self, item: &Item) -> Option<Item> {
        match item {
            Item::Service(id) => self.services_like(id).next().map(|service| Item::Service(service.id.clone())),
            Item::Check(id) => self.checks_like(id).next().map(|check| Item::Check(check.id.clone())),
        }
    }

    /// Returns the out-of-sync checks of `service`, or of the node if `service` is empty. Includes only checks that use
    /// `token`, and only as many as fit in one write.
    fn checks_to_write(&self, service: &str, token: &str) -> Vec<Item> {
        let mut items = Vec::new();
        let mut bytes = 0;
        // Search the shorter list. A node or a service can have thousands of checks, and so can a backlog.
        let are_fewer_dirty = self.sync.dirty().len() < self.registry.count_checks_of(service);
        let dirty = self.sync.dirty().filter_map(|(item, _)| if let Item::Check(id) = item { Some(id) } else { None });
        let ids: Box<dyn Iterator<Item = &String>> =
            if are_fewer_dirty { Box::new(dirty) } else { Box::new(self.registry.checks_of(service)) };

        for id in ids {
            let item = Item::Check(id.clone());
            let Some(check) = self.registry.check(id).filter(|it| it.entry.service_id == service) else { continue };
            let is_ready =
                self.sync.is_dirty(&item) && !self.sync.is_busy("", Some(&item)) && !self.sync.is_displaced(&item);
            if !is_ready || self.delays_check(id, service) || self.tokens.of(&check.token, check.origin) != token {
                continue;
            }
            bytes += wire::size(&check.entry);
            if items.len() >= MAX_WRITE_CHECKS || (bytes > MAX_WRITE_BYTES && !items.is_empty()) {
                break;
            }
            items.push(item);
        }
        items
    }

    /// Returns whether an item can be written now: no pending write conflicts with it, and no other item must be
    /// written first.
    fn may_write(&self, item: &Item) -> bool {
        let check = match item {
            Item::Service(id) => return !self.sync.is_busy(id, None) && !self.delays_service(id),
            Item::Check(id) => id,
        };
        let service = match self.sync.deregistered(item) {
            Some(deregistered) => &deregistered.service,
            None => match self.registry.check(check) {
                Some(check) => &check.entry.service_id,
                None => return false,
            },
        };
        let after = !service.is_empty() && self.sync.is_dirty(&Item::Service(service.clone()));
        !after && !self.sync.is_busy(service, Some(item)) && !self.delays_check(check, service)
    }

    /// Returns a write that registers a service, checks, or both. The write also includes the node.
    fn register(
        &mut self,
        now: Instant,
        service: String,
        items: Vec<Item>,
        token: String,
        registered: Option<Service>,
    ) -> (Write, String, Request) {
        let mut checks = Vec::new();
        for item in &items {
            let Item::Check(id) = item else { continue };
            // This write includes the output, so the deferred output update is no longer needed.
            self.schedule.clear(&Due::Output(id.clone()));
            checks.extend(self.registry.check(id).map(|check| check.entry.clone()));
        }
        let request = self.registration(registered, checks);
        (self.write(now, service, items, true), token, request)
    }

    /// Lets the token of a deregistration request remove an unconfirmed item from the catalog. The item's own token may
    /// have been deleted, and no comparison finds a row that the agent's token cannot read.
    pub(crate) fn remove_as_caller(&mut self, request: &agent::Request, token: &str) {
        let item = match request {
            agent::Request::DeregisterService { id } => Item::Service(id.clone()),
            agent::Request::DeregisterCheck { id } => Item::Check(id.clone()),
            _ => return,
        };
        // Only an agent that enforces the rules knows that the caller's token is sufficient.
        if self.enforces_rules && !token.is_empty() {
            self.sync.replace_removal_token(&item, token);
        }
    }

    /// Returns a write that deregisters a service or a check. For a check, `of` is the ID of its service.
    fn deregister(&self, now: Instant, item: &Item, of: &str) -> (Write, Request) {
        let node = self.node.name.clone();
        let (service, deregistration) = match item {
            Item::Service(id) => {
                (id.clone(), Deregistration { node, service_id: id.clone(), ..Deregistration::default() })
            }
            Item::Check(id) => {
                (of.to_owned(), Deregistration { node, check_id: id.clone(), ..Deregistration::default() })
            }
        };
        (self.write(now, service, vec![item.clone()], false), catalog::Request::Deregister(deregistration).into())
    }

    fn write(&self, since: Instant, service: String, items: Vec<Item>, registers: bool) -> Write {
        let items = items
            .into_iter()
            .map(|item| {
                let revision = self.sync.revision_of(&item).unwrap_or(0);
                (item, revision)
            })
            .collect();
        Write { service, items, registers, is_report: false, is_tag_read: false, node: self.sync.node(), since }
    }

    fn registration(&self, service: Option<Service>, checks: Vec<Check>) -> Request {
        let registration = Box::new(Registration { node: self.node.clone(), service, checks });
        match self.sync.node() {
            NodeRow::Keep => catalog::Request::RegisterKeepingNode(registration).into(),
            _ => catalog::Request::Register(registration).into(),
        }
    }

    /// Finds all differences between the registrations and the catalog.
    fn compare(&mut self, now: Instant, catalog_state: &CatalogState) {
        let node = catalog_state.node.as_ref().map(|node| &*node.node);
        self.sync.note_node(node.is_some_and(|node| is_same_node(node, &self.node)));
        self.catalog_node = catalog_state.node.as_ref().map(|node| node.node.clone());
        let services: BTreeMap<&str, &Service> = catalog_state
            .node
            .iter()
            .flat_map(|node| &node.services)
            .map(|service| (service.id.as_str(), &**service))
            .collect();
        let checks: BTreeMap<&str, &Check> =
            catalog_state.checks.iter().map(|check| (check.id.as_str(), &**check)).collect();
        let is_in_catalog = |item: &Item| match item {
            Item::Service(id) => services.contains_key(id.as_str()),
            Item::Check(id) => checks.contains_key(id.as_str()),
        };
        for item in self.sync.deregistered_items() {
            // The agent's token may be unable to see items that another token has registered.
            let had_token = self.sync.deregistered(&item).is_some_and(|deregistered| !deregistered.token.is_empty());
            if !is_in_catalog(&item) && !had_token {
                self.sync.settle(&item);
            }
        }
        let mut refused = Vec::new();
        for (item, deregistered) in self.sync.refused_items() {
            match deregistered {
                _ if self.sync.deregistered(&item).is_some() => {}
                None if self.same_id_item(&item).is_some() => refused.push(item),
                Some(last) if is_in_catalog(&item) => {
                    self.sync.mark_deregistered(item, Deregistered { uses_own_token: false, ..last });
                }
                _ => self.sync.settle(&item),
            }
        }
        self.inherit_statuses(now, &services, &checks);
        self.compare_services(&services);
        self.compare_checks(&checks);
        self.find_displaced(refused, &services, &checks);
        // The previous process may have left a moment ago, and a restarted agent does not always have to refute that.
        let has_registrations = !(self.registry.services().is_empty() && self.registry.checks().is_empty());
        if self.sync.comparisons == 0 && node.is_some() && has_registrations {
            self.sync.handle_readmission(now, &mut self.rng);
        }
        if self.sync.finish_comparison(now, self.options.sync_interval, &mut self.rng) {
            self.notify(RegistrationEvent::ServersReachable);
        }
    }

    /// Finds ID conflicts among the `refused` services and checks. An item conflicts if the catalog uses its ID for a
    /// different service, for example after a snapshot restore. The item's token may then lack permission to overwrite
    /// that catalog row.
    fn find_displaced(
        &mut self,
        refused: Vec<Item>,
        services: &BTreeMap<&str, &Service>,
        checks: &BTreeMap<&str, &Check>,
    ) {
        let mut displaced = BTreeSet::new();
        if !refused.is_empty() {
            let owners = catalog_owners(services, checks);
            displaced.extend(refused.into_iter().filter(|item| {
                let (key, owner) = match item {
                    Item::Service(id) => (Item::Service(folded(id)), self.service(id).map(|service| &service.name)),
                    Item::Check(id) => (Item::Check(folded(id)), self.check(id).map(|check| &check.service_name)),
                };
                owners.get(&key).zip(owner).is_some_and(|(stored, owner)| !same_name(stored, owner))
            }));
        }
        for item in &displaced {
            let Item::Service(id) = item else { continue };
            // The catalog removes a service together with its checks.
            self.registry.checks_of(id).for_each(|check| self.sync.retry(Item::Check(check.clone())));
        }
        self.sync.set_displaced(displaced);
    }

    fn compare_services(&mut self, catalog_state: &BTreeMap<&str, &Service>) {
        // The rows of a page were compared when it arrived.
        let used_pages = self.paging.finish();
        let ids: Vec<_> = self.registry.services().keys().cloned().collect();
        for id in ids {
            let in_catalog = catalog_state.get(id.as_str()).copied();
            if !used_pages || in_catalog.is_none() {
                self.compare_service(&id, in_catalog);
            }
        }

        let known: BTreeSet<_> = self.registry.services().keys().map(String::as_str).collect();
        for id in catalog_state.keys().filter(|id| **id != SERVER_SERVICE && !known.contains(**id)) {
            mark_unknown(&mut self.sync, Item::Service((*id).to_owned()), "");
        }
    }

    /// Compares a service with its row, if the service is registered.
    pub(super) fn compare_service(&mut self, id: &str, in_catalog: Option<&Service>) {
        let Some(registered) = self.registry.service_mut(id) else { return };
        if let Some(updated) = &mut registered.updated {
            updated.needs_catalog_tags = false;
            updated.tag_edits.take_if(|_| !self.sync.is_dirty(&Item::Service(id.to_owned())));
        }
        if let Some(in_catalog) = in_catalog
            && registered.entry.enable_tag_override
            && !same_tags(&registered.entry, in_catalog)
        {
            self.changed_services.insert(id.to_owned());
            let own = registered.entry.tags.as_deref().unwrap_or_default();
            registered.entry.tags = match registered.updated.as_ref().and_then(|updated| updated.tag_edits.as_ref()) {
                Some(edits) => Some(edits.merge(own, in_catalog.tags.as_deref().unwrap_or_default())),
                None => in_catalog.tags.clone(),
            };
        }
        let same = in_catalog.is_some_and(|in_catalog| is_same_service(&registered.entry, in_catalog));
        note_comparison(&mut self.sync, Item::Service(id.to_owned()), same);
    }

    fn compare_checks(&mut self, catalog_state: &BTreeMap<&str, &Check>) {
        for (id, registered) in self.registry.checks() {
            // Ignore differences in the output while a deferred output update is scheduled.
            let is_output_deferred = self.schedule.is_set(&Due::Output(id.clone()));
            let same = catalog_state
                .get(id.as_str())
                .is_some_and(|in_catalog| is_same_check(&registered.entry, in_catalog, is_output_deferred));
            note_comparison(&mut self.sync, Item::Check(id.clone()), same);
        }
        for (id, in_catalog) in catalog_state {
            let item = Item::Check((*id).to_owned());
            let registered = self.registry.check(id).map(|check| &check.entry.service_id);
            let owner = registered.or_else(|| self.sync.deregistered(&item).map(|it| &it.service));
            if owner.is_some_and(|owner| !same_name(owner, &in_catalog.service_id)) {
                self.sync.moved.insert(item.clone());
            }
            if !same_name(id, SERF_CHECK_ID) && self.registry.check(id).is_none() {
                mark_unknown(&mut self.sync, item, &in_catalog.service_id);
            }
        }
    }
}

/// Returns the service that owns each row, as the servers determine it when they authorize a write. The name is empty
/// for a check of the node. The keys have folded IDs, and omit the rows that the leader maintains.
fn catalog_owners<'a>(
    services: &BTreeMap<&str, &'a Service>,
    checks: &BTreeMap<&str, &'a Check>,
) -> BTreeMap<Item, &'a str> {
    let mut owners = BTreeMap::new();
    for (id, service) in services.iter().filter(|(id, _)| !same_name(id, SERVER_SERVICE)) {
        owners.insert(Item::Service(folded(id)), service.name.as_str());
    }

    for (id, check) in checks.iter().filter(|(id, _)| !same_name(id, SERF_CHECK_ID)) {
        // A check of the node can have any `service_name`, and a renamed service can leave an outdated one.
        let owner = match check.service_id.as_str() {
            "" => "",
            service => owners.get(&Item::Service(folded(service))).copied().unwrap_or(check.service_name.as_str()),
        };
        owners.insert(Item::Check(folded(id)), owner);
    }
    owners
}

/// Records whether an item's entry in the catalog is up to date.
fn note_comparison(sync: &mut Sync, item: Item, same: bool) {
    if same && !sync.uses_reports(&item) {
        sync.settle(&item);
    } else if !sync.is_dirty(&item) {
        sync.retry(item);
    }
}

/// Marks an item for deregistration because it is in the catalog but is not registered with this agent.
fn mark_unknown(sync: &mut Sync, item: Item, service: &str) {
    if sync.deregistered(&item).is_none() {
        sync.mark_deregistered(item, Deregistered { service: service.to_owned(), ..Deregistered::default() });
    }
}

fn describe(item: &Item) -> String {
    match item {
        Item::Service(id) => format!("service '{id}'"),
        Item::Check(id) => format!("check '{id}'"),
    }
}

fn is_same_node(a: &Node, b: &Node) -> bool {
    (&a.name, &a.id, &a.address, &a.tagged_addresses, &a.meta)
        == (&b.name, &b.id, &b.address, &b.tagged_addresses, &b.meta)
}

/// Returns whether two services have the same tags. Missing tags are treated as an empty list.
fn same_tags(a: &Service, b: &Service) -> bool {
    a.tags.as_deref().unwrap_or_default() == b.tags.as_deref().unwrap_or_default()
}

fn is_same_service(a: &Service, b: &Service) -> bool {
    let shape = |service: &Service| (service.port, service.enable_tag_override);
    same_tags(a, b)
        && shape(a) == shape(b)
        && (&a.name, &a.address, &a.meta, &a.details) == (&b.name, &b.address, &b.meta, &b.details)
}

fn is_same_check(a: &Check, b: &Check, ignore_output: bool) -> bool {
    let text_fields = |check: &Check| [&check.name, &check.status, &check.notes, &check.service_id].map(Clone::clone);
    text_fields(a) == text_fields(b)
        && a.kind == b.kind
        && a.definition == b.definition
        && a.service_name == b.service_name
        && (ignore_output || a.output == b.output)
}
