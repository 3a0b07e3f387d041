//! Serves requests about this agent by passing them to its state machines.

use std::sync::Arc;

use crate::agent::Agent;
use crate::agent::action::Served;
use crate::agent::calls::{OpenCall, Stage};
use crate::agent::raft_view::RaftView;
use crate::agent::services::events;
use crate::agent::services::events::Listing;
use crate::api::{Call, Error, Request, Response, acl, agent, event};
use crate::gossip::TimedEvent;
use crate::id::Ticket;
use crate::rules::acl::Authority;
use crate::state::authorize;
use crate::state::watch::Interest;
use crate::time::{Duration, Instant};

/// The maximum time to wait for the delivery of a fired event. Delivery stalls while the disk is full, because the
/// event clock cannot be written.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(5);

impl Agent {
    /// Serves an authorized request about this agent.
    pub(super) fn serve_local(&mut self, ticket: Ticket, authority: &Authority) {
        let Some(open) = self.calls.current_mut(ticket) else { return };
        // The reply may come much later, and must still be filtered by these permissions.
        open.authority = Some(authority.clone());
        let may_wait = open.block_until.is_none_or(|until| self.cx.now < until);
        let opened = open.opened;
        let Call { request, token, .. } = open.call.clone();
        if let Some(served) = self.membership.serve(&mut self.cx, ticket, &request) {
            let served = self.prune_machine(ticket, served);
            return self.calls.handle_served(ticket, served);
        }
        let served = match request {
            Request::Event(event::Request::Fire(event)) => return self.fire_event(ticket, event),
            Request::Event(event::Request::List { wait, .. }) => {
                return self.list_events_or_block(ticket, authority, may_wait.then_some(wait));
            }
            Request::Exec(request) => {
                self.watch_permissions(ticket, authority);
                self.services.serve_collecting(&self.cx, &mut self.rng, ticket, token.as_deref(), &request)
            }
            Request::Enrollment(_) => Served::Now(Ok(self.local_enrollment())),
            Request::Agent(agent::Request::StepDown) => return self.step_down(ticket),
            Request::Agent(agent::Request::AuthorizeCertificate(_)) => Served::Now(Ok(Response::Done(true))),
            Request::Agent(agent::Request::TlsStatus(prefix)) => self.begin_tls_survey(ticket, authority, &prefix),
            Request::Agent(agent::Request::AgentInfo) => {
                Served::Now(Ok(Response::AgentInfo(Box::new(self.view.agent_info(self.cx.now)))))
            }
            Request::Agent(agent::Request::SetLogLevel(level)) => {
                Arc::make_mut(&mut self.cx.config).settings.log_level = level;
                Served::Now(Ok(Response::Done(true)))
            }
            Request::Agent(agent::Request::Reconfigure(settings)) => {
                Served::Now(self.reconfigure(*settings).map(Response::Done))
            }
            Request::Agent(agent::Request::SetToken { which, secret }) => {
                self.services.registrations.handle_new_token(self.cx.now);
                // An open stream may be using the recovery token, which may have changed.
                self.calls.permissions.recheck_all();
                self.access.set_token(&mut self.cx, ticket, which, secret)
            }
            Request::Agent(agent::Request::Service { id, known, wait })
                if may_wait && self.services.has_hash(&self.cx, authority, &id, &known) =>
            {
                return self.block_locally(ticket, Interest::LocalService(id), wait);
            }
            Request::Agent(request) => {
                if may_wait && let Some(until) = self.services.await_health(&self.cx, authority, &request, opened) {
                    return self.block_locally_until(ticket, Interest::LocalHealth, until);
                }
                if !request.is_read() && !matches!(request, agent::Request::UpdateCheck { .. }) {
                    self.calls.wake_local_health();
                }
                let before = self.services.registrations.rows_before(&request);
                let token = token.unwrap_or_default();
                let caller = (token.as_str(), authority);
                let served = self.services.serve_registrations(&mut self.cx, ticket, caller, request);
                if let Some(before) = before
                    && let Some(open) = self.calls.current_mut(ticket)
                {
                    open.awaits_catalog = self.services.registrations.await_catalog(self.cx.now, ticket, before);
                }
                served
            }
            Request::Acl(acl::Request::Hold(permission)) => match authorize::permit(authority, permission) {
                Ok(()) => return self.block_locally_until(ticket, Interest::Local, Instant::NEVER),
                Err(error) => Served::Now(Err(error)),
            },
            // The request only tests a permission, which has just been checked.
            Request::Acl(_) => Served::Now(Ok(Response::Done(true))),
            other => unreachable!("{other:?} is not an agent-local request"),
        };
        self.calls.handle_served(ticket, served);
    }

    /// Applies all reloaded settings, or none if the next definitions are invalid. Returns whether all changed tokens
    /// took effect.
    fn reconfigure(&mut self, settings: agent::Reloadable) -> Result<bool, Error> {
        let agent::Reloadable {
            tokens,
            node_meta,
            exec_commands,
            dns_recursors,
            rate_limits,
            execution,
            peer_tls,
            replaces_own_tokens,
            next_definitions,
        } = settings;
        self.services.registrations.reconfigure(self.cx.now, execution, next_definitions.as_ref())?;
        if let Some(execution) = execution {
            self.set_execution(execution);
        }
        Arc::make_mut(&mut self.cx.config).limits.rates = rate_limits;
        if let Some(peer_tls) = peer_tls.filter(|new| *new != self.cx.config.peer_tls) {
            Arc::make_mut(&mut self.cx.config).peer_tls = peer_tls;
            self.membership.update_trust(&self.cx, &RaftView::new(&self.raft));
        }
        if let Some(replaces) = replaces_own_tokens {
            Arc::make_mut(&mut self.cx.config).acl.replaces_own_tokens = replaces;
        }
        let before = Arc::clone(&self.cx.config);
        let is_complete = self.access.reload_tokens(&mut self.cx, tokens);
        if self.cx.config.acl != before.acl {
            self.services.registrations.handle_new_token(self.cx.now);
            self.calls.permissions.recheck_all();
        }
        self.services.runner.set_commands(exec_commands.clone());
        self.services.registrations.set_node_meta(self.cx.now, &node_meta);
        let config = Arc::make_mut(&mut self.cx.config);
        config.settings.dns_recursors = dns_recursors;
        config.settings.node_meta.clone_from(&node_meta);
        config.local.node_meta = node_meta;
        config.exec.commands = exec_commands;
        Ok(is_complete)
    }

