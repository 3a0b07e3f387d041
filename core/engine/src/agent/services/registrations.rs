//! Services and checks that are registered with this agent.

use super::Services;
use crate::acl::Authority;
use crate::agent::action::{Action, InternalCall, Served};
use crate::agent::context::Context;
use crate::agent::file_tasks::WhenDurable;
use crate::api::health::SERVER_SERVICE;
use crate::api::{Call, Error, Request, Response, agent, catalog};
use crate::id::Ticket;
use crate::io::{Notice, Output};
use crate::registrations::{Counts, RegistrationsOutput, StateFileChange, is_same_id};
use crate::time::Instant;

impl Services {
    /// Checks that a caller may change what a request names: the services and checks of this agent, and its node.
    ///
    /// # Errors
    /// If it may not.
    pub(crate) fn check_change(&self, node: &str, request: &Request, authority: &Authority) -> Result<(), Error> {
        let Request::Agent(request) = request else { return Ok(()) };
        // A missing service or check is reported by the change itself.
        let of_service = |id: &str| {
            let known = self.registrations.services().find(|service| is_same_id(&service.id, id));
            known.is_none_or(|service| authority.may_write_service(&service.name))
        };
        let of_check = |id: &str| match self.registrations.checks().find(|check| is_same_id(&check.id, id)) {
            Some(check) if check.service_name.is_empty() => authority.may_write_node(node),
            Some(check) => authority.may_write_service(&check.service_name),
            None => true,
        };
        let is_allowed = !authority.has_version_8()
            || match request {
                agent::Request::RegisterService(definition) => {
                    let id = if definition.id.is_empty() { &definition.name } else { &definition.id };
                    authority.may_write_service(&definition.name) && of_service(id)
                }
                agent::Request::DeregisterService { id } | agent::Request::ServiceMaintenance { id, .. } => {
                    of_service(id)
                }
                agent::Request::RegisterCheck(definition) => {
                    let id = if definition.id.is_empty() { &definition.name } else { &definition.id };
                    let is_of_node = definition.service_id.is_empty();
                    (!is_of_node || authority.may_write_node(node))
                        && of_service(&definition.service_id)
                        && of_check(id)
                }
                agent::Request::DeregisterCheck { id } | agent::Request::UpdateCheck { id, .. } => of_check(id),
                agent::Request::NodeMaintenance { .. } => authority.may_write_node(node),
                _ => true,
            };
        if is_allowed { Ok(()) } else { Err(Error::PermissionDenied) }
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
            agent::Request::Services => Ok(Response::LocalServices(self.local_services(cx))),
            agent::Request::Checks => Ok(Response::LocalChecks(self.registrations.checks().cloned().collect())),
            agent::Request::UpdateCheck { id, status, output } => {
                self.registrations.update_check(cx.now, &id, &status, output).map(|()| Response::Done(true))
            }
            agent::Request::DeregisterService { id } if cx.config.server && is_same_id(&id, SERVER_SERVICE) => {
                Err(Error::ProtectedService)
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

    /// Returns the services by ID, with that of servers if this is one.
    fn local_services(&self, cx: &Context) -> Vec<catalog::Service> {
        let config = &cx.config;
        let own = self.has_server_service(cx).then(|| catalog::Service::of_server(&config.name, config.address.port()));
        let mut services: Vec<_> = self.registrations.services().cloned().chain(own).collect();
        services.sort_unstable_by(|a, b| a.id.cmp(&b.id));
        services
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
