//! Lictor's engine: a sans-IO state machine for one agent of a cluster.
//!
//! An [`Agent`](agent::Agent) is either a server or a client agent. It has no access to a clock, disk, socket or random
//! source. A *driver*, which is the runtime or the simulator, feeds the agent each [`Input`](io::Input) with the
//! current time. The driver also carries out each [`Output`](io::Output) and wakes the agent at its next timeout. The
//! same inputs always produce the same outputs.
//!
//! A client's [`Call`](api::Call) runs on the agent that receives it, or is forwarded to a server or the leader. A write
//! becomes a [`Command`](store::Command) in the Raft log, and every server applies the committed log to its own
//! [`Store`](store::Store).
//!
//! # Modules
//!
//! | the agent | |
//! |---|---|
//! | [`agent`] | the agent: calls, membership, leadership and storage |
//! | [`io`] | the agent's inputs and outputs |
//! | [`config`] | the agent's configuration |
//! | [`notice`] | notices for operators, tests and checkers |
//! | [`recovery`] | recovery from the data directory at startup |
//! | [`migration`] | the import of a Consul agent's data directory |
//! | [`backup`] | scheduled snapshots for backups |
//! | [`identity`] | the IDs of a cluster, refusals of other clusters, and readiness |
//! | [`trust`] | the hosts that an agent accepts as peers |
//! | [`protocol`] | versions of messages and log entries |
//!
//! | the API | |
//! |---|---|
//! | [`api`] | public operations and their results, independent of HTTP |
//! | [`error`] | errors of calls, with Consul's wording |
//!
//! | rules, in `rules/` | |
//! |---|---|
//! | [`acl`] | the rules of ACL tokens |
//! | [`hcl`] | the parser for rules and configuration files in HCL |
//! | [`jwt`] | verification of the JSON Web Tokens that workloads log in with |
//!
//! | the replicated state, in `state/` | |
//! |---|---|
//! | [`store`] | keys, catalog, sessions, prepared queries and tokens |
//! | [`view`] | read-only copies of the store, from which any thread can answer reads |
//! | [`watch`] | the data that blocked queries are watching |
//! | [`prepared`] | validation and execution of prepared queries |
//!
//! | the disk, in `disk/` | |
//! |---|---|
//! | [`wal`] | the log's format, writer and recovery |
//! | [`snapshot`] | the snapshot format |
//! | [`state_file`] | the format of the small state files stored next to the log |
//! | [`file`](mod@file) | file operations, which the driver carries out |
//!
//! | other agents, in `peers/` | |
//! |---|---|
//! | [`rpc`] | messages between agents |
//! | [`wire`] | the framing of those messages |
//! | [`server_info`] | information about servers, parsed from their gossip tags |
//! | [`keyring`] | gossip encryption keys, in text form and on disk |
//!
//! | joining a cluster | |
//! |---|---|
//! | [`discovery`] | discovery of addresses to join, through a command or a cloud provider |
//! | [`auto_encrypt`] | rules for the certificates that servers issue to client agents |
//! | [`renewal`] | rules by which an enrolled agent renews its credentials |
//!
//! | services of one agent, in `services/` | |
//! |---|---|
//! | [`registrations`] | services and checks, and their synchronization with the catalog |
//! | [`check_run`] | health check runs, which the driver carries out |
//! | [`dns`] | DNS queries and the records that answer them |
//! | [`event`] | user events |
//! | [`exec`] | remote execution of commands |
//!
//! | human-readable text | |
//! |---|---|
//! | [`status`] | the warnings and counts of `lictor status` and the web UI |
//! | [`log_text`] | redaction and truncation of log lines |
//! | [`spelling`] | suggestions for misspelled words |
//! | [`text_file`] | decoding of hand-edited text files |
//!
//! Consensus ([`raft`]), membership ([`gossip`]) and the basic types ([`id`], [`time`], [`duration`], [`rng`]) live in
//! separate crates.

pub mod agent;
pub mod api;
pub mod auto_encrypt;
pub mod backup;
pub mod config;
pub mod discovery;
mod disk;
pub mod enrollment;
pub mod error;
pub mod identity;
pub mod io;
pub mod log_text;
pub mod migration;
pub mod notice;
mod peers;
pub mod protocol;
pub mod recovery;
pub mod renewal;
mod rules;
mod services;
pub mod spelling;
mod state;
pub mod status;
pub mod trust;

// These are the public paths. Code inside the crate imports each module through its folder.
pub use disk::{file, state_file, wal};
pub use peers::{keyring, rpc, server_info, wire};
pub use rules::{acl, hcl, jwt};
pub use services::{causes, check_run, dns, event, exec, instances, registrations};
pub use state::{prepared, snapshot, store, view, watch};

#[doc(no_inline)]
pub use lictor_base::{admission, case, described, duration, id, rare, reach, rng, text_file, time};
#[doc(no_inline)]
pub use lictor_gossip::{self as gossip, coordinate};
#[doc(no_inline)]
pub use lictor_raft as raft;
