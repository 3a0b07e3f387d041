//! Renders the buttons for actions on nodes, service instances, servers and members, and performs those actions.
//!
//! A running agent owns its registrations. If anyone else changes them in the catalog, the agent reverts the change.
//! The available actions therefore depend on the node's [`Owner`]. The owner is checked again when the form is
//! submitted.

use std::sync::Arc;

use lictor_core::api::agent::{self, Member, MemberStatus};
use lictor_core::api::catalog::{self, Check, Deregistration, Node, Registration, Service};
use lictor_core::api::health::{CRITICAL, Instance, SERF_CHECK_ID, SERVER_SERVICE};
use lictor_core::api::operator::{self, ServerHealth};
use lictor_core::api::{ReadOptions, Request, Response, health};
use lictor_core::case::same_name;
use lictor_core::id::PeerId;
use lictor_core::registrations::{NODE_MAINTENANCE, SERVICE_MAINTENANCE};
use maud::{Html, html};

use super::forms::{self, Form, Submitted, conflict, done, hidden, hidden_name};
use super::reader::{Failure, Reader, Visitor};
use super::urls::Page;
use super::widgets::{Content, confirmed, name};
use crate::response::Refusal;

/// The component that keeps a node's registrations up to date.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Owner {
    /// The agent that serves the UI.
    ThisAgent,
    /// Another agent that is running.
    OtherAgent,
    /// An agent that has failed.
    FailedAgent,
    /// No agent owns the node, because it was registered directly in the catalog.
    Catalog,
}

impl Owner {
    fn of(visitor: Visitor<'_>, node: &str, checks: &[Arc<Check>]) -> Self {
        match checks.iter().find(|check| check.id == SERF_CHECK_ID) {
            _ if visitor.is_local() && same_name(node, &visitor.ui.options.node) => Self::ThisAgent,
            Some(check) if check.status == CRITICAL => Self::FailedAgent,
            Some(_) => Self::OtherAgent,
            None => Self::Catalog,
        }
    }
}

/// A node, or one service instance on the node.
struct Target {
    node: String,
    /// The service instance's ID, or an empty string if the target is the node itself.
    service: String,
}

impl Target {
    fn fields(&self, action: &str) -> Html {
        html! { (hidden("do", action)) (hidden_name("node", &self.node)) (hidden_name("service", &self.service)) }
    }

    fn label(&self) -> String {
        match &*self.service {
            "" => format!("the node {}", name(&self.node)),
            service => format!("{} on {}", name(service), name(&self.node)),
        }
    }

    fn maintenance_check(&self) -> String {
        if self.service.is_empty() {
            NODE_MAINTENANCE.to_owned()
        } else {
            [SERVICE_MAINTENANCE, &self.service].concat()
        }
    }

    fn deregistration(&self, service_id: String, check_id: String) -> Request {
        catalog::Request::Deregister(Deregistration { node: self.node.clone(), service_id, check_id }).into()
    }

    fn maintenance_button(&self, reader: &Reader<'_>, checks: &[Arc<Check>]) -> Html {
        let id = self.maintenance_check();
        if checks.iter().any(|check| same_name(&check.id, &id)) {
            let effect = format!("Clients will be sent to {} again if its checks pass.", self.label());
            return confirmed(reader.place, "End maintenance", &effect, &self.fields("resume"));
        }
        let effect =
            format!("DNS and queries for healthy instances will omit {} until maintenance ends.", self.label());
        let fields = html! {
            (self.fields("pause"))
            label { "Reason (optional)" input type="text" name="reason" autocomplete="off"; }
        };
        confirmed(reader.place, "Start maintenance", &effect, &fields)
    }

    /// Renders the CLI commands for this target. The user can run them on the agent that owns the target.
    fn instructions(&self) -> Html {
        let service = format!("'{}'", name(&self.service).replace('\'', r"'\''"));
        html! {
            details.confirm name="confirm" {
                summary { @if self.service.is_empty() { "Maintenance…" } @else { "Maintenance or deregistration…" } }
                div.explanation {
                    p {
                        "The agent on " (name(&self.node)) " owns this registration, and would undo a change made here. "
                        "Use that agent's web UI, or run on its machine:"
                    }
                    pre {
                        @if self.service.is_empty() {
                            "lictor maint -enable\nlictor maint -disable"
                        } @else {
                            "lictor maint -enable -service=" (service) "\nlictor maint -disable -service=" (service)
                            "\nlictor services deregister -id=" (service)
                        }
                    }
                }
            }
        }
    }
}

