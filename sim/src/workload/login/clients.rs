//! Sends the requests of the administrator and the login clients, and reports the results to the model.

use std::collections::BTreeMap;

use lictor_core::api::acl::{self, AuthChange, AuthMethod, BindingRule, Login, Records};
use lictor_core::api::{Call, Error, Read, ReadOptions, Response, agent, catalog};
use lictor_core::id::CallId;
use lictor_core::time::Duration;
use uuid::Uuid;

use super::provider::{self, Provider};
use crate::check::CheckOutcome;
use crate::check::access::AccessPlan;
use crate::check::login::{Attempt, Binding, Existence, Method, Model, OPERATORS, Probe, Rule, mark};
use crate::kernel::remote::datacenter_name;
use crate::kernel::{Answer, Ask, OpenCall, World};
use crate::stats::counts;

/// The timeout of a call. It is longer than the timeout for fetching the keys (JWKS) of an auth method.
const TIMEOUT: Duration = Duration::from_secs(8);

counts! {
    /// Counts of the login workload's results.
    Results {
        /// Logins that returned a token.
        logins: "logins",
        /// Successful logins that used keys from the JWKS endpoint.
        with_fetched_keys: "with fetched keys",
        /// Successful logins in a secondary datacenter.
        in_secondary: "in a secondary datacenter",
        /// Logins that failed because of a problem with the JWT or its verification keys.
        rejected: "JWTs rejected",
        /// Logins that failed because the auth method or a matching binding rule was missing.
        denied: "denied",
        /// Acknowledged logouts.
        logouts: "logouts",
        /// Acknowledged deletions of auth methods.
        deleted_methods: "methods deleted",
        /// Probe requests whose token was accepted.
        accepted: "tokens accepted",
        /// Probe requests whose token was rejected.
        refused: "tokens refused",
    }
}

/// A request to send. The numbers are indexes into the lists of the [`Model`].
#[derive(Clone, Copy, Debug)]
pub(super) enum Action {
    CreateMethod(usize),
    DeleteMethod(usize),
    CreateRule { method: usize, rule: usize },
    DeleteRule { method: usize, rule: usize },
    Login { attempt: usize },
    Logout { token: usize },
    Probe { token: usize, probe: Probe },
}

/// The clients of one datacenter.
#[derive(Debug)]
pub(super) struct Clients {
    pub(super) access: AccessPlan,
    pub(super) model: Model,
    pub(super) provider: Provider,
    pub(super) counts: Results,
    open: BTreeMap<CallId, Action>,
}

impl Clients {
    pub(super) fn new(access: AccessPlan) -> Self {
        let (model, provider, counts, open) = Default::default();
        Self { access, model, provider, counts, open }
    }

    /// Adds an auth method to the model, and returns the action that creates the method.
    pub(super) fn new_method(&mut self, fetches_keys: bool, ttl: Duration, is_global: bool) -> Action {
        let (number, existence) = (self.model.methods.len(), Existence::default());
        let name = format!("method-{number}");
        self.model.methods.push(Method { name, fetches_keys, ttl, is_global, rules: Vec::new(), existence });
        Action::CreateMethod(number)
    }

    /// Adds a binding rule to the model, and returns the action that creates the rule.
    pub(super) fn new_rule(&mut self, method: usize, binding: Binding) -> Action {
        let rules = &mut self.model.methods[method].rules;
        rules.push(Rule { binding, id: Uuid::nil(), existence: Existence::default() });
        Action::CreateRule { method, rule: rules.len() - 1 }
    }

    /// Adds a login attempt to the model, and returns the action that sends the attempt.
    pub(super) fn new_login(&mut self, attempt: Attempt) -> Action {
        self.model.attempts.push(attempt);
        Action::Login { attempt: self.model.attempts.len() - 1 }
    }

    /// Sends an action to a host. Returns `None` if the host is down.
    pub(super) fn send(&mut self, world: &mut World, host: usize, action: Action) -> Option<CallId> {
        if let Some(existence) = self.deleted_by(action) {
            existence.is_deleting = true;
        }
        let ask = self.ask_for(world, action).within(TIMEOUT);
        let id = world.ask(host, ask)?;
        self.open.insert(id, action);
        Some(id)
    }

    fn deleted_by(&mut self, action: Action) -> Option<&mut Existence> {
        match action {
            Action::DeleteMethod(method) => Some(&mut self.model.methods[method].existence),
            Action::DeleteRule { method, rule } => Some(&mut self.model.methods[method].rules[rule].existence),
            Action::Logout { token } => Some(&mut self.model.tokens[token].existence),
            _ => None,
        }
    }

