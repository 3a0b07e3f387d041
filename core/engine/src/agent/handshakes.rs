//! Requests trial TLS handshakes from the driver, for the [lockout warning](super::diagnosis::lockout) and for
//! [surveys](super::diagnosis::tls_survey).

use std::net::SocketAddr;

use super::Agent;
use super::action::Served;
use super::context::Context;
use super::diagnosis::tls_survey::{MAX_SURVEYS, Survey, TIMEOUT};
use crate::api::enrollment::KEY_TAG;
use crate::api::tls::{self, Findings, Report, Verdict};
use crate::api::{Error, Reply, Response};
use crate::error::Busy;
use crate::gossip::{Member, Status};
use crate::id::Ticket;
use crate::io::{Handshake, Output};
use crate::peers::server_info::{ServerInfo, is_server, protocol_of};
use crate::protocol::Protocol;
use crate::rules::acl::Authority;
use crate::status::{Condition, Inspection, Kind, Level};

/// The note in the TLS status of an agent that trusts two CAs of an enrolled cluster.
const UNFINISHED_ROTATION: &str =
    "A CA rotation is unfinished. Unless `lictor tls rotate-ca` is still running, run it again.";

impl Agent {
    /// Starts the handshakes that the lockout warning needs, and returns that warning.
    pub(super) fn lockout_conditions(&mut self, inspection: &Inspection) -> Vec<Condition> {
        let gossip = &self.membership.gossip;
        let lockout = &mut self.diagnosis.lockout;
        let config = &self.cx.config;
        if lockout.observe(inspection.tls_revision) {
            // Client agents need not trust each other.
            let is_needed = |member: &&Member| member.name != *gossip.name() && (config.server || is_server(member));
            for member in gossip.members().filter(is_needed) {
                lockout.schedule(member.name.clone(), is_server(member));
            }
        }
        let has_other_servers = config.server && self.raft.members().others(config.id).next().is_some();

        lockout.retain(|name| gossip.member(name.as_str()).is_some_and(|member| member.status() == Status::Alive));
        lockout.poll(self.cx.now, |name| {
            let member = gossip.member(name.as_str())?;
            let to = peer_address(member, &self.cx.config.datacenter);
            Some(start(&mut self.cx, &mut self.diagnosis.last_handshake, Some(to), is_server(member)))
        });

        let faults = lockout.faults().into_iter().map(|(fault, peer)| Condition::lockout(fault, peer.as_str()));
        faults.chain(inspection.own_lockout(has_other_servers)).collect()
    }

    /// Starts a survey of the members whose names begin with `prefix`.
    pub(super) fn begin_tls_survey(&mut self, ticket: Ticket, authority: &Authority, prefix: &str) -> Served {
        if self.diagnosis.surveys.len() >= MAX_SURVEYS {
            return Served::Now(Err(Error::Busy { what: Busy::OpenCalls, limit: MAX_SURVEYS as u64 }));
        }

        let present = self.membership.gossip.members().filter(|member| member.status() != Status::Left);
        let (visible, hidden): (Vec<_>, Vec<_>) =
            present.partition(|member| !authority.has_version_8() || authority.may_read_node(member.name.as_str()));
        let selected = visible.into_iter().filter(|member| member.name.as_str().starts_with(prefix));
        let report = Report {
            agent: self.cx.config.name.clone(),
            members: selected.map(|member| self.unchecked(member)).collect(),
            // The prefix must not matter, or it would reveal the hidden names.
            is_filtered: !hidden.is_empty(),
        };

        self.diagnosis.surveys.insert(ticket, Survey::new(report, self.cx.config.server));
        self.poll_tls_survey(ticket).map_or(Served::Later(Some(self.cx.now + TIMEOUT)), Served::Now)
    }

    pub(super) fn handle_handshake(&mut self, id: u64, findings: Findings) {
        let Some((&ticket, survey)) = self.diagnosis.surveys.iter_mut().find(|(_, survey)| survey.awaits(id)) else {
            return self.diagnosis.lockout.handle_findings(self.cx.now, id, &findings, self.membership.gossip.live());
        };
        survey.handle_findings(id, findings);
        if self.calls.get(ticket).is_none() {
            // The caller has hung up. The survey starts nothing more, but counts until its handshakes have ended.
            if survey.is_idle() {
                self.diagnosis.surveys.remove(&ticket);
            }
        } else if let Some(reply) = self.poll_tls_survey(ticket) {
            self.calls.reply(ticket, reply);
        }
    }

    /// Ends a survey, and returns the results that it has.
    pub(super) fn end_tls_survey(&mut self, ticket: Ticket) -> Reply {
        let survey = self.diagnosis.surveys.remove(&ticket).ok_or(Error::NoAnswer)?;
        Ok(Response::TlsStatus(Box::new(survey.into_report())))
    }

    /// Starts a survey's next handshakes. Returns the reply if none are left.
    fn poll_tls_survey(&mut self, ticket: Ticket) -> Option<Reply> {
        let is_complete = self.diagnosis.surveys.get_mut(&ticket)?.poll(|member| {
            let to = (member.name != self.cx.config.name).then_some(member.address);
            start(&mut self.cx, &mut self.diagnosis.last_handshake, to, member.is_server)
        });
        is_complete.then(|| self.end_tls_survey(ticket))
    }

    /// Returns what gossip says about a member's TLS state.
    fn unchecked(&self, member: &Member) -> tls::Member {
        let is_own = member.name == *self.membership.gossip.name();
        let has_failed = member.status() == Status::Failed;
        let mut conditions: Vec<_> =
            if is_own { self.diagnosis.conditions.clone() } else { Condition::of_tags(&member.tags).collect() };
        conditions.retain(|condition| condition.kind.concerns_peer_tls() && !has_failed);

        let time_of_day = self.cx.config.time_of_day(self.cx.now).unwrap_or_default();
        let is_enrolled = member.tags.contains_key(KEY_TAG);
        let describe = |condition: &Condition| condition.describe_for(member.name.as_str(), is_enrolled, time_of_day);
        let rotation = (is_own && self.diagnosis.is_rotating_ca).then(|| UNFINISHED_ROTATION.to_owned());
        let (verdict, reason) = if has_failed {
            (Verdict::NoAnswer, "the member has failed: start it, or remove it with `lictor force-leave`")
        } else {
            (Verdict::Unchecked, "the time has run out: select fewer agents with -node")
        };
        tls::Member {
            name: member.name.to_string(),
            address: peer_address(member, &self.cx.config.datacenter),
            is_server: is_server(member),
            is_old: protocol_of(member) < Protocol::V15,
            certificate: None,
            trusted: Vec::new(),
            verdict,
            reason: reason.to_owned(),
            warnings: conditions.iter().map(describe).chain(rotation).collect(),
            has_urgent_warning: conditions.iter().any(|it| it.level == Level::Failing || it.kind == Kind::Lockout),
        }
    }
}

/// Returns the address at which a member accepts connections from agents. A client agent uses its gossip port.
fn peer_address(member: &Member, datacenter: &str) -> SocketAddr {
    ServerInfo::of(member, datacenter).map_or(member.address, |server| server.address)
}

/// Requests a handshake, and returns its ID.
fn start(cx: &mut Context, last_id: &mut u64, to: Option<SocketAddr>, is_server: bool) -> u64 {
    *last_id += 1;
    cx.output(Output::Handshake(Handshake { id: *last_id, to, is_server }));
    *last_id
}
