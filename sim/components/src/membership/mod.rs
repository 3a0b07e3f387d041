//! Tests how agents join a gossip pool, form a cluster and manage its members.

mod admission;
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
mod token_warnings;

tests! {
    admission: raft_messages, delayed_message, forwarded_calls, empty_server, emptied_founder;
    automatic_joins: local_servers, remote_servers, returned_members * 2, client_retries * 2;
    autopilot: replacement * 2;
    bootstrap: obstacles * 3, proposer * 3, promiser * 3;
    clocks: persistence;
    datacenter_id: founder, leader * 3, follower;
    datacenters: names * 4, order;
    discovery: messages * 20, retries * 4, long_lists, completeness * 2, backoff * 2;
    followers: problems * 2, blocked_leader, versions, dead_voter * 2, outdated_pool;
    keyrings: files * 2, single_server, datacenters * 2, missing_members;
    leader_timers: coordinates, stalled_restore, tombstones, sessions, expiring_keys,
        retention * 2, history_ageing, initial_writes, denials;
    leave: duration * 2;
    member_nodes: registrations * 3, repairs, namesakes;
    pool_reports: statistics, single_server, same_name * 2, upgrade_blockers;
    reconcile: members * 2, full_passes, servers * 2, lockout;
    restarts: rejoin * 3, leader_queries;
    routes: reports * 2, confirmations * 2, relays * 3, shuffles, remote * 3, refuted_leaves, coordinates;
    token_warnings: restores;
}
