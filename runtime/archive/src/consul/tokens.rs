//! Converts tokens, policies and roles to and from Consul's records. Both directions aim to preserve a token's
//! permissions.

use lictor_core::acl::{Policy as Rules, Syntax};
use lictor_core::api::acl::{
    GLOBAL_MANAGEMENT, Grants, Kind, Link, NodeIdentity, Policy, Role, RuleSet, ServiceIdentity, Spelling, Token,
    TokenDetails,
};
use lictor_core::hcl::quote;
use lictor_core::id::Index;
use lictor_core::store::Contents;
use uuid::Uuid;

use super::read::wrong;
use super::records::{self, TemplatedPolicy};
use super::time::Time;
use super::write::Value;
use super::{Error, LeftOut};

/// The ACL records of an archive.
#[derive(Debug, Default)]
pub(super) struct Tokens {
    pub(super) older: Vec<records::TokenV1>,
    pub(super) tokens: Vec<records::Token>,
    pub(super) policies: Vec<records::Policy>,
    pub(super) roles: Vec<records::Role>,
    /// Whether Lictor wrote the archive. If so, the rules of legacy tokens use Lictor's syntax.
    pub(super) is_by_lictor: bool,
}

impl Tokens {
    /// Converts all records and adds them to `contents`.
    pub(super) fn convert(self, contents: &mut Contents, left_out: &mut LeftOut) -> Result<(), Error> {
        for records::Policy { id, name, description, rules, syntax, datacenters, create_index, modify_index, .. } in
            self.policies
        {
            let syntax = if syntax == 1 { Syntax::CONSUL_TOKEN } else { Syntax::for_policy(&rules) };
            Rules::parse_as(&rules, syntax)
                .map_err(|why| Error::State(format!("the ACL policy {name:?} is invalid: {why}")))?;
            if Rules::check_words_as(&rules, syntax).is_err() || Rules::warning(&rules, syntax).is_some() {
                left_out.count("unsupported rules in ACL policies");
            }
            let rules = RuleSet { text: rules, syntax, datacenters };
            let (create_index, modify_index) = (Index(create_index), Index(modify_index));
            contents.policies.push(Policy { id: uuid(&id)?, name, description, rules, create_index, modify_index });
        }
        for role in self.roles {
            let mut grants = grants(&role.policies, role.service_identities, role.node_identities)?;
            grants
                .policies
                .extend(role.templated_policies.into_iter().filter_map(|it| of_template(it, contents, left_out)));
            let (create_index, modify_index) = (Index(role.create_index), Index(role.modify_index));
            let (id, name, description) = (uuid(&role.id)?, role.name, role.description);
            contents.roles.push(Role { id, name, description, grants, create_index, modify_index });
        }
        contents.tokens.extend(self.older.into_iter().map(|token| older(token, self.is_by_lictor)));
        for token in self.tokens {
            let mut grants = grants(&token.policies, token.service_identities, token.node_identities)?;
            grants.roles = links(&token.roles)?;
            grants
                .policies
                .extend(token.templated_policies.into_iter().filter_map(|it| of_template(it, contents, left_out)));
            // Consul uses a token's own type and rules only if the token has no policies, roles or identities. A login
            // token that Lictor exported is an exception. Its rules come from templates, and apply in addition to its
            // other grants.
            let has_templates = !token.auth_method.is_empty() && !token.rules.is_empty();
            let has_rules = has_templates || grants == Grants::default();
            let (kind, rules) = if has_rules { (token.kind, token.rules) } else { Default::default() };
            let records::Token { secret_id: id, description: name, create_index, modify_index, .. } = token;
            let bare = older(records::TokenV1 { id, name, kind, rules, create_index, modify_index }, false);
            let mut spelling = Spelling::default();
            if token.accessor_id.contains(|c: char| c.is_ascii_uppercase()) {
                spelling.accessor.clone_from(&token.accessor_id);
            }
            spelling.expires = token.expiration_time.with_zone().unwrap_or_default();
            let details = TokenDetails {
                spelling,
                accessor: if token.accessor_id.is_empty() { bare.accessor() } else { uuid(&token.accessor_id)? },
                grants,
                local_to: token.local.then(String::new),
                created: token.create_time.0.unwrap_or_default(),
                expires: token.expiration_time.0,
                resolved: None,
                stored_locally: token.local,
                auth_method: token.auth_method,
            };
            let syntax = if has_templates { Syntax::POLICY } else { bare.syntax };
            contents.tokens.push(Token { details: Some(Box::new(details)), syntax, ..bare });
        }
        Ok(())
    }
}

