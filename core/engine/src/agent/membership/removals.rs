//! Drops the unseen members that the cluster has removed while this agent was down. Gossip has forgotten them, so they would
//! be listed as failed until the reconnect timeout. `agent/removed_members.rs` asks a server about them.

use super::Membership;
use crate::gossip::{Name, Unseen};
use crate::peers::pool_view::UNSEEN_GRACE;
use crate::time::{Duration, Instant};

/// The maximum number of names in a query.
pub(in crate::agent) const MAX_NAMES: usize = 256;

/// The time after a start from which all unseen members are in the queries. A member that is still booting may never have
/// been registered, so it stays listed until shortly before it would count as failed.
const ASK_AFTER: Duration = UNSEEN_GRACE.saturating_sub(Duration::from_secs(5));

/// The pause after an unanswered query, and after the answer to the last names.
const RETRY: Duration = Duration::from_secs(2);
const INTERVAL: Duration = Duration::from_secs(60);

/// The progress of the queries.
#[derive(Debug, Default)]
pub(super) struct RemovalQueries {
    next: Instant,
    /// The last name of the previous query, if that query was full.
    after: Option<Name>,
}

impl Membership {
    /// Returns the names of the next query, if one is due.
    pub(in crate::agent) fn poll_removal_query(&mut self, now: Instant) -> Option<Vec<String>> {
        let queries = &mut self.removal_queries;
        if now < queries.next {
            return None;
        }

        let after = queries.after.take();
        // An imported member has no tags. Its agent may not have been migrated yet.
        let is_due = |it: &&Unseen| (it.had_failed || it.member.age(now) >= ASK_AFTER) && !it.member.tags.is_empty();
        let due = self.gossip.unseen().filter(is_due).map(|unseen| &unseen.member.name);
        let names: Vec<&Name> = due.filter(|name| after.as_ref() < Some(name)).take(MAX_NAMES).collect();
        if names.is_empty() {
            return None;
        }
        queries.after = names.get(MAX_NAMES - 1).map(|name| (*name).clone());
        queries.next = now + RETRY;
        Some(names.into_iter().map(ToString::to_string).collect())
    }

    /// Drops the members that a server has reported as removed, unless they have been seen meanwhile.
    pub(in crate::agent) fn handle_removed(&mut self, now: Instant, names: &[String]) {
        for name in names.iter().take(MAX_NAMES) {
            if self.gossip.member(name).is_none() && self.gossip.listed_member(name).is_some() {
                lictor_base::reached!("an agent drops a saved member that the cluster has removed");
                self.gossip.drop_failed(&Name::from(name.as_str()));
                self.note_changed_members(now);
            }
        }

        let until_all_due = self.gossip.unseen().next().and_then(|it| ASK_AFTER.checked_sub(it.member.age(now)));
        let has_more = self.removal_queries.after.is_some();
        self.removal_queries.next = if has_more { now } else { now + until_all_due.unwrap_or(INTERVAL) };
    }
}