    /// Applies the tokens and the keyrings of an enrolled agent.
    pub(in crate::agent) fn handle_credentials(&mut self, update: crate::io::Update) {
        let before = Arc::clone(&self.cx.config);
        self.access.set_enrolled(&mut self.cx, acl::AgentToken::Agent, update.agent_token);
        self.access.set_enrolled(&mut self.cx, acl::AgentToken::Dns, update.dns_token);
        if self.cx.config.acl != before.acl {
            self.services.registrations.handle_new_token(self.cx.now);
        }
        self.membership.replace_keyrings(update.lan, update.wan);
    }

    fn set_execution(&mut self, execution: agent::Execution) {
        let config = Arc::make_mut(&mut self.cx.config);
        config.local.script_checks = execution.script_checks;
        if config.exec.enabled != execution.remote_exec {
            config.exec.enabled = execution.remote_exec;
            self.services.runner.set_enabled(self.cx.now, execution.remote_exec);
            self.membership.update_tags(&self.cx);
        }
    }

    /// Prepares the agent for shutdown: stops its remote execution commands, and transfers leadership if it is the
    /// leader.
    fn step_down(&mut self, ticket: Ticket) {
        self.services.runner.stop(self.cx.now);
        self.services.registrations.excuse_missing_results();
        if self.raft.is_leader() && self.raft.members().voters().any(|id| id != self.cx.config.id) {
            self.transfer_leadership(ticket, None);
        } else {
            self.calls.reply(ticket, Ok(Response::Done(false)));
        }
    }

    /// Fires a user event. The call is answered only after the event is delivered to this agent, so that the client can
    /// list it immediately.
    fn fire_event(&mut self, ticket: Ticket, event: event::Event) {
        match events::fire(&self.cx, &mut self.membership.gossip, &mut self.rng, event) {
            Ok(event) => self.calls.enter(ticket, Stage::Firing(Box::new(event)), Some(self.cx.now + DELIVERY_TIMEOUT)),
            Err(error) => self.calls.reply(ticket, Err(error)),
        }
    }

    /// Answers a request to list user events, or blocks the request if the caller already has the current list. Pass
    /// `None` for `wait` after the query's deadline, to force an answer.
    fn list_events_or_block(&mut self, ticket: Ticket, authority: &Authority, wait: Option<Option<Duration>>) {
        let Some(listing) = self.calls.current(ticket).and_then(|open| Listing::of(&open.call.request)) else { return };
        let mut response = self.services.list_events(listing);
        authorize::filter_local(authority, &mut response);
        match wait {
            Some(wait) if listing.knows(&response) => self.block_locally(ticket, Interest::Local, wait),
            _ => self.calls.reply(ticket, Ok(response)),
        }
    }

    /// Blocks a query that watches this agent's local state. If the query has blocked before, it keeps its original
    /// deadline.
    pub(super) fn block_locally(&mut self, ticket: Ticket, interest: Interest, wait: Option<Duration>) {
        let chosen_deadline = self.calls.get(ticket).and_then(|open| open.block_until);
        let until = chosen_deadline.unwrap_or_else(|| self.cx.draw_block_deadline(&mut self.rng, wait));
        self.block_locally_until(ticket, interest, until);
    }

    fn block_locally_until(&mut self, ticket: Ticket, interest: Interest, until: Instant) {
        if let Err(busy) = self.calls.check_blocked(self.cx.config.limits.blocked_queries) {
            return self.calls.reply(ticket, Err(busy));
        }
        self.calls.block(ticket, Some(interest), until, None);
        if let Some(authority) = self.calls.get(ticket).and_then(|open| open.authority.clone()) {
            self.watch_permissions(ticket, &authority);
        }
    }

    /// Delivers a user event to this node. Also wakes the blocked event listings that the event may affect, and answers
    /// the call that fired the event.
    pub(in crate::agent) fn deliver_event(&mut self, event: TimedEvent) {
        let Some(delivery) = self.services.handle_event(&mut self.cx, event) else { return };
        let is_woken =
            |open: &OpenCall| Listing::of(&open.call.request).is_some_and(|listing| listing.is_affected_by(&delivery));
        let woken = self.calls.blocked_locally().filter(|ticket| self.calls.get(*ticket).is_some_and(is_woken));
        for ticket in woken.collect::<Vec<_>>() {
            self.calls.wake_outdated(ticket);
        }
        for ticket in
            self.calls.in_stage(|open| matches!(&open.stage, Stage::Firing(event) if event.id == delivery.event.id))
        {
            self.answer_firing(ticket);
        }
    }

    /// Answers a request to fire a user event. The response contains the fired event.
    pub(super) fn answer_firing(&mut self, ticket: Ticket) {
        if let Some(Stage::Firing(event)) = self.calls.get(ticket).map(|open| open.stage.clone()) {
            self.calls.reply(ticket, Ok(Response::Fired(*event)));
        }
    }
}