/// Converts a legacy token, which contains its own rules. The rules are marked as Lictor's syntax unless that would
/// change their meaning. Consul's syntax is only the fallback, because it requires a newer protocol version.
fn older(token: records::TokenV1, is_by_lictor: bool) -> Token {
    let records::TokenV1 { id, name, kind, rules, create_index, modify_index } = token;
    let syntax = if is_by_lictor || mean_the_same(&rules) { Syntax::TOKEN } else { Syntax::CONSUL_TOKEN };
    let (kind, create_index, modify_index) =
        (Kind::parse(&kind).unwrap_or_default(), Index(create_index), Index(modify_index));
    Token { id, name, kind, rules, create_index, modify_index, syntax, details: None }
}

/// Returns whether a token's own rules have the same meaning in Consul and in Lictor.
fn mean_the_same(rules: &str) -> bool {
    Rules::parse(rules) == Rules::parse_as(rules, Syntax::CONSUL_TOKEN)
}

fn uuid(id: &str) -> Result<Uuid, Error> {
    id.parse().map_err(|_| wrong("ACL ID", id))
}

fn links(links: &[records::Link]) -> Result<Vec<Link>, Error> {
    links.iter().map(|link| uuid(&link.id).map(Link::from)).collect()
}

fn grants(
    policies: &[records::Link],
    services: Vec<records::ServiceIdentity>,
    nodes: Vec<records::NodeIdentity>,
) -> Result<Grants, Error> {
    Ok(Grants {
        policies: links(policies)?,
        roles: Vec::new(),
        services: services
            .into_iter()
            .map(|it| ServiceIdentity { name: it.service_name, datacenters: it.datacenters })
            .collect(),
        nodes: nodes.into_iter().map(|it| NodeIdentity { name: it.node_name, datacenter: it.datacenter }).collect(),
    })
}

/// Expands a templated policy to an ordinary policy in `contents`, and returns a link to that policy. Only the service,
/// node and DNS templates are supported. Other templates are counted in `left_out`.
fn of_template(templated: TemplatedPolicy, contents: &mut Contents, left_out: &mut LeftOut) -> Option<Link> {
    let TemplatedPolicy { template_name, template_variables, datacenters } = templated;
    let name = template_variables.unwrap_or_default().name;
    let description = format!("{template_name} {}", quote(&name));
    let mut grants = Grants::default();
    let mut text = String::new();
    match &*template_name {
        "builtin/service" if !name.is_empty() => {
            grants.services.push(ServiceIdentity { name, ..ServiceIdentity::default() });
        }
        "builtin/node" if !name.is_empty() => grants.nodes.push(NodeIdentity { name, ..NodeIdentity::default() }),
        "builtin/dns" => text
            .extend(["node", "query", "service"].map(|kind| format!("{kind}_prefix \"\" {{ policy = \"read\" }}\n"))),
        _ => {
            left_out.count("templated ACL policies");
            return None;
        }
    }
    text.extend(grants.identity_rules().map(|rules| rules.text));
    let id = Uuid::new_v5(&GLOBAL_MANAGEMENT, format!("{description} {datacenters:?}").as_bytes());
    if contents.policies.iter().all(|policy| policy.id != id) {
        let (name, rules, index) = (format!("templated-{id}"), RuleSet::new(text, datacenters), contents.index);
        contents.policies.push(Policy { id, name, description, rules, create_index: index, modify_index: index });
    }
    Some(id.into())
}

