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
use super::urls::{Page, Place};
use super::widgets::{confirmed, name};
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

    /// Returns the commands for this target, each with its purpose. Returns `None` if the service's ID cannot be pasted.
    fn commands(&self) -> Option<Vec<(&'static str, String)>> {
        let id = shell_word(&self.service)?;
        let selector = if self.service.is_empty() { String::new() } else { format!(" -service={id}") };
        let mut commands = vec![
            ("To start maintenance:", format!("lictor maint -enable{selector} -reason='Planned maintenance'")),
            ("To end maintenance:", format!("lictor maint -disable{selector}")),
        ];
        if !self.service.is_empty() {
            commands.push(("To deregister the instance:", format!("lictor services deregister -id={id}")));
        }
        Some(commands)
    }

    /// Renders the commands that the user can run on the agent that owns the target. They are alternatives, so each has
    /// its own block.
    fn instructions(&self) -> Html {
        html! {
            details.confirm name="confirm" {
                summary { @if self.service.is_empty() { "Maintenance…" } @else { "Maintenance or deregistration…" } }
                div.explanation {
                    p {
                        "The agent on " (name(&self.node)) " owns this registration, and would undo a change made here. "
                        "Use that agent's web UI, or run a command on its machine."
                    }
                    @match self.commands() {
                        Some(commands) => @for (purpose, command) in commands { p.soft { (purpose) } pre { (command) } },
                        None => p.soft { "No command is shown, because the instance's ID is very long or contains control characters." },
                    }
                }
            }
        }
    }
}

/// Quotes a text for POSIX shells and fish. Returns `None` if a page would shorten the text, or if a terminal would
/// interpret a part of it.
fn shell_word(text: &str) -> Option<String> {
    if name(text) != text || text.contains(char::is_control) {
        return None;
    }
    // Backslashes go outside the quotes, because fish interprets them even within single quotes.
    let parts: Vec<_> = text.split('\'').map(|part| part.replace('\\', r"'\\'")).collect();
    Some(format!("'{}'", parts.join(r"'\''")))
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
            let next = page_after_deregistration(visitor, &target).await;
            ("Deregistering", deregister(visitor, &target).await, done(&next, "deregistered"))
        }
        "resume" => ("Ending maintenance", maintain(visitor, &target()?, false, "").await, done(place, "resumed")),
        "pause" => {
            let reason = form.optional("reason")?;
            let result = maintain(visitor, &target()?, true, &reason).await;
            ("Starting maintenance", result.map_err(|failure| with_reason(failure, &reason)), done(place, "paused"))
        }
        _ => return Err(forms::malformed()),
    };
    Ok(result.map_or_else(|failure| forms::failed(what, &failure), |()| then))
}

/// Adds the user's `reason` to a failure, because a browser without scripts would lose that text.
fn with_reason(failure: Failure, reason: &str) -> Failure {
    if reason.is_empty() {
        return failure;
    }
    Failure::Other(failure.status(), format!("{} Your reason was “{reason}”", forms::sentence(&failure)))
}

/// Returns the page to show after `target` has been deregistered: the current page if its subject remains, or else the list.
async fn page_after_deregistration(visitor: Visitor<'_>, target: &Target) -> Place {
    let place = visitor.place;
    if target.service.is_empty() {
        return place.to(Page::Nodes(None));
    }
    let Page::Services(Some(service)) = &place.page else { return place.clone() };
    let instances = Reader::new(visitor).instances(service).await.unwrap_or_default();
    let is_target = |it: &Instance| it.service.id == target.service && same_name(&it.node.name, &target.node);
    if instances.iter().all(is_target) { place.to(Page::Services(None)) } else { place.clone() }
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
    /// The checks of the node and of its services, according to the catalog.
    checks: Vec<Arc<Check>>,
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
        owner => Ok(Found { owner, node: found.node, service, checks: checks.value }),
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

/// Returns the reason for the target's current maintenance, or `None` if the target is not in maintenance.
async fn current_reason(visitor: Visitor<'_>, target: &Target, found: &Found) -> Option<String> {
    let id = target.maintenance_check();
    // The catalog lags behind the agent. It is the fallback, because the agent's list of checks may be blocked.
    if found.owner == Owner::ThisAgent
        && let Ok(Response::LocalChecks(checks)) = visitor.send(agent::Request::Checks.into()).await
    {
        return checks.into_iter().find(|check| same_name(&check.id, &id)).map(|check| check.notes);
    }
    found.checks.iter().find(|check| same_name(&check.id, &id)).map(|check| check.notes.clone())
}

/// Starts or ends maintenance. Fails if someone else has done so first, because the request would then succeed without
/// the effect that the user expects.
async fn maintain(visitor: Visitor<'_>, target: &Target, enable: bool, reason: &str) -> Result<(), Failure> {
    let found = find(visitor, target).await?;
    match current_reason(visitor, target, &found).await {
        Some(theirs) if enable => {
            let why =
                if theirs.is_empty() { String::new() } else { format!(", with the reason “{}”", name(&theirs)) };
            return Err(conflict(format!("{} is already in maintenance{why}", target.label())));
        }
        None if !enable => return Err(conflict(format!("{} is not in maintenance", target.label()))),
        _ => {}
    }

    let Found { owner, node, service, .. } = found;
    let reason = reason.to_owned();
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
