//! Access control, judged by effect. The checker shares no code with the engine's authorization.
//!
//! For each call of a hostile client, one version of its token that may have counted must allow:
//!
//! - every row that the call changed, in the store or in an agent ([`effects`]);
//! - every row in the reply ([`replies`]).
//!
//! A refused call, and a call whose token may write nothing, never enters the log.
//!
//! The checker applies the committed log to a store of its own, to see the rows before and after each entry. It recognizes
//! the entry of a call by a mark in the request. A deletion has no room for a mark, so its entry is recognized by its
//! command, unless another call has asked for the same deletion at the same time.

mod effects;
mod ledger;
mod replies;
mod rights;
mod settings;

use std::collections::BTreeMap;

use bytes::Bytes;
use lictor_core::api::health::SERF_CHECK_ID;
use lictor_core::api::snapshot::Step;
use lictor_core::api::{Consistency, Error, Reply, Request, Response, acl, catalog, event, kv, prepared, session};
use lictor_core::id::{CallId, Index, SessionId};
use lictor_core::io::Notice;
use lictor_core::protocol::Protocol;
use lictor_core::registrations::RegistrationEvent;
use lictor_core::store::{self, Command, Store};
use lictor_core::time::{Duration, Instant};

pub(crate) use effects::LOCAL_MARK;
use effects::LocalRow;
pub(crate) use ledger::Ledger;
use ledger::{Attempt, marked_attempt};
use replies::{Context, Shown};
use rights::{Need, Rights};

use super::{CheckOutcome, Checker};
use crate::kernel::{Answer, OpenCall, World};
use crate::{require, violation};
pub use settings::{AccessPlan, DownPolicy};
pub(crate) use settings::{EXTERNAL, TENANT};

/// Time between the commit of an entry and its effect on the leader.
const APPLY_SLACK: Duration = Duration::from_millis(50);

/// Longest time for which the answer about a token is on its way, while no agent stands still.
const RESOLVE_SLACK: Duration = Duration::from_secs(8);

/// Where the rights of a token come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Source {
    /// The store of the primary datacenter's leader.
    Leader,
    /// The store of any server there.
    AnyServer,
    /// The same, for a request that another datacenter forwards there. Local tokens and policies count as they do in the primary.
    Forwarded,
    /// A cache or a replica.
    Remembered,
}

/// The store after a committed entry.
#[derive(Debug)]
struct State {
    committed: Instant,
    /// The entry's command, if it is a deletion without a mark.
    deletion: Option<Command>,
    store: Store,
}

/// A call that asks for a deletion.
#[derive(Debug)]
struct Deletion {
    command: Command,
    /// The time of its reply. Without one it may take effect at any time.
    settled: Option<Instant>,
}

/// A change of an agent's rows while a hostile client's write was the only one open on that agent.
#[derive(Debug)]
struct LocalChange {
    host: usize,
    before: Vec<LocalRow>,
    after: Vec<LocalRow>,
    request: Request,
    token: String,
    /// The rights that may have counted for `token`.
    rights: Vec<Rights>,
}

impl LocalChange {
    /// Checks that the token allows the change.
    fn judge(self, world: &World) -> CheckOutcome {
        let Self { host, before, after, request, token, rights } = self;
        let needs = effects::of_local_change(&world.hosts[host].config.name, &before, &after);
        any_allows(&rights, &needs).map_err(|why| {
            violation!(
                "access/authorized",
                [Host(host), Subject::token(&token)],
                "{why}\n    request sent {}: {request:?}",
                holder(&token)
            )
        })
    }
}

/// Checks the calls of the hostile client of one datacenter.
#[derive(Debug)]
pub(crate) struct AccessControl {
    plan: AccessPlan,
    /// The empty store, and the store after each command.
    states: Vec<State>,
    deletions: BTreeMap<CallId, Deletion>,
    /// The names and IDs of prepared queries that have a token of their own, with that token.
    query_tokens: BTreeMap<String, String>,
    /// The rows of each agent that has an open write of a hostile client.
    watched: BTreeMap<usize, Vec<LocalRow>>,
    /// The changes of the current step. They are judged after its outputs, which name the services that the agent reaped by itself.
    local_changes: Vec<LocalChange>,
    /// The run of each agent in which a client gave up a write to it. That write may take effect at any time.
    abandoned: BTreeMap<usize, u64>,
}

impl AccessControl {
    pub(crate) fn new(plan: AccessPlan) -> Self {
        Self {
            plan,
            states: vec![State { committed: Instant::ZERO, deletion: None, store: Store::default() }],
            deletions: BTreeMap::new(),
            query_tokens: BTreeMap::new(),
            watched: BTreeMap::new(),
            local_changes: Vec::new(),
            abandoned: BTreeMap::new(),
        }
    }

