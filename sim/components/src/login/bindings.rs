//! Logs in under random binding rules. Checks every field of the resulting token, and checks when the token stops being
//! valid.

use std::collections::{BTreeMap, BTreeSet};

use lictor_core::api::acl::{self, AuthChange, AuthMethod, Change, Login, Policy, Query, Records, Role, Syntax, Token};
use lictor_core::api::{Error, Response};
use lictor_core::rng::Rng;
use lictor_core::time::Duration;
use serde_json::json;
use uuid::Uuid;

use super::fixtures::{
    self, ROOT, SECOND, UNBOUND, Verdict, as_root, change, log_in, method, query, records, rule, sign, static_keys,
    timeless, token, tokens,
};
use crate::harness::cluster::Cluster;
use crate::harness::requests::with_token;
use crate::harness::{CheckOutcome, RngExt as _};

const RULE: &str = "login/exact-permissions";
const LIFE: &str = "login/token-follows-method";

/// The names of the roles and policies that exist.
const EXISTING: [&str; 3] = ["web", "db-1", "Ops-web"];

/// The patterns for a binding rule's bind name. `$` is replaced with the variable `${value.task}`.
const PATTERNS: [&str; 6] = ["$", "$", "web", "x$", "$-$", "Ops-$"];

const SELECTORS: [&str; 9] = [
    "",
    "",
    "\"task\" in value",
    "value.task != \"Web\"",
    "\"admins\" in list.groups",
    "not value.task == Web",
    "admins in list.groups or value.task == Web",
    "value.task == Web or admins in list.groups",
    "groups in list and not admins in list.groups",
];

/// Each template, with the resources that it may read and the resources that it may write.
const TEMPLATES: [(&str, &[&str], &[&str]); 3] = [
    ("builtin/dns", &["node", "query", "service"], &[]),
    ("builtin/nomad-client", &["agent", "key", "node"], &["service"]),
    ("builtin/nomad-server", &["agent", "node"], &["acl", "service"]),
];

/// The model of a binding rule.
#[derive(Debug)]
struct Binding {
    /// An index into [`SELECTORS`].
    selector: usize,
    /// The kind of grant: `service`, `node`, `role`, `policy`, or the name of a policy template that takes no
    /// variables.
    kind: &'static str,
    pattern: &'static str,
}

/// Creates a random rule for a method.
fn add_binding(rng: &mut Rng, cluster: &mut Cluster, method: &str) -> Result<Binding, String> {
    let kind = if rng.one_in(3) { rng.pick(&TEMPLATES).0 } else { *rng.pick(&["service", "node", "role", "policy"]) };
    let is_identity = matches!(kind, "service" | "node");
    let (selector, pattern) = (rng.below(9) as usize, *rng.pick(&PATTERNS[..if is_identity { 5 } else { 6 }]));
    let name = pattern.replace('$', rng.pick::<&str>(&["${value.task}", "${ value.task }"]));
    let mut record = rule(method, "templated-policy", kind);
    if is_identity && rng.one_in(2) {
        (record.bind_name, record.bind_vars_name) = (format!("builtin/{kind}"), name);
    } else if !kind.starts_with("builtin/") {
        record = rule(method, kind, &name);
    }
    record.selector = SELECTORS[selector].to_owned();
    cluster.must(0, AuthChange::SetRule(record))?;
    Ok(Binding { selector, kind, pattern })
}

