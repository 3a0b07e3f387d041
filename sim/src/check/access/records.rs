//! Checks every workload's changes and reads of ACL records against the model, and keeps the [`Ledger`] current.

use std::collections::BTreeSet;
use std::sync::Arc;

use lictor_core::api::acl::{
    AuthChange, Change, GLOBAL_READ_ONLY, Grants, Policy, Query, Records, Request as Acl, Token, TokenSpec,
};
use lictor_core::api::{Error, Reply, Request, Response};
use lictor_core::id::{CallId, Index};
use lictor_core::store::Command;
use lictor_core::store::acl::{self, AuthCommand};
use lictor_model::acl::{Tables, agrees, validation};

use super::ledger::{Ledger, acl_states, changes_acl, secret_of};
use super::{is_about_auth_methods, is_local_call};
use crate::check::{CheckOutcome, Checker};
use crate::require;
use crate::world::kernel::{Answer, OpenCall, World};
use crate::world::tally::exempts;

/// The indexes that an operator has written to `acl-bootstrap-reset` files.
#[derive(Debug, Default)]
pub(crate) struct ResetFiles(pub(crate) BTreeSet<Index>);

/// The checker of one datacenter.
#[derive(Debug, Default)]
pub(super) struct AclRecords {
    /// The last log entry that has been checked.
    checked: Index,
}

impl Checker for AclRecords {
    fn handle_start(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        self.handle_step(world, host)
    }

    fn handle_step(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        let model = &world.record.model;
        let mut ledger = world.record.shared.lock::<Ledger>();
        ledger.observe(world, host);
        for step in model.steps(self.checked, model.applied()).iter().filter(|step| changes_acl(step)) {
            if world.is_primary() {
                ledger.publish(world.now(), step.state.applied, step.state.acl.clone());
            }
            if let Some(Command::Acl(acl::Command::Change { change, stamp })) = &step.command {
                check_logged(world, step.state.applied, change, *stamp)?;
            }
        }
        self.checked = model.applied();
        Ok(())
    }

    fn handle_outputs(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        world.record.shared.lock::<Ledger>().observe(world, host);
        Ok(())
    }

    fn handle_answer(&mut self, world: &mut World, _: CallId, call: &OpenCall, answer: &Answer) -> CheckOutcome {
        let (Request::Acl(request), Answer::Reply(reply)) = (&call.call.request, answer) else { return Ok(()) };
        let has_local_token = |tables: &Tables| tables.token(secret_of(call)).is_some_and(Token::is_stored_locally);
        let is_served_here = match request {
            _ if world.is_primary() || is_about_auth_methods(request) => true,
            Acl::Auth(_) => has_local_token(&world.record.model.at(call.floor).acl),
            _ => false,
        };
        if !is_served_here || !is_local_call(world, call) {
            return Ok(());
        }
        let seen = match request {
            Acl::Set(_) | Acl::Clone { .. } | Acl::Destroy { .. } | Acl::Change(_) | Acl::Auth(_) => {
                check_write(world, call, request, reply)?
            }
            Acl::Info { .. } | Acl::List { .. } | Acl::Query { .. } => check_read(world, call, request, reply)?,
            _ => None,
        };
        seen.into_iter().for_each(|index| world.record.reads.learn(index));
        Ok(())
    }
}

fn flaws(world: &World, change: &Change) -> Vec<&'static str> {
    validation::flaws(change, &world.hosts[0].config.limits)
}

/// Checks that the leader was allowed to propose a change.
fn check_logged(world: &World, index: Index, change: &Change, stamp: acl::Stamp) -> CheckOutcome {
    if stamp.id == GLOBAL_READ_ONLY {
        let built_in = Change::SetPolicy(Policy { id: Policy::default().id, ..Policy::global_read_only() });
        require!(
            world.is_primary() && *change == built_in,
            "acl/only-valid-logged",
            [Entry(index)],
            "entry {index} has the ID of the read-only policy, but does not create it in the primary: {change:?}"
        );
        return Ok(());
    }
    require!(
        flaws(world, change).is_empty() && validation::normalized(change.clone()) == *change,
        "acl/only-valid-logged",
        [Entry(index)],
        "entry {index} is not the normalized form of a valid request: {change:?}"
    );
    require!(
        stamp.reset_index == Index(0) || world.record.shared.lock::<ResetFiles>().0.contains(&stamp.reset_index),
        "acl/bootstrap-needs-reset-file",
        [Entry(index)],
        "entry {index} repeats the ACL bootstrap, but no bootstrap reset file has contained the index {}",
        stamp.reset_index
    );
    if let Change::CreateToken(TokenSpec { expires: Some(expires), .. }) = change {
        let limits = &world.hosts[0].config.limits;
        require!(
            (stamp.time + limits.token_ttl_min..=stamp.time + limits.token_ttl_max).contains(expires),
            "acl/lifetime-limited",
            [Entry(index)],
            "entry {index} creates a token whose lifetime is out of range: created at {:?}, expires at {expires:?}",
            stamp.time
        );
    }
    Ok(())
}

