//! Checks access control by examining the effects of calls. The checker shares no code with the engine's authorization.
//!
//! A token can change while a call is in progress. For each call from a hostile client, the checker considers all token
//! versions that may have been in effect. At least one version must allow access to:
//!
//! - every row that the call changed, in the store or in an agent ([`effects`]);
//! - every row in the reply ([`replies`]).
//!
//! A denied call must never enter the log. The same applies to a call whose token has no write permissions.
//!
//! The checker compares the model's rows before and after each log entry.
//! A marker in each request identifies the call's log entry. A deletion cannot carry a marker, so the checker matches
//! its entry by the command instead. This is possible only if no concurrent call requested the same deletion.
//!
//! Three more checkers need no markers, and judge every workload: `records.rs`, `decisions.rs` and `reports.rs`.

mod clocks;
mod decisions;
mod effects;
mod ledger;
mod needs;
mod records;
mod replies;
mod reports;
mod settings;

use std::collections::{BTreeMap, BTreeSet};

use lictor_core::acl::Access;
use lictor_core::api::health::SERF_CHECK_ID;
use lictor_core::api::snapshot::Step;
use lictor_core::api::{Consistency, Error, Reply, Request, Response, acl, catalog, event, kv, prepared, session};
use lictor_core::case::same_name;
use lictor_core::id::{CallId, Index, SessionId};
use lictor_core::io::Notice;
use lictor_core::registrations::RegistrationEvent;
use lictor_core::store::{self, Command};
use lictor_core::time::{Duration, Instant};
use lictor_model::State;
use lictor_model::acl::Rights;

pub(crate) use clocks::Judges;
pub(crate) use effects::LOCAL_MARK;
use effects::LocalRow;
use ledger::{Attempt, marked_attempt};
pub(crate) use ledger::{Ledger, acl_states, secret_of};
use needs::{Need, first_unmet};
pub(crate) use records::ResetFiles;
use replies::{Context, Shown};

use super::{CheckOutcome, Checker};
use crate::world::kernel::{Answer, OpenCall, World};
use crate::world::tally::{checked, exempts};
use crate::{require, violation};
pub use settings::{AccessPlan, DownPolicy};
pub(crate) use settings::{EXTERNAL, TENANT};

/// The time allowed for the leader to apply an entry after the entry is committed.
const APPLY_SLACK: Duration = Duration::from_millis(50);

/// Maximum time that a token lookup can be in flight, provided that no agent is paused.
const RESOLVE_SLACK: Duration = Duration::from_secs(8);

/// Returns the checkers for a cluster that has ACLs enabled. They must precede the checkers that read the [`Ledger`].
pub(crate) fn checkers() -> Vec<Box<dyn Checker>> {
    vec![
        Box::new(records::AclRecords::default()),
        Box::new(decisions::Decisions::default()),
        Box::new(reports::Reports::default()),
    ]
}

/// Returns whether a call is for this datacenter.
pub(crate) fn is_local_call(world: &World, call: &OpenCall) -> bool {
    call.call.datacenter.as_ref().is_none_or(|name| *name == world.hosts[call.host].config.datacenter)
}

/// The source of a token's permissions, as seen by an agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Source {
    /// The store of the primary datacenter's leader.
    Leader,
    /// The token's permissions may come from any server in the primary datacenter.
    AnyServer,
    /// The request was forwarded from a secondary datacenter, so its token may be resolved from the store of any server
    /// in the primary datacenter. Local tokens and policies are evaluated as if the request had originated in the
    /// primary.
    Forwarded,
    /// Either `Forwarded` or `CacheOrReplica`, because a secondary datacenter serves the request if it has local tokens.
    EitherDatacenter,
    /// A cache or a replica.
    CacheOrReplica,
    /// A cache or a replica in another datacenter, whose outages are not visible here.
    RemoteCache,
}

