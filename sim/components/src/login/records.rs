//! Writes valid and invalid auth methods and binding rules, and compares the stored records with a model.

use std::collections::BTreeMap;
use std::sync::Arc;

use lictor_core::api::acl::{self, AuthChange, AuthMethod, BindingRule, Query, Records};
use lictor_core::api::{ReadOptions, Reply};
use lictor_core::id::Index;
use lictor_core::rng::Rng;
use lictor_core::store::Contents;
use serde_json::{Value, json};
use uuid::Uuid;

use super::rig::{NANOSECOND, Rig, SECOND, Verdict, as_root, method, query, records, rule, same, static_keys};
use crate::harness::{CheckOutcome, RngExt as _};

const RULE: &str = "login/records";
const NAMES: [&str; 3] = ["a", "B-2", "c_"];

fn config() -> Value {
    let mut config = static_keys();
    config["ClaimMappings"] = json!({ "sub": "task", "org": "team" });
    config
}

/// Returns auth methods that are barely valid or barely invalid. Each invalid method comes with a substring of the
/// expected error.
fn edge_methods() -> Vec<(AuthMethod, Option<&'static str>)> {
    let with_field = |edit: fn(&mut AuthMethod)| {
        let mut method = method("edge", &config());
        edit(&mut method);
        method
    };
    let with = |settings: Value| {
        let mut config = config();
        for (key, value) in settings.as_object().into_iter().flatten() {
            config[key] = value.clone();
        }
        method("edge", &config)
    };
    let only = |config: Value| method("edge", &config);
    let url = "https://idp.test";
    vec![
        (with_field(|it| it.kind.clear()), Some("Type \"\" is not supported")),
        (with_field(|it| it.kind = "oidc".into()), Some("Type \"oidc\" is not supported")),
        (with_field(|it| it.name.clear()), Some("no Name")),
        (with_field(|it| it.name = "a.b".into()), Some("invalid Name")),
        (with_field(|it| it.name = "x".repeat(129)), Some("invalid Name")),
        (with_field(|it| it.name = "x".repeat(128)), None),
        (with_field(|it| it.token_locality = "Global".into()), Some("TokenLocality")),
        (only(json!([])), Some("must be a JSON object")),
        (only(json!({})), Some("exactly one of")),
        (with(json!({ "JWKSURL": url })), Some("exactly one of")),
        (only(json!({ "JWKSURL": url, "OIDCDiscoveryURL": url })), Some("exactly one of")),
        (only(json!({ "JWKSURL": "idp.test" })), Some("error checking JWKSURL: the URL")),
        (only(json!({ "OIDCDiscoveryURL": "ftp://idp.test" })), Some("error checking OIDCDiscoveryURL: the URL")),
        (only(json!({ "JWKSURL": url, "JWKSCACert": "x" })), Some("error checking JWKSCACert")),
        (with(json!({ "OIDCDiscoveryCACert": "x" })), Some("'OIDCDiscoveryCACert' should not be set")),
        (with(json!({ "JWTValidationPubKeys": ["x"] })), Some("key 1 of")),
        (with(json!({ "BoundAudience": [] })), Some("use BoundAudiences")),
        (with(json!({ "Colour": 1 })), Some("\"Colour\": remove it")),
        (with(json!({ "BoundIssuer": "a", "boundissuer": "b" })), Some("BoundIssuer twice")),
        (with(json!({ "BoundIssuer": "a", "boundissuer": null, "JWKSURL": "" })), None),
        (with(json!({ "BoundAudiences": "a" })), Some("BoundAudiences must be a list")),
        (with(json!({ "JWTSupportedAlgs": ["RS256", "HS256"] })), Some("JWTSupportedAlgs: ")),
        (with(json!({ "ListClaimMappings": { "a": "x", "b": "x" } })), Some("ListClaimMappings maps more than one")),
        (with(json!({ "ClockSkewLeeway": "soon" })), Some("ClockSkewLeeway must be a duration")),
        (with(json!({ "ExpirationLeeway": 1.5 })), Some("ExpirationLeeway must be a duration")),
    ]
}

/// Returns binding rules that are barely valid or barely invalid. Each invalid rule comes with a substring of the
/// expected error.
fn edge_rules() -> Vec<(BindingRule, Option<&'static str>)> {
    let long = "x".repeat(257);
    let template = "templated-policy";
    let cases = [
        ("", "web", "", Some("no BindType")),
        ("service", "", "", Some("no BindName")),
        ("group", "web", "", Some("unknown BindType")),
        ("role", "web", "web", Some("BindVars needs")),
        (template, "builtin/node", "", Some("needs BindVars.Name")),
        (template, "builtin/service", "Web", Some("only lowercase")),
        (template, "builtin/other", "", Some("is not supported")),
        ("service", "${value.sub}", "", Some("unknown variable")),
        ("service", "${list.task}", "", Some("unknown variable")),
        ("service", "${value.task", "", Some("no closing")),
        ("node", "web-", "", Some("only lowercase")),
        ("policy", "a.b", "", Some("only letters")),
        ("policy", "-A_9", "", None),
        ("role", &long, "", Some("1 to 256")),
        ("node", &long[1..], "", None),
    ];
    let build = |(kind, name, variable, problem): (&str, &str, &str, Option<&'static str>)| {
        let mut rule = rule("edge", kind, name);
        rule.bind_vars_name = variable.to_owned();
        (rule, problem)
    };
    let mut unparsable = rule("edge", "service", "web");
    unparsable.selector = "value.task ==".to_owned();
    cases.into_iter().map(build).chain([(unparsable, Some("Selector is invalid"))]).collect()
}

