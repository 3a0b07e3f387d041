//! Lictor's engine: a sans-IO state machine for one agent of a cluster.
//!
//! An [`Agent`](agent::Agent) is a server or a client of a cluster. It has no clock, disk, socket or random source of
//! its own. Its owner, the runtime or the simulator, feeds it every [`Input`](io::Input) with the current time, carries
//! out every [`Output`](io::Output), and calls it again at its next timeout. The same inputs give the same outputs.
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
//! | [`io`] | its inputs and outputs |
//! | [`config`] | its configuration |
//! | [`notice`] | its notices for operators, tests and checkers |
//! | [`recovery`] | its recovery from all its files |
//! | [`backup`] | the schedule of its snapshots for operators |
//! | [`protocol`] | versions of its messages and log entries |
//!
//! | the API | |
//! |---|---|
//! | [`api`] | public operations and their results, free of HTTP |
//! | [`error`] | errors of calls, in Consul's words |
//!
//! | rules, in `rules/` | |
//! |---|---|
//! | [`acl`] | rules of access control tokens |
//! | [`hcl`] | parser of rules and configurations in HCL |
//! | [`jwt`] | verification of the JSON Web Tokens with which workloads log in |
//!
//! | the replicated state, in `state/` | |
//! |---|---|
//! | [`store`] | keys, catalog, sessions, prepared queries and tokens |
//! | [`view`] | read snapshots, from which any thread answers reads |
//! | [`watch`] | watches of blocked queries |
//! | [`prepared`] | validation and execution of prepared queries |
//!
//! | the disk, in `disk/` | |
//! |---|---|
//! | [`wal`] | format, writer and recovery of the log |
//! | [`snapshot`] | format of snapshots |
//! | [`state_file`] | format of the small files beside the log |
//! | [`file`](mod@file) | file operations, which the owner carries out |
//!
//! | other agents, in `peers/` | |
//! |---|---|
//! | [`rpc`] | messages between agents |
//! | [`wire`] | frames of these messages |
//! | [`server_info`] | servers, as their gossip tags describe them |
//! | [`keyring`] | keys that encrypt gossip, as text and on the disk |
//!
//! | entering a cluster | |
//! |---|---|
//! | [`discovery`] | addresses to join, from the output of a command |
//! | [`auto_encrypt`] | rules for the certificates that servers issue to client agents |
//!
//! | services of one agent, in `services/` | |
//! |---|---|
//! | [`registrations`] | services and checks, and their synchronization with the catalog |
//! | [`check_run`] | runs of checks, which the owner carries out |
//! | [`dns`] | names, and the records that answer them |
//! | [`event`] | user events |
//! | [`exec`] | remote execution of commands |
//!
//! | text for people | |
//! |---|---|
//! | [`log_text`] | redaction and truncation of log lines |
//! | [`spelling`] | suggestions for misspelled words |
//! | [`text_file`] | decoding of files that people save |
//!
//! Consensus ([`raft`]) and membership ([`gossip`]) are crates of their own, as are the basic types
//! ([`id`], [`time`], [`duration`], [`rng`]).

pub mod agent;
pub mod api;
pub mod auto_encrypt;
pub mod backup;
pub mod config;
pub mod discovery;
mod disk;
pub mod error;
pub mod io;
pub mod log_text;
pub mod notice;
mod peers;
pub mod protocol;
pub mod recovery;
mod rules;
mod services;
pub mod spelling;
mod state;
pub mod text_file;

// These are the public paths. Code inside the crate imports each module through its folder.
pub use disk::{file, state_file, wal};
pub use peers::{keyring, rpc, server_info, wire};
pub use rules::{acl, hcl, jwt};
pub use services::{causes, check_run, dns, event, exec, registrations};
pub use state::{prepared, snapshot, store, view, watch};

#[doc(no_inline)]
pub use lictor_base::{admission, duration, id, reach, rng, time};
#[doc(no_inline)]
pub use lictor_gossip::{self as gossip, coordinate};
#[doc(no_inline)]
pub use lictor_raft as raft;
