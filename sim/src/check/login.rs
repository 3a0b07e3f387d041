//! Checks logins, and the tokens that they issue, against the model's auth methods and binding rules.
//!
//! Clients record how they made each JWT, so the checker never parses or verifies one.

use std::collections::{BTreeMap, BTreeSet};

use lictor_core::api::acl::{self, AuthChange, Records, Token};
use lictor_core::api::{Error, Read, Request, Response};
use lictor_core::id::{CallId, Index};
use lictor_core::store::acl::AuthCommand;
use lictor_core::store::{self, Command};
use lictor_core::time::{Duration, Instant};
use lictor_model::acl::{Claims, Tables};

use super::access::{AccessPlan, DownPolicy, Judges, Ledger, acl_states, is_local_call, secret_of};
use super::{CheckOutcome, Checker};
use crate::require;
use crate::world::event_log::name;
use crate::world::kernel::{Answer, OpenCall, World};
use crate::world::tally::exempts;

/// The default `ClockSkewLeeway`.
const CLOCK_SKEW: Duration = Duration::from_secs(60);

/// Margin for clock drift between two observations, and for rounding to whole seconds.
const CLOCK_MARGIN: Duration = Duration::from_secs(2);

/// The extra time allowed for a deletion to reach all servers of a fault-free datacenter. This time is added to
/// `token_ttl`.
pub(crate) const REVOCATION_SLACK: Duration = Duration::from_secs(3);

/// The prefix of the marker that identifies an [`Attempt`] in its request and its log entry.
const MARK: &str = "jwt-";

/// The name of the operators' group, and of the service identity that a binding rule grants to its members.
pub(crate) const OPERATORS: &str = "operators";

/// A defect that always makes a JWT invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Flaw {
    NotYetValid,
    UnknownKey,
    /// The JWT is signed with the wrong key. If the auth method has static keys, the JWT uses the JWKS key. If the
    /// method uses JWKS, the JWT uses the static key.
    OtherMethodsKey,
    AlteredClaims,
    Unsigned,
    WrongIssuer,
    WrongAudience,
    Truncated,
    Oversized,
}

/// A login request.
#[derive(Debug)]
pub(crate) struct Attempt {
    pub(crate) method: String,
    pub(crate) invoked: Instant,
    /// The highest log index that any client had seen before the request.
    pub(crate) floor: Index,
    pub(crate) flaw: Option<Flaw>,
    /// The `exp` claim.
    pub(crate) expires: Duration,
    /// The `service` claim.
    pub(crate) service: Option<&'static str>,
    /// Whether the `groups` claim contains [`OPERATORS`].
    pub(crate) is_operator: bool,
}

impl Attempt {
    fn claims(&self) -> Claims {
        let mut claims = Claims::default();
        claims.values.extend(self.service.map(|service| ("service", service)));
        claims.lists.extend(self.is_operator.then(|| ("groups", vec![OPERATORS])));
        claims
    }
}

/// The login requests of all datacenters.
#[derive(Debug, Default)]
pub(crate) struct Attempts(Vec<Attempt>);

impl Attempts {
    /// Records a request, and returns the marker for its `Meta` field.
    pub(crate) fn add(&mut self, attempt: Attempt) -> String {
        self.0.push(attempt);
        format!("{MARK}{}.", self.0.len() - 1)
    }

    fn marked_in(&self, text: &str) -> Option<&Attempt> {
        let (number, _) = text.split_once(MARK)?.1.split_once('.')?;
        self.0.get(number.parse::<usize>().ok()?)
    }
}

/// Returns whether a response contains any data. A token without permissions gets an empty list.
pub(crate) fn shows_anything(response: &Response) -> bool {
    match response {
        Response::AclRecords(Read { value: Records::Tokens(tokens), .. }) => !tokens.is_empty(),
        Response::Members(members) => !members.is_empty(),
        Response::ServiceNames(read) => !read.value.is_empty(),
        _ => false,
    }
}

/// The checker of one datacenter.
#[derive(Debug)]
pub(crate) struct Logins {
    access: AccessPlan,
    /// The last log entry that has been checked.
    checked: Index,
    /// All tokens that logins have created, including the deleted ones.
    issued: BTreeMap<String, Token>,
}

impl Logins {
    pub(crate) const fn new(access: AccessPlan) -> Self {
        Self { access, checked: Index(0), issued: BTreeMap::new() }
    }

    /// Checks that a login token was still valid when a call used it successfully.
    fn check_use(&self, world: &World, call: &OpenCall, token: &Token) -> CheckOutcome {
        const REVOKED: &str = "login/revoked-token-denied";
        let host = name(call.host);
        let asks_leader = matches!(call.call.request, Request::Acl(_));
        let is_local = is_local_call(world, call);
        let is_calm_since =
            |time| is_local && !world.may_miss_primary_since(time) && world.is_connected_since(call.host, time);
        let is_down = !asks_leader && !is_calm_since(call.invoked);
        if exempts("login/token-expires", is_down && self.access.down_policy == DownPolicy::Allow) {
            return Ok(());
        }
        require!(
            !world.record.shared.lock::<Ledger>().has_expired(token, Judges::for_call(world, call), call.invoked),
            "login/token-expires",
            [Host(call.host), Subject::token(&token.id)],
            "{host} accepted a token that had expired according to its own clock and every server's"
        );
        require!(
            is_local || !token.is_stored_locally(),
            "login/local-token-stays-local",
            [Subject::token(&token.id)],
            "a local token was accepted in another datacenter"
        );
        let without = acl_states(world, Index(0)).rev().take_while(|state| state.acl.token(&token.id).is_none());
        let is_late = without.last().is_some_and(|state| {
            let revoked = world.record.committed_at(state.applied);
            let is_overdue = call.invoked > revoked + self.access.token_ttl() + REVOCATION_SLACK;
            if asks_leader {
                state.applied <= call.floor
            } else {
                is_overdue && !exempts(REVOKED, !is_calm_since(revoked))
            }
        });
        require!(
            !is_late,
            REVOKED,
            [Host(call.host), Subject::token(&token.id)],
            "{host} accepted a token after a logout, a restore or the deletion of its auth method had removed it"
        );
        Ok(())
    }
}

