//! Writes valid and invalid auth methods and binding rules, and checks the stored records.

use lictor_core::api::acl::{self, AuthChange, AuthMethod, BindingRule, Query, Records};
use lictor_core::api::{ReadOptions, Reply};
use lictor_core::id::Index;
use lictor_core::rng::Rng;
use lictor_core::store::Contents;
use serde_json::{Value, json};
use uuid::Uuid;

use super::fixtures::{self, NANOSECOND, SECOND, Verdict, as_root, method, query, records, rule, static_keys};
use crate::harness::cluster::Cluster;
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

fn write(cluster: &mut Cluster, change: &AuthChange, problem: Option<&str>) -> Result<Reply, String> {
    let reply = cluster.call(0, as_root(change.clone()))?;
    problem.map_or(Verdict::Accepted, Verdict::Invalid).check(RULE, format_args!("{change:?}"), &reply)?;
    Ok(reply)
}

fn check_validation(cluster: &mut Cluster) -> CheckOutcome {
    for (method, problem) in edge_methods() {
        same!(RULE, method.check().is_ok(), problem.is_none(), "the validity of {method:?}");
        write(cluster, &AuthChange::SetMethod(method), problem).map(drop)?;
    }
    for (ttl, problem) in [(SECOND * 2 - NANOSECOND, Some("cannot be less than 2s")), (SECOND * 2, None)] {
        let mut method = method("edge", &config());
        method.max_token_ttl = ttl;
        write(cluster, &AuthChange::SetMethod(method), problem).map(drop)?;
    }
    edge_rules()
        .into_iter()
        .try_for_each(|(rule, problem)| write(cluster, &AuthChange::SetRule(rule), problem).map(drop))
}

/// Draws a change of the `stored` records. An invalid change comes with a substring of the expected error.
fn draw_change(rng: &mut Rng, stored: &Contents) -> (AuthChange, Option<&'static str>) {
    let name = *rng.pick(&NAMES);
    let exists = stored.auth_methods.iter().any(|method| method.name == name);
    let old = stored.binding_rules.get(rng.below(3) as usize);
    let mut rule = rule(rng.pick::<&str>(&["", name, name]), "service", &format!("s{}", rng.u64()));
    let problem = match (rng.below(12), old) {
        (0..3, _) => {
            let mut method = method(name, &config());
            if exists && rng.one_in(2) {
                method.kind.clear();
            }
            return (AuthChange::SetMethod(method), None);
        }
        (3, _) => return (AuthChange::DeleteMethod(name.to_owned()), None),
        (4, _) => return (AuthChange::DeleteRule(old.map_or(rng.uuid(), |old| old.id)), None),
        (5..8, Some(old)) => {
            rule.id = old.id;
            (!rule.auth_method.is_empty() && name != old.auth_method).then_some("is immutable")
        }
        (5, None) => {
            rule.id = rng.uuid();
            Some("cannot find binding rule")
        }
        _ if rule.auth_method.is_empty() => Some("no AuthMethod"),
        _ => (!exists).then_some("cannot find auth method"),
    };
    (AuthChange::SetRule(rule), problem)
}

/// Makes random changes while a blocking query watches. A change must take effect if and only if it is valid, and the
/// query must wake up if and only if a record changes.
fn check_changes(rng: &mut Rng, cluster: &mut Cluster) -> CheckOutcome {
    for _ in 0..30 {
        let before = cluster.agents[0].store().contents();
        let listed = records(cluster.ask(0, query(Query::BindingRules { method: NAMES[0].to_owned() }))?)?;
        let own = before.binding_rules.iter().filter(|rule| rule.auth_method == NAMES[0]);
        same!(RULE, listed.value, Records::BindingRules(own.cloned().map(Into::into).collect()), "a method's rules");
        let read = ReadOptions { index: listed.meta.index, ..ReadOptions::default() };
        let watch = cluster.send(0, as_root(acl::Request::Query { query: Query::AuthMethods, read }));
        let (change, problem) = draw_change(rng, &before);
        write(cluster, &change, problem).map(drop)?;
        let Contents { index, auth_methods: methods, binding_rules: rules, .. } = cluster.agents[0].store().contents();
        let find = |name: &str| methods.iter().find(|method| method.name == name);
        let has_changed = methods != before.auth_methods || rules != before.binding_rules;
        let is_right = match &change {
            AuthChange::SetMethod(sent) => {
                find(&sent.name).is_some_and(|it| it.kind == "jwt" && it.modify_index == index)
            }
            AuthChange::SetRule(sent) if problem.is_none() => {
                rules.iter().any(|it| it.bind_name == sent.bind_name && (it.create_index == index) == sent.id.is_nil())
            }
            AuthChange::DeleteMethod(name) => find(name).is_none(),
            AuthChange::DeleteRule(id) => rules.iter().all(|it| it.id != *id),
            _ => !has_changed,
        };
        let has_orphan = rules.iter().any(|rule| find(&rule.auth_method).is_none());
        require!(is_right && !has_orphan, RULE, "{change:?} left {methods:?} and {rules:?}");
        cluster.run(SECOND / 10);
        same!(RULE, cluster.take(watch).is_some(), has_changed, "whether {change:?} ends a blocking query");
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
    same!(RULE, found, expected, "imported tables with flaw {flaw}");
    Ok(())
}

/// Creates the maximum number of auth methods and binding rules. Checks that additional records are rejected, and that
/// existing records can still be updated.
fn check_capacity(cluster: &mut Cluster) -> CheckOutcome {
    let config = static_keys();
    for n in (0..=128).chain([0]) {
        let change = AuthChange::SetMethod(method(&format!("m{n}"), &config));
        write(cluster, &change, (n == 128).then_some("the limit of 128")).map(drop)?;
    }
    let change = AuthChange::SetRule(rule("m0", "service", "web"));
    cluster.send_batch(0, vec![as_root(change.clone()); 1_023]);
    write(cluster, &change, None).map(drop)?;
    write(cluster, &change, Some("the limit of 1024")).map(drop)?;
    let stored = cluster.agents[0].store().binding_rules("m0").next().map(|rule| BindingRule::clone(rule));
    write(cluster, &AuthChange::SetRule(stored.unwrap_or_default()), None).map(drop)
}

pub(super) fn run(rng: &mut Rng) -> CheckOutcome {
    check_validation(&mut fixtures::single(rng)?)?;
    (0..16).try_for_each(|_| check_import(rng))?;
    let mut cluster = fixtures::single(rng)?;
    check_changes(rng, &mut cluster)?;
    if rng.one_in(4) { check_capacity(&mut fixtures::single(rng)?) } else { Ok(()) }
}
