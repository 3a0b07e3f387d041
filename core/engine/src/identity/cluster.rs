//! The IDs by which agents recognize their cluster, and the gossip tags that carry these IDs.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::log::LogId;
use crate::gossip::{Gossip, Member, Tags};

/// The gossip tag that holds the ID of an agent's datacenter. The tag is set once all servers of the datacenter agree
/// on the ID. The ID distinguishes two datacenters that use the same name.
pub const DATACENTER_ID_TAG: &str = "dc_id";

/// The gossip tag that marks servers without a disk (`-dev`). When such servers stop, their datacenter ceases to
/// exist.
pub const IN_MEMORY_TAG: &str = "in_memory";

/// The gossip tag that holds the ID of a server's log, or of the log whose servers a client agent uses.
pub const LOG_ID_TAG: &str = "log_id";

/// The gossip tag that holds the ID that a server's log had before a recovery with `peers.json`.
pub(crate) const PARENT_LOG_TAG: &str = "log_id_parent";

/// The tags of a [`Cluster`]. Gossip compares them by the rule of [`Cluster::conflicts_with`].
pub(crate) const LABEL_TAGS: &[&str] = &[DATACENTER_ID_TAG, LOG_ID_TAG, IN_MEMORY_TAG];

/// The state file that holds a client agent's [`Cluster`].
pub(crate) const CLUSTER_FILE: &str = "cluster";

/// The cluster that an agent belongs to. The default value stands for an agent that has no cluster yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cluster {
    pub(crate) datacenter: Option<Uuid>,
    pub(crate) log: Option<LogId>,
    /// Whether the cluster runs with `-dev`, and therefore gets new IDs at each start.
    pub(crate) is_in_memory: bool,
}

impl Cluster {
    pub(crate) fn of(tags: &Tags) -> Self {
        Self {
            datacenter: tags.get(DATACENTER_ID_TAG).and_then(|id| Uuid::try_parse(id).ok()),
            log: tags.get(LOG_ID_TAG).and_then(|id| id.parse().ok()),
            is_in_memory: tags.contains_key(IN_MEMORY_TAG),
        }
    }

    /// Returns the cluster that the local member advertises, if that cluster has a log ID.
    pub(crate) fn of_local(gossip: &Gossip) -> Self {
        let own = gossip.member(gossip.name().as_str()).map(|us| Self::of(&us.tags));
        own.filter(|own| own.log.is_some()).unwrap_or_default()
    }

    pub(crate) fn tags(self) -> Tags {
        let values = [
            self.datacenter.map(|id| id.to_string()),
            self.log.map(|id| id.to_string()),
            self.is_in_memory.then(|| "1".to_owned()),
        ];
        LABEL_TAGS.iter().zip(values).filter_map(|(tag, value)| Some(((*tag).to_owned(), value?))).collect()
    }

    pub(crate) fn is_known(self) -> bool {
        self != Self::default()
    }

    /// Returns whether the agents of the two clusters must refuse each other. One common ID is enough to belong together,
    /// because a rebuild changes only the log ID, and the setting `datacenter_id` changes only the datacenter ID.
    pub(crate) fn conflicts_with(self, other: Self) -> bool {
        let is_related = self.datacenter.is_some() && self.datacenter == other.datacenter
            || self.log.is_some() && self.log == other.log
            || self.is_in_memory && other.is_in_memory;
        self.is_known() && other.is_known() && !is_related
    }

    /// Returns whether a server of the cluster `other` may hold this cluster's data.
    pub(crate) fn accepts_server(self, other: Self) -> bool {
        !self.conflicts_with(other) && self.log.zip(other.log).is_none_or(|(own, other)| own == other)
    }
}

/// Returns whether a server's log rules out its membership. A server from before a recovery decides that itself.
pub(crate) fn has_other_log(server: &Member, gossip: &Gossip) -> bool {
    let parent = gossip.member(gossip.name().as_str()).and_then(|us| us.tags.get(PARENT_LOG_TAG));
    let has_parent = parent.is_some() && parent == server.tags.get(LOG_ID_TAG);
    !has_parent && !Cluster::of_local(gossip).accepts_server(Cluster::of(&server.tags))
}

impl fmt::Display for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.datacenter {
            Some(id) => write!(f, "datacenter ID {id}")?,
            None => f.write_str("no datacenter ID")?,
        }
        self.log.map_or(Ok(()), |id| write!(f, ", log ID {id}"))
    }
}

/// Chooses among the logs of the live servers of one datacenter. There are several if an emptied server has founded a
/// cluster with a configured datacenter ID, or if lost servers return after a recovery.
///
/// A recovered log wins over its parent. Otherwise `current` stays while it has two live servers, so that one failure
/// does not move an agent to other data. Failing that, the log with the most servers wins, and `current` wins a tie.
pub(crate) fn prevailing_log<'a>(servers: impl Iterator<Item = &'a Member>, current: Option<LogId>) -> Option<LogId> {
    let mut counts = BTreeMap::<LogId, usize>::new();
    let mut parents = BTreeSet::<LogId>::new();
    for server in servers {
        parents.extend(server.tags.get(PARENT_LOG_TAG).and_then(|id| id.parse::<LogId>().ok()));
        if let Some(log) = Cluster::of(&server.tags).log.filter(|_| server.status().is_live()) {
            *counts.entry(log).or_default() += 1;
        }
    }
    counts.retain(|log, _| !parents.contains(log));
    counts.into_iter().max_by_key(|(log, count)| (*count >= 2, Some(*log) == current, *count)).map(|(log, _)| log)
}
