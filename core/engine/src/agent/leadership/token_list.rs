//! Token replication through the full token list. This is the fallback until protocol 10 is active in both datacenters.
//!
//! Each listed token includes the rules of its policies, and the whole list must fit in one message.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use crate::agent::calls::write::is_storable;
use crate::api::acl::{ANONYMOUS, Syntax, Token};
use crate::protocol::Protocol;
use crate::state::store::Store;
use crate::state::store::acl::Command as Change;

/// Returns the commands that make the store's tokens match `wanted`.
pub(super) fn differences(store: &Store, wanted: &[Arc<Token>]) -> VecDeque<Change> {
    let is_copied = |token: &Token| store.token(&token.id).is_some_and(|copy| content(copy) == content(token));
    let fitting = wanted.iter().filter_map(|token| fit(token, store.protocol()));
    // If a token has changed into a form that cannot be stored here, its outdated copy must be deleted.
    let storable: Vec<Arc<Token>> = fitting.filter(|token| is_copied(token) || is_storable(token)).collect();
    let wanted: BTreeMap<&str, &Token> = storable.iter().map(|token| (token.id.as_str(), &**token)).collect();
    // If the new token has no details but the old copy does, delete the copy first. Overwriting the copy would keep its
    // details.
    let stays = |copy: &Token| {
        copy.is_stored_locally()
            || wanted.get(copy.id.as_str()).is_some_and(|token| token.details.is_some() || copy.details.is_none())
    };
    let destroyed = store.tokens().filter(|copy| !stays(copy)).map(|copy| Change::Destroy { id: copy.id.clone() });
    let mut changed: Vec<_> = wanted.values().filter(|token| !is_copied(token)).collect();
    // Write the anonymous token last. Its presence then shows that the replica is complete.
    changed.sort_by_key(|token| token.id == ANONYMOUS);
    destroyed.chain(changed.into_iter().map(|token| Change::Set(Token::clone(token)))).collect()
}

fn content(token: &Token) -> impl PartialEq {
    (&token.name, token.kind, &token.rules, token.syntax, &token.details)
}

/// Converts a token to a form that protocol `version` can store. Returns `None` if the converted token could grant more
/// permissions than the original.
fn fit(token: &Arc<Token>, version: Protocol) -> Option<Arc<Token>> {
    if version >= Protocol::V9 {
        let mut token = Arc::clone(token);
        if version < Protocol::V10
            && let Some(details) = &mut Arc::make_mut(&mut token).details
        {
            details.spelling = crate::api::acl::Spelling::default();
            details.auth_method.clear();
        }
        return Some(token);
    }
    let is_plain = token.syntax == Syntax::TOKEN && token.expires().is_none();
    is_plain.then(|| Arc::new(Token { details: None, ..Token::clone(token) }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::store::Command;

    /// Makes the store's tokens match `list`, which holds the secret and the rules of each token. Returns the number of
    /// commands applied.
    fn follow(store: &mut Store, list: &[(&str, &str)]) -> usize {
        let token = |(id, rules): &(&str, &str)| Token { id: (*id).into(), rules: (*rules).into(), ..Token::default() };
        let changes = differences(store, &list.iter().map(token).map(Arc::new).collect::<Vec<_>>());
        let count = changes.len();
        for change in changes {
            store.apply(store.index().next(), Command::Acl(change)).response.unwrap();
        }
        count
    }

    #[test]
    fn store_follows_the_list() {
        let mut store = Store::default();
        assert_eq!(follow(&mut store, &[("a", "key \"\" { policy = \"read\" }"), ("b", "")]), 2);
        assert_eq!(follow(&mut store, &[("a", ""), ("c", "")]), 3);
        assert_eq!(follow(&mut store, &[("a", ""), ("c", ""), ("deny", ""), ("d", "{{")]), 0);
        assert_eq!(follow(&mut store, &[("a", "{{"), ("c", "")]), 1, "a token with unreadable rules loses its copy");
        assert_eq!(store.tokens().map(|token| token.id.as_str()).collect::<Vec<_>>(), ["c"]);
    }

    #[test]
    fn anonymous_token_is_copied_last() {
        let mut store = Store::default();
        follow(&mut store, &[("a", ""), (ANONYMOUS, ""), ("z", "")]);
        assert_eq!(store.token(ANONYMOUS).map(|token| token.create_index), Some(store.index()));
    }
}
