//! A model of the auth methods, logins and tokens of one datacenter, built from what clients sent and received.
//!
//! The model shares no code with the engine: it knows how each JWT was made, so it never parses or verifies one. A write
//! without a reply may take effect at any time, so the model tracks what is certain and what is possible.

use std::collections::BTreeSet;

use lictor_core::api::acl::Token;
use lictor_core::time::{Duration, Instant};
use uuid::Uuid;

use super::CheckOutcome;
use super::access::{AccessPlan, DownPolicy, Ledger};
use crate::event_log::name;
use crate::kernel::abroad::datacenter_name;
use crate::kernel::{OpenCall, World};
use crate::require;

/// The default `ClockSkewLeeway`.
const CLOCK_SKEW: Duration = Duration::from_secs(60);

/// The margin for the drift of a clock between two observations, and for times in whole seconds.
const CLOCK_MARGIN: Duration = Duration::from_secs(2);

/// The time after `token_ttl` in which a deletion reaches all servers of a calm datacenter.
pub(crate) const REVOCATION_SLACK: Duration = Duration::from_secs(3);

/// The number of digits in a mark.
const MARK_DIGITS: usize = 6;

/// The group that [`Binding::Operators`] selects, and the service identity that it grants.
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
    /// Returns whether the object has existed all the time since `since`.
    fn is_certain(&self, since: Instant) -> bool {
        self.created.is_some_and(|at| at <= since) && !self.is_deleting
    }

    /// Returns whether the object may have existed at any time since `since`.
    fn is_possible(&self, since: Instant) -> bool {
        self.deleted.is_none_or(|at| at >= since)
    }
}

/// The meaning of a binding rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Binding {
    /// Grants the service identity that the JWT names, if it names one.
    Service,
    /// Grants the service identity [`OPERATORS`] to the members of that group.
    Operators,
}

/// A binding rule.
#[derive(Debug)]
pub(crate) struct Rule {
    pub(crate) binding: Binding,
    /// The ID, which is nil until the creation is acknowledged.
    pub(crate) id: Uuid,
    pub(crate) existence: Existence,
}

/// An auth method. Its name is never used again, and its configuration never changes.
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

/// A defect for which a JWT must be rejected at any time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Flaw {
    NotYetValid,
    UnknownKey,
    /// The key is that of the methods with the other source of keys.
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
    /// The time of day at which the token expires.
    expires: Option<Duration>,
    pub(crate) existence: Existence,
}

/// A way to find out whether a token works.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Probe {
    /// The token reads its own record from the leader.
    Own,
    /// The token lists the members, which the agent authorizes from its cache.
    Members,
    /// The token lists the services of another datacenter.
    Remote,
}

/// The model. Methods, attempts and tokens are identified by their positions.
#[derive(Debug, Default)]
pub(crate) struct Model {
    pub(crate) methods: Vec<Method>,
    pub(crate) attempts: Vec<Attempt>,
    pub(crate) tokens: Vec<Issued>,
    /// The number of committed commands that have been checked.
    checked: usize,
}

/// Returns the text that a login puts into its `Meta`, by which its log entry is recognized.
pub(crate) fn mark(world: &World, attempt: usize) -> String {
    format!("{}{attempt:0MARK_DIGITS$}", mark_prefix(world))
}

/// The prefix names the datacenter, because a secondary datacenter's log also has the primary's global tokens.
fn mark_prefix(world: &World) -> String {
    format!("jwt-{}-", datacenter_name(world.datacenter_number()))
}

/// Returns whether a time of day had passed on the clocks of all agents at the time `at`.
fn has_passed(world: &World, time_of_day: Duration, at: Instant) -> bool {
    world.record.shared.lock::<Ledger>().earliest_time_of_day(at) > time_of_day + CLOCK_MARGIN
}