/// Checks that the JWT and the binding rules entitle a request to the login in the log entry at `index`.
fn check_entitled(world: &World, index: Index, login: &store::acl::VerifiedLogin) -> CheckOutcome {
    let token = &login.token;
    // The payload of a JWT follows a dot, and begins with `{"` in base64.
    require!(
        !format!("{login:?}").contains(".eyJ"),
        "login/jwt-not-logged",
        [Entry(index)],
        "entry {index} contains a JWT"
    );
    let attempts = world.record.shared.lock::<Attempts>();
    let Some(attempt) = attempts.marked_in(&token.description) else { return Ok(()) };
    let time_of_day = world.record.shared.lock::<Ledger>().clocks.earliest(Judges::Leaders, attempt.invoked);
    require!(
        attempt.flaw.is_none() && time_of_day <= attempt.expires + CLOCK_SKEW + CLOCK_MARGIN,
        "login/valid-jwt",
        [Entry(index)],
        "entry {index} is a login whose JWT has a flaw, or had expired according to the leader's clock: {attempt:?}"
    );
    let grants = &token.grants;
    let granted: BTreeSet<String> = grants.services.iter().map(|service| service.name.clone()).collect();
    require!(
        !granted.is_empty(),
        "login/needs-binding",
        [Entry(index)],
        "entry {index} is a login that no rule matches"
    );
    let methods: Vec<_> = acl_states(world, attempt.floor)
        .filter(|state| {
            state.applied < index && state.acl.bound_services(&attempt.method, &attempt.claims()) == granted
        })
        .filter_map(|state| state.acl.methods.get(&attempt.method))
        .collect();
    let has_more = grants.policies.len() + grants.roles.len() + grants.nodes.len() + login.rules.len() > 0;
    require!(
        !methods.is_empty() && !has_more,
        "login/exact-permissions",
        [Entry(index)],
        "entry {index} grants {grants:?}, which no recent version of the binding rules gives to {attempt:?}"
    );
    let settings = (&token.auth_method, token.ttl.unwrap_or_default(), token.local_to.is_none());
    require!(
        methods.iter().any(|method| (&method.name, method.max_token_ttl, method.is_global()) == settings),
        "login/token-follows-method",
        [Entry(index)],
        "entry {index} creates {token:?}, which does not match its auth method {:?}",
        methods[0]
    );
    Ok(())
}

/// Checks that a denied login lacked its auth method or a matching binding rule at some point.
fn check_denial(world: &World, login: &acl::Login) -> CheckOutcome {
    let attempts = world.record.shared.lock::<Attempts>();
    let Some(attempt) = login.meta.values().find_map(|value| attempts.marked_in(value)) else { return Ok(()) };
    // A restore can replace a method with an older one of the same name.
    let created = |tables: &Tables| tables.methods.get(&attempt.method).map(|method| method.create_index);
    let first = created(&world.record.model.at(attempt.floor).acl);
    let denies = |tables: &Tables| {
        created(tables) != first || tables.bound_services(&attempt.method, &attempt.claims()).is_empty()
    };
    require!(
        acl_states(world, attempt.floor).any(|state| denies(&state.acl)),
        "login/binding-honoured",
        [],
        "the login was denied, but its auth method exists and a binding rule matches {attempt:?}"
    );
    Ok(())
}

impl Checker for Logins {
    fn handle_step(&mut self, world: &mut World, _: usize) -> CheckOutcome {
        let model = &world.record.model;
        for step in model.steps(std::mem::replace(&mut self.checked, model.applied()), model.applied()) {
            if let Some(Command::Acl(store::acl::Command::Auth { command, stamp })) = &step.command
                && let AuthCommand::Login(login) = &**command
            {
                check_entitled(world, step.state.applied, login)?;
                let token = step.state.acl.token(&stamp.secret.to_string());
                self.issued.extend(token.map(|token| (token.id.clone(), token.clone())));
            }
        }
        Ok(())
    }

    fn handle_answer(&mut self, world: &mut World, _: CallId, call: &OpenCall, answer: &Answer) -> CheckOutcome {
        match (&call.call.request, answer) {
            (Request::Acl(acl::Request::Auth(change)), Answer::Reply(Err(Error::LoginDenied(_)))) => match &**change {
                AuthChange::Login(login) => check_denial(world, login),
                _ => Ok(()),
            },
            (_, Answer::Reply(Ok(response))) if shows_anything(response) => {
                self.issued.get(secret_of(call)).map_or(Ok(()), |token| self.check_use(world, call, token))
            }
            _ => Ok(()),
        }
    }
}
