//! Randomized tests of complete agents. They cover joining a gossip pool, forming a cluster and managing the cluster's
//! members.

mod automatic_joins;
mod autopilot;
mod bootstrap;
mod clocks;
mod datacenter_id;
mod datacenters;
mod discovery;
mod followers;
mod keyrings;
mod leader_timers;
mod leave;
mod member_nodes;
mod pool_reports;
mod reconcile;
mod restarts;
mod routes;
mod site;
mod token_warnings;

use super::Trial;
use super::compare::{holds, same};
use super::gossip::rig::ms;
use crate::check::CheckOutcome;
use crate::kernel::rng::RngExt;

/// The trials of agents.
pub(super) const TRIALS: &[Trial] = &[
    ("coordinate batches", 1, leader_timers::coordinates),
    ("stalled restores", 1, leader_timers::stalled_restore),
    ("tombstone deadlines", 1, leader_timers::tombstones),
    ("session deadlines", 1, leader_timers::sessions),
    ("key deadlines", 1, leader_timers::expiring_keys),
    ("retention deadlines", 2, leader_timers::retention),
    ("initial writes", 1, leader_timers::initial_writes),
    ("logged denials", 1, leader_timers::denials),
    ("registrations of members", 3, member_nodes::registrations),
    ("node repairs", 1, member_nodes::repairs),
    ("namesakes", 1, member_nodes::namesakes),
    ("follower problems", 2, followers::problems),
    ("blocked leaders", 1, followers::blocked_leader),
    ("follower versions", 1, followers::versions),
    ("dead voters", 2, followers::dead_voter),
    ("outdated pools", 1, followers::outdated_pool),
    ("discovery commands", 20, discovery::messages),
    ("join retries", 4, discovery::retries),
    ("incomplete pools", 2, discovery::completeness),
    ("rejoins", 3, restarts::rejoin),
    ("leader queries", 1, restarts::leader_queries),
    ("leader reports", 2, routes::reports),
    ("term confirmations", 2, routes::confirmations),
    ("relays", 3, routes::relays),
    ("server shuffles", 1, routes::shuffles),
    ("remote routes", 3, routes::remote),
    ("refuted leaves", 1, routes::refuted_leaves),
    ("coordinate updates", 1, routes::coordinates),
    ("keyring files", 2, keyrings::files),
    ("keyrings of one server", 1, keyrings::single_server),
    ("keyrings across datacenters", 2, keyrings::datacenters),
    ("keyrings of missing members", 1, keyrings::missing_members),
    ("WAN joins of local servers", 1, automatic_joins::local_servers),
    ("WAN rejoins", 1, automatic_joins::remote_servers),
    ("returned members", 2, automatic_joins::returned_members),
    ("join retries of client agents", 2, automatic_joins::client_retries),
    ("pool statistics", 1, pool_reports::statistics),
    ("WAN reports of one server", 1, pool_reports::single_server),
    ("claims to the local name", 2, pool_reports::same_name),
    ("upgrade blockers", 1, pool_reports::upgrade_blockers),
    ("stored clocks", 1, clocks::persistence),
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
