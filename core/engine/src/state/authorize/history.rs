//! Authorization of key history. No answer may depend on a key that the caller cannot read. A read therefore selects
//! only the readable keys, and a write is allowed only if the caller's rules hide no key in its scope.

use super::exec::rule_for_key;
use super::lacks;
use crate::api::history::{Answer, Difference, Request};
use crate::api::{Error, Need, ReadMeta, Reply};
use crate::id::Index;
use crate::rules::acl::{Access, Authority};
use crate::state::store::Store;

/// Checks that the caller may write each key that a rollback changes.
///
/// # Errors
/// Fails with the missing rule.
pub(crate) fn check_rollback(authority: &Authority, steps: &[Difference]) -> Result<(), Error> {
    let denied = steps.iter().find(|step| !authority.may_write_key(&step.key));
    denied.map_or(Ok(()), |step| Err(lacks(authority, rule_for_key(&step.key))))
}

/// Answers a history read with the results that the caller may see. Unreadable keys are skipped before pagination, so
/// that a cursor cannot reveal them.
pub(crate) fn read_history(authority: &Authority, store: &Store, request: &Request, meta: ReadMeta) -> Reply {
    if let Need::ReadKey(key) = request.need()
        && !authority.may_read_key(key)
    {
        // Read access has not been checked yet if the configuration has no `acl` object.
        return Err(Error::PermissionDenied);
    }
    let select = |scope| store.history_of(scope, authority);
    let mut answer = match request {
        // An operator needs the totals to choose the size limits.
        Request::Prefixes { .. } if authority.operator_access() >= Access::Read => {
            Answer::Prefixes(store.history_prefixes(&Authority::everything()))
        }
        Request::Prefixes { .. } => Answer::Prefixes(store.history_prefixes(authority)),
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
