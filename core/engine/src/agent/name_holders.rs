//! Records which agents have held each member's name, so that the leader can recognize a replaced machine.
//!
//! A change of the node ID in the catalog proves nothing, because clients and imports write IDs too. Only a change in
//! gossip counts. Every server keeps this record, because any of them may lead next. A replacement is *open* until the
//! catalog has the newcomer's ID. The saved member list keeps the previous ID for that long, so a restarted server
//! discovers the replacement again.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;

use crate::api::catalog::Node;
use crate::api::health::SERF_CHECK_ID;
use crate::gossip::{Member, Name};
use crate::id::Index;
use crate::state::store::Store;
use crate::time::{Duration, Instant};

/// The time in which gossip resolves a conflict between two running agents with one name.
const CONFLICT_TIMEOUT: Duration = Duration::from_secs(30);

/// The maximum number of former holders that are remembered for one name.
const MAX_FORMER: usize = 8;

/// The agents that have held the names in the LAN pool. Empty on a client agent.
#[derive(Debug, Default)]
pub(super) struct NameHolders {
    holders: BTreeMap<Name, Holders>,
    open: BTreeMap<Name, Replacement>,
    /// The names that gossip has reaped. Their holders matter until their nodes are deregistered.
    reaped: BTreeSet<Name>,
    /// The index of the catalog at the last comparison, or `None` if a member has changed since.
    compared: Option<Index>,
    restored_at: Index,
}

/// The IDs of the agents that have held one name.
#[derive(Debug)]
struct Holders {
    current: String,
    /// The gossip address of the current holder.
    address: SocketAddr,
    /// The earlier IDs, latest first. A restore can bring back their sessions.
    former: VecDeque<String>,
}

/// A replacement that the catalog does not show yet.
#[derive(Debug)]
struct Replacement {
    previous_id: String,
    /// The gossip address of the previous agent, or `None` after a restore.
    previous_address: Option<SocketAddr>,
    /// The store's visible index when this server learned of the replacement.
    noticed_at: Option<Index>,
}

impl NameHolders {
    /// Records the ID of a member that was restored, has joined or has changed.
    pub(super) fn note_member(&mut self, member: &Member) {
        let Some(id) = member.id() else { return };
        self.reaped.remove(&member.name);
        let first = || Holders { current: id.to_owned(), address: member.address, former: VecDeque::new() };
        let holders = self.holders.entry(member.name.clone()).or_insert_with(first);
        // The record of a failed agent may be older than the holder that this server has saved.
        if !member.status().is_live() {
            return;
        }
        let previous_address = Some(std::mem::replace(&mut holders.address, member.address));
        if holders.current == id {
            return;
        }

        let previous_id = std::mem::replace(&mut holders.current, id.to_owned());
        holders.former.push_front(previous_id.clone());
        holders.former.truncate(MAX_FORMER);
        self.open.entry(member.name.clone()).or_insert(Replacement { previous_id, previous_address, noticed_at: None });
        self.compared = None;
    }

    pub(super) fn note_reaped(&mut self, name: &Name) {
        if self.holders.contains_key(name) {
            self.reaped.insert(name.clone());
            self.compared = None;
        }
    }

    /// Closes the replacements that the catalog shows, and reopens those that a restore has undone. Returns whether the
    /// member list must be saved again.
    pub(super) fn observe(&mut self, store: &Store) -> bool {
        let is_restored = std::mem::replace(&mut self.restored_at, store.restored_at()) != store.restored_at();
        let is_changed = self.compared.replace(store.catalog_changed()) != Some(store.catalog_changed());
        if !is_restored && !is_changed {
            return false;
        }

        for name in self.reaped.extract_if(.., |name| store.check(name.as_str(), SERF_CHECK_ID).is_none()) {
            self.holders.remove(&name);
            self.open.remove(&name);
        }
        if is_restored {
            for (name, holders) in &self.holders {
                if let Some(node) = store.node(name.as_str()).filter(|node| holders.former.contains(&node.id)) {
                    self.open.insert(
                        name.clone(),
                        Replacement { previous_id: node.id.clone(), previous_address: None, noticed_at: None },
                    );
                }
            }
        }

        let before = self.open.len();
        self.open.retain(|name, replacement| {
            replacement.noticed_at.get_or_insert(store.visible_index());
            store.node(name.as_str()).is_none_or(|node| node.id != self.holders[name].current)
        });
        self.open.len() != before || is_restored && before > 0
    }

    /// Returns the ID of the agent that this server has last seen alive under a name.
    pub(super) fn current(&self, name: &Name) -> Option<&str> {
        self.holders.get(name).map(|holders| holders.current.as_str())
    }

    /// Returns whether this server has seen another agent replace the one with this ID.
    pub(super) fn is_former(&self, name: &Name, id: &str) -> bool {
        self.holders.get(name).is_some_and(|holders| holders.former.iter().any(|former| former == id))
    }

    /// Returns the ID of the replaced agent, if the name's replacement is open.
    pub(super) fn previous_id(&self, name: &Name) -> Option<&str> {
        self.open.get(name).map(|replacement| replacement.previous_id.as_str())
    }

    /// Returns the other address at which the agent that `member` has replaced may still run. A server that has just
    /// started admits whichever agent it meets first, even a misconfigured duplicate.
    pub(super) fn rival_address(&self, now: Instant, member: &Member) -> Option<SocketAddr> {
        // The timeout matters if both addresses lead to the newcomer.
        let address = self.open.get(&member.name)?.previous_address;
        address.filter(|address| *address != member.address && member.age(now) < CONFLICT_TIMEOUT)
    }

    /// Returns the create index up to which a node's sessions belong to a replaced agent, or `None` if the node has no
    /// open replacement.
    pub(super) fn replaced_up_to(&self, node: &Node) -> Option<Index> {
        let name = Name::from(node.name.as_str());
        let replacement = self.open.get(&name)?;
        let holders = self.holders.get(&name).filter(|holders| holders.current != node.id)?;

        // A client's ID hides whether an earlier leader has already handed the node to the newcomer.
        let limit = replacement.noticed_at.filter(|_| !holders.former.contains(&node.id));
        Some(limit.unwrap_or(Index(u64::MAX)))
    }
}
