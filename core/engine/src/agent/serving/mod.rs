//! The way of a call through the agent. Each file calls only into those below it.
//!
//! | file | subject |
//! |---|---|
//! | `wake.rs` | what ends a wait: a deadline, a change of the store or of the leader, a quorum, a token |
//! | `retry.rs` | what ends the wait for another server: its answer, its silence, its loss |
//! | `advance.rs` | **begin here**: a call is admitted, and `next_step` says what it needs |
//! | `cached.rs` | the step for a cached read |
//! | `local.rs` | the step for a request about this agent |
//! | `read.rs` | the step for a read: answer or block |
//! | `changes.rs` | the step for a read of a change stream |
//! | `write.rs` | the step for a write: validate and propose |
//! | `write_history.rs` | the step for a write to key history, and the stamps of other writes |
//! | `forward.rs` | the step for a call that runs on another agent |
//! | `revocation.rs` | changes of a token while its calls wait |
//! | `authorization.rs` | the permissions of a caller |
//! | `local_tokens.rs` | the datacenter that serves a request about a token |
//! | `resolution.rs` | tokens that another agent or datacenter resolves |

mod advance;
mod authorization;
mod cached;
mod changes;
mod forward;
mod local;
mod local_tokens;
mod read;
mod resolution;
mod retry;
mod revocation;
mod wake;
mod write;
mod write_history;
