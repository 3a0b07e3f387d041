//! Converts Consul's records of tokens, policies and roles, so that each token keeps its permissions.

use lictor_core::acl::{Policy as Rules, Syntax, template_rules};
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
use super::{Error, LeftOut, token_name};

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
                left_out.name("unsupported rules in ACL policies", format!("policy {name:?}"));
            }
            let rules = RuleSet { text: rules, syntax, datacenters };
            let (create_index, modify_index) = (Index(create_index), Index(modify_index));
            contents.policies.push(Policy { id: uuid(&id)?, name, description, rules, create_index, modify_index });
        }
        for role in self.roles {
            let mut grants = grants(&role.policies, role.service_identities, role.node_identities)?;
            let owner = format!("role {:?}", role.name);
            grants.policies.extend(of_templates(role.templated_policies, &owner, contents, left_out));
            let (create_index, modify_index) = (Index(role.create_index), Index(role.modify_index));
            let (id, name, description) = (uuid(&role.id)?, role.name, role.description);
            contents.roles.push(Role { id, name, description, grants, create_index, modify_index });
        }
        contents.tokens.extend(self.older.into_iter().map(|token| older(token, self.is_by_lictor)));
        for token in self.tokens {
            let accessor = match &*token.accessor_id {
                "" => {
                    let id = token.secret_id.clone();
                    Token { id, create_index: Index(token.create_index), ..Token::default() }.accessor()
                }
                given => uuid(given)?,
            };
            let mut grants = grants(&token.policies, token.service_identities, token.node_identities)?;
            grants.roles = links(&token.roles)?;
            let owner = token_name(accessor, &token.description);
            grants.policies.extend(of_templates(token.templated_policies, &owner, contents, left_out));
            // Consul uses a token's own type and rules only if the token has no policies, roles or identities. A login
            // token that Lictor 0.4 exported is an exception. Its rules come from templates, and apply in addition to its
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
                accessor,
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

/// Expands the templated policies of `owner` to ordinary policies in `contents`, and returns links to those policies.
/// Templates that need the service mesh are recorded in `left_out`.
fn of_templates(all: Vec<TemplatedPolicy>, owner: &str, contents: &mut Contents, left_out: &mut LeftOut) -> Vec<Link> {
    let mut links = Vec::new();
    for TemplatedPolicy { template_name, template_variables, datacenters } in all {
        let name = template_variables.unwrap_or_default().name;
        let description = format!("{template_name} {}", quote(&name));
        let Some(text) = rules_of_template(&template_name, name) else {
            left_out.name("templated ACL policies", format!("{owner} with {template_name:?}"));
            continue;
        };

        let id = Uuid::new_v5(&GLOBAL_MANAGEMENT, format!("{description} {datacenters:?}").as_bytes());
        if contents.policies.iter().all(|policy| policy.id != id) {
            contents.policies.push(Policy {
                id,
                name: format!("templated-{id}"),
                description,
                rules: RuleSet::new(text, datacenters),
                create_index: contents.index,
                modify_index: contents.index,
            });
        }
        links.push(id.into());
    }
    links
}

/// Returns the rules of a policy template whose variable has the value `name`, or `None` if it is not supported.
fn rules_of_template(template: &str, name: String) -> Option<String> {
    let mut grants = Grants::default();
    match template {
        "builtin/service" if !name.is_empty() => {
            grants.services.push(ServiceIdentity { name, ..ServiceIdentity::default() });
        }
        "builtin/node" if !name.is_empty() => grants.nodes.push(NodeIdentity { name, ..NodeIdentity::default() }),
        _ => return template_rules(template).ok().map(str::to_owned),
    }
    Some(grants.identity_rules().map(|rules| rules.text).collect())
}
