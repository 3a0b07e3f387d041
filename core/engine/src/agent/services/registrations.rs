//! Serves requests about the services and checks registered with this agent, and connects their state machine to the
//! agent.

use super::Services;
use super::permissions::Target;
use crate::agent::action::{Action, InternalCall, Served};
use crate::agent::context::Context;
use crate::agent::file_tasks::WhenDurable;
use crate::api::health::{CRITICAL, PASSING, SERVER_SERVICE, WARNING};
use crate::api::{Call, Error, Reply, Response, ServiceUpdate, agent, catalog};
use crate::case::same_name;
use crate::config::Config;
use crate::disk::file::JobOutcome;
use crate::id::Ticket;
use crate::io::{Notice, Output};
use crate::rules::acl::Authority;
use crate::services::registrations::{
    CallerToken, Change, Counts, InternalOutput, NODE_MAINTENANCE, RegistrationsOutput,
};
use crate::time::Instant;

impl Services {
    /// Serves a request about this agent's services and checks. A change is answered once it is durable, except for an
    /// update that does not make a check's status worse.
    pub(crate) fn serve_registrations(
        &mut self,
        cx: &mut Context,
        ticket: Ticket,
        (token, authority): (&str, &Authority),
        request: agent::Request,
    ) -> Served {
        match self.permissions(&cx.config, authority).check(&request) {
            Ok(Target::Accessible) => {}
            Ok(Target::Unknown) => return Served::Now(unknown(&cx.config, request)),
            Err(error) => return Served::Now(Err(error)),
        }
        let reply = match request {
            agent::Request::Services => Ok(Response::LocalServices(self.local_services(cx, |_| true))),
            agent::Request::Checks => Ok(Response::LocalChecks(self.with_tags(self.registrations.checks()))),
            agent::Request::Service { id, .. } => self.health(authority, self.local_service(cx, &id), id),
            agent::Request::ServicesNamed(name) => {
                self.health(authority, self.local_services(cx, |service| service.name == name), name)
            }
            agent::Request::UpdateCheck { id, status, output } => {
                let updated = self.registrations.update_check(cx.now, &id, &status, output);
                if updated.is_ok() && self.registrations.await_state(&id, ticket) {
                    return Served::Later(None);
                }
                updated.map(|()| Response::Done(true))
            }
            agent::Request::DeregisterService { id } if cx.config.server && same_name(&id, SERVER_SERVICE) => {
                Err(Error::ProtectedService)
            }
            agent::Request::DeregisterService { ref id }
                if cx.config.acl.refuses_openly && self.registrations.service(id).is_none() =>
            {
                unknown(&cx.config, request)
            }
            agent::Request::DeregisterCheck { ref id }
                if cx.config.acl.refuses_openly && self.registrations.check(id).is_none() =>
            {
                unknown(&cx.config, request)
            }
            agent::Request::UpdateService(update) => {
                let change = self.update_service(cx, &update, token);
                return self.store_change(cx, ticket, change);
            }
            request => {
                let change = self.change(cx.now, request, token);
                return self.store_change(cx, ticket, change);
            }
        };
        Served::Now(reply)
    }

    /// Applies an update of a service. Returns the resulting changes to the state files.
    fn update_service(&mut self, cx: &Context, update: &ServiceUpdate, token: &str) -> Result<Change, Error> {
        if update.id == SERVER_SERVICE && self.has_server_service(cx) {
            return Err(Error::BadDefinition(format!("the built-in service {SERVER_SERVICE:?} cannot be updated")));
        }
        if self.registrations.is_backlog_full() {
            return Err(Error::DiskFull);
        }

        // If only the servers enforce rules for services, they must see the caller's token, as for a registration.
        let is_unchecked = cx.config.acl.is_on() && !cx.config.acl.enforced.version_8;
        let token = if is_unchecked { CallerToken::Replaces(token) } else { CallerToken::Spare(token) };
        self.registrations.apply_update(cx.now, update, token)
    }

    /// Begins to store a change. If there is nothing to write, answers the call at once.
    fn store_change(&mut self, cx: &mut Context, ticket: Ticket, change: Result<Change, Error>) -> Served {
        match change.map(|change| self.registrations.store(change, Some(ticket))) {
            Ok(true) => {
                self.begin_writes(cx);
                Served::Later(None)
            }
            stored => Served::Now(stored.map(|_| Response::Done(true))),
        }
    }

    /// Returns the numbers of services and checks, including the built-in `consul` service on a server.
    pub(crate) fn counts(&self, cx: &Context) -> Counts {
        let counts = self.registrations.counts();
        Counts { services: counts.services + usize::from(self.has_server_service(cx)), ..counts }
    }

    /// Returns whether this agent has the built-in `consul` service. A server has that service unless a registered
    /// service uses the same ID.
    fn has_server_service(&self, cx: &Context) -> bool {
        cx.config.server && self.registrations.service(SERVER_SERVICE).is_none()
    }

    fn server_service(&self, cx: &Context) -> Option<catalog::Service> {
        self.has_server_service(cx).then(|| catalog::Service::of_server(&cx.config.name, cx.config.address.port()))
    }

