//! A model of one datacenter's auth methods, logins and tokens. The model is built from the clients' requests and
//! replies.
//!
//! The model shares no code with the engine. It knows how each JWT was made, so it never parses or verifies a JWT. A
//! write that got no reply may take effect at any time. The model therefore distinguishes what is certainly true from
//! what is possibly true.

use std::collections::BTreeSet;

use lictor_core::api::acl::Token;
use lictor_core::time::{Duration, Instant};
use uuid::Uuid;

use super::CheckOutcome;
use super::access::{AccessPlan, DownPolicy, Ledger};
use crate::event_log::name;
use crate::kernel::remote::datacenter_name;
use crate::kernel::{OpenCall, World};
use crate::require;

/// The default `ClockSkewLeeway`.
const CLOCK_SKEW: Duration = Duration::from_secs(60);

/// Margin for clock drift between two observations, and for rounding to whole seconds.
const CLOCK_MARGIN: Duration = Duration::from_secs(2);

/// The extra time allowed for a deletion to reach all servers of a fault-free datacenter. This time is added to
/// `token_ttl`.
pub(crate) const REVOCATION_SLACK: Duration = Duration::from_secs(3);

/// The number of digits in the attempt number that `mark` generates.
const MARK_DIGITS: usize = 6;

/// The name of the operators' group, and also of a service identity. [`Binding::Operators`] grants that identity to the
/// group's members.
pub(crate) const OPERATORS: &str = "operators";

/// The creation and deletion of an auth method, a binding rule or a token, as observed by clients.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Existence {
    /// The time at which the creation was acknowledged.
    pub(crate) created: Option<Instant>,
    /// Whether a client has requested the deletion.
    pub(crate) is_deleting: bool,
    /// The time at which the deletion was first acknowledged.
    pub(crate) deleted: Option<Instant>,
}

impl Existence {
    /// Returns whether the object has certainly existed for the whole period from `since` until now.
    fn is_certain(&self, since: Instant) -> bool {
        self.created.is_some_and(|at| at <= since) && !self.is_deleting
    }

    /// Returns whether this auth method, binding rule or token may have existed at some point between `since` and now.
    fn is_possible(&self, since: Instant) -> bool {
        self.deleted.is_none_or(|at| at >= since)
    }
}

/// The meaning of a binding rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Binding {
    /// Grants the service identity that the JWT names, if the JWT names one.
    Service,
    /// Grants the service identity [`OPERATORS`] to every member of the operators' group.
    Operators,
}

/// A binding rule.
#[derive(Debug)]
pub(crate) struct Rule {
    pub(crate) binding: Binding,
    /// The binding rule's ID. It is nil until the rule's creation is acknowledged.
    pub(crate) id: Uuid,
    pub(crate) existence: Existence,
}

/// An auth method. Its name is never reused, and its configuration never changes.
#[derive(Debug)]
pub(crate) struct Method {
    pub(crate) name: String,
    /// Whether the keys come from the JWKS endpoint instead of the configuration.
    pub(crate) fetches_keys: bool,
    /// `MaxTokenTTL`, or zero.
    pub(crate) ttl: Duration,
    pub(crate) is_global: bool,
    pub(crate) rules: Vec<Rule>,
    pub(crate) existence: Existence,
}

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
    pub(crate) method: usize,
    pub(crate) invoked: Instant,
    pub(crate) flaw: Option<Flaw>,
    /// The `exp` claim.
    pub(crate) expires: Duration,
    /// The `service` claim.
    pub(crate) service: Option<&'static str>,
    /// Whether the `groups` claim contains [`OPERATORS`].
    pub(crate) is_operator: bool,
}

/// A token that a client has received from a login.
#[derive(Debug)]
pub(crate) struct Issued {
    pub(crate) secret: String,
    pub(crate) method: usize,
    /// The wall-clock time at which the token expires.
    expires: Option<Duration>,
    pub(crate) existence: Existence,
}

/// A request that tests whether a token is accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Probe {
    /// A request in which the token reads its own record. The leader answers this request.
    Own,
    /// A request that lists the members. The agent authorizes this request from its token cache.
    Members,
    /// A request that lists the services of another datacenter.
    Remote,
}

