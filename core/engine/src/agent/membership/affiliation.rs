//! The cluster that this agent belongs to, and its refusals of other clusters.
//!
//! A server belongs to the cluster of its log. A client agent follows the servers that it meets first, and stores their
//! IDs. An empty server and a client agent of a `-dev` server store nothing: they are bound only while they see live
//! servers.

use std::collections::BTreeMap;
use std::net::IpAddr;

use bytes::Bytes;

use super::Membership;
use super::join::JoinContext;
use super::rivals::Rivals;
use crate::agent::action::Action;
use crate::agent::context::Context;
use crate::agent::file_tasks::WhenDurable;
use crate::agent::stored::Stored;
use crate::disk::file::{FileName, JobOutcome};
use crate::gossip::{Member, Tags};
use crate::id::PeerId;
use crate::identity::cluster::CLUSTER_FILE;
use crate::identity::{
    Cluster, Event, Identity, LABEL_TAGS, LogIdentity, LogOrigin, PARENT_LOG_TAG, Refusal, Side, prevailing_log,
};
use crate::peers::server_info::{ROLE, ROLE_OF_SERVERS, ServerInfo, protocol_in};
use crate::protocol::Protocol;
use crate::time::{Duration, Instant};

/// How long a refusal is shown after its last occurrence.
const REFUSAL_SHOWN_FOR: Duration = Duration::from_secs(600);

/// How long a server with another log is shown after it has last been alive in the pool.
const RIVAL_SHOWN_FOR: Duration = Duration::from_secs(3);

/// The maximum number of refusals that are shown at a time. Further refusals are not logged either.
const MAX_REFUSALS: usize = 8;

/// The state behind the cluster in [`Context::header`].
#[derive(Debug, Default)]
pub(super) struct Affiliation {
    /// The cluster that a client agent is bound to.
    bound: Cluster,
    pub(super) file: Stored<Cluster>,
    /// The tags in which this agent advertises its cluster.
    pub(super) tags: Tags,
    is_log_advertised: bool,
    rivals: Rivals,
    /// Whether the cluster must be determined again.
    pub(super) is_due: bool,
    /// The recent refusals, each with the time until which it is shown.
    refusals: Vec<(Refusal, Instant)>,
}

impl Affiliation {
    /// Drops the refusal of a member that has now joined.
    pub(super) fn handle_joined(&mut self, member: &Member) {
        self.refusals.retain(|(refusal, _)| !refusal.concerns(Some(member.name.as_str()), member.address.ip()));
    }
}

impl Membership {
    /// Restores a client agent's cluster. Returns whether the configuration moves the agent to another cluster.
    pub(super) fn restore_affiliation(&mut self, cx: &mut Context, files: &BTreeMap<FileName, Bytes>) -> bool {
        // Gossip still includes the agents below the floor, and the oldest of them know no labels.
        self.gossip.identify_pool_by(LABEL_TAGS, |tags| protocol_in(tags) >= Protocol::V11);
        self.affiliation.is_due = true;
        if cx.config.server {
            return false;
        }
        let stored: Cluster = cx.read_state(files, CLUSTER_FILE).unwrap_or_default();
        let datacenter = cx.config.datacenter_id.filter(|id| stored.datacenter != Some(*id));
        self.affiliation.file.durable = stored;
        self.affiliation.bound =
            if datacenter.is_some() { Cluster { datacenter, ..Cluster::default() } } else { stored };
        self.poll_affiliation(cx);
        datacenter.is_some() && stored.is_known()
    }

    /// Records the identity of this server's log, and whether the server may advertise it.
    pub(in crate::agent) fn set_log(&mut self, cx: &mut Context, log: Option<&LogIdentity>, is_advertised: bool) {
        if cx.header.log.as_ref() != log || self.affiliation.is_log_advertised != is_advertised {
            cx.header.log = log.cloned();
            self.affiliation.is_log_advertised = is_advertised;
            self.affiliation.is_due = true;
        }
        if self.affiliation.is_due {
            self.poll_affiliation(cx);
            self.send_packets(cx);
        }
    }