    /// Returns the rights that may have counted for a token from a time on.
    fn candidates(&self, world: &World, token: &str, source: Source, since: Instant) -> Vec<Rights> {
        let ledger = world.record.shared.lock::<Ledger>();
        let oldest = match source {
            Source::Leader => ledger.committed_before(earlier(since, APPLY_SLACK)),
            Source::AnyServer | Source::Forwarded => ledger.oldest_applied_since(earlier(since, APPLY_SLACK)),
            Source::Remembered => {
                let asked = earlier(since, self.plan.token_ttl() + RESOLVE_SLACK);
                // The other policies extend an answer for as long as an outage lasts. The drill checks them.
                let is_bounded = self.plan.down_policy == DownPolicy::Deny && !ledger.was_frozen_since(asked);
                if is_bounded { ledger.oldest_applied_since(asked) } else { Index(0) }
            }
        };
        let config = &world.hosts[0].config;
        let datacenter = config.acl.datacenter.as_ref().filter(|_| source == Source::Forwarded);
        let mut rights = ledger.rights_of(token, datacenter.unwrap_or(&config.datacenter), oldest, since);
        if source == Source::Remembered && self.plan.down_policy == DownPolicy::Allow {
            rights.push(Rights::ALL_BUT_ACL);
        }
        rights
    }

    /// Applies the entries that were committed since the last call, and judges those with a mark.
    fn follow_log(&mut self, world: &mut World) -> CheckOutcome {
        for (index, bytes) in world.record.take_commands() {
            let command = Command::decode(&bytes, Protocol::NEWEST).map_err(|why| {
                violation!("access/decodable-entry", [Entry(index)], "cannot decode log entry {index}: {why}")
            })?;
            let mut store = self.states[self.states.len() - 1].store.clone();
            store.apply(index, command.clone());
            let command = command.unstamped();
            let is_restored = matches!(command, Command::Restore { step: Step::Finish { .. }, .. });
            if world.is_primary() && (is_restored || matches!(command, Command::Acl(_))) {
                world.record.shared.lock::<Ledger>().record_tokens(world.now(), index, &store.contents());
            }
            if let Command::Prepared(store::prepared::Command::Create(query)) = &command
                && !query.token.is_empty()
            {
                self.query_tokens.extend([query.name.clone(), query.id.to_string()].map(|n| (n, query.token.clone())));
            }
            let deletion = is_deletion(&command).then(|| command.clone());
            self.states.push(State { committed: world.now(), deletion, store });
            if let Some(number) = attempt_of(&command, &bytes) {
                let attempt = {
                    let attempt = &mut world.record.shared.lock::<Ledger>().attempts[number];
                    attempt.entered = Some(index);
                    attempt.clone()
                };
                self.judge_entry(world, &attempt, self.states.len() - 1, &command)?;
            }
            if matches!(command, Command::Register(_) | Command::RegisterKeepingNode(_) | Command::Deregister(_)) {
                self.check_serf_health(world, &command)?;
            }
        }
        Ok(())
    }

    /// Checks that an agent's `serfHealth` stays with its node. A hostile client could make the agent itself remove it.
    fn check_serf_health(&self, world: &World, command: &Command) -> CheckOutcome {
        let [.., before, after] = &self.states[..] else { return Ok(()) };
        for node in world.hosts.iter().map(|host| &host.config.name).filter(|node| after.store.node(node).is_some()) {
            let has = |store: &Store| store.check(node, SERF_CHECK_ID).is_some_and(|check| check.service_id.is_empty());
            require!(
                has(&after.store) || !has(&before.store),
                "access/serf-health-kept",
                [Subject::name(node)],
                "the command `{command}` removed the {SERF_CHECK_ID} check from node {node}"
            );
        }
        Ok(())
    }

    /// Judges the entry of an attempt, which has led to the state at `position`.
    fn judge_entry(&self, world: &World, attempt: &Attempt, position: usize, command: &Command) -> CheckOutcome {
        let index = self.states[position].store.index();
        let blame = |why: &str| format!("log entry {index} (`{command}`), submitted {}: {why}", holder(&attempt.token));
        require!(
            !attempt.was_refused,
            "access/refused-not-logged",
            [Entry(index), Subject::token(&attempt.token)],
            "{}",
            blame("the request was denied, but it was written to the log")
        );
        let source = if world.is_primary() { Source::Leader } else { Source::Remembered };
        let mut rights = self.candidates(world, &attempt.token, source, attempt.invoked);
        rights.retain(Rights::writes_anything);
        require!(
            !rights.is_empty(),
            "access/read-only-not-logged",
            [Entry(index), Subject::token(&attempt.token)],
            "{}",
            blame("the token has no write permissions, but the request was written to the log")
        );
        let needs = effects::of_change(&self.states[position - 1].store, &self.states[position].store);
        any_allows(&rights, &needs).map_err(|why| {
            violation!("access/authorized", [Entry(index), Subject::token(&attempt.token)], "{}", blame(&why))
        })
    }

