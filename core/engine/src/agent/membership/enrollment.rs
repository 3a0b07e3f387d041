//! The gossip tags of enrollment. Servers announce each step of a CA rotation, so that enrolled agents renew at once.
//! Each enrolled agent shows which key it holds.

use std::net::SocketAddr;

use super::{Membership, view};
use crate::agent::context::Context;
use crate::api::agent::MemberStatus;
use crate::api::enrollment::{GENERATION_TAG, KEY_TAG, key_digest};
use crate::case::same_name;
use crate::gossip::Member;
use crate::peers::pool_view::LiveServer;
use crate::peers::server_info::is_server;
use crate::time::Instant;

impl Membership {
    /// Advertises the generation in this server's store.
    pub(in crate::agent) fn show_generation(&mut self, cx: &Context, generation: u64) {
        if self.generation.replace(generation) != Some(generation) {
            self.update_tags(cx);
        }
    }

    /// Returns the highest generation that a live server advertises, or 0.
    pub(in crate::agent) fn advertised_generation(&self) -> u64 {
        let live = self.gossip.members().filter(|member| member.status().is_live());
        live.filter_map(generation).chain(self.generation).max().unwrap_or(0)
    }

    /// Returns whether any listed server, live or not, shows that the cluster uses enrollment.
    pub(in crate::agent) fn has_seen_enrollment(&self) -> bool {
        self.generation.is_some() || self.gossip.listed_members().any(|member| generation(member).is_some())
    }

    /// Returns whether a live member has this name, other than the holder of `public_key`. An agent whose record is
    /// lost still gossips, and must not be refused its own name.
    pub(in crate::agent) fn is_name_live(&self, now: Instant, name: &str, public_key: &[u8]) -> bool {
        // A member without a status has not been seen since this server started, and may well be running.
        view::statuses(now, &self.gossip).any(|(member, status)| {
            same_name(member.name.as_str(), name)
                && !matches!(status, MemberStatus::Failed | MemberStatus::Left)
                && member.tags.get(KEY_TAG) != Some(&key_digest(public_key))
        })
    }
}

/// Describes a live server whose server port is at `address`.
pub(super) fn live_server(member: &Member, address: SocketAddr) -> LiveServer {
    LiveServer { address, gossip_address: member.address, generation: generation(member).unwrap_or(0) }
}

fn generation(member: &Member) -> Option<u64> {
    member.tags.get(GENERATION_TAG).filter(|_| is_server(member))?.parse().ok()
}