/// Returns whether a time in nanoseconds is `exact`, truncated or rounded at a decimal place of its fraction.
fn is_rounded_from(given: u128, exact: u128) -> bool {
    let mut units = (1..=9).map(|digits| 10_u128.pow(digits));
    units.any(|unit| given.is_multiple_of(unit) && exact < given + unit && given <= exact + unit / 2)
}

/// Returns whether `command` is what the log must contain for `request`.
fn carries_out(command: &acl::Command, request: &Acl) -> bool {
    match (request, command) {
        (Acl::Set(wanted), acl::Command::Set(token)) => {
            (wanted.id.is_empty() || wanted.id == token.id)
                && (&wanted.name, &wanted.kind, &wanted.rules) == (&token.name, &token.kind.to_string(), &token.rules)
        }
        (Acl::Clone { id }, acl::Command::Clone { source, .. }) => id == source,
        (Acl::Destroy { id }, acl::Command::Destroy { id: logged }) => id == logged,
        (Acl::Change(wanted), acl::Command::Change { change, .. }) => {
            let mut wanted = validation::normalized(Change::clone(wanted));
            // The agent chooses the oldest syntax that preserves the meaning.
            if let (Change::SetPolicy(wanted), Change::SetPolicy(logged)) = (&mut wanted, &**change) {
                wanted.rules.syntax = logged.rules.syntax;
            }
            // The leader restores the digits of an expiration time that a client has dropped.
            if let (Change::UpdateToken(wanted), Change::UpdateToken(logged)) = (&mut wanted, &**change)
                && let Some((given, exact)) = wanted.expires.zip(logged.expires)
                && is_rounded_from(given.as_nanos(), exact.as_nanos())
            {
                wanted.expires = logged.expires;
            }
            wanted == **change
        }
        (Acl::Auth(wanted), acl::Command::Auth { command, .. }) => match (&**wanted, &**command) {
            (AuthChange::SetMethod(wanted), AuthCommand::SetMethod(logged)) => wanted == logged,
            (AuthChange::DeleteMethod(wanted), AuthCommand::DeleteMethod(logged)) => wanted == logged,
            (AuthChange::SetRule(wanted), AuthCommand::SetRule(logged)) => wanted == logged,
            (AuthChange::DeleteRule(wanted), AuthCommand::DeleteRule(logged)) => wanted == logged,
            (AuthChange::Login(wanted), AuthCommand::Login(logged)) => wanted.auth_method == logged.token.auth_method,
            _ => false,
        },
        _ => false,
    }
}

/// Returns whether the leader may refuse a change with this error, without writing it to the log.
fn is_refused_early(world: &World, call: &OpenCall, change: &Change, error: &Error) -> bool {
    let ever = |holds: &dyn Fn(&Tables) -> bool| acl_states(world, call.floor).any(|state| holds(&state.acl));
    match (change, error) {
        (_, Error::Invalid(why)) if flaws(world, change).iter().any(|part| why.contains(part)) => true,
        // The validity of an expiration time depends on the leader's clock, so `check_logged` judges it.
        (Change::CreateToken(TokenSpec { expires: Some(_), .. }), Error::Invalid(why)) => {
            why.starts_with("ExpirationTime")
        }
        (Change::DeleteToken(accessor), Error::Invalid(_)) => {
            ever(&|tables| tables.token(secret_of(call)).is_some_and(|own| own.accessor() == *accessor))
        }
        (Change::Bootstrap { .. }, Error::Bootstrapped { reset_index }) => {
            *reset_index > Index(0) && ever(&|tables| tables.reset_index() == *reset_index)
        }
        _ => false,
    }
}

/// Checks that a log entry explains the reply to a write. Returns that entry's index.
fn check_write(world: &World, call: &OpenCall, request: &Acl, reply: &Reply) -> Result<Option<Index>, String> {
    match (request, reply) {
        (Acl::Auth(change), Ok(_)) if matches!(**change, AuthChange::Logout(_)) => {
            let gone = acl_states(world, call.floor).find(|state| state.acl.token(secret_of(call)).is_none());
            require!(gone.is_some(), "login/logout-deletes-token", [], "the token still exists after its logout");
            return Ok(gone.map(|state| state.applied));
        }
        (Acl::Change(change), Err(error)) if is_refused_early(world, call, change, error) => return Ok(None),
        (Acl::Clone { id }, Err(Error::NoTokenToClone))
            if acl_states(world, call.floor).any(|state| state.acl.token(id).is_none()) =>
        {
            return Ok(None);
        }
        (_, Ok(_) | Err(Error::NoTokenToClone))
        | (Acl::Change(_), Err(Error::Invalid(_) | Error::NoSuchAclRecord | Error::Bootstrapped { .. })) => {}
        _ => return Ok(None),
    }
    let model = &world.record.model;
    let steps = model.steps(call.floor, model.applied()).iter();
    let entries =
        steps.filter(|step| matches!(&step.command, Some(Command::Acl(command)) if carries_out(command, request)));
    let found = entries.clone().find(|step| step.effect.reply.as_ref().is_some_and(|expected| agrees(reply, expected)));
    require!(
        found.is_some(),
        "acl/reply-matches-model",
        [],
        "the reply is {reply:?}, but the request's entries in the log have the results {:?}",
        entries.map(|step| &step.effect.reply).collect::<Vec<_>>()
    );
    Ok(found.map(|step| step.state.applied))
}

