//! Authorization of key history. Reading a version requires read access to its key. A rollback requires write access to
//! every key that it changes.

use super::lacks;
use super::need::{Need, rule};
use crate::api::history::{Answer, Difference, Request, Scope};
use crate::api::{Error, ReadMeta, Reply};
use crate::id::Index;
use crate::rules::acl::{Access, Authority};
use crate::state::store::Store;

/// Returns the permission to check before a key history request is evaluated. Permissions that depend on the affected
/// keys are checked later, during evaluation.
pub(super) fn need_of(request: &Request) -> Need<'_> {
    match request {
        Request::Prefixes { .. } => Need::Token,
        Request::Enable { prefix, .. } | Request::Disable { prefix } => Need::ConfigureHistory(prefix),
        Request::Versions { scope, .. } | Request::At { scope, .. } | Request::Diff { scope, .. } => match scope {
            Scope::Key(key) => Need::ReadKey(key),
            Scope::Prefix(prefix) => Need::ListKeys(prefix),
        },
        Request::Rollback { scope: Scope::Key(key), .. } | Request::Purge { scope: Scope::Key(key), .. } => {
            Need::WriteKey(key)
        }
        // `check_rollback` checks each key that the rollback changes.
        Request::Rollback { scope: Scope::Prefix(prefix), .. } => Need::ListKeys(prefix),
        Request::Purge { scope: Scope::Prefix(prefix), .. } => Need::WriteKeysBelow(prefix),
    }
}

/// Checks that the caller may write each key that a rollback changes.
///
/// # Errors
/// Fails with the missing rule. The error names a key only if the caller may read that key.
pub(crate) fn check_rollback(authority: &Authority, scope: &Scope, steps: &[Difference]) -> Result<(), Error> {
    let missing = match steps.iter().find(|step| !authority.may_write_key(&step.key)) {
        None => return Ok(()),
        Some(step) if authority.may_read_key(&step.key) => rule("key", &step.key, "write"),
        Some(_) => format!(
            "write access to some keys that the rollback of the {scope} would change (they are not listed, because \
             the token cannot read them)"
        ),
    };
    Err(lacks(authority, missing))
}

/// Answers a history read with the results that the caller may see. Unreadable keys are skipped before pagination, so
/// that a cursor cannot reveal them.
pub(crate) fn read_history(authority: &Authority, store: &Store, request: &Request, meta: ReadMeta) -> Reply {
    let is_visible = |key: &[u8]| authority.may_read_key(key);
    if let Need::ReadKey(key) = need_of(request)
        && !is_visible(key)
    {
        // Read access has not been checked yet if the configuration has no `acl` object.
        return Err(Error::PermissionDenied);
    }
    let select = |scope| store.history_of(scope, &is_visible);
    let mut answer = match request {
        Request::Prefixes { .. } => {
            let is_operator = authority.operator_access() >= Access::Read;
            Answer::Prefixes(store.history_prefixes().filter(|it| is_operator || is_visible(&it.prefix)).collect())
        }
        Request::Versions { scope, page, .. } => select(scope)?.versions(page),
        Request::At { scope, index, page, .. } => select(scope)?.entries_at(*index, page)?,
        Request::Diff { scope, from, to, page, .. } => select(scope)?.diff(*from, *to, page)?,
        write => unreachable!("{write:?} is not a read"),
    };
    if let Answer::Versions { versions, .. } = &mut answer
        && authority.acl_access() < Access::Read
    {
        versions.iter_mut().for_each(|version| version.accessor = None);
    }
    Ok(answer.into_response(ReadMeta { index: store.visible_index().max(Index(1)), ..meta }))
}