fn write(rig: &mut Rig, change: &AuthChange, problem: Option<&str>) -> Result<Reply, String> {
    let reply = rig.ask(as_root(change.clone()))?;
    problem.map_or(Verdict::Accepted, Verdict::Invalid).check(RULE, format_args!("{change:?}"), &reply)?;
    Ok(reply)
}

fn check_validation(rig: &mut Rig) -> CheckOutcome {
    for (method, problem) in edge_methods() {
        same(RULE, format_args!("the validity of {method:?}"), &method.check().is_ok(), &problem.is_none())?;
        write(rig, &AuthChange::SetMethod(method), problem).map(drop)?;
    }
    for (ttl, problem) in [(SECOND * 2 - NANOSECOND, Some("cannot be less than 2s")), (SECOND * 2, None)] {
        let mut method = method("edge", &config());
        method.max_token_ttl = ttl;
        write(rig, &AuthChange::SetMethod(method), problem).map(drop)?;
    }
    edge_rules().into_iter().try_for_each(|(rule, problem)| write(rig, &AuthChange::SetRule(rule), problem).map(drop))
}

/// The records that the server must hold.
#[derive(Clone, Debug, Default, PartialEq)]
struct Model {
    methods: BTreeMap<String, Arc<AuthMethod>>,
    rules: BTreeMap<Uuid, Arc<BindingRule>>,
}

impl Model {
    /// Makes a random change to an auth method or a binding rule. A valid change is stored at the log index `index`.
    fn change(&mut self, rng: &mut Rng, rig: &mut Rig, index: Index) -> CheckOutcome {
        let name = *rng.pick(&NAMES);
        let ids: Vec<Uuid> = self.rules.keys().copied().chain([rng.uuid()]).collect();
        let id = *rng.pick(&ids);
        match rng.below(12) {
            0..3 => return self.set_method(rng, rig, name, index),
            3..7 => return self.set_rule(rng, rig, (Uuid::nil(), name), index),
            7..10 => return self.set_rule(rng, rig, (id, name), index),
            10 => {
                rig.write(AuthChange::DeleteRule(id))?;
                self.rules.remove(&id);
            }
            _ => {
                rig.write(AuthChange::DeleteMethod(name.to_owned()))?;
                self.methods.remove(name);
                self.rules.retain(|_, rule| rule.auth_method != name);
            }
        }
        Ok(())
    }

    fn set_method(&mut self, rng: &mut Rng, rig: &mut Rig, name: &str, index: Index) -> CheckOutcome {
        let (mut stored, before) = (method(name, &config()), self.methods.get(name));
        stored.description = rng.u64().to_string();
        let mut sent = stored.clone();
        if before.is_some() && rng.one_in(2) {
            sent.kind.clear();
        }
        (stored.create_index, stored.modify_index) = (before.map_or(index, |before| before.create_index), index);
        let (stored, reply) = (Arc::new(stored), write(rig, &AuthChange::SetMethod(sent), None)?);
        self.methods.insert(name.to_owned(), Arc::clone(&stored));
        same(RULE, "the written method", &records(reply)?.value, &Records::AuthMethods(vec![stored]))
    }

    fn set_rule(&mut self, rng: &mut Rng, rig: &mut Rig, (id, name): (Uuid, &str), index: Index) -> CheckOutcome {
        let before = self.rules.get(&id);
        let owner = before.map_or(name, |before| before.auth_method.as_str());
        let named = *rng.pick(&["", name, owner, owner]);
        let mut sent = rule(named, "service", &format!("s{}", rng.below(100)));
        sent.id = id;
        let problem = match before {
            Some(_) => (!named.is_empty() && named != owner).then_some("is immutable"),
            None if !id.is_nil() => Some("cannot find binding rule"),
            None if named.is_empty() => Some("no AuthMethod"),
            None => (!self.methods.contains_key(named)).then_some("cannot find auth method"),
        };
        let reply = write(rig, &AuthChange::SetRule(sent.clone()), problem)?;
        if problem.is_some() {
            return Ok(());
        }
        let (found, mut stored) = (records(reply)?.value, sent);
        if let (Records::BindingRules(rules), None) = (&found, before) {
            stored.id = rules.iter().map(|rule| rule.id).find(|id| !id.is_nil()).unwrap_or(Uuid::max());
        }
        stored.auth_method = owner.to_owned();
        (stored.create_index, stored.modify_index) = (before.map_or(index, |before| before.create_index), index);
        let stored = Arc::new(stored);
        self.rules.insert(stored.id, Arc::clone(&stored));
        same(RULE, "the written rule", &found, &Records::BindingRules(vec![stored]))
    }

