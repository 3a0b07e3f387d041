//! Randomized tests of complete agents. They cover joining a gossip pool, forming a cluster and managing the cluster's
//! members.

mod autopilot;
mod bootstrap;
mod datacenter_id;
mod datacenters;
mod discovery;
mod leave;
mod reconcile;
mod restarts;
mod site;
mod token_warnings;

use super::Trial;
use super::compare::{holds, same};
use super::gossip::rig::ms;
use crate::check::CheckOutcome;
use crate::kernel::rng::RngExt;

/// The trials of agents.
pub(super) const TRIALS: &[Trial] = &[
    ("discovery commands", 20, discovery::messages),
    ("join retries", 4, discovery::retries),
    ("incomplete pools", 2, discovery::completeness),
    ("rejoins", 3, restarts::rejoin),
    ("leader queries", 1, restarts::leader_queries),
    ("blocked bootstraps", 3, bootstrap::obstacles),
    ("proposals", 3, bootstrap::proposer),
    ("promises", 3, bootstrap::promiser),
    ("IDs of leaders", 3, datacenter_id::leader),
    ("IDs of followers", 1, datacenter_id::follower),
    ("graceful leaves", 2, leave::duration),
    ("contested names", 4, datacenters::names),
    ("datacenter orders", 1, datacenters::order),
    ("catalog updates", 2, reconcile::members),
    ("full passes", 1, reconcile::full_passes),
    ("new servers", 2, reconcile::servers),
    ("lockout warnings", 1, reconcile::lockout),
    ("token warnings", 1, token_warnings::restores),
    ("voter outages", 2, autopilot::replacement),
];
