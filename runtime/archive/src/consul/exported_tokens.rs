//! Converts tokens, policies and roles to the records that Consul has restored since release 1.4.
//!
//! Consul 1.15 removed legacy ACLs: it cannot restore their records, and ignores a token's own type and rules. Such a
//! token is therefore exported with a link to a policy that grants the same permissions.

use std::collections::BTreeMap;

use lictor_core::acl::{BadRules, Policy as Rules, Syntax, translate};
use lictor_core::api::acl::{
    GLOBAL_MANAGEMENT, GLOBAL_READ_ONLY, Grants, Kind, Link, Policy, RuleSet, Spelling, Token,
};
use lictor_core::id::Index;
use lictor_core::store::Contents;
use uuid::Uuid;

use super::time::Time;
use super::write::Value;
use super::{records, token_name};

type Fields<'a> = Vec<(&'a str, Value<'a>)>;

/// Returns a warning for each token and policy that Consul cannot express, if `contents` is exported from `datacenter`.
#[must_use]
pub fn export_warnings(contents: &Contents, datacenter: &str) -> Vec<String> {
    let mut warnings = Vec::new();
    for token in &contents.tokens {
        let problem = match foreign_datacenter(token, datacenter) {
            Some(other) => Some(format!("is left out, because it is valid only in {other:?}. Create it again there")),
            None if has_own_rules(token) => rules_problem(&token.rules, token.syntax),
            None => None,
        };
        warnings.extend(problem.map(|problem| format!("{} {problem}", token_name(token.accessor(), &token.name))));
    }

    for policy in contents.policies.iter().filter(|it| ![GLOBAL_MANAGEMENT, GLOBAL_READ_ONLY].contains(&it.id)) {
        let problem = rules_problem(&policy.rules.text, policy.rules.syntax);
        warnings.extend(problem.map(|problem| format!("policy {:?} {problem}", policy.name)));
    }
    warnings
}

/// Describes what the rules lose in Consul. Returns `None` if they lose nothing.
fn rules_problem(text: &str, syntax: Syntax) -> Option<String> {
    match Rules::parse_as(text, syntax) {
        Err(why) => Some(format!("denies everything, because its rules are invalid: {why}")),
        Ok(rules) if rules.exec.is_some() || !rules.commands.is_empty() => {
            Some("has exec or command rules, which have no effect in Consul".to_owned())
        }
        Ok(_) => None,
    }
}

/// Returns the only datacenter in which a token is valid, unless that is `datacenter`. Consul accepts a local token
/// wherever it is stored. An empty `datacenter` is unknown.
fn foreign_datacenter<'a>(token: &'a Token, datacenter: &str) -> Option<&'a str> {
    let only = token.details.as_ref()?.local_to.as_deref()?;
    let is_foreign = !only.is_empty() && !datacenter.is_empty() && only != datacenter;
    is_foreign.then_some(only)
}

fn has_own_rules(token: &Token) -> bool {
    token.kind == Kind::Client && !token.rules.is_empty()
}

/// Returns rules with the same meaning in the syntax of policies. Invalid rules deny everything, as in Lictor.
fn in_policy_syntax(text: &str, syntax: Syntax) -> String {
    let converted: Result<String, BadRules> = match syntax.is_of_policy() {
        true => Rules::parse_as(text, syntax).map(|_| text.to_owned()),
        false => translate(text, syntax),
    };
    converted.unwrap_or_else(|_| RuleSet::for_everything("deny").text)
}

/// Returns the policy that replaces a token's own rules. Tokens with equal rules share it.
fn policy_for(token: &Token, index: Index) -> Policy {
    let text = in_policy_syntax(&token.rules, token.syntax);
    // The index keeps the ID apart from that of an earlier export, whose policy may have been edited since.
    let id = Uuid::new_v5(&GLOBAL_MANAGEMENT, format!("{index} {text}").as_bytes());
    Policy {
        id,
        name: format!("token-rules-{id}"),
        description: "Rules that were stored in tokens".to_owned(),
        rules: RuleSet::new(text, Vec::new()),
        create_index: index,
        modify_index: index,
    }
}

