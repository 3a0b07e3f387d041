//! Lictor's HTTP server: connections, limits, streaming and the web UI. [`lictor_api`] translates its requests and responses.
//!
//! The server knows nothing of the sockets between agents, of disks or of raft. Its owner provides listeners and one async
//! function from a [`Call`](lictor_core::api::Call) to its [`Reply`](lictor_core::api::Reply). When a client disconnects before it
//! has its response, the future of that function is dropped, which cancels the call.
//!
//! Each module uses only those below it in this table.
//!
//! | module | subject |
//! |---|---|
//! | [`server`], `connection_limit`, [`listener`] | accepting, limiting and serving connections |
//! | `handler` | **start here**: one request, from its head to its response |
//! | `ui` | the web UI |
//! | `endpoints`, `exchange` | snapshots, jobs, logs and metrics, which need a stream, a file or the process |
//! | [`exec`] | the driver of remote execution, which the command line shares |
//! | `coalesce` | long responses, which are converted once for all clients that ask the same |
//! | `request_body`, `memory` | request bodies, and the memory limits over all connections |
//! | `request_log`, `unknown_tokens`, `remarks` | log lines about requests |
//! | `revocation` | the end of a stream whose token loses its permission |
//! | `hooks`, `served`, `backend`, `options` | the interface to the process and the agent |
//! | `audit` | the records of the audit log |
//! | `client`, `request_line`, `response` | the stream of one client, and responses in warp's body type |

mod audit;
mod backend;
mod client;
mod coalesce;
mod connection_limit;
mod endpoints;
mod exchange;
pub mod exec;
mod handler;
mod hooks;
pub mod listener;
mod memory;
mod options;
mod remarks;
mod request_body;
mod request_line;
mod request_log;
mod response;
mod revocation;
mod served;
pub mod server;
mod ui;
mod unknown_tokens;

pub use audit::AuditSink;
pub use connection_limit::Connections;
pub use hooks::Hooks;
// These items were released under this crate's name.
pub use lictor_api::{TlsSettings, definition, go_json as parse, kv_export, path, reference};
pub use lictor_archive as archive;
pub use lictor_core::spelling;
pub use listener::{Connector, Listener, listen, listen_unix, within_process};
pub use options::{Options, UiOptions};
pub use served::{MetricsBody, MetricsFormat, Served};
pub use server::Server;