/// Returns the sorted permissions that the rules grant, or `None` if a matching rule computes an invalid name.
fn granted(bindings: &[Binding], task: Option<&str>, is_admin: bool) -> Option<Vec<String>> {
    let (mut grants, mut access) = (BTreeSet::new(), BTreeMap::new());
    let (is_other, is_either) = (task.is_some_and(|task| task != "Web"), is_admin || task == Some("Web"));
    // A selector does not match if its result depends on a missing claim.
    let matches = [true, true, task.is_some(), is_other, is_admin, is_other, is_either, is_either, !is_admin];
    for &Binding { kind, pattern, .. } in bindings.iter().filter(|binding| matches[binding.selector]) {
        if let Some((_, read, written)) = TEMPLATES.iter().find(|template| template.0 == kind) {
            for resource in *read {
                access.entry(*resource).or_insert("read");
            }
            access.extend(written.iter().map(|resource| (*resource, "write")));
            continue;
        }
        let name = pattern.replace('$', &task.unwrap_or_default().to_lowercase());
        let is_identity = matches!(kind, "service" | "node");
        let has_bad_edge = name.starts_with(['-', '_']) || name.ends_with(['-', '_']);
        if name.is_empty() || name.len() > 256 || name.contains(' ') || is_identity && has_bad_edge {
            return None;
        }
        if is_identity || EXISTING.contains(&&*name) {
            grants.insert(format!("{kind} {name}{}", if kind == "node" { " in dc1" } else { "" }));
        }
    }
    grants.extend(access.into_iter().map(|(resource, access)| match resource {
        "acl" => format!("acl = {access:?}"),
        _ => format!("{resource}_prefix \"\" {{ policy = {access:?} }}"),
    }));
    Some(grants.into_iter().collect())
}

/// Returns the sorted permissions of a token, in the format of [`granted`].
fn permissions(token: &Token) -> Vec<String> {
    let grants = token.details.as_ref().map_or_default(|details| details.grants.clone());
    let mut lines: Vec<String> = token.rules.lines().map(str::to_owned).collect();
    lines.extend(grants.services.iter().map(|it| format!("service {}{}", it.name, it.datacenters.concat())));
    lines.extend(grants.nodes.iter().map(|it| format!("node {} in {}", it.name, it.datacenter)));
    lines.extend(grants.roles.iter().map(|it| format!("role {}", it.name)));
    lines.extend(grants.policies.iter().map(|it| format!("policy {}", it.name)));
    lines.sort();
    lines
}