/// Returns the records of the tokens, policies and roles of `datacenter`.
pub(super) fn records<'a>(contents: &'a Contents, datacenter: &str) -> Vec<(u8, Value<'a>)> {
    let mut all = Vec::new();
    let mut add = |kind, mut fields: Fields<'a>, created: Index, modified: Index| {
        fields.extend([("CreateIndex", created.into()), ("ModifyIndex", modified.into())]);
        all.push((kind, Value::Map(fields)));
    };

    let mut generated = BTreeMap::new();
    for token in contents.tokens.iter().filter(|token| foreign_datacenter(token, datacenter).is_none()) {
        let mut replacement = (token.kind == Kind::Management).then_some(GLOBAL_MANAGEMENT);
        if has_own_rules(token) {
            let policy = policy_for(token, contents.index);
            replacement = Some(policy.id);
            generated.insert(policy.id, policy);
        }
        add(records::TOKEN, token_fields(token, replacement), token.create_index, token.modify_index);
    }

    // Every Consul release provides `global-management` itself.
    for policy in contents.policies.iter().filter(|policy| policy.id != GLOBAL_MANAGEMENT).chain(generated.values()) {
        let RuleSet { text, syntax, datacenters } = &policy.rules;
        let mut fields = named_fields(policy.id, &policy.name, &policy.description);
        fields.push(("Rules", Value::Owned(in_policy_syntax(text, *syntax))));
        fields.push(("Datacenters", Value::List(datacenters.iter().cloned().map(Value::Owned).collect())));
        add(records::POLICY, fields, policy.create_index, policy.modify_index);
    }
    for role in &contents.roles {
        let mut fields = named_fields(role.id, &role.name, &role.description);
        fields.extend(grant_fields(&role.grants));
        add(records::ROLE, fields, role.create_index, role.modify_index);
    }

    if contents.reset_index > Index(0) {
        let key = Value::Raw(records::BOOTSTRAP.as_bytes());
        all.push((records::INDEX, Value::Map(vec![("Key", key), ("Value", contents.reset_index.into())])));
    }
    all
}

/// Returns the fields of a token. `replacement` is the policy that stands for the token's own type and rules.
fn token_fields(token: &Token, replacement: Option<Uuid>) -> Fields<'_> {
    let mut details = token.details.clone().unwrap_or_default();
    let link = replacement.map(Link::from).filter(|link| !details.grants.policies.contains(link));
    details.grants.policies.extend(link);

    let Spelling { accessor: written, expires: written_time, .. } = &details.spelling;
    let accessor = if written.parse() == Ok(token.accessor()) { written.clone() } else { token.accessor().to_string() };
    let created = Time(Some(details.created).filter(|time| !time.is_zero()), 0);
    let expires = details.expires.map(|at| Time::in_zone_of(at, written_time));
    let mut fields = grant_fields(&details.grants);
    fields.extend([
        ("AccessorID", Value::Owned(accessor)),
        ("SecretID", (&token.id).into()),
        ("Description", (&token.name).into()),
        ("Roles", link_values(&details.grants.roles)),
        ("Local", details.local_to.is_some().into()),
        ("AuthMethod", Value::Owned(details.auth_method.clone())),
        ("CreateTime", Value::Binary(created.encode())),
        ("ExpirationTime", expires.map_or(Value::Nil, |at| Value::Binary(at.encode()))),
    ]);
    fields
}

fn named_fields(id: Uuid, name: &str, description: &str) -> Fields<'static> {
    vec![
        ("ID", Value::Owned(id.to_string())),
        ("Name", Value::Owned(name.to_owned())),
        ("Description", Value::Owned(description.to_owned())),
    ]
}

fn grant_fields(grants: &Grants) -> Fields<'static> {
    let text = |text: &String| Value::Owned(text.clone());
    let services = grants.services.iter().map(|it| {
        Value::Map(vec![
            ("ServiceName", text(&it.name)),
            ("Datacenters", Value::List(it.datacenters.iter().map(text).collect())),
        ])
    });
    let nodes = grants
        .nodes
        .iter()
        .map(|it| Value::Map(vec![("NodeName", text(&it.name)), ("Datacenter", text(&it.datacenter))]));
    vec![
        ("Policies", link_values(&grants.policies)),
        ("ServiceIdentities", Value::List(services.collect())),
        ("NodeIdentities", Value::List(nodes.collect())),
    ]
}

fn link_values(links: &[Link]) -> Value<'static> {
    Value::List(links.iter().map(|link| Value::Map(vec![("ID", Value::Owned(link.id.to_string()))])).collect())
}