/// Returns the records of tokens, policies and roles. Uses the Consul 0.7 format if it can represent all of them.
pub(super) fn records(contents: &Contents) -> Vec<(u8, Value<'_>)> {
    let needs_later = |token: &Token| {
        let is_limited =
            |it: &TokenDetails| it.grants != Grants::default() || it.expires.is_some() || it.local_to.is_some();
        token.syntax != Syntax::TOKEN
            || token.auth_method().is_some()
            || token.details.as_deref().is_some_and(is_limited)
    };
    let is_later =
        !contents.policies.is_empty() || !contents.roles.is_empty() || contents.tokens.iter().any(needs_later);
    let mut all = Vec::new();
    let mut add = |kind, mut fields: Vec<_>, created: Index, modified: Index| {
        fields.extend([("CreateIndex", created.into()), ("ModifyIndex", modified.into())]);
        all.push((kind, Value::Map(fields)));
    };
    for token in &contents.tokens {
        // Use a legacy record if Consul would interpret the token's rules differently. On import, only legacy records
        // keep Lictor's rule syntax.
        let (kind, fields) = if needs_later(token) || is_later && mean_the_same(&token.rules) {
            (records::TOKEN, modern_fields(token))
        } else {
            (records::TOKEN_V1, legacy_fields(token))
        };
        add(kind, fields, token.create_index, token.modify_index);
    }
    // Consul provides the built-in policy itself.
    for policy in contents.policies.iter().filter(|policy| policy.id != GLOBAL_MANAGEMENT) {
        let RuleSet { text, syntax, datacenters } = &policy.rules;
        let mut fields = named_fields(policy.id, &policy.name, &policy.description);
        let syntax = Value::Signed((!syntax.is_of_policy()).into());
        fields.extend([("Rules", text.into()), ("Syntax", syntax), ("Datacenters", datacenters.into())]);
        add(records::POLICY, fields, policy.create_index, policy.modify_index);
    }
    for role in &contents.roles {
        let mut fields = named_fields(role.id, &role.name, &role.description);
        fields.extend(grant_fields(&role.grants));
        add(records::ROLE, fields, role.create_index, role.modify_index);
    }
    if is_later && contents.reset_index > Index(0) {
        let key = Value::Raw(records::BOOTSTRAP.as_bytes());
        all.push((records::INDEX, Value::Map(vec![("Key", key), ("Value", contents.reset_index.into())])));
    }
    all
}

type Fields<'a> = Vec<(&'a str, Value<'a>)>;

fn legacy_fields(token: &Token) -> Fields<'_> {
    let kind = Value::Owned(token.kind.to_string());
    vec![("ID", (&token.id).into()), ("Name", (&token.name).into()), ("Type", kind), ("Rules", (&token.rules).into())]
}

fn modern_fields(token: &Token) -> Fields<'_> {
    let mut details = token.details.clone().unwrap_or_default();
    if token.kind == Kind::Management {
        details.grants.policies.push(GLOBAL_MANAGEMENT.into());
    }
    let is_older = token.kind == Kind::Management || !token.rules.is_empty();
    let Spelling { accessor: written, expires: written_time, .. } = &details.spelling;
    let accessor = if written.parse() == Ok(token.accessor()) { written.clone() } else { token.accessor().to_string() };
    let created = Time(Some(details.created).filter(|time| !time.is_zero()), 0);
    let expires = details.expires.map(|at| Time::in_zone_of(at, written_time));
    let mut fields = grant_fields(&details.grants);
    fields.extend([
        ("AccessorID", Value::Owned(accessor)),
        ("SecretID", (&token.id).into()),
        ("Description", (&token.name).into()),
        ("Type", Value::Owned(if is_older { token.kind.to_string() } else { String::new() })),
        ("Rules", (&token.rules).into()),
        ("Roles", link_values(&details.grants.roles)),
        ("Local", details.local_to.is_some().into()),
        ("AuthMethod", Value::Owned(details.auth_method.clone())),
        ("CreateTime", Value::Binary(created.encode())),
        ("ExpirationTime", expires.map_or(Value::Nil, |at| Value::Binary(at.encode()))),
    ]);
    fields
}

fn named_fields<'a>(id: Uuid, name: &'a String, description: &'a String) -> Fields<'a> {
    vec![("ID", Value::Owned(id.to_string())), ("Name", name.into()), ("Description", description.into())]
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