/// Renders the action buttons for a node. `checks` are the node's health checks.
pub(super) fn of_node(reader: &Reader<'_>, node: &Node, checks: &[Arc<Check>]) -> Html {
    let target = Target { node: node.name.clone(), service: String::new() };
    match Owner::of(reader.visitor, &node.name, checks) {
        Owner::ThisAgent => target.maintenance_button(reader, checks),
        Owner::OtherAgent => target.instructions(),
        Owner::FailedAgent if reader.visitor.is_local() => force_leave_button(reader, &node.name),
        Owner::FailedAgent => html! {
            p.soft { "To force this node to leave, use the web UI of an agent in " (reader.place.datacenter) "." }
        },
        Owner::Catalog => {
            let effect =
                format!("This removes {} with its services and checks, and ends its sessions.", target.label());
            html! {
                (target.maintenance_button(reader, checks))
                (confirmed(reader.place, "Deregister node", &effect, &target.fields("deregister")))
            }
        }
    }
}

/// Renders the action buttons for a service instance. The built-in server service has no actions, because the leader
/// maintains it.
pub(super) fn of_instance(reader: &Reader<'_>, instance: &Instance) -> Html {
    if instance.service.id == SERVER_SERVICE {
        return html! {};
    }
    let target = Target { node: instance.node.name.clone(), service: instance.service.id.clone() };
    let owner = Owner::of(reader.visitor, &target.node, &instance.checks);
    let comeback = match owner {
        Owner::OtherAgent => return target.instructions(),
        Owner::ThisAgent => {
            " If a configuration file defines the service, the next reload or restart registers it again."
        }
        Owner::FailedAgent => " If the failed agent comes back, it registers the service again.",
        Owner::Catalog => "",
    };
    let effect = format!("This removes {} and its checks.{comeback}", target.label());
    html! {
        @if owner != Owner::FailedAgent { (target.maintenance_button(reader, &instance.checks)) }
        (confirmed(reader.place, "Deregister", &effect, &target.fields("deregister")))
    }
}

/// Renders the button that transfers leadership to `server`, if that server is a healthy voter and not already the
/// leader.
pub(super) fn of_server(reader: &Reader<'_>, server: &ServerHealth) -> Html {
    if server.leader || !server.voter || !server.healthy {
        return html! {};
    }
    let label = server.node.clone().unwrap_or_else(|| server.address.to_string());
    let effect = format!("Writes pause briefly while {} takes over as the leader.", name(&label));
    let fields = html! { (hidden("do", "transfer")) (hidden("id", server.id.0.to_string())) };
    confirmed(reader.place, "Make leader", &effect, &fields)
}

/// Renders a button that forces a failed member to leave. Renders nothing for other members.
pub(super) fn of_member(reader: &Reader<'_>, member: &Member) -> Html {
    html! { @if member.status == MemberStatus::Failed { (force_leave_button(reader, &member.name)) } }
}

fn force_leave_button(reader: &Reader<'_>, node: &str) -> Html {
    let effect = format!(
        "This sets the status of {} to “left” and removes the node and its services from the catalog. If the node is \
         a server, it also loses its vote. The agent can join again later.",
        name(node)
    );
    confirmed(reader.place, "Force to leave", &effect, &html! { (hidden("do", "leave")) (hidden_name("node", node)) })
}

/// Performs the action that a form requests.
pub(super) async fn submit(visitor: Visitor<'_>, form: &Form<'_>) -> Result<Submitted, Refusal> {
    let place = visitor.place;
    let target = || Ok::<_, Refusal>(Target { node: form.name("node")?, service: form.name("service")? });
    let (what, result, then) = match form.action() {
        "transfer" => {
            let to = Some(PeerId(form.text("id")?.parse().map_err(|_| forms::malformed())?));
            let result = forms::apply(visitor, operator::Request::TransferLeader { to }.into()).await;
            ("Transferring leadership", result, done(place, "transferred"))
        }
        "leave" => {
            let next = if place.page == Page::Servers { place.clone() } else { place.to(Page::Nodes(None)) };
            ("Forcing the member to leave", force_leave(visitor, form.name("node")?).await, done(&next, "left"))
        }
        "deregister" => {
            let target = target()?;
            let next = place.to(if target.service.is_empty() { Page::Nodes(None) } else { Page::Services(None) });
            ("Deregistering", deregister(visitor, &target).await, done(&next, "deregistered"))
        }
        "resume" => ("Ending maintenance", maintain(visitor, &target()?, false, "").await, done(place, "resumed")),
        "pause" => {
            let (target, reason) = (target()?, form.optional("reason")?);
            match maintain(visitor, &target, true, &reason).await {
                Err(failure) if !reason.is_empty() => return Ok(keep_reason(visitor, &target, &reason, &failure)),
                result => ("Starting maintenance", result, done(place, "paused")),
            }
        }
        _ => return Err(forms::malformed()),
    };
    Ok(result.map_or_else(|failure| forms::failed(what, &failure), |()| then))
}

