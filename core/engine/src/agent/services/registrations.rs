//! Services and checks that are registered with this agent.

use super::Services;
use crate::acl::Authority;
use crate::agent::action::{Action, InternalCall, Served};
use crate::agent::context::Context;
use crate::agent::file_tasks::WhenDurable;
use crate::api::health::SERVER_SERVICE;
use crate::api::{Call, Error, Request, Response, agent, catalog};
use crate::authorize::{lacks, rule};
use crate::id::Ticket;
use crate::io::{Notice, Output};
use crate::registrations::{Counts, RegistrationsOutput, StateFileChange, is_same_id};
use crate::time::Instant;

impl Services {
    /// Checks a caller's permission for what a request names: the services and checks of this agent, and its node.
    ///
    /// # Errors
    /// With the rule that it lacks.
    pub(crate) fn check_access(&self, node: &str, request: &Request, authority: &Authority) -> Result<(), Error> {
        let Request::Agent(request) = request else { return Ok(()) };
        let need = |is_allowed, kind, name: &str, access| {
            if is_allowed { Ok(()) } else { Err(lacks(authority, rule(kind, name, access))) }
        };
        let read = |name: &str| need(authority.may_read_service(name), "service", name, "read");
        let write = |name: &str| need(authority.may_write_service(name), "service", name, "write");
        let of_node = || need(authority.may_write_node(node), "node", node, "write");
        // A missing service or check is reported by the request itself.
        let of_service = |id: &str| self.registrations.service(id).map_or(Ok(()), |service| write(&service.name));
        let of_check = |id: &str| match self.registrations.check(id) {
            Some(check) if check.service_name.is_empty() => of_node(),
            Some(check) => write(&check.service_name),
            None => Ok(()),
        };
        match request {
            _ if !authority.has_version_8() => Ok(()),
            agent::Request::Service { id, .. } => match self.registrations.service(id) {
                Some(service) => read(&service.name),
                None if id == SERVER_SERVICE => read(id),
                None => Ok(()),
            },
            agent::Request::ServicesNamed(name) => read(name),
            agent::Request::RegisterService(definition) | agent::Request::ReplaceService(definition) => {
                write(&definition.name)?;
                of_service(if definition.id.is_empty() { &definition.name } else { &definition.id })
            }
            agent::Request::DeregisterService { id } | agent::Request::ServiceMaintenance { id, .. } => of_service(id),
            agent::Request::RegisterCheck(definition) => {
                if definition.service_id.is_empty() { of_node() } else { of_service(&definition.service_id) }?;
                of_check(if definition.id.is_empty() { &definition.name } else { &definition.id })
            }
            agent::Request::DeregisterCheck { id } | agent::Request::UpdateCheck { id, .. } => of_check(id),
            agent::Request::NodeMaintenance { .. } => of_node(),
            _ => Ok(()),
        }
    }

