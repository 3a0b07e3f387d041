//! Checks that an expiry, or the deletion of an auth method, deletes exactly the matching tokens.
//!
//! Local and global tokens reuse a few secrets. A stale index entry of a deleted token therefore causes the deletion of
//! an unrelated token.

use lictor_core::api::acl::{Change, TokenSpec};
use lictor_core::rng::Rng;
use lictor_core::store::acl::{self, AuthCommand, Stamp};
use lictor_core::time::Duration;
use lictor_model::acl::Tables;
use uuid::Uuid;

use super::{apply_to_both, new_store, new_tables, reload};
use crate::harness::{CheckOutcome, RngExt as _};

fn draw(rng: &mut Rng, tables: &Tables, time: Duration) -> acl::Command {
    let stamp = Stamp { id: rng.uuid(), time, ..Stamp::default() };
    let auth = |command| acl::Command::Auth { command: Box::new(command), stamp };
    let secret = Uuid::from_u64_pair(1, rng.between(1, 4)).to_string();
    let method = *rng.pick(&["a", "b"]);
    match rng.below(10) {
        0 => auth(AuthCommand::DeleteMethod(method.to_owned())),
        1 => acl::Command::Expire { until: time },
        2 | 3 => auth(AuthCommand::ExpireLocalTokens),
        _ if tables.tokens.contains_key(&secret) => acl::Command::Destroy { id: secret },
        _ => {
            let token = TokenSpec {
                secret,
                local_to: rng.one_in(2).then(|| "dc1".to_owned()),
                expires: rng.one_in(2).then(|| time + Duration::from_secs(rng.between(1, 8))),
                auth_method: if rng.one_in(3) { String::new() } else { method.to_owned() },
                ..TokenSpec::default()
            };
            if token.local_to.is_some() {
                auth(AuthCommand::CreateLocalToken(token))
            } else {
                acl::Command::Change { change: Box::new(Change::CreateToken(token)), stamp }
            }
        }
    }
}

/// Applies random commands to a new store, and compares the remaining tokens with the model after each command.
pub(super) fn deletions(rng: &mut Rng) -> CheckOutcome {
    let mut store = new_store();
    let mut tables = new_tables();
    for second in 1..=80 {
        let command = draw(rng, &tables, Duration::from_secs(second));
        apply_to_both(&mut store, &mut tables, &command)?;
    }
    // Decoding rebuilds the indexes, which exposes stale entries that have had no effect yet.
    reload(&mut store)
}