/// A call that requests a deletion.
#[derive(Debug)]
struct Deletion {
    command: Command,
    /// The time at which the deletion request was answered. While this is `None`, the deletion may still take effect at
    /// any time.
    settled: Option<Instant>,
}

/// A change to an agent's registrations, attributed to a hostile client. The attribution is certain because no other
/// write was in progress on that agent.
#[derive(Debug)]
struct LocalChange {
    host: usize,
    before: Vec<LocalRow>,
    after: Vec<LocalRow>,
    request: Request,
    token: String,
    /// The permission sets that may have been in effect for `token`.
    rights: Vec<Rights>,
}

impl LocalChange {
    /// Checks that the token allows the change.
    fn check_authorized(self, world: &World) -> CheckOutcome {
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

/// A checker for the hostile client's calls in one datacenter.
#[derive(Debug)]
pub(crate) struct AccessControl {
    plan: AccessPlan,
    /// The last log entry that has been checked.
    checked: Index,
    deletions: BTreeMap<CallId, Deletion>,
    /// The services and checks registered on each watched agent. The checker watches an agent for as long as the agent
    /// is handling a hostile client's write.
    watched: BTreeMap<usize, Vec<LocalRow>>,
    /// The changes to local registrations in the current simulation step. Checking them must wait for the agent's
    /// outputs, which show the services that the agent deregistered automatically.
    local_changes: Vec<LocalChange>,
    /// The agents on which a client has abandoned a write. Such a write may still take effect at any time. The key is
    /// the agent's host, and the value is its process generation (start count).
    abandoned: BTreeMap<usize, u64>,
}

impl AccessControl {
    pub(crate) fn new(plan: AccessPlan) -> Self {
        Self {
            plan,
            checked: Index(0),
            deletions: BTreeMap::new(),

            watched: BTreeMap::new(),
            local_changes: Vec::new(),
            abandoned: BTreeMap::new(),
        }
    }

    /// Returns every permission set that may have been in effect for `token` at or after `since`.
    fn candidates(&self, world: &World, token: &str, source: Source, since: Instant) -> Vec<Rights> {
        let ledger = world.record.shared.lock::<Ledger>();
        let asked = earlier(since, self.plan.token_ttl() + RESOLVE_SLACK);
        let may_be_down = match source {
            Source::CacheOrReplica => {
                world.may_miss_primary_since(asked)
                    || !world.agents().all(|(host, _)| world.is_connected_since(host, asked))
            }
            other => other == Source::RemoteCache,
        };
        let oldest = match source {
            Source::EitherDatacenter => {
                drop(ledger);
                let sources = [Source::Forwarded, Source::CacheOrReplica].into_iter();
                return sources.flat_map(|source| self.candidates(world, token, source, since)).collect();
            }
            Source::Leader => ledger.committed_before(earlier(since, APPLY_SLACK)),
            Source::AnyServer | Source::Forwarded => ledger.oldest_applied_since(earlier(since, APPLY_SLACK)),
            Source::CacheOrReplica | Source::RemoteCache => {
                // Down policies other than `deny` keep using a cached token for as long as an outage lasts. The access
                // control drill checks those policies.
                let may_be_old =
                    may_be_down && self.plan.down_policy != DownPolicy::Deny || ledger.was_frozen_since(asked);
                if exempts("access/valid-token", may_be_old) { Index(0) } else { ledger.oldest_applied_since(asked) }
            }
        };
        if oldest > Index(0) {
            checked("access/valid-token");
        }
        let config = &world.hosts[0].config;
        let datacenter = config.acl.datacenter.as_ref().filter(|_| source == Source::Forwarded);
        let mut rights = ledger.rights_of(token, datacenter.unwrap_or(&config.datacenter), oldest, since);
        if exempts("access/authorized", may_be_down && self.plan.down_policy == DownPolicy::Allow) {
            rights.push(Rights::new(Vec::new(), Access::Write));
        } else {
            checked("access/authorized");
        }
        rights
    }

    /// Checks each newly committed log entry that came from a hostile client's call.
    fn follow_log(&mut self, world: &World) -> CheckOutcome {
        let model = &world.record.model;
        for step in model.steps(std::mem::replace(&mut self.checked, model.applied()), model.applied()) {
            let Some(command) = &step.command else { continue };
            let index = step.state.applied;
            // A marker appears again if another client writes a marked row back.
            let attempt = attempt_of(command).and_then(|number| {
                let attempt = &mut world.record.shared.lock::<Ledger>().attempts[number];
                (*attempt.entered.get_or_insert(index) == index).then(|| attempt.clone())
            });
            if let Some(attempt) = attempt {
                self.check_entry(world, &attempt, index, command)?;
            }
            if matches!(command, Command::Register(_) | Command::RegisterKeepingNode(_) | Command::Deregister(_)) {
                Self::check_serf_health(world, index, command)?;
            }
        }
        Ok(())
    }

    /// Checks that a node never loses its `serfHealth` check. A hostile client could try to trick the agent itself into
    /// removing that check.
    fn check_serf_health(world: &World, index: Index, command: &Command) -> CheckOutcome {
        let [before, after] = states_around(world, index);
        for node in world.hosts.iter().map(|host| &host.config.name).filter(|node| after.node(node).is_some()) {
            let has = |state: &State| state.check(node, SERF_CHECK_ID).is_some_and(|check| check.service_id.is_empty());
            require!(
                has(after) || !has(before),
                "access/serf-health-kept",
                [Subject::name(node)],
                "the command `{command}` removed the {SERF_CHECK_ID} check from node {node}"
            );
        }
        Ok(())
    }

    /// Checks that a hostile client's call was authorized to write the log entry at `index`.
    fn check_entry(&self, world: &World, attempt: &Attempt, index: Index, command: &Command) -> CheckOutcome {
        let blame = |why: &str| format!("log entry {index} (`{command}`), submitted {}: {why}", holder(&attempt.token));
        require!(
            !attempt.was_refused,
            "access/refused-not-logged",
            [Entry(index), Subject::token(&attempt.token)],
            "{}",
            blame("the request was denied, but it was written to the log")
        );
        let source = if world.is_primary() { Source::Leader } else { Source::CacheOrReplica };
        let mut rights = self.candidates(world, &attempt.token, source, attempt.invoked);
        rights.retain(Rights::writes_anything);
        require!(
            !rights.is_empty(),
            "access/read-only-not-logged",
            [Entry(index), Subject::token(&attempt.token)],
            "{}",
            blame("the token has no write permissions, but the request was written to the log")
        );
        let [before, after] = states_around(world, index);
        let mut needs = effects::of_change(before, after);
        if matches!(command, Command::Acl(_) | Command::Restore { .. }) {
            needs.push(Need::write("the entry changes ACL records or restores a snapshot", "acl", ""));
        }
        any_allows(&rights, &needs).map_err(|why| {
            violation!("access/authorized", [Entry(index), Subject::token(&attempt.token)], "{}", blame(&why))
        })
    }

    /// Checks that a hostile client's delete request wrote only authorized log entries. Runs after the reply has
    /// arrived. Skips the check if another call could have written the entries.
    fn check_deletion(&self, world: &World, id: CallId, attempt: &Attempt) -> CheckOutcome {
        let Some(Deletion { command, .. }) = self.deletions.get(&id) else { return Ok(()) };
        let overlaps =
            |other: &Deletion| other.command == *command && other.settled.is_none_or(|at| at >= attempt.invoked);
        let is_rival = |call: &OpenCall| deletion_of(&call.call.request).as_ref() == Some(command);
        if self.deletions.iter().any(|(other_id, other)| *other_id != id && overlaps(other))
            || world.open_calls().any(|(_, call)| is_rival(call))
        {
            return Ok(());
        }
        // A job's coordinator may destroy its session from another datacenter, whose open calls are not visible here.
        let has_hidden_rival = |before: &State| {
            let Command::DestroySession { id, .. } = command else { return false };
            let session = before.session(*id);
            world.plan.datacenter.is_some() && session.is_none_or(|session| session.name.starts_with("Remote Exec"))
                || exempts("access/authorized", session.is_some_and(|it| is_orphan(world, it)))
        };
        let model = &world.record.model;
        let steps = model.steps(Index(0), model.applied()).iter().rev();
        steps
            .take_while(|step| world.record.committed_at(step.state.applied) > attempt.invoked)
            .filter(|step| step.command.as_ref() == Some(command))
            .map(|step| step.state.applied)
            .filter(|index| !has_hidden_rival(states_around(world, *index)[0]))
            .try_for_each(|index| self.check_entry(world, attempt, index, command))
    }

    /// Checks that the token may read everything that a reply reveals.
    fn check_reply(&self, world: &World, call: &OpenCall, attempt: &Attempt, reply: &Reply) -> CheckOutcome {
        let (request, config) = (&call.call.request, &world.hosts[call.host].config);
        let source = source_of(request, world.is_primary(), config.server && call.remote.is_none());
        let response = match reply {
            Ok(response) => response,
            Err(error) => {
                let rights = self.candidates(world, &attempt.token, source, attempt.invoked);
                return check_error_text(&error.to_string(), request, &rights);
            }
        };
        // After a failover, another datacenter has filtered the result, with its own token cache and down policy.
        let inner = if let Response::Cached(answer) = response { &answer.response } else { response };
        let has_failed_over = matches!(inner, Response::Executed(read) if read.value.failovers > 0);
        let source = if has_failed_over { Source::RemoteCache } else { source };
        let keys: Vec<String> = match response {
            Response::KvKeys(_) => {
                world.record.model.all_keys().map(|key| String::from_utf8_lossy(key).into()).collect()
            }
            _ => Vec::new(),
        };
        let shown = Shown::of(response, Context { request, token: &attempt.token, agent: &config.name, keys: &keys });
        // Only a read's rows show when its token was checked. The rows in the reply to a write are newer than the
        // write's authorization.
        let newest = if request.read_options().is_some() { shown.newest } else { Index(0) };
        let model = &world.record.model;
        let written = Some(model.log_index(newest))
            .filter(|index| !has_failed_over && (Index(1)..=model.applied()).contains(index));
        let since = written.map_or(attempt.invoked, |index| world.record.committed_at(index).max(attempt.invoked));
        let mut rights = self.candidates(world, &attempt.token, source, since);
        let source = match request {
            Request::Cached(_) if !has_failed_over => Source::CacheOrReplica,
            _ => source,
        };
        if let Request::Prepared(prepared::Request::Execute { name, .. }) = request.unwrapped()
            && any_allows(&rights, &shown.needs).is_err()
        {
            let low = if source == Source::Leader { call.floor } else { Index(0) };
            let queries = model.states(low, model.applied()).filter_map(|state| {
                name.parse().ok().and_then(|id| state.prepared_query(id)).or_else(|| state.prepared_query_for(name))
            });
            for stored in queries.map(|query| query.token.clone()).collect::<BTreeSet<_>>() {
                rights.extend(self.candidates(world, &stored, source, since));
            }
        }
        if let Response::Txn(outcome) = response {
            outcome.faults.iter().try_for_each(|fault| check_error_text(&fault.what, request, &rights))?;
        }
        any_allows(&rights, &shown.needs)
    }

    /// Detects changes to the services and checks of the agent on `host`. Records a change only if it must have come
    /// from a hostile client's write.
    fn follow_agent(&mut self, world: &World, host: usize) {
        let (Some(mut before), Some(agent)) = (self.watched.remove(&host), world.agent(host)) else { return };
        let target = &world.hosts[host];
        let model = &world.record.model;
        let after = effects::local_rows(agent.local());
        effects::forget_inherited(&mut before, &after, model.at(model.applied()), &target.config.name);

        let writes: Vec<&OpenCall> =
            world.open_calls().map(|(_, call)| call).filter(|call| call.host == host && is_local_write(call)).collect();
        if let [call] = writes[..]
            && let Some(attempt) = recorded_attempt(world, call)
            && before != after
            && !exempts("access/authorized", self.abandoned.get(&host) == Some(&target.generation))
        {
            let source = source_of(&call.call.request, world.is_primary(), target.config.server);
            let rights = self.candidates(world, &attempt.token, source, attempt.invoked);
            let (request, token) = (call.call.request.clone(), attempt.token);
            self.local_changes.push(LocalChange { host, before, after: after.clone(), request, token, rights });
        }
        if writes.iter().any(|call| call.is_hostile) {
            self.watched.insert(host, after);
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

        self.follow_log(world)
    }

    fn handle_step(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        self.follow_log(world)?;
        self.follow_agent(world, host);
        Ok(())
    }

    fn handle_notice(&mut self, _: &mut World, host: usize, notice: &Notice) -> CheckOutcome {
        // `HealthChecks` verifies that the service was due to be reaped.
        if let Notice::Local(RegistrationEvent::Reaped { service, .. }) = notice {
            for change in self.local_changes.iter_mut().filter(|change| change.host == host) {
                effects::forget_reaped(&mut change.before, &change.after, service);
            }
        }
        Ok(())
    }

    fn handle_outputs(&mut self, world: &mut World, _: usize) -> CheckOutcome {
        self.local_changes.drain(..).try_for_each(|change| change.check_authorized(world))
    }

    fn handle_call(&mut self, world: &mut World, id: CallId, call: &OpenCall) -> CheckOutcome {
        self.note_deletion(id, call, None);
        if let Some(agent) = world.agent(call.host).filter(|_| call.is_hostile && is_local_write(call)) {
            self.watched.insert(call.host, effects::local_rows(agent.local()));
        }
        Ok(())
    }

    fn handle_answer(&mut self, world: &mut World, id: CallId, call: &OpenCall, answer: &Answer) -> CheckOutcome {
        let is_settled = !matches!(answer.clone().outcome(), crate::world::kernel::history::Outcome::Unknown(_));
        self.note_deletion(id, call, is_settled.then(|| world.now()));
        let Answer::Reply(reply) = answer else {
            if is_local_write(call) {
                self.abandoned.insert(call.host, call.generation);
            }
            return Ok(());
        };
        if let Some(attempt) = world.record.shared.lock::<Ledger>().attempt_of(world, call) {
            attempt.was_refused = is_refusal(reply);
        }
        let Some(attempt) = recorded_attempt(world, call) else { return Ok(()) };
        if let Some(index) = attempt.entered {
            require!(
                !attempt.was_refused,
                "access/refused-not-logged",
                [Entry(index), Subject::token(&attempt.token)],
                "the request was denied, but it was written to the log as entry {index}"
            );
        }
        self.check_deletion(world, id, &attempt)?;
        self.check_reply(world, call, &attempt, reply)
    }
}

/// Returns whether a reply says that the token does not allow the request.
pub(crate) fn is_refusal(reply: &Reply) -> bool {
    match reply {
        // Consul fixes this text, and a failed operation has no typed error.
        Ok(Response::Txn(outcome)) => outcome.faults.iter().any(|fault| fault.what.starts_with("Permission denied")),
        Ok(_) => false,
        Err(error) => {
            matches!(error, Error::UnknownToken | Error::RootToken | Error::Bootstrapped { .. })
                || error.is_permission_denied()
        }
    }
}

/// Returns whether the down policy has denied a call, because no server could resolve the call's token.
pub(crate) fn is_denied_while_down(error: &Error) -> bool {
    matches!(error, Error::Lacks { token, .. } if token.contains("no server could resolve"))
}

fn recorded_attempt(world: &World, call: &OpenCall) -> Option<Attempt> {
    world.record.shared.lock::<Ledger>().attempt_of(world, call).cloned()
}

/// Returns whether a session depends on the health of an agent that has been replaced. The leader ends such a session
/// without any call.
fn is_orphan(world: &World, session: &session::Session) -> bool {
    let model = &world.record.model;
    let Some(node) = model.at(model.log_index(session.create_index)).node(&session.node) else { return false };
    let mut replacements = world.hosts.iter().enumerate().filter(|(number, host)| host.server != *number);
    session.checks.iter().any(|check| check == SERF_CHECK_ID)
        && replacements
            .any(|(_, host)| same_name(&host.config.name, &node.name) && node.id.parse() != Ok(host.config.id.0))
}

/// Returns the model's states before and after a log entry.
fn states_around(world: &World, index: Index) -> [&State; 2] {
    [Index(index.0 - 1), index].map(|at| &**world.record.model.at(at))
}

/// Checks that at least one candidate permission set satisfies all of `needs`.
fn any_allows(candidates: &[Rights], needs: &[Need]) -> CheckOutcome {
    let Some(first) = needs.first() else { return Ok(()) };
    let unmet: Option<Vec<&Need>> = candidates.iter().map(|rights| first_unmet(rights, needs)).collect();
    match unmet.as_deref() {
        None => Ok(()),
        Some([]) => Err(violation!("access/valid-token", [], "the token is revoked, expired or unknown, but {first}")),
        Some([.., last]) => Err(violation!("access/authorized", [], "{last}, but the token lacks that permission")),
    }
}

/// Checks that an error text does not leak the name of the tenant's service or node. The name is allowed only if the
/// request contained it, or if the token may read that object.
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

/// Returns where a request's token is expected to be resolved, for example on the leader or from a cache. This follows
/// the rules in the user guide.
fn source_of(request: &Request, is_primary: bool, at_server: bool) -> Source {
    let is_stale = request.read_options().is_some_and(|read| read.consistency == Consistency::Stale);
    match request {
        Request::Acl(
            acl::Request::Permit(_) | acl::Request::Hold(_) | acl::Request::Check { .. } | acl::Request::Replication,
        ) if !is_primary => Source::CacheOrReplica,
        Request::Acl(request) if !is_primary && is_about_auth_methods(request) => Source::CacheOrReplica,
        Request::Acl(acl::Request::Query {
            query: acl::Query::Tokens { .. } | acl::Query::MethodTokens { .. },
            ..
        }) if !is_primary => Source::EitherDatacenter,
        Request::Acl(_) if !is_primary => Source::Forwarded,
        _ if !is_primary => Source::CacheOrReplica,
        _ if is_about_agent(request) && !at_server => Source::CacheOrReplica,
        _ if is_about_agent(request) || is_stale => Source::AnyServer,
        Request::Event(_) | Request::Keyring(_) | Request::Acl(acl::Request::Permit(_)) => Source::AnyServer,
        _ => Source::Leader,
    }
}

/// Returns whether a request concerns auth methods or binding rules, which each datacenter handles locally.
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

/// Returns whether the agent that receives the request answers it locally.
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

/// Returns the attempt number of the hostile call that produced a command, by looking for the call's marker string.
/// Skips the snapshot chunks of a restore, because a snapshot contains the markers of earlier calls.
fn attempt_of(command: &Command) -> Option<usize> {
    match command {
        Command::Restore { step: Step::Piece { bytes, .. }, .. } if bytes.len() > 16 => None,
        _ => marked_attempt(&command.encode().0),
    }
}

/// Returns the log command for a deletion request, or `None` for any other request. The checker normally finds a
/// request's log entry by a marker embedded in the request. A deletion has no room for a marker, so the checker
/// compares commands instead.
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
