//! Checks the permissions that a token gets from its own rules, identities, policies and roles.

use lictor_core::acl::Access::{Deny, Read, Write};
use lictor_core::api::acl::{GLOBAL_MANAGEMENT, Grants, Kind, Request, Token};
use lictor_core::api::{Error, ReadOptions, Response};
use lictor_core::rng::Rng;
use lictor_core::store::{Command, Store, acl};
use lictor_model::acl::Tables;
use lictor_model::acl::validation::INVALID_RULES;

use super::{apply, compare, new_store};
use crate::harness::CheckOutcome;

/// Four access decisions for a token, in this order: read the key `0`, write that key, write the service `web`, and
/// change ACLs.
type Decisions = Result<[bool; 4], Error>;

fn decide(store: &Store, id: &str, by_default: bool) -> Decisions {
    let caller = store.authority(Some(id), by_default)?;
    let writes_acl = caller.acl_access() == Write;
    Ok([caller.may_read_key(b"0"), caller.may_write_key(b"0"), caller.may_write_service("web"), writes_acl])
}

fn is_unparsable(token: &Token) -> bool {
    token.kind == Kind::Client && token.rules == INVALID_RULES
}

fn links_to_everything(grants: &Grants) -> bool {
    grants.policies.iter().any(|link| link.id == GLOBAL_MANAGEMENT)
}

/// Returns the expected access decisions for the token `id`. Assumes an unrelated datacenter, in which local tokens and
/// datacenter-specific rules do not apply.
fn expected(tables: &Tables, id: &str, by_default: bool) -> Decisions {
    let rights = tables.rights(id, "", if by_default { Write } else { Deny }).ok_or(Error::UnknownToken)?;
    let actions = [("key", "0", Read), ("key", "0", Write), ("service", "web", Write), ("acl", "", Write)];
    Ok(actions.map(|(resource, name, level)| rights.allows(resource, name, level)))
}

pub(super) fn check(store: &Store, tables: &Tables, id: &str, rng: &mut Rng) -> CheckOutcome {
    let (by_default, token) = (rng.one_in(3), tables.tokens.get(id));
    let decisions = expected(tables, id, by_default);
    compare("acl/permissions", &(token, by_default), &decide(store, id, by_default), &decisions)?;
    compare("acl/permissions", &"a built-in ID", &decide(store, "manage", by_default), &Err(Error::RootToken))?;

    let unparsable = tables.tokens.values().filter(|it| is_unparsable(it)).map(|it| (&it.id, &it.modify_index));
    compare(
        "acl/unparsable",
        &"the tokens",
        &store.unparsable_tokens().iter().collect::<Vec<_>>(),
        &unparsable.collect(),
    )?;
    let is_manager = |it: &&std::sync::Arc<Token>| {
        it.kind == Kind::Management || it.details.iter().any(|it| links_to_everything(&it.grants))
    };
    let ordered: Vec<_> =
        tables.tokens.values().filter(is_manager).chain(tables.tokens.values()).map(|it| &it.id).collect();
    compare(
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
    compare("acl/resolved-permissions", resolved, &decide_with(Token::clone(resolved), by_default), &decisions)?;
    // An agent older than protocol 9 sees only the type and the rules, which must deny a local token everything.
    let is_limited = |grants: &Grants| {
        let mut policies = grants.policies.iter().filter_map(|link| tables.policies.get(&link.id));
        !grants.nodes.is_empty()
            || grants.services.iter().any(|it| !it.datacenters.is_empty())
            || policies.any(|it| !it.rules.datacenters.is_empty())
    };
    let legacy = decide_with(Token { details: None, ..Token::clone(resolved) }, false).unwrap_or_default();
    let mut allowed = expected(tables, id, false).unwrap_or_default();
    // The legacy syntax has no `acl` rule, so only the type can allow changes to ACLs.
    allowed[3] &= resolved.kind == Kind::Management;
    if tables.grants_of(token).any(is_limited) {
        let excess = legacy.iter().zip(allowed).any(|(granted, is_allowed)| *granted && !is_allowed);
        return compare("acl/resolved-permissions", &(resolved, legacy, allowed), &excess, &false);
    }
    compare("acl/resolved-permissions", resolved, &legacy, &allowed)
}