/// The login model of one datacenter. Methods, attempts and tokens are identified by their indexes in the vectors.
#[derive(Debug, Default)]
pub(crate) struct Model {
    pub(crate) methods: Vec<Method>,
    pub(crate) attempts: Vec<Attempt>,
    pub(crate) tokens: Vec<Issued>,
    /// The number of committed commands that have been checked.
    checked: usize,
}

/// Returns a unique marker for the `Meta` field of a login attempt. The checker uses the marker to find the attempt's
/// log entry.
pub(crate) fn mark(world: &World, attempt: usize) -> String {
    format!("{}{attempt:0MARK_DIGITS$}", mark_prefix(world))
}

/// Returns the prefix of the markers that identify login attempts in the log. The prefix includes the datacenter name,
/// because a secondary datacenter's log also contains the primary's global tokens.
fn mark_prefix(world: &World) -> String {
    format!("jwt-{}-", datacenter_name(world.datacenter_number()))
}

/// Returns whether all agents consider `time_of_day` to be in the past. Their wall clocks are read as of the simulated
/// time `at`.
fn has_passed(world: &World, time_of_day: Duration, at: Instant) -> bool {
    world.record.shared.lock::<Ledger>().earliest_time_of_day(at) > time_of_day + CLOCK_MARGIN
}