    /// Carries out a request about this agent's services and checks. A change is answered once it is durable.
    pub(crate) fn serve_registrations(
        &mut self,
        cx: &mut Context,
        ticket: Ticket,
        token: &str,
        request: agent::Request,
    ) -> Served {
        let reply = match request {
            agent::Request::Services => Ok(Response::LocalServices(self.local_services(cx, |_| true))),
            agent::Request::Checks => Ok(Response::LocalChecks(self.local_checks(|_| true))),
            agent::Request::Service { id, .. } => self.health(self.local_service(cx, &id), id),
            agent::Request::ServicesNamed(name) => {
                self.health(self.local_services(cx, |service| service.name == name), name)
            }
            agent::Request::UpdateCheck { id, status, output } => {
                self.registrations.update_check(cx.now, &id, &status, output).map(|()| Response::Done(true))
            }
            agent::Request::DeregisterService { id } if cx.config.server && is_same_id(&id, SERVER_SERVICE) => {
                Err(Error::ProtectedService)
            }
            agent::Request::DeregisterService { id }
                if cx.config.acl.refuses_openly && self.registrations.service(&id).is_none() =>
            {
                Err(Error::Invalid(format!("Unknown service {id:?}")))
            }
            agent::Request::DeregisterCheck { id }
                if cx.config.acl.refuses_openly && self.registrations.check(&id).is_none() =>
            {
                Err(Error::Invalid(format!("Unknown check {id:?}")))
            }
            request => match self.change(cx.now, request, token) {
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

    /// Returns how many services and checks there are, with the service of servers if this is one.
    pub(crate) fn counts(&self, cx: &Context) -> Counts {
        let counts = self.registrations.counts();
        Counts { services: counts.services + usize::from(self.has_server_service(cx)), ..counts }
    }

    /// Returns whether this is a server, and its service is not registered by a client.
    fn has_server_service(&self, cx: &Context) -> bool {
        cx.config.server && self.registrations.services().all(|service| service.id != SERVER_SERVICE)
    }

    fn server_service(&self, cx: &Context) -> Option<catalog::Service> {
        self.has_server_service(cx).then(|| catalog::Service::of_server(&cx.config.name, cx.config.address.port()))
    }

    /// Returns some services by ID. That of servers counts if this is one.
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

    /// Returns whether a service exists, and has this hash of its content.
    pub(crate) fn has_hash(&self, cx: &Context, id: &str, hash: &str) -> bool {
        !hash.is_empty() && self.local_service(cx, id).is_some_and(|service| service.content_hash() == hash)
    }

    /// Returns some checks, each with the tags of its service.
    fn local_checks(&self, is_wanted: impl Fn(&catalog::Check) -> bool) -> Vec<catalog::Check> {
        let tags = |id| self.registrations.service(id).and_then(|service| service.tags.clone()).unwrap_or_default();
        let wanted = self.registrations.checks().filter(|check| is_wanted(check));
        wanted.map(|check| catalog::Check { service_tags: tags(&check.service_id), ..check.clone() }).collect()
    }

    /// Returns the services that were `found` by a name or ID, each with its checks and those of the node.
    fn health(&self, found: impl IntoIterator<Item = catalog::Service>, asked: String) -> Result<Response, Error> {
        let with_checks = |service: catalog::Service| {
            let checks =
                self.local_checks(|check| check.service_id.is_empty() || is_same_id(&check.service_id, &service.id));
            (service, checks)
        };
        let found: Vec<_> = found.into_iter().map(with_checks).collect();
        if found.is_empty() { Err(Error::ServiceNotRegistered(asked)) } else { Ok(Response::LocalHealth(found)) }
    }

    /// Changes the registrations. Returns the changes of their state files.
    fn change(&mut self, now: Instant, request: agent::Request, token: &str) -> Result<Vec<StateFileChange>, Error> {
        let or_callers = |own: &mut String| {
            if own.is_empty() {
                token.clone_into(own);
            }
        };
        match request {
            agent::Request::RegisterService(mut definition) => {
                or_callers(&mut definition.token);
                self.registrations.register_service(now, &definition)
            }
            agent::Request::ReplaceService(mut definition) => {
                or_callers(&mut definition.token);
                self.registrations.replace_service(now, &definition)
            }
            agent::Request::RegisterCheck(mut definition) => {
                or_callers(&mut definition.token);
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
            other => unreachable!("{other:?} is not about registrations"),
        }
    }

    /// Drains the outputs of checks and anti-entropy.
    pub(crate) fn poll_registrations(&mut self, cx: &mut Context) {
        while let Some(output) = self.registrations.poll_output() {
            match output {
                RegistrationsOutput::RunCheck(probe) => cx.output(Output::RunCheck(probe)),
                RegistrationsOutput::CancelCheck(probe) => cx.output(Output::CancelCheck(probe)),
                RegistrationsOutput::Ask { number, token, request } => {
                    let own = (!token.is_empty()).then_some(token);
                    let token = own.or_else(|| clients_token(cx, &request));
                    let call = Call { datacenter: None, token, request: *request };
                    cx.act(Action::Call(InternalCall::Registrations(number), call));
                }
                RegistrationsOutput::PersistStates(changes) => {
                    if !cx.change_states(changes, WhenDurable::CheckStates) {
                        self.registrations.handle_states_persisted();
                    }
                }
                RegistrationsOutput::Persist(changes) => drop(cx.change_states(changes, WhenDurable::Nothing)),
                RegistrationsOutput::Tell(event) => cx.notify(Notice::Local(event)),
            }
        }
    }
}

/// Returns the token with which the catalog is told of registrations that clients have made without one.
/// Registrations of the node itself come with the agent's own.
fn clients_token(cx: &Context, request: &Request) -> Option<String> {
    let is_of_clients = match request {
        Request::Catalog(catalog::Request::Register(told)) => told.service.is_some() || !told.checks.is_empty(),
        Request::Catalog(catalog::Request::Deregister(_)) => true,
        _ => false,
    };
    cx.config.acl.token.clone().filter(|_| is_of_clients)
}
