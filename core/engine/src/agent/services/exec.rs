//! Connects the two state machines of remote execution, the job runner and the output collector, to the agent.

use std::net::SocketAddr;

use super::Services;
use crate::agent::action::{Action, InternalCall, Served};
use crate::agent::context::Context;
use crate::api::exec::{Inbox, Request as Collecting};
use crate::api::{Call, Error, Response};
use crate::id::{PeerId, Ticket};
use crate::io::{Notice, Output};
use crate::peers::rpc::{Body, ExecMessage};
use crate::rng::Rng;
use crate::services::exec::layout::JobPath;
use crate::services::exec::{RunnerOutput, ServiceHealth, collector};
use crate::services::registrations::Registrations;
use crate::time::Instant;

impl Services {
    /// Drains the outputs of the runner and the collector.
    pub(crate) fn poll_exec(&mut self, cx: &mut Context) {
        if !self.runner.is_empty() {
            self.runner.observe_health(cx.now, |service, since| health_of(&self.registrations, service, since));
        }
        loop {
            if let Some(output) = self.runner.poll_output() {
                match output {
                    // Use the agent's own token, as Consul does. Permission to write a job is enough to have it run.
                    RunnerOutput::Request { id, request } => {
                        cx.act(Action::Call(InternalCall::Exec(id), Call::new(request)));
                    }
                    RunnerOutput::Cancel(id) => cx.act(Action::Cancel(InternalCall::Exec(id))),
                    RunnerOutput::Send { peer, address, message } => self.send_exec(cx, peer, address, message),
                    RunnerOutput::Child(action) => cx.output(Output::Child(action)),
                    RunnerOutput::Event(event) => cx.notify(Notice::Exec(event)),
                }
            } else if let Some(output) = self.collector.poll_output() {
                match output {
                    collector::CollectorOutput::Send { peer, address, ack } => {
                        self.send_exec(cx, peer, address, ExecMessage::Ack(ack));
                    }
                    collector::CollectorOutput::Answer { ticket, pieces } => {
                        cx.act(Action::Reply(ticket, Ok(Response::Collected(pieces))));
                    }
                    collector::CollectorOutput::Refuse(ticket) => {
                        cx.act(Action::Reply(ticket, Err(Error::NotCollected)));
                    }
                }
            } else {
                return;
            }
        }
    }

    /// Sends a message on a direct output stream. The agent at the other end of the stream may be this same agent.
    fn send_exec(&mut self, cx: &mut Context, peer: PeerId, address: SocketAddr, message: ExecMessage) {
        if peer == cx.config.id {
            self.handle_exec(cx, peer, address, message);
        } else {
            cx.send_to(peer, address, Body::Exec(message));
        }
    }

    /// Handles a message that has arrived on a direct output stream.
    pub(crate) fn handle_exec(&mut self, cx: &Context, from: PeerId, address: SocketAddr, message: ExecMessage) {
        match message {
            ExecMessage::Piece { source, number, bytes } => {
                self.collector.handle_piece((from, address), &source, number, &bytes);
            }
            ExecMessage::AckRequest(source) => self.collector.handle_acknowledgement_request((from, address), &source),
            ExecMessage::Ack(taken) => self.runner.handle_acknowledgement(cx.now, &taken),
        }
    }

    /// Opens, reads or closes the inbox for a job's output. `owner` is the caller's token.
    pub(crate) fn serve_collecting(
        &mut self,
        cx: &Context,
        rng: &mut Rng,
        ticket: Ticket,
        owner: Option<&str>,
        request: &Collecting,
    ) -> Served {
        let path = JobPath::new(request.prefix(), request.session());
        let reply = match request {
            Collecting::Open { .. } => {
                let (peer, address) = (cx.config.id, cx.config.address);
                let opened = self.collector.open(cx.now, path, owner, rng.uuid());
                opened.map(|id| Response::Inbox(Inbox { id, peer, address }))
            }
            Collecting::Collect { progress, wait, .. } => {
                let until = cx.draw_block_deadline(rng, *wait);
                match self.collector.collect(&path, owner, ticket, progress.clone(), until) {
                    Ok(Some(pieces)) => Ok(Response::Collected(pieces)),
                    Ok(None) => return Served::Later(Some(until)),
                    Err(error) => Err(error),
                }
            }
            Collecting::Close { .. } => self.collector.end(&path, owner).map(|()| Response::Done(true)),
        };
        Served::Now(reply)
    }

    /// Ends a request for a job's output, after the request has timed out with no output to return. Returns an empty
    /// response.
    pub(crate) fn end_collecting(&mut self, ticket: Ticket, request: &Collecting) -> Response {
        self.collector.give_up(&JobPath::new(request.prefix(), request.session()), ticket);
        Response::Collected(Vec::new())
    }
}

/// Returns the health of all local instances of a service. Only check results that were observed after `since` count.
fn health_of(registrations: &Registrations, name: &str, since: Instant) -> ServiceHealth {
    // Compare case-insensitively, as the catalog did when it selected this node.
    let folded = name.to_lowercase();
    let instances = || registrations.services().filter(|service| service.name.to_lowercase() == folded);
    if instances().next().is_none() {
        return ServiceHealth::Unobservable(format!("the service {name:?} is not registered with the agent"));
    }
    if let Some(unchecked) = instances().find(|service| !registrations.has_checks(&service.id)) {
        return ServiceHealth::Unobservable(format!("the service instance {:?} has no health check", unchecked.id));
    }
    let obstacle = instances().find_map(|service| registrations.obstacle_to_health(&service.id, since));
    obstacle.map_or(ServiceHealth::Healthy, ServiceHealth::Pending)
}

#[cfg(test)]
#[path = "exec_tests.rs"]
mod tests;