    /// Lists the auth methods and binding rules, and compares both lists with the model. Returns the index reported for
    /// the auth methods.
    fn check(&self, rng: &mut Rng, rig: &mut Rig) -> Result<Index, String> {
        let method = *rng.pick(&["", "", NAMES[0], NAMES[1]]);
        let rules = self.rules.values().filter(|rule| method.is_empty() || rule.auth_method == method);
        let found = records(rig.ask(as_root(query(Query::BindingRules { method: method.to_owned() })))?)?;
        same(RULE, "the list of rules", &found.value, &Records::BindingRules(rules.cloned().collect()))?;
        let found = records(rig.ask(as_root(query(Query::AuthMethods)))?)?;
        same(
            RULE,
            "the list of methods",
            &found.value,
            &Records::AuthMethods(self.methods.values().cloned().collect()),
        )?;
        Ok(found.meta.index)
    }
}

/// Makes random changes to auth methods and binding rules while a blocking query watches. The query must wake up if and
/// only if a record actually changes.
fn check_changes(rng: &mut Rng, rig: &mut Rig) -> CheckOutcome {
    let mut model = Model::default();
    for _ in 0..30 {
        let (before, index) = (model.clone(), model.check(rng, rig)?);
        let read = ReadOptions { index, ..ReadOptions::default() };
        let watch = rig.send([as_root(acl::Request::Query { query: Query::AuthMethods, read })])?;
        let next = Index(rig.store(0).index().0 + 1);
        model.change(rng, rig, next)?;
        rig.wait(SECOND / 10)?;
        let woken = rig.replies.remove(&watch).map(records).transpose()?.map(|read| read.meta.index);
        same(RULE, "the index that ends a blocking query", &woken, &(model != before).then_some(next))?;
    }
    Ok(())
}

/// Loads auth methods and binding rules into a store, as an import does. The store must accept the records if and only
/// if they are consistent.
fn check_import(rng: &mut Rng) -> CheckOutcome {
    let mut methods = NAMES.map(|name| method(name, &Value::Null));
    let mut rules = NAMES.map(|name| rule(name, "service", "web"));
    for (method, rule) in methods.iter_mut().zip(&mut rules) {
        let created = rng.between(1, 3);
        (method.create_index, method.modify_index) = (Index(created), Index(rng.between(created, 3)));
        (rule.id, rule.create_index, rule.modify_index) = (rng.uuid(), method.create_index, method.modify_index);
    }
    let (flaw, n) = (rng.below(12), rng.below(2) as usize);
    let wrong = *rng.pick(&[(Index(0), Index(1)), (Index(3), Index(2)), (Index(1), Index(4))]);
    match flaw {
        0 => (methods[2], rules[2].auth_method) = (methods[n].clone(), NAMES[n].to_owned()),
        1 => rules[2] = rules[n].clone(),
        2 => rules[n].id = Uuid::nil(),
        3 => rules[n].auth_method.clear(),
        4 | 5 => (methods[n].create_index, methods[n].modify_index) = wrong,
        6 => (rules[n].create_index, rules[n].modify_index) = wrong,
        _ => {}
    }
    let (auth_methods, binding_rules) = (methods.to_vec(), rules.to_vec());
    let loaded = Contents { index: Index(3), auth_methods, binding_rules, ..Contents::default() }.into_store();
    let found = loaded.ok().map(|store| store.contents()).map(|it| (it.auth_methods, it.binding_rules));
    methods.sort_by(|a, b| a.name.cmp(&b.name));
    rules.sort_by_key(|rule| rule.id);
    let expected = (flaw > 6).then(|| (methods.to_vec(), rules.to_vec()));
    same(RULE, format_args!("imported tables with flaw {flaw}"), &found, &expected)
}

/// Creates the maximum number of auth methods and binding rules. Checks that additional records are rejected, and that
/// existing records can still be updated.
fn check_capacity(rig: &mut Rig) -> CheckOutcome {
    let config = static_keys();
    for n in (0..=128).chain([0]) {
        let change = AuthChange::SetMethod(method(&format!("m{n}"), &config));
        write(rig, &change, (n == 128).then_some("the limit of 128")).map(drop)?;
    }
    let change = AuthChange::SetRule(rule("m0", "service", "web"));
    rig.send(vec![as_root(change.clone()); 1_023])?;
    write(rig, &change, None).map(drop)?;
    write(rig, &change, Some("the limit of 1024")).map(drop)?;
    let stored = rig.store(0).binding_rules("m0").next().map(|rule| BindingRule::clone(rule));
    write(rig, &AuthChange::SetRule(stored.unwrap_or_default()), None).map(drop)
}

pub(super) fn run(rng: &mut Rng) -> CheckOutcome {
    check_validation(&mut Rig::single(rng)?)?;
    (0..16).try_for_each(|_| check_import(rng))?;
    let mut rig = Rig::single(rng)?;
    check_changes(rng, &mut rig)?;
    if rng.one_in(4) { check_capacity(&mut Rig::single(rng)?) } else { Ok(()) }
}
