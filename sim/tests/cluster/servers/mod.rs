//! Tests of servers and client agents in one datacenter, and of the calls that clients make to them.

mod acl;
mod acl_effects;
mod backups;
mod bootstrap;
mod cached;
mod client_agents;
mod commits;
mod copies;
mod exec;
mod expiry;
mod failover;
mod filters;
mod full_disks;
mod guarded;
mod history;
mod limits;
mod linearizability;
mod load;
mod operator;
mod reconcile;
mod reloads;
mod restarts;
mod restores;
mod revocation;
mod sessions;
mod upgrade;
