//! Lictor's HTTP server: connections, limits, streaming and the web UI. [`lictor_api`] translates its requests and responses.
//!
//! The server is independent of peer connections, disks and raft. The host process provides the listeners and one async
//! function that maps a [`Submission`](lictor_core::api::Submission) to its [`Completion`](lictor_core::api::Completion).
//! If a client disconnects before the response is ready, the server cancels the call by dropping the function's future.
//!
//! Each module depends only on the modules below it in this table.
//!
//! | module | subject |
//! |---|---|
//! | [`server`], `connection_limit`, [`listener`] | accepting, limiting and serving connections |
//! | `handler` | **start here**: handling one request, from its headers to its response |
//! | `ui` | the web UI |
//! | `endpoints`, `exchange` | endpoints that need a stream, a file or the host process: snapshots, jobs, logs and metrics |
//! | [`exec`] | the driver for remote execution, which the CLI also uses |
//! | `coalesce` | serializing a large response once for all clients that sent the same request |
//! | `gzip` | compressing large responses |
//! | `request_body`, `budgets` | request bodies, and the memory that is charged to a request |
//! | `request_log`, `unknown_tokens`, `warnings` | logging about requests |
//! | `revocation` | closing a stream when its token loses the required permission |
//! | `hooks`, `served`, `backend`, `options` | the interface to the host process and the agent |
//! | `audit` | writing audit log records |
//! | `client`, `request_line`, `long_heads`, `write_timeout` | per-connection I/O |
//! | `memory`, `response` | the memory pools, and responses in warp's body type |

mod audit;
mod backend;
mod budgets;
mod client;
mod coalesce;
mod connection_limit;
mod connection_memory;
mod endpoints;
mod exchange;
pub mod exec;
mod gzip;
mod handler;
mod header_timer;
mod hooks;
pub mod listener;
mod long_heads;
mod memory;
mod options;
mod request_body;
mod request_line;
mod request_log;
mod response;
mod revocation;
mod served;
pub mod server;
mod ui;
mod unknown_tokens;
mod warnings;
mod watchers;
mod write_timeout;

pub use audit::AuditSink;
pub use connection_limit::Connections;
pub use hooks::Hooks;
pub use listener::{Connector, Listener, listen, listen_unix, within_process};
pub use options::{Options, UiOptions};
pub use served::{MetricsBody, MetricsFormat, Served};
pub use server::Server;
