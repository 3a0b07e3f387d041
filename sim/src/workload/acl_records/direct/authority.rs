//! Checks the permissions that a token gets from its own rules, identities, policies and roles.

use lictor_core::api::acl::{GLOBAL_MANAGEMENT, Grants, Kind, Request, Token};
use lictor_core::api::{Error, ReadOptions, Response};
use lictor_core::rng::Rng;
use lictor_core::store::{Command, Store, acl};

use super::super::tables::Tables;
use super::super::validation::INVALID_RULES;
use super::{apply, new_store, same};
use crate::check::CheckOutcome;

/// Four access decisions for a token, in this order: read the key `0`, write that key, write the service `web`, and
/// change ACLs.
type Decisions = Result<[bool; 4], Error>;

fn decide(store: &Store, id: &str, by_default: bool) -> Decisions {
    let caller = store.authority(Some(id), by_default)?;
    let writes_acl = caller.acl_access() == lictor_core::acl::Access::Write;
    Ok([caller.may_read_key(b"0"), caller.may_write_key(b"0"), caller.may_write_service("web"), writes_acl])
}

fn is_unparsable(token: &Token) -> bool {
    token.kind == Kind::Client && token.rules == INVALID_RULES
}

fn links_to_everything(grants: &Grants) -> bool {
    grants.policies.iter().any(|link| link.id == GLOBAL_MANAGEMENT)
}

/// Returns the grants of a token and of its roles.
fn grants_of<'a>(tables: &'a Tables, token: &'a Token) -> Vec<&'a Grants> {
    let own = token.details.iter().map(|details| &details.grants);
    let roles = own.clone().flat_map(|grants| &grants.roles).filter_map(|link| tables.roles.get(&link.id));
    own.chain(roles.map(|role| &role.grants)).collect()
}

/// Returns the expected access decisions for the token `id`. Assumes an unrelated datacenter, in which local tokens and
/// datacenter-specific rules do not apply.
fn expected(tables: &Tables, id: &str, by_default: bool) -> Decisions {
    let is_global = |token: &&Token| token.details.iter().all(|details| details.local_to.is_none());
    let token = tables.tokens.get(id).filter(is_global).ok_or(Error::UnknownToken)?;
    if is_unparsable(token) {
        return Ok([false; 4]);
    }
    let grants = grants_of(tables, token);
    let policies = grants.iter().flat_map(|it| &it.policies).filter_map(|link| tables.policies.get(&link.id));
    let texts = policies.filter(|it| it.rules.datacenters.is_empty()).map(|it| &it.rules.text);
    let has_key_rule = texts.chain((token.kind == Kind::Client).then_some(&token.rules)).any(|it| it.contains("\"0\""));
    let is_manager = token.kind == Kind::Management || grants.iter().any(|it| links_to_everything(it));
    let identities: Vec<_> = grants.iter().flat_map(|it| &it.services).filter(|it| it.datacenters.is_empty()).collect();
    // Every service identity has a rule that allows only reading the other services.
    let writes_web =
        identities.iter().any(|it| it.name.eq_ignore_ascii_case("web")) || by_default && identities.is_empty();
    let writes_keys = is_manager || by_default;
    Ok([writes_keys || has_key_rule, writes_keys && !has_key_rule, is_manager || writes_web, is_manager])
}

pub(super) fn check(store: &Store, tables: &Tables, id: &str, rng: &mut Rng) -> CheckOutcome {
    let (by_default, token) = (rng.one_in(3), tables.tokens.get(id));
    let decisions = expected(tables, id, by_default);
    same("acl/permissions", &(token, by_default), &decide(store, id, by_default), &decisions)?;
    same("acl/permissions", &"a built-in ID", &decide(store, "manage", by_default), &Err(Error::RootToken))?;

    let unparsable = tables.tokens.values().filter(|it| is_unparsable(it)).map(|it| (&it.id, &it.modify_index));
    same(
        "acl/unparsable",
        &"the tokens",
        &store.unparsable_tokens().iter().collect::<Vec<_>>(),
        &unparsable.collect(),
    )?;
    let is_manager =
        |it: &&Token| it.kind == Kind::Management || it.details.iter().any(|it| links_to_everything(&it.grants));
    let ordered: Vec<_> =
        tables.tokens.values().filter(is_manager).chain(tables.tokens.values()).map(|it| &it.id).collect();
    same(
        "acl/token-list",
        &"the order by privilege",
        &store.tokens_by_privilege().map(|it| &it.id).collect(),
        &ordered,
    )?;

    // Another agent receives the token without its policies and roles, and must reach the same decisions.
    let reply = store.read(&Request::Info { id: id.to_owned(), read: ReadOptions::default() }).map(|it| it.reply);
    let (Some(token), Some(Ok(Response::Tokens(read)))) = (token, reply) else { return Ok(()) };
    let Some(resolved) = read.value.first() else { return Ok(()) };
    let decide_with = |copy: Token, by_default| {
        let mut other = new_store();
        apply(&mut other, Command::Acl(acl::Command::Set(copy)));
        decide(&other, id, by_default)
    };
    same("acl/resolved-permissions", resolved, &decide_with(Token::clone(resolved), by_default), &decisions)?;
    // An agent older than protocol 9 sees only the type and the rules, which must deny a local token everything.
    let is_limited = |grants: &&Grants| {
        let mut policies = grants.policies.iter().filter_map(|link| tables.policies.get(&link.id));
        !grants.nodes.is_empty()
            || grants.services.iter().any(|it| !it.datacenters.is_empty())
            || policies.any(|it| !it.rules.datacenters.is_empty())
    };
    let legacy = decide_with(Token { details: None, ..Token::clone(resolved) }, false).unwrap_or_default();
    let mut allowed = expected(tables, id, false).unwrap_or_default();
    // The legacy syntax has no `acl` rule, so only the type can allow changes to ACLs.
    allowed[3] &= resolved.kind == Kind::Management;
    if grants_of(tables, token).iter().any(is_limited) {
        let excess = legacy.iter().zip(allowed).any(|(granted, is_allowed)| *granted && !is_allowed);
        return same("acl/resolved-permissions", &(resolved, legacy, allowed), &excess, &false);
    }
    same("acl/resolved-permissions", resolved, &legacy, &allowed)
}