    /// Judges the entries of a hostile deletion that has been answered, unless they could be those of another call.
    fn judge_deletion(&self, world: &World, id: CallId, attempt: &Attempt) -> CheckOutcome {
        let Some(Deletion { command, .. }) = self.deletions.get(&id) else { return Ok(()) };
        let overlaps =
            |other: &Deletion| other.command == *command && other.settled.is_none_or(|at| at >= attempt.invoked);
        let is_rival = |call: &OpenCall| deletion_of(&call.call.request).as_ref() == Some(command);
        if self.deletions.iter().any(|(other_id, other)| *other_id != id && overlaps(other))
            || world.open_calls().any(|(_, call)| is_rival(call))
        {
            return Ok(());
        }
        let first = self.states.partition_point(|state| state.committed <= attempt.invoked);
        (first..self.states.len())
            .filter(|position| self.states[*position].deletion.as_ref() == Some(command))
            .try_for_each(|position| self.judge_entry(world, attempt, position, command))
    }

    /// Judges what a reply shows.
    fn judge_reply(&self, world: &World, call: &OpenCall, attempt: &Attempt, reply: &Reply) -> CheckOutcome {
        let (request, config) = (&call.call.request, &world.hosts[call.host].config);
        let source = source_of(request, world.is_primary(), config.server && call.abroad.is_none());
        let response = match reply {
            Ok(response) => response,
            Err(error) => {
                let rights = self.candidates(world, &attempt.token, source, attempt.invoked);
                return check_error_text(&error.to_string(), request, &rights);
            }
        };
        // After a failover, another datacenter has filtered the result, with its own token cache and down policy.
        let has_failed_over = matches!(response, Response::Executed(read) if read.value.failovers > 0);
        let source = if has_failed_over { Source::Remembered } else { source };
        let keys: Vec<String> = match response {
            Response::KvKeys(_) => {
                world.record.model.all_keys().map(|key| String::from_utf8_lossy(key).into()).collect()
            }
            _ => Vec::new(),
        };
        let shown = Shown::of(response, Context { request, token: &attempt.token, agent: &config.name, keys: &keys });
        // The rows that the call has written itself are newer than its authorization.
        let newest = if request.read_options().is_some() { shown.newest } else { Index(0) };
        let state = self.states.get(self.states.partition_point(|state| state.store.visible_index() < newest));
        let since = state.map_or(attempt.invoked, |state| state.committed.max(attempt.invoked));
        let mut rights = self.candidates(world, &attempt.token, source, since);
        let source = match request {
            Request::Cached(_) => Source::Remembered,
            _ => source,
        };
        if let Request::Prepared(prepared::Request::Execute { name, .. }) = request.unwrapped()
            && let Some(stored) = self.query_tokens.get(&name.to_lowercase())
        {
            rights.extend(self.candidates(world, stored, source, since));
        }
        if let Response::Txn(outcome) = response {
            outcome.faults.iter().try_for_each(|fault| check_error_text(&fault.what, request, &rights))?;
        }
        any_allows(&rights, &shown.needs)
    }

    /// Records a change of an agent's rows, if no client but a hostile one can have caused it.
    fn follow_agent(&mut self, world: &World, host: usize) {
        let (Some(before), Some(agent)) = (self.watched.remove(&host), world.agent(host)) else { return };
        let after = effects::local_rows(agent.local());
        let writes: Vec<&OpenCall> =
            world.open_calls().map(|(_, call)| call).filter(|call| call.host == host && is_local_write(call)).collect();
        let target = &world.hosts[host];
        if let [call] = writes[..]
            && call.is_hostile
            && before != after
            && self.abandoned.get(&host) != Some(&target.generation)
        {
            let attempt = world.record.shared.lock::<Ledger>().attempts[call.client].clone();
            let source = source_of(&call.call.request, world.is_primary(), target.config.server);
            let rights = self.candidates(world, &attempt.token, source, attempt.invoked);
            let (request, token) = (call.call.request.clone(), attempt.token);
            self.local_changes.push(LocalChange { host, before, after: after.clone(), request, token, rights });
        }
        if writes.iter().any(|call| call.is_hostile) {
            self.watched.insert(host, after);
        }
    }