impl Model {
    /// Returns the service identities that an attempt gets from the rules for which `counts` holds.
    fn identities(&self, attempt: &Attempt, counts: fn(&Existence, Instant) -> bool) -> BTreeSet<&'static str> {
        let rules = self.methods[attempt.method].rules.iter().filter(|rule| counts(&rule.existence, attempt.invoked));
        let granted = rules.filter_map(|rule| match rule.binding {
            Binding::Service => attempt.service,
            Binding::Operators => attempt.is_operator.then_some(OPERATORS),
        });
        granted.collect()
    }

    /// Checks that an attempt was entitled to a token. `evidence` says what shows that it got one.
    fn check_entitled(&self, world: &World, number: usize, evidence: &str) -> CheckOutcome {
        let attempt = &self.attempts[number];
        let method = &self.methods[attempt.method];
        let login = format!("login {number} with the method {} {evidence}", method.name);
        require!(attempt.flaw.is_none(), "login/valid-jwt", [], "{login}, but its JWT has the flaw {:?}", attempt.flaw);
        require!(
            !has_passed(world, attempt.expires + CLOCK_SKEW, attempt.invoked),
            "login/valid-jwt",
            [],
            "{login}, but its JWT had expired on every clock"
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

    /// Checks the commands that were committed since the last call: only entitled logins enter the log, and no JWT does.
    pub(crate) fn check_log(&mut self, world: &World) -> CheckOutcome {
        let prefix = mark_prefix(world);
        for (index, bytes) in &world.record.commands()[self.checked..] {
            let text = String::from_utf8_lossy(bytes);
            let Some((_, rest)) = text.split_once(&prefix) else { continue };
            // The payload of a JWT follows a dot, and begins with `{"` in base64.
            require!(!text.contains(".eyJ"), "login/jwt-not-logged", [Entry(*index)], "entry {index} contains a JWT");
            if let Some(number) = rest.get(..MARK_DIGITS).and_then(|digits| digits.parse().ok()) {
                self.check_entitled(world, number, &format!("entered the log as entry {index}"))?;
            }
        }
        self.checked = world.record.commands().len();
        Ok(())
    }

    /// Checks the token that an attempt has received, and records it.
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
            "login {number} got {grants:?}, but the rules grant at least the services {least:?} and at most {most:?}"
        );
        let lifetime = details.expires.map(|expires| expires.saturating_sub(details.created));
        require!(
            lifetime == Some(method.ttl).filter(|ttl| !ttl.is_zero())
                && details.local_to.is_none() == method.is_global
                && details.auth_method == method.name,
            "login/token-follows-method",
            [Subject::token(&token.id)],
            "login {number} got a token with {details:?} from {method:?}"
        );
        let existence = Existence { created: Some(world.now()), ..Existence::default() };
        let (secret, method) = (token.id.clone(), attempt.method);
        self.tokens.push(Issued { secret, method, expires: details.expires, existence });
        Ok(())
    }

    /// Checks that an attempt could be denied for lack of a method or a binding.
    pub(crate) fn check_denial(&self, number: usize, reason: &str) -> CheckOutcome {
        let attempt = &self.attempts[number];
        let method = &self.methods[attempt.method];
        require!(
            !method.existence.is_certain(attempt.invoked) || self.identities(attempt, Existence::is_certain).is_empty(),
            "login/binding-honoured",
            [],
            "login {number} was denied ({reason}), but the method {} exists and one of its rules matches",
            method.name
        );
        Ok(())
    }

    /// Checks that a token was allowed to work in a probe that has succeeded.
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
            "a local token of the method {} worked in another datacenter",
            method.name
        );
        require!(
            !token.expires.is_some_and(|expires| has_passed(world, expires, call.invoked)),
            "login/token-expires",
            [Host(call.host), Subject::token(&token.secret)],
            "{host} accepted a token that had expired on every clock ({probe:?})"
        );
        for (revoked, cause) in [(token.existence.deleted, "logout"), (method.existence.deleted, "method's deletion")] {
            let Some(revoked) = revoked else { continue };
            let is_late = match probe {
                Probe::Own => call.invoked > revoked,
                // Faults may extend a cached token, and a secondary datacenter does not see those of the WAN. The drill
                // covers secondary datacenters.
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
