//! The token, policy and role routes that Consul introduced in release 1.4.

use http::StatusCode;
use lictor_core::acl::{self, BadRules, Syntax};
use lictor_core::api::acl::{Change, Link, Permission, Policy, Query, Records, Request, Role, TokenSpec};
use lictor_core::api::{Read, Reply, Response};
use uuid::Uuid;

use super::body::{self, bad, decoded};
use super::{call, datacenter, json};
use crate::form::{Form, Parsed, Parsing, ServerTask, Shape, Unparsed, text};
use crate::response::{self, HttpResponse, Refusal, Target};
use crate::schema::{self, Body};

pub(super) const ONE: Shape = Shape::Own(json::one);

pub(crate) fn bootstrap(form: Form<'_>) -> Parsing {
    change(form, || {
        Ok(Change::Bootstrap { secret: optional_field(form, |it: Body<'_, schema::Bootstrap>| it.bootstrap_secret())? })
    })
}

pub(crate) fn create_token(form: Form<'_>) -> Parsing {
    change(form, || Ok(Change::CreateToken(token(form)?)))
}

pub(crate) fn update_token(form: Form<'_>) -> Parsing {
    change(form, || {
        let token = token(form)?;
        let accessor = same_id(named_id(form.name, "token")?, token.accessor, "Token Accessor")?;
        Ok(Change::UpdateToken(TokenSpec { accessor, ..token }))
    })
}

pub(crate) fn clone_token(form: Form<'_>) -> Parsing {
    change(form, || {
        let accessor = named_id(form.name.strip_suffix(b"/clone").unwrap_or(form.name), "token")?;
        Ok(Change::CloneToken {
            accessor,
            description: optional_field(form, |it: Body<'_, schema::TokenClone>| it.description())?,
        })
    })
}

pub(crate) fn delete_token(form: Form<'_>) -> Parsing {
    change(form, || Ok(Change::DeleteToken(named_id(form.name, "token")?)))
}

pub(crate) fn read_token(form: Form<'_>) -> Parsing {
    let shape = if form.params.is_enabled("expanded") { Shape::ExpandedToken } else { ONE };
    query(form, shape, || Ok(Query::Token(named_id(form.name, "token")?)))
}

pub(crate) fn own_token(form: Form<'_>) -> Parsing {
    query(form, ONE, || Ok(Query::Own(form.token.unwrap_or_default().to_owned())))
}

pub(crate) fn tokens(form: Form<'_>) -> Parsing {
    query(form, Shape::Read, || {
        let (policy, role) = (filter(form, "policy")?, filter(form, "role")?);
        Ok(match form.params.text("authmethod") {
            Some(method) => Query::MethodTokens { method: method.into_owned(), policy, role },
            None => Query::Tokens { policy, role },
        })
    })
}

/// Parses a request that creates a policy, or replaces the policy named in the path.
pub(crate) fn set_policy(form: Form<'_>) -> Parsing {
    change(form, || {
        let policy = decoded(&form.body()?, "Policy", body::policy)?;
        acl::Policy::check_words_as(&policy.rules.text, policy.rules.syntax).map_err(bad)?;
        Ok(Change::SetPolicy(Policy { id: written_id(form, policy.id, "Policy")?, ..policy }))
    })
}

/// Returns the response to the write of a policy, with a warning if some of its rules have no effect.
fn written_policy(reply: &Reply, target: Target<'_>) -> Option<HttpResponse> {
    let response = json::one(reply, target)?;
    if let Ok(Response::AclRecords(Read { value: Records::Policies(policies), .. })) = reply
        && let Some(warning) = policies.first().and_then(|it| acl::Policy::warning(&it.rules.text, it.rules.syntax))
    {
        return Some(response::warn(response, &warning));
    }
    Some(response)
}

pub(crate) fn delete_policy(form: Form<'_>) -> Parsing {
    change(form, || Ok(Change::DeletePolicy(named_id(form.name, "policy")?)))
}

pub(crate) fn read_policy(form: Form<'_>) -> Parsing {
    query(form, ONE, || link(form, "policy").map(Query::Policy))
}

pub(crate) fn policies(form: Form<'_>) -> Parsing {
    query(form, Shape::Read, || Ok(Query::Policies))
}

/// Parses a request that creates a role, or replaces the role named in the path.
pub(crate) fn set_role(form: Form<'_>) -> Parsing {
    change(form, || {
        let role = decoded(&form.body()?, "Role", body::role)?;
        Ok(Change::SetRole(Role { id: written_id(form, role.id, "Role")?, ..role }))
    })
}

pub(crate) fn delete_role(form: Form<'_>) -> Parsing {
    change(form, || Ok(Change::DeleteRole(named_id(form.name, "role")?)))
}

pub(crate) fn read_role(form: Form<'_>) -> Parsing {
    query(form, ONE, || link(form, "role").map(Query::Role))
}

pub(crate) fn roles(form: Form<'_>) -> Parsing {
    query(form, Shape::Read, || Ok(Query::Roles { policy: filter(form, "policy")? }))
}

/// Parses a rule translation request. The body holds legacy token rules, which the server converts to policy syntax.
pub(crate) fn translate(form: Form<'_>) -> Parsing {
    admit(form)?;
    Ok(Parsed::Server(Some(Permission::ReadAcl), ServerTask::TranslateRules))
}

/// Returns the response to [`ServerTask::TranslateRules`]: the token rules in `body`, translated to policy syntax.
#[must_use]
pub fn translate_rules(body: &[u8]) -> response::HttpResponse {
    let rules = text(body);
    translated(acl::Policy::check_words(&rules).and_then(|()| acl::translate(&rules, Syntax::TOKEN)))
}

/// Parses a request to translate the rules of a stored token to policy syntax.
pub(crate) fn translate_token(form: Form<'_>) -> Parsing {
    let shape = Shape::Own(|reply, target| match reply {
        Ok(Response::AclRecords(Read { meta, value: Records::Tokens(found) })) if !found.is_empty() => {
            let mut response = match &*found[0].rules {
                "" => body::invalid("The specified token does not have any rules set").into_response(),
                rules => translated(acl::translate(rules, found[0].syntax)),
            };
            response::set_meta(&mut response, meta);
            Some(response)
        }
        other => json::one(other, target),
    });
    query(form, shape, || Ok(Query::Token(named_id(form.name, "token")?)))
}

fn translated(rules: Result<String, BadRules>) -> response::HttpResponse {
    rules.map_or_else(|why| bad(why).into_response(), |rules| response::plain(StatusCode::OK, rules))
}

/// Checks the preconditions of an ACL endpoint: the HTTP method must be allowed, and ACLs must be enabled.
pub(super) fn admit(form: Form<'_>) -> Result<(), Refusal> {
    form.check_method()?;
    datacenter(form).map(drop)
}

fn change(form: Form<'_>, parse: impl FnOnce() -> Result<Change, Unparsed>) -> Parsing {
    admit(form)?;
    match parse()? {
        change @ (Change::CreateToken(_)
        | Change::UpdateToken(_)
        | Change::CloneToken { .. }
        | Change::DeleteToken(_)) => form.call(Request::Change(Box::new(change)), ONE),
        change @ Change::SetPolicy(_) => {
            call(datacenter(form)?, Request::Change(Box::new(change)), Shape::Own(written_policy))
        }
        change => call(datacenter(form)?, Request::Change(Box::new(change)), ONE),
    }
}

pub(super) fn query(form: Form<'_>, shape: Shape, parse: impl FnOnce() -> Result<Query, Refusal>) -> Parsing {
    admit(form)?;
    let query = parse()?;
    let is_global = matches!(query, Query::Policy(_) | Query::Policies | Query::Role(_) | Query::Roles { .. });
    let request = Request::Query { query, read: form.params.read_options()? };
    if is_global { call(datacenter(form)?, request, shape) } else { form.call(request, shape) }
}

/// Decodes a token from the body. A local token belongs to the datacenter that the request names.
fn token(form: Form<'_>) -> Result<TokenSpec, Unparsed> {
    let token = decoded(&form.body()?, "Token", body::token)?;
    Ok(TokenSpec { local_to: token.local_to.map(|own| form.params.datacenter().unwrap_or(own)), ..token })
}

/// Reads a string field from the body. An empty body yields an empty string.
fn optional_field<O>(form: Form<'_>, read: fn(Body<'_, O>) -> String) -> Result<String, Unparsed> {
    let body = form.body()?;
    Ok(if body.is_empty() { String::new() } else { decoded(&body, "Token", |fields| Ok(read(fields)))? })
}

pub(super) fn named_id(name: &[u8], what: &str) -> Result<Uuid, Refusal> {
    if name.is_empty() {
        Err(bad(format!("Missing {what} ID")))
    } else {
        body::id(&text(name), &format!("The {what} ID"))
    }
}

/// Returns a link to the policy or role that the path identifies by ID or by name.
fn link(form: Form<'_>, what: &str) -> Result<Link, Refusal> {
    match form.name {
        name if !form.route.path.ends_with("/name/") => named_id(name, what).map(Link::from),
        [] => Err(bad(format!("Missing {what} Name"))),
        name => Ok(Link { id: Uuid::nil(), name: text(name) }),
    }
}

/// Returns the ID of the record to write, or the nil UUID if the request creates a new record.
pub(super) fn written_id(form: Form<'_>, in_body: Uuid, what: &str) -> Result<Uuid, Refusal> {
    let lowercase = what.to_ascii_lowercase();
    match form.name {
        [] if in_body.is_nil() => Ok(in_body),
        [] => Err(bad(format!("Cannot specify the ID when creating a new {lowercase}"))),
        name => same_id(named_id(name, &lowercase)?, in_body, what),
    }
}

fn same_id(in_path: Uuid, in_body: Uuid, what: &str) -> Result<Uuid, Refusal> {
    if in_body.is_nil() || in_body == in_path {
        Ok(in_path)
    } else {
        Err(bad(format!("{what} ID in URL and payload do not match")))
    }
}

fn filter(form: Form<'_>, name: &str) -> Result<Option<Uuid>, Refusal> {
    form.params.text(name).map(|id| named_id(id.as_bytes(), name)).transpose()
}
