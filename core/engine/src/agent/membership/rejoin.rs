//! Rejoins the members that the agent knew before it restarted.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use super::{Due, Membership, notify};
use crate::agent::context::Context;
use crate::gossip::{Name, Unseen};
use crate::io::PoolEvent;
use crate::time::Instant;

/// The maximum number of members that are tried concurrently.
const MAX_CONCURRENT_REJOINS: usize = 3;

/// The state of the attempts to reach previously known members.
#[derive(Debug, Default)]
pub(super) struct Rejoining {
    /// The addresses of previously known members that the agent has not yet tried to rejoin.
    former: Vec<SocketAddr>,
    /// The addresses that are being tried.
    trying: BTreeSet<SocketAddr>,
    /// The members of the last round of pings, each with the time of its ping.
    pinged: Vec<(Name, Instant)>,
    /// Whether a failure was reported.
    reported_failure: bool,
    /// Whether a success was reported.
    reported_success: bool,
}

impl Membership {
    /// Schedules the first attempts to reach the saved members.
    pub(super) fn begin_rejoining(&mut self, cx: &Context) {
        if self.gossip.unseen().any(|unseen| !unseen.had_failed) {
            self.timers.set(Due::Rejoin, cx.now);
            self.timers.set(Due::PingFormer, cx.now + cx.config.gossip.options.probe_interval);
        }
        if self.gossip.unseen().any(|unseen| unseen.had_failed) {
            self.timers.set(Due::Reconnect, cx.now + cx.config.gossip.options.reconnect_interval);
        }
    }

    /// Returns the addresses of the wanted unseen members, except those that now belong to other members.
    fn unseen_addresses(&self, is_wanted: fn(&Unseen) -> bool) -> Vec<SocketAddr> {
        let taken: BTreeSet<SocketAddr> = self.gossip.members().map(|member| member.address).collect();
        let wanted = self.gossip.unseen().filter(|unseen| is_wanted(unseen));
        wanted.map(|unseen| unseen.member.address).filter(|address| !taken.contains(address)).collect()
    }

    /// Contacts the previously known members that have not been seen yet. Tries a few members at a time until one
    /// responds. The remaining members are tried later, because the pool may be partitioned.
    pub(super) fn rejoin(&mut self, now: Instant) {
        let former = self.unseen_addresses(|unseen| !unseen.had_failed);
        if self.leaving.is_some() || former.is_empty() {
            return;
        }
        self.rejoining.former = former;
        self.try_former(now);
    }

    /// Tries to reconnect to a random member that failed before this agent restarted and has not been seen since. This
    /// method runs at gossip's reconnect interval. If all agents restart during a network partition, only these
    /// attempts let the two sides find each other again.
    pub(super) fn reconnect(&mut self, cx: &Context) {
        let failed = self.unseen_addresses(|unseen| unseen.had_failed);
        if self.leaving.is_some() || failed.is_empty() {
            return;
        }
        let at = usize::try_from(self.rng.below(failed.len() as u64)).unwrap_or(0);
        self.gossip.join(cx.now, [failed[at]]);
        self.timers.set(Due::Reconnect, cx.now + cx.config.gossip.options.reconnect_interval);
    }

    /// Pings a few saved members while this agent is alone, and joins a member that has answered the previous round.
    ///
    /// The pool cannot find an agent that has restarted at a new address. The timeout and the retry interval of a join
    /// are both longer than a suspicion, so one lost join would otherwise cost the agent its services and sessions.
    pub(super) fn ping_former(&mut self, cx: &Context) {
        let pinged = std::mem::take(&mut self.rejoining.pinged);
        if self.leaving.is_some() || self.gossip.live() > 1 || self.gossip.is_contested() {
            return;
        }

        let probe_interval = cx.config.gossip.options.probe_interval;
        let answered = pinged.iter().find(|(name, at)| self.gossip.has_answered_since(name, *at));
        if let Some(member) = answered.and_then(|(name, _)| self.gossip.listed_member(name.as_str())) {
            let address = member.address;
            self.gossip.repeat_join(cx.now, address);
            self.timers.set(Due::PingFormer, cx.now + probe_interval);
            return;
        }

        // A member without an ID was imported, and may still run Consul.
        let former = self.gossip.unseen().filter(|unseen| !unseen.had_failed && unseen.member.id().is_some());
        let mut former: Vec<Name> = former.map(|unseen| unseen.member.name.clone()).collect();
        if !former.is_empty() {
            self.timers.set(Due::PingFormer, cx.now + probe_interval / 2);
        }
        for _ in 0..former.len().min(MAX_CONCURRENT_REJOINS) {
            let at = usize::try_from(self.rng.below(former.len() as u64)).unwrap_or(0);
            let name = former.swap_remove(at);
            self.gossip.recheck(cx.now, &name, false);
            self.rejoining.pinged.push((name, cx.now));
        }
    }

    fn try_former(&mut self, now: Instant) {
        let mut chosen = Vec::new();
        while chosen.len() < MAX_CONCURRENT_REJOINS && !self.rejoining.former.is_empty() {
            let at = usize::try_from(self.rng.below(self.rejoining.former.len() as u64)).unwrap_or(0);
            chosen.push(self.rejoining.former.swap_remove(at));
        }
        self.rejoining.trying.extend(&chosen);
        self.gossip.join(now, chosen);
    }

    /// Handles the result of an attempt to reach a previously known member.
    pub(super) fn handle_rejoin_result(&mut self, cx: &mut Context, address: SocketAddr, answered: bool) {
        if self.gossip.live() > 1 {
            self.timers.clear(&Due::PingFormer);
        }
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
            let asked = self.unseen_addresses(|unseen| !unseen.had_failed).len();
            notify(cx, PoolEvent::RejoinFailed { asked, again_in });
        }
    }
}
