//! Runs the agents of machines that were given up and replaced under their names, but that still exist.
//!
//! Such a *former owner* is no host. It keeps its process and its address, but its clients, jobs and services are gone, so
//! its checks fail. Network faults do not apply to it, and the checkers see only its effect on the hosts. It could rightly
//! take its name back from a replacement that is down or cut off, so every further fault switches it off.

use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;
use lictor_core::agent::Agent;
use lictor_core::api::{Request, acl};
use lictor_core::io::{CheckResult, Input, JobOutcome, Output, Packet};
use lictor_core::rpc::Body;
use lictor_core::wire;

use super::agents::decode_message;
use super::clock::Clock;
use super::host::Host;
use super::{CheckOutcome, World, log_event};
use crate::world::event_log::Kind;

/// The condition of a former owner's machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Presence {
    Paused,
    CutOff,
    Connected,
}

/// A replaced client agent.
#[derive(Debug)]
pub(crate) struct FormerOwner {
    agent: Agent,
    clock: Clock,
    gossip_address: SocketAddr,
    pub(crate) presence: Presence,
    inbox: Vec<Input>,
    has_exited: bool,
}

impl World {
    /// Replaces a running client agent with a machine at a new address, and keeps the old agent.
    pub(crate) fn replace_keeping_agent(&mut self, host: usize, presence: Presence) -> CheckOutcome {
        let target = &mut self.hosts[host];
        let agent = target.agent.take().expect("the agent should be running");
        let owner = FormerOwner {
            agent,
            clock: target.clock.clone(),
            gossip_address: target.gossip_address(),
            presence,
            inbox: Vec::new(),
            has_exited: false,
        };
        target.stop();
        self.went_down(host)?;
        self.replace_under_same_name(host)?;
        self.hosts[host].change_address(host);
        self.former_owners.push(owner);
        Ok(())
    }

    /// Returns the names that the returned former owners claim.
    pub(crate) fn returned_names(&self) -> impl Iterator<Item = &str> {
        let returned = self.former_owners.iter().filter(|owner| owner.presence == Presence::Connected);
        returned.map(|owner| owner.agent.gossip().name().as_str())
    }

    /// Switches off the former owners that have returned. The others stay away until the cluster has recovered.
    pub(crate) fn switch_off_returned_owners(&mut self) {
        self.former_owners.retain(|owner| owner.presence != Presence::Connected);
    }

    /// Delivers a frame if a former owner is connected at the address.
    pub(super) fn send_to_former_owner(&mut self, to: SocketAddr, frame: &Bytes) {
        if let Some(owner) = self.connected_owner(to.ip()) {
            owner.inbox.extend(decode_message(frame).map(Input::Packet));
        }
    }

    /// Returns the inbox of the former owner that is connected at the address.
    pub(super) fn inbox_of_former_owner(&mut self, to: SocketAddr) -> Option<&mut Vec<Input>> {
        self.connected_owner(to.ip()).map(|owner| &mut owner.inbox)
    }

    fn connected_owner(&mut self, ip: IpAddr) -> Option<&mut FormerOwner> {
        self.former_owners.iter_mut().find(|it| it.presence == Presence::Connected && it.gossip_address.ip() == ip)
    }

    /// Runs one step of each former owner that has work.
    pub(super) fn run_former_owners(&mut self) {
        for number in 0..self.former_owners.len() {
            let owner = &mut self.former_owners[number];
            let now = owner.clock.local(self.now);
            let has_work = !owner.inbox.is_empty() || owner.agent.poll_timeout().is_some_and(|due| due <= now);
            if owner.presence == Presence::Paused || !has_work {
                continue;
            }

            owner.agent.handle(now, Input::Timeout);
            for input in std::mem::take(&mut owner.inbox) {
                owner.agent.handle(now, input);
            }
            while let Some(output) = self.former_owners[number].agent.poll() {
                self.carry_out_for_owner(number, output);
            }
        }
        self.former_owners.retain(|owner| !owner.has_exited);
    }

    fn carry_out_for_owner(&mut self, number: usize, output: Output) {
        let owner = &mut self.former_owners[number];
        let from = owner.gossip_address;
        let is_connected = owner.presence == Presence::Connected;
        match output {
            Output::Packet { to, packet } if is_connected => self.deliver_from_owner(to, &packet),
            Output::Datagram { to, bytes } if is_connected => {
                self.gossip_from_owner(to, Input::Datagram { from, bytes });
            }
            Output::Stream { to, bytes } if is_connected => self.gossip_from_owner(to, Input::Stream { from, bytes }),
            Output::Job(job) => owner.inbox.push(Input::JobDone { id: job.id, outcome: JobOutcome::Done }),
            Output::RunCheck(run) => {
                let finding = CheckResult::Failed { reason: "the machine was given up".to_owned() };
                owner.inbox.push(Input::CheckDone { id: run.id, finding });
            }
            Output::Background(task) => owner.inbox.extend(task.run().map(Input::ReadDone)),
            Output::Notice(notice) if notice.is_fatal() => {
                owner.has_exited = true;
                log_event!(self, Kind::Action, "the former owner at {from} exits");
            }
            _ => {}
        }
    }

    fn deliver_from_owner(&mut self, to: SocketAddr, packet: &Packet) {
        let is_of_anti_entropy = match &packet.envelope().body {
            Body::Forward(forward) => matches!(
                forward.call.request,
                Request::Catalog(_) | Request::Health(_) | Request::Acl(acl::Request::Resolve { .. })
            ),
            body => !matches!(body, Body::Exec(_)),
        };
        if let Some(host) = self.host_with(to, |host| Some(host.address())).filter(|_| is_of_anti_entropy) {
            self.on_frame(host, host, &wire::encode_packet(packet));
        }
    }

    fn gossip_from_owner(&mut self, to: SocketAddr, input: Input) {
        if let Some(inbox) = self.inbox_of_former_owner(to) {
            inbox.push(input);
        } else if let Some(host) = self.host_with(to, |host: &Host| host.agent.as_ref().map(|_| host.gossip_address()))
        {
            self.feed(host, input);
        }
    }
}