impl Model {
    /// Returns the service identities that the binding rules grant to a login attempt. The predicate `counts` selects
    /// the rules to consider.
    fn identities(&self, attempt: &Attempt, counts: fn(&Existence, Instant) -> bool) -> BTreeSet<&'static str> {
        let rules = self.methods[attempt.method].rules.iter().filter(|rule| counts(&rule.existence, attempt.invoked));
        let granted = rules.filter_map(|rule| match rule.binding {
            Binding::Service => attempt.service,
            Binding::Operators => attempt.is_operator.then_some(OPERATORS),
        });
        granted.collect()
    }

    /// Checks that a login attempt was entitled to a token. `evidence` describes how the checker knows that a token was
    /// issued.
    fn check_entitled(&self, world: &World, number: usize, evidence: &str) -> CheckOutcome {
        let attempt = &self.attempts[number];
        let method = &self.methods[attempt.method];
        let login = format!("login {number} with the auth method {} {evidence}", method.name);
        require!(attempt.flaw.is_none(), "login/valid-jwt", [], "{login}, but its JWT has the flaw {:?}", attempt.flaw);
        require!(
            !has_passed(world, attempt.expires + CLOCK_SKEW, attempt.invoked),
            "login/valid-jwt",
            [],
            "{login}, but its JWT had expired according to every host's clock"
        );
        require!(
            method.existence.is_possible(attempt.invoked),
            "login/method-exists",
            [],
            "{login}, but the method had been deleted"
        );
        require!(
            !self.identities(attempt, Existence::is_possible).is_empty(),
            "login/needs-binding",
            [],
            "{login}, but no binding rule matches its claims"
        );
        Ok(())
    }

    /// Checks the commands committed since the last call. The log may contain only valid logins, and must never contain
    /// a JWT.
    pub(crate) fn check_log(&mut self, world: &World) -> CheckOutcome {
        let prefix = mark_prefix(world);
        for (index, bytes) in &world.record.commands()[self.checked..] {
            let text = String::from_utf8_lossy(bytes);
            let Some((_, rest)) = text.split_once(&prefix) else { continue };
            // The payload of a JWT follows a dot, and begins with `{"` in base64.
            require!(!text.contains(".eyJ"), "login/jwt-not-logged", [Entry(*index)], "entry {index} contains a JWT");
            if let Some(number) = rest.get(..MARK_DIGITS).and_then(|digits| digits.parse().ok()) {
                self.check_entitled(world, number, &format!("was written to the log as entry {index}"))?;
            }
        }
        self.checked = world.record.commands().len();
        Ok(())
    }

    /// Checks and records the token that a login attempt has received.
    pub(crate) fn add_token(&mut self, world: &World, number: usize, token: &Token) -> CheckOutcome {
        self.check_entitled(world, number, "succeeded")?;
        let attempt = &self.attempts[number];
        let (method, details) = (&self.methods[attempt.method], token.details.as_deref().cloned().unwrap_or_default());
        let grants = &details.grants;
        let granted: BTreeSet<&str> = grants.services.iter().map(|service| service.name.as_str()).collect();
        let [least, most] =
            [Existence::is_certain, Existence::is_possible].map(|counts| self.identities(attempt, counts));
        let has_more = grants.policies.len() + grants.roles.len() + grants.nodes.len() + token.rules.len() > 0;
        require!(
            granted.is_superset(&least) && granted.is_subset(&most) && !has_more,
            "login/exact-permissions",
            [Subject::token(&token.id)],
            "login {number} was granted {grants:?}, but according to the binding rules it should get only service \
             permissions, for at least {least:?} and at most {most:?}"
        );
        let lifetime = details.expires.map(|expires| expires.saturating_sub(details.created));
        require!(
            lifetime == Some(method.ttl).filter(|ttl| !ttl.is_zero())
                && details.local_to.is_none() == method.is_global
                && details.auth_method == method.name,
            "login/token-follows-method",
            [Subject::token(&token.id)],
            "login {number} got a token with {details:?}, which does not match its auth method {method:?}"
        );
        let existence = Existence { created: Some(world.now()), ..Existence::default() };
        let (secret, method) = (token.id.clone(), attempt.method);
        self.tokens.push(Issued { secret, method, expires: details.expires, existence });
        Ok(())
    }

    /// Checks that a login was not wrongly denied. A denial is wrong if the auth method and a matching binding rule
    /// certainly existed throughout the attempt.
    pub(crate) fn check_denial(&self, number: usize, reason: &str) -> CheckOutcome {
        let attempt = &self.attempts[number];
        let method = &self.methods[attempt.method];
        require!(
            !method.existence.is_certain(attempt.invoked) || self.identities(attempt, Existence::is_certain).is_empty(),
            "login/binding-honoured",
            [],
            "login {number} was denied ({reason}), but the auth method {} exists and one of its binding rules matches",
            method.name
        );
        Ok(())
    }

    /// Checks that a login token was still valid when a test request used it successfully.
    pub(crate) fn check_use(
        &self,
        world: &World,
        access: &AccessPlan,
        (token, probe): (usize, Probe),
        call: &OpenCall,
    ) -> CheckOutcome {
        // This policy accepts any token while the servers are unreachable.
        if probe != Probe::Own && access.down_policy == DownPolicy::Allow {
            return Ok(());
        }
        let (token, host) = (&self.tokens[token], name(call.host));
        let method = &self.methods[token.method];
        require!(
            probe != Probe::Remote || method.is_global,
            "login/local-token-stays-local",
            [Subject::token(&token.secret)],
            "a datacenter-local token from the auth method {} was accepted in another datacenter",
            method.name
        );
        require!(
            !token.expires.is_some_and(|expires| has_passed(world, expires, call.invoked)),
            "login/token-expires",
            [Host(call.host), Subject::token(&token.secret)],
            "{host} accepted a token that had expired according to every host's clock ({probe:?})"
        );
        for (revoked, cause) in [(token.existence.deleted, "logout"), (method.existence.deleted, "method's deletion")] {
            let Some(revoked) = revoked else { continue };
            let is_late = match probe {
                Probe::Own => call.invoked > revoked,
                // Faults may extend the life of a cached token, and the simulation of a secondary datacenter has no
                // knowledge of WAN faults. The access control drill covers secondary datacenters.
                Probe::Members => {
                    call.invoked > revoked + access.token_ttl() + REVOCATION_SLACK
                        && world.is_primary()
                        && world.is_calm_since(revoked)
                }
                Probe::Remote => false,
            };
            require!(
                !is_late,
                "login/revoked-token-denied",
                [Host(call.host), Subject::token(&token.secret)],
                "{host} accepted a token {:?} after its {cause} was acknowledged ({probe:?})",
                call.invoked.since(revoked)
            );
        }
        Ok(())
    }
}