    /// Returns the services for which `is_wanted` is true, sorted by ID. On a server, this includes the built-in
    /// `consul` service.
    fn local_services(&self, cx: &Context, is_wanted: impl Fn(&catalog::Service) -> bool) -> Vec<catalog::Service> {
        let own = self.server_service(cx);
        let mut services: Vec<_> =
            self.registrations.services().chain(&own).filter(|service| is_wanted(service)).cloned().collect();
        services.sort_unstable_by(|a, b| a.id.cmp(&b.id));
        services
    }

    fn local_service(&self, cx: &Context, id: &str) -> Option<catalog::Service> {
        self.registrations.service(id).cloned().or_else(|| self.server_service(cx).filter(|own| own.id == id))
    }

    /// Returns whether the service with this ID exists, is readable by the caller, and has this content hash.
    pub(crate) fn has_hash(&self, cx: &Context, authority: &Authority, id: &str, hash: &str) -> bool {
        let is_visible =
            |service: &catalog::Service| !authority.has_version_8() || authority.may_read_service(&service.name);
        !hash.is_empty()
            && self.local_service(cx, id).filter(is_visible).is_some_and(|service| service.content_hash() == hash)
    }

    /// Returns copies of `checks`, each with the tags of its service.
    fn with_tags<'a>(&self, checks: impl Iterator<Item = &'a catalog::Check>) -> Vec<catalog::Check> {
        let tags = |id| self.registrations.service(id).and_then(|service| service.tags.clone()).unwrap_or_default();
        checks.map(|check| catalog::Check { service_tags: tags(&check.service_id), ..check.clone() }).collect()
    }

    /// Returns each service in `found` with its own checks and the node's checks.
    ///
    /// If the caller may not read the node, the node's passing checks are omitted. Its failing checks still affect the
    /// service's health, so they are included with their status but without their IDs.
    fn health(
        &self,
        authority: &Authority,
        found: impl IntoIterator<Item = catalog::Service>,
        asked: String,
    ) -> Result<Response, Error> {
        let visible = |mut check: catalog::Check| {
            // The initial status in a configuration file says nothing about the service after a restart.
            if self.registrations.has_placeholder(&check.id) {
                CRITICAL.clone_into(&mut check.status);
            }
            if !check.service_id.is_empty() || authority.may_read_node(&check.node) {
                return Some(check);
            }
            let kind = if check.id == NODE_MAINTENANCE { check.kind } else { String::new() };
            (check.status != PASSING).then(|| catalog::Check {
                status: check.status,
                kind,
                ..catalog::Check::default()
            })
        };
        let with_checks = |service: catalog::Service| {
            let mut checks =
                self.with_tags(self.registrations.checks_of("").chain(self.registrations.checks_of(&service.id)));
            checks.sort_by(|one, other| one.id.cmp(&other.id));
            (service, checks.into_iter().filter_map(visible).collect())
        };
        let found: Vec<_> = found.into_iter().map(with_checks).collect();
        if found.is_empty() { Err(Error::ServiceNotRegistered(asked)) } else { Ok(Response::LocalHealth(found)) }
    }

    /// Applies a request that changes the registrations. Returns the resulting changes to the state files.
    fn change(&mut self, now: Instant, request: agent::Request, token: &str) -> Result<Change, Error> {
        let default_to_caller_token = |own: &mut String| {
            if own.is_empty() {
                token.clone_into(own);
            }
        };
        let is_registration = matches!(
            request,
            agent::Request::RegisterService(_) | agent::Request::ReplaceService(_) | agent::Request::RegisterCheck(_)
        );
        if is_registration && self.registrations.is_backlog_full() {
            return Err(Error::DiskFull);
        }

        match request {
            agent::Request::RegisterService(mut definition) => {
                default_to_caller_token(&mut definition.token);
                self.registrations.apply_service(now, &definition)
            }
            agent::Request::ReplaceService(mut definition) => {
                default_to_caller_token(&mut definition.token);
                self.registrations.apply_replacement(now, &definition)
            }
            agent::Request::RegisterCheck(mut definition) => {
                default_to_caller_token(&mut definition.token);
                self.registrations.apply_check(now, &definition)
            }
            agent::Request::DeregisterService { ref id } => {
                let change = self.registrations.apply_service_removal(id)?;
                self.registrations.remove_as_caller(&request, token);
                Ok(change)
            }
            agent::Request::DeregisterCheck { ref id } => {
                let change = self.registrations.apply_check_removal(id)?;
                self.registrations.remove_as_caller(&request, token);
                Ok(change)
            }
            agent::Request::ServiceMaintenance { id, enable, reason } => {
                self.registrations.apply_maintenance(now, Some(&id), enable, (&reason, token))
            }
            agent::Request::NodeMaintenance { enable, reason } => {
                self.registrations.apply_maintenance(now, None, enable, (&reason, token))
            }
            agent::Request::Redefine(definitions) => self.registrations.apply_reload(now, &definitions),
            other => unreachable!("{other:?} is not a registration request"),
        }
    }

    /// Starts a file task for each change that can be stored now.
    fn begin_writes(&mut self, cx: &mut Context) {
        while let Some((number, files)) = self.registrations.poll_write() {
            if !cx.change_states(files, WhenDurable::Registration(number)) {
                // The change only had to wait for an earlier one.
                for ticket in self.registrations.finish_write(cx.now, number, JobOutcome::Done) {
                    cx.act(Action::Reply(ticket, Ok(Response::Done(true))));
                }
            }
        }
    }

    /// Ends the write of a change, and begins those that have waited for it. Returns the calls to answer.
    pub(crate) fn finish_write(&mut self, cx: &mut Context, number: u64, outcome: JobOutcome) -> Vec<Ticket> {
        let tickets = self.registrations.finish_write(cx.now, number, outcome);
        self.begin_writes(cx);
        tickets
    }

    /// Returns the time until which a read of local health waits for the first statuses after the agent's start, or
    /// `None` if the request can be served now.
    pub(crate) fn await_health(
        &mut self,
        cx: &Context,
        authority: &Authority,
        request: &agent::Request,
        opened: Instant,
    ) -> Option<Instant> {
        if self.registrations.missing_statuses() == 0 {
            return None;
        }
        let services = match request {
            agent::Request::Service { id, known, wait: None } if known.is_empty() => {
                Vec::from_iter(self.local_service(cx, id))
            }
            agent::Request::ServicesNamed(name) => self.local_services(cx, |service| service.name == *name),
            _ => return None,
        };
        // A delay would reveal that a hidden service exists.
        if !matches!(self.permissions(&cx.config, authority).check(request), Ok(Target::Accessible)) {
            return None;
        }

        let deadlines = services.iter().filter_map(|service| self.registrations.await_health(&service.id, opened));
        deadlines.max().filter(|until| cx.now < *until)
    }

    /// Returns whether a check may have got its first status since the last call.
    pub(crate) fn take_new_statuses(&mut self) -> bool {
        let missing = self.registrations.missing_statuses();
        self.missing_statuses.replace(missing) != Some(missing)
    }

    /// Drains the outputs of checks and anti-entropy.
    pub(crate) fn poll_registrations(&mut self, cx: &mut Context) {
        self.registrations.follow_tokens(&cx.config.acl);
        self.begin_writes(cx);
        while let Some(output) = self.registrations.poll_internal_output() {
            match output {
                InternalOutput::Public(output) => self.perform_registrations_output(cx, output),
                InternalOutput::Report { number, report } => cx.act(Action::ReportChecks { number, report }),
            }
        }
    }

    fn perform_registrations_output(&mut self, cx: &mut Context, output: RegistrationsOutput) {
        match output {
            RegistrationsOutput::RunCheck(probe) => cx.output(Output::RunCheck(probe)),
            RegistrationsOutput::CancelCheck(probe) => cx.output(Output::CancelCheck(probe)),
            RegistrationsOutput::Ask { number, token, request } => {
                let token = (!token.is_empty()).then_some(token);
                let call = Call { datacenter: None, token, request: *request };
                cx.act(Action::Call(InternalCall::Registrations(number), call));
            }
            RegistrationsOutput::PersistStates(changes) => match self.registrations.unsynced_batch() {
                Some(same_size) => cx.write_unsynced(changes, same_size, WhenDurable::CheckStates),
                None => drop(cx.change_states(changes, WhenDurable::CheckStates)),
            },
            RegistrationsOutput::Persist(changes) => drop(cx.change_states(changes, WhenDurable::Nothing)),
            RegistrationsOutput::Tell(event) => cx.notify(Notice::Local(event)),
        }
    }
}