    /// Determines this agent's cluster if it may have changed, and stores a client agent's cluster.
    pub(super) fn poll_affiliation(&mut self, cx: &mut Context) {
        if std::mem::take(&mut self.affiliation.is_due) {
            self.update_cluster(cx);
        }
        if !cx.config.server {
            self.affiliation.file.save(cx, CLUSTER_FILE, &self.affiliation.bound, WhenDurable::Cluster);
        }
    }

    pub(in crate::agent) fn handle_cluster_written(&mut self, now: Instant, outcome: JobOutcome) {
        self.affiliation.file.handle_written(now, outcome);
    }

    fn update_cluster(&mut self, cx: &mut Context) {
        let (cluster, tags) = if cx.config.server { self.cluster_of_server(cx) } else { self.cluster_of_client(cx) };
        let before = std::mem::replace(&mut cx.header.cluster, cluster);
        if before != cluster {
            self.gossip.set_label(cluster.tags());
            self.affiliation.refusals.clear();
            self.is_changed = true;
        }
        if before.log.is_some() && before.log != cluster.log {
            self.router.forget_leader();
            if !cx.config.server {
                cx.act(Action::LogReplaced);
            }
        }
        if self.affiliation.tags != tags {
            self.affiliation.tags = tags;
            self.update_tags(cx);
        }
        self.is_view_outdated = true;
    }

    /// Returns this server's cluster, and the tags that advertise it.
    fn cluster_of_server(&mut self, cx: &Context) -> (Cluster, Tags) {
        let log = cx.header.log.as_ref().filter(|log| log.is_final());
        let datacenter = self.own_datacenter.current(&cx.config);
        let own = Cluster { datacenter, log: log.map(|log| log.id), is_in_memory: cx.config.settings.dev_mode };
        if datacenter.is_none() {
            // A log ID alone would conflict with an agent that knows only the datacenter ID.
            return (self.cluster_of_pool(cx, own).unwrap_or_default(), Tags::new());
        }
        let mut tags = Cluster { log: own.log.filter(|_| self.affiliation.is_log_advertised), ..own }.tags();
        tags.extend(log.and_then(LogIdentity::parent).map(|id| (PARENT_LOG_TAG.to_owned(), id.to_string())));
        (own, tags)
    }

    /// Returns this client agent's cluster, and the tags that advertise it.
    fn cluster_of_client(&mut self, cx: &Context) -> (Cluster, Tags) {
        let bound = self.affiliation.bound;
        let mut cluster = self.cluster_of_pool(cx, bound).unwrap_or(bound);
        cluster.datacenter = cx.config.datacenter_id.or(cluster.datacenter);
        if !cluster.is_in_memory {
            self.affiliation.bound = cluster;
        }
        (cluster, cluster.tags())
    }

    /// Returns the cluster of the live servers that do not conflict with `own`, or `None` if none has a log ID.
    fn cluster_of_pool(&mut self, cx: &Context, own: Cluster) -> Option<Cluster> {
        let mut servers = self.parsed_tags.server_members(&self.gossip);
        servers.retain(|server| !own.conflicts_with(Cluster::of(&server.tags)));
        if let Some(log) = own.log {
            let rivals = &mut self.affiliation.rivals;
            rivals.observe(cx.now, (log, &cx.config.datacenter), &servers, &self.router);
            servers.retain(|server| !rivals.excludes(Cluster::of(&server.tags)));
        }
        let log = prevailing_log(servers.iter().copied(), cx.header.cluster.log)?;
        let live = servers.iter().filter(|server| server.status().is_live()).map(|server| Cluster::of(&server.tags));
        // The servers show different datacenter IDs while an operator restarts them with a new one.
        live.filter(|cluster| cluster.log == Some(log))
            .max_by_key(|cluster| (cluster.is_in_memory, cluster.datacenter == own.datacenter))
    }

    /// Reports the push/pulls that gossip has refused, and fails the joins among them.
    pub(super) fn poll_refusals(&mut self, cx: &mut Context) {
        while let Some(refused) = self.gossip.poll_refusal() {
            let is_server = refused.tags.get(ROLE).is_some_and(|role| role == ROLE_OF_SERVERS);
            let other = Side { cluster: Cluster::of(&refused.tags), is_server };
            let refusal = self.note_refusal(cx, Some(refused.name.to_string()), refused.address.ip(), other);
            let error = format!("Failed to join {}: {refusal}", refusal.address);
            self.joins.settle(&mut JoinContext { cx, gossip: &mut self.gossip }, refused.address, Some(&error));
        }
    }

