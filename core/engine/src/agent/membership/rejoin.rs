//! Rejoining the members of the previous run.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use super::{Due, Membership, notify};
use crate::agent::context::Context;
use crate::io::PoolEvent;
use crate::time::Instant;

/// The most members that are tried at a time.
const REJOIN_AT_ONCE: usize = 3;

/// The attempts to reach members of the previous run.
#[derive(Debug, Default)]
pub(super) struct Rejoining {
    /// The addresses that are still to be tried.
    former: Vec<SocketAddr>,
    /// The addresses that are being tried.
    trying: BTreeSet<SocketAddr>,
    /// Whether a failure was reported.
    reported_failure: bool,
    /// Whether a success was reported.
    reported_success: bool,
}

impl Membership {
    /// Joins unmet members of the previous run, a few at a time, until one answers. The rest is tried later, as the
    /// pool may have split.
    pub(super) fn rejoin(&mut self, now: Instant) {
        self.forget_former(now);
        if self.leaving.is_some() || self.persisted.former.is_empty() {
            return;
        }
        self.rejoining.former = self.persisted.former.iter().map(|member| member.address).collect();
        self.try_former(now);
    }

    /// Tries one unmet member that had failed in the previous run, as often as gossip tries those that it knows. If all agents restart
    /// while the network is split, nothing else leads from one half to the other.
    pub(super) fn reconnect(&mut self, cx: &Context) {
        self.forget_former(cx.now);
        let failed = &self.persisted.failed;
        if self.leaving.is_some() || failed.is_empty() {
            return;
        }
        let at = usize::try_from(self.rng.below(failed.len() as u64)).unwrap_or(0);
        self.gossip.join(cx.now, [failed[at].address]);
        self.timers.set(Due::Reconnect, cx.now + cx.config.gossip.options.reconnect_interval);
    }

    fn try_former(&mut self, now: Instant) {
        let mut chosen = Vec::new();
        while chosen.len() < REJOIN_AT_ONCE && !self.rejoining.former.is_empty() {
            let at = usize::try_from(self.rng.below(self.rejoining.former.len() as u64)).unwrap_or(0);
            chosen.push(self.rejoining.former.swap_remove(at));
        }
        self.rejoining.trying.extend(&chosen);
        self.gossip.join(now, chosen);
    }

    /// Handles the answer of a member of the previous run, or its silence.
    pub(super) fn handle_rejoin_result(&mut self, cx: &mut Context, address: SocketAddr, answered: bool) {
        if !self.rejoining.trying.remove(&address) {
            return;
        }
        let again_in = cx.config.gossip.retry_interval;
        if answered {
            self.rejoining.trying.clear();
            self.rejoining.former.clear();
            self.timers.set(Due::Rejoin, cx.now + again_in);
            if !std::mem::replace(&mut self.rejoining.reported_success, true) {
                notify(cx, PoolEvent::Rejoined { address });
            }
            return;
        }
        if !self.rejoining.trying.is_empty() {
            return;
        }
        if !self.rejoining.former.is_empty() {
            return self.try_former(cx.now);
        }
        self.timers.set(Due::Rejoin, cx.now + again_in);
        if self.gossip.live() == 1 && !std::mem::replace(&mut self.rejoining.reported_failure, true) {
            notify(cx, PoolEvent::RejoinFailed { asked: self.persisted.former.len(), again_in });
        }
    }
}
