//! An agent's place in its cluster: the cluster's identity, and whether the agent is ready.

use super::{View, staleness_limit};
use crate::config::DefaultPolicy;
use crate::identity::{Identity, NotReady};
use crate::peers::pool_view::Section;
use crate::time::Instant;

impl View {
    /// Returns the identity of this agent's cluster.
    #[must_use]
    pub fn identity(&self) -> &Identity {
        &self.pool_view.identity
    }

    pub(crate) const fn has_state(&self) -> bool {
        self.has_state
    }

    /// Checks whether this agent is ready. Once a restarted or replaced server is ready, the cluster tolerates as many
    /// failures as before, so an orchestrator may go on to the next server. The failure of another server does not make
    /// this one unready, as long as there is a leader.
    ///
    /// # Errors
    /// Fails unless a server is a caught-up voter whose predecessor is gone, or a client agent knows a live server
    /// and has had an answer from any server since its start. A server also fails while agents below the
    /// [floor](crate::protocol::Protocol::FLOOR) depend on the servers of an older release.
    pub fn readiness(&self, now: Instant) -> Result<(), NotReady> {
        let us = self.config.id;
        if !self.config.server {
            return match self.pool_view.live_servers {
                0 => Err(NotReady::NoServers),
                _ if !self.statistics.has_reached_server => Err(NotReady::NoAnswer),
                _ => Ok(()),
            };
        }
        if self.statistics.has_lost_files {
            return Err(NotReady::LostFiles);
        }
        // A replacement has taken over its predecessor's name or address.
        let is_predecessor = |id| {
            id != us
                && (!self.pool_view.names.contains_key(&id) || self.members.address(id) == Some(self.config.address))
        };
        let old_agents = &self.pool_view.old_agents;
        let holds_back = old_agents.hold_back_upgrade(self.store.protocol());
        if holds_back && old_agents.live.is_empty() {
            Err(NotReady::UnseenOldAgents)
        } else if holds_back {
            Err(NotReady::OldAgents(self.describe_old_agents()))
        } else if self.leader(now).is_none() || self.contact_age(now) > self.config.raft.election_timeout {
            Err(NotReady::NoLeader)
        } else if !self.has_state
            || self.applied.term < self.status.term && !self.is_leader
            || self.staleness(now) > staleness_limit(&self.config)
            || self.lag > self.store.autopilot().max_trailing_logs
        {
            Err(NotReady::CatchingUp)
        } else if !self.members.is_voter(us) || !self.applied_members.1.is_voter(us) {
            Err(NotReady::NotVoter)
        } else if self.statistics.is_replacing && self.applied_members.1.voters().any(is_predecessor) {
            Err(NotReady::PredecessorVotes)
        } else if self.members.servers.len() == 1
            && !self.config.gossip.retry_join.is_empty()
            && self.identity().refusals.iter().any(|refusal| refusal.other.is_server)
        {
            Err(NotReady::Refused)
        } else {
            Ok(())
        }
    }

    /// Names an agent below the floor. The readiness probe needs no token, so under default deny it gets no names.
    fn describe_old_agents(&self) -> String {
        if self.config.acl.is_on() && self.config.acl.by_default == DefaultPolicy::Deny {
            return "`lictor status` and the log name them".to_owned();
        }
        let mut names = self.pool_view.old_agents.live.keys();
        let first = names.next().cloned().unwrap_or_default();
        match names.count() {
            0 => first,
            others => format!("{first} and {others} more"),
        }
    }

    /// Returns the statistics about the cluster's identity, or `None` if there are none.
    pub(super) fn cluster_stats(&self) -> Option<Section> {
        let Identity { datacenter_id, log_id, refusals, .. } = self.identity();
        let mut section: Section =
            (1..).zip(refusals).map(|(n, refusal)| (format!("refusal_{n}"), refusal.to_string())).collect();
        section.extend(datacenter_id.map(|id| ("datacenter_id".to_owned(), id.to_string())));
        section.extend(log_id.map(|id| ("log_id".to_owned(), id.to_string())));
        Some(section).filter(|section| !section.is_empty())
    }
}