/// Checks that a read shows the records of one recent state. Returns that state's index, unless the read is stale.
fn check_read(world: &World, call: &OpenCall, request: &Acl, reply: &Reply) -> Result<Option<Index>, String> {
    let ledger = world.record.shared.lock::<Ledger>();
    let may_omit = |token: &Token| ledger.may_have_expired(token, world, call);
    let is_same = |stored: &Token, shown: &Token| stored == shown;
    let shows = |tables: &Tables| match (request, reply) {
        (Acl::Info { id, .. }, Ok(Response::Tokens(read))) => {
            are_listed(tables.token(id).into_iter(), &read.value, is_same)
        }
        (Acl::List { .. }, Ok(Response::Tokens(read))) => are_listed(tables.replicated_tokens(), &read.value, is_same),
        (Acl::Query { query: Query::Own(secret), .. }, Ok(_) | Err(Error::UnknownToken)) => {
            // As in Consul, a call without a token does not read the anonymous token.
            let secret = if secret.is_empty() { call.call.token.as_deref().unwrap_or_default() } else { secret };
            let stored = tables.query(&Query::Own(secret.to_owned()));
            match reply {
                Ok(Response::AclRecords(read)) => is_result(&read.value, stored, may_omit, is_same),
                _ => tables.token(secret).is_none_or(may_omit),
            }
        }
        (Acl::Query { query, .. }, Ok(Response::AclRecords(read))) => {
            is_result(&read.value, tables.query(query), may_omit, is_same)
        }
        _ => reply.is_err(),
    };
    let is_stale = call.low() < call.floor;
    let mut found = acl_states(world, call.low()).filter(|state| shows(&state.acl));
    let found = if is_stale { found.next_back() } else { found.next() };
    // A secondary datacenter that misses its primary reads the caller's own token from its replica, with its own indexes.
    let is_from_replica = call.remote.is_some()
        && world.has_wan_trouble_since(call.invoked)
        && matches!(request, Acl::Query { query: Query::Own(_), .. })
        && matches!(reply, Ok(Response::AclRecords(read)) if !read.meta.known_leader);
    require!(
        found.is_some() || exempts("acl/query-matches-model", is_from_replica),
        "acl/query-matches-model",
        [],
        "the result does not match the ACL records at index {} or any later index: {reply:?}",
        call.low()
    );
    Ok(found.filter(|_| !is_stale && reply.is_ok()).map(|state| state.applied))
}

/// Returns whether `actual` shows the `stored` records. Secrets may be redacted.
fn is_result(
    actual: &Records,
    stored: Records,
    may_omit: impl Fn(&Token) -> bool,
    is_same: impl Fn(&Token, &Token) -> bool,
) -> bool {
    match (actual, stored) {
        (Records::Tokens(actual), Records::Tokens(mut stored)) => {
            stored.retain(|token| !may_omit(token) || actual.iter().any(|shown| shown.accessor() == token.accessor()));
            for (stored, shown) in
                stored.iter_mut().zip(actual).filter(|(_, shown)| shown.id == super::replies::REDACTED)
            {
                stored.id.clone_from(&shown.id);
            }
            actual.len() == stored.len() && stored.iter().zip(actual).all(|(stored, shown)| is_same(stored, shown))
        }
        (actual, stored) => *actual == stored,
    }
}

/// Returns whether the legacy API lists exactly the `stored` tokens. That API converts links to inline rules, whose
/// text the model does not predict.
fn are_listed<'a>(
    mut stored: impl Iterator<Item = &'a Token>,
    listed: &[Arc<Token>],
    is_same: impl Fn(&Token, &Token) -> bool,
) -> bool {
    let is_listed_as = |stored: &Token, listed: &Token| {
        let is_converted = stored.details.iter().any(|it| it.grants != Grants::default() || it.local_to.is_some());
        let identity = |token: &Token| (token.id.clone(), token.modify_index);
        let has_expiry = listed.details.is_none() || stored.expires() == listed.expires();
        if is_converted { identity(stored) == identity(listed) && has_expiry } else { is_same(stored, listed) }
    };
    listed.iter().all(|listed| stored.next().is_some_and(|stored| is_listed_as(stored, listed)))
        && stored.next().is_none()
}
