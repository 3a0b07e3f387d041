//! Moves a call through the agent, from admission to reply. Each file calls only into the files that are listed below
//! it in this table.
//!
//! | file | subject |
//! |---|---|
//! | `drain.rs` | ends the waits of this agent's clients before a restart |
//! | `wake.rs` | wakes calls on a deadline, a store change, a leader change, a quorum or a resolved token |
//! | `probes.rs` | probes servers, and repairs lost messages |
//! | `chunks.rs` | receives large replies, and polls all transfers |
//! | `replies.rs` | sends replies to other agents, within the budget |
//! | `settle.rs` | applies forwarded writes exactly once |
//! | `retry.rs` | handles the outcome of a forwarded call: an answer, a timeout or a lost server |
//! | `outdated.rs` | leaves a server that is stale or has lost its leader |
//! | `advance.rs` | **begin here**: admits a call, and chooses its next step in `next_step` |
//! | `budget.rs` | charges calls to a rate, and large reads to a memory budget |
//! | `local_memory.rs` | divides a client agent's memory between registrations and blocking queries |
//! | `cached.rs` | serves cached reads |
//! | `copied.rs` | serves reads from a client agent's copies |
//! | `local.rs` | serves requests about this agent |
//! | `read.rs` | answers or blocks reads |
//! | `locks.rs` | lists locks with their holders and ages |
//! | `access_check.rs` | answers whether a token has a permission, and why |
//! | `load.rs` | attributes calls to their sources, and reports the heaviest ones |
//! | `changes.rs` | serves reads of change streams |
//! | `write.rs` | validates and proposes writes |
//! | `check_reports.rs` | validates the check results that an agent sends with its own token |
//! | `takeover.rs` | holds the writes of two agents with one name, and ends the replaced agent's sessions |
//! | `moved_checks.rs` | removes a check's row before its agent registers the check for another owner |
//! | `quota.rs` | checks writes against the quota for stored data |
//! | `write_history.rs` | serves writes to key history, and stamps other writes with their time and author |
//! | `enrollment.rs` | serves join tokens, enrollments, renewals and CA rotations |
//! | `forward.rs` | forwards calls to other agents |
//! | `queries.rs` | sends and answers the queries that are no calls |
//! | `offload.rs` | hands large reads to the driver, which runs them on another thread |
//! | `revocation.rs` | applies token changes to waiting calls |
//! | `audit.rs` | records which token an audited call was checked against |
//! | `authorization.rs` | determines a caller's permissions |
//! | `new_tokens.rs` | asks the leader before a token counts as unknown |
//! | `local_tokens.rs` | chooses the datacenter that serves a request about a token |
//! | `resolution.rs` | resolves tokens through another agent or datacenter |
//! | `stale_replica.rs` | refuses local tokens while the replicated policies are stale |

mod access_check;
mod advance;
mod audit;
mod authorization;
mod budget;
mod cached;
mod changes;
mod check_reports;
mod chunks;
mod copied;
mod drain;
mod enrollment;
mod forward;
mod load;
mod local;
mod local_memory;
mod local_tokens;
mod locks;
mod moved_checks;
mod new_tokens;
mod offload;
mod outdated;
mod probes;
mod queries;
mod quota;
mod read;
mod replies;
mod resolution;
mod restore;
mod retry;
mod revocation;
mod settle;
mod stale_replica;
mod takeover;
mod wake;
mod write;
mod write_history;

pub(super) use takeover::Readiness;
