//! Checks what blocking queries rely on, without a model: indexes never decrease, and a watcher is woken exactly when
//! the index of its result advances.

use std::collections::BTreeSet;
use std::sync::Arc;

use lictor_core::api::{Reply, Request, Response};
use lictor_core::id::{Index, Ticket};
use lictor_core::store::{QueryResult, Store, StoreChange, StoreQuery};
use lictor_core::watch::{Interest, Watches};

use crate::harness::CheckOutcome;

/// Blocked queries, each with its result before a command.
pub(crate) struct Watchers<'a> {
    watches: Watches,
    blocked: Vec<(StoreQuery<'a>, QueryResult)>,
}

impl<'a> Watchers<'a> {
    /// Blocks one query for each request. All requests must be reads that can block.
    pub(crate) fn new(store: &Store, requests: &'a [Request]) -> Self {
        let mut watches = Watches::default();
        let mut blocked = Vec::new();
        for (number, request) in (0..).zip(requests) {
            let query = StoreQuery::of(request).expect("the request is for the store");
            watches.add(Ticket(number), Interest::of(query).expect("the request can block"));
            blocked.push((query, store.read(query).expect("the request is a read")));
        }
        Self { watches, blocked }
    }

    /// Checks each query after one command that has notified `touched`. Reaping tombstones may advance an index
    /// without waking anybody.
    pub(crate) fn check(self, store: &Store, touched: &[StoreChange], has_reaped: bool) -> CheckOutcome {
        let mut woken = BTreeSet::new();
        touched.iter().for_each(|change| self.watches.touched(change, &mut woken));
        let is_restore = touched.contains(&StoreChange::Everything);
        let index = store.visible_index();

        for (number, (query, before)) in (0..).zip(self.blocked) {
            let after = store.read(query).expect("the request is a read");
            let is_ordered = (after.changed.max(Index(1))..=index).contains(&after.index);
            let has_decreased = after.index < before.index || after.changed < before.changed;
            require!(is_ordered && !has_decreased, "tables/watchers", "{query:?} went from {before:?} to {after:?}");

            let is_same = visible(&after.reply) == visible(&before.reply);
            if woken.contains(&Ticket(number)) {
                let is_noticed = after.changed == index && index > before.index;
                // Filters and folders can hide a change to keys or to the catalog.
                let is_unfiltered = matches!(query, StoreQuery::Session(_) | StoreQuery::Acl(_));
                let is_needless = is_same && is_unfiltered && !is_restore;
                require!(is_noticed && !is_needless, "tables/watchers", "{query:?} was woken: {before:?}, {after:?}");
            } else {
                // Sessions leave no tombstones, so an empty result follows the whole table.
                let follows_table = matches!(query, StoreQuery::Session(_)) && before.is_empty();
                let keeps_index = after.changed == before.changed || has_reaped || follows_table;
                // The modify index of a node and the order by distance change without a notification.
                let keeps_reply = is_same || matches!(query, StoreQuery::Catalog(_) | StoreQuery::Health(_));
                require!(keeps_index && keeps_reply, "tables/watchers", "{query:?} slept: {before:?}, {after:?}");
            }
        }
        Ok(())
    }
}

/// Returns a reply as far as the HTTP API shows it. The API does not show the agent to which a session is bound.
fn visible(reply: &Reply) -> Reply {
    let mut reply = reply.clone();
    if let Ok(Response::Sessions(read)) = &mut reply {
        read.value.iter_mut().for_each(|session| Arc::make_mut(session).agent = None);
    }
    reply
}