/// Renders the maintenance form again after a failure, preserving the reason that the user typed.
fn keep_reason(visitor: Visitor<'_>, target: &Target, reason: &str, failure: &Failure) -> Submitted {
    let fields = html! {
        (target.fields("pause"))
        (forms::text_field("reason", "Reason (optional)", reason, ""))
        div.buttons { button.primary { "Start maintenance" } a href=(visitor.place) data-discards { "Cancel" } }
    };
    let body = html! { (forms::unsaved(failure)) (forms::draft_form(visitor.place, true, &fields)) };
    let content = Content::new(&format!("Maintenance of {}", target.label()), &body);
    Submitted::Shown(Content { status: failure.status(), ..content })
}

async fn force_leave(visitor: Visitor<'_>, node: String) -> Result<(), Failure> {
    if !visitor.is_local() {
        return Err(conflict(format!(
            "cannot force a member of another datacenter to leave: use the web UI of an agent in {}",
            visitor.place.datacenter
        )));
    }
    let members = Reader::new(visitor).members(false).await?;
    let Some(member) = members.into_iter().find(|member| same_name(&member.name, &node)) else {
        return Err(conflict(format!(
            "{} is not a cluster member, or your token is not allowed to read that node",
            name(&node)
        )));
    };
    if member.status == MemberStatus::Alive {
        return Err(conflict(format!("{} is alive and would rejoin immediately: stop its agent first", name(&node))));
    }
    forms::apply(visitor, agent::Request::ForceLeave { node: member.name, prune: false }.into()).await
}

/// The current state of a [`Target`].
struct Found {
    owner: Owner,
    node: Arc<Node>,
    service: Option<Arc<Service>>,
}

/// Reads the target node or service instance from the leader. Fails if the target does not exist, or if another running
/// agent owns it.
async fn find(visitor: Visitor<'_>, target: &Target) -> Result<Found, Failure> {
    let node = catalog::Request::Node { name: target.node.clone(), read: ReadOptions::default() };
    let checks = health::Request::Node { name: target.node.clone(), read: ReadOptions::default() };
    let (Response::NodeServices(found), Response::Checks(checks)) =
        tokio::try_join!(visitor.send(node.into()), visitor.send(checks.into()))?
    else {
        return Err(forms::unexpected());
    };
    let missing = || conflict(format!("{} does not exist, or your token is not allowed to read it", target.label()));
    let found = found.value.ok_or_else(missing)?;
    let service = found.services.into_iter().find(|service| service.id == target.service);
    if service.is_none() && !target.service.is_empty() {
        return Err(missing());
    }
    match Owner::of(visitor, &target.node, &checks.value) {
        Owner::OtherAgent => Err(conflict(format!(
            "the agent on {} owns this registration and would undo the change: use that agent's web UI",
            name(&target.node)
        ))),
        owner => Ok(Found { owner, node: found.node, service }),
    }
}

async fn deregister(visitor: Visitor<'_>, target: &Target) -> Result<(), Failure> {
    let request = match (find(visitor, target).await?.owner, target.service.clone()) {
        (Owner::Catalog, id) => target.deregistration(id, String::new()),
        (_, id) if id.is_empty() => {
            return Err(conflict(
                "the node's agent would undo the deregistration by registering the node again: run \"lictor leave\" on \
                 that node instead",
            ));
        }
        (Owner::ThisAgent, id) => agent::Request::DeregisterService { id }.into(),
        (_, id) => target.deregistration(id, String::new()),
    };
    forms::apply(visitor, request).await
}

async fn maintain(visitor: Visitor<'_>, target: &Target, enable: bool, reason: &str) -> Result<(), Failure> {
    let (Found { owner, node, service }, reason) = (find(visitor, target).await?, reason.to_owned());
    let request = match (owner, service) {
        (Owner::ThisAgent, None) => agent::Request::NodeMaintenance { enable, reason }.into(),
        (Owner::ThisAgent, Some(service)) => {
            agent::Request::ServiceMaintenance { id: service.id.clone(), enable, reason }.into()
        }
        (Owner::Catalog, _) if !enable => target.deregistration(String::new(), target.maintenance_check()),
        // The node has no agent, so write the critical maintenance check directly to the catalog.
        (Owner::Catalog, service) => {
            let check = Check {
                node: node.name.clone(),
                id: target.maintenance_check(),
                name: format!("{} Maintenance Mode", if service.is_some() { "Service" } else { "Node" }),
                status: CRITICAL.to_owned(),
                notes: reason,
                service_id: target.service.clone(),
                ..Check::default()
            };
            let registration = Registration { node: Node::clone(&node), service: None, checks: vec![check] };
            catalog::Request::RegisterKeepingNode(Box::new(registration)).into()
        }
        _ => {
            return Err(conflict(format!(
                "the agent on {} is not responding: restart that agent, then try again",
                name(&target.node)
            )));
        }
    };
    forms::apply(visitor, request).await
}
