//! Checks that an expiry, or the deletion of an auth method, deletes exactly the matching tokens.
//!
//! Local and global tokens reuse a few secrets. A stale index entry of a deleted token therefore causes the deletion of
//! an unrelated token.

use std::collections::BTreeMap;

use lictor_core::api::acl::{Change, TokenSpec};
use lictor_core::rng::Rng;
use lictor_core::store::Command;
use lictor_core::store::acl::{self, AuthCommand, Stamp};
use lictor_core::time::Duration;
use uuid::Uuid;

use super::{apply, new_store, reload, same};
use crate::check::CheckOutcome;
use crate::kernel::rng::RngExt as _;

const RULE: &str = "acl/local-tokens";

/// Draws a command and applies it to the model `tokens`, which is keyed by secret.
fn draw(rng: &mut Rng, tokens: &mut BTreeMap<String, TokenSpec>, time: Duration) -> acl::Command {
    let stamp = Stamp { id: rng.uuid(), time, ..Stamp::default() };
    let auth = |command| acl::Command::Auth { command: Box::new(command), stamp };
    let is_valid = |token: &TokenSpec| token.expires.is_none_or(|expires| expires > time);
    let secret = Uuid::from_u64_pair(1, rng.between(1, 4)).to_string();
    let method = *rng.pick(&["a", "b"]);
    match rng.below(10) {
        0 => {
            tokens.retain(|_, token| token.auth_method != method);
            auth(AuthCommand::DeleteMethod(method.to_owned()))
        }
        1 => {
            tokens.retain(|_, token| is_valid(token));
            acl::Command::Expire { until: time }
        }
        2 | 3 => {
            tokens.retain(|_, token| token.local_to.is_none() || is_valid(token));
            auth(AuthCommand::ExpireLocalTokens)
        }
        _ if tokens.contains_key(&secret) => {
            tokens.remove(&secret);
            acl::Command::Destroy { id: secret }
        }
        _ => {
            let token = TokenSpec {
                secret: secret.clone(),
                local_to: rng.one_in(2).then(|| "dc1".to_owned()),
                expires: rng.one_in(2).then(|| time + Duration::from_secs(rng.between(1, 8))),
                auth_method: if rng.one_in(3) { String::new() } else { method.to_owned() },
                ..TokenSpec::default()
            };
            tokens.insert(secret, token.clone());
            if token.local_to.is_some() {
                auth(AuthCommand::CreateLocalToken(token))
            } else {
                acl::Command::Change { change: Box::new(Change::CreateToken(token)), stamp }
            }
        }
    }
}

/// Applies random commands to a new store, and compares the remaining tokens with the model after each command.
pub(super) fn run(rng: &mut Rng) -> CheckOutcome {
    let (mut store, mut tokens) = (new_store(), BTreeMap::new());
    for second in 1..=80 {
        let command = draw(rng, &mut tokens, Duration::from_secs(second));
        let applied = apply(&mut store, Command::Acl(command.clone()));
        same(RULE, &command, &applied.response.err(), &None)?;
        let secrets: Vec<&String> = store.tokens().map(|token| &token.id).collect();
        same(RULE, &command, &secrets, &tokens.keys().collect())?;
    }
    // Decoding rebuilds the indexes, which exposes stale entries that have had no effect yet.
    reload(&mut store)
}