    /// Records that an agent of another cluster was refused, and warns the operator unless that is known.
    pub(in crate::agent) fn note_refusal(
        &mut self,
        cx: &mut Context,
        name: Option<String>,
        address: IpAddr,
        other: Side,
    ) -> Refusal {
        let own = Side { cluster: cx.header.cluster, is_server: cx.config.server };
        let refusal = Refusal { name, address, own, other };
        self.show_refusal(cx, &refusal, REFUSAL_SHOWN_FOR);
        refusal
    }

    /// Lets the refusal of a server end, now that the server shares this server's log. A delayed message can cause a
    /// refusal after gossip has reported the server's new log.
    pub(in crate::agent) fn end_refusal(&mut self, now: Instant, server: PeerId, address: IpAddr) {
        if self.affiliation.refusals.is_empty() {
            return;
        }
        let name = self.view().names.get(&server).cloned();
        let refusals = self.affiliation.refusals.iter_mut();
        for (_, until) in refusals.filter(|(refusal, _)| refusal.concerns(name.as_deref(), address)) {
            // An outdated tag would bring back a removed refusal at once, and log it again.
            *until = (*until).min(now + RIVAL_SHOWN_FOR);
        }
    }

    fn show_refusal(&mut self, cx: &mut Context, refusal: &Refusal, duration: Duration) {
        let refusals = &mut self.affiliation.refusals;
        if let Some(known) =
            refusals.iter_mut().find(|(known, _)| known.concerns(refusal.name.as_deref(), refusal.address))
        {
            let name = known.0.name.take().or_else(|| refusal.name.clone());
            *known = (Refusal { name, ..refusal.clone() }, known.1.max(cx.now + duration));
        } else if refusals.len() < MAX_REFUSALS {
            refusals.push((refusal.clone(), cx.now + duration));
            cx.warn(Event::Refused(Box::new(refusal.clone())));
            self.is_view_outdated = true;
        }
    }

    /// Updates the refusals, and returns the identity for the view of the pool.
    pub(super) fn take_identity(&mut self, cx: &mut Context) -> Identity {
        let own = cx.header.cluster;
        // Gossip accepts a server that has the same datacenter ID but another log. Only raft refuses that server.
        let servers = self.parsed_tags.server_members(&self.gossip).into_iter();
        let is_rival = |server: &&Member| {
            let other = Cluster::of(&server.tags);
            // A survivor of a recovery shows the former ID until it has restarted.
            let id = ServerInfo::of(server, &cx.config.datacenter).map(|server| server.id);
            let is_survivor =
                |log: &LogIdentity| other.log.zip(id).is_some_and(|(former, id)| log.continues(former, id));
            server.status().is_live() && !own.accepts_server(other) && !cx.header.log.as_ref().is_some_and(is_survivor)
        };
        let rivals: Vec<(String, IpAddr, Cluster)> = servers
            .filter(|server| cx.config.server && is_rival(server))
            .map(|server| (server.name.to_string(), server.address.ip(), Cluster::of(&server.tags)))
            .collect();
        for (name, address, cluster) in rivals {
            let [own, other] = [own, cluster].map(|cluster| Side { cluster, is_server: true });
            self.show_refusal(cx, &Refusal { name: Some(name), address, own, other }, RIVAL_SHOWN_FOR);
        }
        self.affiliation.refusals.retain(|(_, until)| cx.now < *until);
        let log = cx.header.log.as_ref();
        Identity {
            datacenter_id: own.datacenter,
            log_id: if cx.config.server { log.filter(|log| log.is_final()).map(|log| log.id) } else { own.log },
            is_upgraded: log.is_none_or(|log| matches!(log.origin, LogOrigin::Proposed | LogOrigin::Agreed)),
            refusals: self.affiliation.refusals.iter().map(|(refusal, _)| refusal.clone()).collect(),
        }
    }
}
