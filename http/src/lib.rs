//! HTTP front end: converts requests to [`Call`](lictor_core::api::Call)s, and [`Reply`](lictor_core::api::Reply)s to
//! the status codes, headers and JSON of Consul's API.
//!
//! It knows nothing of the sockets between agents, of disks or of raft. Its owner provides listeners and one async
//! function from a call to its reply. When a client disconnects before it got its response, that function's future is
//! dropped, which cancels the call.
//!
//! | module | subject |
//! |---|---|
//! | `routes` | table of all routes |
//! | `reference` | the same table for readers |
//! | `handler` | handling of a request from its head to its response |
//! | `api_call` | what parsers of requests get, and what they return |
//! | [`path`] | decoding and cleaning of paths |
//! | `pages` | web pages of other sites, which are kept out |
//! | `params` | query strings, consistency, `index` and `wait` |
//! | `body` | reading of request bodies within a limit |
//! | `memory` | memory for bodies and unread answers, over all connections |
//! | `output` | bodies of responses while they are written |
//! | `lists` | long answers, made once for all who ask for the same |
//! | `client` | the client at the other end of a connection |
//! | `request_line` | URLs as clients send them |
//! | [`parse`], `decode` | JSON bodies and the fields of their objects |
//! | [`definition`] | definitions of services and checks |
//! | `kv`, `txn`, `session`, `status`, `agent`, `catalog`, `health`, `event`, `coordinate`, `query`, `acl`, `operator` | one group of endpoints each: parses requests and serializes responses |
//! | `catalog_json` | JSON of nodes, services and checks |
//! | `filter` | records chosen by an expression |
//! | [`exec`] | remote execution, and the code that the command line shares with it |
//! | `snapshot` | saving and restoring of the whole state |
//! | [`archive`] | format of a snapshot |
//! | `ui` | the web UI |
//! | `json` | JSON in Go's layout |
//! | [`spelling`] | suggestions for misspelt words |
//! | `respond`, `reply` | status codes, headers and bodies of responses |
//! | `remarks` | what the log says of registrations |
//! | `hooks` | functions of the process, rather than the agent in it |
//! | [`listener`] | TCP and unix sockets, and what connections begin with |
//! | [`server`] | connections |
//! | `room` | limits of connections, and those that are refused |

mod absent;
mod acl;
mod agent;
mod api_call;
pub mod archive;
mod body;
mod cache;
mod catalog;
mod catalog_json;
mod client;
mod coordinate;
mod decode;
pub mod definition;
mod event;
pub mod exec;
mod filter;
mod handler;
mod health;
mod hooks;
mod json;
mod keyring;
mod kv;
pub mod listener;
mod lists;
mod memory;
mod operator;
mod options;
mod output;
mod pages;
mod params;
pub mod parse;
pub mod path;
mod query;
mod reads;
mod reference;
mod remarks;
mod reply;
mod request_line;
mod request_log;
mod respond;
mod revocation;
mod room;
mod routes;
pub mod server;
mod session;
mod snapshot;
pub mod spelling;
mod status;
mod txn;
mod ui;
mod unsupported;

pub use agent::metrics::{MetricsBody, MetricsFormat, Served};
pub use hooks::Hooks;
pub use listener::{Connector, Listener, listen, listen_unix, within_process};
pub use options::{Options, TlsSettings, UiOptions};
pub use reference::reference;
pub use room::Connections;
pub use server::Server;