/// Logs in with random claims, and checks the reply against the binding rules. Returns the new token, or `None` if the
/// login was correctly rejected.
fn attempt(
    rng: &mut Rng,
    cluster: &mut Cluster,
    method: &AuthMethod,
    bindings: &[Binding],
) -> Result<Option<Token>, String> {
    let (long, is_admin) = ("a".repeat(256), rng.one_in(2));
    let task = (!rng.one_in(8)).then(|| *rng.pick(&["Web", "Web", "Web", "db-1", "db-1", "a_b", "_a", "a b", &long]));
    let mut claims = timeless();
    (claims["sub"], claims["groups"]) = (task.into(), json!(["staff", if is_admin { "admins" } else { "guests" }]));
    let mut login = Login::new(&method.name, sign(0, "", &claims));
    let has_meta = rng.one_in(2);
    login.meta.extend(has_meta.then(|| ("job".to_owned(), "7".to_owned())));
    let shown = format!("{login:?}");
    require!(shown.contains(&method.name) && !shown.contains("eyJ"), "login/jwt-not-logged", "{shown} is printed");
    let reply = cluster.call(0, with_token("", AuthChange::Login(login)))?;
    let what = format!("a login with {claims} under {bindings:?}");
    let expected = match granted(bindings, task, is_admin) {
        None => return Verdict::Invalid("the computed name").check(RULE, &what, &reply).map(|()| None),
        Some(expected) if expected.is_empty() => return UNBOUND.check(RULE, &what, &reply).map(|()| None),
        Some(expected) => expected,
    };
    let token = token(reply)?;
    same!(RULE, permissions(&token), expected, "{what}");
    same!(RULE, token.syntax, if token.rules.is_empty() { Syntax::default() } else { Syntax::POLICY }, "{what}");
    let description = format!("token created via login{}", if has_meta { r#": {"job":"7"}"# } else { "" });
    same!(LIFE, token.name, description, "the description");
    let (details, is_local) = (token.details.clone().unwrap_or_default(), method.token_locality != "global");
    let expires = (method.max_token_ttl > Duration::ZERO).then(|| details.created + method.max_token_ttl);
    let found = (&*details.auth_method, details.local_to.as_deref(), details.stored_locally, details.expires);
    same!(LIFE, found, (&*method.name, is_local.then_some("dc1"), is_local, expires), "the token");
    Ok(Some(token))
}

/// Checks that the server lists exactly these tokens for a method.
fn check_listed(cluster: &mut Cluster, method: &str, expected: &[Token]) -> CheckOutcome {
    let request = query(Query::MethodTokens { method: method.to_owned(), policy: None, role: None });
    let accessors = |tokens: &[Token]| tokens.iter().map(Token::accessor).collect::<BTreeSet<Uuid>>();
    let found = tokens(cluster.call(0, as_root(request))?)?;
    same!(LIFE, accessors(&found), accessors(expected), "the tokens of {method}");
    Ok(())
}

/// Checks that a login fails if its auth method or role is deleted just before the login is applied. The deletion and
/// the login are sent in one batch.
fn check_races(cluster: &mut Cluster, role: Uuid) -> CheckOutcome {
    let set = AuthChange::SetMethod(method("race", &static_keys()));
    let delete = as_root(AuthChange::DeleteMethod("race".to_owned()));
    let cases = [
        (vec![delete.clone()], true),
        (vec![delete, as_root(set.clone())], true),
        (vec![as_root(change(Change::DeleteRole(role)))], false),
    ];
    for (calls, deletes_method) in cases {
        cluster.must(0, set.clone())?;
        cluster.must(0, AuthChange::SetRule(rule("race", "role", "Ops-web")))?;
        let id = cluster.send_batch(0, calls.into_iter().chain([log_in("race", &sign(0, "", &timeless()))]));
        let reply = cluster.reply(id, "a login")?;
        let verdict = if deletes_method { Verdict::Denied("auth method \"race\" not found") } else { UNBOUND };
        verdict.check(RULE, "a login that follows a deletion", &reply)?;
    }
    Ok(())
}

pub(super) fn run(rng: &mut Rng) -> CheckOutcome {
    let (mut cluster, mut last_role) = (fixtures::single(rng)?, None);
    for name in EXISTING.map(str::to_owned) {
        cluster.must(0, change(Change::SetPolicy(Policy { name: name.clone(), ..Policy::default() })))?;
        let response = cluster.must(0, change(Change::SetRole(Role { name, ..Role::default() })))?;
        if let Records::Roles(roles) = records(Ok(response))?.value {
            last_role = roles.first().map(|role| role.id);
        }
    }
    let mut config = static_keys();
    (config["ClaimMappings"], config["ListClaimMappings"]) = (json!({ "sub": "task" }), json!({ "groups": "groups" }));
    let mut issued = Vec::new();
    for number in 0..6 {
        let mut method = method(&format!("method{number}"), &config);
        method.token_locality = (*rng.pick(&["", "local", "global"])).to_owned();
        method.max_token_ttl = SECOND * *rng.pick(&[0, 60, 3_600]);
        cluster.must(0, AuthChange::SetMethod(method.clone()))?;
        let (mut bindings, mut tokens) = (Vec::new(), Vec::new());
        for _ in 0..5 {
            bindings.push(add_binding(rng, &mut cluster, &method.name)?);
            tokens.extend(attempt(rng, &mut cluster, &method, &bindings)?);
        }
        issued.push((method.name, tokens));
    }
    for (method, tokens) in &mut issued {
        if let Some(token) = tokens.pop() {
            let log_out = with_token(&token.id, AuthChange::Logout(String::new()));
            same!(LIFE, cluster.call(0, log_out.clone())?, Ok(Response::Done(true)), "a logout");
            same!(LIFE, cluster.call(0, log_out)?, Err(Error::UnknownToken), "a second logout");
        }
        check_listed(&mut cluster, method, tokens)?;
        cluster.must(0, AuthChange::DeleteMethod(method.clone()))?;
        check_listed(&mut cluster, method, &[])?;
    }
    // Only a logout lets a token delete itself.
    let accessor = cluster.agents[0].store().token(ROOT).map_or_default(|token| token.accessor());
    for request in [change(Change::DeleteToken(accessor)), acl::Request::Destroy { id: ROOT.to_owned() }] {
        let reply = cluster.call(0, as_root(request))?;
        Verdict::Invalid("authorization token is not permitted").check(LIFE, "a token that deletes itself", &reply)?;
    }
    let reply = cluster.call(0, with_token(ROOT, AuthChange::Logout(String::new())))?;
    Verdict::Denied("not created by a login").check(LIFE, "a logout of the management token", &reply)?;
    check_races(&mut cluster, last_role.ok_or_else(|| violation!("login/response-type", "no role was returned"))?)
}