    /// Records what bounds the age of an agent's knowledge about tokens: its clock, its pauses and the lag of servers.
    fn observe(world: &World, host: usize) {
        let (now, mut ledger) = (world.now(), world.record.shared.lock::<Ledger>());
        let target = &world.hosts[host];
        if let Some(time) = target.agent.as_ref().and_then(|agent| agent.time_of_day(target.clock.local(now))) {
            ledger.record_clock(now, time);
        }
        ledger.record_freeze(target.paused_until.max(target.stalled_until));
        if world.is_primary() && target.config.server {
            let applied = world.servers().filter_map(|(_, server)| Some(server.view.as_ref()?.index())).min();
            ledger.record_lowest_applied(now, applied.unwrap_or_default());
        }
    }

    fn note_deletion(&mut self, id: CallId, call: &OpenCall, settled: Option<Instant>) {
        if let Some(command) = deletion_of(&call.call.request) {
            self.deletions.insert(id, Deletion { command, settled });
        }
    }
}

impl Checker for AccessControl {
    fn handle_start(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        self.watched.remove(&host);
        Self::observe(world, host);
        self.follow_log(world)
    }

    fn handle_step(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        Self::observe(world, host);
        self.follow_log(world)?;
        self.follow_agent(world, host);
        Ok(())
    }

    fn handle_notice(&mut self, _: &mut World, host: usize, notice: &Notice) -> CheckOutcome {
        // `HealthChecks` verifies that the service was due.
        if let Notice::Local(RegistrationEvent::Reaped { service, .. }) = notice {
            for change in self.local_changes.iter_mut().filter(|change| change.host == host) {
                effects::forget_reaped(&mut change.before, &change.after, service);
            }
        }
        Ok(())
    }

    fn handle_outputs(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        Self::observe(world, host);
        self.local_changes.drain(..).try_for_each(|change| change.judge(world))
    }

    fn handle_call(&mut self, world: &mut World, id: CallId, call: &OpenCall) -> CheckOutcome {
        self.note_deletion(id, call, None);
        if let Some(agent) = world.agent(call.host).filter(|_| call.is_hostile && is_local_write(call)) {
            self.watched.insert(call.host, effects::local_rows(agent.local()));
        }
        Ok(())
    }

    fn handle_answer(&mut self, world: &mut World, id: CallId, call: &OpenCall, answer: &Answer) -> CheckOutcome {
        let is_settled = !matches!(answer.clone().outcome(), crate::Outcome::Unknown(_));
        self.note_deletion(id, call, is_settled.then(|| world.now()));
        let Answer::Reply(reply) = answer else {
            if is_local_write(call) {
                self.abandoned.insert(call.host, call.generation);
            }
            return Ok(());
        };
        if !call.is_hostile {
            return Ok(());
        }
        let attempt = {
            let attempt = &mut world.record.shared.lock::<Ledger>().attempts[call.client];
            attempt.was_refused = is_refusal(reply);
            attempt.clone()
        };
        if let Some(index) = attempt.entered {
            require!(
                !attempt.was_refused,
                "access/refused-not-logged",
                [Entry(index), Subject::token(&attempt.token)],
                "the request was denied, but it was written to the log as entry {index}"
            );
        }
        self.judge_deletion(world, id, &attempt)?;
        self.judge_reply(world, call, &attempt, reply)
    }
}

/// Returns whether a reply says that the token does not allow the request.
pub(crate) fn is_refusal(reply: &Reply) -> bool {
    let is_denial = |text: &str| text.starts_with("Permission denied");
    match reply {
        Ok(Response::Txn(outcome)) => outcome.faults.iter().any(|fault| is_denial(&fault.what)),
        Ok(_) => false,
        Err(error) => matches!(error, Error::UnknownToken | Error::RootToken) || is_denial(&error.to_string()),
    }
}

/// Checks that one of the candidates meets all needs.
fn any_allows(candidates: &[Rights], needs: &[Need]) -> CheckOutcome {
    let Some(first) = needs.first() else { return Ok(()) };
    let unmet: Option<Vec<&Need>> = candidates.iter().map(|rights| rights.first_unmet(needs)).collect();
    match unmet.as_deref() {
        None => Ok(()),
        Some([]) => Err(violation!("access/valid-token", [], "the token is revoked, expired or unknown, but {first}")),
        Some([.., last]) => Err(violation!("access/authorized", [], "{last}, but the token lacks that permission")),
    }
}