/// Returns the reply for a service or check that is absent or hidden from the caller.
fn unknown(config: &Config, request: agent::Request) -> Reply {
    Err(match request {
        agent::Request::DeregisterService { id } if id.is_empty() && !config.acl.refuses_openly => {
            Error::MissingServiceId
        }
        agent::Request::DeregisterCheck { id } if id.is_empty() && !config.acl.refuses_openly => Error::MissingCheckId,
        agent::Request::DeregisterService { .. } | agent::Request::DeregisterCheck { .. }
            if !config.acl.refuses_openly =>
        {
            return Ok(Response::Done(true));
        }
        agent::Request::DeregisterService { id } => Error::Invalid(format!("Unknown service {id:?}")),
        agent::Request::DeregisterCheck { id } => Error::Invalid(format!("Unknown check {id:?}")),
        agent::Request::Service { id, .. } | agent::Request::ServiceMaintenance { id, .. } => {
            Error::ServiceNotRegistered(id)
        }
        agent::Request::UpdateService(update) => Error::ServiceNotRegistered(update.id),
        agent::Request::UpdateCheck { id, status, .. } if [PASSING, WARNING, CRITICAL].contains(&&*status) => {
            Error::NoTtl(id)
        }
        agent::Request::UpdateCheck { status, .. } => Error::BadCheckStatus(status),
        agent::Request::RegisterCheck(check) => Error::NoSuchService(check.service_id),
        other => unreachable!("{other:?} does not refer to a service or check by ID"),
    })
}
