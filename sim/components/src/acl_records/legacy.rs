//! Applies the legacy token commands and restores, before and after protocol 9, while queries block on the tokens.

use lictor_core::acl::Access::{Deny, Read, Write};
use lictor_core::api::acl::{self as api, ANONYMOUS, Kind, Token};
use lictor_core::api::snapshot::Step;
use lictor_core::api::{Error, ReadOptions, Request};
use lictor_core::id::Index;
use lictor_core::protocol::Protocol;
use lictor_core::rng::Rng;
use lictor_core::store::{Applied, Command, Contents, Store, acl};
use lictor_model::acl::Tables;

use super::{apply, apply_to_both, compare, image, reload};
use crate::harness::{CheckOutcome, RngExt as _};
use crate::store::watchers::Watchers;

const IDS: [&str; 4] = [ANONYMOUS, "a", "ab", "b"];
const KEYS: [&str; 4] = ["", "x", "x/y", "z"];

pub(super) fn tokens(rng: &mut Rng) -> CheckOutcome {
    [Protocol::V7, Protocol::NEWEST].into_iter().try_for_each(|protocol| run(rng, protocol))
}

fn run(rng: &mut Rng, protocol: Protocol) -> CheckOutcome {
    let mut store = Store::default();
    apply(&mut store, Command::Upgrade { to: protocol });
    let mut tables = Tables::of(&Contents::default(), protocol);
    let mut past = Vec::new();

    let read = ReadOptions::default;
    let infos = IDS.into_iter().chain(["never"]).map(|id| api::Request::Info { id: id.to_owned(), read: read() });
    let queries: Vec<Request> = infos.chain([api::Request::List { read: read() }]).map(Request::from).collect();

    for _ in 0..60 {
        past.push((store.clone(), tables.clone()));
        let watchers = Watchers::new(&store, &queries);
        let case = rng.below(12);
        let applied = match case {
            0 => {
                let up_to = Index(store.visible_index().0.saturating_sub(rng.below(8)));
                apply(&mut store, Command::ReapTombstones { up_to })
            }
            1 => {
                let (earlier, earlier_tables) = rng.pick(&past);
                let applied = restore(rng, &mut store, earlier);
                tables.restore(store.visible_index(), earlier_tables);
                require!(tables.matches(&store.contents()), "acl/records-match-log", "wrong records after a restore");
                applied
            }
            _ => apply_to_both(&mut store, &mut tables, &draw(rng))?,
        };
        watchers.check(&store, &applied.touched, case == 0)?;
        check_permissions(&store, &tables)?;
        reload(&mut store)?;
    }
    Ok(())
}

fn restore(rng: &mut Rng, store: &mut Store, source: &Store) -> Applied {
    let id = rng.uuid();
    apply(store, Command::Restore { id, step: Step::Piece { number: 0, bytes: image(source) } });
    apply(store, Command::Restore { id, step: Step::Finish { pieces: 1 } })
}

fn draw(rng: &mut Rng) -> acl::Command {
    let id = (*rng.pick(&IDS)).to_owned();
    let mut token = Token { id: id.clone(), kind: Kind::Management, ..Token::default() };
    if !rng.one_in(5) {
        let rule = |prefix: &str| {
            let policy = rng.pick(&["deny", "read", "write"]);
            rng.one_in(3).then(|| format!("key {prefix:?} {{ policy = {policy:?} }}\n"))
        };
        token.kind = Kind::Client;
        token.rules = KEYS.into_iter().filter_map(rule).collect();
    }
    match rng.below(11) {
        0..4 => acl::Command::Set(token),
        4..6 => acl::Command::Provide(token),
        6..8 => acl::Command::Clone { source: (*rng.pick(&IDS)).to_owned(), id },
        // The leader refuses to propose the deletion of the anonymous token.
        _ if id == ANONYMOUS => acl::Command::Set(token),
        _ => acl::Command::Destroy { id },
    }
}

/// Checks what each token may do. The empty ID selects the anonymous token, which need not exist.
fn check_permissions(store: &Store, tables: &Tables) -> CheckOutcome {
    for default in [Deny, Write] {
        for id in IDS.into_iter().chain([""]) {
            let actual = store.authority(Some(id), default == Write).map(|caller| {
                let keys = KEYS.map(|key| [caller.may_read_key(key.as_bytes()), caller.may_write_key(key.as_bytes())]);
                (keys, caller.may_manage())
            });
            let token = tables.token(if id.is_empty() { ANONYMOUS } else { id });
            let expected = tables.rights(id, "", default).ok_or(Error::UnknownToken).map(|rights| {
                let keys = KEYS.map(|key| [Read, Write].map(|level| rights.allows("key", key, level)));
                (keys, token.is_some_and(|token| token.kind == Kind::Management))
            });
            compare("acl/permissions", &(id, token, default), &actual, &expected)?;
        }
    }
    Ok(())
}