/// Checks that an error names the tenant's service or node only if the caller has named it or may read it.
fn check_error_text(text: &str, request: &Request, candidates: &[Rights]) -> CheckOutcome {
    if !text.contains(TENANT) || format!("{request:?}").to_lowercase().contains(TENANT) {
        return Ok(());
    }
    let (what, node) = (format!("an error message revealed an object's name ({text})"), format!("{EXTERNAL}{TENANT}"));
    let need = match text.contains(&node) {
        true => Need::read(what, "node", &node).or("session", &node),
        false => Need::read(what, "service", TENANT).or("query", TENANT),
    };
    any_allows(candidates, &[need])
}

/// Returns where the rights for a request come from, by the promises of the guide.
fn source_of(request: &Request, is_primary: bool, at_server: bool) -> Source {
    let is_stale = request.read_options().is_some_and(|read| read.consistency == Consistency::Stale);
    match request {
        Request::Acl(acl::Request::Permit(_) | acl::Request::Hold(_) | acl::Request::Replication) if !is_primary => {
            Source::Remembered
        }
        Request::Acl(request) if !is_primary && is_about_auth_methods(request) => Source::Remembered,
        Request::Acl(_) if !is_primary => Source::Forwarded,
        _ if !is_primary => Source::Remembered,
        _ if is_about_agent(request) && !at_server => Source::Remembered,
        _ if is_about_agent(request) || is_stale => Source::AnyServer,
        Request::Event(_) | Request::Keyring(_) | Request::Acl(acl::Request::Permit(_)) => Source::AnyServer,
        _ => Source::Leader,
    }
}

/// Returns whether a request is about auth methods or binding rules, which each datacenter serves by itself.
fn is_about_auth_methods(request: &acl::Request) -> bool {
    use acl::Query::{AuthMethod, AuthMethods, BindingRule, BindingRules};
    match request {
        acl::Request::Auth(change) => !matches!(**change, acl::AuthChange::Logout(_)),
        acl::Request::Query { query, .. } => {
            matches!(query, AuthMethod(_) | AuthMethods | BindingRule(_) | BindingRules { .. })
        }
        _ => false,
    }
}

/// Returns whether the agent that is asked answers a request by itself.
pub(crate) fn is_about_agent(request: &Request) -> bool {
    matches!(
        request,
        Request::Agent(_)
            | Request::Exec(_)
            | Request::Cached(_)
            | Request::Acl(acl::Request::Hold(_))
            | Request::Event(event::Request::List { .. })
            | Request::Acl(acl::Request::Permit(acl::Permission::ReadAgent | acl::Permission::WriteAgent))
    )
}

fn is_local_write(call: &OpenCall) -> bool {
    matches!(&call.call.request, Request::Agent(request) if !request.is_read())
}

/// Returns the attempt that a command belongs to. The pieces of an archive contain the marks of old attempts.
fn attempt_of(command: &Command, bytes: &Bytes) -> Option<usize> {
    match command {
        Command::Restore { step: Step::Piece { bytes, .. }, .. } if bytes.len() > 16 => None,
        _ => marked_attempt(bytes),
    }
}

fn is_deletion(command: &Command) -> bool {
    matches!(
        command,
        Command::Kv(store::kv::Command::Delete { .. } | store::kv::Command::DeleteTree { .. })
            | Command::Deregister(_)
            | Command::DestroySession { .. }
            | Command::Prepared(store::prepared::Command::Delete(_))
    )
}

/// Returns the command of a request that has no room for a mark.
fn deletion_of(request: &Request) -> Option<Command> {
    Some(match request {
        Request::Kv(kv::Request::Delete { key, cas }) => {
            store::kv::Command::Delete { key: key.clone(), cas: *cas }.into()
        }
        Request::Kv(kv::Request::DeleteTree { prefix }) => {
            store::kv::Command::DeleteTree { prefix: prefix.clone() }.into()
        }
        Request::Catalog(catalog::Request::Deregister(what)) => Command::Deregister(what.clone()),
        Request::Session(session::Request::Destroy { id }) => {
            Command::DestroySession { id: SessionId(id.parse().ok()?), expired: false }
        }
        Request::Prepared(prepared::Request::Delete { id }) => {
            Command::Prepared(store::prepared::Command::Delete(id.parse().ok()?))
        }
        _ => return None,
    })
}

fn holder(token: &str) -> String {
    if token.is_empty() { "without a token".to_owned() } else { format!("with the token {token}") }
}

fn earlier(time: Instant, by: Duration) -> Instant {
    Instant::ZERO + time.since(Instant::ZERO).saturating_sub(by)
}
