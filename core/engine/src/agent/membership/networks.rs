//! Applies the [rules for peers](crate::trust) to both gossip pools.

use std::sync::Arc;

use super::Membership;
use crate::agent::context::Context;
use crate::agent::raft_view::RaftView;
use crate::gossip::{Admission, Gossip, Keyring, Member, Outsider, Status, Tags};
use crate::identity::{Event, LOG_ID_TAG};
use crate::peers::server_info::{CLOSED_TAG, ROLE, ROLE_OF_SERVERS, ServerInfo};
use crate::trust::{Pool, Rejection, Stored, Trust};

impl Membership {
    /// Returns the rules for this agent's peers.
    pub(in crate::agent) fn trust(&self) -> &Trust {
        &self.view.trust
    }

    /// Replaces the keyrings of the pools with those that a renewal has brought.
    pub(in crate::agent) fn replace_keyrings(&mut self, lan: Option<Keyring>, wan: Option<Keyring>) {
        if let Some(keyring) = lan {
            self.gossip.replace_keyring(keyring);
        }
        if let Some((pool, keyring)) = self.wan.as_mut().zip(wan) {
            pool.gossip.replace_keyring(keyring);
        }
    }

    /// Derives the rules for peers from the configuration and the present state. Call this after the state has been
    /// restored, and whenever a reload changes the state of TLS.
    pub(in crate::agent) fn update_trust(&mut self, cx: &Context, raft: &RaftView<'_>) {
        let config = &cx.config;
        let trust = config.trust(Stored {
            has_lan_keyring: self.gossip.encryption().is_some(),
            has_wan_keyring: self.wan().is_some_and(|wan| wan.encryption().is_some()),
            has_log: !raft.members.servers.is_empty(),
            has_servers: raft.members.others(config.id).next().is_some(),
            has_remote_servers: self.wan.as_ref().is_some_and(|wan| wan.knows_remote_servers()),
        });
        self.gossip.admit(admission(&trust, Pool::Lan));
        if let Some(wan) = &mut self.wan {
            wan.gossip.admit(admission(&trust, Pool::Wan));
        }
        let is_tag_outdated = trust.adds_servers() != self.trust().adds_servers();
        Arc::make_mut(&mut self.view).trust = Arc::new(trust);
        if is_tag_outdated {
            self.update_tags(cx);
        }
    }

    /// Returns whether a server has no log, and the cluster's servers will not give it one. A client agent must not send
    /// its callers' tokens to such a server.
    pub(super) fn is_shut_out(&self, server: &ServerInfo) -> bool {
        let has_log = |member: &Member| member.tags.contains_key(LOG_ID_TAG);
        let is_closed = |member: &Member| {
            member.status() != Status::Left && member.tags.contains_key(CLOSED_TAG) && has_log(member)
        };
        !self.gossip.member(server.name.as_str()).is_some_and(has_log) && self.gossip.listed_members().any(is_closed)
    }

    /// Warns the operator of the addresses that gossip has rejected.
    pub(super) fn report_outsiders(&mut self, cx: &mut Context) {
        report(cx, &self.view.trust, Pool::Lan, &mut self.gossip);
        if let Some(wan) = &mut self.wan {
            report(cx, &self.view.trust, Pool::Wan, &mut wan.gossip);
        }
    }
}

/// Returns the rules for the members of a pool. Raft, bootstrapping and the catalog learn of servers through gossip, so a
/// server that gossip refuses is refused everywhere.
fn admission(trust: &Trust, pool: Pool) -> Admission {
    let (networks, rejection) = trust.networks(pool);
    let is_server: fn(&Tags) -> bool = |tags| tags.get(ROLE).is_some_and(|role| role == ROLE_OF_SERVERS);
    Admission {
        networks,
        outside_reason: rejection.reason(),
        refuses_tags: (!trust.admits_servers(pool)).then_some(is_server),
    }
}

fn report(cx: &mut Context, trust: &Trust, pool: Pool, gossip: &mut Gossip) {
    while let Some(outsider) = gossip.poll_outsider() {
        cx.warn(match outsider {
            Outsider::Address(address) => Event::Stranger(address, trust.networks(pool).1),
            Outsider::Tags(address) => Event::Stranger(address, Rejection::Server),
        });
    }
}