    fn ask_for(&self, world: &World, action: Action) -> Ask {
        let Model { methods, attempts, tokens, .. } = &self.model;
        let secret = |token: usize| Some(tokens[token].secret.clone());
        match action {
            Action::CreateMethod(method) => Ask::new(AuthChange::SetMethod(method_record(&methods[method]))),
            Action::DeleteMethod(method) => Ask::new(AuthChange::DeleteMethod(methods[method].name.clone())),
            Action::CreateRule { method, rule } => Ask::new(AuthChange::SetRule(rule_record(&methods[method], rule))),
            Action::DeleteRule { method, rule } => Ask::new(AuthChange::DeleteRule(methods[method].rules[rule].id)),
            Action::Login { attempt } => {
                let method = &methods[attempts[attempt].method];
                let mut login = Login::new(&method.name, self.provider.jwt(&attempts[attempt], method.fetches_keys));
                login.meta.insert("request".to_owned(), mark(world, attempt));
                Ask::new(AuthChange::Login(login)).with_token(None)
            }
            Action::Logout { token } => Ask::new(AuthChange::Logout(String::new())).with_token(secret(token)),
            Action::Probe { token, probe } => probe_request(world, probe).with_token(secret(token)),
        }
    }

    /// Records and checks the outcome of a call. Returns whether the action succeeded.
    pub(super) fn handle_answer(
        &mut self,
        world: &World,
        id: CallId,
        call: &OpenCall,
        answer: &Answer,
    ) -> Result<bool, String> {
        let (Some(action), Answer::Reply(reply)) = (self.open.remove(&id), answer) else { return Ok(false) };
        match (action, reply) {
            (Action::Probe { token, probe }, _) => {
                let works = reply.as_ref().is_ok_and(shows_anything);
                if works {
                    self.model.check_use(world, &self.access, (token, probe), call)?;
                }
                *(if works { &mut self.counts.accepted } else { &mut self.counts.refused }) += 1;
                return Ok(works);
            }
            (_, Ok(response)) => self.handle_success(world, action, response)?,
            (Action::Login { attempt }, Err(Error::LoginDenied(reason))) => {
                self.counts.denied += 1;
                self.model.check_denial(attempt, reason)?;
            }
            (Action::Login { .. }, Err(Error::Invalid(_))) => self.counts.rejected += 1,
            (_, Err(_)) => {}
        }
        Ok(reply.is_ok())
    }

    fn handle_success(&mut self, world: &World, action: Action, response: &Response) -> CheckOutcome {
        let now = world.now();
        if let Some(existence) = self.deleted_by(action) {
            existence.deleted.get_or_insert(now);
        }
        let records = if let Response::AclRecords(Read { value, .. }) = response { Some(value) } else { None };
        match (action, records) {
            (Action::CreateMethod(method), _) => self.model.methods[method].existence.created = Some(now),
            (Action::CreateRule { method, rule }, Some(Records::BindingRules(stored))) if stored.len() == 1 => {
                let rule = &mut self.model.methods[method].rules[rule];
                (rule.id, rule.existence.created) = (stored[0].id, Some(now));
            }
            (Action::Login { attempt }, Some(Records::Tokens(tokens))) if tokens.len() == 1 => {
                self.model.add_token(world, attempt, &tokens[0])?;
                let method = &self.model.methods[self.model.attempts[attempt].method];
                self.counts.logins += 1;
                self.counts.with_fetched_keys += u64::from(method.fetches_keys);
                self.counts.in_secondary += u64::from(!world.is_primary());
            }
            (Action::CreateRule { .. } | Action::Login { .. }, _) => {
                return Err(crate::violation!("login/response-type", [], "{action:?} was answered with {response:?}"));
            }
            (Action::DeleteMethod(_), _) => self.counts.deleted_methods += 1,
            (Action::Logout { .. }, _) => self.counts.logouts += 1,
            (Action::DeleteRule { .. } | Action::Probe { .. }, _) => {}
        }
        Ok(())
    }
}

fn method_record(method: &Method) -> AuthMethod {
    let mut record = AuthMethod::default();
    (record.name, record.kind) = (method.name.clone(), "jwt".to_owned());
    (record.max_token_ttl, record.config) = (method.ttl, provider::config(method.fetches_keys));
    record.token_locality = String::from(if method.is_global { "global" } else { "" });
    record
}

fn rule_record(method: &Method, rule: usize) -> BindingRule {
    let mut record = BindingRule::default();
    (record.auth_method, record.bind_type) = (method.name.clone(), "service".to_owned());
    (record.selector, record.bind_name) = match method.rules[rule].binding {
        Binding::Service => ("\"service\" in value".to_owned(), "${value.service}".to_owned()),
        Binding::Operators => (format!("{OPERATORS:?} in list.groups"), OPERATORS.to_owned()),
    };
    record
}

fn probe_request(world: &World, probe: Probe) -> Ask {
    let read = ReadOptions::default();
    match probe {
        Probe::Own => Ask::new(acl::Request::Query { query: acl::Query::Own(String::new()), read }),
        Probe::Members => Ask::new(agent::Request::Members { wan: false }),
        Probe::Remote => {
            let call = Call::new(catalog::Request::Services { node_meta: catalog::Meta::new(), read });
            Ask::of(Call { datacenter: Some(datacenter_name(usize::from(world.is_primary()))), ..call })
        }
    }
}

/// Returns whether the response to a probe contains any data. A token without permissions gets an empty list.
fn shows_anything(response: &Response) -> bool {
    match response {
        Response::AclRecords(Read { value: Records::Tokens(tokens), .. }) => !tokens.is_empty(),
        Response::Members(members) => !members.is_empty(),
        Response::ServiceNames(read) => !read.value.is_empty(),
        _ => false,
    }
}
