//! Serves requests about the services and checks registered with this agent, and connects their state machine to the
//! agent.

use super::Services;
use super::permissions::Target;
use crate::agent::action::{Action, InternalCall, Served};
use crate::agent::context::Context;
use crate::agent::file_tasks::WhenDurable;
use crate::api::health::{CRITICAL, PASSING, SERVER_SERVICE, WARNING};
use crate::api::{Call, Error, Reply, Response, agent, catalog};
use crate::config::Config;
use crate::id::Ticket;
use crate::io::{Notice, Output};
use crate::rules::acl::{Access, Authority};
use crate::services::registrations::{
    Counts, NODE_MAINTENANCE, RegistrationsOutput, StateFileChange, is_same_id, mark_scripts,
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
        mut request: agent::Request,
    ) -> Served {
        match self.permissions(&cx.config, authority).check(&request) {
            Ok(Target::Accessible) => {}
            Ok(Target::Unknown) => return Served::Now(unknown(&cx.config, request)),
            Err(error) => return Served::Now(Err(error)),
        }
        if authority.agent_access(&cx.config.name) < Access::Write {
            mark_scripts(&mut request);
        }
        let reply = match request {
            agent::Request::Services => Ok(Response::LocalServices(self.local_services(cx, |_| true))),
            agent::Request::Checks => Ok(Response::LocalChecks(self.local_checks(|_| true))),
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
            agent::Request::DeregisterService { id } if cx.config.server && is_same_id(&id, SERVER_SERVICE) => {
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
            request => match self.change(cx.now, ticket, request, token) {
                Ok(changes) => {
                    if cx.change_states(changes, WhenDurable::Answer(ticket)) {
                        return Served::Later(None);
                    }
                    Ok(Response::Done(true))
                }
                Err(error) => Err(error),
            },
        };
        Served::Now(reply)
    }

    /// Returns the numbers of services and checks, including the built-in `consul` service on a server.
    pub(crate) fn counts(&self, cx: &Context) -> Counts {
        let counts = self.registrations.counts();
        Counts { services: counts.services + usize::from(self.has_server_service(cx)), ..counts }
    }

    /// Returns whether this agent has the built-in `consul` service. A server has that service unless a registered
    /// service uses the same ID.
    fn has_server_service(&self, cx: &Context) -> bool {
        cx.config.server && self.registrations.services().all(|service| service.id != SERVER_SERVICE)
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

    /// Returns the checks for which `is_wanted` is true, each with the tags of its service.
    fn local_checks(&self, is_wanted: impl Fn(&catalog::Check) -> bool) -> Vec<catalog::Check> {
        let tags = |id| self.registrations.service(id).and_then(|service| service.tags.clone()).unwrap_or_default();
        let wanted = self.registrations.checks().filter(|check| is_wanted(check));
        wanted.map(|check| catalog::Check { service_tags: tags(&check.service_id), ..check.clone() }).collect()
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
        let visible = |check: catalog::Check| {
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
            let checks = self.local_checks(|check| check.service_id.is_empty() || check.service_id == service.id);
            (service, checks.into_iter().filter_map(visible).collect())
        };
        let found: Vec<_> = found.into_iter().map(with_checks).collect();
        if found.is_empty() { Err(Error::ServiceNotRegistered(asked)) } else { Ok(Response::LocalHealth(found)) }
    }

    /// Applies a request that changes the registrations. Returns the resulting changes to the state files.
    fn change(
        &mut self,
        now: Instant,
        ticket: Ticket,
        request: agent::Request,
        token: &str,
    ) -> Result<Vec<StateFileChange>, Error> {
        let default_to_caller_token = |own: &mut String| {
            if own.is_empty() {
                token.clone_into(own);
            }
        };
        let required_service = required_service(&request).map(str::to_owned);

        let changes = match request {
            agent::Request::RegisterService(mut definition) => {
                default_to_caller_token(&mut definition.token);
                self.registrations.register_service(now, &definition)
            }
            agent::Request::ReplaceService(mut definition) => {
                default_to_caller_token(&mut definition.token);
                self.registrations.replace_service(now, &definition)
            }
            agent::Request::RegisterCheck(mut definition) => {
                default_to_caller_token(&mut definition.token);
                self.registrations.register_check(now, &definition)
            }
            agent::Request::DeregisterService { id } => self.registrations.deregister_service(&id),
            agent::Request::DeregisterCheck { id } => self.registrations.deregister_check(&id),
            agent::Request::ServiceMaintenance { id, enable, reason } => {
                self.registrations.set_service_maintenance(now, &id, enable, (&reason, token))
            }
            agent::Request::NodeMaintenance { enable, reason } => {
                self.registrations.set_node_maintenance(now, enable, (&reason, token))
            }
            agent::Request::Redefine(definitions) => self.registrations.reload(now, &definitions),
            other => unreachable!("{other:?} is not a registration request"),
        }?;
        Ok(self.registrations.begin_write(ticket, required_service.as_deref(), changes))
    }

    /// Drains the outputs of checks and anti-entropy.
    pub(crate) fn poll_registrations(&mut self, cx: &mut Context) {
        self.registrations.follow_tokens(&cx.config.acl);
        while let Some(output) = self.registrations.poll_output() {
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
}

/// Returns the ID of the existing service to which a request adds a check.
fn required_service(request: &agent::Request) -> Option<&str> {
    match request {
        agent::Request::RegisterCheck(check) if !check.service_id.is_empty() => Some(check.service_id.as_str()),
        agent::Request::ServiceMaintenance { id, enable: true, .. } => Some(id.as_str()),
        _ => None,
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
        agent::Request::UpdateCheck { id, status, .. } if [PASSING, WARNING, CRITICAL].contains(&&*status) => {
            Error::NoTtl(id)
        }
        agent::Request::UpdateCheck { status, .. } => Error::BadCheckStatus(status),
        agent::Request::RegisterCheck(check) => Error::NoSuchService(check.service_id),
        other => unreachable!("{other:?} does not refer to a service or check by ID"),
    })
}
