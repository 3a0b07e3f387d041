//! Tests of the contents and the cost of pages, with enough keys for a tree of several levels.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::log_tree::VISITED;
use super::tests::{apply, enable, plain, prefix, reloaded, set};
use super::*;
use crate::api::history::{Answer, Cursor, Page, Version};
use crate::rng::Rng;
use crate::rules::acl::{Authority, Policy};
use crate::state::store::kv::Mode;

fn token(rules: &str) -> Authority {
    Authority::limited(Arc::new(Policy::parse(rules).unwrap()), true)
}

/// Reads all pages. Returns the key of each item, with the index of its version or entry.
fn all_pages(read: impl Fn(&Page) -> Answer) -> Vec<(Key, Index)> {
    let mut all = Vec::new();
    let mut page = Page::new(None, 97);
    loop {
        page.after = match read(&page) {
            Answer::Versions { versions, next, .. } => {
                let is_right = |it: &Version| it.entry.as_ref().is_none_or(|entry| entry.modify_index == it.index);
                assert!(versions.iter().all(is_right));
                all.extend(versions.into_iter().map(|it| (it.key, it.index)));
                next
            }
            Answer::Entries { entries, next } => {
                all.extend(entries.iter().map(|it| (it.key.clone(), it.modify_index)));
                next
            }
            Answer::Diff { differences, next, to, .. } => {
                all.extend(differences.into_iter().map(|it| (it.key, to)));
                next
            }
            other => panic!("{other:?} is not a page"),
        };
        if page.after.is_none() {
            return all;
        }
    }
}

#[test]
fn pages_match_a_scan_while_the_tree_grows_and_shrinks() {
    let mut rng = Rng::seeded(1);
    let mut store = plain();
    let name = |number: u64| Key::from(format!("a/{number:04}"));
    for number in (0..2000).step_by(7) {
        apply(&mut store, set(name(number), "", Mode::Set)).unwrap();
    }
    let mut states: Vec<(Index, BTreeMap<Key, Index>)> = Vec::new();
    for (round, writes) in [0, 900, 3, 4000, 2, 900, 1, 300, 2].into_iter().enumerate() {
        let max_bytes = if round == 6 { 8 << 10 } else { 1 << 30 };
        enable(&mut store, "a/", Settings { max_bytes, ..Settings::default() }).unwrap();
        for _ in 0..writes {
            let key = name(rng.below(1000 * (round as u64 + 1)));
            let command = match rng.below(300) {
                0 => kv::Command::DeleteTree { prefix: key.slice(..4) },
                _ => set(key, store.index().to_string(), Mode::Set),
            };
            apply(&mut store, command).unwrap();
        }
        if round == 7 {
            apply(&mut store, Command::Purge { scope: prefix("a/1"), delete: false, cas: None }).unwrap();
        }
        let rows = store.contents().entries.into_iter().map(|entry| (entry.key, entry.modify_index));
        states.push((store.visible_index(), rows.collect()));
        let narrow = token(r#"key "a/1" { policy = "deny" } key "a/15" { policy = "read" }"#);
        for (scope, caller) in [(prefix("a/"), narrow), (prefix("a/2"), Authority::everything())] {
            compare_with_scan(&store, &scope, &caller, &states);
        }
    }
    assert!(store == reloaded(&store));
}

fn compare_with_scan(store: &Store, scope: &Scope, caller: &Authority, states: &[(Index, BTreeMap<Key, Index>)]) {
    let is_selected = |key: &Key| scope.contains(key) && caller.may_read_key(key);
    let tracked = &store.history.prefixes()[0];
    let selection = store.history_of(scope, caller).unwrap();
    let mut versions = Vec::new();
    let mut floor = tracked.since;
    for log in tracked.logs_in(scope).filter(|log| is_selected(&log.key)) {
        versions.extend((0..=log.len()).filter_map(|number| Some((log.key.clone(), log.index_of(&store.kv, number)?))));
        floor = floor.max(log.floor());
    }
    versions.sort_by_key(|(_, index)| Reverse(*index));
    assert_eq!(all_pages(|page| selection.versions(page)), versions);
    assert!(selection.check_covered(Index(floor.0 - 1)).is_err());
    for pair in states.windows(2).filter(|pair| pair[0].0 >= floor) {
        let [(from, before), (to, after)] = pair else { unreachable!() };
        let entries: Vec<_> = before.clone().into_iter().filter(|(key, _)| is_selected(key)).collect();
        assert_eq!(all_pages(|page| selection.entries_at(*from, page).unwrap()), entries);
        let changed = before.keys().chain(after.keys()).filter(|key| before.get(*key) != after.get(*key));
        let changed: BTreeSet<_> = changed.filter(|key| is_selected(key)).map(|key| (key.clone(), *to)).collect();
        assert_eq!(all_pages(|page| selection.diff(*from, Some(*to), page).unwrap()), Vec::from_iter(changed));
    }
}

#[test]
fn a_page_visits_a_small_part_of_the_keys() {
    const KEYS: u64 = 20_000;
    let mut store = plain();
    enable(&mut store, "a/", Settings::default()).unwrap();
    let empty = store.visible_index();
    for number in 0..KEYS {
        apply(&mut store, set(format!("a/{:05}", number * 7919 % KEYS), "", Mode::Set)).unwrap();
    }
    let (middle, full) = (Index(empty.0 + KEYS / 2), store.visible_index());
    let first = Page::new(None, 10);
    let later = Page::new(Some(Cursor::new(middle, "a/15".into())), 10);
    let callers = [Authority::everything(), token(r#"key "a/0" { policy = "deny" }"#)];
    for is_warm in [false, true] {
        apply(&mut store, set("a/12345", is_warm.to_string(), Mode::Set)).unwrap();
        let check = |what: &str| {
            let visited = VISITED.take();
            assert!(!is_warm || visited < 1000, "{what} visited {visited} nodes");
        };
        for scope in [prefix("a/"), prefix("a/1")] {
            for (caller, page) in callers.iter().flat_map(|caller| [(caller, &first), (caller, &later)]) {
                let selection = store.history_of(&scope, caller).unwrap();
                check("the selection");
                selection.versions(page);
                check("a listing");
                for (from, to) in [(empty, full), (middle, middle.next()), (full, store.visible_index())] {
                    selection.entries_at(from, page).unwrap();
                    check("a read at an index");
                    selection.diff(from, Some(to), page).unwrap();
                    check("a diff");
                }
            }
            store.plan_rollback(&scope, full, None, None).unwrap();
            check("a rollback");
        }
    }
}
