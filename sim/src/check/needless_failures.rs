//! Checks that requests do not fail needlessly.
//!
//! No request may fail in a fault-free cluster that has a leader. Reads must also succeed when most disks are full,
//! provided that there is no other fault. Failed writes must then report the full disks as the cause.

use lictor_core::api::{Error, Request};
use lictor_core::id::CallId;

use super::events::filters::WRITE_RETRY;
use super::{CheckOutcome, Checker};
use crate::violation;
use crate::world::event_log::name;
use crate::world::fault::routine::FullDisks;
use crate::world::kernel::{Answer, OpenCall, World};
use crate::world::tally::{checked, exempts};

/// A checker for the errors returned to clients.
#[derive(Debug)]
pub(crate) struct NeedlessFailures;

impl Checker for NeedlessFailures {
    fn handle_answer(&mut self, world: &mut World, _: CallId, call: &OpenCall, answer: &Answer) -> CheckOutcome {
        const RULE: &str = "calls/no-needless-error";
        let Answer::Reply(reply) = answer else { return Ok(()) };
        let Err(error) = reply else {
            checked(RULE);
            return Ok(());
        };
        let names_the_disks = matches!(error, Error::DiskFull | Error::CannotCommit { .. });
        let is_unavailable =
            matches!(error, Error::NoLeader | Error::NoServers | Error::LeadershipLost | Error::LeaderUnreachable)
                || *error == Error::NoAnswer && call.call.request.read_options().is_some();
        if !names_the_disks && !is_unavailable || involves_other_datacenters(world, call) {
            return Ok(());
        }
        // A cached read may share an earlier call to the servers.
        if matches!(call.call.request, Request::Cached(_)) {
            return Ok(());
        }
        let has_full_disks = world.sole_fault(FullDisks::KIND.name).is_some();
        let situation = if has_full_disks && is_unavailable && world.is_steady_since(call.invoked) {
            // A disk that rejects all writes prevents a new leader from committing its first entry.
            if exempts(RULE, world.hosts.iter().any(|host| host.disk.is_blocked && !host.disk.copies_on_write)) {
                return Ok(());
            }
            "the only fault is full disks"
        } else if world.is_calm_since(call.invoked) && world.is_caught_up() {
            // A voter that had no space for a snapshot accepts the next one only after a pause.
            let mut refusals = world.servers().filter_map(|(_, host)| host.snapshot_refused_at);
            if names_the_disks && exempts(RULE, refusals.any(|at| call.invoked < at + WRITE_RETRY)) {
                return Ok(());
            }
            "the cluster is in a fault-free period"
        } else {
            exempts(RULE, true);
            return Ok(());
        };
        match world.leader().filter(|leader| world.belongs_to_cluster(call.host, *leader)) {
            Some(leader) => Err(violation!(
                RULE,
                [Host(call.host), Host(leader)],
                "{} returned the error \"{error}\", although {situation} and {} is the leader",
                name(call.host),
                name(leader)
            )),
            None => {
                exempts(RULE, true);
                Ok(())
            }
        }
    }
}

/// Returns whether a call depends on another datacenter. This `World` does not know the state of other datacenters.
pub(super) fn involves_other_datacenters(world: &World, call: &OpenCall) -> bool {
    let is_named = call.remote.is_some() || call.call.datacenter.is_some();
    // A secondary datacenter resolves tokens in the primary datacenter.
    let is_implied = world.plan.is_secondary()
        || matches!(call.call.request.unwrapped(), Request::Prepared(_) | Request::Keyring(_));
    is_named || world.plan.datacenter.is_some() && is_implied
}
