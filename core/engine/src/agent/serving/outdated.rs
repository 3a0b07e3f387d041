//! Leaves a server that is stale or has lost its leader, if another server is current.
//!
//! A stale reply or the answer to a probe shows that a server is outdated. The agent then *surveys* the servers. If none
//! is current, the agent stays, and stale reads continue to work.

use crate::agent::Agent;
use crate::agent::calls::{OpenCall, Stage};
use crate::agent::membership::router::Freshness;
use crate::api::{Kind, Reply, Request, Response, Source};
use crate::id::{PeerId, Ticket};
use crate::peers::link::Staleness;
use crate::peers::rpc::Body;
use crate::state::view::staleness_limit;
use crate::time::{Duration, Instant};

impl Agent {
    /// Returns whether a call depends on the chosen server's contact with its leader. That server either answers from its
    /// own data, or relays the call to the leader.
    fn depends_on_chosen_server(&self, OpenCall { call, stage, .. }: &OpenCall) -> bool {
        matches!(
            call.request.kind(),
            Kind::Read(Source::Table | Source::PreparedQuery, _) | Kind::Write | Kind::Renewal
        ) && matches!(stage, Stage::Forwarded(attempt) if attempt.term.is_none())
            && self.cx.config.server == self.remote_datacenter(call).is_some()
    }

    /// Starts a survey unless one began recently. Returns the time at which the last survey's answers are due.
    fn survey(&mut self, server: PeerId) -> Option<Instant> {
        let (now, timeout) = (self.cx.now, self.timeout_of_routed());
        let (servers, began) = self.membership.router_of(&self.cx.config, server)?.survey(now, timeout * 2);
        for id in servers {
            self.send(id, Body::LeaderQuery);
        }
        Some(began + timeout / 4)
    }

    /// Holds a call for a survey if its reply comes from an outdated server. Returns whether the reply must be dropped.
    /// The call accepts its second reply in any case.
    pub(super) fn hold_if_outdated(&mut self, ticket: Ticket, server: PeerId, reply: &mut Reply) -> bool {
        let meta = match reply {
            Ok(Response::Executed(read)) if read.value.failovers == 0 => Some(read.meta),
            Ok(Response::Txn(outcome)) => outcome.read,
            Ok(response) => response.meta_mut().copied(),
            Err(_) => None,
        };
        let Some(meta) = meta else { return false };
        if meta.known_leader && meta.last_contact <= staleness_limit(&self.cx.config) {
            self.note_staleness(server, meta.last_contact);
            return false;
        }
        let Some(open) = self.calls.get(ticket).filter(|open| self.depends_on_chosen_server(open)) else {
            return false;
        };
        // The token cache judges the age of an answer itself, and asks the leader if necessary.
        let is_acl = matches!(open.call.request, Request::Acl(_));
        let may_wait = !open.has_met_outdated && open.call.request.is_idempotent() && !is_acl;
        let Some(router) = self.membership.router_of(&self.cx.config, server).filter(|it| it.has_choice()) else {
            return false;
        };
        let until = if router.first() == Some(server) { self.survey(server) } else { Some(self.cx.now) };
        let Some(until) = until.filter(|until| may_wait && self.cx.now <= *until) else { return false };
        if let Some(open) = self.calls.get_mut(ticket) {
            open.has_met_outdated = true;
        }
        self.calls.enter(ticket, Stage::ComparingServers, Some(until));
        true
    }

    /// Handles a server's answer to a leader query.
    pub(in crate::agent) fn handle_staleness(&mut self, server: PeerId, has_leader: bool, reported: Option<Staleness>) {
        let now = self.cx.now;
        let fresh_for = self.timeout_of_routed();
        let limit = staleness_limit(&self.cx.config);
        let staleness = reported.map_or_default(|reported| Duration::from_millis(reported.contact_ms));
        self.note_staleness(server, staleness);

        let Some(router) = self.membership.router_of(&self.cx.config, server) else { return };
        let freshness = match staleness {
            age if !has_leader || age > limit => Freshness::Outdated,
            age if age > limit / 2 => Freshness::Doubtful,
            _ => Freshness::Current,
        };
        let applied = reported.map(|reported| reported.applied);
        let left = router.handle_freshness(now, fresh_for, server, freshness, applied);
        for ticket in left.iter().flat_map(|server| self.dependent_calls(*server)).collect::<Vec<_>>() {
            lictor_base::reached!("a waiting query leaves an outdated server");
            self.withdraw(ticket);
        }
        if !left.is_empty() {
            for ticket in self.calls.in_stage(|open| open.stage == Stage::ComparingServers) {
                self.restart(ticket);
            }
        } else if freshness == Freshness::Outdated && self.dependent_calls(server).next().is_some() {
            self.survey(server);
        }
    }

    fn note_staleness(&mut self, server: PeerId, staleness: Duration) {
        let stale_since = (staleness > staleness_limit(&self.cx.config)).then(|| self.cx.now - staleness);
        if let Some(router) = self.membership.router_of(&self.cx.config, server) {
            router.note_stale_since(server, stale_since);
        }
    }

    fn dependent_calls(&self, server: PeerId) -> impl Iterator<Item = Ticket> {
        let calls = self.calls.links.calls(server);
        calls.filter(|ticket| self.calls.get(*ticket).is_some_and(|open| self.depends_on_chosen_server(open)))
    }
}
